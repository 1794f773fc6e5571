//! Tests of the whole service in a thread. The test acts as its supervisor, its bus and its
//! clients.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a panic is how a test fails"
)]

use super::*;
use proptest::prelude::*;
use protocol::Channel;
use protocol::bus::{Accept, Door, Origin};
use protocol::cluster::{
    Admission, AdmissionCall, AdmissionError, ClusterId, NodeEntry, NodeStatus,
};
use protocol::membership::{Member, MemberState};
use protocol::start::{ProcessMessage, Start, StartupGrants};
use protocol::stream::{Frames, frame};
use protocol::wire::{self, Conversation, Numbered};
use std::io::{Read, Write};
use std::net::UdpSocket;
use std::os::fd::BorrowedFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

/// The node with this number. All bytes of its key and of its secret have this value.
pub(crate) fn entry(number: u8) -> NodeEntry {
    let key = NodeKey([number; 32]);
    NodeEntry {
        key,
        gossip_key: DatagramCipher::new(key, [number; 32]).public(),
        name: format!("node{number}"),
        zone: "home".into(),
        capacity_bytes: 1 << 30,
        mesh: String::new(),
        gossip: format!("127.0.0.1:{}", 1_000 + u16::from(number)),
        standing: NodeStatus::Member,
    }
}

/// Version 1 of a roster with these nodes.
pub(crate) fn roster(nodes: impl IntoIterator<Item = NodeEntry>) -> Roster {
    Roster {
        cluster: ClusterId([7; 16]),
        version: 1,
        nodes: nodes.into_iter().collect(),
    }
}

fn invitation() -> Token {
    Token {
        cluster: roster([]).cluster,
        secret: [9; 32],
        key: entry(1).key,
        mesh: "127.0.0.1:4100".parse().unwrap(),
        others: Vec::new(),
    }
}

struct Service {
    supervisor: Channel,
    door: Channel,
    thread: JoinHandle<Result<(), Error>>,
}

impl Service {
    fn start() -> Self {
        Self::start_as(1, &tempfile::tempfile().unwrap().into(), None)
    }

    /// Starts node `number`, which stores its roster in `file`.
    fn start_as(number: u8, file: &OwnedFd, invitation: Option<Token>) -> Self {
        let (supervisor, start) = Channel::pair().unwrap();
        let (door, theirs) = Channel::pair().unwrap();
        let mut secret = tempfile::tempfile().unwrap();
        secret.write_all(&[number; 32]).unwrap();
        let entry = entry(number);
        let settings = Settings {
            node: entry.name,
            node_key: entry.key,
            zone: entry.zone,
            capacity_bytes: entry.capacity_bytes,
            advertised_gossip: None,
            advertised_mesh: None,
            invitation,
            exit_if_refused: false,
            version: "0.1.0".into(),
            services: vec!["metadata".into(), "block-store".into()],
            challenges: None,
        };
        let packed = SupervisorMessage::Packed(StartupGrants {
            service: "membership".into(),
            grants: vec!["door".into(), "gossip-key".into(), "roster".into()],
            settings: vec![],
        });
        supervisor
            .send_message::<Start>(
                &packed,
                &[theirs.as_fd(), secret.as_fd(), file.as_fd()],
                SendFlags::empty(),
            )
            .unwrap();
        drop(theirs);
        let thread = std::thread::spawn(move || run(Given::over(start).unwrap(), settings));
        let service = Self {
            supervisor,
            door,
            thread,
        };
        let message = service.receive();
        assert!(
            matches!(&message, ProcessMessage::Ready { about } if about.starts_with("seed ")),
            "{message:?}"
        );
        service
    }

    fn receive(&self) -> ProcessMessage {
        let mut buffer = ReceiveBuffer::new();
        let message = self
            .supervisor
            .receive_message::<Start, ProcessMessage>(&mut buffer, RecvFlags::empty());
        message.unwrap().unwrap().0
    }

    fn order(&self, order: &SupervisorMessage, descriptors: &[BorrowedFd<'_>]) {
        self.supervisor
            .send_message::<Start>(order, descriptors, SendFlags::empty())
            .unwrap();
    }

    fn stop(self) -> Result<(), Error> {
        self.order(&SupervisorMessage::Stop, &[]);
        self.thread.join().unwrap()
    }
}

fn connect(door: &Channel, granted: &str) -> Channel {
    let (ours, theirs) = Channel::pair().unwrap();
    let accept = Accept {
        client: "test".into(),
        conversation: granted.into(),
        origin: Origin::Here,
    };
    door.send_message::<Door>(&accept, &[theirs.as_fd()], SendFlags::empty())
        .unwrap();
    ours
}

fn call(
    connection: &Channel,
    body: MembershipCall,
    descriptors: &[BorrowedFd<'_>],
) -> MembershipAnswer {
    connection
        .send_message::<Membership>(&Numbered { id: 7, body }, descriptors, SendFlags::empty())
        .unwrap();
    let mut buffer = ReceiveBuffer::new();
    let (Numbered { id, body }, _) = connection
        .receive_message::<Membership, _>(&mut buffer, RecvFlags::empty())
        .unwrap()
        .unwrap();
    assert_eq!(id, 7);
    body
}

fn use_udp(udp: &UdpSocket) -> MembershipCall {
    let address = udp.local_addr().unwrap().to_string();
    let mesh = String::new();
    MembershipCall::Use { address, mesh }
}

fn update_roster(roster: &Roster) -> MembershipCall {
    let roster = roster.clone();
    MembershipCall::Learn { roster }
}

fn members(connection: &Channel) -> Vec<Member> {
    match call(connection, MembershipCall::Members, &[]) {
        MembershipAnswer::Members(members) => members,
        other => panic!("{other:?}"),
    }
}

/// Repeats the check until it holds. The limit of one minute is far more than needed.
fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let limit = Instant::now() + Duration::from_secs(60);
    while !condition() {
        assert!(Instant::now() < limit, "timed out: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn only_the_bus_may_provide_the_udp_descriptor() {
    let service = Service::start();
    let own = |address: String| {
        MembershipAnswer::Members(vec![Member {
            key: entry(1).key,
            name: "node1".into(),
            zone: "home".into(),
            address,
            mesh: String::new(),
            capacity_bytes: 1 << 30,
            state: MemberState::Alive,
            incarnation: 0,
            version: "0.1.0".into(),
            services: "metadata block-store".into(),
        }])
    };
    let console = connect(&service.door, "members");
    let before = call(&console, MembershipCall::Members, &[]);
    assert_eq!(before, own(String::new()));
    let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
    let bus = connect(&service.door, "lines");
    assert_eq!(call(&bus, use_udp(&udp), &[]), MembershipAnswer::Refused);
    let nowhere = MembershipCall::Use {
        address: "nowhere".into(),
        mesh: String::new(),
    };
    let rejected = call(&bus, nowhere, &[udp.as_fd()]);
    assert_eq!(rejected, MembershipAnswer::Refused);
    for _ in 0..2 {
        let used = call(&bus, use_udp(&udp), &[udp.as_fd()]);
        assert_eq!(used, MembershipAnswer::Using);
        let after = call(&console, MembershipCall::Members, &[]);
        assert_eq!(after, own(udp.local_addr().unwrap().to_string()));
    }
    service.stop().unwrap();
}

#[test]
fn each_scope_has_its_own_calls() {
    let service = Service::start();
    let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
    let calls = [
        (&["lines"][..], use_udp(&udp)),
        (
            &["lines", "roster"],
            MembershipCall::Roster { newer_than: 0 },
        ),
        (&["roster"], MembershipCall::Own),
        (&["roster"], update_roster(&roster([entry(1)]))),
        (&["roster", "members"], MembershipCall::Members),
    ];
    for scope in ["lines", "roster", "members"] {
        for (has, body) in &calls {
            let connection = connect(&service.door, scope);
            let message = Numbered { id: 7, body };
            connection
                .send_message::<Membership>(&message, &[udp.as_fd()], SendFlags::empty())
                .unwrap();
            let mut buffer = ReceiveBuffer::new();
            let answer = connection.receive_message::<Membership, Numbered<MembershipAnswer>>(
                &mut buffer,
                RecvFlags::empty(),
            );
            let is_answered = answer.unwrap().is_some();
            assert_eq!(is_answered, has.contains(&scope), "{scope} {body:?}");
        }
    }
    service.stop().unwrap();
}

#[test]
fn exclusion_survives_a_restart_and_newer_rosters() {
    let file: OwnedFd = tempfile::tempfile().unwrap().into();
    let ask = |service: &Service, asked| call(&connect(&service.door, "roster"), asked, &[]);
    let exclude = |number: u8| MembershipCall::Exclude {
        keys: vec![entry(number).key],
    };
    let service = Service::start_as(1, &file, None);
    let mut all = roster([entry(1), entry(2), entry(3)]);
    ask(&service, update_roster(&all));
    assert_eq!(ask(&service, exclude(1)), MembershipAnswer::Refused);
    assert_eq!(ask(&service, exclude(2)), MembershipAnswer::Stored);
    service.stop().unwrap();
    let service = Service::start_as(1, &file, None);
    all.version += 1;
    ask(&service, update_roster(&all));
    all.nodes[1].standing = NodeStatus::Revoked;
    let stored = ask(&service, MembershipCall::Roster { newer_than: 0 });
    assert_eq!(stored, MembershipAnswer::Roster(Some(all)));
    service.stop().unwrap();
}

#[test]
fn newest_roster_survives_a_restart() {
    let file: OwnedFd = tempfile::tempfile().unwrap().into();
    let ask = |service: &Service, newer_than| {
        let bus = connect(&service.door, "lines");
        call(&bus, MembershipCall::Roster { newer_than }, &[])
    };
    let service = Service::start_as(1, &file, None);
    assert_eq!(ask(&service, 0), MembershipAnswer::Roster(None));
    let metadata = connect(&service.door, "roster");
    let mut newest = roster([entry(1), entry(2)]);
    newest.version = 5;
    let older = roster([entry(1)]);
    let mut other = newest.clone();
    (other.version, other.cluster) = (9, ClusterId([8; 16]));
    let mut broken = newest.clone();
    (broken.version, broken.nodes[1].key) = (9, entry(1).key);
    for (roster, expected) in [
        (&newest, MembershipAnswer::Stored),
        (&older, MembershipAnswer::Stored),
        (&other, MembershipAnswer::Refused),
        (&broken, MembershipAnswer::Refused),
    ] {
        assert_eq!(call(&metadata, update_roster(roster), &[]), expected);
    }
    let last_sent_roster = MembershipAnswer::Roster(Some(newest.clone()));
    assert_eq!(ask(&service, 4), last_sent_roster);
    assert_eq!(ask(&service, 5), MembershipAnswer::Roster(None));
    service.stop().unwrap();
    let service = Service::start_as(1, &file, None);
    assert_eq!(ask(&service, 0), last_sent_roster);
    let states: Vec<_> = members(&connect(&service.door, "members"))
        .into_iter()
        .map(|member| (member.name, member.state))
        .collect();
    let expected = [("node1", MemberState::Alive), ("node2", MemberState::Gone)];
    assert_eq!(states, expected.map(|(name, state)| (name.into(), state)));
    service.stop().unwrap();
}

#[test]
fn own_entry_is_available_once_the_addresses_are_known() {
    let service = Service::start();
    let metadata = connect(&service.door, "roster");
    let early = call(&metadata, MembershipCall::Own, &[]);
    assert_eq!(early, MembershipAnswer::Refused);
    let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
    let bus = connect(&service.door, "lines");
    let body = MembershipCall::Use {
        address: udp.local_addr().unwrap().to_string(),
        mesh: "127.0.0.1:4101".into(),
    };
    call(&bus, body, &[udp.as_fd()]);
    let expected = NodeEntry {
        gossip: udp.local_addr().unwrap().to_string(),
        mesh: "127.0.0.1:4101".into(),
        ..entry(1)
    };
    let own = call(&metadata, MembershipCall::Own, &[]);
    assert_eq!(own, MembershipAnswer::Own(expected));
    service.stop().unwrap();
}

/// Reads the new node's request from the stream, and sends the response.
fn admit(mut stream: UnixStream, answer: Result<Roster, AdmissionError>) -> AdmissionCall {
    let mut frames = Frames::default();
    let Numbered { id, body } = loop {
        if let Some(message) = frames.next().unwrap() {
            break wire::decode::<Admission, Numbered<AdmissionCall>>(message).unwrap();
        }
        let mut bytes = [0; 64];
        let count = stream.read(&mut bytes).unwrap();
        frames.push(&bytes[..count]);
    };
    let answer = wire::encode::<Admission>(&Numbered { id, body: answer }).unwrap();
    // Send the response in chunks, as a network may deliver it.
    for piece in frame(&answer).unwrap().chunks(11) {
        stream.write_all(piece).unwrap();
    }
    body
}

#[test]
fn invited_node_requests_admission_and_saves_the_roster() {
    let file: OwnedFd = tempfile::tempfile().unwrap().into();
    let service = Service::start_as(2, &file, Some(invitation()));
    let bus = connect(&service.door, "lines");
    let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
    call(&bus, use_udp(&udp), &[udp.as_fd()]);
    let ask = || call(&bus, MembershipCall::Roster { newer_than: 0 }, &[]);
    let connection_request =
        MembershipAnswer::JoinRequired(vec![(entry(1).key, "127.0.0.1:4100".parse().unwrap())]);
    assert_eq!(ask(), connection_request);
    assert_eq!(
        ask(),
        MembershipAnswer::Roster(None),
        "one attempt at a time"
    );

    // The first stream ends at once, as if the other node had been killed.
    let (gone, theirs) = UnixStream::pair().unwrap();
    drop(gone);
    let join_response = call(&bus, MembershipCall::Join, &[theirs.as_fd()]);
    assert_eq!(join_response, MembershipAnswer::Using);
    drop(theirs);
    wait_until("it tries again", || ask() == connection_request);

    let (ours, theirs) = UnixStream::pair().unwrap();
    call(&bus, MembershipCall::Join, &[theirs.as_fd()]);
    drop(theirs);
    let own = NodeEntry {
        gossip: udp.local_addr().unwrap().to_string(),
        ..entry(2)
    };
    let now = roster([entry(1), own.clone()]);
    let AdmissionCall::Join {
        cluster,
        secret,
        node,
    } = admit(ours, Ok(now.clone()));
    assert_eq!((cluster, secret, node), (now.cluster, [9; 32], own));
    wait_until("it is a member", || {
        ask() == MembershipAnswer::Roster(Some(now.clone()))
    });
    service.stop().unwrap();

    // A member does not use the invitation.
    let service = Service::start_as(2, &file, Some(invitation()));
    let bus = connect(&service.door, "lines");
    let last_sent_roster = call(&bus, MembershipCall::Roster { newer_than: 0 }, &[]);
    assert_eq!(last_sent_roster, MembershipAnswer::Roster(Some(now)));
    let (_, theirs) = UnixStream::pair().unwrap();
    let join_response = call(&bus, MembershipCall::Join, &[theirs.as_fd()]);
    assert_eq!(join_response, MembershipAnswer::Refused);
    service.stop().unwrap();
}

#[test]
fn refusal_or_invalid_roster_does_not_admit_the_node() {
    let mut elsewhere = roster([entry(1), entry(2)]);
    elsewhere.cluster = ClusterId([1; 16]);
    let mut outsider = entry(2);
    outsider.gossip_key = entry(3).gossip_key;
    for answer in [
        Err(AdmissionError::UsedToken),
        Err(AdmissionError::NameTaken("node2".into())),
        Ok(elsewhere),
        Ok(roster([entry(1)])),
        Ok(roster([entry(1), outsider])),
    ] {
        let file: OwnedFd = tempfile::tempfile().unwrap().into();
        let service = Service::start_as(2, &file, Some(invitation()));
        let bus = connect(&service.door, "lines");
        let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
        call(&bus, use_udp(&udp), &[udp.as_fd()]);
        let ask = || call(&bus, MembershipCall::Roster { newer_than: 0 }, &[]);
        std::assert_matches!(ask(), MembershipAnswer::JoinRequired(_));
        let (ours, theirs) = UnixStream::pair().unwrap();
        call(&bus, MembershipCall::Join, &[theirs.as_fd()]);
        drop(theirs);
        let mut end = ours.try_clone().unwrap();
        admit(ours, answer.clone());
        // The node hangs up after it has read the response.
        assert_eq!(end.read(&mut [0; 8]).unwrap(), 0, "{answer:?}");
        assert_eq!(ask(), MembershipAnswer::Roster(None), "{answer:?}");
        service.stop().unwrap();
    }
}

/// A service that gossips over the loopback interface.
struct Neighbour {
    service: Service,
    console: Channel,
    metadata: Channel,
    udp: UdpSocket,
}

impl Neighbour {
    fn start(number: u8) -> Self {
        let service = Service::start_as(number, &tempfile::tempfile().unwrap().into(), None);
        let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
        let bus = connect(&service.door, "lines");
        call(&bus, use_udp(&udp), &[udp.as_fd()]);
        Self {
            console: connect(&service.door, "members"),
            metadata: connect(&service.door, "roster"),
            service,
            udp,
        }
    }

    fn entry(&self, number: u8) -> NodeEntry {
        NodeEntry {
            gossip: self.udp.local_addr().unwrap().to_string(),
            ..entry(number)
        }
    }

    fn states(&self) -> Vec<MemberState> {
        let members = members(&self.console).into_iter();
        members.map(|member| member.state).collect()
    }
}

#[test]
fn gossip_excludes_non_members_and_former_members() {
    use MemberState::{Alive, Left};
    let nodes = [1, 2, 3, 4].map(Neighbour::start);
    let entries: Vec<NodeEntry> = nodes
        .iter()
        .zip(1..)
        .map(|(node, number)| node.entry(number))
        .collect();
    let three = roster(entries[..3].to_vec());
    for node in &nodes[..3] {
        assert_eq!(
            call(&node.metadata, update_roster(&three), &[]),
            MembershipAnswer::Stored
        );
    }
    // The fourth node considers itself a member, and contacts all others.
    let four = roster(entries.clone());
    call(&nodes[3].metadata, update_roster(&four), &[]);
    for node in &nodes[..3] {
        wait_until("three see each other", || node.states() == [Alive; 3]);
    }
    // By now it has sent more than one announcement.
    std::thread::sleep(Duration::from_millis(1_500));
    assert_eq!(nodes[3].states()[1..], [MemberState::Gone; 3]);
    for node in &nodes[..3] {
        assert_eq!(node.states(), [Alive; 3], "the others are not affected");
    }

    let mut two = three.clone();
    two.version += 1;
    two.nodes[2].standing = NodeStatus::Revoked;
    for node in &nodes[..2] {
        call(&node.metadata, update_roster(&two), &[]);
        assert_eq!(node.states(), [Alive, Alive, Left]);
    }
    std::thread::sleep(Duration::from_millis(1_500));
    for node in &nodes[..2] {
        assert_eq!(node.states(), [Alive, Alive, Left]);
    }
    for node in nodes {
        node.service.stop().unwrap();
    }
}

#[test]
fn new_bus_is_served_over_the_attached_door() {
    let mut service = Service::start();
    let client = connect(&service.door, "lines");
    let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = udp.local_addr().unwrap();
    call(&client, use_udp(&udp), &[udp.as_fd()]);
    drop(udp);
    let (door, theirs) = Channel::pair().unwrap();
    drop(std::mem::replace(&mut service.door, door));
    // The service keeps running without a bus, and closes the socket so that the next bus can bind
    // the address.
    while !matches!(service.receive(), ProcessMessage::Alive) {}
    wait_until("the address is free", || UdpSocket::bind(address).is_ok());
    let attach = SupervisorMessage::Attach {
        name: "door".into(),
    };
    service.order(&attach, &[theirs.as_fd()]);
    drop(theirs);
    let client = connect(&service.door, "members");
    call(&client, MembershipCall::Members, &[]);
    service.stop().unwrap();
}

#[test]
fn service_exits_when_its_supervisor_dies() {
    let service = Service::start();
    drop(service.supervisor);
    assert!(service.thread.join().unwrap().is_err());
}

#[test]
fn flood_of_datagrams_delays_neither_calls_nor_heartbeats() {
    let service = Service::start();
    let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
    let bus = connect(&service.door, "lines");
    call(&bus, use_udp(&udp), &[udp.as_fd()]);
    let to = udp.local_addr().unwrap();
    let ended = Arc::new(AtomicBool::new(false));
    let seen = ended.clone();
    let flood = std::thread::spawn(move || {
        let from = UdpSocket::bind("127.0.0.1:0").unwrap();
        while !seen.load(Ordering::Relaxed) {
            let _ = from.send_to(&[0xff; 300], to);
        }
    });
    let client = connect(&service.door, "members");
    // Calls and heartbeats both continue during the flood.
    let (mut calls, mut heartbeats) = (0, 0);
    let limit = Instant::now() + Duration::from_secs(60);
    while calls < 100 || heartbeats < 3 {
        assert!(
            Instant::now() < limit,
            "{calls} calls, {heartbeats} heartbeats"
        );
        call(&client, MembershipCall::Members, &[]);
        calls += 1;
        let mut buffer = ReceiveBuffer::new();
        while let Ok(Some(_)) = service
            .supervisor
            .receive_message::<Start, ProcessMessage>(&mut buffer, RecvFlags::DONTWAIT)
        {
            heartbeats += 1;
        }
    }
    ended.store(true, Ordering::Relaxed);
    flood.join().unwrap();
    service.stop().unwrap();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn invalid_message_closes_only_its_connection(
        packets in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 1..60), 1..8),
        header: bool,
    ) {
        let service = Service::start();
        let other = connect(&service.door, "members");
        let bad_client = connect(&service.door, "members");
        for mut packet in packets {
            if header {
                packet.splice(0..0, [Membership::NUMBER, Membership::VERSION]);
            }
            let _ = bad_client.send(&packet, &[], SendFlags::DONTWAIT);
        }
        let members = call(&other, MembershipCall::Members, &[]);
        prop_assert!(matches!(members, MembershipAnswer::Members(_)));
        service.stop().unwrap();
    }
}

#[test]
fn unlocked_start_is_newer_than_a_locked_one_whose_clock_was_ahead() {
    let locked = crate::next_start(1_000, true, 9_000);
    assert!(locked > 1_000);
    for seconds in [0, 2_000] {
        assert!(crate::next_start(1_000, false, seconds) > locked);
    }
}
