//! Passes UDP packets between the clients of a listener and the program. Each client has a socket
//! in the server's network namespace, so that the program sees its address and responses reach the
//! right client.

use crate::network::Network;
use protocol::tunnel::Client;
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::Instant;

/// The maximum number of clients of one listener. Beyond that, a new client evicts the least
/// recently active one.
const CLIENTS_MAX: usize = 1_024;
/// A session expires after this time without a packet in either direction (RFC 4787, 4.3).
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
const PACKET_BYTES_MAX: usize = 1 << 16;

thread_local! {
    static PACKET: RefCell<Vec<u8>> = RefCell::new(vec![0; PACKET_BYTES_MAX]);
}

/// One client.
struct Session {
    socket: Rc<UdpSocket>,
    last_packet: Rc<Cell<Instant>>,
    responses: JoinHandle<()>,
    _slot: OwnedSemaphorePermit,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.responses.abort();
    }
}

/// Runs until the listener fails. A packet that does not fit into a queue is dropped.
pub(crate) async fn serve(
    network: &Network,
    listener: &Rc<UdpSocket>,
    port: u16,
) -> io::Result<()> {
    let mut sessions: HashMap<SocketAddr, Session> = HashMap::new();
    let program = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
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
                sessions.extend(Session::open(network, listener, client).map(|one| (client, one)));
            }
            if let Some(session) = sessions.get(&client) {
                session.last_packet.set(Instant::now());
                send(&session.socket, packet, program);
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
    fn open(network: &Network, listener: &Rc<UdpSocket>, client: SocketAddr) -> Option<Self> {
        let slot = network.slots.clone().try_acquire_owned().ok()?;
        // The last source is an IPv4 address. UDP cannot tell whether the program also listens on
        // IPv6.
        let source = network
            .loopback_clients
            .sources(Client::At(client.ip()))
            .pop()?;
        // Uses the client's own port if it is free, because STUN reports it back.
        let bind = |port| std::net::UdpSocket::bind((source, port));
        let socket = bind(client.port()).or_else(|_| bind(0)).ok()?;
        socket.set_nonblocking(true).ok()?;
        let socket = Rc::new(UdpSocket::from_std(socket).ok()?);
        let last_packet = Rc::new(Cell::new(Instant::now()));
        let (inner, listener, last) = (socket.clone(), listener.clone(), last_packet.clone());
        let responses = spawn_local(async move {
            while inner.readable().await.is_ok()
                && receive(&inner, |packet, _| send(&listener, packet, client)).is_ok()
            {
                last.set(Instant::now());
                tokio::task::consume_budget().await;
            }
        });
        Some(Self {
            socket,
            last_packet,
            responses,
            _slot: slot,
        })
    }
}
