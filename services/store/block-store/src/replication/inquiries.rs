//! Inquiries to metadata before a repair: does any shard still refer to the blocks that another
//! node is missing?
//!
//! After being offline, a node still has blocks that were deleted meanwhile. The other nodes lack
//! these blocks, exactly as if their disks had lost them. Only metadata can tell the two cases
//! apart.
//!
//! The block-store calls no service on its own node, so metadata polls for inquiries. If metadata
//! does not respond, all blocks are copied: a superfluous block is swept again, but a missing one
//! could be lost.

use crate::pins::SessionId;
use protocol::block::{BlockId, BlockRef, Inquiry, LIST_MAX};
use protocol::block::{INQUIRY_PAUSE_MS, INQUIRY_RESPONSE_MS, INQUIRY_TIMEOUT_MS};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout};

const RESPONSE_TIMEOUT: Duration = Duration::from_millis(INQUIRY_RESPONSE_MS);
const PAUSE: Duration = Duration::from_millis(INQUIRY_PAUSE_MS);

/// Inquiries that metadata has not fetched yet, and those that it has not answered. Bounded,
/// because each background task makes one inquiry at a time.
#[derive(Default)]
pub(crate) struct Inquiries {
    queue: RefCell<VecDeque<Inquiry>>,
    /// The inquiries that a client has fetched.
    fetched: RefCell<Vec<(SessionId, Inquiry)>>,
    /// The client that polled most recently.
    client: Cell<Option<SessionId>>,
    replies: RefCell<HashMap<u64, oneshot::Sender<Vec<BlockId>>>>,
    queue_signal: Notify,
    unanswered_since: Cell<Option<Instant>>,
}

impl Inquiries {
    /// Returns the subset of the given blocks (at most [`LIST_MAX`]) that no shard refers to; empty
    /// if metadata does not respond.
    pub(super) async fn unreferenced(
        &self,
        shared: Vec<BlockRef>,
        local_only: Vec<BlockRef>,
    ) -> BTreeSet<BlockId> {
        self.ask(shared, local_only).await.unwrap_or_default()
    }

    /// Like [`Inquiries::unreferenced`], but `None` unless metadata has responded.
    pub(super) async fn ask(
        &self,
        shared: Vec<BlockRef>,
        local_only: Vec<BlockRef>,
    ) -> Option<BTreeSet<BlockId>> {
        debug_assert!(shared.len() + local_only.len() <= LIST_MAX, "one message");
        let is_recent = |since: Instant| since.elapsed() < PAUSE;
        let is_empty = shared.is_empty() && local_only.is_empty();
        if is_empty || self.unanswered_since.get().is_some_and(is_recent) {
            return None;
        }
        // Random, because a late response can be to an inquiry from before a restart.
        let number = runtime::random_u64();
        let (reply, answer) = oneshot::channel();
        self.replies.borrow_mut().insert(number, reply);
        let _guard = RemoveOnDrop(self, number);
        self.queue.borrow_mut().push_back(Inquiry {
            number,
            shared,
            local_only,
        });
        self.queue_signal.notify_one();
        match timeout(RESPONSE_TIMEOUT, answer).await {
            Ok(Ok(unreferenced)) => Some(unreferenced.into_iter().collect()),
            _ => {
                runtime::warn!(
                    "the metadata service did not report which blocks are referenced; repairing all missing copies"
                );
                self.unanswered_since.set(Some(Instant::now()));
                None
            }
        }
    }

    /// See [`protocol::block::BlockCall::NextInquiry`].
    pub(crate) async fn next(&self, client: SessionId) -> Option<Inquiry> {
        if self.client.replace(Some(client)) != Some(client) {
            self.unanswered_since.set(None);
            // Ends the call of the previous client, which would take an inquiry with it.
            self.queue_signal.notify_waiters();
        }
        // Requeue the inquiries that metadata fetched before it restarted.
        let fetched = self.fetched.take().into_iter();
        let (own, lost): (Vec<_>, Vec<_>) = fetched.partition(|(session, _)| *session == client);
        self.fetched.replace(own);
        let lost = lost.into_iter().map(|(_, inquiry)| inquiry);
        self.queue.borrow_mut().extend(lost);
        let poll_timeout = Duration::from_millis(INQUIRY_TIMEOUT_MS);
        let next = async {
            while self.client.get() == Some(client) {
                if let Some(inquiry) = self.queue.borrow_mut().pop_front() {
                    let fetched = (client, inquiry.clone());
                    self.fetched.borrow_mut().push(fetched);
                    return Some(inquiry);
                }
                self.queue_signal.notified().await;
            }
            None
        };
        timeout(poll_timeout, next).await.ok().flatten()
    }

    /// See [`protocol::block::BlockCall::AnswerInquiry`].
    pub(crate) fn answer_inquiry(&self, number: u64, unreferenced: Vec<BlockId>) {
        // Even a late response shows that the shards can be asked again.
        self.unanswered_since.set(None);
        if let Some(reply) = self.replies.borrow_mut().remove(&number) {
            // The repair may have timed out.
            let _ = reply.send(unreferenced);
        }
    }
}

/// Removes an inquiry once its repair no longer waits for it.
struct RemoveOnDrop<'a>(&'a Inquiries, u64);

impl Drop for RemoveOnDrop<'_> {
    fn drop(&mut self) {
        let Self(inquiries, number) = self;
        inquiries.replies.borrow_mut().remove(number);
        let is_other = |inquiry: &Inquiry| inquiry.number != *number;
        inquiries.queue.borrow_mut().retain(is_other);
        let mut fetched = inquiries.fetched.borrow_mut();
        fetched.retain(|(_, inquiry)| is_other(inquiry));
    }
}

#[cfg(test)]
mod tests {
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
    async fn inquiry_times_out_without_a_response() {
        let inquiries = Inquiries::default();
        let metadata = Pins::default().begin_session();
        assert_eq!(inquiries.next(metadata).await, None, "there is no inquiry");
        let request = inquiries.unreferenced(vec![block(1)], vec![block(2)]);
        let response = async {
            let inquiry = inquiries.next(metadata).await.unwrap();
            assert_eq!(
                (inquiry.shared, inquiry.local_only),
                (vec![block(1)], vec![block(2)])
            );
            inquiries.answer_inquiry(inquiry.number ^ 1, vec![block(1).id]);
            inquiries.answer_inquiry(inquiry.number, vec![block(2).id]);
        };
        let (unreferenced, ()) = tokio::join!(request, response);
        assert_eq!(unreferenced, BTreeSet::from([block(2).id]));

        let before = Instant::now();
        for _ in 0..3 {
            let unreferenced = inquiries.unreferenced(vec![block(1)], Vec::new());
            assert_eq!(unreferenced.await, BTreeSet::new());
        }
        assert_eq!(
            before.elapsed(),
            RESPONSE_TIMEOUT,
            "only the first one waited"
        );
        assert!(inquiries.replies.borrow().is_empty() && inquiries.queue.borrow().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn late_response_ends_the_pause() {
        let (inquiries, metadata) = (Inquiries::default(), Pins::default().begin_session());
        let request = || inquiries.ask(vec![block(1)], Vec::new());
        let (unanswered, late) = tokio::join!(request(), inquiries.next(metadata));
        assert_eq!(unanswered, None);
        inquiries.answer_inquiry(late.unwrap().number, Vec::new());
        let response = async {
            let inquiry = inquiries.next(metadata).await.unwrap();
            inquiries.answer_inquiry(inquiry.number, vec![block(1).id]);
        };
        assert_eq!(
            tokio::join!(request(), response).0,
            Some([block(1).id].into())
        );
    }

    #[tokio::test(start_paused = true)]
    async fn restarted_metadata_gets_the_unanswered_inquiries_again() {
        let (inquiries, mut pins) = (Inquiries::default(), Pins::default());
        let (killed, restarted) = (pins.begin_session(), pins.begin_session());
        let begin = Instant::now();
        let request = inquiries.unreferenced(vec![block(1)], Vec::new());
        let response = async {
            inquiries.next(killed).await.unwrap();
            let inquiry = inquiries.next(restarted).await.unwrap();
            inquiries.answer_inquiry(inquiry.number, vec![block(1).id]);
        };
        let (unreferenced, ()) = tokio::join!(request, response);
        assert_eq!(unreferenced, BTreeSet::from([block(1).id]));
        assert_eq!(begin.elapsed(), Duration::ZERO);
        // After an unanswered inquiry, a restarted metadata service is asked at once.
        let request = inquiries.unreferenced(vec![block(1)], Vec::new());
        assert_eq!(request.await, BTreeSet::new());
        let next = pins.begin_session();
        assert_eq!(inquiries.next(next).await, None);
        let request = inquiries.unreferenced(vec![block(2)], Vec::new());
        let response = async {
            let inquiry = inquiries.next(next).await.unwrap();
            inquiries.answer_inquiry(inquiry.number, vec![block(2).id]);
        };
        assert_eq!(tokio::join!(request, response).0.len(), 1);
    }
}
