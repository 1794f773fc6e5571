//! The images of a replicated application, each stored as a tree of its own. A version shares its
//! unchanged images with the one that it derives from, so they cross the network only once.

use super::files::{self, Parts};
use containers::IMAGES;
use file_trees::Owners;
use servers::{StoredImage, file_digest};
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The parts below a prefix.
struct Prefixed<'a, P>(&'a P, &'a str);

impl<P: Parts> Parts for Prefixed<'_, P> {
    fn put(&self, name: &str, plain: &[u8]) -> io::Result<()> {
        self.0.put(&format!("{}{name}", self.1), plain)
    }

    fn get(&self, name: &str) -> io::Result<Vec<u8>> {
        self.0.get(&format!("{}{name}", self.1))
    }

    fn are_available(&self, names: &[String]) -> io::Result<bool> {
        let names = names.iter().map(|name| format!("{}{name}", self.1));
        self.0.are_available(&Vec::from_iter(names))
    }
}

/// The directory of an image, relative to the root filesystem.
pub(super) fn directory(number: usize) -> PathBuf {
    Path::new(IMAGES).join(number.to_string())
}

/// Lists the images of `tree` by number. Stores each below `prefix`, unless it is `known` and its
/// stored copy is complete.
pub(super) fn upload(
    parts: &impl Parts,
    prefix: &str,
    known: &[StoredImage],
    tree: &Path,
    owners: Owners,
) -> io::Result<Vec<StoredImage>> {
    let mut all = Vec::new();
    loop {
        let path = image_path(tree, all.len())?;
        if !path.symlink_metadata().is_ok_and(|found| found.is_dir()) {
            return Ok(all);
        }
        let digest = digest(&path)?;
        if let Some(same) = known.iter().find(|one| one.digest == digest)
            && files::is_stored(&Prefixed(parts, &same.prefix), &same.hash)
        {
            all.push(same.clone());
            continue;
        }
        let prefix = format!("{prefix}{IMAGES}/{}/", all.len());
        let hash = files::upload(&Prefixed(parts, &prefix), &path, owners, &[])?;
        all.push(StoredImage {
            digest,
            prefix,
            hash,
        });
    }
}

/// Adds `images` to `tree`. Copies those that are intact in `installed`, which is another root
/// filesystem with its images.
pub(super) fn download(
    parts: &impl Parts,
    images: &[StoredImage],
    installed: Option<(PathBuf, &[StoredImage])>,
    tree: &Path,
    owners: Owners,
) -> io::Result<()> {
    for (number, image) in images.iter().enumerate() {
        let path = image_path(tree, number)?;
        if let Some((other, own)) = &installed
            && let Some(same) = own.iter().position(|one| one.digest == image.digest)
            && file_trees::copy(&other.join(directory(same)), &path, owners).is_ok()
            && digest(&path)? == image.digest
        {
            continue;
        }
        file_trees::remove(&path)?;
        files::download(&Prefixed(parts, &image.prefix), &image.hash, &path, owners)?;
    }
    Ok(())
}

/// Refuses a symbolic link, because one from a backup could point to the node's files.
fn image_path(tree: &Path, number: usize) -> io::Result<PathBuf> {
    match tree.join(IMAGES).symlink_metadata()?.is_dir() {
        true => Ok(tree.join(directory(number))),
        false => Err(io::ErrorKind::NotADirectory.into()),
    }
}

/// Hashes names, contents, and the permissions and owners that a copy keeps. Like the comparison of
/// two versions, it ignores times. Follows no link.
fn digest(root: &Path) -> io::Result<String> {
    let mut hasher = blake3::Hasher::new();
    let mut pending = vec![(PathBuf::new(), root.to_owned())];
    while let Some((name, path)) = pending.pop() {
        let found = path.symlink_metadata()?;
        let (kind, mode, content) = if found.is_dir() {
            let entries = path
                .read_dir()?
                .map(|entry| entry.map(|one| one.file_name()));
            let mut entries = entries.collect::<io::Result<Vec<_>>>()?;
            entries.sort();
            pending.extend(entries.iter().map(|one| (name.join(one), path.join(one))));
            ('d', found.mode() & 0o3777, Vec::new())
        } else if found.is_symlink() {
            ('l', 0, path.read_link()?.into_os_string().into_vec())
        } else if found.is_file() {
            ('f', found.mode() & 0o777, file_digest(&path)?.into_bytes())
        } else {
            continue;
        };
        // Only the offset in the range of ids is the same on all nodes.
        let (user, group) = (found.uid() as u16, found.gid() as u16);
        let attributes = format!("{kind} {mode} {user} {group}").into_bytes();
        for field in [name.into_os_string().into_vec(), attributes, content] {
            hasher.update(&field).update(&[0]);
        }
    }
    Ok(hasher.finalize().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::{Cell, RefCell};
    use std::collections::BTreeMap;
    use std::fs;

    const IMAGE_BYTES: usize = 100_000;
    const OWNERS: Owners = Owners::Ignored;

    #[derive(Default)]
    struct Store {
        objects: RefCell<BTreeMap<String, Vec<u8>>>,
        bytes: Cell<usize>,
    }

    impl Parts for Store {
        fn put(&self, name: &str, plain: &[u8]) -> io::Result<()> {
            self.bytes.update(|sum| sum + plain.len());
            self.objects.put(name, plain)
        }

        fn get(&self, name: &str) -> io::Result<Vec<u8>> {
            let found = self.objects.borrow().get(name).cloned();
            let plain = found.ok_or(io::ErrorKind::NotFound)?;
            self.bytes.update(|sum| sum + plain.len());
            Ok(plain)
        }

        fn are_available(&self, names: &[String]) -> io::Result<bool> {
            self.objects.are_available(names)
        }
    }

    /// A root filesystem with an incompressible image for each seed.
    fn tree(seeds: &[u8]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join(IMAGES)).unwrap();
        for (number, seed) in seeds.iter().enumerate() {
            let (path, mut bytes) = (root.path().join(directory(number)), vec![0; IMAGE_BYTES]);
            blake3::Hasher::new()
                .update(&[*seed])
                .finalize_xof()
                .fill(&mut bytes);
            fs::create_dir(&path).unwrap();
            fs::write(path.join("file"), bytes).unwrap();
        }
        root
    }

    #[test]
    fn only_new_damaged_or_missing_images_are_transferred() {
        let (store, old, new) = (Store::default(), tree(&[1, 2]), tree(&[3, 1, 2]));
        let transferred = || store.bytes.take() / IMAGE_BYTES;
        let first = upload(&store, "1/", &[], old.path(), OWNERS).unwrap();
        assert_eq!(transferred(), 2);
        let second = upload(&store, "2/", &first, new.path(), OWNERS).unwrap();
        assert_eq!(transferred(), 1);

        let fetch = || {
            let (copy, installed) = (tree(&[]), Some((old.path().into(), first.as_slice())));
            download(&store, &second, installed, copy.path(), OWNERS).unwrap();
            assert_eq!(digest(copy.path()).unwrap(), digest(new.path()).unwrap());
            transferred()
        };
        assert_eq!(fetch(), 1);
        fs::write(old.path().join("images/0/file"), "damaged").unwrap();
        assert_eq!(fetch(), 2);

        store.objects.borrow_mut().remove("1/images/0/index");
        let third = upload(&store, "3/", &second, new.path(), OWNERS).unwrap();
        assert_eq!(transferred(), 1);
        store.objects.borrow_mut().remove("1/images/1/0");
        upload(&store, "4/", &third, new.path(), OWNERS).unwrap();
        assert_eq!(transferred(), 1);
    }

    #[test]
    fn link_in_place_of_the_images_is_refused() {
        let (store, outside, linked) = (Store::default(), tree(&[1]), tempfile::tempdir().unwrap());
        let images = upload(&store, "1/", &[], outside.path(), OWNERS).unwrap();
        std::os::unix::fs::symlink(outside.path().join(IMAGES), linked.path().join(IMAGES))
            .unwrap();
        assert!(upload(&store, "2/", &[], linked.path(), OWNERS).is_err());
        assert!(download(&store, &images, None, linked.path(), OWNERS).is_err());
    }
}
