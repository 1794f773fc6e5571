//! Tries the addresses of a new configuration.

use node_config::{NodeConfig, Platform};
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};

/// Refuses a new address on which the node could not listen, so that it need not restart to
/// find that out.
pub(super) fn check(
    new: &NodeConfig,
    running: &NodeConfig,
    platform: Platform,
) -> Result<(), String> {
    let old = Vec::from_iter(tcp_addresses(running));
    for address in tcp_addresses(new).filter(|address| !old.contains(address)) {
        // The node releases its own ports when it restarts.
        let is_own = old.iter().any(|one| one.port() == address.port());
        let probe = SocketAddr::new(address.ip(), if is_own { 0 } else { address.port() });
        match TcpListener::bind(probe).map_err(|error| error.kind()) {
            Err(ErrorKind::AddrInUse) => return Err(format!("{address} is in use")),
            // The same change can give an appliance the address.
            Err(ErrorKind::AddrNotAvailable) if platform == Platform::Host => {
                return Err(format!("{} is not an address of this host", address.ip()));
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
