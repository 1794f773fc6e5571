//! Sends fewer, larger appends to a follower that commits do not need.
//!
//! A commit waits only for the fastest majority. A follower that responds after the commit becomes
//! the shard's *spare*: it gets new entries together, after a short delay. That saves most of its
//! messages and syncs. It is tried again without a delay every second, and as soon as a commit has
//! had to wait for it.

use std::cell::Cell;
use std::time::Duration;
use tokio::time::Instant;

/// How long a follower remains the spare.
const TERM: Duration = Duration::from_secs(1);

/// The spare follower of one shard, and when its term ends.
#[derive(Default)]
pub(crate) struct Spare(Cell<Option<(u64, Instant)>>);

impl Spare {
    /// Whether new entries for this follower should wait. Ends its term when that is due.
    pub(crate) fn delays(&self, follower: u64) -> bool {
        if self.is(follower) && self.is_vacant() {
            self.0.set(None);
        }
        self.is(follower)
    }

    /// Runs an append with entries. `is_committed` tells whether the first of them is committed.
    pub(crate) async fn observe<T>(
        &self,
        follower: u64,
        is_committed: impl Fn() -> bool,
        append: impl Future<Output = T>,
    ) -> T {
        let had_equal_start = !self.is(follower) && !is_committed();
        let response = append.await;
        let was_needed = !is_committed();
        if was_needed && self.is(follower) {
            self.0.set(None);
        } else if !was_needed && had_equal_start && self.is_vacant() {
            self.0.set(Some((follower, Instant::now() + TERM)));
        }
        response
    }

    fn is(&self, follower: u64) -> bool {
        self.0.get().is_some_and(|(spare, _)| spare == follower)
    }

    fn is_vacant(&self) -> bool {
        self.0.get().is_none_or(|(_, end)| end <= Instant::now())
    }
}
