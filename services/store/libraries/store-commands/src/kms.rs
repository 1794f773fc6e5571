//! `kms`: the keys of SSE-KMS.

use crate::random;
use console::report::{Answer, CommandError, Report};
use console::{Console, node, unexpected_answer};
use protocol::metadata::{Change, KmsKey, Operation, Reply};
use serde_json::{Value, json};

/// The longest name of a key in bytes.
const NAME_BYTES_MAX: usize = 64;

/// `kms create NAME`, `rotate KEY`, `list`.
pub(crate) async fn kms(console: &Console, words: &[&str]) -> Answer {
    match words {
        ["create", name] => {
            let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_/".contains(c);
            let fits = (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.starts_with('-');
            if !fits || !name.chars().all(is_plain) {
                return Err(CommandError::Usage(format!(
                    "{name:?} is not a valid name: use 1 to {NAME_BYTES_MAX} letters, digits, -, _ and /, and no - at the start"
                )));
            }
            let key = KmsKey {
                id: new_id()?,
                name: (*name).into(),
                ..KmsKey::of_clients_without_one()
            };
            put(console, key, "is created").await
        }
        ["rotate", said] => {
            let Some(mut key) = keys(console)
                .await?
                .into_iter()
                .find(|key| key.is_called(said))
            else {
                return Err(CommandError::Failed(format!(
                    "no KMS key {said}; see `trousseau kms list`"
                )));
            };
            key.version += 1;
            put(
                console,
                key,
                "is rotated: new objects get the new version, existing ones keep theirs",
            )
            .await
        }
        ["list"] => {
            let region = node::node(console).await?.region;
            let rows = keys(console).await?;
            let rows = rows.iter().map(|key| facts(key, &region)).collect();
            Ok(Report::Table(&["name", "arn", "version"], rows))
        }
        _ => Err(CommandError::Usage(
            "usage: kms create NAME | kms rotate KEY | kms list".into(),
        )),
    }
}

async fn keys(console: &Console) -> Result<Vec<KmsKey>, CommandError> {
    match console.read(Operation::KmsKeys).await? {
        Reply::KmsKeys(keys) => Ok(keys),
        _ => Err(unexpected_answer("metadata")),
    }
}

async fn put(console: &Console, key: KmsKey, done: &str) -> Answer {
    let id = key.id.clone();
    let Reply::KmsKeys(keys) = console.change(Change::PutKmsKey(key)).await? else {
        return Err(unexpected_answer("metadata"));
    };
    let key = keys.iter().find(|key| key.id == id);
    let key = key.ok_or_else(|| unexpected_answer("metadata"))?;
    let region = node::node(console).await?.region;
    let sentence = format!(
        "KMS key {}, version {}, {done}\n  {}",
        key.name,
        key.version,
        key.arn(&region)
    );
    Ok(Report::Done(sentence, facts(key, &region)))
}

fn facts(key: &KmsKey, region: &str) -> Value {
    json!({
        "name": key.name, "id": key.id, "arn": key.arn(region), "version": key.version,
        "created_ms": key.created_ms, "rotated_ms": key.rotated_ms,
    })
}

/// A random UUID (RFC 9562, version 4), like the key IDs of AWS.
fn new_id() -> Result<String, CommandError> {
    let mut bytes = [0; 16];
    random::fill(&mut bytes)?;
    let number = u128::from_be_bytes(bytes) & !(0xF << 76) & !(0x3 << 62) | 0x4 << 76 | 0x2 << 62;
    let digits = format!("{number:032x}");
    let (a, rest) = digits.split_at(8);
    let (b, rest) = rest.split_at(4);
    let (c, rest) = rest.split_at(4);
    let (d, e) = rest.split_at(4);
    Ok(format!("{a}-{b}-{c}-{d}-{e}"))
}
