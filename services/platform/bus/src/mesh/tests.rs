//! Tests with the buses of two nodes, and with other peers on the network.
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a panic is how a test fails"
)]

mod node;
mod remote_services;
mod session_keys;

use crate::mesh::TlsBackend;
use crate::tests::{answer, closed_port, open, received};
use node::{Node, ask_on, request_as, roster, two_nodes};
use protocol::bus::{BusError, Origin, REMOTE_TIMEOUT_MS};
use protocol::cluster::{NodeEntry, NodeKey, NodeStatus};
use protocol::membership::MembershipAnswer;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// Long enough for a busy machine, short enough for a failing test.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Whether the connection ends within the time limit. Ignores the data before the end.
fn is_closed(stream: &UnixStream) -> bool {
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut bytes = [0; 4_096];
    loop {
        match (&*stream).read(&mut bytes) {
            Ok(0) => return true,
            Ok(_) => {}
            Err(error) => return !matches!(error.kind(), ErrorKind::WouldBlock),
        }
    }
}

/// Ends a connection as a service does: with shutdown(2), because the bus may have a duplicate of
/// the same end.
fn close(stream: UnixStream) {
    stream.shutdown(Shutdown::Both).unwrap();
}

/// Writes at one end and reads at the other at the same time.
fn assert_transfers(from: &UnixStream, to: &UnixStream, bytes: &[u8]) {
    std::thread::scope(|scope| {
        scope.spawn(|| (&*from).write_all(bytes).unwrap());
        let mut found = vec![0; bytes.len()];
        (&*to).read_exact(&mut found).unwrap();
        assert!(found == bytes, "{} bytes arrived changed", bytes.len());
    });
}

fn megabytes(seed: u8) -> Vec<u8> {
    let step = |number: u32| (number.wrapping_mul(2_654_435_761) >> 24) as u8 ^ seed;
    (0..5 << 20).map(step).collect()
}

#[test]
fn megabytes_between_nodes_arrive_unchanged() {
    let (a, b) = two_nodes();
    let client = a.open_with_retry("b");
    let (accept, server) = b.accept_client();
    assert_eq!(
        (accept.client.as_str(), accept.conversation.as_str()),
        ("metadata", "peers")
    );
    let name = "a".to_owned();
    assert_eq!(accept.origin, Origin::Member { name, key: a.key });
    std::thread::scope(|scope| {
        scope.spawn(|| assert_transfers(&client, &server, &megabytes(1)));
        assert_transfers(&server, &client, &megabytes(2));
    });
    // Each direction ends separately.
    assert_transfers(&client, &server, b"last");
    client.shutdown(Shutdown::Write).unwrap();
    assert!(is_closed(&server));
    assert_transfers(&server, &client, b"still");
    close(server);
    assert!(is_closed(&client));
    // The same in the other direction.
    let back = b.open_with_retry("a");
    let (accept, server) = a.accept_client();
    std::assert_matches!(accept.origin, Origin::Member { name, .. } if name == "b");
    assert_transfers(&back, &server, b"hello");
    close(back);
    assert!(is_closed(&server), "the bus's duplicates keep nothing open");
}

#[test]
fn both_nodes_deny_calls_outside_their_manifests() {
    let (mut a, b) = two_nodes();
    drop(a.open_with_retry("b"));
    for (service, conversation, expected) in [
        ("metadata", "metadata", BusError::Denied),
        ("metadata", "admission", BusError::Denied),
        ("block-store", "blocks", BusError::Denied),
        ("init", "inspect", BusError::Denied),
        ("nobody", "peers", BusError::Unknown),
    ] {
        let refused = a.open_on("b", service, conversation).unwrap_err();
        assert_eq!(refused, expected, "{service} {conversation}");
    }
    let refused = a.open_on("c", "metadata", "peers").unwrap_err();
    assert_eq!(refused, BusError::NoSuchNode);
    let front = a.bus_of("s3-frontend");
    ask_on(&front, "b", "metadata", "peers");
    assert_eq!(answer(&front).unwrap_err(), BusError::Denied);
    let here = open(&a.metadata["bus"], "metadata", "peers").unwrap_err();
    assert_eq!(
        here,
        BusError::Denied,
        "a service can call itself only on other nodes"
    );

    // Send requests directly, like a node whose own bus would allow them all.
    for (open, expected) in [
        (["metadata", "metadata", "metadata"], BusError::Denied),
        (["s3-frontend", "metadata", "objects"], BusError::Denied),
        (["s3-frontend", "metadata", "peers"], BusError::Denied),
        (["bus", "relay", "relay"], BusError::Denied),
        (["console", "init", "inspect"], BusError::Denied),
        (["bus", "membership", "lines"], BusError::Denied),
        (["metadata", "nobody", "peers"], BusError::Unknown),
        (["metadata", &"x".repeat(900), "peers"], BusError::Unknown),
    ] {
        let response_of_b = a.request(&b.mesh, b.key, open).unwrap();
        assert_eq!(response_of_b.unwrap_err(), expected, "{open:?}");
    }
    a.request(&b.mesh, b.key, ["metadata", "metadata", "peers"])
        .unwrap()
        .unwrap();
}

#[test]
fn non_member_may_only_request_admission() {
    let (a, b) = two_nodes();
    drop(a.open_with_retry("b"));
    let (_, _) = b.accept_client();
    // The roster of `b` does not contain this key. Nothing else is checked, not even the peer's
    // cluster.
    let non_member = [9; 32];
    for (open, expected) in [
        // Members may make these calls, and the peer may be a member in a roster that `b` does not
        // have yet.
        (["metadata", "metadata", "peers"], BusError::UnknownToPeer),
        (["membership", "metadata", "metadata"], BusError::Denied),
        (["console", "init", "inspect"], BusError::Denied),
    ] {
        let response_of_b = request_as(non_member, &b.mesh, b.key, open).unwrap();
        assert_eq!(response_of_b.unwrap_err(), expected, "{open:?}");
    }
    let admission = ["membership", "metadata", "admission"];
    let held: Vec<_> = (0..8)
        .map(|_| {
            let response_of_b = request_as(non_member, &b.mesh, b.key, admission).unwrap();
            let held = response_of_b.unwrap();
            let (accept, end) = b.accept_client();
            std::assert_matches!(accept.origin, Origin::Stranger { .. });
            (held, end)
        })
        .collect();
    let response_of_b = request_as(non_member, &b.mesh, b.key, admission).unwrap();
    assert_eq!(
        response_of_b.unwrap_err(),
        BusError::Quota,
        "admission connections are limited"
    );
    drop(held);
}

#[test]
fn node_with_an_unexpected_key_gets_no_request() {
    let (a, b) = (Node::start("a", 1), Node::start("b", 2));
    let mut other = b.entry();
    other.key = NodeKey([3; 32]);
    a.set_answer(roster(1, vec![a.entry(), other]));
    let limit = Instant::now() + TIMEOUT;
    let refused = loop {
        match a.open_on("b", "metadata", "peers").unwrap_err() {
            BusError::NoSuchNode if Instant::now() < limit => {
                std::thread::sleep(Duration::from_millis(50));
            }
            error => break error,
        }
    };
    let expected = format!("b at {}: another node has this address", b.mesh);
    assert!(
        matches!(&refused, BusError::Unreachable(why) if why.starts_with(&expected)),
        "{refused}"
    );
}

/// Sends bytes to a bus. Returns the time until it closes the connection.
fn time_to_close(mesh: &str, bytes: &[u8]) -> Duration {
    let begun = Instant::now();
    let mut stream = TcpStream::connect(mesh).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(bytes).unwrap();
    let mut received_bytes = Vec::new();
    if let Err(error) = stream.read_to_end(&mut received_bytes) {
        assert_ne!(
            error.kind(),
            ErrorKind::WouldBlock,
            "the connection stays open"
        );
    }
    begun.elapsed()
}

/// A ClientHello that offers TLS 1.2 as the newest version (RFC 5246, 7.4.1.2).
fn tls_12_client_hello() -> Vec<u8> {
    let mut body = vec![3, 3];
    body.extend([7; 32]); // random
    body.push(0); // no session
    body.extend([0, 2, 0xc0, 0x2b]); // one suite
    body.extend([1, 0]); // no compression
    let mut extensions = vec![0, 13, 0, 4, 0, 2, 8, 7]; // signature_algorithms: ed25519
    extensions.extend([0, 10, 0, 4, 0, 2, 0, 29]); // supported_groups: x25519
    body.extend([0, extensions.len() as u8]);
    body.extend(extensions);
    let mut record = vec![22, 3, 1, 0, body.len() as u8 + 4, 1, 0, 0, body.len() as u8];
    record.extend(body);
    record
}

#[test]
fn other_protocols_are_disconnected_without_delaying_members() {
    let (a, b) = two_nodes();
    drop(a.open_with_retry("b"));
    let since = Instant::now();
    let idle_peer = TcpStream::connect(&b.mesh).unwrap();
    for bytes in [
        b"GET / HTTP/1.1\r\nHost: b\r\n\r\n".to_vec(),
        tls_12_client_hello(),
        vec![0xff; 40_000],
        vec![22, 3, 1, 0, 4, 2, 0, 0, 0],
        vec![0; 100],
    ] {
        let after = time_to_close(&b.mesh, &bytes);
        let late = Duration::from_millis(REMOTE_TIMEOUT_MS);
        assert!(
            after < late,
            "{after:?} {:?}",
            &bytes[..10.min(bytes.len())]
        );
        drop(a.open_on("b", "metadata", "peers").unwrap());
    }
    // A peer that sends nothing is disconnected after the time limit.
    idle_peer.set_read_timeout(Some(TIMEOUT)).unwrap();
    assert_eq!((&idle_peer).read(&mut [0]).unwrap(), 0);
    let after = since.elapsed();
    assert!(
        after >= Duration::from_millis(REMOTE_TIMEOUT_MS),
        "{after:?}"
    );
}

#[test]
fn connections_of_non_members_are_limited() {
    let b = Node::start("b", 2);
    let connections: Vec<TcpStream> = (0..4)
        .map(|_| TcpStream::connect(&b.mesh).unwrap())
        .collect();
    // A further connection from this address is refused at once. The others stay open.
    assert!(time_to_close(&b.mesh, b"") < Duration::from_millis(REMOTE_TIMEOUT_MS));
    for one in &connections {
        one.set_nonblocking(true).unwrap();
        let still = (&*one).read(&mut [0]).unwrap_err();
        assert_eq!(still.kind(), ErrorKind::WouldBlock);
    }
    // A member with the same address can still connect.
    let a = Node::start("a", 1);
    for node in [&a, &b] {
        node.set_answer(roster(1, vec![a.entry(), b.entry()]));
    }
    drop(a.open_with_retry("b"));
}

/// A connection from `a` to `b` and one from `b` to `a`, with both ends of each.
fn connect_both_ways(a: &Node, b: &Node) -> [UnixStream; 4] {
    let client = a.open_with_retry("b");
    let (_, server) = b.accept_client();
    let back = b.open_with_retry("a");
    let (_, theirs) = a.accept_client();
    assert_transfers(&client, &server, b"hello");
    assert_transfers(&back, &theirs, b"hello");
    [client, server, back, theirs]
}

#[test]
fn revoked_node_loses_every_connection_on_both_sides() {
    let (a, b) = two_nodes();
    let [client, server, back, theirs] = connect_both_ways(&a, &b);
    let mut revoked = a.entry();
    revoked.standing = NodeStatus::Revoked;
    b.set_answer(roster(2, vec![revoked, b.entry()]));
    // `b` has the new roster, `a` does not.
    for end in [&client, &server, &back, &theirs] {
        assert!(is_closed(end));
    }
    let refused = a.open_on("b", "metadata", "peers").unwrap_err();
    assert_eq!(refused, BusError::Denied);
    assert_eq!(
        b.open_on("a", "metadata", "peers").unwrap_err(),
        BusError::NoSuchNode
    );
    // An older roster does not readmit the node.
    b.set_answer(roster(1, vec![a.entry(), b.entry()]));
    std::thread::sleep(Duration::from_millis(1_500));
    assert_eq!(
        b.open_on("a", "metadata", "peers").unwrap_err(),
        BusError::NoSuchNode
    );
}

/// A proxy in front of `to` that records all bytes.
fn recording_proxy(to: &str) -> (String, Arc<Mutex<Vec<u8>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (seen, to) = (Arc::new(Mutex::new(Vec::new())), to.to_owned());
    let kept = seen.clone();
    std::thread::spawn(move || {
        while let Ok((here, _)) = listener.accept() {
            let upstream = TcpStream::connect(&to).unwrap();
            for (mut from, mut into) in [
                (here.try_clone().unwrap(), upstream.try_clone().unwrap()),
                (upstream, here),
            ] {
                let kept = kept.clone();
                std::thread::spawn(move || {
                    let mut bytes = [0; 16_384];
                    while let Ok(count @ 1..) = from.read(&mut bytes) {
                        kept.lock().unwrap().extend_from_slice(&bytes[..count]);
                        if into.write_all(&bytes[..count]).is_err() {
                            break;
                        }
                    }
                    let _ = into.shutdown(Shutdown::Write);
                });
            }
        }
    });
    (address, seen)
}

#[test]
fn traffic_between_nodes_is_encrypted() {
    let (a, b) = (Node::start("anna", 1), Node::start("berta", 2));
    let (address, seen) = recording_proxy(&b.mesh);
    let mut via_proxy = b.entry();
    via_proxy.mesh = address;
    a.set_answer(roster(1, vec![a.entry(), via_proxy]));
    // Otherwise `b` could connect back, bypassing the recording proxy.
    b.set_answer(roster(1, vec![a.unreachable_entry(), b.entry()]));
    let client = a.open_with_retry("berta");
    let (_, server) = b.accept_client();
    let secret = b"a secret between the voters ".repeat(4_000);
    assert_transfers(&client, &server, &secret);
    assert_transfers(&server, &client, &secret);
    close(client);
    assert!(is_closed(&server));
    let seen = seen.lock().unwrap();
    assert!(seen.len() > 2 * secret.len(), "{} bytes seen", seen.len());
    let key = a.key.0;
    for plain in [
        b"a secret between".as_slice(),
        b"metadata",
        b"peers",
        b"anna",
        b"berta",
        &key,
        &key[..8],
    ] {
        let found = seen.windows(plain.len()).any(|part| part == plain);
        assert!(!found, "{:?}", String::from_utf8_lossy(plain));
    }
}

#[test]
fn changed_byte_ends_the_connection_and_is_not_delivered() {
    let (a, b) = two_nodes();
    drop(a.open_with_retry("b"));
    let (_, _) = b.accept_client();
    let peers = ["metadata", "metadata", "peers"];
    let (socket, _) = a.request(&b.mesh, b.key, peers).unwrap().unwrap();
    let (_, server) = b.accept_client();
    // A record with a valid header, but not encrypted with the session key.
    let mut record = vec![23, 3, 3, 0, 30];
    record.extend([5; 30]);
    let mut stream = TcpStream::from(socket);
    stream.set_nonblocking(false).unwrap();
    stream.write_all(&record).unwrap();
    let mut received_bytes = Vec::new();
    server.set_read_timeout(Some(TIMEOUT)).unwrap();
    let ended = (&server).read_to_end(&mut received_bytes);
    assert!(
        received_bytes.is_empty()
            && !matches!(&ended, Err(error) if error.kind() == ErrorKind::WouldBlock)
    );
}

#[test]
fn new_node_connects_to_the_inviting_node_until_admitted() {
    let (a, b) = (Node::start("a", 1), Node::start("b", 2));
    b.set_answer(roster(1, vec![b.entry()]));
    a.set_answer(MembershipAnswer::JoinRequired(vec![
        // Another node has the first address.
        (b.key, a.mesh.parse().unwrap()),
        (b.key, b.mesh.parse().unwrap()),
    ]));
    let ours = a.joins.recv_timeout(TIMEOUT).unwrap();
    let (accept, theirs) = b.accept_client();
    assert_eq!(accept.conversation, "admission");
    assert_eq!(accept.origin, Origin::Stranger { key: a.key });
    let ours = UnixStream::from(ours);
    ours.set_nonblocking(false).unwrap();
    assert_transfers(&ours, &theirs, b"let me in");
    assert_transfers(&theirs, &ours, b"come in");
    // There is one attempt at a time.
    let again = a.joins.recv_timeout(Duration::from_millis(2_500));
    assert!(again.is_err());
    for node in [&a, &b] {
        node.set_answer(roster(2, vec![b.entry(), a.entry()]));
    }
    a.wait_for_roster(2);
    drop(ours);
    let client = a.open_with_retry("b");
    let (_, server) = b.accept_client();
    assert_transfers(&client, &server, b"hello");
}

#[test]
fn relay_restart_cuts_its_connections_and_new_ones_work() {
    if matches!(TlsBackend::detect(), TlsBackend::Kernel) {
        return; // this kernel has TLS, so there is no relay
    }
    let (mut a, b) = two_nodes();
    let client = a.open_with_retry("b");
    let (_, server) = b.accept_client();
    assert_transfers(&client, &server, b"hello");
    a.kill_relay();
    assert!(is_closed(&client) && is_closed(&server));
    a.start_relay();
    let client = a.open_with_retry("b");
    let (_, server) = b.accept_client();
    assert_transfers(&client, &server, b"again");
}

#[test]
fn unresponsive_node_delays_no_other_connections() {
    let (mut a, b) = two_nodes();
    drop(a.open_with_retry("b"));
    // The kernel accepts the connection, but no process responds.
    let idle_peer = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut entry = b.entry();
    entry.mesh = idle_peer.local_addr().unwrap().to_string();
    entry.name = "c".into();
    let (_reserved, address) = closed_port();
    let mut closed = b.entry();
    closed.mesh = address.to_string();
    closed.name = "d".into();
    let mut entries = vec![a.entry(), b.entry(), entry, closed];
    for (number, entry) in entries.iter_mut().enumerate().skip(2) {
        entry.key = NodeKey([number as u8 + 50; 32]);
    }
    a.set_answer(roster(2, entries));
    let limit = Instant::now() + TIMEOUT;
    let refused = loop {
        match a.open_on("d", "metadata", "peers").unwrap_err() {
            BusError::NoSuchNode if Instant::now() < limit => {
                std::thread::sleep(Duration::from_millis(50));
            }
            error => break error,
        }
    };
    assert!(
        matches!(&refused, BusError::Unreachable(why) if why.contains("onnection refused")),
        "{refused:?}"
    );
    let begun = Instant::now();
    a.ask_on("c", "metadata", "peers");
    // Other connections work in the meantime.
    let front = a.bus_of("s3-frontend");
    let here = open(&front, "metadata", "objects").unwrap();
    let other = a.bus_of("console");
    open(&other, "metadata", "cluster").unwrap();
    assert!(begun.elapsed() < Duration::from_millis(REMOTE_TIMEOUT_MS / 2));
    let refused = answer(&a.metadata["bus"]).unwrap_err();
    assert!(
        matches!(&refused, BusError::Unreachable(why) if why.contains("timed out")),
        "{refused:?}"
    );
    a.restart_metadata();
    assert_eq!(received(&here), None);
}

#[test]
fn connections_to_a_former_address_are_cut_at_once() {
    let (a, b) = two_nodes();
    let [client, server, back, theirs] = connect_both_ways(&a, &b);
    let mut elsewhere = b.entry();
    elsewhere.mesh = "127.0.0.1:1".into();
    a.set_answer(roster(2, vec![a.entry(), elsewhere]));
    assert!(is_closed(&client) && is_closed(&server));
    // Connections that `b` has opened are not cut, although its address has changed.
    assert_transfers(&back, &theirs, b"still");
    // A connection to an unchanged address is not cut.
    a.set_answer(roster(3, vec![a.entry(), b.entry()]));
    // Waits for the roster to be applied, because the reverse path already works before then.
    a.wait_for_roster(3);
    let client = a.open_with_retry("b");
    let (_, server) = b.accept_client();
    a.set_answer(roster(4, vec![a.entry(), b.entry()]));
    a.wait_for_roster(4);
    assert_transfers(&client, &server, b"still");
}

#[test]
fn calls_to_a_revoked_node_fail_at_once() {
    let (a, b) = two_nodes();
    drop(a.open_with_retry("b"));
    let idle_peer = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut entry = b.entry();
    entry.mesh = idle_peer.local_addr().unwrap().to_string();
    drop(b); // and its links, which would be another path
    a.set_answer(roster(2, vec![a.entry(), entry]));
    // The bus tries a link at the new address as soon as it has the roster.
    let _link = idle_peer.accept().unwrap();
    a.ask_on("b", "metadata", "peers");
    let _call = idle_peer.accept().unwrap();
    let begun = Instant::now();
    a.set_answer(roster(3, vec![a.entry()]));
    let refused = answer(&a.metadata["bus"]).unwrap_err();
    assert_eq!(refused, BusError::NoSuchNode);
    assert!(begun.elapsed() < Duration::from_millis(REMOTE_TIMEOUT_MS / 2));
}

#[test]
fn call_waits_for_a_restarting_service_on_another_node() {
    let (a, mut b) = two_nodes();
    drop(a.open_with_retry("b"));
    let (_, _) = b.accept_client();
    b.metadata.clear();
    a.ask_on("b", "metadata", "peers");
    std::thread::sleep(Duration::from_millis(300));
    b.restart_metadata();
    let client = crate::mesh::tests::node::blocking(answer(&a.metadata["bus"]).unwrap());
    let (_, server) = b.accept_client();
    assert_transfers(&client, &server, b"hello");
}

#[test]
fn only_members_get_a_link() {
    let (a, b) = two_nodes();
    drop(a.open_with_retry("b"));
    let link = ["bus", "bus", "link"];
    let refused = node::request_as([9; 32], &b.mesh, b.key, link).unwrap();
    assert_eq!(refused.err(), Some(BusError::UnknownToPeer));
    assert!(a.request(&b.mesh, b.key, link).unwrap().is_ok());
}

#[test]
fn connection_with_an_unknown_ticket_is_closed() {
    let b = Node::start("b", 2);
    let mut stream = std::net::TcpStream::connect(&b.mesh).unwrap();
    super::session::present_ticket(std::os::fd::AsFd::as_fd(&stream), [7; 16]).unwrap();
    // Shorter than the timeout of a handshake.
    stream
        .set_read_timeout(Some(Duration::from_secs(8)))
        .unwrap();
    assert_eq!(stream.read(&mut [0]).unwrap(), 0);
}

#[test]
fn oversized_frame_on_a_link_is_refused_before_it_is_complete() {
    let (a, b) = two_nodes();
    drop(a.open_with_retry("b"));
    let link = a.request(&b.mesh, b.key, ["bus", "bus", "link"]);
    let (socket, keys) = link.unwrap().unwrap();
    let mut stream = std::net::TcpStream::from(socket);
    stream.set_nonblocking(false).unwrap();
    let start = [&1_000_000_u32.to_le_bytes()[..], &[0; 20_000]].concat();
    let mut sealed = Vec::new();
    let mut sealer = tls_records::Sealer::new(&keys.seal).unwrap();
    sealer.seal(&start, &mut sealed).unwrap();
    stream.write_all(&sealed).unwrap();
    // Shorter than the idle timeout of a link.
    stream
        .set_read_timeout(Some(Duration::from_secs(8)))
        .unwrap();
    let ended = stream.read_to_end(&mut Vec::new());
    assert!(!matches!(ended, Err(error) if error.kind() == ErrorKind::WouldBlock));
}

#[test]
fn unreachable_node_connects_back() {
    let (a, b) = (Node::start("a", 1), Node::start("b", 2));
    for node in [&a, &b] {
        node.set_answer(roster(1, vec![a.entry(), b.unreachable_entry()]));
    }
    let client = a.open_with_retry("b");
    let (accept, server) = b.accept_client();
    std::assert_matches!(accept.origin, Origin::Member { key, .. } if key == a.key);
    assert_transfers(&client, &server, b"hello");
    assert_transfers(&server, &client, b"again");
}

#[test]
fn relaying_member_sees_no_plain_text_and_cuts_a_revoked_node() {
    let [a, b, c] = [("a", 1), ("b", 2), ("c", 3)].map(|(name, seed)| Node::start(name, seed));
    let (address, seen) = recording_proxy(&c.mesh);
    let relay = NodeEntry {
        mesh: address,
        ..c.entry()
    };
    let entries = vec![a.unreachable_entry(), relay, b.unreachable_entry()];
    for node in [&a, &b, &c] {
        node.set_answer(roster(1, entries.clone()));
    }
    let client = a.open_with_retry("b");
    let (accept, server) = b.accept_client();
    std::assert_matches!(accept.origin, Origin::Member { key, .. } if key == a.key);
    let secret = b"a secret between the voters ".repeat(4_000);
    assert_transfers(&client, &server, &secret);
    let seen = seen.lock().unwrap().clone();
    assert!(seen.len() > 2 * secret.len(), "it enters and leaves `c`");
    assert!(!seen.windows(16).any(|part| part == b"a secret between"));
    c.set_answer(roster(2, entries[..2].to_vec()));
    assert!(is_closed(&client) && is_closed(&server));
}
