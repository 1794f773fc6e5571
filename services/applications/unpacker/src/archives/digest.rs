//! Verifies the digests of an image. Source: descriptors in the OCI image specification.

use ring::digest::{Algorithm, Context, SHA256, SHA512};
use std::io::{self, Error, Read};

/// An expected content digest.
pub(super) struct Digest {
    algorithm: &'static Algorithm,
    bytes: Vec<u8>,
}

impl Digest {
    /// Parses `ALGORITHM:HEX`.
    pub(super) fn parse(text: &str) -> io::Result<Self> {
        let parse = || {
            let (algorithm, digits) = match text.split_once(':')? {
                ("sha256", digits) => (&SHA256, digits),
                ("sha512", digits) => (&SHA512, digits),
                _ => return None,
            };
            let bytes = hex::decode(digits).ok()?;
            (bytes.len() == algorithm.output_len()).then_some(Self { algorithm, bytes })
        };
        parse().ok_or_else(|| Error::other(format!("{text:?} is not a SHA-256 or SHA-512 digest")))
    }

    /// The digest in an archive member's name, if any. The OCI form is `blobs/ALGORITHM/HEX`;
    /// `docker save` and similar tools write `HEX.json`, `HEX.tar.gz` or `ALGORITHM:HEX`.
    pub(super) fn in_name(name: &str) -> io::Result<Option<Self>> {
        let name = name.trim_start_matches("./");
        if let Some(blob) = name.strip_prefix("blobs/") {
            return Self::parse(&blob.replacen('/', ":", 1)).map(Some);
        }
        let stem = name.strip_suffix(".json").or(name.strip_suffix(".tar.gz"));
        Ok(Self::parse(&stem.map_or(name.into(), |stem| format!("sha256:{stem}"))).ok())
    }
}

/// Computes the digest of what is read through it.
pub(super) struct Verifier<R> {
    input: R,
    expected: Option<(Digest, Context)>,
}

impl<R: Read> Verifier<R> {
    /// Without a digest, any content is accepted.
    pub(super) fn new(input: R, expected: Option<Digest>) -> Self {
        let expected = expected.map(|digest| {
            let context = Context::new(digest.algorithm);
            (digest, context)
        });
        Self { input, expected }
    }

    /// Reads the rest, and compares the digests.
    pub(super) fn finish(mut self) -> io::Result<()> {
        io::copy(&mut self, &mut io::sink())?;
        let Some((Digest { bytes, .. }, context)) = self.expected else {
            return Ok(());
        };
        match context.finish().as_ref() == bytes {
            true => Ok(()),
            false => Err(Error::other(format!(
                "the image is damaged or was changed: its content does not match the digest {}",
                hex::encode(bytes)
            ))),
        }
    }
}

impl<R: Read> Read for Verifier<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(buffer)?;
        if let Some((_, context)) = &mut self.expected {
            context.update(buffer.get(..count).unwrap_or_default());
        }
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn any_changed_byte_fails_under_every_kind_of_name(
            mut content in prop::collection::vec(any::<u8>(), 1..200),
            at: prop::sample::Index,
            (name, algorithm) in prop::sample::select(vec![
                ("blobs/sha256/#", &SHA256),
                ("./blobs/sha512/#", &SHA512),
                ("#.json", &SHA256),
                ("#.tar.gz", &SHA256),
                ("sha256:#", &SHA256),
            ]),
        ) {
            let name = name.replace('#', &hex::encode(ring::digest::digest(algorithm, &content)));
            let verify = |content: &[u8]| Verifier::new(content, Digest::in_name(&name)?).finish();
            prop_assert!(verify(&content).is_ok());
            *at.get_mut(&mut content) ^= 1;
            prop_assert!(verify(&content).is_err());
        }

        #[test]
        fn blob_without_a_valid_digest_is_refused(name in "blobs/(sha256/|md5/)?.{0,40}") {
            prop_assert!(Digest::in_name(&name).is_err());
        }
    }
}
