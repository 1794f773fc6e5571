//! Tests of the bus from outside. The tests act as init, as an orchestrator that starts services,
//! and as services, some of which misbehave.
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a panic is how a test fails"
)]

mod udp;

use crate::Settings;
use crate::broker::Broker;
use crate::mesh::{Identity, TlsBackend};
use crate::remote_nodes::RemoteNodes;
use crate::sockets::Sockets;
use manifests::{Destination, Destinations, Outside};
use protocol::Channel;
use protocol::bus::{
    Accept, BusError, CONNECTIONS_MAX, Connect, ConnectAnswer, ConnectCall, Door, Supply,
    SupplyAnswer, SupplyCall,
};
use protocol::channel::ReceiveBuffer;
use protocol::membership::{Membership, MembershipCall};
use protocol::resolver::{Names, Resolve};
use protocol::start::{Start, StartupGrants, SupervisorMessage};
use protocol::wire::{Conversation, Numbered};
use runtime::Given;
use rustix::event::{PollFd, PollFlags};
use rustix::net::{RecvFlags, SendFlags};
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::thread::JoinHandle;

pub(crate) const ANY_PORT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// A running bus, with the channel ends that init and the orchestrator would hold.
pub(crate) struct TestBus {
    init: Channel,
    supply: Channel,
    pub(crate) membership: Channel,
    ssh: Channel,
    thread: Option<JoinHandle<()>>,
    _directory: tempfile::TempDir,
    buffer: ReceiveBuffer,
}

impl TestBus {
    fn start() -> Self {
        Self::start_with("")
    }

    /// Starts a bus with these webhooks and name servers: `NAME=IP:PORT`, separated by spaces.
    fn start_with(webhooks: &str) -> Self {
        Self::start_as(webhooks, None, &[])
    }

    /// Starts a bus with the mesh enabled and a node key from this seed. `extra` has the manifest
    /// names and contents of additional services.
    pub(crate) fn start_meshed(seed: [u8; 32], extra: &[(&str, &str)]) -> Self {
        Self::start_as("", Some(seed), extra)
    }

    fn start_as(webhooks: &str, seed: Option<[u8; 32]>, extra: &[(&str, &str)]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut destinations = Destinations::default();
        for (name, at) in webhooks.split(' ').filter_map(|one| one.split_once('=')) {
            for kind in [Outside::Webhook, Outside::Nameserver] {
                destinations.add(kind, name, Destination::parse(at).unwrap());
            }
        }
        let nameserver = Destination::parse("127.0.0.1:53").unwrap();
        destinations.add(Outside::Nameserver, "1", nameserver);
        let settings = Settings {
            s3: ANY_PORT,
            gossip: ANY_PORT,
            mesh: seed.map(|_| ANY_PORT),
            listeners: [("ssh".into(), ANY_PORT)].into(),
            destinations,
        };
        let path = directory.path().to_str().unwrap();
        let sockets = Sockets::open(settings, path, BTreeMap::new()).unwrap();
        let policy = manifests::testing::policy(extra).unwrap();
        let (init, theirs) = Channel::pair().unwrap();
        let (supply, bus_supply) = Channel::pair().unwrap();
        let (membership, bus_membership) = Channel::pair().unwrap();
        let (ssh, bus_ssh) = Channel::pair().unwrap();
        let clients = vec![("debug-ssh", bus_ssh)];
        let doors = [
            ("init", Channel::pair().unwrap().0),
            ("orchestrator", Channel::pair().unwrap().0),
        ];
        let packed = StartupGrants {
            service: "bus".into(),
            grants: vec![],
            settings: vec![],
        };
        init.send_message::<Start>(&SupervisorMessage::Packed(packed), &[], SendFlags::empty())
            .unwrap();
        let thread = std::thread::spawn(move || {
            let supervisor = Given::over(theirs).unwrap().finish().unwrap();
            let [first, second] = doors;
            let doors = vec![first, second, ("membership", bus_membership)];
            let remote_nodes = seed.map(|seed| {
                let identity = Identity::from_seed(&seed).unwrap();
                RemoteNodes::new(
                    identity,
                    TlsBackend::detect(),
                    sockets.mesh_address().parse().unwrap(),
                )
            });
            Broker::new(policy, sockets, doors, bus_supply, clients, remote_nodes)
                .serve(&supervisor, &[])
                .unwrap();
        });
        Self {
            init,
            supply,
            membership,
            ssh,
            thread: Some(thread),
            _directory: directory,
            buffer: ReceiveBuffer::new(),
        }
    }

    pub(crate) fn supply(
        &mut self,
        call: SupplyCall,
    ) -> (Result<SupplyAnswer, BusError>, Vec<OwnedFd>) {
        self.supply
            .send_message::<Supply>(&Numbered { id: 1, body: call }, &[], SendFlags::empty())
            .unwrap();
        let answer = self
            .supply
            .receive_message::<Supply, Numbered<_>>(&mut self.buffer, RecvFlags::empty());
        let (Numbered { body, .. }, descriptors) = answer.unwrap().unwrap();
        (body, descriptors)
    }

    /// The descriptors that the orchestrator would give to the service.
    pub(crate) fn pack(&mut self, service: &str) -> BTreeMap<String, Channel> {
        match self.supply(SupplyCall::Pack {
            service: service.into(),
        }) {
            (Ok(SupplyAnswer::Packed(names)), descriptors) => {
                assert_eq!(names.len(), descriptors.len());
                names
                    .into_iter()
                    .zip(descriptors.into_iter().map(Channel::from))
                    .collect()
            }
            (other, _) => panic!("{service} was not packed: {other:?}"),
        }
    }
}

impl Drop for TestBus {
    fn drop(&mut self) {
        let _ = self
            .init
            .send_message::<Start>(&SupervisorMessage::Stop, &[], SendFlags::empty());
        let ended = self.thread.take().map(JoinHandle::join);
        assert!(std::thread::panicking() || matches!(ended, Some(Ok(()))));
    }
}

pub(crate) fn ask(bus: &Channel, service: &str, conversation: &str) {
    let body = ConnectCall::Open {
        service: service.into(),
        conversation: conversation.into(),
    };
    bus.send_message::<Connect>(&Numbered { id: 7, body }, &[], SendFlags::empty())
        .unwrap();
}

pub(crate) fn answer(bus: &Channel) -> Result<Channel, BusError> {
    full_answer(bus).map(|(_, end)| end)
}

pub(crate) fn full_answer(bus: &Channel) -> Result<(ConnectAnswer, Channel), BusError> {
    let mut buffer = ReceiveBuffer::new();
    let answer = bus.receive_message::<Connect, Numbered<<Connect as Conversation>::Answer>>(
        &mut buffer,
        RecvFlags::empty(),
    );
    let (Numbered { id, body }, mut descriptors) = answer.unwrap().unwrap();
    assert_eq!(id, 7);
    body.map(|how| (how, descriptors.pop().unwrap().into()))
}

pub(crate) fn open(bus: &Channel, service: &str, conversation: &str) -> Result<Channel, BusError> {
    ask(bus, service, conversation);
    answer(bus)
}

pub(crate) fn accept_client(door: &Channel) -> (Accept, Channel) {
    let mut buffer = ReceiveBuffer::new();
    let accept = door
        .receive_message::<Door, Accept>(&mut buffer, RecvFlags::empty())
        .unwrap();
    let (accept, mut descriptors) = accept.unwrap();
    (accept, descriptors.pop().unwrap().into())
}

pub(crate) fn received(channel: &Channel) -> Option<Vec<u8>> {
    let mut buffer = ReceiveBuffer::new();
    channel
        .receive(&mut buffer, RecvFlags::empty())
        .unwrap()
        .map(|packet| packet.bytes)
}

#[test]
fn connected_services_communicate_without_the_bus() {
    let mut test_bus = TestBus::start();
    let (front, meta) = (test_bus.pack("s3-frontend"), test_bus.pack("metadata"));
    assert_eq!(front.keys().collect::<Vec<_>>(), ["bus", "door", "s3"]);
    assert_eq!(meta.keys().collect::<Vec<_>>(), ["bus", "door"]);
    let client = open(&front["bus"], "metadata", "objects").unwrap();
    let (accept, server) = accept_client(&meta["door"]);
    assert_eq!(
        (accept.client.as_str(), accept.conversation.as_str()),
        ("s3-frontend", "objects")
    );
    client.send(b"question", &[], SendFlags::empty()).unwrap();
    assert_eq!(received(&server).unwrap(), b"question");
    server.send(b"answer", &[], SendFlags::empty()).unwrap();
    assert_eq!(received(&client).unwrap(), b"answer");
    drop(client);
    assert_eq!(
        received(&server),
        None,
        "the bus's duplicate does not keep a closed connection open"
    );
}

#[test]
fn calls_outside_the_manifests_are_denied() {
    let mut test_bus = TestBus::start();
    let (front, clock) = (test_bus.pack("s3-frontend"), test_bus.pack("clock"));
    let _meta = test_bus.pack("metadata");
    for (service, conversation, expected) in [
        ("orchestrator", "inspect", BusError::Denied),
        ("init", "inspect", BusError::Denied),
        ("membership", "members", BusError::Denied),
        ("metadata", "blocks", BusError::Denied),
        ("s3-frontend", "metadata", BusError::Denied),
        ("bus", "supply", BusError::Denied),
        ("nobody", "metadata", BusError::Unknown),
    ] {
        assert_eq!(
            open(&front["bus"], service, conversation).unwrap_err(),
            expected,
            "{service} {conversation}"
        );
    }
    assert!(
        !clock.contains_key("bus"),
        "the clock has no bus channel, because it calls no service"
    );
    let (refused, descriptors) = test_bus.supply(SupplyCall::Pack {
        service: "nobody".into(),
    });
    assert_eq!((refused, descriptors.len()), (Err(BusError::Unknown), 0));
}

#[test]
fn clients_of_a_dead_server_see_a_hang_up_and_wait_for_it() {
    let mut test_bus = TestBus::start();
    let (front, meta) = (test_bus.pack("s3-frontend"), test_bus.pack("metadata"));
    let client = open(&front["bus"], "metadata", "objects").unwrap();
    drop(meta);
    assert_eq!(received(&client), None);
    ask(&front["bus"], "metadata", "objects");
    let meta = test_bus.pack("metadata");
    let again = answer(&front["bus"]).unwrap();
    let (accept, server) = accept_client(&meta["door"]);
    assert_eq!(accept.client, "s3-frontend");
    server.send(b"back", &[], SendFlags::empty()).unwrap();
    assert_eq!(received(&again).unwrap(), b"back");
}

#[test]
fn metadata_has_a_further_connection_for_each_node() {
    let mut test_bus = TestBus::start();
    let meta = test_bus.pack("metadata");
    let open_one = || open(&meta["bus"], "membership", "roster");
    let _held: Vec<Channel> = (0..CONNECTIONS_MAX + protocol::cluster::NODES_MAX)
        .map(|_| open_one().unwrap())
        .collect();
    assert_eq!(open_one().unwrap_err(), BusError::Quota);
}

#[test]
fn open_connections_of_a_client_are_limited() {
    let mut test_bus = TestBus::start();
    let (front, _meta) = (test_bus.pack("s3-frontend"), test_bus.pack("metadata"));
    let mut held: Vec<Channel> = (0..CONNECTIONS_MAX)
        .map(|_| open(&front["bus"], "metadata", "objects").unwrap())
        .collect();
    assert_eq!(
        open(&front["bus"], "metadata", "objects").unwrap_err(),
        BusError::Quota
    );
    held.truncate(CONNECTIONS_MAX / 2);
    // The bus notices closed ends in its loop, so the test retries until it has.
    while open(&front["bus"], "metadata", "objects").is_err() {}
}

#[test]
fn revoked_service_loses_every_connection_at_once() {
    let mut test_bus = TestBus::start();
    let (front, meta) = (test_bus.pack("s3-frontend"), test_bus.pack("metadata"));
    let client = open(&front["bus"], "metadata", "objects").unwrap();
    let (_, server) = accept_client(&meta["door"]);
    let (answer, _) = test_bus.supply(SupplyCall::Revoke {
        service: "s3-frontend".into(),
    });
    assert_eq!(answer, Ok(SupplyAnswer::Revoked(1)));
    assert_eq!((received(&client), received(&server)), (None, None));
}

#[test]
fn invalid_message_disconnects_only_the_sender() {
    let mut test_bus = TestBus::start();
    let (front, meta, console) = (
        test_bus.pack("s3-frontend"),
        test_bus.pack("metadata"),
        test_bus.pack("console"),
    );
    let client = open(&front["bus"], "metadata", "objects").unwrap();
    let other = open(&console["bus"], "metadata", "cluster").unwrap();
    front["bus"]
        .send(
            b"\x03\x01garbage that is no call at all",
            &[],
            SendFlags::empty(),
        )
        .unwrap();
    assert_eq!(received(&client), None);
    assert_eq!(received(&front["bus"]), None);
    let (_, _) = accept_client(&meta["door"]);
    let (_, server) = accept_client(&meta["door"]);
    server.send(b"still here", &[], SendFlags::empty()).unwrap();
    assert_eq!(received(&other).unwrap(), b"still here");
}

#[test]
fn bus_sends_the_udp_descriptor_to_membership() {
    let mut test_bus = TestBus::start();
    let (accept, connection) = accept_client(&test_bus.membership);
    assert_eq!(accept.client, "bus");
    let call = connection.receive_message::<Membership, Numbered<MembershipCall>>(
        &mut test_bus.buffer,
        RecvFlags::empty(),
    );
    let (Numbered { body, .. }, descriptors) = call.unwrap().unwrap();
    std::assert_matches!(body, MembershipCall::Use { address, mesh } if mesh.is_empty() && address.starts_with("127.0.0.1:"));
    assert_eq!(descriptors.len(), 1);
}

/// Makes one call as a daemon started by `init`, on the daemon's restricted channel.
fn ask_as_daemon(
    channel: &Channel,
    call: ConnectCall,
) -> (Result<ConnectAnswer, BusError>, Vec<OwnedFd>) {
    let call = Numbered { id: 3, body: call };
    channel
        .send_message::<Connect>(&call, &[], SendFlags::empty())
        .unwrap();
    let mut buffer = ReceiveBuffer::new();
    let answer = channel
        .receive_message::<Connect, Numbered<_>>(&mut buffer, RecvFlags::empty())
        .unwrap()
        .unwrap();
    (answer.0.body, answer.1)
}

#[test]
fn daemon_gets_only_the_listener_of_its_manifest() {
    let test_bus = TestBus::start();
    let listen =
        |name: &str| ask_as_daemon(&test_bus.ssh, ConnectCall::Listen { name: name.into() });
    let (answer, descriptors) = listen("ssh");
    assert_eq!(answer, Ok(ConnectAnswer::Opened));
    let listener = std::net::TcpListener::from(descriptors.into_iter().next().unwrap());
    std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    for name in ["s3", "control", "host-key", "bus", ""] {
        assert_eq!(listen(name).0, Err(BusError::Denied), "{name}");
    }
    let open = |service: &str, conversation: &str| {
        let (service, conversation) = (service.into(), conversation.into());
        ask_as_daemon(
            &test_bus.ssh,
            ConnectCall::Open {
                service,
                conversation,
            },
        )
        .0
    };
    assert_eq!(open("metadata", "metadata"), Err(BusError::Denied));
    assert_eq!(open("init", "inspect"), Err(BusError::Denied));
}

fn dial(bus: &Channel, kind: &str, name: &str) -> Result<OwnedFd, BusError> {
    let body = ConnectCall::Dial {
        kind: kind.into(),
        name: name.into(),
    };
    let (answer, descriptors) = ask_as_daemon(bus, body);
    answer.map(|_| descriptors.into_iter().next().unwrap())
}

/// Waits until the connection attempt is over, as the notifier does, and returns its result.
fn wait_connected(socket: OwnedFd) -> std::io::Result<TcpStream> {
    let mut set = [PollFd::new(&socket, PollFlags::OUT)];
    rustix::event::poll(&mut set, None).unwrap();
    let stream = TcpStream::from(socket);
    match stream.take_error().unwrap() {
        None => Ok(stream),
        Some(error) => Err(error),
    }
}

#[test]
fn services_can_dial_only_configured_addresses() {
    let outside = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = outside.local_addr().unwrap();
    let six = TcpListener::bind("[::1]:0").unwrap();
    let mut test_bus = TestBus::start_with(&format!(
        "orders={address} six={}",
        six.local_addr().unwrap()
    ));
    let (notifier, front) = (test_bus.pack("notifier"), test_bus.pack("s3-frontend"));
    let mut stream = wait_connected(dial(&notifier["bus"], "webhook", "orders").unwrap()).unwrap();
    let (mut server_end, _) = outside.accept().unwrap();
    stream.write_all(b"hello").unwrap();
    let mut received_bytes = [0; 5];
    server_end.read_exact(&mut received_bytes).unwrap();
    assert_eq!(&received_bytes, b"hello");
    wait_connected(dial(&notifier["bus"], "webhook", "six").unwrap()).unwrap();
    six.accept().unwrap();

    for (kind, name, expected) in [
        ("webhook", "others", BusError::Unknown),
        ("webhook", "", BusError::Unknown),
        ("webhook", &address.to_string(), BusError::Unknown),
        ("listener", "orders", BusError::Denied),
        ("", "orders", BusError::Denied),
        ("s3", "s3", BusError::Denied),
    ] {
        let refused = dial(&notifier["bus"], kind, name).unwrap_err();
        assert_eq!(refused, expected, "{kind} {name}");
    }
    for (service, conversation) in [("block-store", "blocks"), ("init", "inspect")] {
        let refused = open(&notifier["bus"], service, conversation).unwrap_err();
        assert_eq!(refused, BusError::Denied, "{service}");
    }
    let refused = dial(&front["bus"], "webhook", "orders").unwrap_err();
    assert_eq!(refused, BusError::Denied, "its manifest has no `dials`");
    let refused = dial(&test_bus.ssh, "webhook", "orders").unwrap_err();
    assert_eq!(
        refused,
        BusError::Denied,
        "a daemon's manifest has no `dials` either"
    );
}

#[test]
fn dialled_connections_are_cut_and_closed_ones_forgotten() {
    let outside = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut test_bus = TestBus::start_with(&format!("orders={}", outside.local_addr().unwrap()));
    let notifier = test_bus.pack("notifier");
    let mut stream = wait_connected(dial(&notifier["bus"], "webhook", "orders").unwrap()).unwrap();
    let (mut server_end, _) = outside.accept().unwrap();
    let (answer, _) = test_bus.supply(SupplyCall::Revoke {
        service: "notifier".into(),
    });
    assert_eq!(answer, Ok(SupplyAnswer::Revoked(1)));
    let mut byte = [0];
    assert_eq!(
        server_end.read(&mut byte).unwrap(),
        0,
        "the remote peer sees the hang-up"
    );
    assert!(
        matches!(stream.read(&mut byte), Ok(0)),
        "the service sees the hang-up"
    );

    // There is no limit on connections that are shut down one after the other.
    for _ in 0..3 * CONNECTIONS_MAX {
        let stream = wait_connected(dial(&notifier["bus"], "webhook", "orders").unwrap()).unwrap();
        stream.shutdown(std::net::Shutdown::Both).unwrap();
        let _ = outside.accept().unwrap();
    }
    // The limit is on open connections.
    let held: Vec<_> = std::iter::from_fn(|| dial(&notifier["bus"], "webhook", "orders").ok())
        .take(2 * CONNECTIONS_MAX)
        .collect();
    assert!(held.len() <= CONNECTIONS_MAX, "{}", held.len());
    assert_eq!(
        dial(&notifier["bus"], "webhook", "orders").unwrap_err(),
        BusError::Quota
    );
}

/// An address that refuses connections. No other test gets its port while the socket is open.
pub(crate) fn closed_port() -> (OwnedFd, SocketAddr) {
    use rustix::net::{AddressFamily, SocketType, bind, getsockname, socket};
    let socket = socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
    bind(&socket, &ANY_PORT).unwrap();
    let address = getsockname(&socket).unwrap().try_into().unwrap();
    (socket, address)
}

#[test]
fn refused_dial_is_reported_by_the_socket() {
    let (_reserved, address) = closed_port();
    let mut test_bus = TestBus::start_with(&format!("orders={address}"));
    let notifier = test_bus.pack("notifier");
    for _ in 0..2 * CONNECTIONS_MAX {
        let refused = wait_connected(dial(&notifier["bus"], "webhook", "orders").unwrap());
        let kind = refused.unwrap_err().kind();
        assert_eq!(kind, std::io::ErrorKind::ConnectionRefused);
    }
}

#[test]
fn host_names_are_dialled_at_their_resolved_addresses() {
    let outside = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = outside.local_addr().unwrap().port();
    let mut test_bus = TestBus::start_with(&format!("named=hook.example.org:{port}"));
    let notifier = test_bus.pack("notifier");
    let refused = |answer: Result<OwnedFd, BusError>| match answer.unwrap_err() {
        BusError::Unreachable(why) => why,
        other => panic!("{other:?}"),
    };
    let no_resolver = refused(dial(&notifier["bus"], "webhook", "named"));
    assert!(no_resolver.contains("is not running"), "{no_resolver}");

    let resolver = test_bus.pack("resolver");
    let (accept, questions) = accept_client(&resolver["door"]);
    assert_eq!(
        (accept.client.as_str(), accept.conversation.as_str()),
        ("bus", "names")
    );
    let nowhere: IpAddr = "255.255.255.255".parse().unwrap();
    let answers = [
        Ok(vec![nowhere, [127, 0, 0, 1].into()]),
        Err("hook.example.org has no address".to_owned()),
    ];
    let resolves = std::thread::spawn(move || {
        let mut buffer = ReceiveBuffer::new();
        for body in answers {
            let question = questions
                .receive_message::<Names, Numbered<Resolve>>(&mut buffer, RecvFlags::empty());
            let (Numbered { id, body: asked }, _) = question.unwrap().unwrap();
            assert_eq!(asked.host, "hook.example.org");
            let answer = Numbered { id, body };
            let sent = questions.send_message::<Names>(&answer, &[], SendFlags::empty());
            sent.unwrap();
        }
        // The third query gets no response, because the resolver exits.
        let last = questions.receive(&mut buffer, RecvFlags::empty());
        assert!(last.unwrap().is_some());
    });
    wait_connected(dial(&notifier["bus"], "webhook", "named").unwrap()).unwrap();
    outside.accept().unwrap();
    let missing = refused(dial(&notifier["bus"], "webhook", "named"));
    assert_eq!(missing, "hook.example.org has no address");
    let ended = refused(dial(&notifier["bus"], "webhook", "named"));
    assert_eq!(ended, no_resolver);
    resolves.join().unwrap();
}
