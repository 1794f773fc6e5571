//! Tests with clients of a placed service, which runs on some nodes only and may move.

use super::node::{Node, blocking, roster};
use super::{assert_transfers, close, is_closed};
use crate::tests::{accept_client, ask, full_answer};
use protocol::Channel;
use protocol::bus::{Accept, BusError, ConnectAnswer, Origin, REMOTE_TIMEOUT_MS, SupplyCall};
use protocol::cluster::{NodeEntry, NodeKey, NodeStatus};
use std::collections::BTreeMap;
use std::net::TcpListener;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

/// The manifests of the placed service `greeter` and of its client.
fn manifests(client: &str) -> [(&'static str, String); 2] {
    let limits = "[limits]\nmemory_mb = 1\nprocesses = 1\nopen_files = 16\n";
    let greeter = format!(
        "name = \"greeter\"\nabout = \"x\"\nrank = 90\nprofile = \"console\"\nprogram = \"x\"\n\
         placement = {{ count = 1, zones = \"any\" }}\n\
         grant = [{{ name = \"door\", kind = \"door\", why = \"x\" }}]\n\
         serves = [{{ conversation = \"greeting\", to = [{client:?}], across = true, why = \"x\" }}]\n{limits}"
    );
    let client = format!(
        "name = {client:?}\nabout = \"x\"\nrank = 91\nprofile = \"console\"\nprogram = \"x\"\n\
         grant = [{{ name = \"bus\", kind = \"bus\", why = \"x\" }}]\n\
         calls = [{{ service = \"greeter\", conversation = \"greeting\", across = true, why = \"x\" }}]\n{limits}"
    );
    [("greeter.toml", greeter), ("client.toml", client)]
}

/// A node with the greeter's manifest, which accepts the service `client`.
fn node(name: &str, seed: u8, client: &str) -> Node {
    let manifests = manifests(client);
    let extra: Vec<_> = manifests
        .iter()
        .map(|(file, text)| (*file, text.as_str()))
        .collect();
    Node::start_with(name, seed, &extra)
}

/// Two such nodes that know each other, and the bus channel of the client on the first.
fn two_nodes() -> (Node, Node, Channel) {
    two_nodes_for("caller")
}

/// Like `two_nodes`, but the greeter on the second node accepts `client`.
fn two_nodes_for(client: &str) -> (Node, Node, Channel) {
    let (mut a, b) = (node("a", 1, "caller"), node("b", 2, client));
    for node in [&a, &b] {
        node.set_answer(roster(1, vec![a.entry(), b.entry()]));
    }
    // Waits until `b` knows `a` as well.
    drop(a.open_with_retry("b"));
    let caller = a.bus_of("caller");
    (a, b, caller)
}

impl Node {
    /// Sets the other nodes on which the greeter runs. `None` means that it runs here.
    fn place_greeter(&mut self, nodes: Option<&[&str]>) {
        let nodes = nodes.map(|nodes| nodes.iter().map(|node| (*node).to_owned()).collect());
        let services = nodes.map(|nodes| ("greeter".to_owned(), nodes));
        self.supply(SupplyCall::Elsewhere {
            services: services.into_iter().collect(),
        });
    }
}

fn ask_for_greeter(caller: &Channel) {
    ask(caller, "greeter", "greeting");
}

/// The stream to another node in the bus's response.
fn stream(caller: &Channel) -> UnixStream {
    match full_answer(caller).unwrap() {
        (ConnectAnswer::OpenedAcross(_), end) => blocking(end),
        (ConnectAnswer::Opened, _) => panic!("it does not run here"),
        (ConnectAnswer::OpenedWithKeys(_), _) => panic!("its manifest has no `session_keys`"),
        (ConnectAnswer::OpenedFrom(_), _) => panic!("it has dialled no UDP peer"),
        (ConnectAnswer::Listening, _) => panic!("it has asked for no listener"),
    }
}

/// Accepts a client of a greeter.
fn accept_greeting(greeter: &BTreeMap<String, Channel>) -> (Accept, UnixStream) {
    let (accept, end) = accept_client(&greeter["door"]);
    (accept, blocking(end))
}

/// A roster entry for a node `c` that accepts connections and never responds.
fn unresponsive_node(like: &Node) -> (NodeEntry, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let entry = NodeEntry {
        name: "c".into(),
        key: NodeKey([9; 32]),
        mesh: listener.local_addr().unwrap().to_string(),
        ..like.entry()
    };
    (entry, listener)
}

#[test]
fn client_reaches_a_placed_service_on_any_node() {
    let (mut a, mut b, caller) = two_nodes();
    let greeter = b.pack("greeter");
    a.place_greeter(Some(&["b"]));
    ask_for_greeter(&caller);
    let client = stream(&caller);
    let (accept, server) = accept_greeting(&greeter);
    assert_eq!(
        (accept.client.as_str(), accept.conversation.as_str()),
        ("caller", "greeting")
    );
    let name = "a".to_owned();
    assert_eq!(accept.origin, Origin::Member { name, key: a.key });
    assert_transfers(&client, &server, b"hello");
    // As soon as the service is placed on the client's own node, new connections go there. The
    // existing connection stays open.
    a.place_greeter(None);
    let own = a.pack("greeter");
    ask_for_greeter(&caller);
    let (how, _end) = full_answer(&caller).unwrap();
    assert_eq!(how, ConnectAnswer::Opened);
    assert_eq!(accept_client(&own["door"]).0.origin, Origin::Here);
    assert_transfers(&server, &client, b"still");
    // The call does not wait for a service that is about to stop here.
    a.place_greeter(Some(&["b"]));
    ask_for_greeter(&caller);
    let again = stream(&caller);
    assert_transfers(&again, &accept_greeting(&greeter).1, b"hello");
    close(client);
    assert!(is_closed(&server));
}

#[test]
fn call_during_a_move_connects_to_the_new_node() {
    let (mut a, mut b, caller) = two_nodes();
    // The nodes are still unknown. Then the service is placed on a node that does not run it yet.
    ask_for_greeter(&caller);
    a.place_greeter(Some(&[]));
    a.place_greeter(Some(&["b"]));
    std::thread::sleep(Duration::from_millis(500));
    let greeter = b.pack("greeter");
    let client = stream(&caller);
    let (_, server) = accept_greeting(&greeter);
    assert_transfers(&client, &server, b"hello");
    // The service stops there, so its clients see a hang-up, and starts here.
    drop(greeter);
    assert!(is_closed(&client));
    ask_for_greeter(&caller);
    std::thread::sleep(Duration::from_millis(500));
    a.place_greeter(None);
    let _own = a.pack("greeter");
    assert_eq!(full_answer(&caller).unwrap().0, ConnectAnswer::Opened);
}

#[test]
fn call_is_repeated_until_the_other_node_knows_this_one() {
    let (mut a, mut b) = (node("a", 1, "caller"), node("b", 2, "caller"));
    let (caller, greeter) = (a.bus_of("caller"), b.pack("greeter"));
    a.set_answer(roster(1, vec![a.entry(), b.entry()]));
    b.set_answer(roster(1, vec![b.entry()]));
    a.place_greeter(Some(&["b"]));
    let limit = Instant::now() + Duration::from_secs(60);
    while a.open_on("b", "metadata", "peers").unwrap_err() != BusError::UnknownToPeer {
        assert!(
            Instant::now() < limit,
            "b does not report that it does not know a"
        );
    }
    ask_for_greeter(&caller);
    std::thread::sleep(Duration::from_millis(500));
    b.set_answer(roster(2, vec![a.entry(), b.entry()]));
    assert_transfers(&stream(&caller), &accept_greeting(&greeter).1, b"hello");
}

#[test]
fn call_to_an_unavailable_service_fails_after_the_time_limit() {
    let (mut a, _b, caller) = two_nodes();
    a.place_greeter(Some(&["b"]));
    ask_for_greeter(&caller);
    assert_eq!(full_answer(&caller).unwrap_err(), BusError::Unavailable);
}

#[test]
fn callee_node_applies_its_own_manifests() {
    let (mut a, mut b, caller) = two_nodes_for("friend");
    let _greeter = b.pack("greeter");
    a.place_greeter(Some(&["b"]));
    ask_for_greeter(&caller);
    assert_eq!(full_answer(&caller).unwrap_err(), BusError::Denied);
    // A service without a placement is only on its own node, whatever the orchestrator sends.
    a.supply(SupplyCall::Elsewhere {
        services: vec![("block-store".into(), vec!["b".into()])],
    });
    let (front, _store) = (a.bus_of("s3-frontend"), a.pack("block-store"));
    ask(&front, "block-store", "object-blocks");
    assert_eq!(full_answer(&front).unwrap().0, ConnectAnswer::Opened);
}

#[test]
fn call_falls_back_from_an_unresponsive_node_to_another() {
    let (mut a, mut b, caller) = two_nodes();
    let (dead, _listener) = unresponsive_node(&a);
    let all = vec![a.entry(), b.entry(), dead];
    a.set_answer(roster(2, all));
    let greeter = b.pack("greeter");
    a.place_greeter(Some(&["c", "b"]));
    for _ in 0..2 {
        ask_for_greeter(&caller);
        let client = stream(&caller);
        assert_transfers(&client, &accept_greeting(&greeter).1, b"hello");
    }
}

#[test]
fn attempts_for_an_unresponsive_service_are_limited() {
    let (mut a, b, caller) = two_nodes();
    let (dead, listener) = unresponsive_node(&a);
    a.set_answer(roster(2, vec![a.entry(), b.entry(), dead]));
    a.place_greeter(Some(&["c"]));
    let begun = Instant::now();
    (0..40).for_each(|_| ask_for_greeter(&caller));
    let mut in_progress = vec![listener.accept().unwrap()];
    std::thread::sleep(Duration::from_millis(500));
    listener.set_nonblocking(true).unwrap();
    in_progress.extend(std::iter::from_fn(|| listener.accept().ok()));
    // Four for the calls, and one for a link.
    assert!(
        in_progress.len() <= 4 + 1,
        "{} at a time",
        in_progress.len()
    );
    // No call waits for the unresponsive node any longer, including those with an attempt in
    // progress.
    a.place_greeter(None);
    let _own = a.pack("greeter");
    for _ in 0..40 {
        assert_eq!(full_answer(&caller).unwrap().0, ConnectAnswer::Opened);
    }
    let after = begun.elapsed();
    assert!(
        after < Duration::from_millis(REMOTE_TIMEOUT_MS),
        "the calls were redirected after {after:?}"
    );
}

#[test]
fn connection_to_a_placed_service_ends_when_either_is_revoked() {
    let (mut a, mut b, mut caller) = two_nodes();
    let mut greeter = b.pack("greeter");
    a.place_greeter(Some(&["b"]));
    let connect = |caller: &Channel, greeter: &BTreeMap<String, Channel>| {
        ask_for_greeter(caller);
        let both = (stream(caller), accept_greeting(greeter).1);
        assert_transfers(&both.0, &both.1, b"hello");
        both
    };
    let both_end =
        |(client, server): (UnixStream, UnixStream)| is_closed(&client) && is_closed(&server);
    let of = |service: &str| SupplyCall::Revoke {
        service: service.into(),
    };

    let connection = connect(&caller, &greeter);
    a.supply(of("caller"));
    assert!(both_end(connection), "its client is revoked");

    let connection = connect(&caller, &greeter);
    b.supply(of("greeter"));
    assert!(both_end(connection), "the service is revoked");

    let connection = connect(&caller, &greeter);
    caller = a.bus_of("caller");
    assert!(both_end(connection), "its client has restarted");

    let connection = connect(&caller, &greeter);
    greeter = b.pack("greeter");
    assert!(both_end(connection), "the service has restarted");

    let connection = connect(&caller, &greeter);
    let mut revoked = a.entry();
    revoked.standing = NodeStatus::Revoked;
    b.set_answer(roster(2, vec![revoked, b.entry()]));
    assert!(both_end(connection), "the client's node is not a member");
    ask_for_greeter(&caller);
    assert_eq!(full_answer(&caller).unwrap_err(), BusError::Denied);
}
