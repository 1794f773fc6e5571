//! Tracks which data is synced, and decides what survives a power cut.
//!
//! - Each overwritten block of a file keeps its old or its new contents.
//! - Data beyond the synced length may be cut off anywhere, and any block of it may be zeros.
//! - A directory has the files of its last sync, or its current ones.
//!
//! Truncations, punched holes, and the creation, renaming and removal of directories are durable at
//! once.

use super::BLOCK_BYTES;
use super::image::{Contents, Image};
use crate::random::{chance, number, pick};
use rustix::fs::{Dir, FileType, Mode, OFlags, fstat, openat};
use std::collections::BTreeMap;
use std::fs::File;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

/// The synced state of one disk, by inode. tmpfs does not reuse inode numbers.
#[derive(Default)]
pub(super) struct Durability {
    files: BTreeMap<u64, SyncedFile>,
    /// The files of each directory, by name and inode. They are open, so they outlive a removal.
    directories: BTreeMap<u64, BTreeMap<(String, u64), File>>,
}

#[derive(Default)]
struct SyncedFile {
    length: u64,
    /// The synced contents of the blocks that were overwritten since, by offset.
    overwritten: BTreeMap<u64, Vec<u8>>,
}

impl Durability {
    /// Must be called before the write.
    pub(super) fn record_write(&mut self, file: BorrowedFd<'_>, offset: u64, length: u64) {
        let Some(synced) = self.files.get_mut(&fstat(file).expect("fstat").st_ino) else {
            return;
        };
        let blocks = offset / BLOCK_BYTES * BLOCK_BYTES..synced.length.min(offset + length);
        for at in blocks.step_by(BLOCK_BYTES as usize) {
            synced.overwritten.entry(at).or_insert_with(|| {
                let mut block = vec![0; BLOCK_BYTES as usize];
                if rustix::io::pread(file, &mut block[..], at).is_err() {
                    // The descriptor is write-only.
                    let readable = File::open(format!("/proc/self/fd/{}", file.as_raw_fd()));
                    readable
                        .and_then(|file| file.read_at(&mut block, at))
                        .expect("reading a block");
                }
                block
            });
        }
    }

    pub(super) fn record_sync(&mut self, file: BorrowedFd<'_>) {
        let stat = fstat(file).expect("fstat");
        if !FileType::from_raw_mode(stat.st_mode).is_dir() {
            let (length, overwritten) = (stat.st_size as u64, BTreeMap::new());
            self.files.insert(
                stat.st_ino,
                SyncedFile {
                    length,
                    overwritten,
                },
            );
            return;
        }
        let mut before = self.directories.remove(&stat.st_ino).unwrap_or_default();
        let entries = Dir::read_from(file).expect("listing a directory").flatten();
        let files = entries
            .filter(|entry| entry.file_type().is_file())
            .map(|entry| {
                let key = (
                    entry.file_name().to_string_lossy().into_owned(),
                    entry.ino(),
                );
                let open = || openat(file, entry.file_name(), OFlags::RDONLY, Mode::empty());
                let opened = before
                    .remove(&key)
                    .unwrap_or_else(|| open().expect("opening a file").into());
                (key, opened)
            });
        self.directories.insert(stat.st_ino, files.collect());
    }

    pub(super) fn image_after_power_cut(&self, root: &Path) -> Image {
        let mut image = Image::default();
        self.add_directory(root, pick(&[30, 60, 100]), &mut image);
        image
    }

    fn add_directory(&self, directory: &Path, loss_percent: u64, image: &mut Image) {
        image.directories.insert(directory.into());
        let is_reverted = chance(loss_percent);
        let entries = std::fs::read_dir(directory)
            .expect("listing a directory")
            .flatten();
        let mut entries = Vec::from_iter(entries);
        entries.sort_by_key(std::fs::DirEntry::file_name);
        for entry in entries {
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                self.add_directory(&entry.path(), loss_percent, image);
            } else if !is_reverted {
                let file = File::open(entry.path()).expect("opening a file");
                image
                    .files
                    .insert(entry.path(), self.surviving_contents(&file, loss_percent));
            }
        }
        if is_reverted {
            let inode = directory.metadata().expect("a directory's inode").ino();
            for ((name, _), file) in self.directories.get(&inode).into_iter().flatten() {
                image.files.insert(
                    directory.join(name),
                    self.surviving_contents(file, loss_percent),
                );
            }
        }
    }

    fn surviving_contents(&self, file: &File, loss_percent: u64) -> Contents {
        let mut contents = Contents::read(file);
        let never_synced = SyncedFile::default();
        let synced = self
            .files
            .get(&fstat(file).expect("fstat").st_ino)
            .unwrap_or(&never_synced);
        for (offset, block) in &synced.overwritten {
            if chance(loss_percent) {
                contents.blocks.insert(*offset, block.clone());
            }
        }
        if contents.length > synced.length {
            contents
                .blocks
                .retain(|offset, _| *offset < synced.length || !chance(loss_percent));
            if chance(loss_percent) {
                contents.length = pick(&[synced.length, number(synced.length..=contents.length)]);
            }
        }
        contents
    }
}
