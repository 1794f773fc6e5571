//! What the service keeps between its processes.

use crate::{ConfigSource, NameFiles};
use node_config::{Name, NodeConfig, Platform};
use node_data::Identity;
use protocol::cluster::NodeKey;
use protocol::config::Permission;
use protocol::systems::SigningKey;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use system_files::signature::fingerprint;
use system_service::{Disk, NodeNotice, UpgradeOutcome};

/// The running configuration. The boot stage writes the first one.
#[derive(Serialize, Deserialize)]
pub struct State {
    /// The absolute path of the data directory.
    #[serde(with = "system_service::any_path")]
    pub data: PathBuf,
    /// Where the node runs.
    pub platform: Platform,
    /// The settings of the node, with the defaults of the platform.
    pub node: NodeConfig,
    /// Where `node` comes from; `None` if no command can change it.
    pub source: Option<ConfigSource>,
    /// The host's files for name resolution; `None` on an appliance.
    pub name_files: Option<NameFiles>,
    /// What the data directory records about the node.
    pub identity: Identity,
    /// The node's public key.
    pub node_key: NodeKey,
    /// The size of the data disk at the start, so that a reload does not change the settings of
    /// the store.
    pub disk_bytes: u64,
    /// Its `MAJOR:MINOR` device number.
    pub disk: Option<String>,
    /// The outcome of the last upgrade restart.
    pub renewal: UpgradeOutcome,
    /// The key that has signed the running system of an appliance.
    pub signer: Option<SigningKey>,
    /// The setup that has just installed the node, until its owner has seen the result.
    pub setup: Option<setup::Session>,
    /// Whether the node has started with one.
    pub is_in_setup: bool,
    /// What the boot stage has for the log.
    pub warnings: Vec<String>,
    /// Empty at first.
    pub applied: Applied,
}

/// What the service has done since the node has started.
#[derive(Default, Serialize, Deserialize)]
pub struct Applied {
    /// The manifests of the guests: file name and text. Only an operator's command changes them.
    pub(crate) manifests: Vec<(String, String)>,
    /// See [`crate::Facts::pending_sites`].
    pub(crate) pending_sites: Vec<String>,
    /// The extra disks of the last plan; `None` before the first.
    pub(crate) disks: Option<Vec<Disk>>,
    /// Set while the settings are newer than the last plan: the processes that must restart.
    pub(crate) restarts: Option<Vec<String>>,
    /// Once it runs, `app-spawner` outlasts the last server.
    pub(crate) has_app_spawner: bool,
    /// Whether it has reacted to the start of all services.
    pub(crate) has_started: bool,
}

impl State {
    pub(crate) fn cluster_ssh_keys(&self) -> &str {
        self.source.as_ref().map_or("", |one| &one.cluster.keys.0)
    }

    /// The part that init and the other system services need.
    pub fn notice(&self) -> NodeNotice {
        let (node, is_appliance) = (&self.node, self.platform == Platform::Appliance);
        let permits = |what: Permission| {
            is_appliance || node.ssh.listen.is_some() || what.is_in(&node.console.allow)
        };
        let keys =
            machine::systems::trusted_keys(node.upgrade.keys.iter().map(|key| key.0), self.signer);
        let source = self.source.as_ref();
        NodeNotice {
            name: self.identity.name.clone(),
            zone: self.identity.zone.clone(),
            is_founder: self.identity.founder,
            rollback_at_ms: source.and_then(|source| source.trial.as_ref()?.confirm_by_ms()),
            s3: node.s3.listen,
            region: node.s3.region.clone().unwrap_or_default(),
            has_access_key: node.s3.access_key.is_some(),
            has_admin_key: !node.ssh.admin.is_empty()
                || self.cluster_ssh_keys().starts_with("admin "),
            wants_encryption: node.disk.encrypt == Some(true),
            wants_tpm: node.disk.tpm == Some(true),
            standby_s: node.disk.spin_down.unwrap_or_default().seconds,
            has_backup_disk: is_appliance
                && node
                    .backup
                    .iter()
                    .any(|one| one.appliance_directory().is_some()),
            upgrade_keys: keys.iter().map(|key| (*key, fingerprint(key))).collect(),
            may_install: permits(Permission::Applications),
            may_run_services: permits(Permission::Host),
            nameservers: is_appliance
                .then(|| node.nameservers.iter().map(|one| one.0.ip()).collect()),
            authorities: node.authorities.iter().map(|all| all.as_str()).collect(),
        }
    }
}

/// A warning for each setting that has no effect at this start. `disk`: the size of the disk in
/// bytes.
pub(crate) fn ignored_settings(node: &NodeConfig, identity: &Identity, disk: u64) -> Vec<String> {
    let mut lines = Vec::new();
    let name = node.name.as_ref().map(Name::as_str);
    if let Some(name) = name.filter(|name| *name != identity.name) {
        lines.push(format!(
            "the name {name:?} is ignored: this data directory belongs to node {:?}",
            identity.name
        ));
    }
    if node.cluster.join.is_some() && identity.founder {
        lines.push(
            "the invitation is ignored: this node created its own cluster at its first start; to join another cluster, use an empty data directory"
                .into(),
        );
    }
    if node.cluster.copies.is_some() && !identity.founder {
        lines.push(
            "the number of copies is ignored: this node joins an existing cluster; use `trousseau layout copies N` there".into(),
        );
    }
    let has_ports = node.https.listen.or(node.cluster.mesh());
    if node.https.open_ports == Some(true) && has_ports.is_none() {
        lines.push(
            "open_ports is ignored: this node has neither an https nor a mesh address".into(),
        );
    }
    if let Some(bytes) = identity.capacity_bytes.filter(|bytes| *bytes > disk) {
        lines.push(format!(
            "the capacity is {disk} bytes, the size of the disk, instead of {bytes}"
        ));
    }
    lines
}
