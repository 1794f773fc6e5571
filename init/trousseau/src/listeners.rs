//! The node's client-facing listeners. The launcher opens them, because the bus has no privilege to
//! bind ports below 1024. The launcher keeps them open across upgrade restarts, so that clients
//! wait instead of being refused.

use config::listeners::addresses;
use manifests::Endpoint;
use node_client::web_address::chosen_web;
use node_config::{Console, NodeConfig, Platform};
use rustix::net::{SocketType, getsockname, sockopt};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::path::Path;

/// Listeners, under the names that manifests use.
pub(crate) type Listeners = Vec<(&'static str, OwnedFd)>;

/// The address at which a client on this host reaches a listener.
pub(crate) fn local(address: SocketAddr) -> SocketAddr {
    match address.ip().is_unspecified() {
        true => ([127, 0, 0, 1], address.port()).into(),
        false => address,
    }
}

/// Returns a listener for each configured address, reusing those in `kept`. If binding fails, the
/// bus retries it and reports the error.
pub(crate) fn open(node: &NodeConfig, mut kept: Vec<OwnedFd>) -> Listeners {
    let opened = addresses(node).filter_map(|(name, address)| {
        let endpoint = Endpoint::of_listener(name, address);
        let found = kept
            .iter()
            .position(|one| endpoint_of(one) == Some(endpoint));
        let found = found.map(|at| kept.swap_remove(at));
        Some((name, found.or_else(|| bus::open_when_free(endpoint).ok())?))
    });
    opened.collect()
}

/// Closes the listeners that a node with the configuration `next` does not use. The keeper would
/// otherwise hold their addresses, where clients would wait forever.
pub(crate) fn close_unused(open: &mut Listeners, mut next: NodeConfig, data: &Path) {
    if next.console.listen.is_none() && has_default_s3_port(&next) {
        next.console.listen = Console::at(Some(DEFAULT_CONSOLE)).listen;
    }
    next.web.listen = next.web.listen.or_else(|| chosen_web(data));
    let wanted = addresses(&next).map(|(name, at)| Some(Endpoint::of_listener(name, at)));
    let wanted = Vec::from_iter(wanted);
    open.retain(|(_, listener)| wanted.contains(&endpoint_of(listener)));
}

/// The default port of the web console.
pub(crate) const CONSOLE_PORT: u16 = 3909;
const DEFAULT_CONSOLE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), CONSOLE_PORT);

/// Gives a node on the default S3 port a web console on the loopback interface, unless it is
/// configured otherwise. If the port is taken, the node starts without a console.
pub(crate) fn add_default_console(node: &mut NodeConfig, kept: &mut Vec<OwnedFd>) {
    if node.console.listen.is_some() || !has_default_s3_port(node) {
        return;
    }
    if addresses(node)
        .map(|(_, at)| at)
        .chain(node.cluster.mesh())
        .any(|at| at.port() == CONSOLE_PORT)
    {
        return;
    }
    if reserve(DEFAULT_CONSOLE, kept, "console") {
        node.console.listen = Console::at(Some(DEFAULT_CONSOLE)).listen;
    }
}

fn has_default_s3_port(node: &NodeConfig) -> bool {
    let port = |node: &NodeConfig| node.s3.listen.map(|address| address.port());
    port(node) == port(&NodeConfig::defaults(Platform::Host))
}

/// Uses the address from [`chosen_web`], unless one is configured. If the port is taken, the node
/// starts without web sites.
pub(crate) fn add_chosen_web(data: &Path, node: &mut NodeConfig, kept: &mut Vec<OwnedFd>) {
    if let (None, Some(address)) = (node.web.listen, chosen_web(data)) {
        node.web.listen = reserve(address, kept, "web").then_some(address);
    }
}

/// Adds a listener to `kept`, or prints a warning that suggests `option` for choosing another
/// address.
fn reserve(address: SocketAddr, kept: &mut Vec<OwnedFd>, option: &str) -> bool {
    if !kept.iter().any(|one| address_of(one) == Some(address)) {
        match bus::open_when_free(Endpoint::of_listener(option, address)) {
            Ok(listener) => kept.push(listener),
            Err(errno) => {
                let advice = format!("use --{option} to choose another address");
                crate::output::warn(&format!("cannot listen on {address}: {errno}; {advice}"));
                return false;
            }
        }
    }
    true
}

fn address_of(listener: &OwnedFd) -> Option<SocketAddr> {
    SocketAddr::try_from(getsockname(listener).ok()?).ok()
}

fn endpoint_of(listener: &OwnedFd) -> Option<Endpoint> {
    Some(Endpoint {
        address: address_of(listener)?,
        is_udp: sockopt::socket_type(listener).ok()? == SocketType::DGRAM,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reused_sockets_are_matched_by_protocol_too() {
        let udp = OwnedFd::from(std::net::UdpSocket::bind("127.0.0.1:0").unwrap());
        let address = address_of(&udp).unwrap();
        let text = format!("https.listen = '{address}'\nhttps.http3 = true");
        let opened = open(&NodeConfig::parse(&text).unwrap(), vec![udp]);
        let is_udp = |(name, one): &(_, OwnedFd)| (*name, endpoint_of(one).unwrap().is_udp);
        let protocols = Vec::from_iter(opened.iter().map(is_udp));
        assert_eq!(protocols, [("https", false), ("http3", true)]);
    }
}
