//! When the scrub of the data directory reads which part. A round has 256 steps, and each is due a
//! fixed time after the previous one. The position is saved, so a node that is often off catches up
//! while it is on.

use super::Store;
use crate::disk::{Disk, DiskFile};

const DAY_MS: u64 = 24 * 3_600_000;
/// The duration of a round. The rest of 30 days is a margin for a node that is off.
const ROUND_MS: u64 = 25 * DAY_MS;
const STEP_MS: u64 = ROUND_MS / 256;
/// A step is late if the daily session should have reached it by now.
const LATE_MS: u64 = 2 * DAY_MS;
/// In the file `scrubbed`, the schedule follows the time of the last round.
const FILE_OFFSET: u64 = size_of::<u64>() as u64;
const FILE_BYTES: usize = size_of::<u64>() + 1;

/// The next step of the scrub.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Schedule {
    pub(super) step: u8,
    /// In milliseconds since 1970.
    due_ms: u64,
}

impl Schedule {
    pub(super) fn is_due(self, now_ms: u64) -> bool {
        self.due_ms <= now_ms
    }

    pub(super) fn is_late(self, now_ms: u64) -> bool {
        self.is_due(now_ms.saturating_sub(LATE_MS))
    }

    /// Moves to the next step. An early step does not postpone later ones, so the time between two
    /// reads of a block never exceeds a round. At most one round is overdue.
    pub(super) fn advance(&mut self, now_ms: u64) {
        self.step = self.step.wrapping_add(1);
        self.due_ms = self.due_ms.clamp(now_ms.saturating_sub(ROUND_MS), now_ms) + STEP_MS;
    }
}

impl<D: Disk> Store<D> {
    /// The saved schedule. Without one, a round begins at `now_ms`.
    pub(crate) async fn load_scrub_schedule(&self, now_ms: u64) -> Schedule {
        if let Ok(Some(file)) = self.shared.data_dir.open_scrub_time()
            && let (Ok(()), bytes) = self
                .files
                .disk
                .adopt(file)
                .read_at(Vec::new(), FILE_OFFSET, FILE_BYTES)
                .await
            && let Some((due_ms, &[step])) = bytes.split_first_chunk()
        {
            return Schedule {
                step,
                due_ms: u64::from_le_bytes(*due_ms),
            };
        }
        Schedule {
            step: 0,
            due_ms: now_ms,
        }
    }

    /// Not synced, and errors are ignored: they only make steps repeat.
    pub(super) async fn save_scrub_schedule(&self, mut schedule: Schedule) {
        // A restart forgets damaged records, so a whole round must find them again.
        if self.shared.damage.borrow().count() > 0 {
            schedule.due_ms = 0;
        }
        let mut bytes = schedule.due_ms.to_le_bytes().to_vec();
        bytes.push(schedule.step);
        if let Ok(file) = self.shared.data_dir.create_scrub_time() {
            let _ = self
                .files
                .disk
                .adopt(file)
                .write_at(bytes, FILE_OFFSET)
                .await;
        }
    }
}
