//! One installed server: everything that the operator has chosen for it.

use crate::login::Login;
use crate::outgoing::Holders;
use crate::routes::ServicePorts;
use crate::{Listen, Site};
use container_spec::{Architecture, PublishedPort};
use containers::{RunState, Start};
use file_trees::Owners;
use protocol::applications::VolumeSpec;
use protocol::functions::Language;
use serde::{Deserialize, Serialize};
use server_init::{LoopbackClients, Right, S3_HOST, S3_PORT};
use std::collections::{BTreeMap, BTreeSet};

/// The user numbers of replicated servers, which are the same on all nodes.
pub const REPLICATED_USERS: std::ops::Range<u16> = 3_000..4_096;

/// One version of a server. Stored as JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Server {
    /// The name of its service, and its host name for other servers.
    pub name: String,
    /// Incremented by each installation. Each version has its own root filesystem and its own copy
    /// of the data.
    pub version: u32,
    /// Its run state.
    pub state: State,
    /// What the operator has stopped.
    #[serde(default)]
    pub run_state: RunState,
    /// Its user number, which determines the user id that owns its data.
    pub user: u16,
    /// Its main port. Containers may have none.
    pub(crate) port: Option<u16>,
    /// The container of its main port, if the operator has named one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) port_service: Option<String>,
    /// Where clients reach it.
    #[serde(serialize_with = "crate::listen::serialize")]
    #[serde(deserialize_with = "one_or_several")]
    pub listen: Vec<Listen>,
    /// The web sites that it serves.
    #[serde(default, rename = "site", serialize_with = "crate::site::serialize")]
    #[serde(deserialize_with = "one_or_several")]
    pub sites: Vec<Site>,
    /// The host directory that it may read.
    pub folder: Option<String>,
    /// The other servers that it may connect to.
    pub uses: BTreeSet<String>,
    /// The buckets that it may read and write.
    pub buckets: BTreeSet<String>,
    /// The access key that was created for it, and its secret.
    pub key: Option<(String, String)>,
    /// Who may log in to it.
    #[serde(default, skip_serializing_if = "Login::is_empty")]
    pub login: Login,
    /// Whether it may connect to the internet.
    pub internet: bool,
    /// The hosts outside of the cluster that it may connect to, as `HOST:PORT` or `*:PORT`.
    #[serde(default)]
    pub hosts: BTreeSet<String>,
    /// Whether all its containers are in one network namespace, as in release 0.3.
    #[serde(default = "yes")]
    pub shared_network: bool,
    /// Whether `--open-ports` applies to its listeners. Neither an upgrade nor a conversion to separate
    /// networks sets it, because these must not expose a port.
    #[serde(default)]
    pub(crate) forwards_ports: bool,
    #[serde(default, skip_serializing_if = "Holders::is_empty")]
    pub(crate) holders: Holders,
    /// Whether it sees every client as 127.0.0.1. Release 0.2 had no other mode, and its records
    /// lack this field.
    #[serde(default = "yes")]
    pub loopback_clients: bool,
    /// Whether it was installed without a container image. Release 0.2 did not record it.
    #[serde(default)]
    pub(crate) has_no_image: bool,
    pub(crate) memory_mb: u32,
    pub(crate) disk_mb: u32,
    pub(crate) disk_mb_per_s: Option<u32>,
    pub(crate) cpu_weight: Option<u32>,
    pub(crate) processes: Option<u32>,
    /// It stops after this many seconds without a client; 0 means never.
    #[serde(default)]
    pub idle_s: u32,
    /// The start settings that override the image's.
    pub(crate) start: Start,
    /// What it was installed from: absolute paths, or an image in a registry.
    #[serde(default)]
    pub sources: Vec<String>,
    /// A hash of the archives among them, if `apply` has installed these.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archives_digest: Option<String>,
    /// The recipe that has supplied its Compose file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recipe: Option<Box<crate::InstalledRecipe>>,
    /// The architecture of the node on which it was installed, and so of its programs.
    #[serde(default)]
    pub architecture: Architecture,
    /// Set if this is not a server but the runtime for functions in this language.
    #[serde(default)]
    pub runtime: Option<Language>,
    /// `None` for one program that runs as a single user. This never changes while its data exists,
    /// because the two modes use different owners and paths.
    #[serde(default)]
    pub(crate) containers: Option<Containers>,
    /// Set if its data is a replicated volume, so that any node can run it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<VolumeSpec>,
    /// With a replicated volume: the nodes that may run it.
    #[serde(default, skip_serializing_if = "crate::Places::is_anywhere")]
    pub places: crate::Places,
    /// With a replicated volume: the hash of its root filesystem in the store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files_hash: Option<String>,
    /// The images that `files_hash` leaves out, by number. This requires separate networks, so
    /// release 0.3 never gets such a definition. Before the upload: those that it may reuse.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stored_images: Vec<crate::StoredImage>,
    /// The version that the last update has replaced. Release 0.3 ignores this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept_version: Option<Box<KeptVersion>>,
    /// Set if it runs in the sandbox of an earlier version. This requires separate networks, so
    /// release 0.3 never gets such a definition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partial_update: Option<PartialUpdate>,
    /// Set in a kept version whose successor has taken over its data directory.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_copied_data: bool,
}

/// An update that has left the unchanged containers running.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartialUpdate {
    /// The version that names the sandbox's root filesystem and data directory.
    pub sandbox: u32,
    /// A random number, because two nodes can prepare the same version.
    pub id: u64,
    /// Whether it has brought back the containers from before a failed update.
    #[serde(default)]
    pub is_take_back: bool,
}

/// A replaced version, whose files and data are kept until the next update.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptVersion {
    /// Its definition, without an access key or a kept version of its own.
    pub server: Server,
    /// With a replicated volume: the name of the snapshot that has its data.
    pub snapshot: Option<String>,
    /// When it was replaced, in milliseconds since 1970.
    #[serde(default)]
    pub replaced_ms: u64,
}

/// The details of a server that consists of containers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Containers {
    /// Whether they come from a Compose file, whose volumes have different paths from an image's.
    pub(crate) is_compose: bool,
    /// Their names.
    pub(crate) names: Vec<String>,
    /// The networks of the Compose file. Release 0.3 did not read them.
    pub(crate) topology: Option<containers::network::Topology>,
    /// Whether one of them has `cap_drop`.
    pub(crate) drops_capabilities: bool,
    /// Whether one of them has a schedule, or is restarted when it is unhealthy.
    pub(crate) has_extended_policy: bool,
    /// `--user`.
    pub(crate) user: Option<String>,
    /// `--map-path`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) mapped_paths: BTreeMap<String, String>,
    /// `--cache`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) chosen_caches: BTreeSet<String>,
    /// The volumes of its Compose file with `x-cache`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) declared_caches: BTreeSet<String>,
    /// The passwords generated for its Compose file, by variable name.
    pub(crate) generated: BTreeMap<String, String>,
    /// The Compose file's `ports`. An update opens only newly added ports.
    pub(crate) published: BTreeSet<PublishedPort>,
    /// The ports of each container. Release 0.3 did not record them.
    pub(crate) service_ports: Vec<ServicePorts>,
    /// The files and directories next to the Compose file that are copied or read.
    pub(crate) files: BTreeSet<String>,
    /// The options that the operator has set, which override the Compose file.
    pub(crate) chosen: ExplicitOptions,
    /// The TCP ports that the file and the images declare.
    pub(crate) ports: BTreeSet<u16>,
    /// The time allowed for stopping all containers.
    pub(crate) stop_timeout_s: u8,
}

/// Which options the operator has given.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ExplicitOptions {
    pub(crate) memory: bool,
    pub(crate) processes: bool,
    pub(crate) port: bool,
}

/// Whether a server runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    /// It runs with all its rights.
    #[default]
    Serves,
    /// It runs on trial. Its clients wait, so that nothing is lost if its data is discarded.
    OnTrial,
    /// It does not run, and its data is kept.
    Stopped,
}

impl Server {
    /// The record of a replicated application whose volume has been deleted.
    pub fn without_data(name: &str, user: u16, serial: u64) -> Self {
        let volume = Some(VolumeSpec {
            serial,
            ..VolumeSpec::default()
        });
        Self {
            name: name.into(),
            user,
            volume,
            state: State::Stopped,
            ..Self::default()
        }
    }

    /// The same version with the next serial number, if it is replicated.
    pub fn revised(mut self) -> Self {
        self.volume.iter_mut().for_each(|volume| volume.serial += 1);
        self
    }

    /// Adds the passwords that were generated for `other`, whose data it takes over.
    pub fn with_passwords_of(&self, other: &Self) -> Self {
        let mut server = self.clone();
        if let (Some(own), Some(other)) = (&mut server.containers, &other.containers) {
            own.generated.extend(other.generated.clone());
        }
        server
    }

    /// See [`PartialUpdate::sandbox`].
    pub fn sandbox_version(&self) -> u32 {
        self.partial_update
            .map_or(self.version, |update| update.sandbox)
    }

    /// Whether its replicated volume has been deleted.
    pub(crate) fn is_deleted(&self) -> bool {
        self.state == State::Stopped && self.volume.is_some_and(|volume| volume.deployment == 0)
    }

    /// The names of its containers; `None` for one program that runs as a single user.
    pub fn container_names(&self) -> Option<&[String]> {
        Some(&self.containers.as_ref()?.names)
    }

    /// How file ownership is handled when its files are copied.
    pub fn owners(&self) -> Owners {
        match self.containers {
            Some(_) => Owners::InRange(self.first_id()),
            None => Owners::Ignored,
        }
    }

    /// The host user id that root in its containers maps to.
    pub(crate) fn first_id(&self) -> u32 {
        supervision::host_ids().container_root(self.user.into())
    }

    /// Whether a node may accept this definition from another node. `--folder` is granted per node.
    pub fn is_replicable(&self) -> bool {
        let is_valid =
            crate::options::is_server_name(&self.name) && REPLICATED_USERS.contains(&self.user);
        is_valid && self.volume.is_some() && self.folder.is_none() && self.runtime.is_none()
    }

    /// Checks that this node can execute its programs.
    ///
    /// # Errors
    /// It was installed on a node of another architecture.
    pub fn check_architecture(&self) -> Result<(), String> {
        let (own, host) = (self.architecture, Architecture::HOST);
        match own == host {
            true => Ok(()),
            false => Err(format!(
                "its programs are for {own}, and this node is {host}"
            )),
        }
    }

    /// The site whose certificates its TLS listeners use, if it has any.
    pub fn tls_site(&self) -> Option<&String> {
        let has_tls = self.listen.iter().any(|one| one.has_tls);
        has_tls.then(|| self.sites.first().map_or(&self.name, |site| &site.name))
    }

    /// # Errors
    /// The server would stop when idle, but no client could start it again.
    pub fn check_idle(&self) -> Result<(), &'static str> {
        if self.idle_s > 0 && self.listen.iter().any(Listen::is_range) {
            return Err(
                "--idle does not work with a port range, whose clients cannot start the application",
            );
        }
        match self.idle_s > 0
            && self.port.is_none()
            && self.listen.is_empty()
            && self.sites.is_empty()
        {
            true => {
                Err("--idle needs a port, because only a connection starts the application again")
            }
            false => Ok(()),
        }
    }

    /// The rights that its init can revoke while it runs.
    pub(crate) fn connections(&self) -> BTreeSet<Right> {
        let s3 = (!self.buckets.is_empty()).then(|| S3_HOST.into());
        let hosts = self.uses.iter().cloned().chain(s3).map(Right::Use);
        hosts
            .chain(self.hosts.iter().cloned().map(Right::Connect))
            .chain(self.listen.first().map(|_| Right::Listen))
            .chain(self.internet.then_some(Right::Internet))
            .chain(self.login.groups.first().map(|_| Right::Issuer))
            .chain(self.login.ldap_groups.first().map(|_| Right::Ldap))
            .collect()
    }

    /// The clients that it sees at a loopback address.
    pub(crate) fn loopback_mode(&self) -> LoopbackClients {
        match (self.loopback_clients, self.has_no_image) {
            _ if self.has_separate_networks() => LoopbackClients::Gateway,
            (true, _) => LoopbackClients::All,
            (false, true) => LoopbackClients::Host,
            (false, false) => LoopbackClients::None,
        }
    }

    /// Revokes the right granted by these `install` options. Returns whether the server had it.
    pub fn withdraw(&mut self, right: &[&str]) -> bool {
        let earlier_sites = self.sites.clone();
        let had_it = match right {
            ["--listen"] => !std::mem::take(&mut self.listen).is_empty(),
            ["--site"] => !std::mem::take(&mut self.sites).is_empty(),
            ["--site", name] => {
                let is_named = |site: &mut Site| site.name == *name || site.location() == *name;
                self.sites.extract_if(.., is_named).count() > 0
            }
            ["--folder"] => self.folder.take().is_some(),
            ["--internet"] => std::mem::take(&mut self.internet),
            ["--loopback-clients"] => std::mem::take(&mut self.loopback_clients),
            ["--use", other] => self.uses.remove(*other),
            ["--connect", host] => self
                .hosts
                .remove(host.to_ascii_lowercase().trim_end_matches("/tcp")),
            ["--bucket", bucket] => self.buckets.remove(*bucket),
            _ => self.login.withdraw(right),
        };
        self.login.forget_sites(&earlier_sites, &self.sites);
        self.forget_unused_holders();
        had_it
    }

    /// The next version, without an access key.
    pub fn next(&self) -> Self {
        Self {
            version: self.version + 1,
            key: None,
            kept_version: None,
            partial_update: None,
            has_copied_data: false,
            run_state: self.next_run_state(),
            ..self.in_state(State::Serves)
        }
    }

    /// The S3 endpoint and credential variables for AWS SDKs.
    pub(crate) fn s3_environment(&self) -> impl Iterator<Item = (String, String)> {
        let all = self
            .key
            .clone()
            .into_iter()
            .flat_map(|(access_key, secret_key)| {
                [
                    ("AWS_ACCESS_KEY_ID", access_key),
                    ("AWS_SECRET_ACCESS_KEY", secret_key),
                    ("AWS_ENDPOINT_URL", format!("http://{S3_HOST}:{S3_PORT}")),
                ]
            });
        all.map(|(name, value)| (name.into(), value))
    }

    /// The variables of all its rights.
    pub(crate) fn granted_environment(&self) -> impl Iterator<Item = (String, String)> {
        self.s3_environment().chain(self.login_environment())
    }

    /// The same version in another state.
    pub fn in_state(&self, state: State) -> Self {
        Self {
            state,
            ..self.clone()
        }
    }

    /// The record of the server after uninstalling: no rights and no key.
    pub fn uninstalled(self) -> Self {
        let is_compose = self.containers.as_ref().is_some_and(|all| all.is_compose);
        let variables = is_compose.then_some(self.start.environment);
        Self {
            name: self.name,
            version: self.version,
            partial_update: self.partial_update,
            has_copied_data: self.has_copied_data,
            recipe: self.recipe,
            user: self.user,
            state: State::Stopped,
            runtime: self.runtime,
            volume: self.volume,
            disk_mb: self.volume.map_or(0, |_| self.disk_mb),
            // The data still needs its passwords, whether user-supplied or generated.
            start: Start {
                environment: variables.unwrap_or_default(),
                ..Start::default()
            },
            containers: self.containers.map(|former| Containers {
                is_compose: former.is_compose,
                generated: former.generated,
                mapped_paths: former.mapped_paths,
                ..Containers::default()
            }),
            kept_version: self.kept_version.map(|kept| {
                let server = kept.server.uninstalled();
                Box::new(KeptVersion { server, ..*kept })
            }),
            ..Self::default()
        }
    }
}

/// Reads a list that earlier releases stored as `null` or as its only item.
fn one_or_several<'a, D: serde::Deserializer<'a>, T: Deserialize<'a>>(
    from: D,
) -> Result<Vec<T>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Stored<T> {
        One(Option<T>),
        Several(Vec<T>),
    }
    Ok(match Stored::deserialize(from)? {
        Stored::One(one) => Vec::from_iter(one),
        Stored::Several(all) => all,
    })
}

fn yes() -> bool {
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Options;

    const RECORD_0_2: &str = r#"{"name":"count","version":1,"state":"Serves","user":1000,
        "port":8000,"listen":"127.0.0.1:3976","site":null,"folder":null,"uses":[],"buckets":[],
        "key":null,"internet":false,"memory_mb":512,"disk_mb":10240,"disk_mb_per_s":null,
        "cpu_weight":null,"processes":null,"start":{"command":["/count"],"environment":{},
        "directory":null,"kept":[],"stop":null,"activate":false,"notify":false}}"#;

    #[test]
    fn server_of_0_2_keeps_loopback_clients_until_withdrawn() {
        let installed_over = |record: &str| {
            let former = [serde_json::from_str(record).unwrap()];
            let options = Options::default().install("count", &former);
            options.unwrap().server
        };
        let mut updated = installed_over(RECORD_0_2);
        assert_eq!(updated.loopback_mode(), LoopbackClients::All);
        assert!(updated.withdraw(&["--loopback-clients"]));
        let uninstalled = RECORD_0_2.replace("Serves", "Stopped");
        for record in [serde_json::to_string(&updated).unwrap(), uninstalled] {
            let clients = installed_over(&record).loopback_mode();
            assert_eq!(clients, LoopbackClients::None);
        }
    }
}
