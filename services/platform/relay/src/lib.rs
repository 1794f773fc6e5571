//! relay: encrypts and decrypts the TLS records between two nodes, on kernels without TLS support.
//! It also forwards the records of two other nodes that cannot reach each other.
//!
//! Given: `door` (the bus connects to it, and delivers connections after their handshake). Serves:
//! `protocol::relay`. Calls: nobody. A single-threaded poll loop. It has the record keys and
//! nothing else: no node key, no manifests, no addresses, and no knowledge of the messages. It
//! could read and change the data that it carries, as could the bus that handed over the
//! connection.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod connection;
mod forwarding;
#[cfg(test)]
mod tests;

use connection::{CHUNK_BYTES, Connection};
use forwarding::Forwarding;
use protocol::Channel;
use protocol::bus::{Accept, Door};
use protocol::channel::ReceiveBuffer;
use protocol::relay::{RELAYED_MAX, Relay, RelayRequest};
use protocol::start::SupervisorMessage;
use protocol::trace::Side;
use protocol::wire::Conversation;
use runtime::{Given, Supervisor, trace};
use rustix::event::{PollFd, PollFlags};
use rustix::io::Errno;
use rustix::net::RecvFlags;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Instant;

/// The service's manifest, as TOML.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// Why the relay exits.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The service did not get the grants in its manifest, or its supervisor or the bus has died.
    #[error(transparent)]
    Runtime(#[from] runtime::Error),
    /// poll(2) failed.
    #[error("poll: {0}")]
    Poll(Errno),
}

/// Takes the door, reports readiness, and forwards data until the supervisor stops it or the bus
/// hangs up.
pub fn run(mut given: Given) -> Result<(), Error> {
    let door = given.channel("door")?;
    let supervisor = given.finish()?;
    supervisor.ready("")?;
    let server = Server {
        door,
        bus: None,
        connections: Vec::new(),
    };
    server.serve(&supervisor)
}

struct Server {
    door: Channel,
    /// The bus's own connection, over which it delivers the connections to relay.
    bus: Option<Channel>,
    connections: Vec<Relayed>,
}

/// A connection that the relay carries.
enum Relayed {
    /// Between a service of this node and another node.
    Own(Box<Connection>),
    /// Between two other nodes.
    Foreign(Forwarding),
}

impl Relayed {
    /// `None` if the keys are invalid.
    fn new(RelayRequest { keys, about }: RelayRequest, ends: [OwnedFd; 2]) -> Option<Self> {
        let Some(keys) = keys else {
            return Some(Self::Foreign(Forwarding::new(about, ends)));
        };
        let [wire, service] = ends;
        Some(Self::Own(Box::new(Connection::new(
            about, &keys, wire, service,
        )?)))
    }

    fn deadline(&self) -> Option<Instant> {
        match self {
            Self::Own(connection) => connection.deadline(),
            Self::Foreign(_) => None,
        }
    }

    /// Makes progress without waiting. Returns whether the connection has ended.
    fn advance(&mut self, chunk: &mut [u8], now: Instant) -> bool {
        let (result, about) = match self {
            Self::Own(one) => (one.advance(chunk, now), &one.about),
            Self::Foreign(one) => (one.advance(chunk).map_err(Into::into), &one.about),
        };
        result.unwrap_or_else(|error| {
            runtime::warn!("{about}: {error}; connection closed");
            true
        })
    }
}

impl Server {
    fn serve(mut self, supervisor: &Supervisor) -> Result<(), Error> {
        let mut buffer = ReceiveBuffer::new();
        let mut chunk = vec![0; CHUNK_BYTES];
        let mut heartbeats = runtime::Heartbeats::default();
        loop {
            let heartbeat = heartbeats.send_if_due(supervisor)?;
            let ready = self.wait(supervisor, heartbeat)?;
            while let Some((order, _)) = supervisor.order(&mut buffer)? {
                if order == SupervisorMessage::Stop {
                    return Ok(());
                }
            }
            self.forward(&ready, &mut chunk);
            self.accept_bus(&mut buffer)?;
            self.receive_connections(&mut buffer);
        }
    }

    /// Waits for events. Returns whether each connection is ready.
    fn wait(&self, supervisor: &Supervisor, heartbeat: Instant) -> Result<Vec<bool>, Error> {
        let control = [supervisor.as_fd(), self.door.as_fd()]
            .into_iter()
            .chain(self.bus.iter().map(AsFd::as_fd))
            .map(|one| PollFd::from_borrowed_fd(one, PollFlags::IN));
        let mut set: Vec<PollFd<'_>> = control.collect();
        let before = set.len();
        let mut owners = Vec::new();
        for (number, one) in self.connections.iter().enumerate() {
            match one {
                Relayed::Own(one) => set.extend(one.poll_set()),
                Relayed::Foreign(one) => set.extend(one.poll_set()),
            }
            owners.resize(set.len() - before, number);
        }
        let deadlines = self.connections.iter().filter_map(Relayed::deadline);
        runtime::wait_on(&mut set, deadlines.fold(heartbeat, Instant::min)).map_err(Error::Poll)?;
        let now = Instant::now();
        let is_expired = |one: &Relayed| one.deadline().is_some_and(|until| until <= now);
        let mut ready: Vec<bool> = self.connections.iter().map(is_expired).collect();
        for (one, owner) in set.iter().skip(before).zip(owners) {
            if let (Some(ready), false) = (ready.get_mut(owner), one.revents().is_empty()) {
                *ready = true;
            }
        }
        Ok(ready)
    }

    /// Accepts the connection of the bus, and no other.
    fn accept_bus(&mut self, buffer: &mut ReceiveBuffer) -> Result<(), Error> {
        loop {
            let accept = self
                .door
                .receive_message::<Door, Accept>(buffer, RecvFlags::DONTWAIT);
            match accept {
                Ok(None) => return Err(runtime::Error::HungUp.into()),
                Ok(Some((accept, mut descriptors))) => {
                    if accept.client == "bus" && accept.conversation == Relay::NAME {
                        self.bus = descriptors.pop().map(Channel::from);
                    }
                }
                Err(error) if error.would_block() => return Ok(()),
                Err(error) => return Err(runtime::Error::Channel(error).into()),
            }
        }
    }

    /// Receives new connections from the bus.
    fn receive_connections(&mut self, buffer: &mut ReceiveBuffer) {
        while let Some(bus) = &self.bus {
            let relayed = bus.receive_message::<Relay, RelayRequest>(buffer, RecvFlags::DONTWAIT);
            let (relayed, descriptors) = match relayed {
                Ok(Some(relayed)) => relayed,
                Err(error) if error.would_block() => return,
                Ok(None) | Err(_) => {
                    self.bus = None;
                    return;
                }
            };
            trace::begin(Side::Served, Relay::NAME, Relay::kind(&relayed)).over(2, 0);
            let about = relayed.about.clone();
            let full = self.connections.len() >= RELAYED_MAX;
            let ends: Result<[_; 2], _> = descriptors.try_into();
            let connection = match ends {
                Ok(ends) if !full => Relayed::new(relayed, ends),
                _ => None,
            };
            match connection {
                Some(connection) => self.connections.push(connection),
                None => runtime::error!(
                    "{about}: cannot relay the connection ({} open)",
                    self.connections.len()
                ),
            }
        }
    }

    fn forward(&mut self, ready: &[bool], chunk: &mut [u8]) {
        let now = Instant::now();
        let mut ready = ready.iter();
        self.connections
            .retain_mut(|one| ready.next() != Some(&true) || !one.advance(chunk, now));
    }
}
