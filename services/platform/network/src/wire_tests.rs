//! Tests of the client with the real kernel and a simple DHCP server, in two network namespaces
//! that are destroyed when their threads exit. They need root.

#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a panic is how a test fails"
)]
use super::*;
use crate::packet::{OPTIONS_AT, option};
use crate::samples::{MAC, answer_with_ip};
use nix::sched::{CloneFlags, unshare};
use nix::sys::socket::{setsockopt, sockopt};
use rustix::net::{AddressFamily, SocketFlags, SocketType, netlink, socket_with};
use std::fs::File;
use std::net::{Ipv4Addr, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd};
use std::process::Command;
use std::sync::Mutex;
use std::sync::mpsc::{Receiver, channel};
use std::thread;

const SERVER: [u8; 4] = [10, 0, 2, 2];
const TAKEN: [u8; 4] = [10, 0, 2, 14];
const FIRST: [u8; 4] = [10, 0, 2, 15];
const OTHER: [u8; 4] = [10, 0, 2, 16];
const TIMEOUT: Duration = Duration::from_secs(30);

/// Runs ip(8) in the network namespace of this thread, and returns its output.
fn ip(args: &str) -> String {
    let done = Command::new("ip").args(args.split(' ')).output().unwrap();
    let output = String::from_utf8_lossy(&done.stderr);
    assert!(done.status.success(), "ip {args}: {output}");
    String::from_utf8(done.stdout).unwrap()
}

/// The type of a message that the client has sent.
struct SentKind(u8);

/// The other end of the cable: a server that first offers an address in use, then `FIRST`, and
/// `OTHER` after the cable is reconnected.
fn serve(network: File, output: &std::sync::mpsc::Sender<SentKind>) {
    ip("link set lo up");
    let far = |address: [u8; 4]| format!("address add {}/24 dev far", Ipv4Addr::from(address));
    ip(&far(SERVER));
    ip(&far(TAKEN));
    ip("link set far up");
    let socket = UdpSocket::bind("0.0.0.0:67").unwrap();
    socket.set_broadcast(true).unwrap();
    setsockopt(&socket, sockopt::BindToDevice, &"far".into()).unwrap();
    let (mut given, mut bytes) = (TAKEN, [0; 1_500]);
    while let Ok((count, _)) = socket.recv_from(&mut bytes) {
        let query = &bytes[..count];
        // This client sends the message type as its first option.
        assert_eq!(query[OPTIONS_AT], option::KIND);
        let kind = query[OPTIONS_AT + 2];
        // After the message type and the client identifier (9 bytes): the requested address and the
        // server.
        let requested = &query[OPTIONS_AT + 12..];
        let reboots =
            kind == 3 && requested[0] == option::REQUESTED && requested[6] != option::SERVER;
        let answer = match kind {
            1 => Some(answer_with_ip(query, 2, 3_600, given)),
            3 if reboots && requested[2..6] != OTHER => {
                // The client is in another network now.
                given = OTHER;
                Some(answer_with_ip(query, 6, 0, [0; 4]))
            }
            3 => Some(answer_with_ip(query, 5, 3_600, given)),
            _ => {
                given = FIRST;
                None
            }
        };
        if let Some(answer) = answer {
            socket.send_to(&answer, "255.255.255.255:68").unwrap();
        }
        if output.send(SentKind(kind)).is_err() {
            break;
        }
    }
    drop(network);
}

/// The client's sockets, as `init` creates them.
fn sockets() -> (OwnedFd, OwnedFd) {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let routes = socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, None).unwrap();
    rustix::net::bind(&routes, &netlink::SocketAddrNetlink::new(0, 1)).unwrap();
    let dhcp = UdpSocket::bind("0.0.0.0:68").unwrap();
    dhcp.set_broadcast(true).unwrap();
    dhcp.set_nonblocking(true).unwrap();
    setsockopt(&dhcp, sockopt::Ipv4PacketInfo, &true).unwrap();
    (routes, dhcp.into())
}

fn network_of(sockets: (OwnedFd, OwnedFd)) -> Network {
    network_with(sockets, &[], &[])
}

fn network_with(sockets: (OwnedFd, OwnedFd), addresses: &[&str], gateways: &[&str]) -> Network {
    let address = |text: &&str| (text.parse().unwrap(), 24);
    let mut network = Network {
        routes: Routes::new(sockets.0),
        dhcp: Datagrams(sockets.1),
        settings: Settings {
            node: "attic".into(),
            addresses: addresses.iter().map(address).collect(),
            gateways: gateways.iter().map(|one| one.parse().unwrap()).collect(),
            interface: Some("eth0".into()),
        },
        seed: 1,
        inherited: BTreeMap::new(),
        inherited_fixed: BTreeMap::new(),
        inherited_is_complete: false,
        interfaces: BTreeMap::new(),
        has_address: false,
    };
    network.routes.request_addresses().unwrap();
    run_until(&mut network, "the addresses are known", |network| {
        network.inherited_is_complete
    });
    set_carrier(&mut network, true);
    network
}

/// Simulates the kernel's event for a network card. (The kernel reports this interface as a virtual
/// one, which the client ignores.)
fn set_carrier(network: &mut Network, carrier: bool) {
    let listing = ip("-oneline link show dev eth0");
    let index = listing.split(':').next().unwrap().parse().unwrap();
    network.handle_event(KernelEvent::Link(NetworkLink {
        index,
        name: "eth0".into(),
        mac: MAC,
        up: true,
        carrier,
    }));
}

fn run_until(network: &mut Network, what: &str, condition: impl Fn(&Network) -> bool) {
    let end = Instant::now() + TIMEOUT;
    while !condition(network) {
        assert!(Instant::now() < end, "timed out waiting for: {what}");
        network.process_pending();
        thread::sleep(Duration::from_millis(20));
    }
}

/// Runs the test in its own network namespace, with `eth0` connected to the server.
fn with_server(test: impl FnOnce(&Receiver<SentKind>) + Send + 'static) {
    // While another test starts ip(8), the child holds copies of this test's sockets.
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let _turn = ONE_AT_A_TIME.lock();
    let isolate = || unshare(CloneFlags::CLONE_NEWNET);
    let (send_namespace, far) = channel();
    let (output, received) = channel();
    let (plugged, is_plugged) = channel::<()>();
    thread::spawn(move || {
        let own = isolate()
            .ok()
            .map(|()| File::open("/proc/thread-self/ns/net").unwrap());
        let fd = own.as_ref().map(AsRawFd::as_raw_fd);
        send_namespace.send(fd).unwrap();
        if let (Some(own), Ok(())) = (own, is_plugged.recv()) {
            serve(own, &output);
        }
    });
    let Some(far) = far.recv().unwrap() else {
        eprintln!("NOT TESTED: creating a network namespace requires root");
        return;
    };
    let client = thread::spawn(move || {
        isolate().unwrap();
        // The kernel distinguishes primary and secondary addresses.
        ip("link set lo up");
        let far = format!("/proc/{}/fd/{far}", std::process::id());
        ip(&format!(
            "link add eth0 type veth peer name far netns {far}"
        ));
        ip("link set eth0 up");
        plugged.send(()).unwrap();
        test(&received);
    });
    client.join().unwrap();
}

#[test]
fn interface_never_has_more_than_one_address() {
    with_server(|received| {
        let mut network = network_of(sockets());
        let addresses = || ip("-4 -oneline address show dev eth0");
        let has_only = |address: [u8; 4]| {
            let (all, wanted) = (addresses(), format!(" {}/24 ", Ipv4Addr::from(address)));
            all.lines().count() == 1 && all.contains(&wanted) && !all.contains("secondary")
        };
        run_until(&mut network, "the first free address", |_| has_only(FIRST));
        let kinds: Vec<u8> = received.try_iter().map(|SentKind(kind)| kind).collect();
        assert_eq!(kinds, [1, 3, 4, 1, 3], "an address in use is declined");
        let has_route = || ip("route show default").contains("via 10.0.2.2 dev eth0");
        assert!(has_route());

        // The cable is connected to another network, whose server grants another address of the
        // same range.
        set_carrier(&mut network, false);
        set_carrier(&mut network, true);
        run_until(&mut network, "the other address", |_| has_only(OTHER));
        assert!(has_route());

        // The next process takes over the address.
        drop(network);
        received.try_iter().for_each(drop);
        let mut network = network_of(sockets());
        run_until(&mut network, "the former address is requested", |_| {
            matches!(received.try_recv(), Ok(SentKind(3)))
        });
        assert!(has_only(OTHER) && has_route());
    });
}

#[test]
fn changed_settings_leave_no_old_address_or_route() {
    with_server(|_| {
        let state = || {
            let addresses = ip("-oneline address show dev eth0 scope global");
            let routes = ip("-4 route show default") + &ip("-6 route show default");
            let addresses = addresses.lines().map(|line| line.split_whitespace().nth(3));
            let routes = routes.lines().map(|line| line.split(' ').nth(2));
            Vec::from_iter(addresses.chain(routes).flatten()).join(" ")
        };
        let steps: [(&[&str], &[&str], &str); 5] = [
            (
                &["10.0.2.7", "fd00::7"],
                &["10.0.2.1", "fd00::1"],
                "10.0.2.7/24 fd00::7/24 10.0.2.1 fd00::1",
            ),
            (&["10.0.2.8"], &["10.0.2.3"], "10.0.2.8/24 10.0.2.3"),
            (&["10.0.2.8"], &[], "10.0.2.8/24"),
            (&[], &[], "10.0.2.15/24 10.0.2.2"),
            (&["10.0.2.9"], &[], "10.0.2.9/24"),
        ];
        for (addresses, gateways, expected) in steps {
            let mut network = network_with(sockets(), addresses, gateways);
            run_until(&mut network, expected, |_| state() == expected);
        }
    });
}
