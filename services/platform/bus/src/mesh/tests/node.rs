//! A node for tests: a bus with connections to other nodes, a simulated membership service, and the
//! relay if the kernel has no TLS.

use crate::mesh::session::Session;
use crate::mesh::{Identity, MeshError};
use crate::sockets;
use crate::tests::{TestBus, accept_client, answer};
use protocol::Channel;
use protocol::bus::{Accept, BusError, Connect, ConnectCall, SupplyCall};
use protocol::channel::ReceiveBuffer;
use protocol::cluster::{ClusterId, GossipKey, NodeEntry, NodeKey, NodeStatus, Roster};
use protocol::membership::{Membership, MembershipAnswer, MembershipCall};
use protocol::mesh::OpenRemote;
use protocol::start::{Start, StartupGrants, SupervisorMessage};
use protocol::tls::SessionKeys;
use protocol::wire::Numbered;
use runtime::Given;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::net::{RecvFlags, SendFlags};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

pub(super) struct Node {
    test_bus: TestBus,
    pub(super) key: NodeKey,
    seed: [u8; 32],
    pub(super) name: String,
    /// The mesh address of its bus.
    pub(super) mesh: String,
    /// The response of its membership service to requests for the roster.
    answer: Arc<Mutex<MembershipAnswer>>,
    /// The version of the roster that the bus had at its last request.
    roster_version: Arc<AtomicU64>,
    /// The streams that the bus has sent to its membership service.
    pub(super) joins: Receiver<OwnedFd>,
    relay: Option<Channel>,
    pub(super) metadata: BTreeMap<String, Channel>,
}

impl Node {
    pub(super) fn start(name: &str, seed: u8) -> Self {
        Self::start_with(name, seed, &[])
    }

    /// Starts a node with additional services. `extra` has their manifests' names and contents.
    pub(super) fn start_with(name: &str, seed: u8, extra: &[(&str, &str)]) -> Self {
        let seed = [seed; 32];
        let mut test_bus = TestBus::start_meshed(seed, extra);
        let answer = Arc::new(Mutex::new(MembershipAnswer::Roster(None)));
        let (addresses, address) = channel();
        let (streams, joins) = channel();
        let (_, connection) = accept_client(&test_bus.membership);
        let roster_version = Arc::new(AtomicU64::new(0));
        let (shared_answer, version) = (answer.clone(), roster_version.clone());
        std::thread::spawn(move || {
            membership(&connection, &shared_answer, &version, &addresses, &streams)
        });
        let metadata = test_bus.pack("metadata");
        let mut node = Self {
            key: Identity::from_seed(&seed).unwrap().key(),
            test_bus,
            seed,
            name: name.into(),
            mesh: address.recv().unwrap(),
            answer,
            roster_version,
            joins,
            relay: None,
            metadata,
        };
        node.start_relay();
        node
    }

    /// Runs the relay in a thread. Any previous relay sees its supervisor hang up and exits.
    pub(super) fn start_relay(&mut self) {
        let door = self.test_bus.pack("relay").remove("door").unwrap();
        let (ours, theirs) = Channel::pair().unwrap();
        let packed = StartupGrants {
            service: "relay".into(),
            grants: vec!["door".into()],
            settings: vec![],
        };
        ours.send_message::<Start>(
            &SupervisorMessage::Packed(packed),
            &[door.as_fd()],
            SendFlags::empty(),
        )
        .unwrap();
        drop(door);
        std::thread::spawn(move || relay::run(Given::over(theirs).unwrap()));
        self.relay = Some(ours);
    }

    /// Ends the relay abruptly, like a crash.
    pub(super) fn kill_relay(&mut self) {
        self.relay = None;
    }

    pub(super) fn restart_metadata(&mut self) {
        self.metadata = self.test_bus.pack("metadata");
    }

    /// The descriptors for a service that starts now.
    pub(super) fn pack(&mut self, service: &str) -> BTreeMap<String, Channel> {
        self.test_bus.pack(service)
    }

    /// Makes a call as the orchestrator.
    pub(super) fn supply(&mut self, call: SupplyCall) {
        self.test_bus.supply(call).0.unwrap();
    }

    /// A service's own channel to the bus.
    pub(super) fn bus_of(&mut self, service: &str) -> Channel {
        self.test_bus.pack(service).remove("bus").unwrap()
    }

    pub(super) fn entry(&self) -> NodeEntry {
        NodeEntry {
            key: self.key,
            gossip_key: GossipKey([0; 32]),
            name: self.name.clone(),
            zone: "z".into(),
            capacity_bytes: 0,
            mesh: self.mesh.clone(),
            gossip: String::new(),
            standing: NodeStatus::Member,
        }
    }

    /// Its entry without an address, as if it were behind NAT.
    pub(super) fn unreachable_entry(&self) -> NodeEntry {
        NodeEntry {
            mesh: String::new(),
            ..self.entry()
        }
    }

    /// Sets the response of its membership service. The bus requests it about every second.
    pub(super) fn set_answer(&self, answer: MembershipAnswer) {
        *self.answer.lock().unwrap() = answer;
    }

    /// Waits until the bus has applied this version of the roster.
    pub(super) fn wait_for_roster(&self, version: u64) {
        let limit = Instant::now() + super::TIMEOUT;
        while self.roster_version.load(Ordering::Relaxed) < version {
            assert!(Instant::now() < limit, "roster {version} is not applied");
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    pub(super) fn ask_on(&self, node: &str, service: &str, conversation: &str) {
        ask_on(&self.metadata["bus"], node, service, conversation);
    }

    /// Opens a stream to a service on another node, as metadata of this node.
    pub(super) fn open_on(
        &self,
        node: &str,
        service: &str,
        conversation: &str,
    ) -> Result<UnixStream, BusError> {
        self.ask_on(node, service, conversation);
        answer(&self.metadata["bus"]).map(blocking)
    }

    /// Like `open_on`, but retries until the other node is known and responds.
    pub(super) fn open_with_retry(&self, node: &str) -> UnixStream {
        let limit = Instant::now() + Duration::from_secs(60);
        loop {
            match self.open_on(node, "metadata", "peers") {
                Ok(stream) => return stream,
                Err(error) if Instant::now() > limit => panic!("{node}: {error}"),
                Err(_) => std::thread::sleep(Duration::from_millis(50)),
            }
        }
    }

    /// Accepts a client of this node's metadata service.
    pub(super) fn accept_client(&self) -> (Accept, UnixStream) {
        let (accept, socket) = accept_client(&self.metadata["door"]);
        (accept, blocking(socket))
    }

    /// Sends a request to another bus, as this node.
    pub(super) fn request(&self, mesh: &str, key: NodeKey, open: [&str; 3]) -> RequestResult {
        request_as(self.seed, mesh, key, open)
    }
}

pub(super) type RequestResult = Result<Result<(OwnedFd, SessionKeys), BusError>, MeshError>;

/// Sends a request to another bus with any key, like a modified bus.
pub(super) fn request_as(
    seed: [u8; 32],
    mesh: &str,
    key: NodeKey,
    open: [&str; 3],
) -> RequestResult {
    let identity = Identity::from_seed(&seed).unwrap();
    let address: SocketAddr = mesh.parse().unwrap();
    let socket = sockets::dial(address).unwrap();
    while !sockets::is_connected(socket.as_fd()).unwrap() {}
    let mut session = Session::new(socket, identity.dial(key)?);
    let [client, service, conversation] = open.map(str::to_owned);
    session.send(&OpenRemote {
        client,
        service,
        conversation,
    })?;
    loop {
        if let Some(answer) = session.receive::<Result<(), BusError>>()? {
            return match answer {
                Ok(()) => session.into_keys().map(Ok),
                Err(refused) => Ok(Err(refused)),
            };
        }
        let poll_flags = session.poll_flags();
        let mut set = [PollFd::from_borrowed_fd(session.as_fd(), poll_flags)];
        poll(&mut set, None).unwrap();
        assert!(!set[0].revents().contains(PollFlags::NVAL));
    }
}

pub(super) fn ask_on(bus: &Channel, node: &str, service: &str, conversation: &str) {
    let body = ConnectCall::OpenOn {
        node: node.into(),
        service: service.into(),
        conversation: conversation.into(),
    };
    bus.send_message::<Connect>(&Numbered { id: 7, body }, &[], SendFlags::empty())
        .unwrap();
}

pub(super) fn blocking(socket: Channel) -> UnixStream {
    let stream = UnixStream::from(socket.into_socket());
    stream.set_nonblocking(false).unwrap();
    stream
}

/// A roster in which all of these nodes are members.
pub(super) fn roster(version: u64, nodes: Vec<NodeEntry>) -> MembershipAnswer {
    MembershipAnswer::Roster(Some(Roster {
        cluster: ClusterId([1; 16]),
        version,
        nodes,
    }))
}

/// Two nodes that know each other.
pub(super) fn two_nodes() -> (Node, Node) {
    let (a, b) = (Node::start("a", 1), Node::start("b", 2));
    for node in [&a, &b] {
        node.set_answer(roster(1, vec![a.entry(), b.entry()]));
    }
    (a, b)
}

/// Answers the bus until it hangs up.
fn membership(
    connection: &Channel,
    shared_answer: &Mutex<MembershipAnswer>,
    roster_version: &AtomicU64,
    addresses: &Sender<String>,
    streams: &Sender<OwnedFd>,
) {
    let mut buffer = ReceiveBuffer::new();
    loop {
        let call = connection.receive_message::<Membership, Numbered<MembershipCall>>(
            &mut buffer,
            RecvFlags::empty(),
        );
        let Ok(Some((Numbered { id, body }, descriptors))) = call else {
            return;
        };
        if let MembershipCall::Roster { newer_than } = &body {
            roster_version.store(*newer_than, Ordering::Relaxed);
        }
        let body = match body {
            MembershipCall::Use { mesh, .. } => {
                let _ = addresses.send(mesh);
                MembershipAnswer::Using
            }
            MembershipCall::Join => {
                descriptors
                    .into_iter()
                    .for_each(|one| drop(streams.send(one)));
                MembershipAnswer::Using
            }
            MembershipCall::Roster { newer_than } => match shared_answer.lock().unwrap().clone() {
                MembershipAnswer::Roster(roster) => {
                    MembershipAnswer::Roster(roster.filter(|roster| roster.version > newer_than))
                }
                other => other,
            },
            _ => MembershipAnswer::Refused,
        };
        let answer = Numbered { id, body };
        let _ = connection.send_message::<Membership>(&answer, &[], SendFlags::empty());
    }
}
