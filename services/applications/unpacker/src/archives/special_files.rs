//! Lists the set-user-ID bits, file capabilities and FIFOs of an image, which are not unpacked.

use containers::{FileCapabilities, SPECIAL_FILES_MAX, SpecialFile, SpecialFiles};
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::{DirEntryExt, MetadataExt};
use std::path::{Path, PathBuf};
use tar::EntryType;

const SET_ID_BITS: u32 = 0o6000;
/// The execute permissions of the group and of other users.
const SHARED_EXECUTE_BITS: u32 = 0o011;

/// The special files by inode number, because later entries can link, replace or remove a path.
#[derive(Default)]
pub(crate) struct Recorder(RefCell<BTreeMap<u64, SpecialFile>>);

impl Recorder {
    /// Records an entry that was unpacked at `path`. For a FIFO, that is an empty regular file.
    pub(super) fn record(
        &self,
        entry: &mut tar::Entry<'_, impl Read>,
        path: &Path,
    ) -> io::Result<()> {
        let kind = entry.header().entry_type();
        let found = match path.symlink_metadata() {
            Ok(found) if found.is_file() && kind != EntryType::Link => found,
            _ => return Ok(()),
        };
        let (mode, capabilities) = (entry.header().mode()? & 0o7777, capabilities_of(entry));
        let changes_ids = mode & SET_ID_BITS != 0 && mode & SHARED_EXECUTE_BITS != 0;
        let mut files = self.0.borrow_mut();
        if kind == EntryType::Fifo {
            let owner = (found.uid() as u16, found.gid() as u16);
            files.insert(found.ino(), SpecialFile::Fifo { mode, owner });
        } else if changes_ids || capabilities.is_some() {
            let capabilities = capabilities.unwrap_or_default();
            files.insert(found.ino(), SpecialFile::Program { mode, capabilities });
        } else {
            // The file system reuses the numbers of removed files.
            files.remove(&found.ino());
        }
        Ok(())
    }

    /// Finds the recorded files in the tree at `/`, and removes the placeholders of FIFOs. If there
    /// are too many, those nearest to the root are listed.
    pub(crate) fn finish(self) -> io::Result<SpecialFiles> {
        let (recorded, mut listed) = (self.0.into_inner(), SpecialFiles::new());
        let mut pending = VecDeque::from_iter((!recorded.is_empty()).then(|| PathBuf::from("/")));
        while let Some(directory) = pending.pop_front() {
            for entry in directory.read_dir()? {
                let entry = entry?;
                let (kind, path) = (entry.file_type()?, entry.path());
                if kind.is_dir() {
                    pending.push_back(path);
                } else if let Some(file) = recorded.get(&entry.ino()).filter(|_| kind.is_file()) {
                    if matches!(file, SpecialFile::Fifo { .. }) {
                        fs::remove_file(&path)?;
                    }
                    if let Some(path) = path.to_str().filter(|_| listed.len() < SPECIAL_FILES_MAX) {
                        listed.insert(path.into(), *file);
                    }
                }
            }
        }
        Ok(listed)
    }
}

fn capabilities_of(entry: &mut tar::Entry<'_, impl Read>) -> Option<FileCapabilities> {
    let mut records = entry.pax_extensions().ok()??.flatten();
    let record = records.find(|one| one.key_bytes() == b"SCHILY.xattr.security.capability")?;
    FileCapabilities::parse(record.value_bytes())
}
