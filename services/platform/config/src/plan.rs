//! Derives what init runs from the configuration, the guests and the disks.

use crate::{Facts, Failure, NameFiles, Node, fatal, listeners, state};
use manifests::{APP_SPAWNER, ENCODED_SETTINGS, Endpoint, GUEST_MANIFESTS, Manifest};
use node_config::{NodeConfig, Platform};
use protocol::config::Restarts;
use protocol::encryption::DiskEncryption;
use std::os::fd::AsFd;
use system_service::{Call, Disk, GuestListener, Guests, Plan};

impl Node<'_> {
    /// Creates the directories of the guests, and gives init their programs.
    pub(crate) fn set_guests(&mut self, mut guests: Guests) -> Result<(), Failure> {
        guests
            .warnings
            .iter()
            .for_each(|one| runtime::warn!("{one}"));
        self.data
            .prepare_services(&guests.policy, self.init.board.ids)
            .map_err(fatal)?;
        guests.programs.sort_by_key(|(_, new)| new.is_none());
        let (names, programs): (_, Vec<_>) = guests.programs.into_iter().unzip();
        let programs = Vec::from_iter(programs.iter().flatten().map(AsFd::as_fd));
        self.init.exchange(&Call::Programs(names), &programs)?;
        // At the start of a host's node, the launcher has tried this address already.
        let (node, is_reload) = (&mut self.state.node, self.state.applied.disks.is_some());
        if let (None, Some(address), true) = (node.web.listen, guests.web, is_reload) {
            let open = || {
                Some(
                    self.init
                        .call(Call::ListenForWeb(address))
                        .err()?
                        .to_string(),
                )
            };
            match listeners::obstacle(Endpoint::of_listener("web", address), node).or_else(open) {
                None => node.web.listen = Some(address),
                Some(why) => runtime::warn!("service web was not started: {why}"),
            }
        }
        (self.policy, self.state.applied.manifests) = (guests.policy, guests.manifests);
        self.state.applied.pending_sites = guests.pending_sites;
        Ok(())
    }

    /// Applies a change of the settings or of the extra disks. The orchestrator restarts its
    /// services.
    pub(crate) fn update_plan(&mut self) -> Result<(), Failure> {
        if let Some(restarts) = self.state.applied.restarts.take()
            && let Err(error) = self.send_plan(restarts)
        {
            runtime::error!("cannot apply the change: {error}");
            self.init.restart_node();
        }
        match self.init.board.has_plan && self.state.applied.disks.as_deref() == Some(self.disks())
        {
            true => self.publish_notice(),
            false => self.send_plan(Vec::new()),
        }
    }

    fn publish_notice(&mut self) -> Result<(), Failure> {
        let notice = self.state.notice();
        if notice != self.init.board.node {
            self.init.call(Call::PublishNode(notice.clone()))?;
            self.init.board.node = notice;
        }
        Ok(())
    }

    /// Sends the settings of all daemons, and restarts those among `restarts`.
    pub(crate) fn send_plan(&mut self, mut restarts: Vec<String>) -> Result<(), Failure> {
        let (node, facts) = (&self.state.node, self.facts(&self.state.node));
        let before = self.state.applied.disks.as_deref();
        if before.is_some_and(|before| capacity_bytes(before) != capacity_bytes(facts.disks)) {
            // It announces the node's capacity.
            restarts.push("membership".into());
        }
        let guests = &self.state.applied.manifests;
        let packed = (!guests.is_empty()).then(|| packed_text::pack(guests));
        for daemon in self.daemons() {
            let encoded = self.settings_of(daemon, &facts);
            let mut settings = Vec::from_iter(encoded.map(|text| (ENCODED_SETTINGS.into(), text)));
            // These daemons check the policy.
            if matches!(daemon, "bus" | "orchestrator" | APP_SPAWNER) {
                settings.extend(packed.clone().map(|text| (GUEST_MANIFESTS.into(), text)));
            }
            self.init.call(Call::Settings(daemon.into(), settings))?;
        }
        let (manifests, mut listeners) = (self.policy.all(), Vec::new());
        for manifest in &manifests {
            listeners.extend(manifest.own_addresses().map(|range| {
                GuestListener {
                    range,
                    obstacle: range
                        .endpoints()
                        .find_map(|at| listeners::obstacle(at, node)),
                    is_retried: manifest.volume.is_some(),
                }
            }));
        }
        let open_files = |one: &&Manifest| {
            one.limits
                .open_files
                .max(one.limits.open_files_max.unwrap_or(0))
        };
        self.init.call(Call::Apply(Plan {
            daemons: self.daemons().map(str::to_owned).collect(),
            restarts,
            has_guests: !self.state.applied.manifests.is_empty(),
            listeners,
            open_files: manifests.iter().map(open_files).max().unwrap_or(0),
            ssh_keys: ssh_keys(node, facts.platform),
            cluster_ssh_keys: self.state.cluster_ssh_keys().into(),
            opens_ports: node.https.open_ports == Some(true),
        }))?;
        self.publish_notice()?;
        self.state.applied.disks = Some(self.disks().to_vec());
        self.state.applied.has_app_spawner |= self.policy.has_servers();
        self.init.board.has_plan = true;
        Ok(())
    }

    /// The processes that are affected if the configuration becomes `node`.
    pub(crate) fn restarts_for(&self, node: &NodeConfig) -> Restarts {
        let [old, new] = [&self.state.node, node].map(|node| self.facts(node));
        let has_changed = |name: &&str| {
            self.settings_of(name, &old) != self.settings_of(name, &new)
                || (*name == "debug-ssh" && old.node.ssh != new.node.ssh)
        };
        let daemons = self
            .daemons()
            .filter(|name| !Plan::takes_updates(name))
            .filter(has_changed);
        let mut restarts = Restarts {
            restarted: daemons.map(str::to_owned).collect(),
            ..Restarts::default()
        };
        let mut services = (self.program.services_of)(&old);
        for (name, settings) in (self.program.services_of)(&new) {
            match services.remove(&name) {
                None => restarts.started.push(name),
                Some(before) if before != settings => restarts.restarted.push(name),
                Some(_) => {}
            }
        }
        restarts.stopped.extend(services.into_keys());
        restarts
    }

    /// Logs what the operator should know about this start.
    pub(crate) fn log_warnings(&self) {
        let (facts, board) = (self.facts(&self.state.node), &self.init.board);
        let ignored = state::ignored_settings(facts.node, facts.identity, facts.disk_bytes);
        for warning in ignored.iter().chain(&self.state.warnings) {
            runtime::warn!("{warning}");
        }
        for name in self.policy.replaced() {
            runtime::warn!(
                "the built-in {name} is disabled because your service has the same name; rename yours"
            );
        }
        if board.is_appliance
            && board
                .disks
                .iter()
                .any(|one| one.encryption == DiskEncryption::Ignored)
        {
            runtime::warn!(
                "the disk is not encrypted: `encrypt` in [disk] applies only when the data partition is created"
            );
        }
    }

    fn daemons(&self) -> impl Iterator<Item = &'static str> {
        let (state, is_appliance) = (&self.state, self.state.platform == Platform::Appliance);
        let all = [
            ("setup", state.setup.is_some()),
            ("network", is_appliance),
            ("clock", is_appliance),
            ("membership", true),
            ("bus", true),
            ("netfilter", is_appliance),
            ("orchestrator", true),
            (
                APP_SPAWNER,
                state.applied.has_app_spawner || self.policy.has_servers(),
            ),
            ("debug-ssh", state.node.ssh.listen.is_some()),
        ];
        let wanted = all
            .into_iter()
            .filter_map(|(name, is_wanted)| is_wanted.then_some(name));
        wanted.filter(|name| self.policy.get(name).is_some_and(Manifest::is_built_in))
    }

    fn settings_of(&self, daemon: &str, facts: &Facts<'_>) -> Option<String> {
        match (daemon, &self.state.setup) {
            ("setup", Some(session)) => serde_json::to_string(&session.settings()).ok(),
            _ => (self.program.settings_of)(daemon, facts),
        }
    }

    fn disks(&self) -> &[Disk] {
        self.init
            .board
            .disks
            .as_ref()
            .map_or(&[], |disks| &disks.all)
    }

    /// The inputs for the settings of all processes, if the configuration is `node`.
    fn facts<'a>(&'a self, node: &'a NodeConfig) -> Facts<'a> {
        let (state, board) = (&self.state, &self.init.board);
        Facts {
            node,
            platform: state.platform,
            is_in_setup: state.is_in_setup,
            policy: &self.policy,
            pending_sites: &state.applied.pending_sites,
            hosts: state.name_files.as_ref().map_or(&[], NameFiles::hosts),
            identity: &state.identity,
            node_key: state.node_key,
            disk_bytes: state
                .disk_bytes
                .saturating_add(capacity_bytes(self.disks())),
            disks: self.disks(),
            disk: state.disk.as_deref(),
            ids: board.ids,
            renewal: &state.renewal,
            challenges: board
                .disks
                .as_ref()
                .and_then(|disks| disks.challenges.as_deref()),
        }
    }
}

/// The total size of the disks, including missing ones.
fn capacity_bytes(all: &[Disk]) -> u64 {
    all.iter()
        .map(|disk| disk.entry.capacity_bytes)
        .fold(0, u64::saturating_add)
}

/// An appliance accepts the keys of its configuration only. On a host, the keys come from the data
/// directory if none are configured.
pub(crate) fn ssh_keys(node: &NodeConfig, platform: Platform) -> Option<String> {
    let admin = node.ssh.admin.iter().map(|key| ("admin", key));
    let lines = admin.chain(node.ssh.inspect.iter().map(|key| ("inspect", key)));
    let keys = String::from_iter(lines.map(|(role, key)| format!("{role} {}\n", key.as_str())));
    (platform == Platform::Appliance || !keys.is_empty()).then_some(keys)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;

    #[test]
    fn only_a_host_without_configured_keys_uses_its_file() {
        let node = NodeConfig::default();
        assert_eq!(ssh_keys(&node, Platform::Host), None);
        assert_eq!(ssh_keys(&node, Platform::Appliance), Some(String::new()));
        let key =
            "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIGpcA0FYGbLPsyM8dSNjYvzvhhcqJpyFHoc4YlxsTz8J";
        let node = NodeConfig::parse(&format!("ssh.inspect = [{key:?}]")).unwrap();
        assert_eq!(
            ssh_keys(&node, Platform::Host),
            Some(format!("inspect {key}\n"))
        );
    }
}
