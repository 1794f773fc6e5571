//! Group commit between nodes: concurrent commands share one append to each follower, and one sync
//! on each node.
//!
//! An append costs the cluster several times as much as a command in it. So the leader holds new
//! entries back until there is one for each recently active writer. They are in its log from the
//! start, in their order; only their sync and their replication wait. A single writer never waits.

use super::shard::Shard;
use super::spare::Spare;
use super::types::{LogId, Types};
use futures_util::stream::{self, Stream, StreamExt};
use openraft::entry::RaftEntry;
use openraft::raft::AppendEntriesRequest;
use std::cell::{Cell, RefCell};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;
use tokio::task::AbortHandle;
use tokio::time::{Sleep, sleep};

/// How long entries wait for further ones. It must allow the clients to send their next writes,
/// also through another busy node.
const HOLD_TIMEOUT: Duration = Duration::from_millis(5);
/// A batch of this many entries waits for no more.
const ENTRIES_MAX: usize = 64;
/// How long a new commit index waits for entries with which it can be sent, and how long entries
/// for the [`Spare`] wait for further ones.
const COMMIT_DELAY: Duration = Duration::from_millis(50);
/// The same for shard 0. A change of the registry waits until the followers have applied it.
const REGISTRY_COMMIT_DELAY: Duration = Duration::from_millis(2);

type Request = AppendEntriesRequest<Types>;

/// The entries that the leader of one shard holds back.
#[derive(Default)]
pub(crate) struct Batch {
    is_registry: bool,
    /// The number of proposals in progress, and its maximum since the last release.
    writers: Cell<usize>,
    writers_peak: Cell<usize>,
    held: Cell<usize>,
    /// The last entry at the last release.
    released: Cell<Option<LogId>>,
    timer: Cell<Option<AbortHandle>>,
    /// The replication streams that wait for the next release.
    waiting: RefCell<Vec<Waker>>,
    pub(crate) spare: Spare,
}

/// Counts a proposal until it is dropped.
pub(crate) struct WriterGuard<'a>(&'a Batch);

impl Drop for WriterGuard<'_> {
    fn drop(&mut self) {
        self.0.writers.set(self.0.writers.get() - 1);
    }
}

impl Batch {
    pub(crate) fn of_shard(number: u16) -> Self {
        Self {
            is_registry: number == 0,
            ..Self::default()
        }
    }

    /// Counts a proposal.
    pub(crate) fn add_writer(&self) -> WriterGuard<'_> {
        let writers = self.writers.get() + 1;
        self.writers.set(writers);
        self.writers_peak.set(self.writers_peak.get().max(writers));
        WriterGuard(self)
    }

    /// Adds entries, and returns whether the batch is complete. Without proposals, as on a
    /// follower, it always is.
    fn add_entries(&self, count: usize) -> bool {
        self.held.set(self.held.get() + count);
        self.writers.get() == 0 || self.held.get() >= self.writers_peak.get().min(ENTRIES_MAX)
    }

    /// Lets the replication streams send the entries up to `last`. Returns whether any were held.
    pub(super) fn release(&self, last: Option<LogId>) -> bool {
        if let Some(timer) = self.timer.take() {
            timer.abort();
        }
        self.writers_peak.set(self.writers.get());
        self.released.set(last);
        self.waiting.take().into_iter().for_each(Waker::wake);
        self.held.take() > 0
    }

    fn wake_at_release(&self, waker: &Waker) {
        let mut waiting = self.waiting.borrow_mut();
        if !waiting.iter().any(|one| one.will_wake(waker)) {
            waiting.push(waker.clone());
        }
    }

    /// Paces the requests to one follower. openraft builds a request when it is polled, from all
    /// new entries, so this stream does not poll it while entries are held.
    ///
    /// A request without entries only announces a commit. It waits for [`COMMIT_DELAY`], and the
    /// next request replaces it. It is not built while requests are `unanswered`: openraft would
    /// take an earlier response as its response, too, and start the leader's lease too late.
    /// The caller decrements `unanswered` for each response, and then polls again.
    pub(crate) fn pace(
        self: Rc<Self>,
        follower: u64,
        requests: impl Stream<Item = Request> + Unpin,
        unanswered: Rc<Cell<usize>>,
    ) -> impl Stream<Item = Request> {
        let mut requests = requests.fuse();
        let mut last_sent = None;
        let commit_delay = match self.is_registry {
            true => REGISTRY_COMMIT_DELAY,
            false => COMMIT_DELAY,
        };
        let mut announcement: Option<(Request, Pin<Box<Sleep>>)> = None;
        let mut turn = Turn::default();
        stream::poll_fn(move |context| {
            let is_idle = self.held.get() == 0 && unanswered.get() == 0;
            let may_send = match self.released.get() > last_sent {
                true => turn.has_come(&self, follower, last_sent, context),
                false => is_idle,
            };
            if !may_send {
                self.wake_at_release(context.waker());
                return Poll::Pending;
            }
            let next = loop {
                match (requests.poll_next_unpin(context), &mut announcement) {
                    (Poll::Ready(Some(request)), _) if !request.entries.is_empty() => {
                        break Some(request);
                    }
                    (Poll::Ready(Some(request)), Some((older, _))) => *older = request,
                    (Poll::Ready(Some(request)), None) => {
                        announcement = Some((request, Box::pin(sleep(commit_delay))));
                    }
                    (Poll::Ready(None), _) => break None,
                    (Poll::Pending, Some((_, delay))) => {
                        ready!(delay.as_mut().poll(context));
                        break None;
                    }
                    (Poll::Pending, None) => return Poll::Pending,
                }
            };
            let next = next.or(announcement.take().map(|(request, _)| request));
            if let Some(request) = &next {
                let last = request.entries.last().map(RaftEntry::log_id);
                last_sent = last.or(request.prev_log_id);
                unanswered.set(unanswered.get() + 1);
            }
            Poll::Ready(next)
        })
    }
}

/// The delay of one follower's entries while it is the [`Spare`].
#[derive(Default)]
struct Turn {
    timer: Option<Pin<Box<Sleep>>>,
    /// The entries up to this one have waited, even if they need several requests.
    due: Option<LogId>,
}

impl Turn {
    /// Whether the released entries after `last_sent` may be sent. If not, the task is woken when
    /// the delay ends.
    fn has_come(
        &mut self,
        batch: &Batch,
        follower: u64,
        last_sent: Option<LogId>,
        context: &mut Context<'_>,
    ) -> bool {
        let released = batch.released.get();
        let Some((sent, last)) = last_sent.zip(released).filter(|_| last_sent >= self.due) else {
            return true;
        };
        if self.timer.is_none() && !batch.is_registry && batch.spare.delays(follower) {
            self.timer = Some(Box::pin(sleep(COMMIT_DELAY)));
        }
        if let Some(timer) = &mut self.timer
            && last.index < sent.index + ENTRIES_MAX as u64
            && timer.as_mut().poll(context).is_pending()
        {
            return false;
        }
        (self.timer, self.due) = (None, released);
        true
    }
}

impl Shard {
    /// Adds `count` new entries to the batch. Returns the number of writers that now wait for the
    /// disk, which is 0 while the batch is held.
    pub(super) fn add_to_batch(self: &Rc<Self>, count: usize) -> usize {
        if self.alone.get() {
            // Only the sync is shared, and the writer thread gathers entries for it.
            return count.max(1);
        }
        if self.batch.add_entries(count) {
            self.batch.release(self.raft_state().last);
            return 1;
        }
        let timer = self.batch.timer.take().unwrap_or_else(|| {
            let shard = self.clone();
            let timer = tokio::task::spawn_local(async move {
                sleep(HOLD_TIMEOUT).await;
                shard.release_batch();
            });
            timer.abort_handle()
        });
        self.batch.timer.set(Some(timer));
        0
    }

    /// Syncs and replicates the held entries now.
    pub(super) fn release_batch(&self) {
        let last = self.raft_state().last;
        if self.batch.release(last) && self.stored.get() != last {
            self.disk
                .log(self.number, Vec::new(), Some(Box::new(|| ())));
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests: a panic is the failure")]
    use super::*;
    use crate::tests::log_id;
    use crate::types::{Entry, Vote};
    use futures_util::FutureExt;
    use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
    use tokio::time::Instant;

    /// A request that announces `commit`, with this many entries.
    fn request(commit: u64, entries: u64) -> Request {
        let entry = |number| Entry::new_blank(log_id(commit + number));
        Request {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(log_id(commit)),
            entries: (1..=entries).map(entry).collect(),
            leader_commit: Some(log_id(commit)),
        }
    }

    /// The source of a paced stream, and the commit indexes of the requests that it lets through.
    fn paced(
        batch: &Rc<Batch>,
        unanswered: &Rc<Cell<usize>>,
    ) -> (UnboundedSender<Request>, impl Stream<Item = u64> + use<>) {
        let (sender, mut receiver) = unbounded_channel();
        let requests = stream::poll_fn(move |context| receiver.poll_recv(context));
        let requests = batch.clone().pace(2, requests, unanswered.clone());
        (sender, requests.map(|one| one.leader_commit.unwrap().index))
    }

    #[test]
    fn batch_waits_for_each_recent_writer() {
        let batch = Batch::default();
        let mut writers = vec![batch.add_writer(), batch.add_writer(), batch.add_writer()];
        assert!(!batch.add_entries(2) && batch.add_entries(1));
        batch.release(None);
        writers.clear();
        let _single = batch.add_writer();
        assert!(!batch.add_entries(1), "the other two may return");
        batch.release(None);
        assert!(batch.add_entries(1), "a single writer does not wait");
    }

    #[test]
    fn follower_and_large_batch_do_not_wait() {
        let batch = Batch::default();
        let writers: Vec<_> = (0..2 * ENTRIES_MAX).map(|_| batch.add_writer()).collect();
        assert!(batch.add_entries(ENTRIES_MAX));
        batch.release(None);
        drop(writers);
        assert!(batch.add_entries(1));
    }

    #[test]
    fn held_entries_are_sent_after_the_release() {
        let batch = Rc::new(Batch::default());
        let (sender, mut sent) = paced(&batch, &Rc::default());
        batch.add_entries(1);
        sender.send(request(1, 1)).unwrap();
        assert_eq!(sent.next().now_or_never(), None);
        batch.release(Some(log_id(2)));
        batch.add_entries(1);
        sender.send(request(2, 1)).unwrap();
        assert_eq!(sent.next().now_or_never(), Some(Some(1)));
        assert_eq!(sent.next().now_or_never(), None);
    }

    #[test]
    fn commit_is_announced_with_entries_or_when_idle() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build();
        runtime.unwrap().block_on(async {
            let unanswered = Rc::default();
            let (sender, mut sent) = paced(&Rc::default(), &unanswered);
            let start = Instant::now();
            for (commit, entries) in [(1, 0), (2, 1), (3, 0), (4, 0)] {
                sender.send(request(commit, entries)).unwrap();
            }
            assert_eq!((sent.next().await, Instant::now()), (Some(2), start));
            let early = tokio::time::timeout(Duration::from_secs(1), sent.next()).await;
            assert!(early.is_err(), "the entries are not acknowledged");
            assert_eq!(unanswered.take(), 1);
            let start = Instant::now();
            assert_eq!(sent.next().await, Some(4));
            assert!((COMMIT_DELAY..2 * COMMIT_DELAY).contains(&start.elapsed()));
            assert_eq!(unanswered.take(), 1);
            sender.send(request(5, 0)).unwrap();
            drop(sender);
            assert_eq!(sent.next().now_or_never(), Some(Some(5)));
            unanswered.take();
            assert_eq!(sent.next().await, None);
        });
    }
}
