//! The simulated bus. It connects services by name over real socket pairs, and checks no manifests.

use crate::node::Node;
use crate::process::Process;
use crate::world::world;
use protocol::bus::{
    Accept, BusError, Connect, ConnectAnswer, ConnectCall, Door, Origin, REMOTE_TIMEOUT_MS,
    RESTART_TIMEOUT_MS,
};
use protocol::health::Sealing;
use protocol::{Channel, Conversation, wire};
use runtime::Serve;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How often the bus checks whether a restarting service is back.
const RESTART_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Answers the bus channel of `process`.
pub(crate) fn serve(process: &Rc<Process>, channel: Channel) {
    let socket = channel.into_socket();
    process.attach(duplicate(&socket));
    let accept = Accept {
        client: process.name.into(),
        conversation: Connect::NAME.into(),
        origin: Origin::Here,
    };
    let bus = Rc::new(BusOf(process.clone()));
    tokio::task::spawn_local(runtime::serve_accepted::<Connect, _>(socket, accept, bus));
}

/// Connects `client` to a service of the same node. The connection ends when `process` dies.
pub async fn connect(
    node: &'static Node,
    client: &str,
    process: Option<&Process>,
    service: &str,
    conversation: &str,
) -> Result<OwnedFd, BusError> {
    let server = wait_for_service(node, service).await?;
    let (client_end, server_end) = Channel::pair().expect("a socket pair");
    let server_end = Rc::new(server_end.into_socket());
    if let Some(process) = process {
        process.attach(server_end.clone());
    }
    hand_over(&server, server_end, client, conversation, Origin::Here).await?;
    Ok(client_end.into_socket())
}

/// Connects `client` to a service of another node. Returns a byte stream.
pub async fn connect_across(
    (from, client): (&'static Node, &str),
    (to, service): (&'static Node, &str),
    conversation: &str,
) -> Result<OwnedFd, BusError> {
    let network = &world().network;
    let connected = async {
        network.handshake(from, to).await;
        if !to.is_up() {
            return Err(BusError::Unreachable("connection refused".into()));
        }
        let (name, key) = (from.name.clone(), from.key);
        let origin = match world().knowledge.trusts(to, from) {
            true => Origin::Member { name, key },
            false if conversation == protocol::cluster::Admission::NAME => Origin::Stranger { key },
            false => return Err(BusError::UnknownToPeer),
        };
        let server = wait_for_service(to, service).await?;
        let ((client_end, near), (server_end, far)) = (stream_pair(), stream_pair());
        hand_over(
            &server,
            Rc::new(server_end.into()),
            client,
            conversation,
            origin,
        )
        .await?;
        network.carry((from, near), (to, far), conversation);
        Ok(client_end.into())
    };
    let connected = timeout(Duration::from_millis(REMOTE_TIMEOUT_MS), connected).await;
    connected.unwrap_or_else(|_| Err(BusError::Unreachable("timed out".into())))
}

/// A pair of non-blocking byte streams.
pub(crate) fn stream_pair() -> (UnixStream, UnixStream) {
    let (one, other) = UnixStream::pair().expect("a socket pair");
    for end in [&one, &other] {
        end.set_nonblocking(true).expect("a non-blocking socket");
    }
    (one, other)
}

fn duplicate(socket: &OwnedFd) -> Rc<OwnedFd> {
    Rc::new(socket.try_clone().expect("duplicating a socket"))
}

async fn wait_for_service(node: &Node, service: &str) -> Result<Rc<Process>, BusError> {
    let limit = Duration::from_millis(RESTART_TIMEOUT_MS);
    if !node.is_installed(service) {
        sleep(limit).await;
        return Err(BusError::Unavailable);
    }
    let running = async {
        while node.is_up() {
            match node.process(service) {
                Some(process) => return Some(process),
                None => sleep(RESTART_POLL_INTERVAL).await,
            }
        }
        None
    };
    timeout(limit, running)
        .await
        .ok()
        .flatten()
        .ok_or(BusError::Unavailable)
}

/// Sends the server's end of a connection through its door.
async fn hand_over(
    server: &Process,
    socket: Rc<OwnedFd>,
    client: &str,
    conversation: &str,
    origin: Origin,
) -> Result<(), BusError> {
    let (client, conversation) = (client.into(), conversation.into());
    let accept = wire::encode::<Door>(&Accept {
        client,
        conversation,
        origin,
    });
    server.attach(socket.clone());
    let sent = server
        .door
        .send(&accept.expect("a short message"), &[socket.as_fd()])
        .await;
    sent.map_err(|_| BusError::Unavailable)
}

/// The bus as one process sees it.
struct BusOf(Rc<Process>);

impl BusOf {
    async fn open(&self, call: ConnectCall) -> Result<(ConnectAnswer, OwnedFd), BusError> {
        let (process, own) = (&*self.0, self.0.node);
        let (name, service, conversation) = match call {
            ConnectCall::Open {
                service,
                conversation,
            } => (own.name.clone(), service, conversation),
            ConnectCall::OpenOn {
                node,
                service,
                conversation,
            } => (node, service, conversation),
            _ => return Err(BusError::Denied),
        };
        if name == own.name {
            let socket = connect(own, process.name, Some(process), &service, &conversation).await?;
            return Ok((ConnectAnswer::Opened, socket));
        }
        let is_target = |node: &&Node| node.name == name && world().knowledge.trusts(own, node);
        let target = world()
            .nodes()
            .into_iter()
            .find(is_target)
            .ok_or(BusError::NoSuchNode)?;
        let socket = connect_across((own, process.name), (target, &service), &conversation).await?;
        process.attach(duplicate(&socket));
        Ok((ConnectAnswer::OpenedAcross(Sealing::Kernel), socket))
    }
}

impl Serve<Connect> for BusOf {
    type Session = ();

    fn connected(&self, _: Accept) {}

    async fn answer(
        &self,
        (): &(),
        call: ConnectCall,
        _: Vec<OwnedFd>,
    ) -> (Result<ConnectAnswer, BusError>, Vec<OwnedFd>) {
        match self.open(call).await {
            Ok((answer, socket)) => (Ok(answer), vec![socket]),
            Err(error) => (Err(error), Vec::new()),
        }
    }
}
