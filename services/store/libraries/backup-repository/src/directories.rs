//! Backs up directories to a bucket. Each is a [`stream`], whose segments are deduplicated.

use crate::files::decode;
use crate::repository::Repository;
use crate::secret::Id;
use crate::storage::Storage;
use crate::{Failure, Result, maintenance, with_context};
use file_trees::{Entry, Owners, Writer, stream};
use s3_client::Bucket;
use serde::{Deserialize, Serialize};
use std::io::Error;
use std::path::PathBuf;

/// Marks a directory that is stored as a stream. Release 0.3 shows this text when it refuses to
/// restore one. It still reads the record, so its `--keep` spares the backup and its data.
const STREAM: &str = "upgrade this node to restore a backup of release 0.4";

/// All backups below one prefix. Errors are human-readable messages.
pub struct DirectoryBackups(Repository);

/// The record of one backup.
#[derive(Serialize, Deserialize)]
pub struct DirectoryBackup {
    /// Caller-supplied metadata.
    pub note: String,
    /// For each directory, [`STREAM`] with the segments. Releases 0.2 and 0.3 wrote each entry with
    /// the chunks of its content.
    directories: Vec<Vec<(Entry, Vec<Id>)>>,
}

impl DirectoryBackups {
    /// Opens the repository. Set `may_be_new` before calling [`DirectoryBackups::add`]: it takes
    /// the write lock and creates the repository if necessary.
    pub fn open(bucket: Bucket, may_be_new: bool) -> Result<Self> {
        let storage = Storage::from_bucket(&bucket);
        match may_be_new {
            true => Repository::for_writing(storage, None).map(Self),
            false => Repository::for_reading(storage, None).map(Self),
        }
    }

    /// Lists each backup's timestamp and note. An unreadable backup has no note.
    pub fn notes(&self) -> Vec<(String, Option<String>)> {
        let with_note = |name: String| {
            let note = read(&self.0, &name).ok().map(|backup| backup.note);
            (name, note)
        };
        self.0.backups().into_iter().map(with_note).collect()
    }

    /// Adds a backup named by its `time`, and then removes the `expired` backups. Returns the
    /// number of bytes written and the names of the removed backups. Nothing is removed while
    /// another command is reading the repository.
    pub fn add<'a>(
        mut self,
        time: &str,
        note: String,
        directories: &[PathBuf],
        owners: Owners,
        expired: &'a [String],
    ) -> Result<(u64, &'a [String])> {
        self.write(time, note, directories, owners)?;
        let freed = maintenance::remove_with(&mut self.0, expired, |repository, name, needed| {
            let entries = read(repository, name)?.directories.into_iter().flatten();
            for id in entries.flat_map(|(_, pieces)| pieces) {
                needed.insert(repository, &id)?;
            }
            Ok(())
        })?;
        Ok((self.0.written, freed.map_or(&[], |_| expired)))
    }

    fn write(&mut self, time: &str, note: String, roots: &[PathBuf], owners: Owners) -> Result<()> {
        let mut directories = Vec::new();
        for root in roots {
            let mut ids = Vec::new();
            let stored = stream::encode(root, owners, |segment| {
                let id = self.0.id_of(segment);
                ids.push(id);
                self.0.add(id, segment).map_err(Error::other)
            });
            stored.map_err(with_context("backup failed"))?;
            directories.push(vec![(Entry::marker(STREAM), ids)]);
        }
        self.0
            .commit(time, &DirectoryBackup { note, directories })?;
        self.0.replace_damaged()
    }

    /// Returns the latest backup at or before `time`, along with its timestamp. `time` may be any
    /// prefix of an ISO 8601 timestamp, and includes that whole period.
    pub fn at(&self, time: &str) -> Result<(String, DirectoryBackup)> {
        let names = self.0.backups();
        let found = names
            .iter()
            .rfind(|name| name.as_str() < time || name.starts_with(time));
        let found = found.ok_or_else(|| {
            Failure(format!(
                "no backup at or before {time}; available: {}",
                names.join(", ")
            ))
        })?;
        Ok((found.clone(), read(&self.0, found)?))
    }

    /// Restores the directories of a backup into the new directories `roots`.
    pub fn restore(
        &mut self,
        backup: &DirectoryBackup,
        roots: &[PathBuf],
        owners: Owners,
    ) -> Result<()> {
        for (entries, root) in backup.directories.iter().zip(roots) {
            let mut writer = Writer::new(root, owners);
            for (entry, ids) in entries {
                let pieces = ids.iter().map(|id| self.0.get(id).map_err(Error::other));
                let restored = match *entry == Entry::marker(STREAM) {
                    true => stream::decode(stream::join(pieces), root, owners),
                    false => writer.add(entry, |file| file_trees::fill(file, pieces)),
                };
                if let Err(error) = restored {
                    self.0.mark_damaged_files();
                    return Err(with_context(root.display())(error));
                }
            }
        }
        Ok(())
    }
}

fn read(repository: &Repository, name: &str) -> Result<DirectoryBackup> {
    let damaged = || Failure(format!("backup {name}: its record is damaged"));
    decode(&repository.read_record(name)?.ok_or_else(damaged)?.1)
}
