//! One shard's log, votes and state on the disk.
//!
//! The log and the votes are in the files of `raft_log`. The state is in the database:
//!
//! | key | value |
//! |---|---|
//! | shard, generation, key in the state | value in the state |
//! | after all of these: shard, letter | `a` applied, `m` membership, `g` generation of the state, `u` unfinished patch; `d` discarded, `p` padding (`discard.rs`) |
//!
//! Shard and generation are big-endian numbers of two bytes each. The generation changes only when
//! a snapshot is installed (`staged.rs`).

use super::batch::Batch;
use super::disk::Disk;
use super::encoding::{decode, encode, encode_to_vec, read};
use super::full_disk::PausedNodes;
use super::overlay::Overlay;
use super::queue::{Record, Urgency, Write};
use super::retention::batch_entries;
use super::tables::bookkeeping_key;
use super::transfer::changed_keys::ChangedKeys;
use super::types::{Entry, LogId, Proposal, StoredMembership, Vote};
use crate::Error;
use fjall::Slice;
use metadata_state::{Affected, Revisions, Rows};
use openraft::EntryPayload;
use openraft::entry::RaftEntry;
use serde::{Serialize, de::DeserializeOwned};
use std::cell::{Cell, Ref, RefCell};
use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::rc::{Rc, Weak};
use tokio::sync::Notify;

/// Committed entries of this size are worth a sync for their commit index.
const UNRECORDED_COMMIT_BYTES_MAX: usize = 256 << 10;

/// One shard: its cached Raft state, and access to its data on the disk. Shared by the shard's log,
/// its state machine and its readers, which use the state's [`Rows`].
pub struct Shard {
    pub(crate) number: u16,
    pub(crate) disk: Rc<Disk>,
    raft_state: RefCell<CachedRaftState>,
    /// The last durable entry.
    pub(super) stored: Rc<Cell<Option<LogId>>>,
    /// See [`Group::alone`](super::Group::alone).
    pub(super) alone: Rc<Cell<bool>>,
    /// See [`Group::is_discarded`](super::Group::is_discarded).
    pub(super) is_discarded: Cell<bool>,
    pub(super) paused: Rc<PausedNodes>,
    /// The free space that a refused installation of a snapshot waits for, or 0.
    pub(super) install_needs_bytes: Cell<u64>,
    /// The new entries that wait for more.
    pub(super) batch: Rc<Batch>,
    /// The revision of the registry, as applied. Only shard 0 has one.
    revisions: RefCell<Revisions>,
    revision_changed: Notify,
    /// The index up to which openraft was asked to purge the log.
    pub(super) purge_target: Cell<Option<u64>>,
    /// One for each snapshot that is being sent.
    trackers: RefCell<Vec<Weak<RefCell<ChangedKeys>>>>,
}

/// Cached Raft state that openraft reads repeatedly.
#[derive(Default)]
pub(crate) struct CachedRaftState {
    pub(crate) vote: Option<Vote>,
    pub(crate) committed: Option<LogId>,
    /// The size of the entries whose commit waits to be written with the next entries.
    unrecorded_commit_bytes: usize,
    pub(crate) applied: Option<LogId>,
    pub(crate) membership: StoredMembership,
    pub(crate) purged: Option<LogId>,
    pub(crate) last: Option<LogId>,
    pub(crate) generation: u16,
    /// Whether the staged changes of a snapshot are part of the state.
    pub(crate) is_patching: bool,
    /// The number of truncations of the log since startup. An append that began before a truncation
    /// must not change [`Shard::stored`] after it.
    pub(crate) truncations: u64,
    /// The newest entries with their encoded lengths, from the first one that is not both applied
    /// and durable.
    pub(crate) tail: VecDeque<(Entry, usize)>,
}

impl Shard {
    /// Opens the shard and reads its Raft state from the disk.
    pub(crate) fn open(disk: &Rc<Disk>, number: u16) -> Result<Self, Error> {
        let state = disk.state();
        let log_state = disk.log_state(number);
        let purged = log_state.purged.map(|purged| decode(&purged.id, "purged"));
        let purged: Option<LogId> = purged.transpose()?;
        let last = log_state.next.checked_sub(1).filter(|last| {
            let purged = purged.map(|purged| purged.index);
            Some(*last) > purged
        });
        let last = match last {
            Some(last) => {
                let found = disk.entries().entry(number, last)?;
                let found = found.ok_or(Error::Damaged("log"))?;
                Some(decode::<Entry>(&found, "log entry")?.log_id())
            }
            None => purged,
        };
        let raft_state = CachedRaftState {
            vote: decode_optional(&log_state.vote, "vote")?,
            // The commit index can be past the end of the log after a live disk snapshot is
            // restored. openraft would read the missing entries at each start and fail. The leader
            // sends the index again.
            committed: decode_optional(&log_state.committed, "committed")?
                .filter(|committed: &LogId| Some(*committed) <= last),
            unrecorded_commit_bytes: 0,
            applied: read(state, &bookkeeping_key(number, b'a'), "applied")?,
            membership: read(state, &bookkeeping_key(number, b'm'), "membership")?
                .unwrap_or_default(),
            purged,
            last,
            generation: read(state, &bookkeeping_key(number, b'g'), "generation")?
                .unwrap_or_default(),
            is_patching: state.contains_key(bookkeeping_key(number, b'u'))?,
            truncations: 0,
            tail: VecDeque::new(),
        };
        let shard = Self {
            number,
            disk: disk.clone(),
            raft_state: RefCell::new(raft_state),
            stored: Rc::new(Cell::new(last)),
            alone: Rc::default(),
            is_discarded: Cell::new(state.contains_key(bookkeeping_key(number, b'd'))?),
            paused: Rc::default(),
            install_needs_bytes: Cell::new(0),
            batch: Rc::new(Batch::of_shard(number)),
            revisions: RefCell::default(),
            revision_changed: Notify::new(),
            purge_target: Cell::default(),
            trackers: RefCell::default(),
        };
        shard.refresh_revision(Affected::All)?;
        Ok(shard)
    }

    pub(crate) fn raft_state(&self) -> Ref<'_, CachedRaftState> {
        self.raft_state.borrow()
    }

    /// The current revision of the registry (keys, buckets and permissions).
    pub fn revision(&self) -> u64 {
        self.revisions().current()
    }

    /// The recent revisions of the registry.
    pub fn revisions(&self) -> Ref<'_, Revisions> {
        self.revisions.borrow()
    }

    /// Waits for the next change of the revision.
    pub(crate) async fn wait_for_revision(&self) {
        self.revision_changed.notified().await;
    }

    /// The index of the last applied entry, or 0.
    pub(crate) fn applied_index(&self) -> u64 {
        self.raft_state().applied.map_or(0, |applied| applied.index)
    }

    /// Records the keys that entries change from now on, until the result is dropped.
    pub(crate) fn track_changes(&self) -> Rc<RefCell<ChangedKeys>> {
        let changed = Rc::default();
        let mut trackers = self.trackers.borrow_mut();
        trackers.retain(|tracker| tracker.strong_count() > 0);
        trackers.push(Rc::downgrade(&changed));
        changed
    }

    /// The rows that readers must use instead of the current generation while it is being patched.
    pub(crate) fn patched_rows(&self) -> Result<Option<Overlay>, Error> {
        let is_patching = self.raft_state().is_patching;
        is_patching.then(|| Overlay::of(self)).transpose()
    }

    fn refresh_revision(&self, affected: Affected) -> Result<(), Error> {
        if self.number == 0 {
            let revision = metadata_state::revision(self)?;
            if revision != self.revision() {
                self.revisions.borrow_mut().advance(revision, affected);
                self.revision_changed.notify_waiters();
            }
        }
        Ok(())
    }

    /// Builds the write for a bookkeeping row (see [`bookkeeping_key`]); `None` removes the row.
    fn bookkeeping_write(&self, letter: u8, row: Option<&impl Serialize>) -> Result<Write, Error> {
        Ok(Write {
            key: bookkeeping_key(self.number, letter).into(),
            value: row.map(encode).transpose()?,
        })
    }

    /// Saves the vote. Durable on return.
    pub(crate) async fn save_vote(&self, vote: &Vote) -> Result<(), Error> {
        let record = Record::Vote(encode(vote)?);
        self.disk.log_and_wait(self.number, vec![record]).await?;
        self.raft_state.borrow_mut().vote = Some(*vote);
        Ok(())
    }

    /// Saves the last committed entry. It is only a hint for the next start, so it is written
    /// lazily with the next entries. But after a crash, a snapshot would send the rows beyond the
    /// hint again. So two commits are written at once: the first of a leader, which can cover a long
    /// backlog, and the last of a large burst.
    pub(crate) fn save_committed(&self, committed: Option<LogId>) -> Result<(), Error> {
        if let Some(committed) = &committed {
            self.disk.set_committed(self.number, encode(committed)?);
        }
        let raft_state = &mut *self.raft_state.borrow_mut();
        let before = std::mem::replace(&mut raft_state.committed, committed);
        let tail = raft_state.tail.iter();
        let tail = tail.map(|(entry, bytes)| (Some(entry.log_id()), bytes));
        let covered = tail.take_while(|(id, _)| *id <= committed);
        let covered = covered.filter(|(id, _)| *id > before);
        raft_state.unrecorded_commit_bytes += covered.map(|(_, bytes)| bytes).sum::<usize>();
        let is_first = before.map(|id| id.leader_id) != committed.map(|id| id.leader_id);
        let ends_burst = committed == raft_state.last
            && raft_state.unrecorded_commit_bytes >= UNRECORDED_COMMIT_BYTES_MAX;
        if is_first || ends_burst {
            raft_state.unrecorded_commit_bytes = 0;
            self.disk.log_for_writers(self.number, Vec::new(), None, 1);
        }
        Ok(())
    }

    /// Appends entries to the log. They can be read immediately, and `done` runs when they are
    /// durable.
    pub(crate) fn append(
        self: &Rc<Self>,
        entries: impl IntoIterator<Item = Entry>,
        done: impl FnOnce() + 'static,
    ) -> Result<(), Error> {
        let mut records = Vec::new();
        let mut raft_state = self.raft_state.borrow_mut();
        for entry in entries {
            if let EntryPayload::Normal(Proposal(command)) = &entry.payload
                && command.change.format() > metadata_state::FORMAT
            {
                self.disk.raise_format(command.change.format())?;
            }
            let (index, encoded) = (entry.index(), encode_to_vec(&entry)?);
            self.disk
                .activity
                .log_bytes
                .update(|sum| sum + encoded.len() as u64);
            raft_state.last = Some(entry.log_id());
            raft_state.tail.push_back((entry, encoded.len()));
            records.push(Record::Entry(index, encoded));
        }
        raft_state.unrecorded_commit_bytes = 0;
        let (last, truncations) = (raft_state.last, raft_state.truncations);
        drop(raft_state);
        let shard = self.clone();
        let stored = Box::new(move || {
            if shard.raft_state.borrow().truncations == truncations {
                shard.stored.set(last);
            }
            shard.trim();
            done();
        });
        let writers = self.add_to_batch(records.len());
        self.disk
            .log_for_writers(self.number, records, Some(stored), writers);
        Ok(())
    }

    /// Evicts cached entries that are applied and durable.
    fn trim(&self) {
        let mut raft_state = self.raft_state.borrow_mut();
        let applied = raft_state.applied.map(|applied| applied.index);
        let done = applied.min(self.stored.get().map(|stored| stored.index));
        while raft_state
            .tail
            .front()
            .is_some_and(|(entry, _)| Some(entry.index()) <= done)
        {
            raft_state.tail.pop_front();
        }
    }

    /// The last entry that is on this disk or committed, so that no crash can take it back.
    pub(super) fn last_reliable(&self) -> Option<LogId> {
        self.stored.get().max(self.raft_state().applied)
    }

    /// Removes all entries after `last`.
    pub(crate) fn truncate_after(&self, last: Option<LogId>) {
        let mut raft_state = self.raft_state.borrow_mut();
        let from = last.map_or(0, |last| last.index + 1);
        while raft_state
            .tail
            .back()
            .is_some_and(|(entry, _)| entry.index() >= from)
        {
            raft_state.tail.pop_back();
        }
        raft_state.last = raft_state.last.min(last).max(raft_state.purged);
        raft_state.truncations += 1;
        self.stored.set(self.stored.get().min(last));
        drop(raft_state);
        self.disk
            .log(self.number, vec![Record::Truncate(from)], None);
    }

    /// Removes the entries up to and including `upto`. If `upto` is beyond the end of the log, a
    /// snapshot replaces those entries. Its rows are already in table files
    /// ([`Self::switch_generation`]).
    pub(crate) fn purge(&self, upto: LogId) {
        let mut raft_state = self.raft_state.borrow_mut();
        let is_beyond_log = raft_state.last.is_none_or(|last| last.index < upto.index);
        while raft_state
            .tail
            .front()
            .is_some_and(|(entry, _)| entry.index() <= upto.index)
        {
            raft_state.tail.pop_front();
        }
        raft_state.purged = Some(upto);
        raft_state.last = raft_state.last.max(Some(upto));
        drop(raft_state);
        if is_beyond_log {
            self.disk
                .log(self.number, vec![Record::InstallSnapshot(upto)], None);
        }
        self.disk.set_purged(self.number, upto);
    }

    /// Returns the entries with an index from `from` up to, but not including, `to`: as many as fit
    /// into `bytes_max`, but at least one.
    pub(crate) fn entries(
        &self,
        from: u64,
        to: u64,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, Error> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        let raft_state = self.raft_state.borrow();
        // Purged entries stay in the files for a while.
        let from = from.max(raft_state.purged.map_or(0, |purged| purged.index + 1));
        let to = to.min(raft_state.last.map_or(0, |last| last.index + 1));
        let tail_from = raft_state
            .tail
            .front()
            .map_or(u64::MAX, |(entry, _)| entry.index());
        if from < tail_from.min(to) {
            let to = to.min(tail_from);
            let stored = self.disk.entries();
            let stored = stored.entries(self.number, from, to, bytes_max);
            let (stored, all) = stored.map_err(|error| self.disk.check_damage(error.into()))?;
            for entry in stored {
                bytes += entry.len();
                entries.push(decode(&entry, "log entry")?);
            }
            if !all {
                return Ok(entries);
            }
        }
        let skipped = usize::try_from(from.saturating_sub(tail_from)).unwrap_or(usize::MAX);
        for (entry, length) in raft_state.tail.iter().skip(skipped) {
            bytes += length;
            if entry.index() >= to || (bytes > bytes_max && !entries.is_empty()) {
                break;
            }
            entries.push(entry.clone());
        }
        Ok(entries)
    }

    /// Writes the changes of an applied entry, together with the new applied index. Readers see the
    /// changes from now on.
    pub(crate) fn store_applied(
        &self,
        mut writes: Vec<Write>,
        affected: Affected,
        log_id: LogId,
        membership: Option<StoredMembership>,
    ) -> Result<(), Error> {
        for tracker in self.trackers.borrow().iter().filter_map(Weak::upgrade) {
            for key in writes.iter().filter_map(|write| write.key.get(4..)) {
                tracker.borrow_mut().insert(key, log_id.index);
            }
        }
        writes.push(self.bookkeeping_write(b'a', Some(&log_id))?);
        if let Some(membership) = &membership {
            writes.push(self.bookkeeping_write(b'm', Some(membership))?);
        }
        self.disk.write(writes, Urgency::Lazy, None);
        let mut raft_state = self.raft_state.borrow_mut();
        raft_state.applied = Some(log_id);
        if let Some(membership) = membership {
            raft_state.membership = membership;
        }
        drop(raft_state);
        self.trim();
        if log_id.index.is_multiple_of(batch_entries()) {
            self.disk.activity.batch_applied.notify_waiters();
        }
        self.refresh_revision(affected)
    }

    /// Makes the rows of `generation` the current state, as of the entry `applied`. On return they
    /// are in table files, because the log does not contain the entries that produced them.
    pub(crate) async fn switch_generation(
        &self,
        generation: u16,
        applied: Option<LogId>,
        membership: &StoredMembership,
    ) -> Result<(), Error> {
        self.replace_state(generation, false, applied, membership)
            .await
    }

    /// Like [`Self::switch_generation`], for the current generation with its staged changes.
    pub(crate) async fn begin_patch(
        &self,
        applied: Option<LogId>,
        membership: &StoredMembership,
    ) -> Result<(), Error> {
        let generation = self.raft_state().generation;
        self.replace_state(generation, true, applied, membership)
            .await
    }

    /// Records that no staged change is left.
    pub(crate) async fn end_patch(&self) -> Result<(), Error> {
        let write = self.bookkeeping_write(b'u', None::<&()>)?;
        self.disk.write_and_wait(vec![write]).await?;
        self.raft_state.borrow_mut().is_patching = false;
        Ok(())
    }

    async fn replace_state(
        &self,
        generation: u16,
        is_patching: bool,
        applied: Option<LogId>,
        membership: &StoredMembership,
    ) -> Result<(), Error> {
        // The entries that conflict with the new state must be gone first, or the next start fails.
        self.disk.log_and_wait(self.number, Vec::new()).await?;
        let writes = vec![
            self.bookkeeping_write(b'u', is_patching.then_some(&()))?,
            self.bookkeeping_write(b'g', Some(&generation))?,
            self.bookkeeping_write(b'a', applied.as_ref())?,
            self.bookkeeping_write(b'm', Some(membership))?,
            self.bookkeeping_write(b'd', None::<&bool>)?,
        ];
        self.disk.write_and_wait(writes).await?;
        self.disk.flush_to_files().await?;
        let mut raft_state = self.raft_state.borrow_mut();
        self.is_discarded.set(false);
        raft_state.generation = generation;
        raft_state.is_patching = is_patching;
        raft_state.applied = applied;
        raft_state.membership = membership.clone();
        drop(raft_state);
        self.refresh_revision(Affected::All)
    }

    /// Marks the replica as discarded, and switches to a generation without rows. Readers see that
    /// at once.
    pub(super) fn discard_generation(&self, empty_generation: u16) -> Result<(), Error> {
        let writes = vec![
            self.bookkeeping_write(b'g', Some(&empty_generation))?,
            self.bookkeeping_write(b'd', Some(&true))?,
        ];
        self.disk.write(writes, Urgency::Immediate, None);
        self.is_discarded.set(true);
        self.install_needs_bytes.set(0);
        self.raft_state.borrow_mut().generation = empty_generation;
        self.refresh_revision(Affected::All)
    }

    /// The prefix of the state's keys in the keyspace: shard and generation.
    pub(super) fn state_prefix(&self) -> [u8; 4] {
        let [a, b] = self.number.to_be_bytes();
        let [c, d] = self.raft_state.borrow().generation.to_be_bytes();
        [a, b, c, d]
    }

    /// Returns a key of the state with its [prefix](Self::state_prefix) in the keyspace.
    pub(crate) fn state_key(&self, key: &[u8]) -> Vec<u8> {
        [&self.state_prefix(), key].concat()
    }
}

impl Rows for Shard {
    type Value = Slice;

    fn get(&self, key: &[u8]) -> Result<Option<Slice>, metadata_state::Error> {
        if let Some(rows) = self.patched_rows()? {
            return rows.get(key);
        }
        Ok(self.disk.get(&self.state_key(key))?)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), metadata_state::Error> {
        if let Some(rows) = self.patched_rows()? {
            return rows.scan(from, to, visit);
        }
        let scanned = self
            .disk
            .scan(&self.state_key(from), &self.state_key(to), |key, value| {
                visit(key.get(4..).unwrap_or_default(), value).is_continue()
            });
        Ok(scanned?)
    }
}

/// Returns `None` if `bytes` is empty.
fn decode_optional<T: DeserializeOwned>(
    bytes: &[u8],
    what: &'static str,
) -> Result<Option<T>, Error> {
    let decoded = (!bytes.is_empty()).then(|| decode(bytes, what));
    decoded.transpose()
}
