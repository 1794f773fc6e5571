//! The inputs from which the program derives the settings of each built-in service.

use crate::{Identity, UpgradeOutcome};
use manifests::Policy;
use node_config::{NodeConfig, Platform};
use protocol::cluster::NodeKey;
use protocol::encryption::Challenge;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The encoded settings of the built-in process with this name; `None` if it has none.
pub type SettingsOf = fn(&str, &Facts<'_>) -> Option<String>;

/// The services that run on a node, each with the settings that it reads only when it starts.
pub type ServicesOf = fn(&Facts<'_>) -> BTreeMap<String, Vec<String>>;

/// The configuration of a node, and what init detects at startup.
pub struct Facts<'a> {
    /// The configuration, with the defaults of the platform.
    pub node: &'a NodeConfig,
    /// Where the node runs.
    pub platform: Platform,
    /// Whether setup has just installed the node, and reports its start to the owner.
    pub is_in_setup: bool,
    /// All manifests.
    pub policy: &'a Policy,
    /// The entries of the host's `/etc/hosts`.
    pub hosts: &'a [(String, IpAddr)],
    /// What the data directory records about the node.
    pub identity: &'a Identity,
    /// The node's public key.
    pub node_key: NodeKey,
    /// The total size of the data disk and the extra disks.
    pub disk_bytes: u64,
    /// The extra disks.
    pub disks: &'a [crate::disks::Disk],
    /// The data disk's `MAJOR:MINOR` device number, for cgroups.
    pub disk: Option<&'a str>,
    /// The base of the services' uid range.
    pub first_user: u32,
    /// The outcome of the last upgrade restart.
    pub renewal: &'a UpgradeOutcome,
    /// The requests to the helpers while the disk is locked; `None` if it is not.
    pub challenges: Option<&'a [Challenge]>,
}
