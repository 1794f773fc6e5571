//! Digests, manifests and indexes, in the OCI and Docker formats. Source: the OCI image
//! specification.

use crate::error::{Error, printable};
use container_spec::Architecture;
use ring::digest::{Context, SHA256};
use serde::Deserialize;
use std::fmt;

/// The largest manifest, index, configuration or token response.
pub(crate) const DOCUMENT_BYTES_MAX: u64 = 4 << 20;
const LAYERS_MAX: usize = 256;
/// The maximum total size of the compressed layers.
const IMAGE_BYTES_MAX: u64 = 64 << 30;

pub(crate) const OCI_MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
/// The `Accept` header for manifests.
pub(crate) const MEDIA_TYPES: &str = "application/vnd.oci.image.index.v1+json, \
    application/vnd.oci.image.manifest.v1+json, \
    application/vnd.docker.distribution.manifest.list.v2+json, \
    application/vnd.docker.distribution.manifest.v2+json";
const CONFIG_TYPES: [&str; 3] = [
    "application/vnd.oci.image.config.v1+json",
    "application/vnd.docker.container.image.v1+json",
    "application/octet-stream", // from old versions of Docker
];

/// `sha256:` and 64 lowercase hex digits, so it is safe in a URL and in a path.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Digest(String);

impl Digest {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let digits = text.strip_prefix("sha256:")?;
        let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        (digits.len() == 64 && digits.bytes().all(is_digit)).then(|| Self(text.into()))
    }

    pub(crate) fn of(content: &[u8]) -> Self {
        let mut hash = Context::new(&SHA256);
        hash.update(content);
        Self::finish(hash)
    }

    pub(crate) fn finish(hash: Context) -> Self {
        Self(format!("sha256:{}", hex::encode(hash.finish())))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for Digest {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Self::parse(&text).ok_or("a digest is not SHA-256")
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str(&self.0)
    }
}

/// Refers to a manifest or a blob.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Descriptor {
    pub(crate) digest: Digest,
    pub(crate) size: u64,
    media_type: Option<String>,
    platform: Option<Platform>,
}

/// The platform in an index or in a configuration. Empty fields match any platform.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Platform {
    os: String,
    architecture: String,
    variant: Option<String>,
}

impl Platform {
    fn is_supported(&self) -> bool {
        matches!(&*self.os, "" | "linux") && Architecture::HOST.matches(&self.architecture)
    }

    fn name(&self) -> String {
        format!("{}/{}", self.os, self.architecture)
    }
}

/// A parsed index or manifest.
pub(crate) enum Manifest {
    /// The index's entry for this platform.
    Index(Descriptor),
    Image(Image),
}

pub(crate) struct Image {
    pub(crate) media_type: Option<String>,
    pub(crate) config: Descriptor,
    /// Each layer once, even if the image repeats it.
    pub(crate) layers: Vec<Descriptor>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Fields {
    media_type: Option<String>,
    manifests: Option<Vec<Descriptor>>,
    config: Option<Descriptor>,
    layers: Option<Vec<Descriptor>>,
}

impl Manifest {
    /// The content determines the kind, because no digest covers the `Content-Type` header.
    pub(crate) fn parse(content: &[u8]) -> Result<Self, Error> {
        let fields: Fields = from_json("manifest", content)?;
        match (fields.manifests, fields.config, fields.layers) {
            (Some(entries), None, None) => select(entries).map(Self::Index),
            (None, Some(config), layers) => Ok(Self::Image(Image {
                layers: distinct_layers(&config, layers.unwrap_or_default())?,
                media_type: fields.media_type,
                config,
            })),
            _ => Err(Error::Unsupported(
                "its manifest is neither in the OCI format nor in Docker's schema 2".into(),
            )),
        }
    }
}

/// Checks the platform in an image's configuration, which is the only place that states it if there
/// is no index.
pub(crate) fn check_platform(config: &[u8]) -> Result<(), Error> {
    let platform: Platform = from_json("configuration", config)?;
    match platform.is_supported() {
        true => Ok(()),
        false => Err(Error::Platform(printable(&platform.name()))),
    }
}

fn from_json<'a, T: Deserialize<'a>>(what: &str, content: &'a [u8]) -> Result<T, Error> {
    serde_json::from_slice(content)
        .map_err(|error| Error::Response(printable(&format!("{what}: {error}"))))
}

fn select(entries: Vec<Descriptor>) -> Result<Descriptor, Error> {
    let platforms = entries.iter().filter_map(|entry| entry.platform.as_ref());
    // Attestations have the platform unknown/unknown.
    let platforms = platforms.filter(|platform| platform.os != "unknown");
    let mut names: Vec<_> = platforms.map(Platform::name).collect();
    names.dedup();
    let fits = |entry: &Descriptor| entry.platform.as_ref().is_none_or(Platform::is_supported);
    // The lowest variant runs on the most CPUs. An entry without a platform is the last resort.
    let rank = |entry: &Descriptor| match &entry.platform {
        Some(platform) => (false, platform.variant.clone()),
        None => (true, None),
    };
    let best = entries.into_iter().filter(fits).min_by_key(rank);
    best.ok_or_else(|| match names.is_empty() {
        true => Error::Unsupported("its index lists no image".into()),
        false => Error::Platform(printable(&names.join(", "))),
    })
}

fn distinct_layers(config: &Descriptor, all: Vec<Descriptor>) -> Result<Vec<Descriptor>, Error> {
    let kind = config.media_type.as_deref();
    if let Some(kind) = kind.filter(|kind| !CONFIG_TYPES.contains(kind)) {
        let why = format!("it is an artifact of type {}", printable(kind));
        return Err(Error::Unsupported(why));
    }
    if !(1..=LAYERS_MAX).contains(&all.len()) {
        let why = format!("it has {} layers, not 1 to {LAYERS_MAX}", all.len());
        return Err(Error::Unsupported(why));
    }
    let mut layers: Vec<Descriptor> = Vec::new();
    for layer in all {
        let is_same = |other: &Descriptor| other.digest == layer.digest && other.size == layer.size;
        if !layers.iter().any(is_same) {
            layers.push(layer);
        }
    }
    let sizes = layers.iter().map(|layer| layer.size);
    if sizes.fold(0, u64::saturating_add) > IMAGE_BYTES_MAX {
        let why = format!("it is larger than {} GiB", IMAGE_BYTES_MAX >> 30);
        return Err(Error::Unsupported(why));
    }
    Ok(layers)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::json;

    proptest! {
        #[test]
        fn accepted_image_is_within_the_limits(
            layers in prop::collection::vec(
                ("sha256:[01]0{63}|sha256:0{62}[0/.A]{1,3}", prop_oneof![0..9u64, any::<u64>()]),
                0..4,
            ),
        ) {
            let entry = |(digest, size): &(String, u64)| json!({"digest": digest, "size": size});
            let config = entry(&(Digest::of(b"").0, 0));
            let layers: Vec<_> = layers.iter().map(entry).collect();
            let manifest = json!({"config": config, "layers": layers});
            if let Ok(Manifest::Image(image)) = Manifest::parse(manifest.to_string().as_bytes()) {
                let bytes: u64 = image.layers.iter().map(|layer| layer.size).sum();
                prop_assert!(bytes <= IMAGE_BYTES_MAX && !image.layers.is_empty());
                for layer in image.layers {
                    prop_assert_eq!(hex::decode(&layer.digest.0[7..]).unwrap().len(), 32);
                }
            }
        }
    }
}
