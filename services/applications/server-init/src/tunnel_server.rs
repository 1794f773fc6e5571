//! The server side of the tunnels, on the node that runs a replicated application.

use crate::datagrams::Flow;
use crate::network::Network;
use crate::routes::Target;
use crate::tunnel_socket::Socket;
use protocol::bus::Accept;
use protocol::tunnel::{Client, Tunnel, TunnelAnswer, TunnelCall};
use runtime::Serve;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use tokio::sync::{OwnedSemaphorePermit, watch};

/// The streams of one connection from another node.
#[derive(Default)]
pub(crate) struct Streams {
    open: RefCell<BTreeMap<u64, Rc<Stream>>>,
    count: Cell<u64>,
}

struct Stream {
    socket: Socket,
    is_closed: watch::Sender<bool>,
    /// Counts the stream towards the limit on clients.
    _slot: Option<OwnedSemaphorePermit>,
}

impl Serve<Tunnel> for Network {
    type Session = Streams;

    fn connected(&self, _: Accept) -> Streams {
        Streams::default()
    }

    async fn answer(
        &self,
        streams: &Streams,
        call: TunnelCall,
        _: Vec<OwnedFd>,
    ) -> (TunnelAnswer, Vec<OwnedFd>) {
        (
            streams
                .answer(self, call)
                .await
                .unwrap_or(TunnelAnswer::Failed),
            Vec::new(),
        )
    }

    fn disconnected(&self, streams: &Streams) {
        streams
            .open
            .take()
            .values()
            .for_each(|stream| stream.close());
    }
}

impl Streams {
    async fn answer(&self, network: &Network, call: TunnelCall) -> io::Result<TunnelAnswer> {
        // During a move, the caller may be ahead of this node or behind it, and retries. Forwarding
        // its stream could form a loop.
        if network.proxy.is_some() {
            return Ok(TunnelAnswer::Failed);
        }
        let find = |number| {
            self.open
                .borrow()
                .get(&number)
                .cloned()
                .ok_or(io::ErrorKind::NotFound)
        };
        let open_tcp = async |client, container, port| {
            let target = Target { container, port };
            let connect = async || {
                let socket = network.connect_to_program(client, &target).await?;
                socket.set_nodelay(true).map(|()| Socket::Tcp(socket))
            };
            self.open(network, network.accepts(client, &target, false), connect)
                .await
        };
        let open_udp = async |client: SocketAddr, container, port| {
            let target = Target { container, port };
            let is_allowed = network.accepts(Client::At(client.ip()), &target, true);
            let connect = async || Flow::to_program(network, client, &target).map(Socket::Udp);
            self.open(network, is_allowed, connect).await
        };
        match call {
            TunnelCall::Open { client, port } => open_tcp(client, None, port).await,
            TunnelCall::OpenUdp { client, port } => open_udp(client, None, port).await,
            TunnelCall::OpenContainer {
                client,
                container,
                port,
            } => open_tcp(client, Some(container), port).await,
            TunnelCall::OpenContainerUdp {
                client,
                container,
                port,
            } => open_udp(client, Some(container), port).await,
            TunnelCall::Read(number) => find(number)?
                .while_open(Socket::read)
                .await
                .map(TunnelAnswer::Bytes),
            TunnelCall::Write(number, bytes) => find(number)?
                .while_open(async |socket| socket.write(&bytes).await)
                .await
                .map(|()| TunnelAnswer::Done),
            TunnelCall::Close(number) => {
                self.open
                    .borrow_mut()
                    .remove(&number)
                    .iter()
                    .for_each(|stream| stream.close());
                Ok(TunnelAnswer::Done)
            }
        }
    }

    async fn open(
        &self,
        network: &Network,
        is_allowed: bool,
        connect: impl AsyncFnOnce() -> io::Result<Socket>,
    ) -> io::Result<TunnelAnswer> {
        if !is_allowed {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let _slot = network.take_slot().await;
        let stream = Stream {
            socket: connect().await?,
            is_closed: watch::Sender::new(false),
            _slot,
        };
        self.count.update(|count| count + 1);
        self.open
            .borrow_mut()
            .insert(self.count.get(), Rc::new(stream));
        Ok(TunnelAnswer::Opened(self.count.get()))
    }
}

impl Stream {
    fn close(&self) {
        self.is_closed.send_replace(true);
    }

    async fn while_open<T>(
        &self,
        work: impl AsyncFnOnce(&Socket) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut is_closed = self.is_closed.subscribe();
        tokio::select! {
            biased;
            result = work(&self.socket) => result,
            _ = is_closed.wait_for(|is_closed| *is_closed) => Err(io::ErrorKind::ConnectionAborted.into()),
        }
    }
}
