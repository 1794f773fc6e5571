//! The peers of sockets, as the kernel reports them (sock_diag(7), /proc/net of proc(5)). They
//! prove that the processes hold exactly the connections that their manifests declare.
//!
//! The kernel reports only sockets of init's own network namespace. The services run in an empty
//! one, where a socket can reach no other process.

use netlink_packet_core_09::{
    NLM_F_DUMP, NLM_F_REQUEST, NetlinkHeader, NetlinkMessage, NetlinkPayload,
};
use netlink_packet_sock_diag::SockDiagMessage;
use netlink_packet_sock_diag::unix::{ShowFlags, StateFlags, UnixRequest};
use protocol::inspect::{Process, SocketEnd};
use rustix::io::Errno;
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send, socket_with,
};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

/// The receive buffer size: netlink(7) advises 8 KiB, but a dump uses up to 32 KiB.
const REPLY_BYTES: usize = 32 * 1024;

/// A socket of init's network namespace.
enum Socket {
    /// A Unix socket: the inode of its peer, if it has one.
    Unix(Option<u64>),
    /// A TCP or UDP socket: its own address, and the address of its peer if it has one.
    Inet(SocketAddr, Option<SocketAddr>),
}

/// Sets the peer of every socket of `processes`. `net` reads a file of /proc/self/net.
pub(crate) fn fill_peers(processes: &mut [Process], net: impl Fn(&str) -> Option<String>) {
    let known = unix_sockets().map(|mut known| {
        for file in ["tcp", "tcp6", "udp", "udp6"] {
            let text = net(file).unwrap_or_default();
            let lines = text.lines().skip(1);
            known.extend(lines.filter_map(inet_line));
        }
        known
    });
    let holders = holders(processes);
    for process in processes {
        let sockets = process.descriptors.iter();
        process.sockets = sockets
            .filter_map(|(number, link_target)| Some((*number, inode(link_target)?)))
            .map(|(number, inode)| {
                let end = match known.as_ref().map(|known| known.get(&inode)) {
                    Err(_) => SocketEnd::Unknown,
                    Ok(None) => SocketEnd::EmptyNetwork,
                    Ok(Some(Socket::Inet(own, peer))) => SocketEnd::Inet {
                        own: own.to_string(),
                        peer: peer.map(|peer| peer.to_string()),
                    },
                    Ok(Some(Socket::Unix(peer))) => SocketEnd::Unix(
                        peer.and_then(|peer| holders.get(&peer))
                            .map(|names| names.iter().cloned().collect())
                            .unwrap_or_default(),
                    ),
                };
                (number, end)
            })
            .collect();
    }
}

/// Whether this kernel reports the peers of Unix sockets.
pub fn can_query_peers() -> bool {
    unix_sockets().is_ok()
}

/// The names of the processes that hold each socket, by inode.
fn holders(processes: &[Process]) -> BTreeMap<u64, BTreeSet<String>> {
    let mut holders: BTreeMap<u64, BTreeSet<String>> = BTreeMap::new();
    for process in processes {
        for inode in process.descriptors.iter().filter_map(|one| inode(&one.1)) {
            let names = holders.entry(inode).or_default();
            names.insert(process.name.clone());
        }
    }
    holders
}

/// The number in `socket:[123]`.
fn inode(link_target: &str) -> Option<u64> {
    link_target
        .strip_prefix("socket:[")?
        .strip_suffix(']')?
        .parse()
        .ok()
}

/// All Unix sockets of this network namespace, with their peers.
fn unix_sockets() -> Result<BTreeMap<u64, Socket>, Errno> {
    let socket = socket_with(
        AddressFamily::NETLINK,
        SocketType::RAW,
        SocketFlags::CLOEXEC,
        Some(netlink::SOCK_DIAG),
    )?;
    let mut header = NetlinkHeader::default();
    header.flags = NLM_F_REQUEST | NLM_F_DUMP;
    let request = SockDiagMessage::UnixRequest(UnixRequest {
        state_flags: StateFlags::all(),
        inode: 0,
        show_flags: ShowFlags::PEER,
        cookie: [0xff; 8],
    });
    let mut message = NetlinkMessage::new(header, request.into());
    message.finalize();
    let mut bytes = vec![0; message.buffer_len()];
    message.serialize(&mut bytes);
    send(&socket, &bytes, SendFlags::empty())?;

    let mut known = BTreeMap::new();
    let mut buffer = vec![0; REPLY_BYTES];
    loop {
        // The kernel queues the response synchronously, so there is no need to block.
        let (_, length) = recv(&socket, buffer.as_mut_slice(), RecvFlags::DONTWAIT)?;
        let mut rest = buffer.get(..length).unwrap_or_default();
        while !rest.is_empty() {
            let reply = NetlinkMessage::<SockDiagMessage>::deserialize(rest);
            let reply = reply.map_err(|_| Errno::BADMSG)?;
            match reply.payload {
                NetlinkPayload::Done(_) => return Ok(known),
                NetlinkPayload::Error(error) => {
                    return Err(Errno::from_raw_os_error(-error.raw_code()));
                }
                NetlinkPayload::InnerMessage(SockDiagMessage::UnixResponse(unix)) => {
                    let peer = unix.peer().filter(|peer| *peer != 0).map(u64::from);
                    known.insert(u64::from(unix.header.inode), Socket::Unix(peer));
                }
                _ => {}
            }
            // Messages are 4-byte aligned.
            let taken = (reply.header.length as usize).next_multiple_of(4).max(4);
            rest = rest.get(taken..).unwrap_or_default();
        }
    }
}

/// A line of /proc/net/tcp or udp: the inode, the socket's own address and its peer's, for example
/// `0: 0100007F:0F3C 00000000:0000 …`.
fn inet_line(line: &str) -> Option<(u64, Socket)> {
    let mut fields = line.split_whitespace();
    let own = inet_address(fields.nth(1)?)?;
    let peer = inet_address(fields.next()?)?;
    let peer = Some(peer).filter(|peer| !peer.ip().is_unspecified());
    // After the addresses: state, queues, timer, retransmits, user, timeouts; then the inode.
    Some((fields.nth(6)?.parse().ok()?, Socket::Inet(own, peer)))
}

/// Parses an address such as `0100007F:0F3C`.
fn inet_address(text: &str) -> Option<SocketAddr> {
    let (address, port) = text.split_once(':')?;
    let port = u16::from_str_radix(port, 16).ok()?;
    // Groups of four bytes, each written as a number in native byte order.
    let mut bytes = hex::decode(address).ok()?;
    for group in bytes.as_chunks_mut::<4>().0 {
        *group = u32::from_be_bytes(*group).to_ne_bytes();
    }
    let ip = match <[u8; 4]>::try_from(bytes) {
        Ok(v4) => IpAddr::from(v4),
        Err(bytes) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };
    Some(SocketAddr::new(ip, port))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test that fails may panic")]
    use super::*;
    use rustix::net::socketpair;
    use std::os::fd::{AsFd, AsRawFd};

    #[test]
    fn socket_that_is_connected_to_port_0_has_a_peer() {
        let line = "0: 0100007F:0F3C 0101A8C0:0000 01 0:0 0:0 0 0 0 77";
        assert!(matches!(
            inet_line(line),
            Some((77, Socket::Inet(_, Some(_))))
        ));
    }

    fn process(name: &str, sockets: &[&dyn AsFd]) -> Process {
        let inode = |one: &&dyn AsFd| rustix::fs::fstat(one.as_fd()).unwrap().st_ino;
        let number = |one: &&dyn AsFd| one.as_fd().as_raw_fd() as u32;
        let descriptors = sockets
            .iter()
            .map(|one| (number(one), format!("socket:[{}]", inode(one))));
        Process {
            name: name.into(),
            descriptors: descriptors.collect(),
            ..Process::default()
        }
    }

    fn read(file: &str) -> Option<String> {
        std::fs::read_to_string(format!("/proc/self/net/{file}")).ok()
    }

    #[test]
    fn every_socket_has_its_peer() {
        let flags = SocketFlags::CLOEXEC;
        let pair = || socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None).unwrap();
        let ((ours, theirs), (unpaired, gone)) = (pair(), pair());
        drop(gone);
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let udp = std::net::UdpSocket::bind("[::1]:0").unwrap();
        let connected = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let mut processes = [
            process("a", &[&ours, &unpaired, &listener, &udp, &connected]),
            process("b", &[&theirs]),
        ];
        fill_peers(&mut processes, read);
        let ends: Vec<SocketEnd> = processes[0]
            .sockets
            .iter()
            .map(|(_, end)| end.clone())
            .collect();
        let inet = |own: SocketAddr, peer: Option<SocketAddr>| SocketEnd::Inet {
            own: own.to_string(),
            peer: peer.map(|peer| peer.to_string()),
        };
        let listening = listener.local_addr().unwrap();
        assert_eq!(
            ends,
            [
                SocketEnd::Unix(vec!["b".into()]),
                SocketEnd::Unix(vec![]),
                inet(listening, None),
                inet(udp.local_addr().unwrap(), None),
                inet(connected.local_addr().unwrap(), Some(listening)),
            ]
        );
    }

    #[test]
    fn invalid_lines_are_skipped() {
        for line in [
            "",
            "0:",
            "0: 0100007F",
            "0: zz:0F3C a b c d e f g 1",
            "0: 01:0F3C a b c d e f g 1",
        ] {
            assert!(inet_line(line).is_none(), "{line:?}");
        }
    }
}
