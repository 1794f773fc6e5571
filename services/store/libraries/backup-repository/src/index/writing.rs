//! Writes new index files, and replaces those that are outdated, damaged or small.

use super::{Index, summaries};
use crate::Result;
use crate::files::{Files, INDEX_FOLDERS, Markers, marker_of};
use crate::packs::Pack;
use std::collections::HashSet;
use std::sync::Arc;

/// An index file is full once it has this many packs, or this many pieces.
const FILE_PACKS: usize = 64;
const FILE_PIECES: usize = 32 * 1024;

impl Index {
    /// Writes the index files that are full.
    pub(crate) fn write_full_files(&mut self, files: &mut Files) -> Result<()> {
        loop {
            let lists = self.unindexed.values().take(FILE_PACKS);
            if !is_full(lists.len(), lists.map(|list| list.len()).sum()) {
                return Ok(());
            }
            self.write_file(files)?;
        }
    }

    /// Writes index files for all packs that have none.
    pub(crate) fn flush(&mut self, files: &mut Files) -> Result<()> {
        while !self.unindexed.is_empty() {
            self.write_file(files)?;
        }
        Ok(())
    }

    fn write_file(&mut self, files: &mut Files) -> Result<()> {
        let (mut positions, mut packs, mut pieces) = (Vec::new(), Vec::<Pack>::new(), 0);
        for (position, list) in &self.unindexed {
            if is_full(packs.len(), pieces) {
                break;
            }
            positions.push(*position);
            packs.extend(self.pack(*position).map(|pack| pack.with_pieces(list)));
            pieces += list.len();
        }
        let name = Arc::<str>::from(summaries::write(files, &packs)?);
        for position in positions {
            self.unindexed.remove(&position);
            if let Some(Some(entry)) = self.entries.get_mut(position) {
                entry.file = Some(name.clone());
            }
        }
        Ok(())
    }

    /// Writes the missing summaries, and removes those `markers` whose index files are intact now.
    pub(crate) fn repair(&self, files: &mut Files, markers: &Markers) -> Result<()> {
        for name in self.packs_by_file().into_keys() {
            summaries::repair(files, &name)?;
            let marker = marker_of(&name);
            if markers.contains_key(&marker) && !summaries::is_damaged(files, &name) {
                files.storage.remove(&marker)?;
            }
        }
        Ok(())
    }

    pub(crate) fn has_outdated_files(&self) -> bool {
        !self.outdated_files.is_empty()
    }

    /// Removes the packs at these positions, which must have been flushed. Writes replacements for
    /// the affected index files and the small ones. [`Index::unused_files`] names the old ones.
    pub(crate) fn rewrite(&mut self, files: &mut Files, removed: &HashSet<usize>) -> Result<()> {
        let outdated = std::mem::take(&mut self.outdated_files);
        for (name, positions) in self.packs_by_file() {
            let packs = positions.iter().filter_map(|position| self.pack(*position));
            let pieces: usize = packs.map(|pack| pack.pieces).sum();
            if is_full(2 * positions.len(), 2 * pieces)
                && !positions.iter().any(|position| removed.contains(position))
                && !outdated.contains(&*name)
                && !summaries::is_damaged(files, &name)
            {
                continue;
            }
            let mut lists = Vec::new();
            for position in positions {
                if !removed.contains(&position) {
                    lists.push(self.list(files, position)?.map(|list| (position, list)));
                } else if let Some(entry) = self.entries.get_mut(position).and_then(Option::take) {
                    self.positions.remove(&entry.pack.name);
                }
            }
            // If a list is unreadable, the file stays, because the fault may be transient.
            if let Some(lists) = Option::<Vec<_>>::from_iter(lists) {
                self.unindexed.extend(lists);
                self.write_full_files(files)?;
            }
        }
        self.flush(files)
    }

    /// The index files and summaries that no pack needs.
    pub(crate) fn unused_files(&self, files: &Files) -> Vec<String> {
        let by_file = self.packs_by_file();
        let mut used = Vec::from_iter(by_file.keys().map(|name| &**name));
        if !self.unknown_packs.is_empty() {
            used.extend(self.unreadable_files.iter().map(String::as_str));
        }
        let used = HashSet::<_>::from_iter(used.into_iter().flat_map(summaries::with_summaries));
        let all = INDEX_FOLDERS.iter().flat_map(|folder| files.names(folder));
        all.filter(|name| !used.contains(name)).collect()
    }
}

fn is_full(packs: usize, pieces: usize) -> bool {
    packs >= FILE_PACKS || pieces >= FILE_PIECES
}
