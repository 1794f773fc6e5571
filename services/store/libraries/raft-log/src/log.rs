//! The writer: collects records, writes and syncs them together, and switches and reuses segments.

use crate::entries::{Entries, EntryLocation};
use crate::files::{Directory, File};
use crate::index::{Index, Reader, Shared, lock};
use crate::record::{self, Checkpoint, Header, Kind, Purged, ShardState};
use crate::recovery::{self, RecoveredLog};
use crate::sync_marks::{self, SyncMarks};
use crate::{Damage, Error, segment_name, segment_number};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex};

/// The temporary name of a new segment while it is zero-filled.
const UNFINISHED_NAME: &str = "making";
/// Compaction aims for at most this many segments.
const SEGMENTS_TARGET: usize = 4;
/// With more than [`SEGMENTS_TARGET`] segments, the oldest segment's live entries are rewritten if
/// they fill at most 1/N of it.
const LIVE_DIVISOR: u64 = 4;
/// How many unused segments are kept for reuse.
const SPARES_MAX: usize = 2;

/// The log of all shards of a node. After an error the state of the disk is unknown: nothing may be
/// written until the log has been reopened.
pub struct Log<D: Directory> {
    directory: D,
    segment_bytes: u64,
    marks: SyncMarks<D::File>,
    shared: Shared<D::File>,
    shards: BTreeMap<u16, ShardState>,
    note: Vec<u8>,
    /// The current segment, its size, and the offset of the next write.
    segment: u64,
    file: Arc<D::File>,
    size: u64,
    at: u64,
    /// The number of the next record, and the checksum of the last one.
    next: u64,
    previous_checksum: u64,
    /// The number of the last durable record.
    synced: u64,
    /// Buffered records and their pending index changes.
    buffer: Vec<u8>,
    changes: Vec<Change>,
    /// The names of unused segments.
    spares: Vec<String>,
    oldest: u64,
}

enum Change {
    Add(u16, u64, EntryLocation),
    Truncate(u16, u64),
}

/// The readable part of a damaged log.
pub struct DamagedLog<F> {
    /// The missing records, in order.
    pub damage: Vec<Damage>,
    /// Whether the end of each shard's log is known. If not, more may be missing than
    /// [`ShardState::next`] shows.
    pub ends_known: bool,
    /// The state of each shard. [`ShardState::next`] includes missing entries.
    pub shards: BTreeMap<u16, ShardState>,
    /// The indexes of the readable entries by shard, with gaps.
    pub indexes: BTreeMap<u16, BTreeSet<u64>>,
    /// Reads these entries.
    pub reader: Reader<F>,
}

impl<D: Directory> Log<D> {
    /// Creates a log with segments of this size in an empty directory. It starts with these shard
    /// states and no entries: [`ShardState::next`] becomes the index after the purged entries.
    pub fn create(
        directory: D,
        segment_bytes: u64,
        mut shards: BTreeMap<u16, ShardState>,
    ) -> Result<Self, Error> {
        for state in shards.values_mut() {
            state.next = state.purged.as_ref().map_or(0, Purged::first_retained);
        }
        let marks = SyncMarks::create(&directory)?;
        let file = Arc::new(directory.create(UNFINISHED_NAME, segment_bytes)?);
        directory.rename(UNFINISHED_NAME, &segment_name(1))?;
        let files = BTreeMap::from([(1, file.clone())]);
        let entries = BTreeMap::new();
        let mut log = Self {
            directory,
            segment_bytes,
            marks,
            shared: Arc::new(Mutex::new(Index { entries, files })),
            shards,
            note: Vec::new(),
            segment: 1,
            file,
            size: segment_bytes,
            at: 0,
            next: 1,
            previous_checksum: 0,
            synced: 0,
            buffer: Vec::new(),
            changes: Vec::new(),
            spares: Vec::new(),
            oldest: 1,
        };
        log.checkpoint()?;
        log.commit()?;
        log.mark()?;
        Ok(log)
    }

    /// Opens a log and reads all of it. New segments get this size.
    ///
    /// # Errors
    /// [`Error::Damaged`] if durable records are missing.
    pub fn open(directory: D, segment_bytes: u64) -> Result<Self, Error> {
        let marks = SyncMarks::open(&directory)?;
        let mut recovered = recovery::read(&directory, &marks)?;
        if !recovered.damage.is_empty() {
            return Err(Error::Damaged(recovered.damage));
        }
        let (segment, at) = recovered.end.unwrap_or_default();
        let mut spares = Vec::new();
        for name in directory.names()? {
            match segment_number(&name) {
                Some(number) if number < recovered.oldest || number > segment => spares.push(name),
                None if name != sync_marks::NAME => directory.remove(&name)?,
                _ => {}
            }
        }
        // The lowest number is reused first, so that no number is skipped.
        spares.sort_unstable();
        let index = build_index(&directory, &mut recovered)?;
        let file = index.files.get(&segment).cloned();
        let file = file.ok_or_else(|| Error::Corrupt(segment_name(segment)))?;
        // A killed process may have written records without syncing them. Recovery has accepted
        // them, so they must become durable.
        file.sync()?;
        Ok(Self {
            directory,
            segment_bytes,
            marks,
            shared: Arc::new(Mutex::new(index)),
            shards: recovered.shards,
            note: recovered.note,
            segment,
            file,
            size: segment_bytes,
            at: at as u64,
            next: recovered.next,
            previous_checksum: recovered.previous_checksum,
            synced: recovered.next - 1,
            buffer: Vec::new(),
            changes: Vec::new(),
            spares,
            oldest: recovered.oldest,
        })
    }

    /// Reads the readable part of a damaged log. Changes nothing.
    pub fn read_damaged(directory: &D) -> Result<DamagedLog<D::File>, Error> {
        let marks = SyncMarks::open(directory)?;
        let mut recovered = recovery::read(directory, &marks)?;
        let index = build_index(directory, &mut recovered)?;
        let indexes = index.entries.iter();
        let indexes = indexes
            .map(|(shard, entries)| (*shard, entries.iter().map(|(index, _)| index).collect()));
        Ok(DamagedLog {
            damage: recovered.damage,
            ends_known: recovered.ends_known,
            shards: recovered.shards,
            indexes: indexes.collect(),
            reader: Reader {
                shared: Arc::new(Mutex::new(index)),
            },
        })
    }

    /// The state of each shard, including changes that are not committed yet.
    pub fn shards(&self) -> &BTreeMap<u16, ShardState> {
        &self.shards
    }

    /// The latest [note](Self::note).
    pub fn latest_note(&self) -> &[u8] {
        &self.note
    }

    /// Returns a reader of the entries for any thread.
    pub fn reader(&self) -> Reader<D::File> {
        Reader {
            shared: self.shared.clone(),
        }
    }

    /// Adds an entry; replaces one with the same index. Added records become durable with
    /// [`commit`](Self::commit).
    pub fn add_entry(&mut self, shard: u16, index: u64, entry: &[u8]) -> Result<(), Error> {
        let (at, length) = self.add(shard, Kind::Entry, &[&index.to_le_bytes(), entry])?;
        let location = EntryLocation::new(self.segment, at, length).ok_or(Error::TooLong)?;
        self.changes.push(Change::Add(shard, index, location));
        let state = self.shards.entry(shard).or_default();
        state.next = state.next.max(index + 1);
        Ok(())
    }

    /// Removes a shard's entries from index `from` on.
    pub fn truncate(&mut self, shard: u16, from: u64) -> Result<(), Error> {
        self.add(shard, Kind::Truncate, &[&from.to_le_bytes()])?;
        self.changes.push(Change::Truncate(shard, from));
        let state = self.shards.entry(shard).or_default();
        state.next = from;
        state.truncations += 1;
        Ok(())
    }

    /// Replaces all of a shard's entries up to an index by a snapshot, which must be durable
    /// already. The index may be beyond the last entry.
    pub fn install_snapshot(&mut self, shard: u16, purged: Purged) -> Result<(), Error> {
        let payload = postcard::to_vec(&purged).map_err(|_| Error::TooLong)?;
        self.add(shard, Kind::Snapshot, &[&payload])?;
        self.commit()?;
        self.purge(shard, purged);
        Ok(())
    }

    /// Stores a shard's vote.
    pub fn vote(&mut self, shard: u16, vote: &[u8]) -> Result<(), Error> {
        self.add(shard, Kind::Vote, &[vote])?;
        self.shards.entry(shard).or_default().vote = vote.to_vec();
        Ok(())
    }

    /// Stores a shard's commit position; adds no record if that has not changed.
    pub fn committed(&mut self, shard: u16, committed: &[u8]) -> Result<(), Error> {
        let state = self.shards.entry(shard).or_default();
        if state.committed != committed {
            state.committed = committed.to_vec();
            self.add(shard, Kind::Committed, &[committed])?;
        }
        Ok(())
    }

    /// Stores opaque data that belongs to no shard, replacing the previous note.
    pub fn note(&mut self, note: &[u8]) -> Result<(), Error> {
        self.note = note.to_vec();
        self.add(0, Kind::Note, &[note])?;
        Ok(())
    }

    /// Writes the added records. Durable on return.
    pub fn commit(&mut self) -> Result<(), Error> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        self.file.write(&self.buffer, self.at)?;
        self.file.sync()?;
        self.at += self.buffer.len() as u64;
        self.buffer.clear();
        self.synced = self.next - 1;
        let mut index = lock(&self.shared);
        for change in self.changes.drain(..) {
            match change {
                Change::Add(shard, number, location) => {
                    let entries = index.entries.entry(shard).or_default();
                    entries.insert(number, location);
                }
                Change::Truncate(shard, from) => {
                    index.entries.entry(shard).or_default().remove_from(from);
                }
            }
        }
        Ok(())
    }

    /// Stores the number of the last durable record outside the log, so that damage to the log's
    /// tail is detectable. Costs a sync, so the caller does it while idle.
    pub fn mark(&mut self) -> Result<(), Error> {
        Ok(self.marks.set(self.synced, &self.shards)?)
    }

    /// Must be called last before a clean shutdown.
    pub fn close(&mut self) -> Result<(), Error> {
        self.checkpoint()?;
        self.commit()?;
        self.mark()
    }

    /// The number of the current segment. When it changes, the caller should call
    /// [`compact`](Self::compact).
    pub fn segment(&self) -> u64 {
        self.segment
    }

    /// Purges the entries up to these indexes and frees the segments without live entries. Returns
    /// whether unpurged entries keep the log above its target length.
    pub fn compact(&mut self, purged: BTreeMap<u16, Purged>) -> Result<bool, Error> {
        self.commit()?;
        for (shard, purged) in purged {
            self.purge(shard, purged);
        }
        if self.segments() <= SEGMENTS_TARGET {
            return Ok(false);
        }
        self.rewrite_oldest()?;
        Ok(self.segments() > SEGMENTS_TARGET)
    }

    /// Deletes the segments that a large purge has emptied. Otherwise they would stay until further
    /// writes have filled several segments.
    pub fn shrink(&mut self) -> Result<(), Error> {
        self.commit()?;
        for segment in self.oldest..self.segment {
            if self.oldest_live() == segment {
                self.rewrite_oldest()?;
            }
        }
        if self.oldest_live() > self.oldest {
            // Only the checkpoint of a new segment releases old ones.
            self.switch_segment(0)?;
        }
        self.remove_spares(1)
    }

    fn remove_spares(&mut self, kept: usize) -> Result<(), Error> {
        while self.spares.len() > kept {
            self.directory.remove(&self.spares.remove(0))?;
        }
        Ok(())
    }

    fn purge(&mut self, shard: u16, purged: Purged) {
        let state = self.shards.entry(shard).or_default();
        if state.purged.as_ref().map(|old| old.index) >= Some(purged.index) {
            return;
        }
        let mut index = lock(&self.shared);
        let entries = index.entries.entry(shard).or_default();
        entries.remove_before(purged.first_retained());
        state.next = state.next.max(purged.index + 1);
        state.purged = Some(purged);
    }

    /// The number of segments from the oldest one with live entries to the current one.
    fn segments(&self) -> usize {
        let oldest = self.oldest_live();
        usize::try_from(self.segment + 1 - oldest).unwrap_or(usize::MAX)
    }

    fn oldest_live(&self) -> u64 {
        let index = lock(&self.shared);
        let live = index.entries.values();
        let oldest = live
            .flat_map(Entries::iter)
            .map(|(_, location)| location.segment)
            .min();
        oldest.unwrap_or(self.segment).min(self.segment)
    }

    /// Rewrites the remaining live entries of the oldest segment if they are few. Otherwise the
    /// entries of an idle shard would keep the segment forever.
    fn rewrite_oldest(&mut self) -> Result<(), Error> {
        let oldest = self.oldest_live();
        let mut live = Vec::new();
        let mut bytes = 0;
        {
            let index = lock(&self.shared);
            for (shard, entries) in &index.entries {
                for (number, location) in entries.iter().filter(|(_, at)| at.segment == oldest) {
                    bytes += location.length() as u64;
                    live.push((*shard, number, location));
                }
            }
        }
        if oldest == self.segment || bytes > self.segment_bytes / LIVE_DIVISOR {
            return Ok(());
        }
        for (shard, number, location) in live {
            let entry = lock(&self.shared).read(shard, number, &location)?;
            self.add_entry(shard, number, &entry)?;
        }
        self.commit()
    }

    fn checkpoint(&mut self) -> Result<(), Error> {
        let checkpoint = Checkpoint {
            version: record::VERSION,
            segment: self.segment,
            oldest: self.oldest,
            shards: self.shards.clone(),
            note: self.note.clone(),
        };
        let payload = postcard::to_vec(&checkpoint).map_err(|_| Error::TooLong)?;
        self.add(0, Kind::Checkpoint, &[&payload])?;
        Ok(())
    }

    /// Adds a record to the buffer; switches to the next segment if it does not fit. Returns the
    /// offset at which the record will be written, and its length.
    fn add(&mut self, shard: u16, kind: Kind, payload: &[&[u8]]) -> Result<(u64, usize), Error> {
        let length = record::length(payload.iter().map(|part| part.len()).sum());
        if self.at + (self.buffer.len() + length) as u64 > self.size {
            self.switch_segment(length as u64)?;
        }
        let at = self.at + self.buffer.len() as u64;
        let header = Header {
            number: self.next,
            synced: self.synced,
            previous_checksum: self.previous_checksum,
            shard,
            kind,
        };
        let checksum = record::encode(&mut self.buffer, header, payload);
        self.previous_checksum = checksum.ok_or(Error::TooLong)?;
        self.next += 1;
        Ok((at, length))
    }

    /// Switches to a new segment with room for a record of this many bytes.
    fn switch_segment(&mut self, bytes: u64) -> Result<(), Error> {
        self.commit()?;
        let oldest = self.oldest_live();
        let number = self.segment + 1;
        let name = segment_name(number);
        // Includes room for the checkpoint, whose size depends only on the number of shards.
        let default_size = self.segment_bytes;
        let size = (bytes + default_size / 4).next_multiple_of(default_size);
        // A file with this name may exist: the power failed before a record was written to it.
        let same_name = self.spares.iter().position(|spare| *spare == name);
        let usable = size == default_size && !self.spares.is_empty();
        let spare = usable.then(|| self.spares.remove(same_name.unwrap_or(0)));
        self.spares.retain(|spare| *spare != name);
        let file = match spare {
            Some(spare) => {
                self.directory.rename(&spare, &name)?;
                self.directory.open(&name)?
            }
            None => {
                let file = self.directory.create(UNFINISHED_NAME, size)?;
                self.directory.rename(UNFINISHED_NAME, &name)?;
                file
            }
        };
        self.file = Arc::new(file);
        (self.segment, self.size, self.at) = (number, size, 0);
        let previous_oldest = std::mem::replace(&mut self.oldest, oldest);
        self.checkpoint()?;
        self.commit()?;
        // The old segments can be released only now that the new checkpoint is durable.
        let mut index = lock(&self.shared);
        index.files.insert(number, self.file.clone());
        for unused in previous_oldest..oldest {
            index.files.remove(&unused);
            self.spares.push(segment_name(unused));
        }
        drop(index);
        self.remove_spares(SPARES_MAX)
    }
}

/// Builds the index of all entries and opens the files that contain them.
fn build_index<D: Directory>(
    directory: &D,
    recovered: &mut RecoveredLog,
) -> io::Result<Index<D::File>> {
    let entries = std::mem::take(&mut recovered.entries);
    let locations = entries.values().flat_map(Entries::iter);
    let mut segments: BTreeSet<u64> = locations.map(|(_, location)| location.segment).collect();
    segments.extend(recovered.end.map(|(segment, _)| segment));
    let mut files = BTreeMap::new();
    for segment in segments {
        let file = directory.open(&segment_name(segment))?;
        files.insert(segment, Arc::new(file));
    }
    Ok(Index { entries, files })
}
