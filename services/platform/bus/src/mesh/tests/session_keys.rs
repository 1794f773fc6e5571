//! Tests with a service that handles the TLS records of its own connections.

use super::is_closed;
use super::node::{Node, ask_on, blocking, roster};
use crate::mesh::TlsBackend;
use crate::tests::{accept_client, full_answer};
use protocol::bus::{ConnectAnswer, Door, SupplyCall};
use protocol::channel::ReceiveBuffer;
use protocol::tls::SessionKeys;
use rustix::net::RecvFlags;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use tls_records::Sealer;

/// A node with the built-in service `mirror`, which calls itself on other nodes.
fn node(name: &str, seed: u8, session_keys: bool) -> Node {
    let manifest = format!(
        r#"name = "mirror"
about = "x"
rank = 90
profile = "console"
session_keys = {session_keys}
limits = {{ memory_mb = 1, processes = 1, open_files = 16 }}
grant = [{{ name = "door", kind = "door", why = "x" }}, {{ name = "bus", kind = "bus", why = "x" }}]
serves = [{{ conversation = "echo", to = ["mirror"], across = true, why = "x" }}]
calls = [{{ service = "mirror", conversation = "echo", across = true, why = "x" }}]
"#
    );
    Node::start_with(name, seed, &[("mirror.toml", &manifest)])
}

/// Sends one record, and reads its data at the other end. With kernel TLS, there are no keys.
fn assert_arrives(mut from: &UnixStream, keys: Option<SessionKeys>, mut to: &UnixStream) {
    assert_eq!(
        keys.is_none(),
        matches!(TlsBackend::detect(), TlsBackend::Kernel)
    );
    let mut bytes = Vec::new();
    match keys {
        Some(keys) => Sealer::new(&keys.seal)
            .unwrap()
            .seal(b"hello", &mut bytes)
            .unwrap(),
        None => bytes.extend(b"hello"),
    }
    from.write_all(&bytes).unwrap();
    let mut found = [0; 5];
    to.read_exact(&mut found).unwrap();
    assert_eq!(&found, b"hello");
}

#[test]
fn service_with_keys_reaches_a_relay_and_can_be_revoked() {
    let (mut a, mut b) = (node("a", 1, true), node("b", 2, false));
    for node in [&a, &b] {
        node.set_answer(roster(1, vec![a.entry(), b.entry()]));
    }
    drop((a.open_with_retry("b"), b.open_with_retry("a")));
    let (with_keys, without_keys) = (a.pack("mirror"), b.pack("mirror"));

    ask_on(&with_keys["bus"], "b", "mirror", "echo");
    let (keys, client) = match full_answer(&with_keys["bus"]).unwrap() {
        (ConnectAnswer::OpenedWithKeys(keys), end) => (Some(keys), blocking(end)),
        (_, end) => (None, blocking(end)),
    };
    let far_server = blocking(accept_client(&without_keys["door"]).1);
    assert_arrives(&client, keys, &far_server);

    ask_on(&without_keys["bus"], "a", "mirror", "echo");
    let (answer, far_client) = full_answer(&without_keys["bus"]).unwrap();
    std::assert_matches!(answer, ConnectAnswer::OpenedAcross(_));
    let packet = with_keys["door"].receive(&mut ReceiveBuffer::new(), RecvFlags::empty());
    let mut packet = packet.unwrap().unwrap();
    let server = blocking(packet.descriptors.pop().unwrap().into());
    let far_client = blocking(far_client);
    assert_arrives(&server, Door::decode(&packet.bytes).unwrap().1, &far_client);

    let service = "mirror".into();
    a.supply(SupplyCall::Revoke { service });
    assert!(
        [&client, &server, &far_client, &far_server]
            .into_iter()
            .all(is_closed)
    );
}
