//! Inquiries to metadata before a repair: does any shard still refer to the blocks that another
//! node is missing?
//!
//! After being offline, a node still has blocks that were deleted meanwhile. On the other nodes
//! these are missing, just like blocks that their disks have lost. Only metadata can tell the two
//! cases apart.
//!
//! The block-store calls no service on its own node, so metadata fetches the inquiries. If metadata
//! does not answer, all blocks are copied: a superfluous block is swept again, but a missing one
//! could be lost.

use crate::pins::SessionId;
use protocol::block::{BlockId, BlockRef, INQUIRY_WITHIN_MS, Inquiry, LIST_MAX};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout};

/// How long a repair waits for the answer. Metadata itself may have to wait for a leader.
const ANSWER_WITHIN: Duration = Duration::from_secs(60);
/// After an unanswered inquiry, no new one is made for this time. Otherwise each part of a long
/// repair would wait for the timeout.
const RETRY_AFTER: Duration = Duration::from_secs(5 * 60);

/// Inquiries that metadata has not fetched yet, and those that it has not answered. Bounded,
/// because each background task makes one inquiry at a time.
#[derive(Default)]
pub(crate) struct Inquiries {
    waiting: RefCell<VecDeque<Inquiry>>,
    /// Those that a client has fetched.
    fetched: RefCell<Vec<(SessionId, Inquiry)>>,
    /// The client that has asked last.
    client: Cell<Option<SessionId>>,
    open: RefCell<HashMap<u64, oneshot::Sender<Vec<BlockId>>>>,
    more: Notify,
    numbers: Cell<u64>,
    unanswered_since: Cell<Option<Instant>>,
}

impl Inquiries {
    /// Returns those of at most [`LIST_MAX`] blocks that no shard refers to; none if metadata does
    /// not answer.
    pub(super) async fn unreferenced(
        &self,
        shared: Vec<BlockRef>,
        only_here: Vec<BlockRef>,
    ) -> BTreeSet<BlockId> {
        debug_assert!(shared.len() + only_here.len() <= LIST_MAX, "one message");
        let is_recent = |since: Instant| since.elapsed() < RETRY_AFTER;
        let is_empty = shared.is_empty() && only_here.is_empty();
        if is_empty || self.unanswered_since.get().is_some_and(is_recent) {
            return BTreeSet::new();
        }
        let number = self.numbers.get();
        self.numbers.set(number + 1);
        let (judged, answer) = oneshot::channel();
        self.open.borrow_mut().insert(number, judged);
        let _forget = RemoveOnDrop(self, number);
        self.waiting.borrow_mut().push_back(Inquiry {
            number,
            shared,
            only_here,
        });
        self.more.notify_one();
        match timeout(ANSWER_WITHIN, answer).await {
            Ok(Ok(unreferenced)) => {
                self.unanswered_since.set(None);
                unreferenced.into_iter().collect()
            }
            _ => {
                runtime::warn!(
                    "metadata has not answered which blocks are referenced: all are copied to the nodes that lack them"
                );
                self.unanswered_since.set(Some(Instant::now()));
                BTreeSet::new()
            }
        }
    }

    /// See [`protocol::block::BlockCall::NextInquiry`].
    pub(crate) async fn next(&self, client: SessionId) -> Option<Inquiry> {
        if self.client.replace(Some(client)) != Some(client) {
            self.unanswered_since.set(None);
        }
        // If metadata was restarted, it has lost what it had fetched.
        let fetched = self.fetched.take().into_iter();
        let (own, lost): (Vec<_>, Vec<_>) = fetched.partition(|(by, _)| *by == client);
        self.fetched.replace(own);
        let lost = lost.into_iter().map(|(_, inquiry)| inquiry);
        self.waiting.borrow_mut().extend(lost);
        let within = Duration::from_millis(INQUIRY_WITHIN_MS);
        let next = async {
            loop {
                if let Some(inquiry) = self.waiting.borrow_mut().pop_front() {
                    let fetched = (client, inquiry.clone());
                    self.fetched.borrow_mut().push(fetched);
                    return inquiry;
                }
                self.more.notified().await;
            }
        };
        timeout(within, next).await.ok()
    }

    /// See [`protocol::block::BlockCall::Judge`].
    pub(crate) fn judge(&self, number: u64, unreferenced: Vec<BlockId>) {
        if let Some(judged) = self.open.borrow_mut().remove(&number) {
            // The repair may have timed out.
            let _ = judged.send(unreferenced);
        }
    }
}

/// Removes an inquiry once its repair no longer waits for it.
struct RemoveOnDrop<'a>(&'a Inquiries, u64);

impl Drop for RemoveOnDrop<'_> {
    fn drop(&mut self) {
        let Self(inquiries, number) = self;
        inquiries.open.borrow_mut().remove(number);
        let is_other = |inquiry: &Inquiry| inquiry.number != *number;
        inquiries.waiting.borrow_mut().retain(is_other);
        let mut fetched = inquiries.fetched.borrow_mut();
        fetched.retain(|(_, inquiry)| is_other(inquiry));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;
    use crate::pins::Pins;
    use protocol::block::BlockLocation;

    fn block(number: u8) -> BlockRef {
        BlockRef {
            id: BlockId([number; 32]),
            length: 1,
            place: BlockLocation::File,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn repair_waits_for_metadata_with_a_time_limit() {
        let inquiries = Inquiries::default();
        let metadata = Pins::default().begin();
        assert_eq!(inquiries.next(metadata).await, None, "there is no inquiry");
        let asked = inquiries.unreferenced(vec![block(1)], vec![block(2)]);
        let answered = async {
            let inquiry = inquiries.next(metadata).await.unwrap();
            assert_eq!(
                (inquiry.shared, inquiry.only_here),
                (vec![block(1)], vec![block(2)])
            );
            inquiries.judge(inquiry.number + 1, vec![block(1).id]);
            inquiries.judge(inquiry.number, vec![block(2).id]);
        };
        let (unreferenced, ()) = tokio::join!(asked, answered);
        assert_eq!(unreferenced, BTreeSet::from([block(2).id]));

        let before = Instant::now();
        for _ in 0..3 {
            let unreferenced = inquiries.unreferenced(vec![block(1)], Vec::new());
            assert_eq!(unreferenced.await, BTreeSet::new());
        }
        assert_eq!(before.elapsed(), ANSWER_WITHIN, "only the first one waited");
        assert!(inquiries.open.borrow().is_empty() && inquiries.waiting.borrow().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn restarted_metadata_gets_the_unanswered_inquiries_again() {
        let (inquiries, mut pins) = (Inquiries::default(), Pins::default());
        let (killed, restarted) = (pins.begin(), pins.begin());
        let begin = Instant::now();
        let asked = inquiries.unreferenced(vec![block(1)], Vec::new());
        let answered = async {
            inquiries.next(killed).await.unwrap();
            let inquiry = inquiries.next(restarted).await.unwrap();
            inquiries.judge(inquiry.number, vec![block(1).id]);
        };
        let (unreferenced, ()) = tokio::join!(asked, answered);
        assert_eq!(unreferenced, BTreeSet::from([block(1).id]));
        assert_eq!(begin.elapsed(), Duration::ZERO);
        // After an unanswered inquiry, a restarted metadata service is asked at once.
        let asked = inquiries.unreferenced(vec![block(1)], Vec::new());
        assert_eq!(asked.await, BTreeSet::new());
        let next = pins.begin();
        assert_eq!(inquiries.next(next).await, None);
        let asked = inquiries.unreferenced(vec![block(2)], Vec::new());
        let answered = async {
            let inquiry = inquiries.next(next).await.unwrap();
            inquiries.judge(inquiry.number, vec![block(2).id]);
        };
        assert_eq!(tokio::join!(asked, answered).0.len(), 1);
    }
}
