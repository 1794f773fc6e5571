//! The rights of one container of an installed server.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// What one container may reach. The server's init enforces it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ContainerRights {
    /// The other containers of the server.
    pub peers: BTreeSet<String>,
    /// Its part of the server's calls and dials.
    pub connections: Connections,
}

/// The destinations outside of a server.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Connections {
    /// Other installed servers.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub servers: BTreeSet<String>,
    /// See [`crate::Dial::to`].
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub hosts: BTreeSet<String>,
    /// See [`crate::Outside::S3`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_s3: bool,
    /// See [`crate::Outside::Internet`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_internet: bool,
    /// The cluster's OpenID Connect provider.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_issuer: bool,
    /// The cluster's LDAP directory.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_ldap: bool,
}

impl Connections {
    /// Whether any is outside of the cluster, and so needs the resolver.
    pub fn leave_the_cluster(&self) -> bool {
        self.has_internet || !self.hosts.is_empty()
    }
}
