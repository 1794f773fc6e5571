//! Collects the parts of the blocks that other nodes are sending. Parts stay in memory until their
//! block is complete, and losing them is harmless.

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
    /// Empty if there was no memory for the block.
    bytes: Vec<u8>,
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
        part: &[u8],
    ) -> Result<bool, BlockError> {
        let length = check_length(length)? as usize;
        if !self.contains(&transfer) {
            self.remove_abandoned();
        }
        let mut all = self.0.borrow_mut();
        if all.len() >= TRANSFERS_MAX && !all.contains_key(&transfer) {
            return Ok(false);
        }
        let used: usize = all.values().map(|one| one.bytes.len()).sum();
        let has_room = used + length <= BYTES_MAX;
        let assembly = all.entry(transfer).or_insert_with(|| Assembly {
            bytes: vec![0; if has_room { length } else { 0 }],
            received: 0,
            last_part: Instant::now(),
        });
        let rest = assembly.bytes.get_mut(offset as usize..);
        let Some(place) = rest.and_then(|rest| rest.get_mut(..part.len())) else {
            return Ok(false);
        };
        place.copy_from_slice(part);
        assembly.received += part.len();
        assembly.last_part = Instant::now();
        Ok(true)
    }

    /// Whether a part of this transfer has arrived.
    pub(super) fn contains(&self, transfer: &TransferId) -> bool {
        self.0.borrow().contains_key(transfer)
    }

    /// Removes a block and returns it, unverified; `None` if parts are missing.
    pub(super) async fn take(&self, transfer: &TransferId) -> Option<Vec<u8>> {
        let is_complete = |one: &Assembly| one.received >= one.bytes.len();
        let deadline = Instant::now() + LATE_PARTS_TIMEOUT;
        while !self.0.borrow().get(transfer).is_some_and(is_complete) && Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let assembly = self.0.borrow_mut().remove(transfer).filter(is_complete)?;
        Some(assembly.bytes).filter(|bytes| !bytes.is_empty())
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
        assert_eq!(all.add(transfer(1), 4, 2, b"cd"), Ok(true));
        assert_eq!(all.add(transfer(1), 4, 3, b"xx"), Ok(false));
        assert_eq!(all.add(transfer(1), 4, u32::MAX, b"x"), Ok(false));
        assert!(all.add(transfer(2), u32::MAX, 0, b"x").is_err());
        let (first, late) = (transfer(1), async { all.add(transfer(1), 4, 0, b"ab") });
        assert_eq!(tokio::join!(all.take(&first), late).0.unwrap(), b"abcd");
        assert_eq!(all.add(transfer(3), 4, 0, b"ab"), Ok(true));
        assert_eq!(all.take(&transfer(3)).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn memory_is_limited_and_abandoned_blocks_expire() {
        let all = Assemblies::default();
        let add = |serial| all.add(transfer(serial), 4 << 20, 0, b"a").unwrap();
        assert_eq!((0..20).filter(|serial| add(*serial)).count(), 10);
        tokio::time::sleep(IDLE_TIMEOUT).await;
        assert!(add(20));
        assert_eq!(all.0.borrow().len(), 1);
    }
}
