//! Passes UDP packets between the clients of a listener and the program. Each client has a socket
//! in the server's network namespace, so that the program sees its address and responses reach the
//! right client.

use crate::network::Network;
use crate::routes::Target;
use protocol::tunnel::Client;
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// The maximum number of clients of one listener. Beyond that, a new client evicts the least
/// recently active one.
const CLIENTS_MAX: usize = 1_024;
/// A session expires after this time without a packet in either direction (RFC 4787, 4.3).
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
const PACKET_BYTES_MAX: usize = 1 << 16;
/// A batch for a tunnel is complete once it exceeds this size.
const BATCH_BYTES: usize = 128 << 10;

thread_local! {
    pub(crate) static PACKET: RefCell<Vec<u8>> = RefCell::new(vec![0; PACKET_BYTES_MAX]);
}

/// One client.
struct Session {
    flow: Rc<Flow>,
    last_packet: Rc<Cell<Instant>>,
    /// Dropping this aborts the tasks.
    _tasks: JoinSet<()>,
    _slot: OwnedSemaphorePermit,
}

/// One client's socket, and the address that its packets go to.
pub(crate) struct Flow {
    socket: UdpSocket,
    /// If no container declares the port: all containers, until one responds.
    to: RefCell<Vec<SocketAddr>>,
}

/// Runs until the listener fails. A packet that does not fit into a queue is dropped.
pub(crate) async fn serve(
    network: &Rc<Network>,
    listener: &Rc<UdpSocket>,
    target: &Target,
) -> io::Result<()> {
    let mut sessions: HashMap<SocketAddr, Session> = HashMap::new();
    loop {
        if tokio::time::timeout(IDLE_TIMEOUT, listener.readable())
            .await
            .is_err()
        {
            sessions.retain(|_, one| one.last_packet.get().elapsed() < IDLE_TIMEOUT);
            continue;
        }
        receive(listener, |packet, client| {
            if !sessions.contains_key(&client) {
                make_room(&mut sessions);
                sessions.extend(
                    Session::open(network, listener, client, target).map(|one| (client, one)),
                );
            }
            if let Some(session) = sessions.get(&client) {
                session.last_packet.set(Instant::now());
                session.flow.send(packet);
            }
        })?;
        // Yields explicitly, because awaiting a ready socket does not let other tasks run.
        tokio::task::consume_budget().await;
    }
}

fn make_room(sessions: &mut HashMap<SocketAddr, Session>) {
    sessions.retain(|_, one| one.last_packet.get().elapsed() < IDLE_TIMEOUT);
    let oldest = sessions.iter().min_by_key(|(_, one)| one.last_packet.get());
    if let Some(client) = oldest
        .map(|(client, _)| *client)
        .filter(|_| sessions.len() >= CLIENTS_MAX)
    {
        sessions.remove(&client);
    }
}

fn receive(socket: &UdpSocket, handle: impl FnOnce(&[u8], SocketAddr)) -> io::Result<()> {
    PACKET.with_borrow_mut(|buffer| match socket.try_recv_from(buffer) {
        Ok((count, from)) => {
            handle(buffer.get(..count).unwrap_or_default(), from);
            Ok(())
        }
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(()),
        Err(error) => Err(error),
    })
}

/// Bypasses tokio, which refuses to send on a new socket until it has polled it.
fn send(socket: &UdpSocket, packet: &[u8], to: SocketAddr) {
    let _ = rustix::net::sendto(socket, packet, rustix::net::SendFlags::DONTWAIT, &to);
}

impl Session {
    fn open(
        network: &Rc<Network>,
        listener: &Rc<UdpSocket>,
        client: SocketAddr,
        target: &Target,
    ) -> Option<Self> {
        let slot = network.try_take_udp_slot()?;
        let mut tasks = JoinSet::new();
        let flow = Rc::new(match network.proxy.clone() {
            None => Flow::to_program(network, client, target).ok()?,
            Some(proxy) => {
                let (ours, theirs) = Flow::pair().ok()?;
                let target = target.clone();
                tasks.spawn_local(
                    async move { proxy.forward_packets(client, target, theirs).await },
                );
                ours
            }
        });
        let last_packet = Rc::new(Cell::new(Instant::now()));
        let (inner, listener, last) = (flow.clone(), listener.clone(), last_packet.clone());
        tasks.spawn_local(async move {
            while inner.socket.readable().await.is_ok()
                && inner
                    .receive(|packet| send(&listener, packet, client))
                    .is_ok()
            {
                last.set(Instant::now());
                tokio::task::consume_budget().await;
            }
        });
        Some(Self {
            flow,
            last_packet,
            _tasks: tasks,
            _slot: slot,
        })
    }
}

impl Flow {
    pub(crate) fn to_program(
        network: &Network,
        client: SocketAddr,
        target: &Target,
    ) -> io::Result<Self> {
        // The last source is an IPv4 address. UDP cannot tell whether the program also listens on
        // IPv6.
        let source = network
            .loopback_clients
            .sources(Client::At(client.ip()))
            .pop();
        let source = source.ok_or(io::ErrorKind::AddrNotAvailable)?;
        // Uses the client's own port if it is free, because STUN reports it back.
        let socket = bind(source, client.port()).or_else(|_| bind(source, 0))?;
        let addresses = network
            .targets(target.container.as_deref())
            .filter(IpAddr::is_ipv4);
        let mut to = Vec::from_iter(addresses.map(|ip| SocketAddr::new(ip, target.port)));
        if is_shared_network(&to) {
            to.truncate(1);
        }
        Ok(Self {
            socket,
            to: to.into(),
        })
    }

    fn send(&self, packet: &[u8]) {
        self.to
            .borrow()
            .iter()
            .for_each(|to| send(&self.socket, packet, *to));
    }

    /// Drops a packet of any other container, which has no right to reach the client.
    fn receive(&self, handle: impl FnOnce(&[u8])) -> io::Result<()> {
        receive(&self.socket, |packet, from| {
            let (mut to, is_sender) = (self.to.borrow_mut(), |one: &SocketAddr| {
                one.ip() == from.ip()
            });
            if is_shared_network(&to) {
                handle(packet);
            } else if to.iter().any(is_sender) {
                to.retain(is_sender);
                handle(packet);
            }
        })
    }

    /// Two sockets that send to each other.
    fn pair() -> io::Result<(Self, Self)> {
        let loopback = Ipv4Addr::LOCALHOST.into();
        let (one, other) = (bind(loopback, 0)?, bind(loopback, 0)?);
        let (to_one, to_other) = (one.local_addr()?, other.local_addr()?);
        Ok((
            Self {
                socket: one,
                to: vec![to_other].into(),
            },
            Self {
                socket: other,
                to: vec![to_one].into(),
            },
        ))
    }

    /// Waits for at least one packet, and returns the available packets encoded for a tunnel.
    pub(crate) async fn read_batch(&self) -> io::Result<Vec<u8>> {
        let mut batch = Vec::new();
        loop {
            let length = batch.len();
            self.receive(|packet| {
                batch.extend((packet.len() as u16).to_le_bytes());
                batch.extend(packet);
            })?;
            if batch.is_empty() {
                self.socket.readable().await?;
                tokio::task::consume_budget().await;
            } else if batch.len() == length || batch.len() > BATCH_BYTES {
                return Ok(batch);
            }
        }
    }

    pub(crate) fn write_batch(&self, batch: &[u8]) {
        packets_in(batch).for_each(|packet| self.send(packet));
    }
}

/// In a shared network, all addresses reach the same programs, and a response can have any source.
fn is_shared_network(addresses: &[SocketAddr]) -> bool {
    addresses.first().is_some_and(|one| one.ip().is_loopback())
}

/// A truncated packet ends the batch.
fn packets_in(mut batch: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = batch.split_first_chunk()?;
        let (packet, rest) = rest.split_at_checked(u16::from_le_bytes(*length).into())?;
        batch = rest;
        Some(packet)
    })
}

fn bind(address: IpAddr, port: u16) -> io::Result<UdpSocket> {
    let socket = std::net::UdpSocket::bind((address, port))?;
    socket.set_nonblocking(true)?;
    UdpSocket::from_std(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_prefix_of_a_batch_yields_its_whole_packets() {
        let (batch, packets) = (b"\x01\0a\0\0\x02\0bc", [&b"a"[..], b"", b"bc"]);
        for (length, count) in [0, 0, 0, 1, 1, 2, 2, 2, 2, 3].into_iter().enumerate() {
            assert_eq!(
                Vec::from_iter(packets_in(&batch[..length])),
                packets[..count]
            );
        }
    }
}
