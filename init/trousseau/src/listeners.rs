//! The listeners of a node for clients: S3, web sites and https. The launcher keeps them while the
//! node starts anew with another program, so that clients wait and are not refused.

use node_config::{Console, NodeConfig, Platform};
use rustix::net::getsockname;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;

/// By name, as in manifests.
pub(crate) type Listeners = Vec<(&'static str, OwnedFd)>;

/// The listeners for the addresses of this configuration: those of `kept`, or new ones. An address
/// that cannot be opened is left to the bus, which reports the reason.
pub(crate) fn open(node: &NodeConfig, mut kept: Vec<OwnedFd>) -> Listeners {
    let wanted = [
        ("s3", node.s3.listen),
        ("web", node.web.listen),
        ("https", node.https.listen),
        ("http", node.https.http),
        ("console-plain", node.console_without_tls()),
        ("console-tls", node.console_with_tls()),
    ];
    let wanted = wanted.into_iter();
    let opened = wanted.filter_map(|(name, address)| {
        let address = address?;
        let found = kept
            .iter()
            .position(|listener| address_of(listener) == Some(address));
        let found = found.map(|at| kept.swap_remove(at));
        Some((name, found.or_else(|| bus::listener(address).ok())?))
    });
    opened.collect()
}

/// The usual port of the console in the browser.
pub(crate) const CONSOLE_PORT: u16 = 3909;

/// Gives the node at the default port of S3 a console on the loopback interface, unless its
/// configuration says something else. It starts without one if the port is taken.
pub(crate) fn add_default_console(node: &mut NodeConfig, kept: &mut Vec<OwnedFd>) {
    let port = |node: &NodeConfig| node.s3.listen.map(|address| address.port());
    if node.console.listen.is_some() || port(node) != port(&NodeConfig::defaults(Platform::Host)) {
        return;
    }
    let mesh = node.cluster.mesh.map(|mesh| mesh.0);
    let others = [
        node.web.listen,
        node.https.listen,
        node.https.http,
        node.ssh.listen,
        mesh,
    ];
    if others
        .iter()
        .flatten()
        .any(|other| other.port() == CONSOLE_PORT)
    {
        return;
    }
    let address = SocketAddr::from(([127, 0, 0, 1], CONSOLE_PORT));
    if !kept.iter().any(|one| address_of(one) == Some(address)) {
        match bus::listener(address) {
            Ok(listener) => kept.push(listener),
            Err(errno) => {
                return eprintln!(
                    "trousseau: no console at {address}: {errno}; --console chooses another address"
                );
            }
        }
    }
    node.console = Console::at(Some(address));
}

fn address_of(listener: &OwnedFd) -> Option<SocketAddr> {
    SocketAddr::try_from(getsockname(listener).ok()?).ok()
}
