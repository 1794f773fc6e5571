//! Image references, and the manifests and configurations of a registry.
//!
//! Every document comes from the cache, so no pull opens a connection.
#![allow(clippy::unwrap_used, reason = "a panic is how a target fails")]

use registry_client::{Access, Cache, Connect, Error, Reference};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::io::{self, Read, Write};
use std::sync::Arc;

const LAYER: &[u8] = b"layer";
/// A configuration that ends the pull before its layers, whose sizes may be wrong.
const FOREIGN: &[u8] = br#"{"os":"plan9"}"#;

struct Documents<'a>(&'a [&'a [u8]]);

impl Cache for Documents<'_> {
    fn get(&self, wanted: &str, to: &mut dyn Write) -> io::Result<bool> {
        let found = self.0.iter().find(|one| digest(one) == wanted);
        to.write_all(found.unwrap()).unwrap();
        Ok(true)
    }

    fn put(&self, _: &str, _: &mut dyn Read, _: u64) -> io::Result<()> {
        unreachable!("nothing is downloaded")
    }
}

/// The first byte selects the decoder.
pub(crate) fn run(bytes: &[u8]) -> bool {
    match bytes {
        [0, text @ ..] => {
            let Ok(reference) = String::from_utf8_lossy(text).parse::<Reference>() else {
                return false;
            };
            assert_eq!(reference.to_string().parse().ok(), Some(reference));
            true
        }
        [1, config @ ..] => pull(&manifest(config), &[config, LAYER]).is_ok(),
        [2, document @ ..] => {
            let others = [FOREIGN, LAYER, &manifest(FOREIGN)];
            let digests = others.map(digest);
            serde_json::from_slice(document).is_ok_and(|value| names_only(&value, &digests))
                && matches!(pull(document, &others).unwrap_err(), Error::Platform(_))
        }
        _ => false,
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let index = json!({"manifests": [descriptor(&manifest(FOREIGN))]});
    vec![
        format!("\0example.org:5000/team/app:1@{}", digest(LAYER)).into(),
        format!("\x01{}", json!({"os": "linux", "variant": "v1"})).into(),
        [vec![2], manifest(FOREIGN)].concat(),
        format!("\x02{index}").into(),
    ]
}

fn pull(manifest: &[u8], others: &[&[u8]]) -> Result<String, Error> {
    let reference = format!("localhost/app@{}", digest(manifest)).parse()?;
    let cache = Documents(&[&[manifest], others].concat());
    // Keeps the developer's own logins out of the test.
    let variable = |name: &str| (name == "DOCKER_CONFIG").then(|| "/dev/null".into());
    let access = Access::from_variables(variable, "");
    let connect: Connect = Arc::new(|_| unreachable!("nothing is downloaded"));
    let mut to = tempfile::tempfile().unwrap();
    registry_client::pull(&reference, &access, connect, &cache, &mut to, &mut drop)
}

/// Whether each digest in `value` is one of `digests`.
fn names_only(value: &Value, digests: &[String]) -> bool {
    match value {
        Value::String(text) => !text.starts_with("sha256:") || digests.contains(text),
        Value::Array(all) => all.iter().all(|one| names_only(one, digests)),
        Value::Object(all) => all.values().all(|one| names_only(one, digests)),
        _ => true,
    }
}

/// With `os`, it acts like [`FOREIGN`] if an input names it as a configuration.
fn manifest(config: &[u8]) -> Vec<u8> {
    let (config, layer) = (descriptor(config), descriptor(LAYER));
    let manifest = json!({"os": "plan9", "config": config, "layers": [layer]});
    manifest.to_string().into()
}

fn descriptor(content: &[u8]) -> Value {
    json!({"digest": digest(content), "size": content.len()})
}

fn digest(content: &[u8]) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(content)))
}
