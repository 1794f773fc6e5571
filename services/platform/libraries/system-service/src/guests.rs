//! How `config` learns the guests, whose files belong to a higher layer.

use manifests::{BuiltIn, ManifestError, Policy};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;

/// A snapshot of the services that are not built in.
pub struct Guests {
    /// Their manifests: file name and text.
    pub manifests: Vec<(String, String)>,
    /// The policy of these and the built-in manifests.
    pub policy: Policy,
    /// The custom services, each with its sealed program unless init has that already. A service
    /// restarts when it gets another.
    pub programs: Vec<(String, Option<OwnedFd>)>,
    /// The web listener address that a command chose because none was configured.
    pub web: Option<SocketAddr>,
    /// The sites of the cluster's applications that this node has not installed yet.
    pub pending_sites: Vec<String>,
    /// One message for each guest that was left out.
    pub warnings: Vec<String>,
}

/// Reads the guests at the start of a node, and after each command that changes them.
pub trait Catalogue: Clone + Serialize + DeserializeOwned {
    /// A stored guest that cannot run is left out, so that the node still starts.
    fn read(&mut self, built_in: BuiltIn<'_>) -> Result<Guests, ManifestError>;
}
