//! A copy of a disk in memory.

use super::BLOCK_BYTES;
use rustix::fs::{SeekFrom, seek};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::IoSlice;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// The directories and files of one node's disk.
#[derive(Default)]
pub struct Image {
    pub(super) directories: BTreeSet<PathBuf>,
    pub(super) files: BTreeMap<PathBuf, Contents>,
}

/// A sparse file.
pub(super) struct Contents {
    pub(super) length: u64,
    /// The blocks that are not holes, by offset.
    pub(super) blocks: BTreeMap<u64, Vec<u8>>,
}

impl Contents {
    pub(super) fn read(file: &File) -> Self {
        let mut blocks = BTreeMap::new();
        let mut end = 0;
        while let Ok(start) = seek(file, SeekFrom::Data(end)) {
            end = seek(file, SeekFrom::Hole(start)).expect("the end of the data");
            let mut bytes = vec![0; (end - start) as usize];
            file.read_exact_at(&mut bytes, start)
                .expect("reading a file");
            let offsets = (start..).step_by(BLOCK_BYTES as usize);
            blocks.extend(offsets.zip(bytes.chunks(BLOCK_BYTES as usize).map(<[u8]>::to_vec)));
        }
        let length = file.metadata().expect("a file's length").len();
        Self { length, blocks }
    }
}

impl Image {
    /// Removes everything below `path`, and the file of that name.
    pub fn clear(&mut self, path: &Path) {
        self.directories
            .retain(|other| other == path || !other.starts_with(path));
        self.files.retain(|other, _| !other.starts_with(path));
    }

    /// Replaces the contents of `root`. All files get new inodes, so dead processes have no locks
    /// or descriptors for them. Returns the files and their directories.
    pub(super) fn write_to(&self, root: &Path) -> BTreeSet<PathBuf> {
        let mut kept = BTreeSet::new();
        self.remove_files(root, &mut kept);
        for directory in self.directories.difference(&kept) {
            fs::create_dir(directory).expect("creating a directory");
        }
        let mut written = BTreeSet::new();
        for (path, contents) in &self.files {
            let file = File::create(path).expect("creating a file");
            for (offset, block) in &contents.blocks {
                rustix::io::pwritev(&file, &[IoSlice::new(block)], *offset)
                    .expect("writing a file");
            }
            file.set_len(contents.length)
                .expect("setting a file's length");
            written.extend(path.ancestors().take(2).map(PathBuf::from));
        }
        written
    }

    fn remove_files(&self, directory: &Path, kept: &mut BTreeSet<PathBuf>) {
        kept.insert(directory.into());
        for entry in fs::read_dir(directory)
            .expect("listing a directory")
            .flatten()
        {
            let path = entry.path();
            if self.directories.contains(&path) {
                self.remove_files(&path, kept);
            } else {
                fs::remove_file(&path)
                    .or_else(|_| fs::remove_dir_all(&path))
                    .expect("removing a file");
            }
        }
    }
}
