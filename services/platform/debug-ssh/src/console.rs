//! The client of the console: sends it verbs and receives the answers in pieces.

use protocol::Conversation;
use protocol::inspect::{Operator, Outcome, Verb};
use runtime::Bus;
use std::rc::Rc;
use std::sync::Arc;
use tokio::sync::{Semaphore, mpsc};

/// The most verbs that run at a time; the next one waits.
const REQUESTS_MAX: usize = 16;
/// The most pieces of an answer (64 KiB each) that wait for a slow reader; then the console waits.
const PIECES_MAX: usize = 2;

/// Sends verbs from any task. One local task does the I/O, because the bus client stays on its
/// thread.
#[derive(Clone)]
pub(crate) struct Console {
    requests: mpsc::Sender<Request>,
}

struct Request {
    verb: Verb,
    answer: mpsc::Sender<Outcome>,
}

impl Console {
    /// Connects over the bus, once for each verb. Must run within a [`tokio::task::LocalSet`].
    pub(crate) fn new(bus: Bus) -> Self {
        let (requests, mut received) = mpsc::channel::<Request>(REQUESTS_MAX);
        let under_way = Arc::new(Semaphore::new(REQUESTS_MAX));
        let bus = Rc::new(bus);
        tokio::task::spawn_local(async move {
            while let Some(Request { verb, answer }) = received.recv().await {
                let permit = under_way.clone().acquire_owned().await;
                let bus = bus.clone();
                tokio::task::spawn_local(async move {
                    let _permit = permit;
                    let pass_on = async |piece| drop(answer.send(piece).await);
                    let asked = runtime::ask_console(&bus, Operator::NAME, verb, pass_on);
                    // The request ends when its client no longer waits for the answer.
                    tokio::select! {
                        ended = asked => if let Err(why) = ended {
                            let text = format!("trousseau: {why}\n");
                            let _ = answer.send(Outcome { status: 1, text, more: false }).await;
                        },
                        () = answer.closed() => {}
                    }
                });
            }
        });
        Self { requests }
    }

    /// Runs `verb` and returns the pieces of its answer; the last one has `more == false`. Dropping
    /// the receiver ends the request.
    pub(crate) async fn ask(&self, verb: Verb) -> mpsc::Receiver<Outcome> {
        let (answer, pieces) = mpsc::channel(PIECES_MAX);
        // The task lives as long as the process. Without it the answer would be cut off, which the
        // caller handles.
        let _ = self.requests.send(Request { verb, answer }).await;
        pieces
    }
}
