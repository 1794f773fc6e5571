//! The client of the `console` service: sends it commands and receives the responses in chunks.

use protocol::Conversation;
use protocol::inspect::{Operator, OperatorCommand, Outcome};
use protocol::wire::{self, Numbered};
use runtime::{AsyncChannel, Bus};
use std::rc::Rc;
use std::sync::Arc;
use tokio::sync::{Semaphore, mpsc};

/// The maximum number of concurrent commands; further ones wait.
const REQUESTS_MAX: usize = 16;
/// The maximum number of response chunks (64 KiB each) that wait for a slow reader; then the
/// `console` service waits.
const CHUNKS_MAX: usize = 2;
/// The longest response. Its chunks are passed on one by one, so it needs no memory here.
const RESPONSE_BYTES_MAX: usize = 1 << 30;

/// Sends commands from any task. One local task does the I/O, because the bus client stays on its
/// thread.
#[derive(Clone)]
pub(crate) struct Console {
    requests: mpsc::Sender<Request>,
    tunnels: mpsc::Sender<Tunnel>,
    /// Each running command holds one.
    permits: Arc<Semaphore>,
}

struct Request {
    command: OperatorCommand,
    answer: mpsc::Sender<Outcome>,
}

/// A connection that carries the packets of a tunnel, after its command has succeeded.
struct Tunnel {
    command: OperatorCommand,
    first: Vec<u8>,
    packets: mpsc::Receiver<Vec<u8>>,
    replies: mpsc::Sender<Result<Vec<u8>, String>>,
}

impl Console {
    /// Connects over the bus, once for each command. Must run within a [`tokio::task::LocalSet`].
    pub(crate) fn new(bus: Bus) -> Self {
        let (requests, mut received) = mpsc::channel::<Request>(REQUESTS_MAX);
        let permits = Arc::new(Semaphore::new(REQUESTS_MAX));
        let (bus, free_permits) = (Rc::new(bus), permits.clone());
        let ((tunnels, mut opened), tunnel_bus) = (mpsc::channel::<Tunnel>(1), bus.clone());
        tokio::task::spawn_local(async move {
            while let Some(tunnel) = opened.recv().await {
                tokio::task::spawn_local(tunnel.run(tunnel_bus.clone()));
            }
        });
        tokio::task::spawn_local(async move {
            while let Some(Request { command, answer }) = received.recv().await {
                let permit = free_permits.clone().acquire_owned().await;
                let bus = bus.clone();
                tokio::task::spawn_local(async move {
                    let _permit = permit;
                    let forward = async |chunk| drop(answer.send(chunk).await);
                    let request = runtime::ask_console(
                        &bus,
                        Operator::NAME,
                        command,
                        RESPONSE_BYTES_MAX,
                        forward,
                    );
                    // The request ends when its client no longer waits for the response.
                    tokio::select! {
                        ended = request => if let Err(why) = ended {
                            let _ = answer.send(failure(why)).await;
                        },
                        () = answer.closed() => {}
                    }
                });
            }
        });
        Self {
            requests,
            tunnels,
            permits,
        }
    }

    /// Waits until the running commands have ended.
    pub(crate) async fn wait_until_idle(&self) {
        let _ = self.permits.acquire_many(REQUESTS_MAX as u32).await;
    }

    /// Runs a command, and returns the chunks of its response; the last one has `more == false`.
    /// Dropping the receiver ends the request.
    pub(crate) async fn ask(&self, command: OperatorCommand) -> mpsc::Receiver<Outcome> {
        let (answer, chunks) = mpsc::channel(CHUNKS_MAX);
        // The I/O task runs until the process exits. If it is gone, the caller sees a truncated
        // response and handles that.
        let _ = self.requests.send(Request { command, answer }).await;
        chunks
    }

    /// Sends `first` and then `packets` to a new job. Returns the job's packets, and last why the
    /// connection has closed.
    pub(crate) async fn open_tunnel(
        &self,
        command: OperatorCommand,
        first: Vec<u8>,
        packets: mpsc::Receiver<Vec<u8>>,
    ) -> mpsc::Receiver<Result<Vec<u8>, String>> {
        let (replies, received) = mpsc::channel(CHUNKS_MAX);
        let _ = self
            .tunnels
            .send(Tunnel {
                command,
                first,
                packets,
                replies,
            })
            .await;
        received
    }
}

impl Tunnel {
    async fn run(self, bus: Rc<Bus>) {
        let (replies, mut refusal) = (self.replies.clone(), None);
        if let Ok(channel) = bus.open("console", Operator::NAME).await {
            refusal = self.relay(&channel).await;
            channel.hang_up();
        }
        let interrupted = "the command was interrupted on the node; see `trousseau logs`";
        let _ = replies
            .send(Err(refusal.unwrap_or(interrupted.into())))
            .await;
    }

    /// Returns the response to the command, if that is a refusal.
    async fn relay(mut self, channel: &AsyncChannel) -> Option<String> {
        let call = wire::encode::<Operator>(&Numbered {
            id: 0,
            body: self.command,
        })
        .ok()?;
        channel.send(&call, &[]).await.ok()?;
        let response = channel.receive().await.ok()??;
        let outcome = wire::decode::<Operator, Numbered<Outcome>>(&response.bytes)
            .ok()?
            .body;
        if outcome.status != 0 {
            return Some(outcome.text);
        }
        channel.send(&self.first, &[]).await.ok()?;
        let send = async {
            loop {
                channel.send(&self.packets.recv().await?, &[]).await.ok()?;
            }
        };
        let receive = async {
            loop {
                let packet = channel.receive().await.ok()??;
                self.replies.send(Ok(packet.bytes)).await.ok()?;
            }
        };
        tokio::select! {
            end = send => end,
            end = receive => end,
        }
    }
}

/// The response to a command that the `console` service did not complete.
pub(crate) fn failure(why: impl std::fmt::Display) -> Outcome {
    Outcome {
        status: 1,
        text: format!("trousseau: {why}\n"),
        more: false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use protocol::Channel;
    use protocol::roles::Role;
    use std::time::Duration;
    use tokio::time::{sleep, timeout};

    #[test]
    fn is_not_idle_while_a_command_awaits_its_response() {
        crate::tests::run(async {
            let (bus, _silent) = Channel::pair().unwrap();
            let console = Console::new(Bus::new(bus).unwrap());
            let command = OperatorCommand {
                words: vec!["status".into()],
                json: false,
                input: None,
                role: Role::Admin,
            };
            let response = console.ask(command).await;
            let moment = Duration::from_millis(10);
            sleep(moment).await;
            assert!(timeout(moment, console.wait_until_idle()).await.is_err());
            drop(response);
            console.wait_until_idle().await;
        });
    }
}
