//! Collects the parts of the blocks that other nodes are sending. Parts stay in memory until their
//! block is complete, and losing them is harmless.

use super::window::PART_BYTES_MIN;
use crate::contents::Contents;
use crate::limits::check_length;
use protocol::block::BlockError;
use protocol::copies::TransferId;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The limits for incomplete blocks: total memory in bytes, and number of blocks.
const BYTES_MAX: usize = 40 << 20;
const TRANSFERS_MAX: usize = 1_024;
/// The number of parts that a block may have in addition to one per [`PART_BYTES_MIN`].
const SHORT_PARTS_MAX: usize = 2;
/// A block is discarded if no part has arrived for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(70);
/// The timeout and the polling interval with which [`Assemblies::take`] waits for parts. The sender
/// has already sent them, but concurrent calls can overtake each other.
const LATE_PARTS_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The incomplete blocks.
#[derive(Default)]
pub(super) struct Assemblies(RefCell<BTreeMap<TransferId, Assembly>>);

struct Assembly {
    /// The length of the block; 0 if there was no memory for it.
    length: usize,
    /// The parts by offset. If they overlap, the block does not match its id.
    parts: BTreeMap<u32, Vec<u8>>,
    received: usize,
    last_part: Instant,
}

impl Assemblies {
    /// Adds a part of a block of `length` bytes. Returns whether it was kept.
    pub(super) fn add(
        &self,
        transfer: TransferId,
        length: u32,
        offset: u32,
        part: Vec<u8>,
    ) -> Result<bool, BlockError> {
        let length = check_length(length)? as usize;
        if !self.contains(&transfer) {
            self.remove_abandoned();
        }
        let mut all = self.0.borrow_mut();
        if all.len() >= TRANSFERS_MAX && !all.contains_key(&transfer) {
            return Ok(false);
        }
        let used: usize = all.values().map(|one| one.length).sum();
        let has_room = used + length <= BYTES_MAX;
        let assembly = all.entry(transfer).or_insert_with(|| Assembly {
            length: if has_room { length } else { 0 },
            parts: BTreeMap::new(),
            received: 0,
            last_part: Instant::now(),
        });
        let start = (offset as usize).max(assembly.received);
        let parts_max = assembly.length / PART_BYTES_MIN as usize + SHORT_PARTS_MAX;
        if assembly.parts.contains_key(&offset) {
            return Ok(true);
        }
        if start.saturating_add(part.len()) > assembly.length || assembly.parts.len() >= parts_max {
            return Ok(false);
        }
        assembly.received += part.len();
        assembly.parts.insert(offset, part);
        assembly.last_part = Instant::now();
        Ok(true)
    }

    /// Whether a part of this transfer has arrived.
    pub(super) fn contains(&self, transfer: &TransferId) -> bool {
        self.0.borrow().contains_key(transfer)
    }

    /// A copy of the part that begins at `offset`, if it has arrived.
    pub(super) fn part(&self, transfer: &TransferId, offset: u32) -> Option<Vec<u8>> {
        self.0.borrow().get(transfer)?.parts.get(&offset).cloned()
    }

    /// Removes a block and returns it, unverified; `None` if parts are missing.
    pub(super) async fn take(&self, transfer: &TransferId) -> Option<Contents> {
        let is_complete = |one: &Assembly| one.received >= one.length;
        let deadline = Instant::now() + LATE_PARTS_TIMEOUT;
        while !self.0.borrow().get(transfer).is_some_and(is_complete) && Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let assembly = self.0.borrow_mut().remove(transfer).filter(is_complete)?;
        (assembly.length > 0).then(|| Contents(assembly.parts.into_values().collect()))
    }

    /// Frees the blocks whose senders have given up.
    pub(super) fn remove_abandoned(&self) {
        let mut all = self.0.borrow_mut();
        all.retain(|_, one| one.last_part.elapsed() < IDLE_TIMEOUT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use protocol::block::Epoch;

    fn transfer(serial: u64) -> TransferId {
        let (store, number) = (1, 1);
        let sender = Epoch { store, number };
        TransferId { sender, serial }
    }

    #[tokio::test(start_paused = true)]
    async fn parts_arrive_in_any_order_and_stay_in_their_block() {
        let all = Assemblies::default();
        assert_eq!(all.add(transfer(1), 4, 2, b"cd".into()), Ok(true));
        assert_eq!(all.add(transfer(1), 4, 3, b"xx".into()), Ok(false));
        assert_eq!(all.add(transfer(1), 4, u32::MAX, b"x".into()), Ok(false));
        assert!(all.add(transfer(2), u32::MAX, 0, b"x".into()).is_err());
        let (first, late) = (transfer(1), async {
            all.add(transfer(1), 4, 0, b"ab".into())
        });
        assert_eq!(
            tokio::join!(all.take(&first), late).0.unwrap().into_bytes(),
            b"abcd"
        );
        assert_eq!(all.add(transfer(3), 4, 0, b"ab".into()), Ok(true));
        assert_eq!(all.take(&transfer(3)).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn parts_take_no_more_memory_than_their_block() {
        let all = Assemblies::default();
        let add =
            |serial, offset, bytes| all.add(transfer(serial), 1 << 16, offset, vec![0; bytes]);
        let kept = |serial, bytes| {
            (0..100)
                .filter(|at| add(serial, *at, bytes) == Ok(true))
                .count()
        };
        assert_eq!((kept(1, 30_000), kept(2, 1)), (2, 8 + SHORT_PARTS_MAX));
        assert_eq!(add(1, 0, 30_000), Ok(true), "a repeated part is ignored");
        assert_eq!(all.0.borrow()[&transfer(1)].received, 60_000);
    }

    #[tokio::test(start_paused = true)]
    async fn memory_is_limited_and_abandoned_blocks_expire() {
        let all = Assemblies::default();
        let add = |serial| all.add(transfer(serial), 4 << 20, 0, b"a".into()).unwrap();
        assert_eq!((0..20).filter(|serial| add(*serial)).count(), 10);
        tokio::time::sleep(IDLE_TIMEOUT).await;
        assert!(add(20));
        assert_eq!(all.0.borrow().len(), 1);
    }
}
