//! The addresses at which the node itself listens.

use crate::Error;
use manifests::Endpoint;
use node_config::NodeConfig;
use rustix::io::Errno;
use std::net::SocketAddr;
use system_service::{Answer, Call, Init};

/// The configured addresses for clients, by their names in manifests.
pub fn addresses(node: &NodeConfig) -> impl Iterator<Item = (&'static str, SocketAddr)> {
    let all = [
        ("s3", node.s3.listen),
        ("ssh", node.ssh.listen),
        ("web", node.web.listen),
        ("https", node.https.listen),
        ("http3", node.https.http3_address()),
        ("http", node.https.http),
        ("console-plain", node.console_without_tls()),
        ("console-tls", node.console_with_tls()),
    ];
    all.into_iter().filter_map(|(name, at)| Some((name, at?)))
}

/// Why a guest cannot have a listener: the node needs the address. Init opens the guests' listeners
/// before the bus opens the node's own, and a guest must not keep the node from starting.
pub(crate) fn obstacle(endpoint: Endpoint, node: &NodeConfig) -> Option<String> {
    let wanted = endpoint.address;
    let overlaps = |(name, at): (_, SocketAddr)| {
        let is_any = at.ip().is_unspecified() || wanted.ip().is_unspecified();
        let is_same_protocol = Endpoint::of_listener(name, at).is_udp == endpoint.is_udp;
        is_same_protocol && at.port() == wanted.port() && (is_any || at.ip() == wanted.ip())
    };
    // An appliance binds the mesh and gossip ports on all addresses.
    let cluster_address = match endpoint.is_udp {
        true => node.cluster.gossip(),
        false => node.cluster.mesh(),
    };
    let is_used = addresses(node).any(overlaps)
        || cluster_address.is_some_and(|at| at.port() == wanted.port());
    is_used.then(|| format!("{endpoint} is in use by the node itself: choose another address"))
}

/// Refuses a new address on which the node could not listen, so that it need not restart to
/// find that out.
pub(crate) fn check(new: &NodeConfig, running: &NodeConfig, init: &Init) -> Result<(), Error> {
    let old = Vec::from_iter(tcp_addresses(running));
    for address in tcp_addresses(new).filter(|address| !old.contains(address)) {
        // The node releases its own ports when it restarts.
        let is_own = old.iter().any(|one| one.port() == address.port());
        let probe = SocketAddr::new(address.ip(), if is_own { 0 } else { address.port() });
        let Answer::Errno(Some(errno)) = init.call(Call::Probe(probe)).map_err(Error::system)?
        else {
            continue;
        };
        match Errno::from_raw_os_error(errno) {
            Errno::ADDRINUSE => return Err(Error::InUse(address)),
            // The same change can give an appliance the address.
            Errno::ADDRNOTAVAIL if !init.board.is_appliance => {
                return Err(Error::NotOwnAddress(address.ip()));
            }
            _ => {}
        }
    }
    Ok(())
}

fn tcp_addresses(node: &NodeConfig) -> impl Iterator<Item = SocketAddr> {
    let clients = node.listeners().into_iter().filter_map(|(_, _, at)| at);
    clients.chain(node.cluster.mesh())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guest_never_takes_an_address_of_the_node() {
        let text = "cluster.mesh = '192.0.2.1:3901'\nhttps.listen = '[::]:443'\nhttps.http3 = true";
        let node = NodeConfig::parse(text).unwrap();
        for taken in [
            "127.0.0.1:443",
            "127.0.0.1:443/udp",
            "0.0.0.0:3901",
            "0.0.0.0:3901/udp",
        ] {
            let why = obstacle(taken.parse().unwrap(), &node).unwrap();
            assert!(why.contains("by the node itself"), "{why}");
        }
        assert!(obstacle("127.0.0.1:0".parse().unwrap(), &node).is_none());
    }
}
