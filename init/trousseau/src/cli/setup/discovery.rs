//! Finds machines in setup mode with a one-shot mDNS query (RFC 6762, 5.1).

use ::setup::mdns::{self, DATAGRAM_BYTES_MAX, GROUP};
use rustix::net::sockopt::set_ip_multicast_if;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::time::{Duration, Instant};

/// The query is repeated, because multicast over Wi-Fi is unreliable.
const QUERIES: usize = 3;
const QUERY_INTERVAL: Duration = Duration::from_millis(700);
const RECEIVE_TIMEOUT: Duration = Duration::from_millis(100);
const MACHINES_MAX: usize = 64;

/// The address of each host name. It is an error if no machine responds.
pub(super) fn machines() -> Result<BTreeMap<String, IpAddr>, String> {
    let found = query().map_err(|error| format!("mDNS: {error}"))?;
    if found.is_empty() {
        return Err(
            "no machine in the local network is waiting for setup; give the address on its screen"
                .into(),
        );
    }
    Ok(found)
}

fn query() -> io::Result<BTreeMap<String, IpAddr>> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.set_read_timeout(Some(RECEIVE_TIMEOUT))?;
    let interfaces = nix::ifaddrs::getifaddrs()?;
    let own =
        Vec::from_iter(interfaces.filter_map(|one| Some(one.address?.as_sockaddr_in()?.ip())));
    let (mut found, mut datagram) = (BTreeMap::new(), [0; DATAGRAM_BYTES_MAX]);
    for _ in 0..QUERIES {
        for address in &own {
            // An interface may be down, or lack multicast.
            if set_ip_multicast_if(&socket, address).is_ok() {
                let _ = socket.send_to(&mdns::query(), GROUP);
            }
        }
        let until = Instant::now() + QUERY_INTERVAL;
        while Instant::now() < until && found.len() < MACHINES_MAX {
            if let Ok((length, from)) = socket.recv_from(&mut datagram)
                && let Some(host) = datagram.get(..length).and_then(mdns::host_in)
            {
                found.entry(host).or_insert(from.ip());
            }
        }
    }
    Ok(found)
}
