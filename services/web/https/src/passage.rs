//! Forwards connections for a domain that another node serves. The first node ([`Forwarder`]) reads
//! the SNI name in the ClientHello and copies bytes; the second one ([`ForwardedClients`]) performs
//! the handshake.
//!
//! Clients are multiplexed over inter-node connections, so a new client adds no setup round trip.

use crate::Shared;
use crate::hand_over::Port;
use protocol::bus::Accept;
use protocol::passage::{CLIENTS_MAX, PIECE_BYTES_MAX, Passage, PassageCall, Piece};
use runtime::log::LimitWarning;
use runtime::{Bus, Link, Serve};
use rustix::net::{AddressFamily, Shutdown, SocketFlags, SocketType, shutdown, socketpair};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::ErrorKind::WouldBlock;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The maximum number of clients that this node forwards at a time. Each can buffer two chunks.
const FORWARDED_MAX: usize = 500;
/// A peer that stays unwritable for this long is treated as disconnected.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// The clients that this node forwards.
pub(crate) struct Forwarder {
    bus: Bus,
    /// The links, by node name. Each client holds a reference to its link.
    links: RefCell<Vec<(String, Rc<Link<Passage>>)>>,
    last_number: Cell<u64>,
    warning: LimitWarning,
}

impl Forwarder {
    pub(crate) fn new(bus: Bus) -> Self {
        Self {
            bus,
            links: RefCell::default(),
            last_number: Cell::new(0),
            warning: LimitWarning::default(),
        }
    }

    /// Forwards a client in a separate task, or closes its connection if there are too many.
    pub(crate) fn forward_client(
        &self,
        node: &str,
        tcp: TcpStream,
        client: IpAddr,
        hello: Vec<u8>,
    ) {
        if let Some(link) = self.link_to(node) {
            self.last_number.update(|last| last + 1);
            let open = PassageCall::Open(client, Piece(hello));
            tokio::task::spawn_local(proxy(link, self.last_number.get(), tcp, open));
        }
    }

    fn link_to(&self, node: &str) -> Option<Rc<Link<Passage>>> {
        let mut links = self.links.borrow_mut();
        let clients = |link: &Rc<_>| Rc::strong_count(link) - 1;
        if links.iter().map(|(_, link)| clients(link)).sum::<usize>() >= FORWARDED_MAX {
            self.warning.log(format_args!(
                "limit of {FORWARDED_MAX} clients for other nodes reached: closing new connections"
            ));
            return None;
        }
        let mut to_node = links.iter().filter(|(to, _)| to == node);
        if let Some((_, link)) = to_node.find(|(_, link)| clients(link) < CLIENTS_MAX) {
            return Some(link.clone());
        }
        let link = Rc::new(Link::on(self.bus.clone(), "https", node));
        links.push((node.into(), link.clone()));
        Some(link)
    }
}

async fn proxy(
    link: Rc<Link<Passage>>,
    number: u64,
    tcp: TcpStream,
    open: PassageCall,
) -> Option<()> {
    tcp.set_nodelay(true).ok()?;
    let node = link.client().await.ok()?;
    let call = async |call| node.call(&(number, call), &[]).await.ok()?.0;
    let mut next = call(open).await;
    let to_client = async {
        while let Some(piece) = next
            && write(&tcp, piece).await.is_some()
        {
            next = call(PassageCall::Receive).await;
        }
    };
    let to_node = async {
        while let Some(piece) = read(&tcp).await {
            // If the service has stopped reading, its last response is still in transit.
            call(PassageCall::Send(piece)).await;
        }
    };
    tokio::select! {
        () = to_client => {}
        () = to_node => {}
    }
    call(PassageCall::Close).await.map(drop)
}

/// Serves the nodes that forward clients to this one.
pub(crate) struct ForwardedClients(pub(crate) Rc<Shared>);

/// One end of a socket pair for each client, by its number. The other end goes to the service that
/// handles the client.
type Clients = RefCell<BTreeMap<u64, Rc<TcpStream>>>;

impl Serve<Passage> for ForwardedClients {
    type Session = Clients;

    fn connected(&self, _: Accept) -> Clients {
        Clients::default()
    }

    async fn answer(
        &self,
        clients: &Clients,
        (number, call): (u64, PassageCall),
        _: Vec<OwnedFd>,
    ) -> (Option<Piece>, Vec<OwnedFd>) {
        let socket = clients.borrow().get(&number).cloned();
        let answer = match (call, socket) {
            (PassageCall::Open(client, hello), _) => {
                self.open(clients, number, client, hello).await
            }
            (_, None) => None,
            (PassageCall::Send(piece), Some(socket)) => {
                write(&socket, piece).await.map(|()| Piece::default())
            }
            (PassageCall::Receive, Some(socket)) => read(&socket).await,
            (PassageCall::Close, Some(socket)) => {
                clients.borrow_mut().remove(&number);
                let _ = shutdown(&*socket, Shutdown::Both); // wakes the pending calls
                None
            }
        };
        (answer, Vec::new())
    }
}

impl ForwardedClients {
    async fn open(
        &self,
        clients: &Clients,
        number: u64,
        client: IpAddr,
        hello: Piece,
    ) -> Option<Piece> {
        if clients.borrow().len() >= CLIENTS_MAX {
            return None;
        }
        let (ours, theirs) = stream_pair().ok()?;
        let (ours, shared) = (Rc::new(ours), self.0.clone());
        tokio::task::spawn_local(
            async move { shared.try_serve(theirs, client, Port::Forwarded).await },
        );
        clients.borrow_mut().insert(number, ours.clone());
        write(&ours, hello).await?;
        read(&ours).await
    }
}

/// A socket pair. `TcpStream` is used only to read and write, which works on any stream socket.
pub(crate) fn stream_pair() -> std::io::Result<(TcpStream, TcpStream)> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let (one, other) = socketpair(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
    let adopt = |socket: OwnedFd| TcpStream::from_std(socket.into());
    Ok((adopt(one)?, adopt(other)?))
}

/// Reads the next chunk; `None` at EOF. An idle connection has no buffer.
async fn read(socket: &TcpStream) -> Option<Piece> {
    loop {
        socket.readable().await.ok()?;
        let mut bytes = Vec::with_capacity(PIECE_BYTES_MAX);
        match socket.try_read_buf(&mut bytes) {
            Err(error) if error.kind() == WouldBlock => {}
            Ok(0) | Err(_) => return None,
            Ok(_) => return Some(Piece(bytes)),
        }
    }
}

async fn write(socket: &TcpStream, Piece(bytes): Piece) -> Option<()> {
    let mut rest = bytes.as_slice();
    while !rest.is_empty() {
        timeout(WRITE_TIMEOUT, socket.writable()).await.ok()?.ok()?;
        match socket.try_write(rest) {
            Err(error) if error.kind() == WouldBlock => {}
            written => rest = rest.get(written.ok()?..)?,
        }
    }
    Some(())
}
