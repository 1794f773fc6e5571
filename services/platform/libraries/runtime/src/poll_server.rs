//! The server for a poll loop, for daemons that are too small for an async runtime. It accepts
//! connections from the door, and answers calls one after the other.

use crate::Error;
use crate::trace;
use protocol::bus::{Accept, Door, Origin};
use protocol::channel::{MessageError, ReceiveBuffer};
use protocol::trace::Side;
use protocol::wire::{Conversation, Numbered};
use protocol::{Channel, wire};
use rustix::net::{RecvFlags, SendFlags, Shutdown};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

/// The maximum number of calls handled per connection in one loop iteration, so that no client is
/// starved.
const CALLS_PER_ITERATION_MAX: usize = 16;

/// A door and its connections in conversation `C`.
pub struct PollServer<C: Conversation> {
    door: Channel,
    connections: Vec<Connection>,
    conversation: std::marker::PhantomData<C>,
}

/// An accepted connection.
struct Connection {
    client: String,
    /// The conversation or scope that the client was granted.
    granted: String,
    channel: Channel,
}

impl<C: Conversation> PollServer<C> {
    /// A server without connections.
    pub fn new(door: Channel) -> Self {
        Self {
            door,
            connections: Vec::new(),
            conversation: std::marker::PhantomData,
        }
    }

    /// All descriptors that the loop must poll.
    pub fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        std::iter::once(self.door.as_fd())
            .chain(self.connections.iter().map(|one| one.channel.as_fd()))
    }

    /// Accepts new connections and answers pending calls. Never waits. The first argument of
    /// `answer` is the name under which the connection was granted.
    ///
    /// Errors with [`Error::HungUp`] when the bus has died. The next bus provides another door.
    pub fn turn(
        &mut self,
        buffer: &mut ReceiveBuffer,
        answer: impl FnMut(&str, C::Call, Vec<OwnedFd>) -> C::Answer,
    ) -> Result<(), Error> {
        loop {
            match self
                .door
                .receive_message::<Door, Accept>(buffer, RecvFlags::DONTWAIT)
            {
                Ok(None) => return Err(Error::HungUp),
                Ok(Some((accept, mut descriptors))) => {
                    let Some(socket) = descriptors.pop() else {
                        continue;
                    };
                    // This is a byte stream, which this loop cannot handle. Services with clients
                    // on other nodes use `serve`.
                    if accept.origin != Origin::Here {
                        let Accept { client, .. } = &accept;
                        crate::error!(
                            "refused {client}: this service has no clients on other nodes"
                        );
                        let _ = rustix::net::shutdown(&socket, Shutdown::Both);
                        continue;
                    }
                    self.connections.push(Connection {
                        client: accept.client,
                        granted: accept.conversation,
                        channel: socket.into(),
                    });
                }
                Err(error) if error.would_block() => break,
                Err(error) => return Err(Error::Channel(error)),
            }
        }
        self.answer::<C>(buffer, answer);
        Ok(())
    }

    /// Sends an unsolicited message to the clients that were granted `granted`. It is dropped for a
    /// client whose receive queue is full.
    pub fn notify(&self, granted: &str, body: &C::Answer) {
        for one in self.connections.iter().filter(|one| one.granted == granted) {
            let message = Numbered { id: 0, body };
            let _ = one
                .channel
                .send_message::<C>(&message, &[], SendFlags::DONTWAIT);
        }
    }

    /// Answers pending calls for a second conversation, `D`, on the same door. [`PollServer::turn`]
    /// accepts the connections.
    pub fn answer<D: Conversation>(
        &mut self,
        buffer: &mut ReceiveBuffer,
        mut answer: impl FnMut(&str, D::Call, Vec<OwnedFd>) -> D::Answer,
    ) {
        self.connections.retain(|one| {
            let is_open =
                !wire::speaks::<D>(&one.granted) || one.answer_calls::<D>(buffer, &mut answer);
            if !is_open {
                // Shuts the socket down, because the bus holds a duplicate of it.
                let _ = rustix::net::shutdown(&one.channel, Shutdown::Both);
            }
            is_open
        });
    }
}

impl Connection {
    /// Returns whether the connection remains open.
    fn answer_calls<C: Conversation>(
        &self,
        buffer: &mut ReceiveBuffer,
        answer: &mut impl FnMut(&str, C::Call, Vec<OwnedFd>) -> C::Answer,
    ) -> bool {
        let Self {
            client,
            granted,
            channel,
        } = self;
        for _ in 0..CALLS_PER_ITERATION_MAX {
            let received =
                channel.receive_message::<C, Numbered<C::Call>>(buffer, RecvFlags::DONTWAIT);
            let (Numbered { id, body }, descriptors) = match received {
                Ok(Some(call)) => call,
                Ok(None) => return false,
                Err(error) => return error.would_block(),
            };
            if let Err(error) = wire::admit::<C>(granted, &body) {
                crate::warn!("closed the connection of {client}: {error}");
                return false;
            }
            let span = trace::begin(Side::Served, C::NAME, C::kind(&body));
            let received = descriptors.len();
            let body = answer(granted, body, descriptors);
            span.over(received, 0);
            let reply = Numbered { id, body };
            // A client that does not read its responses is disconnected. The loop does not wait for
            // it.
            match channel.send_message::<C>(&reply, &[], SendFlags::DONTWAIT) {
                Ok(()) => {}
                Err(MessageError::Decode(error)) => {
                    crate::error!("{}: answer to {client} not sent: {error}", C::NAME);
                    return false;
                }
                Err(_) => return false,
            }
        }
        true
    }
}
