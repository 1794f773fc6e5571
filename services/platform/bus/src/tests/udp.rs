//! A service that dials a UDP peer reaches that peer only.

use super::*;
use rustix::net::sendmsg_addr;
use std::io::IoSlice;
use std::net::UdpSocket;
use std::time::Duration;

const TIMEOUT: Option<Duration> = Some(Duration::from_secs(20));

/// A name server, a bus that knows it as `own`, and the descriptors of the resolver.
fn start() -> (UdpSocket, TestBus, BTreeMap<String, Channel>) {
    let server = UdpSocket::bind(ANY_PORT).unwrap();
    server.set_read_timeout(TIMEOUT).unwrap();
    let mut bus = TestBus::start_with(&format!("own={}", server.local_addr().unwrap()));
    let resolver = bus.pack("resolver");
    (server, bus, resolver)
}

/// Treats the descriptor as a UDP socket, as a compromised service could.
fn dial_server(bus: &Channel) -> UdpSocket {
    let socket = UdpSocket::from(dial(bus, "nameserver", "own").unwrap());
    socket.set_nonblocking(false).unwrap();
    socket.set_read_timeout(TIMEOUT).unwrap();
    socket
}

#[test]
fn sendmsg_cannot_choose_the_destination() {
    let (server, _bus, resolver) = start();
    let (socket, mut bytes) = (dial_server(&resolver["bus"]), [0; 5]);
    let other = UdpSocket::bind(ANY_PORT).unwrap();
    let (to, parts) = (other.local_addr().unwrap(), [IoSlice::new(b"query")]);
    sendmsg_addr(
        &socket,
        &to,
        &parts,
        &mut Default::default(),
        SendFlags::empty(),
    )
    .unwrap();
    let (_, source) = server.recv_from(&mut bytes).unwrap();
    assert_eq!(&bytes, b"query");
    other.set_nonblocking(true).unwrap();
    other.recv(&mut bytes).unwrap_err();

    other.send_to(b"spoof", source).unwrap();
    server.send_to(b"", source).unwrap();
    server.send_to(b"reply", source).unwrap();
    socket.recv(&mut bytes).unwrap();
    assert_eq!(&bytes, b"reply");
}

#[test]
fn rejected_datagram_is_reported_as_an_empty_packet() {
    let (server, _bus, resolver) = start();
    // The port stays reserved, but rejects all other senders.
    server.connect(server.local_addr().unwrap()).unwrap();
    let socket = dial_server(&resolver["bus"]);
    for _ in 0..2 {
        socket.send(b"query").unwrap();
        assert_eq!(socket.recv(&mut [0; 5]).unwrap(), 0);
    }
}

#[test]
fn udp_sockets_are_limited_released_and_revoked() {
    let (_server, mut bus, resolver) = start();
    for _ in 0..2 * CONNECTIONS_MAX {
        dial_server(&resolver["bus"]);
    }
    let held = Vec::from_iter((0..CONNECTIONS_MAX).map(|_| dial_server(&resolver["bus"])));
    let refused = dial(&resolver["bus"], "nameserver", "own").unwrap_err();
    assert_eq!(refused, BusError::Quota);
    let service = "resolver".into();
    bus.supply(SupplyCall::Revoke { service }).0.unwrap();
    assert!(held.iter().all(|socket| socket.send(b"query").is_err()));
}

#[test]
fn guest_gets_a_udp_socket_and_the_policy_shows_it() {
    let manifest = r#"name = "dig"
about = "x"
rank = 90
profile = "guest"
program = "dig"
limits = { memory_mb = 1, processes = 1, open_files = 16 }
grant = [{ name = "bus", kind = "bus", why = "x" }]
dials = [{ kind = "nameserver", why = "x" }]"#;
    let (server, guests) = (UdpSocket::bind(ANY_PORT).unwrap(), [("dig", manifest)]);
    let address = server.local_addr().unwrap();
    let mut bus = TestBus::start_as(&format!("own={address}"), None, &guests);
    let guest = bus.pack("dig");
    assert_eq!(dial_server(&guest["bus"]).peer_addr().unwrap(), address);
    let policy = manifests::testing::policy(&guests).unwrap();
    let reach = policy.can("dig", "outside:any-udp");
    assert!(matches!(reach, manifests::Reach::Path(_)), "{reach}");
}
