//! The inputs from which the program derives the settings of each built-in service.

use manifests::{BuiltIn, Policy};
use node_config::{NodeConfig, Platform};
use node_data::Identity;
use protocol::cluster::NodeKey;
use protocol::encryption::Challenge;
use std::collections::BTreeMap;
use std::net::IpAddr;
use system_service::{Disk, UpgradeOutcome};

/// What only the program as a whole knows about its services.
#[derive(Clone, Copy)]
pub struct Program<'a> {
    /// The built-in manifests.
    pub built_in: BuiltIn<'a>,
    /// The encoded settings of the built-in process with this name; `None` if it has none.
    pub settings_of: fn(&str, &Facts<'_>) -> Option<String>,
    /// The services that run on a node, each with the settings that it reads only when it starts.
    pub services_of: fn(&Facts<'_>) -> BTreeMap<String, Vec<String>>,
}

impl Program<'_> {
    /// The policy with these guests: file name and text.
    pub(crate) fn policy(
        &self,
        guests: &[(String, String)],
    ) -> Result<Policy, system_service::Error> {
        Policy::with_extra(self.built_in, guests).map_err(crate::fatal)
    }
}

/// The configuration of a node, and what was detected at startup.
pub struct Facts<'a> {
    /// The configuration, with the defaults of the platform.
    pub node: &'a NodeConfig,
    /// Where the node runs.
    pub platform: Platform,
    /// Whether setup has just installed the node, and reports its start to the owner.
    pub is_in_setup: bool,
    /// All manifests.
    pub policy: &'a Policy,
    /// The sites of the cluster's applications that this node has not installed yet.
    pub pending_sites: &'a [String],
    /// The entries of the host's `/etc/hosts`.
    pub hosts: &'a [(String, IpAddr)],
    /// What the data directory records about the node.
    pub identity: &'a Identity,
    /// The node's public key.
    pub node_key: NodeKey,
    /// The total size of the data disk and the extra disks.
    pub disk_bytes: u64,
    /// The extra disks.
    pub disks: &'a [Disk],
    /// The data disk's `MAJOR:MINOR` device number, for cgroups.
    pub disk: Option<&'a str>,
    /// The users of the services.
    pub ids: manifests::HostIds,
    /// The outcome of the last upgrade restart.
    pub renewal: &'a UpgradeOutcome,
    /// The requests to the helpers while the disk is locked; `None` if it is not.
    pub challenges: Option<&'a [Challenge]>,
}
