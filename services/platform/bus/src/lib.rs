//! bus: connects services by name. It checks the manifests, creates or connects a socket, hands out
//! both ends, and stays out of the data path. Between nodes, the two buses authenticate each other
//! over TLS and then hand the session over to the services.
//!
//! Given: `identity` (the seed of the node's key), `door:init`, `door:membership` and
//! `door:orchestrator` (the doors of the daemons), `supply` (orchestrator requests), a door and a
//! supply channel for app-spawner, `client:debug-ssh` (debug-ssh requests). Serves:
//! `protocol::bus`, and to other buses `protocol::mesh`. Calls: membership, to provide its UDP
//! descriptor and to get the roster, and the resolver, for the addresses of hosts that the operator
//! has configured.
//!
//! Carries no data between processes, except the encrypted gossip of membership. It keeps a
//! duplicate of each connection for `shutdown(2)`, and neither reads nor writes it. Outside the
//! node it connects only to addresses that the operator has configured, to the classes of addresses
//! that a manifest names, to the addresses of members, and to the nodes in this node's join token.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod broker;
mod connections;
mod datagrams;
mod dials;
mod doors;
mod host_names;
mod membership;
mod mesh;
mod remote_nodes;
mod remote_services;
mod router;
mod sockets;
mod supply;
#[cfg(test)]
mod tests;

use manifests::{APP_SPAWNER, BuiltIn, Destinations, ManifestError, Policy};
use runtime::Given;
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;

use broker::Broker;
pub use mesh::test_kernel_tls;
use mesh::{Identity, TlsBackend};
use remote_nodes::RemoteNodes;
use router::Router;
use sockets::Sockets;
pub use sockets::{open_endpoint, open_when_free};

/// The service's manifest, as TOML.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// Why the bus exits.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The bus did not get the grants of its manifest, or its supervisor has died.
    #[error(transparent)]
    Runtime(#[from] runtime::Error),
    /// The manifests are invalid or contradict each other.
    #[error(transparent)]
    Manifest(ManifestError),
    /// Init has sent new settings that cannot be decoded.
    #[error("invalid settings: {0}")]
    Update(#[from] serde_json::Error),
    /// A socket cannot be bound: its name and the reason.
    #[error("{0}: {1}")]
    Socket(String, String),
    /// The seed of the node's key is invalid.
    #[error("cannot read the node key: {0}")]
    Identity(Errno),
    /// poll(2) failed.
    #[error("poll: {0}")]
    Poll(Errno),
}

/// The grant name prefix for listeners that are already open; the listener's name follows.
const LISTENER: &str = "listener:";
/// The grant name of the route socket used to locate the router. Absent if no service may contact
/// the router.
const ROUTES: &str = "routes";

/// The service's part of the node configuration.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    /// The address of the S3 listener.
    pub s3: SocketAddr,
    /// The address of membership's UDP socket.
    pub gossip: SocketAddr,
    /// The address of the listener for other nodes; `None` if the node runs standalone.
    pub mesh: Option<SocketAddr>,
    /// The other listeners that the operator has configured, by their names in manifests.
    pub listeners: BTreeMap<String, SocketAddr>,
    /// The servers outside the cluster to which services may be connected.
    pub destinations: Destinations,
}

/// Takes the descriptors, opens the sockets, reports readiness, and serves until the supervisor
/// hangs up.
pub fn run(mut given: Given, settings: Settings, built_in: BuiltIn<'_>) -> Result<(), Error> {
    let mut doors = vec![
        ("init", given.channel("door:init")?),
        ("membership", given.channel("door:membership")?),
        ("orchestrator", given.channel("door:orchestrator")?),
    ];
    let supply = given.channel("supply")?;
    let seed = given.descriptor("identity")?;
    let mut clients = Vec::new();
    // Not every node has these two daemons.
    for daemon in ["debug-ssh", "netfilter"] {
        let end = given.channel(&format!("client:{daemon}"));
        clients.extend(end.map(|end| (daemon, end)));
    }
    let netfilter = given.channel("door:netfilter");
    doors.extend(netfilter.map(|door| ("netfilter", door)));
    let spawner = given.channel(&format!("door:{APP_SPAWNER}"));
    doors.extend(spawner.map(|door| (APP_SPAWNER, door)));
    let spawner_supply = given.channel(supply::Starter::Spawner.channel_name()).ok();
    let unavailable = given.settings_named(manifests::UNAVAILABLE_PREFIX);
    let inherited = given.descriptors_named(LISTENER).into_iter();
    let inherited = inherited
        .filter_map(|(name, listener)| Some((name.strip_prefix(LISTENER)?.to_owned(), listener)));
    let inherited = inherited.collect();
    let routes = given.descriptors_named(ROUTES).into_iter().next();
    let policy = policy_of(&guests_of(&mut given), built_in);
    let supervisor = given.finish()?;

    let ready = policy.and_then(|policy| {
        let mut sockets = Sockets::open(settings, "", inherited)?;
        sockets.router = routes.map(|(_, socket)| Router::new(socket));
        sockets.apply_policy(&policy, unavailable);
        let remote_nodes = match sockets.mesh() {
            Some(_) => Some((identity(&seed)?, TlsBackend::detect())),
            None => None,
        };
        Ok((policy, sockets, remote_nodes))
    });
    drop(seed); // not needed any more
    let (policy, sockets, remote_nodes) = match ready {
        Ok(ready) => ready,
        Err(error) => {
            supervisor.failed(&error)?;
            return Err(error);
        }
    };
    supervisor.ready(ready_message(&sockets, remote_nodes.as_ref()))?;
    let remote_nodes = remote_nodes.zip(sockets.mesh_address().parse().ok());
    let remote_nodes =
        remote_nodes.map(|((identity, records), bound)| RemoteNodes::new(identity, records, bound));
    let mut broker = Broker::new(policy, sockets, doors, supply, clients, remote_nodes);
    broker.supplies.spawner = spawner_supply;
    broker.serve(&supervisor, built_in)
}

/// The first line is for the log. Each further line names a feature missing from the host.
fn ready_message(sockets: &Sockets, remote_nodes: Option<&(Identity, TlsBackend)>) -> String {
    let (s3, gossip) = (sockets.s3_address(), sockets.gossip_address());
    let addresses = format!("s3 {s3}, gossip {gossip}");
    let Some((identity, records)) = remote_nodes else {
        return addresses;
    };
    let (mesh, key) = (sockets.mesh_address(), identity.key());
    match records {
        TlsBackend::Kernel => {
            format!("{addresses}, mesh {mesh} with TLS in the kernel, node key {key}")
        }
        TlsBackend::Relay(missing) => format!(
            "{addresses}, mesh {mesh} with TLS in the relay, node key {key}\n\
             kernel TLS is unavailable ({}; try `modprobe tls`); using the slower relay",
            protocol::text::os_error(missing)
        ),
    }
}

/// Creates the node's identity from the seed in a sealed memory file.
fn identity(seed: &OwnedFd) -> Result<Identity, Error> {
    let mut bytes = [0; 32];
    let count = rustix::io::pread(seed, &mut bytes, 0).map_err(Error::Identity)?;
    if count != bytes.len() {
        return Err(Error::Identity(Errno::NODATA));
    }
    Identity::from_seed(&bytes).map_err(|_| Error::Identity(Errno::INVAL))
}

/// See [`manifests::GUEST_MANIFESTS`].
fn guests_of(given: &mut Given) -> String {
    given
        .setting(manifests::GUEST_MANIFESTS)
        .unwrap_or_default()
}

/// The policy of the built-in manifests and of the `packed` manifests of the guests.
fn policy_of(packed: &str, built_in: BuiltIn<'_>) -> Result<Policy, Error> {
    let guests: Vec<_> = packed_text::unpack(packed)?;
    Policy::with_extra(built_in, &guests).map_err(Error::Manifest)
}
