//! The root filesystem of a replicated application in its bucket, from which other nodes install it.
//!
//! It is one compressed stream of frames, split into encrypted parts. The object `index` contains
//! the hash of each part, and the signed definition contains the hash of the index. So nothing is
//! parsed before it is verified.

use backup_repository::Node;
use file_trees::{Entry, Owners, Writer};
use node_client::control::connect_for_backup;
use object_encryption::{SALT_BYTES, Secret, open_secret, seal_secret};
use s3_client::{Bucket, Failure};
use std::io::{self, Cursor, Error, Read, Write};
use std::path::Path;

const PART_BYTES: usize = 8 << 20;

/// The maximum frame size, which is larger than any entry or file chunk.
const FRAME_BYTES_MAX: u32 = 2 << 20;

const INDEX: &str = "index";

/// Storage for the encrypted parts.
pub(super) trait Parts {
    fn put(&self, name: &str, plain: &[u8]) -> io::Result<()>;
    fn get(&self, name: &str) -> io::Result<Vec<u8>>;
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
}

/// Stores a tree, and returns its hash.
pub(super) fn upload(parts: &impl Parts, tree: &Path, owners: Owners) -> io::Result<String> {
    let mut stream = zstd::Encoder::new(
        PartWriter {
            parts,
            pending: Vec::new(),
            index: Vec::new(),
        },
        0,
    )?;
    file_trees::walk(tree, owners, |entry, file| {
        write_frame(
            &mut stream,
            &postcard::to_stdvec(&entry).map_err(Error::other)?,
        )?;
        let Some(file) = file else { return Ok(()) };
        file_trees::pieces(&file).try_for_each(|piece| write_frame(&mut stream, &piece?))?;
        write_frame(&mut stream, &[])
    })?;
    write_frame(&mut stream, &[])?;
    let mut writer = stream.finish()?;
    writer.store_part()?;
    parts.put(INDEX, &writer.index)?;
    Ok(blake3::hash(&writer.index).to_string())
}

/// Writes the tree with this hash to the new directory `tree`.
pub(super) fn download(
    parts: &impl Parts,
    hash: &str,
    tree: &Path,
    owners: Owners,
) -> io::Result<()> {
    let index = parts.get(INDEX)?;
    if blake3::hash(&index).to_string() != hash {
        return Err(signature_mismatch());
    }
    let reader = PartReader {
        parts,
        index,
        next: 0,
        current: Cursor::default(),
    };
    let (mut stream, mut writer) = (zstd::Decoder::new(reader)?, Writer::new(tree, owners));
    while let Some(frame) = read_frame(&mut stream)? {
        let entry: Entry = postcard::from_bytes(&frame).map_err(Error::other)?;
        let pieces = std::iter::from_fn(|| read_frame(&mut stream).transpose());
        writer.add(&entry, |file| file_trees::fill(file, pieces))?;
    }
    Ok(())
}

fn signature_mismatch() -> Error {
    Error::other("its files differ from those that were signed")
}

fn write_frame(stream: &mut impl Write, bytes: &[u8]) -> io::Result<()> {
    stream.write_all(&(bytes.len() as u32).to_le_bytes())?;
    stream.write_all(bytes)
}

/// `None` for the empty frame, which ends a file or the tree.
fn read_frame(stream: &mut impl Read) -> io::Result<Option<Vec<u8>>> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let length = u32::from_le_bytes(length);
    if length > FRAME_BYTES_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut bytes = vec![0; length as usize];
    stream.read_exact(&mut bytes)?;
    Ok((length > 0).then_some(bytes))
}

struct PartWriter<'a, P> {
    parts: &'a P,
    pending: Vec<u8>,
    index: Vec<u8>,
}

impl<P: Parts> PartWriter<'_, P> {
    fn store_part(&mut self) -> io::Result<()> {
        self.parts.put(
            &(self.index.len() / blake3::OUT_LEN).to_string(),
            &self.pending,
        )?;
        self.index.extend(blake3::hash(&self.pending).as_bytes());
        self.pending.clear();
        Ok(())
    }
}

impl<P: Parts> Write for PartWriter<'_, P> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.pending.len() >= PART_BYTES {
            self.store_part()?;
        }
        self.pending.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct PartReader<'a, P> {
    parts: &'a P,
    index: Vec<u8>,
    next: usize,
    current: Cursor<Vec<u8>>,
}

impl<P: Parts> Read for PartReader<'_, P> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.current.read(buffer)?;
        let Some(hash) = self
            .index
            .as_chunks()
            .0
            .get(self.next)
            .filter(|_| count == 0)
        else {
            return Ok(count);
        };
        let part = self.parts.get(&self.next.to_string())?;
        if blake3::hash(&part).as_bytes() != hash {
            return Err(signature_mismatch());
        }
        (self.current, self.next) = (Cursor::new(part), self.next + 1);
        self.current.read(buffer)
    }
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
        let hash = upload(&parts, &at("a"), Owners::Ignored).unwrap();
        download(&parts, &hash, &at("b"), Owners::Ignored).unwrap();
        assert!(fs::read(at("b/d/large")).unwrap() == large && at("b/empty").is_file());
        for name in ["1", "0", INDEX] {
            parts.borrow_mut().get_mut(name).unwrap()[9] ^= 1;
            let error = download(&parts, &hash, &at(name), Owners::Ignored).unwrap_err();
            assert_eq!(error.to_string(), signature_mismatch().to_string());
        }
    }
}
