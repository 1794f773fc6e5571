//! Which blocks must not be removed (pins), and which may be removed (a sweep's marks). This state
//! is in memory only.
//!
//! The rules:
//!
//! 1. Only Delete and DropStrays remove a block, and only if the same connection has marked the
//!    block and it has no pin.
//! 2. Pinning a block removes its mark. So does any reply that reports the block as present to
//!    another node or to metadata.
//! 3. A mark belongs to the connection that set it last. So with two concurrent sweeps, neither
//!    removes a block that only the other has checked.
//!
//! Losing a mark is always safe: the block stays until the next sweep.

use protocol::block::{BlockId, BlockLocation, BlockRef, Epoch};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};

/// The maximum number of blocks that one connection can pin.
pub(crate) const PINS_MAX: usize = 1 << 17;
/// The maximum number of marks. The oldest are dropped first.
pub(crate) const MARKS_MAX: usize = 1 << 13;

/// Identifies a block on this node. References to the same file are the same block, whatever length
/// they state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum LocalId {
    /// A block that is addressed by id.
    ById(BlockId),
    /// A record that is addressed by its position in a pack.
    Record {
        /// The pack's number.
        pack: u32,
        /// The page of the record's header.
        page: u32,
    },
}

impl std::fmt::Display for LocalId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::ById(id) => write!(f, "{id:?}"),
            Self::Record { pack, page } => write!(f, "at page {page} of pack {pack:08x}"),
        }
    }
}

impl From<&BlockRef> for LocalId {
    fn from(block: &BlockRef) -> Self {
        match block.place {
            BlockLocation::File => Self::ById(block.id),
            BlockLocation::Packed { pack, page } => Self::Record { pack, page },
        }
    }
}

/// Identifies a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct SessionId(u64);

/// The pins and marks of one store.
#[derive(Debug, Default)]
pub(crate) struct Pins {
    sessions: BTreeMap<SessionId, HashMap<LocalId, u32>>,
    /// Pins of all sessions together.
    pinned: HashMap<LocalId, u32>,
    /// In a cluster, the epochs in which a quorum confirmed each pinned block, after the version of
    /// the placement that defined this quorum.
    confirmed: HashMap<LocalId, (u64, Vec<Epoch>)>,
    /// The pinned blocks whose epochs metadata has asked for. Their write is being committed.
    witnessed: HashSet<LocalId>,
    /// The pinned blocks that only other nodes store, because this one is full.
    delegated: BTreeSet<LocalId>,
    marks: HashMap<LocalId, Mark>,
    /// The marks, oldest first. Some entries are stale, because their marks have been removed.
    mark_order: VecDeque<(u64, LocalId)>,
    next: u64,
}

#[derive(Debug, Clone, Copy)]
struct Mark {
    session: SessionId,
    sequence: u64,
}

impl Pins {
    /// Starts a new connection.
    pub(crate) fn begin_session(&mut self) -> SessionId {
        let session = SessionId(self.next_sequence());
        self.sessions.insert(session, HashMap::new());
        session
    }

    /// Ends a connection, and removes its pins and marks.
    pub(crate) fn end_session(&mut self, session: SessionId) {
        for (local_id, count) in self.sessions.remove(&session).unwrap_or_default() {
            self.release(local_id, count);
        }
        self.marks.retain(|_, mark| mark.session != session);
    }

    /// Whether this connection can pin one more block.
    pub(crate) fn can_pin(&self, session: SessionId) -> bool {
        self.sessions
            .get(&session)
            .is_some_and(|session_pins| session_pins.len() < PINS_MAX)
    }

    /// Adds a pin to a block, and removes its mark. If the connection has ended, only the mark is
    /// removed.
    pub(crate) fn pin(&mut self, session: SessionId, local_id: LocalId) {
        self.marks.remove(&local_id);
        if let Some(session_pins) = self.sessions.get_mut(&session) {
            *session_pins.entry(local_id).or_default() += 1;
            *self.pinned.entry(local_id).or_default() += 1;
        }
    }

    /// Removes one pin of this connection, if there is one.
    pub(crate) fn unpin(&mut self, session: SessionId, local_id: LocalId) {
        let Some(session_pins) = self.sessions.get_mut(&session) else {
            return;
        };
        let Some(count) = session_pins.get_mut(&local_id) else {
            return;
        };
        *count -= 1;
        if *count == 0 {
            session_pins.remove(&local_id);
        }
        self.release(local_id, 1);
    }

    fn release(&mut self, local_id: LocalId, count: u32) {
        if let Some(total) = self.pinned.get_mut(&local_id) {
            *total = total.saturating_sub(count);
            if *total == 0 {
                self.pinned.remove(&local_id);
                self.confirmed.remove(&local_id);
                self.witnessed.remove(&local_id);
                self.delegated.remove(&local_id);
            }
        }
    }

    /// Marks a block for the sweep of this connection. Returns false if the block is pinned.
    pub(crate) fn mark(&mut self, session: SessionId, local_id: LocalId) -> bool {
        if self.pinned.contains_key(&local_id) || !self.sessions.contains_key(&session) {
            return false;
        }
        let sequence = self.next_sequence();
        self.marks.insert(local_id, Mark { session, sequence });
        self.mark_order.push_back((sequence, local_id));
        while self.marks.len() > MARKS_MAX || self.mark_order.len() > 2 * MARKS_MAX {
            let Some((sequence, local_id)) = self.mark_order.pop_front() else {
                break;
            };
            // A newer mark of the same block has its own entry further back.
            if self
                .marks
                .get(&local_id)
                .is_some_and(|mark| mark.sequence == sequence)
            {
                self.marks.remove(&local_id);
            }
        }
        true
    }

    /// Whether this connection can remove the block now.
    pub(crate) fn is_condemned(&self, session: SessionId, local_id: LocalId) -> bool {
        self.marks
            .get(&local_id)
            .is_some_and(|mark| mark.session == session)
            && !self.pinned.contains_key(&local_id)
    }

    /// Records the epochs in which a quorum confirmed a block, under this version of the placement.
    /// They are dropped with the last pin, and ignored for a block without pins.
    pub(crate) fn set_confirmed(&mut self, local_id: LocalId, version: u64, epochs: Vec<Epoch>) {
        if self.pinned.contains_key(&local_id) {
            self.confirmed.insert(local_id, (version, epochs));
        }
    }

    /// Adds the epoch of a copy that has arrived after the quorum. Returns false if that is too
    /// late for the witness, so that the write would not notice a sweep of the copy.
    pub(crate) fn add_confirmed(&mut self, local_id: LocalId, epoch: Epoch) -> bool {
        if let Some((_, epochs)) = self.confirmed.get_mut(&local_id)
            && epochs.iter().all(|known| known.store != epoch.store)
        {
            epochs.push(epoch);
        }
        !self.witnessed.contains(&local_id)
    }

    /// Returns the values of [`Pins::set_confirmed`] for the witness of a write.
    pub(crate) fn witness(&mut self, local_id: LocalId) -> Option<(u64, &[Epoch])> {
        if self.is_pinned(local_id) {
            self.witnessed.insert(local_id);
        }
        let (version, epochs) = self.confirmed.get(&local_id)?;
        Some((*version, epochs))
    }

    /// Records that only other nodes store a pinned block. This ends with its last pin.
    pub(crate) fn set_delegated(&mut self, local_id: LocalId) {
        if self.is_pinned(local_id) {
            self.delegated.insert(local_id);
        }
    }

    /// See [`Pins::set_delegated`].
    pub(crate) fn delegated(&self) -> &BTreeSet<LocalId> {
        &self.delegated
    }

    /// Removes the mark of a block, because it was reported as present, or because it was removed.
    pub(crate) fn unmark(&mut self, local_id: LocalId) {
        self.marks.remove(&local_id);
    }

    /// Removes all marks.
    pub(crate) fn unmark_all(&mut self) {
        self.marks.clear();
    }

    /// Whether any connection has pinned the block.
    pub(crate) fn is_pinned(&self, local_id: LocalId) -> bool {
        self.pinned.contains_key(&local_id)
    }

    /// Whether no block is pinned.
    pub(crate) fn is_empty(&self) -> bool {
        self.pinned.is_empty()
    }

    fn next_sequence(&mut self) -> u64 {
        self.next += 1;
        self.next
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn file(number: u8) -> LocalId {
        LocalId::ById(BlockId([number; 32]))
    }

    #[test]
    fn pin_removes_the_mark_and_protects_the_block() {
        let mut pins = Pins::default();
        let (sweep, writer) = (pins.begin_session(), pins.begin_session());
        assert!(pins.mark(sweep, file(1)));
        assert!(pins.is_condemned(sweep, file(1)));
        pins.pin(writer, file(1));
        assert!(!pins.is_condemned(sweep, file(1)));
        assert!(!pins.mark(sweep, file(1)));
        pins.unpin(writer, file(1));
        assert!(!pins.is_condemned(sweep, file(1)), "the mark stays removed");
        assert!(pins.mark(sweep, file(1)));
    }

    #[test]
    fn two_commits_of_one_block_need_two_unpins() {
        let mut pins = Pins::default();
        let (sweep, writer) = (pins.begin_session(), pins.begin_session());
        pins.pin(writer, file(1));
        pins.pin(writer, file(1));
        pins.unpin(writer, file(1));
        assert!(!pins.mark(sweep, file(1)));
        pins.unpin(writer, file(1));
        pins.unpin(writer, file(1));
        assert!(pins.mark(sweep, file(1)));
    }

    #[test]
    fn confirmed_epochs_are_kept_while_the_block_is_pinned() {
        let mut pins = Pins::default();
        let (writer, other) = (pins.begin_session(), pins.begin_session());
        let epochs = || {
            vec![Epoch {
                store: 1,
                number: 2,
            }]
        };
        pins.set_confirmed(file(1), 7, epochs());
        assert_eq!(pins.witness(file(1)), None, "it is not pinned");
        pins.pin(writer, file(1));
        pins.pin(other, file(1));
        pins.set_confirmed(file(1), 7, epochs());
        pins.end_session(writer);
        assert_eq!(pins.witness(file(1)), Some((7, &epochs()[..])));
        pins.unpin(other, file(1));
        assert_eq!(pins.witness(file(1)), None);
    }

    #[test]
    fn unmark_prevents_removal_without_a_pin() {
        let mut pins = Pins::default();
        let sweep = pins.begin_session();
        assert!(pins.mark(sweep, file(1)) && pins.mark(sweep, file(2)));
        pins.unmark(file(1));
        assert!(!pins.is_condemned(sweep, file(1)) && pins.is_condemned(sweep, file(2)));
        assert!(pins.mark(sweep, file(1)));
        pins.unmark_all();
        assert!(!pins.is_condemned(sweep, file(1)) && !pins.is_condemned(sweep, file(2)));
    }

    #[test]
    fn closed_connection_loses_its_pins_and_marks() {
        let mut pins = Pins::default();
        let (sweep, writer) = (pins.begin_session(), pins.begin_session());
        pins.pin(writer, file(1));
        pins.end_session(writer);
        assert!(pins.mark(sweep, file(1)));
        pins.end_session(sweep);
        assert!(!pins.is_condemned(sweep, file(1)));
        pins.pin(writer, file(1)); // the connection has already closed
        let sweep = pins.begin_session();
        assert!(pins.mark(sweep, file(1)));
    }

    #[test]
    fn mark_belongs_to_the_latest_sweep() {
        let mut pins = Pins::default();
        let (one, two) = (pins.begin_session(), pins.begin_session());
        pins.mark(one, file(1));
        pins.mark(two, file(1));
        assert!(!pins.is_condemned(one, file(1)));
        assert!(pins.is_condemned(two, file(1)));
    }

    #[test]
    fn oldest_marks_are_dropped_at_the_limit() {
        let mut pins = Pins::default();
        let sweep = pins.begin_session();
        let record = |page| LocalId::Record { pack: 0, page };
        for page in 0..3 * MARKS_MAX as u32 {
            pins.mark(sweep, record(page));
            pins.mark(sweep, record(7));
        }
        assert!(pins.marks.len() <= MARKS_MAX && pins.mark_order.len() <= 2 * MARKS_MAX);
        assert!(pins.is_condemned(sweep, record(7)));
        assert!(!pins.is_condemned(sweep, record(8)));
    }

    proptest! {
        /// The reference model is a plain list of pins.
        #[test]
        fn pinned_block_is_never_condemned(steps in proptest::collection::vec((0_u8..5, 0_u8..3, 0_u8..4), 0..200)) {
            let mut pins = Pins::default();
            let mut sessions = [pins.begin_session(), pins.begin_session(), pins.begin_session()];
            let mut model: Vec<(SessionId, LocalId)> = Vec::new();
            for (step, session_index, block_index) in steps {
                let Some(session) = sessions.get_mut(usize::from(session_index)) else { continue };
                let local_id = file(block_index);
                match step {
                    0 => {
                        pins.pin(*session, local_id);
                        model.push((*session, local_id));
                    }
                    1 => {
                        pins.unpin(*session, local_id);
                        if let Some(at) = model.iter().position(|pin| *pin == (*session, local_id)) {
                            model.remove(at);
                        }
                    }
                    2 => {
                        let pinned = model.iter().any(|(_, session_pins)| *session_pins == local_id);
                        prop_assert_eq!(pins.mark(*session, local_id), !pinned);
                    }
                    3 => {
                        pins.end_session(*session);
                        model.retain(|(owner, _)| owner != session);
                        *session = pins.begin_session();
                    }
                    _ => pins.unmark(local_id),
                }
                for local_id in (0..4).map(file) {
                    let pinned = model.iter().any(|(_, session_pins)| *session_pins == local_id);
                    prop_assert_eq!(pins.pinned.contains_key(&local_id), pinned);
                    for session in sessions {
                        prop_assert!(!(pinned && pins.is_condemned(session, local_id)));
                    }
                }
            }
        }
    }
}
