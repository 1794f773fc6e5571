//! Builds the index from the summaries, and compares it with the packs that exist.

use super::cache::ListCache;
use super::fingerprints::Fingerprints;
use super::{Class, Index, summaries};
use crate::Result;
use crate::files::{Files, INDEX, Markers, PACKS, list_repository_files, marker_of};
use crate::packs::Pack;
use crate::secret::Format;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

/// The number of index files that each command verifies, in addition to the marked ones.
const SAMPLE_FILES: usize = 8;

impl Index {
    /// Reads what is needed for each pack, but not for each block. Writes nothing.
    pub(crate) fn load(files: &Files, markers: &Markers) -> Result<Self> {
        let sizes = list_repository_files(&files.storage, PACKS)?;
        let names = files.names(INDEX);
        let start = u32::from_le_bytes(runtime::random()) as usize % names.len().max(1);
        let sample = HashSet::<_>::from_iter(names.iter().cycle().skip(start).take(SAMPLE_FILES));
        let (mut index, mut unindexed) = (Self::new(), Vec::new());
        for name in &names {
            if sample.contains(name) || markers.contains_key(&marker_of(name)) {
                summaries::verify(files, name)?;
            }
            if !files.has(name) || !index.add_file(files, name, &mut unindexed)? {
                index.unreadable_files.push(name.clone());
            }
        }
        // These come last, so that another file that lists the same pack takes precedence.
        for name in &index.unreadable_files {
            let salvaged = Pack::salvage_index(&files.salvage(name)?.unwrap_or_default());
            let is_present = |pack: &Pack| sizes.contains_key(&pack.summary().file());
            unindexed.extend(salvaged.into_iter().filter(is_present));
        }
        unindexed.into_iter().try_for_each(|pack| index.add(pack))?;
        index.compare_with_packs(files, sizes)?;
        Ok(index)
    }

    /// Reads all copies of all index files and summaries, and notes any damage.
    pub(crate) fn verify_files(files: &Files) -> Result<()> {
        let names = files.names(INDEX);
        let mut names = names.iter();
        names.try_for_each(|name| summaries::verify(files, name))
    }

    fn new() -> Self {
        Self {
            entries: Vec::new(),
            positions: HashMap::new(),
            doubled: Fingerprints::with_capacity(0),
            single: None,
            unindexed: BTreeMap::new(),
            cache: ListCache::default(),
            read_run: 0..0,
            lost: HashSet::new(),
            lost_packs: HashSet::new(),
            outdated_files: HashSet::new(),
            unreadable_files: Vec::new(),
            unknown_packs: Vec::new(),
        }
    }

    /// Adds the packs of an index file; those of release 0.2 go to `unindexed`. Returns whether the
    /// file is readable.
    fn add_file(&mut self, files: &Files, name: &str, unindexed: &mut Vec<Pack>) -> Result<bool> {
        let summary = match summaries::read_summary(files, name, Class::Doubled)? {
            Some(summary) => summary,
            None => match summaries::read_packs(files, name)? {
                Some((Format::Second, packs)) => summaries::summarize(&packs, Class::Doubled),
                Some((Format::First, packs)) => {
                    self.outdated_files.insert(name.into());
                    unindexed.extend(packs);
                    return Ok(true);
                }
                None => return Ok(false),
            },
        };
        let file = Arc::<str>::from(name);
        for (pack, doubled) in summary {
            if self
                .add_entry(pack, &doubled, Some(file.clone()))?
                .is_none()
            {
                self.outdated_files.insert(name.into());
            }
        }
        Ok(true)
    }

    fn compare_with_packs(
        &mut self,
        files: &Files,
        mut sizes: BTreeMap<String, u64>,
    ) -> Result<()> {
        let mut missing = Vec::new();
        for (position, pack) in self.packs() {
            match sizes.remove(&pack.file()) {
                Some(bytes) if bytes == pack.bytes => {}
                Some(_) => files.note_damage(&pack.file(), "is damaged: its size has changed"),
                None => {
                    files.note_damage(&pack.file(), "is missing");
                    missing.push(position);
                }
            }
        }
        self.lost_packs.extend(missing);
        // The remaining packs were left by an interrupted backup, or their index is lost.
        for (file, bytes) in sizes {
            match Pack::from_file(files, &file, bytes)? {
                Some(pack) => self.add(pack)?,
                None => self.unknown_packs.push(file),
            }
        }
        Ok(())
    }

    pub(super) fn load_single_fingerprints(&mut self, files: &Files) -> Result<Fingerprints> {
        let mut table = Fingerprints::with_capacity(self.count());
        let mut remaining = BTreeSet::from_iter(self.packs().map(|(position, _)| position));
        for name in self.packs_by_file().into_keys() {
            let summary = summaries::read_summary(files, &name, Class::Single)?;
            for (pack, fingerprints) in summary.into_iter().flatten() {
                let position = self.positions.get(&pack.name);
                if let Some(position) = position.and_then(|position| remaining.take(position)) {
                    table.add(position, &fingerprints);
                }
            }
        }
        for position in remaining {
            if let Some(list) = self.list(files, position)? {
                table.add(position, &summaries::fingerprints(&list, Class::Single));
            }
        }
        Ok(table)
    }
}
