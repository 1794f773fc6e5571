//! A proxy for a replicated application that runs on another node. Each client gets a local socket,
//! as it would from the program, and its data is sent through a tunnel.

use crate::POLL_INTERVAL;
use crate::datagrams::Flow;
use crate::network::Network;
use crate::routes::Target;
use crate::tunnel_socket::Socket;
use protocol::Conversation;
use protocol::tunnel::{Client, Tunnel, TunnelAnswer, TunnelCall};
use runtime::{AsyncChannel, Bus, CALLS_MAX};
use std::cell::Cell;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, watch};
use tokio::time::{sleep, timeout};

/// How long a client waits for the application, which covers a failover.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(40);

/// A connection carries a limited number of concurrent calls, and each stream can have three in
/// progress: a read, a write and a close.
const STREAMS_PER_LINK_MAX: usize = CALLS_MAX / 3;

/// The proxy exits after this time without a client, or after a shorter `--idle`.
const IDLE_TIMEOUT_S: u64 = 60;

pub(crate) struct Proxy {
    pub(crate) bus: Bus,
    pub(crate) service: String,
    /// The node that runs the application; empty while there is none.
    pub(crate) node: watch::Sender<String>,
    links: Mutex<Vec<Rc<Link>>>,
    has_new_client: Cell<bool>,
}

/// A connection to the application's init. Each stream holds a reference.
struct Link {
    node: String,
    client: runtime::Client<Tunnel>,
    channel: AsyncChannel,
}

/// An open stream, which is closed on drop.
struct Stream {
    link: Rc<Link>,
    number: u64,
    node: watch::Receiver<String>,
}

impl Proxy {
    pub(crate) fn new(bus: Bus, service: String, node: String) -> Self {
        Self {
            bus,
            service,
            node: watch::Sender::new(node),
            links: Mutex::default(),
            has_new_client: Cell::new(false),
        }
    }

    /// Returns when this process should exit. Its supervisor starts it again for the next client.
    pub(crate) async fn wait_idle(&self, network: &Network, idle_s: u64) {
        let seconds = match idle_s {
            1..IDLE_TIMEOUT_S => idle_s,
            _ => IDLE_TIMEOUT_S,
        };
        // Each stream follows `node`, from its first attempt to connect.
        let is_busy = || self.has_new_client.take() || self.node.receiver_count() > 0;
        network
            .wait_idle(Duration::from_secs(seconds), is_busy)
            .await;
    }

    /// Updates the node on which the application runs.
    pub(crate) fn set_node(&self, node: String) {
        self.node.send_replace(node);
    }

    pub(crate) async fn connect(&self, client: Client, target: &Target) -> io::Result<TcpStream> {
        let Target { container, port } = target.clone();
        let call = match container {
            Some(container) => TunnelCall::OpenContainer {
                client,
                container,
                port,
            },
            None => TunnelCall::Open { client, port },
        };
        let (ours, theirs) = socket_pair().await?;
        let stream = timeout(CONNECT_TIMEOUT, self.open(call)).await?;
        tokio::task::spawn_local(async move { stream.forward_stream(&Socket::Tcp(ours)).await });
        Ok(theirs)
    }

    /// Forwards the packets of one client to whichever node runs the application. It never returns.
    pub(crate) async fn forward_packets(&self, client: SocketAddr, target: Target, flow: Flow) {
        let Target { container, port } = target;
        let call = match container {
            Some(container) => TunnelCall::OpenContainerUdp {
                client,
                container,
                port,
            },
            None => TunnelCall::OpenUdp { client, port },
        };
        let socket = Socket::Udp(flow);
        loop {
            self.open(call.clone()).await.forward_stream(&socket).await;
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Retries until the application accepts the stream.
    async fn open(&self, call: TunnelCall) -> Stream {
        self.has_new_client.set(true);
        let mut node = self.node.subscribe();
        loop {
            let name = node.borrow_and_update().clone();
            tokio::select! {
                (link, number) = self.open_on(&name, &call), if !name.is_empty() => return Stream { link, number, node },
                _ = node.changed() => {}
            }
        }
    }

    async fn open_on(&self, node: &str, call: &TunnelCall) -> (Rc<Link>, u64) {
        loop {
            if let Some(link) = self.link(node).await
                && let Ok(TunnelAnswer::Opened(stream)) = link.call(call.clone()).await
            {
                return (link, stream);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// A connection to `node` with room for another stream.
    async fn link(&self, node: &str) -> Option<Rc<Link>> {
        let mut links = self.links.lock().await;
        links.retain(|link| {
            link.node == node && !link.client.ended() && !link.client.needs_replacement()
        });
        if let Some(link) = links
            .iter()
            .find(|link| Rc::strong_count(link) <= STREAMS_PER_LINK_MAX)
        {
            return Some(link.clone());
        }
        let channel = self
            .bus
            .open_on(&self.service, Tunnel::NAME, node)
            .await
            .ok()?;
        let client = runtime::Client::over(channel.clone());
        links.push(Rc::new(Link {
            node: node.into(),
            client,
            channel,
        }));
        links.last().cloned()
    }
}

impl Stream {
    async fn forward_stream(mut self, socket: &Socket) {
        // Hang up once another node runs the application, because the old node may never respond.
        // Until then, the old node can finish its responses.
        let has_moved = self
            .node
            .wait_for(|node| !node.is_empty() && *node != self.link.node);
        tokio::select! {
            _ = self.link.forward_stream(self.number, socket) => {}
            _ = has_moved => self.link.channel.hang_up(),
        }
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        let (link, number) = (self.link.clone(), self.number);
        tokio::task::spawn_local(async move { link.call(TunnelCall::Close(number)).await });
    }
}

impl Link {
    async fn call(&self, call: TunnelCall) -> io::Result<TunnelAnswer> {
        match self.client.call(&call, &[]).await {
            Ok((TunnelAnswer::Failed, _)) | Err(_) => Err(io::ErrorKind::ConnectionReset.into()),
            Ok((answer, _)) => Ok(answer),
        }
    }

    /// Returns when both directions have ended, or one has failed.
    async fn forward_stream(&self, stream: u64, socket: &Socket) -> io::Result<()> {
        let requests = async {
            loop {
                let bytes = socket.read().await?;
                let is_last = bytes.is_empty();
                // An application that stops reading may still send its response.
                if self.call(TunnelCall::Write(stream, bytes)).await.is_err() || is_last {
                    return Ok::<_, io::Error>(());
                }
            }
        };
        let responses = async {
            while let TunnelAnswer::Bytes(bytes) = self.call(TunnelCall::Read(stream)).await? {
                socket.write(&bytes).await?;
                if bytes.is_empty() {
                    break;
                }
            }
            Ok(())
        };
        tokio::try_join!(requests, responses).map(drop)
    }
}

/// Two connected TCP sockets. No program runs in this network namespace, so nobody else connects.
async fn socket_pair() -> io::Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let theirs = TcpStream::connect(listener.local_addr()?).await?;
    let (ours, _) = listener.accept().await?;
    ours.set_nodelay(true).map(|()| (ours, theirs))
}
