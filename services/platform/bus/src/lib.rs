//! bus: connects services by name. It checks the manifests, creates or connects a socket, hands out
//! both ends and is not involved afterwards. Between two nodes, each bus does its half: they
//! authenticate the nodes in a TLS session and then hand it over to the services.
//!
//! Given: `identity` (the seed of the node's key), `door:init`, `door:membership` and
//! `door:orchestrator` (the doors of the daemons), `supply` (requests of the orchestrator),
//! `client:debug-ssh` (requests of debug-ssh). Serves: `protocol::bus`, and to other buses
//! `protocol::mesh`. Calls: membership, to provide its UDP descriptor and to get the roster, and
//! the resolver, for the addresses of hosts that the operator has configured.
//!
//! Never carries data between processes. It keeps a duplicate of each connection for `shutdown(2)`,
//! and neither reads nor writes it. Outside the node it connects only to addresses that the
//! operator configured before the start, to the classes of addresses that a manifest names, to
//! nodes in the roster, and to the node of the token with which this node was started.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod broker;
mod connections;
mod dials;
mod doors;
mod host_names;
mod mesh;
mod remote_nodes;
mod remote_services;
mod router;
mod sockets;
#[cfg(test)]
mod tests;

use manifests::{ManifestError, Outside, Policy};
use runtime::Given;
use rustix::io::Errno;
use std::fmt;
use std::os::fd::OwnedFd;

use broker::Broker;
use mesh::{Identity, Records};
use remote_nodes::RemoteNodes;
use router::Router;
use sockets::Sockets;
pub use sockets::listener;

/// What the bus finds out about kernel TLS, for a test on a kernel that has it.
#[cfg(feature = "ktls-test")]
pub mod kernel_tls {
    /// Checks for kernel TLS, as at the start of the bus. The error is the reason.
    pub fn is_there() -> Result<(), String> {
        match crate::mesh::Records::detect() {
            crate::mesh::Records::Kernel => Ok(()),
            crate::mesh::Records::Relay(missing) => Err(missing.to_string()),
        }
    }
}

/// Why the bus exits.
#[derive(Debug)]
pub enum Error {
    /// The bus did not get the grants of its manifest, or its supervisor has died.
    Runtime(runtime::Error),
    /// The manifests are invalid or contradict each other.
    Manifest(ManifestError),
    /// An address cannot be used.
    Socket {
        /// The setting.
        name: &'static str,
        /// The address.
        address: String,
        /// The error of the kernel.
        errno: Errno,
    },
    /// The seed of the node's key is invalid.
    Identity(Errno),
    /// poll(2) failed.
    Poll(Errno),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Runtime(error) => error.fmt(f),
            Self::Manifest(error) => error.fmt(f),
            Self::Socket {
                name,
                address,
                errno: Errno::ADDRINUSE,
            } => {
                write!(
                    f,
                    "{name}: {address} is in use by another program: stop it, or choose another address"
                )
            }
            Self::Socket {
                name,
                address,
                errno,
            } => write!(f, "{name}: cannot listen on {address}: {errno}"),
            Self::Identity(errno) => write!(f, "the seed of the node's key: {errno}"),
            Self::Poll(errno) => write!(f, "poll: {errno}"),
        }
    }
}

impl std::error::Error for Error {}

impl From<runtime::Error> for Error {
    fn from(error: runtime::Error) -> Self {
        Self::Runtime(error)
    }
}

/// The names of the grants of listeners that are open already; the name of the listener follows.
const LISTENER: &str = "listener:";
/// The name of the grant with which the bus finds the router. Absent if no service may ask it.
const ROUTES: &str = "routes";

/// Takes the descriptors, opens the sockets, ends the start, and serves until the supervisor hangs
/// up.
pub fn run(mut given: Given) -> Result<(), Error> {
    let mut doors = vec![
        ("init", given.channel("door:init")?),
        ("membership", given.channel("door:membership")?),
        ("orchestrator", given.channel("door:orchestrator")?),
    ];
    let supply = given.channel("supply")?;
    let seed = given.descriptor("identity")?;
    let mut clients = Vec::new();
    // Not every node has these two daemons.
    clients.extend(
        given
            .channel("client:debug-ssh")
            .map(|end| ("debug-ssh", end)),
    );
    doors.extend(
        given
            .channel("door:netfilter")
            .map(|door| ("netfilter", door)),
    );
    clients.extend(
        given
            .channel("client:netfilter")
            .map(|end| ("netfilter", end)),
    );
    let s3 = given.setting("s3")?;
    let mut outside = Vec::new();
    for kind in Outside::CONFIGURED {
        outside.push(match kind {
            Outside::S3 => (kind, s3.clone()),
            _ => (kind, given.setting(kind.setting())?),
        });
    }
    let mut optional = Vec::new();
    for name in sockets::OPTIONAL {
        optional.push((name, given.setting(name)?));
    }
    optional.retain(|(_, address)| !address.is_empty());
    let addresses = sockets::Addresses {
        s3,
        gossip: given.setting("gossip")?,
        control: sockets::CONTROL.into(),
        backup: sockets::BACKUP.into(),
        optional,
        outside,
        mesh: Some(given.setting("mesh")?).filter(|address| !address.is_empty()),
    };
    let kept = given.descriptors_named(LISTENER).into_iter();
    let kept = kept
        .filter_map(|(name, listener)| Some((name.strip_prefix(LISTENER)?.to_owned(), listener)));
    let kept = kept.collect();
    let routes = given.descriptors_named(ROUTES).into_iter().next();
    let policy = Policy::with_extra(&given.settings_named(manifests::SETTING_PREFIX));
    let supervisor = given.finish()?;

    let ready = policy.map_err(Error::Manifest).and_then(|policy| {
        let mut sockets = Sockets::open(&addresses, kept)?;
        sockets.router = routes.map(|(_, socket)| Router::new(socket));
        sockets.open_for_services(&policy);
        let remote_nodes = match sockets.mesh() {
            Some(_) => Some((identity(&seed)?, Records::detect())),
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
    supervisor.ready(about(&sockets, remote_nodes.as_ref()))?;
    let remote_nodes = remote_nodes.map(|(identity, records)| RemoteNodes::new(identity, records));
    Broker::new(policy, sockets, doors, supply, clients, remote_nodes).serve(&supervisor)
}

/// The first line is for the log. Each further line names a feature missing from the host.
fn about(sockets: &Sockets, remote_nodes: Option<&(Identity, Records)>) -> String {
    let (s3, gossip, mesh) = (
        sockets.s3_address(),
        sockets.gossip_address(),
        sockets.mesh_address(),
    );
    match remote_nodes {
        None => format!("s3 {s3}, gossip {gossip}"),
        Some((identity, Records::Kernel)) => format!(
            "s3 {s3}, gossip {gossip}, mesh {mesh} with TLS in the kernel, node key {}",
            identity.key()
        ),
        Some((identity, Records::Relay(missing))) => format!(
            "s3 {s3}, gossip {gossip}, mesh {mesh} with TLS in the relay, node key {}\n\
             TLS between nodes in the kernel ({missing}): the relay does it, at more cost",
            identity.key()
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
