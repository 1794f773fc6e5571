//! Operators' connections, from the control socket and from debug-ssh. Clients send commands and
//! receive chunked responses.

use crate::console::Console;
use crate::report::printable;
use crate::tunnels;
use protocol::Channel;
use protocol::apps::TUNNEL;
use protocol::bus::{self, Accept};
use protocol::channel::{MessageError, ReceiveError};
use protocol::inspect::{Operator, OperatorCommand, Outcome, TEXT_BYTES_MAX};
use protocol::systems::Systems;
use protocol::trace::Side;
use protocol::wire::{self, Conversation, Numbered};
use runtime::{AsyncChannel, trace};
use rustix::net::{SocketFlags, accept_with};
use std::io;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// The maximum number of concurrent connections of each kind. Further ones wait in the socket's
/// queue.
const SESSIONS_MAX: usize = 32;

tokio::task_local! {
    /// The connection on which the running command arrived, the number of its call, and whether it
    /// asks for JSON.
    static CLIENT: (AsyncChannel, u32, bool);
}

/// Whether the client of the running command has disconnected, for example after Ctrl-C. The
/// command continues unless it checks this.
pub fn is_interrupted() -> bool {
    CLIENT.try_with(|(channel, ..)| channel.has_peer_closed()) == Ok(true)
}

/// Sends text to the client of the running command, ahead of the response.
pub(crate) async fn show(text: &str, is_standard_error: bool) {
    if let Ok((channel, id, _)) = CLIENT.try_with(Clone::clone) {
        send(
            &channel,
            id,
            is_standard_error.into(),
            &printable(text),
            true,
        )
        .await;
    }
}

/// Shows the progress of a long command. A client that expects JSON gets an empty chunk, which only
/// renews its timeout.
pub async fn show_progress(text: &str) {
    let is_json = CLIENT.try_with(|(.., is_json)| *is_json) == Ok(true);
    show(if is_json { "" } else { text }, true).await;
}

/// The listening control socket.
pub(crate) struct ControlSocket {
    listener: AsyncChannel,
}

impl ControlSocket {
    pub(crate) fn new(listener: OwnedFd) -> io::Result<Self> {
        Ok(Self {
            listener: AsyncChannel::new(listener.into())?,
        })
    }

    /// Accepts connections until the listener fails.
    pub(crate) async fn serve(&self, console: Rc<Console>) -> io::Result<()> {
        let sessions = Arc::new(Semaphore::new(SESSIONS_MAX));
        loop {
            let permit = sessions.clone().acquire_owned().await;
            let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
            let socket = self
                .listener
                .readable(|listener| accept_with(listener, flags))
                .await?;
            let console = console.clone();
            tokio::task::spawn_local(async move {
                let _permit = permit;
                if let Ok(channel) = AsyncChannel::new(socket.into()) {
                    serve_client(&channel, &console, Operator::NAME).await;
                }
            });
        }
    }
}

/// The door to which the bus delivers connections from other services; debug-ssh opens one for each
/// login.
pub(crate) struct Door {
    door: AsyncChannel,
}

impl Door {
    pub(crate) fn new(door: Channel) -> io::Result<Self> {
        Ok(Self {
            door: AsyncChannel::new(door)?,
        })
    }

    /// Accepts connections until the door fails. The session limit is separate from the control
    /// socket's, so that remote clients cannot lock out the owner.
    pub(crate) async fn serve(&self, console: Rc<Console>) -> Result<(), MessageError> {
        let sessions = Arc::new(Semaphore::new(SESSIONS_MAX));
        loop {
            let permit = sessions.clone().acquire_owned().await;
            let packet = self.door.receive().await.map_err(MessageError::Receive)?;
            let closed = MessageError::Receive(ReceiveError::System(rustix::io::Errno::PIPE));
            let mut packet = packet.ok_or(closed)?;
            let accept: Accept =
                wire::decode::<bus::Door, _>(&packet.bytes).map_err(MessageError::Decode)?;
            let Some(socket) = packet.descriptors.pop() else {
                continue;
            };
            // The bus limits the connections of other nodes, which must not lock out operators.
            if wire::speaks::<Systems>(&accept.conversation) {
                let console = console.clone();
                tokio::task::spawn_local(runtime::serve_accepted::<Systems, _>(
                    socket, accept, console,
                ));
                continue;
            }
            if !wire::speaks::<Operator>(&accept.conversation) {
                runtime::warn!("{} asked for {}", accept.client, accept.conversation);
                continue;
            }
            trace::begin(Side::Served, bus::Door::NAME, &accept.client).over(1, 0);
            let console = console.clone();
            tokio::task::spawn_local(async move {
                let _permit = permit;
                if let Ok(channel) = AsyncChannel::new(socket.into()) {
                    serve_client(&channel, &console, &accept.conversation).await;
                    // Closing is not enough, because the bus holds a duplicate of this end.
                    channel.hang_up();
                }
            });
        }
    }
}

/// Answers commands until the client hangs up, or sends a message that this version does not
/// support or that `granted` does not include.
async fn serve_client(channel: &AsyncChannel, console: &Console, granted: &str) {
    while let Ok(Some(packet)) = channel.receive().await {
        let Ok(Numbered { id, mut body }) =
            wire::decode::<Operator, Numbered<OperatorCommand>>(&packet.bytes)
        else {
            return;
        };
        if wire::admit::<Operator>(granted, &body).is_err() {
            return;
        }
        let caller = match (body.take_caller(), body.words.as_slice()) {
            (Some(caller), [word]) if word == TUNNEL => {
                match tunnels::start_job(console, caller, body.role).await {
                    Ok(job) => {
                        send(channel, id, 0, "", false).await;
                        tunnels::relay(channel, &job).await;
                    }
                    Err(why) => _ = send(channel, id, 1, &why.to_string(), false).await,
                }
                return;
            }
            (None, [word, number]) if word == TUNNEL => {
                console.tunnels.attach(number, channel);
                return;
            }
            (caller, _) => caller.unwrap_or_else(|| "command line".into()),
        };
        let _answering = console.in_flight.read().await;
        let name = body.words.first().map_or("", String::as_str);
        let span = trace::begin(Side::Served, Operator::NAME, &name);
        let (status, text) = CLIENT
            .scope(
                (channel.clone(), id, body.json),
                console.run(&caller, &body),
            )
            .await;
        span.over(0, 0);
        if send(channel, id, status, &text, false).await.is_none() {
            return;
        }
    }
}

/// Sends a text in chunks. `more`: the response continues after it. `None` if the client has left.
async fn send(
    channel: &AsyncChannel,
    id: u32,
    status: u8,
    mut rest: &str,
    more: bool,
) -> Option<()> {
    loop {
        let piece;
        (piece, rest) = rest.split_at(rest.floor_char_boundary(TEXT_BYTES_MAX));
        let body = Outcome {
            status,
            text: piece.into(),
            more: more || !rest.is_empty(),
        };
        let bytes = wire::encode::<Operator>(&Numbered { id, body }).ok()?;
        channel.send(&bytes, &[]).await.ok()?;
        if rest.is_empty() {
            return Some(());
        }
    }
}
