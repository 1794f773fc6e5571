//! The root filesystem of a replicated application in its bucket, from which other nodes install it.
//!
//! It is one compressed [`stream`], split into encrypted parts. The object `index` contains
//! the hash of each part, and the signed definition contains the hash of the index. So nothing is
//! parsed before it is verified. Each of the [`super::stored_images`] is another such stream.

use backup_repository::Node;
use file_trees::{Owners, stream};
use node_client::control::connect_for_backup;
use object_encryption::{SALT_BYTES, Secret, open_secret, seal_secret};
use s3_client::{Bucket, Failure};
use std::io::{self, Error, Write};
use std::path::{Path, PathBuf};

const PART_BYTES: usize = 8 << 20;

const INDEX: &str = "index";

/// Storage for the encrypted parts.
pub(super) trait Parts {
    fn put(&self, name: &str, plain: &[u8]) -> io::Result<()>;
    fn get(&self, name: &str) -> io::Result<Vec<u8>>;
    /// Whether none of these parts is missing or known to be damaged. Transfers none of them.
    fn are_available(&self, names: &[String]) -> io::Result<bool>;
}

/// The objects below one prefix of a volume's bucket.
pub(super) struct StoredParts<'a> {
    pub(super) reader: Bucket,
    /// The node's data directory. Writes use its `backup` service, because S3 refuses them.
    pub(super) data: &'a Path,
    pub(super) bucket: String,
    pub(super) prefix: String,
    pub(super) key: Secret,
}

impl Parts for StoredParts<'_> {
    fn put(&self, name: &str, plain: &[u8]) -> io::Result<()> {
        let salt = runtime::random::<SALT_BYTES>();
        let sealed = seal_secret(&self.key, &salt, name.as_bytes(), plain).map_err(Error::other)?;
        let (key, stored) = (
            format!("{}{name}", self.prefix),
            [&salt, &sealed[..]].concat(),
        );
        let put = async |node: &Node| match node.bucket(&self.bucket).await? {
            Some(bucket) => node.put_bytes(&bucket, key, &stored).await,
            None => Err(Failure("its volume has been deleted".into())),
        };
        let socket = connect_for_backup(self.data).map_err(Error::other)?;
        Node::run(socket, put).map_err(Error::other)
    }

    fn get(&self, name: &str) -> io::Result<Vec<u8>> {
        let stored = self
            .reader
            .get(name, None)
            .map_err(Error::other)?
            .unwrap_or_default();
        let plain = stored
            .split_first_chunk()
            .and_then(|(salt, sealed)| open_secret(&self.key, salt, name.as_bytes(), sealed).ok());
        plain.ok_or_else(|| {
            Error::other(format!(
                "{} is missing or damaged",
                self.reader.object_url(name)
            ))
        })
    }

    fn are_available(&self, names: &[String]) -> io::Result<bool> {
        let keys = Vec::from_iter(names.iter().map(|name| format!("{}{name}", self.prefix)));
        let check = async |node: &Node| match node.bucket(&self.bucket).await? {
            Some(bucket) => node.are_available(bucket.id, keys).await,
            None => Ok(false),
        };
        let socket = connect_for_backup(self.data).map_err(Error::other)?;
        Node::run(socket, check).map_err(Error::other)
    }
}

/// Stores a tree without its `excluded` subtrees, and returns its hash.
pub(super) fn upload(
    parts: &impl Parts,
    tree: &Path,
    owners: Owners,
    excluded: &[PathBuf],
) -> io::Result<String> {
    let mut hashes = Vec::new();
    let mut store = |part: Vec<u8>| {
        let name = hashes.len().to_string();
        hashes.push(*blake3::hash(&part).as_bytes());
        parts.put(&name, &part)
    };
    let mut compressor = zstd::Encoder::new(Vec::new(), 0)?;
    stream::encode_without(tree, owners, excluded, |segment| {
        if compressor.get_ref().len() >= PART_BYTES {
            store(std::mem::take(compressor.get_mut()))?;
        }
        compressor.write_all(segment)
    })?;
    store(compressor.finish()?)?;
    parts.put(INDEX, hashes.as_flattened())?;
    Ok(blake3::hash(hashes.as_flattened()).to_string())
}

/// Writes the tree with this hash to the new directory `tree`.
pub(super) fn download(
    parts: &impl Parts,
    hash: &str,
    tree: &Path,
    owners: Owners,
) -> io::Result<()> {
    let index = read_index(parts, hash)?;
    let hashes = index.as_chunks().0.iter().enumerate();
    let verified = hashes.map(|(number, hash)| match parts.get(&number.to_string())? {
        part if blake3::hash(&part).as_bytes() == hash => Ok(part),
        _ => Err(signature_mismatch()),
    });
    stream::decode(zstd::Decoder::new(stream::join(verified))?, tree, owners)
}

/// Whether the index and all parts of the tree with this hash are available. False if unknown.
pub(super) fn is_stored(parts: &impl Parts, hash: &str) -> bool {
    read_index(parts, hash).is_ok_and(|index| {
        let numbers = 0..index.len() / blake3::OUT_LEN;
        let names = Vec::from_iter(numbers.map(|number| number.to_string()));
        parts.are_available(&names).unwrap_or(false)
    })
}

/// The hashes of the parts of the tree with this hash.
fn read_index(parts: &impl Parts, hash: &str) -> io::Result<Vec<u8>> {
    let index = parts.get(INDEX)?;
    match blake3::hash(&index).to_string() == hash {
        true => Ok(index),
        false => Err(signature_mismatch()),
    }
}

fn signature_mismatch() -> Error {
    Error::other("its files differ from those that were signed")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;
    use std::collections::BTreeMap;
    use std::fs;

    impl Parts for RefCell<BTreeMap<String, Vec<u8>>> {
        fn put(&self, name: &str, plain: &[u8]) -> io::Result<()> {
            self.borrow_mut().insert(name.into(), plain.into());
            Ok(())
        }

        fn get(&self, name: &str) -> io::Result<Vec<u8>> {
            Ok(self.borrow()[name].clone())
        }

        fn are_available(&self, names: &[String]) -> io::Result<bool> {
            Ok(names.iter().all(|name| self.borrow().contains_key(name)))
        }
    }

    #[test]
    fn tree_round_trips_and_a_changed_part_is_refused() {
        let (directory, parts) = (tempfile::tempdir().unwrap(), RefCell::new(BTreeMap::new()));
        let (at, mut large) = (
            |path: &str| directory.path().join(path),
            vec![0; PART_BYTES * 3 / 2],
        );
        blake3::Hasher::new().finalize_xof().fill(&mut large);
        fs::create_dir_all(at("a/d")).unwrap();
        fs::write(at("a/d/large"), &large)
            .and(fs::write(at("a/empty"), ""))
            .unwrap();
        let hash = upload(&parts, &at("a"), Owners::Ignored, &[]).unwrap();
        download(&parts, &hash, &at("b"), Owners::Ignored).unwrap();
        assert!(fs::read(at("b/d/large")).unwrap() == large && at("b/empty").is_file());
        for name in ["1", "0", INDEX] {
            parts.borrow_mut().get_mut(name).unwrap()[9] ^= 1;
            let error = download(&parts, &hash, &at(name), Owners::Ignored).unwrap_err();
            assert_eq!(error.to_string(), signature_mismatch().to_string());
        }
    }
}
