//! A caller and a receiver of periodic calls, in virtual time.

use super::*;
use crate::PeerTransport;
use futures_util::future::LocalBoxFuture;
use runtime::CallError;
use std::cell::Cell;
use tokio::sync::watch;
use tokio::time::Instant;

/// Answers a renewal with its revision plus `offset`, and a heartbeat after `heartbeat_delay`.
struct Receiver {
    links: PeerLinks,
    offset: Cell<u64>,
    heartbeat_delay: Cell<Duration>,
    /// For each message, whether it was in short form.
    messages: RefCell<Vec<bool>>,
}

impl Receiver {
    async fn answer(&self, call: PeersCall) -> PeersAnswer {
        let execute = async |call| match call {
            PeersCall::Renew { revision } => PeersAnswer::Behind {
                revision: revision + self.offset.get(),
            },
            _ => {
                sleep(self.heartbeat_delay.get()).await;
                PeersAnswer::Done
            }
        };
        self.links.answer("caller", call, execute).await
    }
}

impl PeerTransport for Rc<Receiver> {
    fn ask<'a>(
        &'a self,
        _node: &'a str,
        call: &'a PeersCall,
    ) -> LocalBoxFuture<'a, Result<PeersAnswer, CallError>> {
        let is_short = matches!(call, PeersCall::Repeat { .. });
        self.messages.borrow_mut().push(is_short);
        let call = decode(&encode_to_vec(call).unwrap(), "call").unwrap();
        self.answer(call).map(Ok).boxed_local()
    }
}

/// Runs `test` after a first heartbeat and a first renewal of revision 1.
fn run(test: impl AsyncFnOnce(&Rc<PeerLinks>, &Receiver)) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build();
    tokio::task::LocalSet::new().block_on(&runtime.unwrap(), async {
        let receiver = Rc::new(Receiver {
            links: PeerLinks::none(),
            offset: Cell::default(),
            heartbeat_delay: Cell::default(),
            messages: RefCell::default(),
        });
        let links = Rc::new(PeerLinks::new(
            4_096,
            watch::channel(None).1,
            receiver.clone(),
        ));
        tokio::join!(heartbeat(&links), renew(&links, 1));
        assert_eq!(receiver.messages.take(), [false, false]);
        test(&links, &receiver).await;
    });
}

async fn send(links: &Rc<PeerLinks>, call: PeersCall) -> PeersAnswer {
    let sent = links.send_periodic("receiver", &call, periodic(&call).unwrap());
    sent.await.unwrap()
}

async fn renew(links: &Rc<PeerLinks>, revision: u64) -> u64 {
    match send(links, PeersCall::Renew { revision }).await {
        PeersAnswer::Behind { revision } => revision,
        other => panic!("{other:?}"),
    }
}

async fn heartbeat(links: &Rc<PeerLinks>) {
    let (append, mark) = (vec![1], vec![2]);
    let message = RaftMessage::Lead { append, mark };
    let answer = send(links, PeersCall::Raft { shard: 7, message }).await;
    std::assert_matches!(answer, PeersAnswer::Done);
}

#[test]
fn repeated_calls_share_a_message_and_get_new_answers() {
    run(async |links, receiver| {
        for offset in [0, 1_000, 1_000, 5] {
            receiver.offset.set(offset);
            assert_eq!(
                tokio::join!(heartbeat(links), renew(links, 1)).1,
                1 + offset
            );
            assert_eq!(receiver.messages.take(), [true]);
        }
        assert_eq!(renew(links, 2).await, 7);
        assert_eq!(receiver.messages.take(), [false]);
    });
}

#[test]
fn call_is_sent_in_full_if_the_slots_differ() {
    run(async |links, receiver| {
        // An old call arrives late.
        receiver.answer(PeersCall::Renew { revision: 0 }).await;
        assert_eq!(renew(links, 1).await, 1);
        assert_eq!(receiver.messages.take(), [true, false]);
        // The receiver restarts.
        receiver.links.repeats.received.0.take();
        assert_eq!(renew(links, 1).await, 1);
        assert_eq!(receiver.messages.take(), [true, false]);
    });
}

#[test]
fn slow_call_does_not_hold_up_the_others() {
    run(async |links, receiver| {
        receiver.heartbeat_delay.set(Duration::from_secs(5));
        let start = Instant::now();
        let renewed = renew(links, 1).map(|_| start.elapsed());
        assert!(tokio::join!(heartbeat(links), renewed).1 < 2 * ANSWER_TIMEOUT);
        assert_eq!(receiver.messages.take(), [true, false]);
    });
}

#[test]
fn cancelled_call_does_not_cancel_the_others() {
    run(async |links, receiver| {
        assert!(heartbeat(links).now_or_never().is_none());
        assert_eq!(renew(links, 1).await, 1);
        assert_eq!(receiver.messages.take(), [true]);
    });
}
