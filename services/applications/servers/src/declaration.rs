//! An application as the complete list of its options, for `export`, `plan` and `apply`.

use crate::options::{DISK_MB, MEMORY_MB};
use crate::server::ExplicitOptions;
use crate::storage::SNAPSHOT_INTERVAL_MS;
use crate::{REPLICATED_USERS, Server};
use containers::Start;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Marks an installation of `apply` or of a recipe, in which an omitted option returns to its
/// default.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Declared {
    /// Whether the listeners are stated, even if there are none.
    pub has_listen: bool,
    /// The stated options. Even an empty one replaces that of a recipe.
    #[serde(default)]
    pub keys: BTreeSet<String>,
    /// All [`Server::source_names`]. The installed copy replaces those that the command omits.
    pub source_names: Vec<String>,
    /// See [`Server::archives_digest`].
    pub archives_digest: Option<String>,
    /// The user number and the key for a new volume.
    pub volume_key: Option<(u16, [u8; 32])>,
}

impl Server {
    /// The options of `app install` that result in this definition, with `_` for `-`. Defaults and
    /// [`Self::variables`] are left out.
    pub fn install_options(&self) -> BTreeMap<String, Value> {
        let (all, start) = (self.containers.clone().unwrap_or_default(), &self.start);
        let holders = |right: &str| Some(Vec::from_iter(self.holders.0.get(right)?.clone()));
        let held = |right: String, value: &String| match holders(&right) {
            Some(containers) => format!("{}={value}", containers.join(",")),
            None => value.clone(),
        };
        let port = self
            .port
            .filter(|_| all.chosen.port || self.containers.is_none());
        let port = port.map(|port| match &self.port_service {
            Some(container) => json!(format!("{container}:{port}")),
            None => json!(port),
        });
        let has_memory = all.chosen.memory || !all.is_compose && self.memory_mb != MEMORY_MB;
        let snapshots = self.volume.map(|volume| volume.snapshot_interval_ms);
        let rights = json!({
            "site": Vec::from_iter(self.sites.iter().map(ToString::to_string)),
            "use": Vec::from_iter(self.uses.iter().map(|one| held(format!("--use {one}"), one))),
            "connect": Vec::from_iter(self.hosts.iter().map(|one| held(format!("--connect {one}"), one))),
            "bucket": Vec::from_iter(self.buckets.iter().map(|one| held("--bucket".into(), one))),
            "internet": self.internet && holders("--internet").is_none(),
            "internet_for": holders("--internet"),
            "shared_network": self.shared_network && self.containers.is_some(),
            "folder": self.folder, "loopback_clients": self.loopback_clients,
        });
        let login = json!({
            "login": self.login.groups, "login_redirect": self.login.redirects,
            "login_public": self.login.is_public, "require_login": self.login.is_required,
            "login_exempt": self.login.exempt, "ldap": self.login.ldap_groups,
        });
        let program = json!({
            "runtime": self.runtime.map(|language| language.as_str()),
            "keep": BTreeSet::from_iter(start.kept.iter().map(|path| Path::new("/").join(path))),
            "map_path": Vec::from_iter(all.mapped_paths.iter().map(|(from, to)| format!("{from}={to}"))),
            "single_user": self.containers.is_none() && !self.has_no_image && self.runtime.is_none(),
            "port": port, "cache": all.chosen_caches, "user": all.user, "command": start.command,
            "activate": start.activate, "notify": start.notify, "stop": start.stop,
        });
        let resources = json!({
            "idle": (self.idle_s > 0).then(|| duration(self.idle_s.into())),
            "memory": has_memory.then(|| size(self.memory_mb)),
            "disk": (self.disk_mb != DISK_MB).then(|| size(self.disk_mb)),
            "disk_rate": self.disk_mb_per_s.map(size), "cpu": self.cpu_weight,
            "processes": self.processes.filter(|_| all.chosen.processes || !all.is_compose),
            "local": self.volume.is_none(), "replicated": self.volume.is_some(),
            "write_lag": self.volume.and_then(|volume| volume.lag_ms),
            "snapshots": snapshots.filter(|ms| *ms != SNAPSHOT_INTERVAL_MS).map(|ms| duration(ms / 1_000)),
            "on_node": self.places.on_nodes, "in_zone": self.places.in_zones,
        });
        let groups = [rights, login, program, resources].map(|one| one.as_object().cloned());
        let mut options = BTreeMap::from_iter(groups.into_iter().flatten().flatten());
        options.retain(|_, value| ![Value::Null, json!(false), json!([])].contains(value));
        // An empty list keeps the ports of a Compose file closed.
        if !self.listen.is_empty() || !all.published.is_empty() {
            let addresses = BTreeSet::from_iter(self.listen.iter().map(ToString::to_string));
            options.insert("listen".into(), json!(addresses));
        }
        options
    }

    /// The values of `--env`.
    pub fn variables(&self) -> &BTreeMap<String, String> {
        &self.start.environment
    }

    /// Its sources, without the directories of files.
    pub fn source_names(&self) -> Vec<String> {
        let name = |source: &String| match source.rsplit_once('/') {
            Some((_, file)) if source.starts_with('/') => file.into(),
            _ => source.clone(),
        };
        self.sources.iter().map(name).collect()
    }

    /// Returns every option to its default. The size of a volume and generated passwords stay,
    /// because they belong to the data.
    pub(crate) fn reset_options(&mut self) {
        (self.listen, self.sites, self.folder, self.holders) = Default::default();
        (self.uses, self.buckets, self.hosts, self.places) = Default::default();
        (self.internet, self.shared_network, self.loopback_clients) = Default::default();
        (self.disk_mb_per_s, self.cpu_weight, self.processes) = Default::default();
        (self.memory_mb, self.idle_s, self.start) = (MEMORY_MB, 0, Start::default());
        self.login.secret = std::mem::take(&mut self.login).secret;
        match &mut self.volume {
            Some(one) => (one.lag_ms, one.snapshot_interval_ms) = (None, SNAPSHOT_INTERVAL_MS),
            None => self.disk_mb = DISK_MB,
        }
        if let Some(all) = &mut self.containers {
            if all.chosen.port {
                (self.port, self.port_service) = (None, None);
            }
            (all.user, all.mapped_paths, all.chosen_caches, all.published) = Default::default();
            all.chosen = ExplicitOptions::default();
        }
    }

    /// Fills in what only its images and the cluster can tell, so that a planned application has
    /// a manifest. None of it affects its rights. `number` is unique among the applications.
    pub fn with_placeholders(mut self, number: u16) -> Self {
        (self.version, self.partial_update) = (1, None);
        (self.port, self.port_service) = (Some(u16::MAX - number), None);
        for site in &mut self.sites {
            (site.service, site.port) = (None, None);
        }
        self.user = manifests::FIRST_SERVER_USER + number;
        if let Some(volume) = &mut self.volume {
            (volume.serial, volume.deployment) = (1, 1);
            self.user = REPLICATED_USERS.start + number;
        }
        if let Some(all) = &mut self.containers {
            all.stop_timeout_s = all.stop_timeout_s.max(1);
            if all.names.is_empty() {
                all.names.push(self.name.clone());
            }
        }
        self
    }
}

fn size(mebibytes: u32) -> String {
    match mebibytes % 1_024 {
        0 => format!("{}GiB", mebibytes / 1_024),
        _ => format!("{mebibytes}MiB"),
    }
}

fn duration(seconds: u64) -> String {
    let mut units = [("d", 86_400), ("h", 3_600), ("m", 60)].into_iter();
    match units.find(|(_, unit)| seconds.is_multiple_of(*unit)) {
        _ if seconds == 0 => "never".into(),
        Some((name, unit)) => format!("{}{name}", seconds / unit),
        None => format!("{seconds}s"),
    }
}
