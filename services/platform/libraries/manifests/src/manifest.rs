//! Parses and checks one manifest. Unknown keys are refused. All errors are reported, each with its
//! line.

mod rules;

use crate::{Destination, EndpointRange, Job, Outside};
use protocol::applications::VolumeSpec;
use protocol::schedule::ZoneRule;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroU32;
use std::ops::Range;

/// The profile of a container-based installed server.
pub const CONTAINER_PROFILE: &str = "container";

/// The profile of script function runtimes.
pub const SCRIPT_PROFILE: &str = "script";

/// No guest's name can begin with this character. The name of each new built-in service does, so
/// that neither its name nor its user collides with a guest that is already installed.
pub const RESERVED_PREFIX: char = '_';

/// The manifest of one process.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    /// The service's name: its `comm`, its data directory's name, its name on the bus.
    pub name: String,
    /// A one-sentence description.
    pub about: String,
    /// A process calls only services of a lower rank.
    pub rank: u8,
    /// Its uid offset, which must be unique; defaults to the rank. Built-in services that were
    /// added later use offsets above all ranks, so that operators' existing manifests stay valid.
    #[serde(default)]
    pub user: Option<u16>,
    /// Its seccomp profile in `sandbox-profiles/`.
    pub profile: String,
    /// System calls of that profile which fail with EPERM for this service.
    #[serde(default)]
    pub denied_calls: Vec<String>,
    /// The subdirectory of the node's data directory that becomes its root filesystem. Defaults to
    /// an empty directory.
    #[serde(default)]
    pub root: Option<String>,
    /// The name of one of its `settings`. If that holds the path of a host directory, the directory
    /// is its root filesystem, and it runs as the directory's owner. The supervisor opens the path
    /// at each start, and replaces the setting with a [`HostDirectory`](crate::HostDirectory). For
    /// built-in manifests only.
    #[serde(default)]
    pub host_root: Option<String>,
    /// It gets a descriptor for its directory on each extra disk of the node
    /// ([`protocol::disks`]). For built-in manifests only.
    #[serde(default)]
    pub disks: bool,
    /// On a kernel without TLS support, it gets the keys of its own connections to other nodes, and
    /// handles their records instead of the relay. For built-in manifests only.
    #[serde(default)]
    pub session_keys: bool,
    /// Init starts it, not the orchestrator. For built-in services only, because init knows the
    /// daemons by name.
    #[serde(default)]
    pub daemon: bool,
    /// Any number of instances are started on demand ([`protocol::sandboxes`]). An instance gets
    /// its connection from the service it calls, not from the bus. Only for built-in manifests and,
    /// with `tree`, for script runtimes.
    #[serde(default)]
    pub on_demand: bool,
    /// `app-spawner` starts it alongside a server with a `volume`. For built-in manifests only.
    #[serde(default)]
    pub helper: bool,
    /// It is started for one task, and exits with the result. For built-in manifests only.
    #[serde(default)]
    pub job: Option<Job>,
    /// The fields of its settings that the service applies while it runs. A change of any other
    /// field restarts it. For built-in manifests only.
    #[serde(default)]
    pub live_settings: Vec<String>,
    /// Required node settings. The service does not run on a node where any of them is empty.
    #[serde(default)]
    pub needs: Vec<String>,
    /// The statically linked executable, if the service is not built in: a path relative to the
    /// manifest.
    #[serde(default)]
    pub program: Option<String>,
    /// The files of an installed server: a path relative to the node's data directory. Only
    /// `trousseau install` writes such manifests.
    #[serde(default)]
    pub tree: Option<String>,
    /// With `tree`: its containers, unless they share one network and so all of its rights.
    #[serde(default)]
    pub containers: BTreeMap<String, crate::ContainerRights>,
    /// With `tree`: a directory of the host that the server may read.
    #[serde(default)]
    pub folder: Option<String>,
    /// With `tree`: the names of the web sites whose requests `web` passes on to the server, each with
    /// the paths that the server gets. The empty path stands for the whole site.
    #[serde(default)]
    pub sites: BTreeMap<String, Vec<String>>,
    /// With `sites`: the login that `web` requires of their visitors.
    #[serde(default)]
    pub site_login: Option<protocol::site_login::SiteLogin>,
    /// With `tree`: the site whose certificates `https` presents to the server's clients.
    #[serde(default)]
    pub tls_site: Option<String>,
    /// After an exit with status 0, an installed server starts again only for its next client. A
    /// built-in service also waits for its first client.
    #[serde(default)]
    pub stops_when_idle: bool,
    /// With `tree`: the server's data is a replicated volume, and it runs on one node at a time.
    #[serde(default)]
    pub volume: Option<VolumeSpec>,
    /// Restricts the service to nodes that the cluster chooses. By default it runs on every node
    /// that has this manifest.
    #[serde(default)]
    pub placement: Option<Placement>,
    /// Limits that the kernel enforces.
    pub limits: Limits,
    /// Configuration values, which grant no rights. A value `$name` is replaced by the node's
    /// setting of that name.
    #[serde(default)]
    pub settings: BTreeMap<String, String>,
    /// The descriptors it starts with.
    #[serde(default, rename = "grant")]
    pub grants: Vec<Grant>,
    /// The conversations that it answers, with their clients.
    #[serde(default)]
    pub serves: Vec<Serve>,
    /// The conversations that it may open through the bus.
    #[serde(default)]
    pub calls: Vec<Call>,
    /// The addresses outside of the cluster to which the bus may connect it.
    #[serde(default)]
    pub dials: Vec<Dial>,
}

/// The number of nodes on which a service runs, and the rule for their zones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Placement {
    /// 1 to [`protocol::schedule::COUNT_MAX`]. If fewer nodes have its manifest, it runs on all.
    pub count: u8,
    /// How those nodes are distributed across zones.
    pub zones: ZoneRule,
}

/// The limits of one process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Limits {
    /// Memory in MiB (cgroup), page cache included.
    pub memory_mb: u32,
    /// Threads and processes (cgroup).
    pub processes: u32,
    /// Open descriptors (RLIMIT_NOFILE).
    pub open_files: u32,
    /// A higher limit on open descriptors, capped at the host's hard limit.
    pub open_files_max: Option<u32>,
    /// CPU share relative to other processes: 100 is one share (cpu.weight of cgroup v2).
    #[serde(default = "one_share")]
    pub cpu_weight: u32,
    /// The size limit of its `root` in MiB. The process is stopped if it exceeds the limit.
    pub disk_mb: Option<NonZeroU32>,
    /// The disk bandwidth limit in MiB per second, for reads and for writes separately (cgroup).
    pub disk_mb_per_s: Option<NonZeroU32>,
    /// Its share of a busy disk, on the same scale as `cpu_weight`. Applies only if the I/O
    /// scheduler supports weights.
    #[serde(default = "one_share")]
    pub disk_weight: u32,
    /// The process is killed if it is still running this many seconds after a stop request.
    /// Defaults to 5.
    pub stop_timeout_s: Option<u8>,
}

impl Limits {
    /// The highest `stop_timeout_s`. The whole node must stop within 90 s.
    pub const STOP_TIMEOUT_S_MAX: u8 = 45;
}

fn one_share() -> u32 {
    100
}

/// One descriptor that a process gets at startup.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Grant {
    /// Its name in the process.
    pub name: String,
    /// Its kind.
    pub kind: Kind,
    /// For a listener: the name of the node setting that holds the address, or a literal address,
    /// such as `127.0.0.1:8080`.
    #[serde(default)]
    pub listen: Option<String>,
    /// For a listener: the service runs even if the operator has configured no address.
    #[serde(default)]
    pub optional: bool,
    /// For a listener of an installed server: `--open-ports` forwards its ports on the router.
    #[serde(default)]
    pub forwarded: bool,
    /// For an edge: the process that holds the other end.
    #[serde(default)]
    pub peer: Option<String>,
    /// The human-readable reason.
    pub why: String,
}

impl Grant {
    /// The address of this service's dedicated listener; `None` for any other grant.
    pub fn own_address(&self) -> Option<EndpointRange> {
        self.listen.as_deref()?.parse().ok()
    }
}

/// The kind of a granted descriptor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// The channel on which connections arrive from the bus. Revocable.
    Door,
    /// The channel on which the process requests connections from the bus. Revocable.
    Bus,
    /// A listening socket, created by the bus. Revocable.
    Listener,
    /// One end of a socket pair that init creates between two daemons.
    Edge,
    /// The static program, sealed.
    Program,
    /// A cgroup directory, the data directory, or an empty directory.
    Directory,
    /// A namespace that services join.
    Namespace,
    /// A sealed memory file with keys that init has read, or the input or output of a job.
    File,
    /// A regular file of the node's data directory, opened by the supervisor for reading and
    /// writing: the storage of a process without a file system.
    Record,
    /// A netlink route socket in the appliance's network namespace, created by init.
    Netlink,
    /// An unprivileged netlink route socket, created by init. It can read routes but not change
    /// them.
    Routes,
    /// A netfilter socket in the appliance's network namespace, created by init.
    Netfilter,
    /// A UDP socket in the appliance's network namespace, created by init.
    Datagram,
    /// A FUSE connection, opened by `app-spawner`, or the drive of a job.
    Device,
}

impl Kind {
    /// Whether the bus creates it, at the orchestrator's request. The other kinds come from init.
    pub fn from_bus(self) -> bool {
        matches!(self, Self::Door | Self::Bus | Self::Listener)
    }

    /// Its name in a manifest.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Door => "door",
            Self::Bus => "bus",
            Self::Listener => "listener",
            Self::Edge => "edge",
            Self::Program => "program",
            Self::Directory => "directory",
            Self::Namespace => "namespace",
            Self::File => "file",
            Self::Record => "record",
            Self::Netlink => "netlink",
            Self::Routes => "routes",
            Self::Netfilter => "netfilter",
            Self::Datagram => "datagram",
            Self::Device => "device",
        }
    }
}

/// One conversation that a service answers.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Serve {
    /// Its name in `protocol`.
    pub conversation: String,
    /// The services that may open it.
    pub to: Vec<String>,
    /// Installed servers may open it, too, if `trousseau install` has granted that.
    #[serde(default)]
    pub installed_servers: bool,
    /// These services may also open it from other nodes of the cluster.
    #[serde(default)]
    pub across: bool,
    /// Nodes outside of the cluster may open it, without authentication. Services may not open it,
    /// so `to` must be empty.
    #[serde(default)]
    pub strangers: bool,
    /// A client can use the calls of this conversation, but gains no access to anything else that
    /// this service holds. Paths through the policy end here.
    #[serde(default)]
    pub contained: bool,
    /// The human-readable reason.
    pub why: String,
}

/// One conversation that a service may open.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Call {
    /// The callee.
    pub service: String,
    /// One of its conversations.
    pub conversation: String,
    /// The groups of users that an installed server sees through this call, for `caps`. The callee
    /// enforces the server's record in the vault.
    #[serde(default)]
    pub groups: Vec<String>,
    /// The callee may also be on another node. Required if a service calls itself or a placed
    /// service; the bus finds the nodes on which a placed service runs.
    #[serde(default)]
    pub across: bool,
    /// The human-readable reason.
    pub why: String,
}

/// Addresses outside of the cluster to which the bus may connect a service. The manifest names
/// their kind, and the operator configures the addresses before the node starts. If none is
/// configured, the service does not run, unless the dial is `optional`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Dial {
    /// The kind of the addresses.
    pub kind: Outside,
    /// For [`Outside::Host`]: the destinations, each as `HOST:PORT` or `*:PORT`. Those for UDP end
    /// in `/udp`.
    #[serde(default)]
    pub to: Vec<String>,
    /// The service runs even if no address is configured.
    #[serde(default)]
    pub optional: bool,
    /// The human-readable reason.
    pub why: String,
}

/// All errors of one manifest, or of several that are checked together.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", diagnostics.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))]
pub struct ManifestError {
    /// At least one.
    pub diagnostics: Vec<Diagnostic>,
}

/// An error in a manifest.
#[derive(Debug, PartialEq, Eq)]
pub struct Diagnostic {
    /// The file.
    pub file: String,
    /// The line, from 1; 0 if the error concerns the whole file.
    pub line: usize,
    /// The broken rule.
    pub what: String,
}

impl Diagnostic {
    pub(crate) fn new(file: &str, line: usize, what: String) -> Self {
        let file = file.into();
        Self { file, line, what }
    }
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => write!(f, "{}: {}", self.file, self.what),
            line => write!(f, "{}:{line}: {}", self.file, self.what),
        }
    }
}

impl Manifest {
    /// Parses and checks one manifest. `file` appears in errors only.
    pub fn parse(file: &str, text: &str) -> Result<Self, ManifestError> {
        let (manifest, mut diagnostics) = read(text);
        let violations = manifest.iter().flat_map(Self::violations);
        diagnostics.extend(violations.map(|(word, what)| {
            let at = text.find(&format!("\"{word}\""));
            (at.map_or(0, |at| line_at(text, at)), what)
        }));
        let diagnostics = diagnostics.into_iter();
        let diagnostics =
            Vec::from_iter(diagnostics.map(|(line, what)| Diagnostic::new(file, line, what)));
        let manifest = manifest.filter(|_| diagnostics.is_empty());
        manifest.ok_or(ManifestError { diagnostics })
    }

    /// The node settings that hold the addresses of its required listeners.
    pub fn listens(&self) -> impl Iterator<Item = &str> {
        let is_required_node_listener =
            |grant: &&Grant| !grant.optional && grant.own_address().is_none();
        let needed = self.grants.iter().filter(is_required_node_listener);
        needed.filter_map(|grant| grant.listen.as_deref())
    }

    /// Whether the service is enabled on a node. It is disabled if the operator has configured no
    /// address for one of its listeners or dials, or if one of its `needs` is empty. `has` tells
    /// whether a setting of the node has a value.
    pub fn is_enabled_by(&self, has: impl Fn(&str) -> bool) -> bool {
        let needed = self.dials.iter().filter(|dial| !dial.optional);
        let outside = needed.map(|dial| dial.kind.setting());
        let needs = self.needs.iter().map(String::as_str);
        self.listens().chain(outside).chain(needs).all(has)
    }

    /// The service's record grants, as pairs of grant name and file name in the data directory.
    pub fn records(&self) -> impl Iterator<Item = (&str, String)> {
        let records = self.grants.iter().filter(|one| one.kind == Kind::Record);
        records.map(|Grant { name, .. }| (name.as_str(), format!("{}.{name}.record", self.name)))
    }

    /// The offset of its uid from the node's first uid.
    pub fn user_number(&self) -> u32 {
        // An operator's service can have any `user`, so later additions have their own range.
        let has_own_range = self.job.is_some() || self.name.starts_with(RESERVED_PREFIX);
        (u32::from(has_own_range) << u16::BITS)
            + self.user.map_or_else(|| self.rank.into(), u32::from)
    }

    /// Whether it is a job that serves the connections which init passes to it.
    pub fn is_system_service(&self) -> bool {
        self.job.is_some() && self.grants.iter().any(|grant| grant.kind == Kind::Door)
    }

    /// See [`Job::creates_sockets`].
    pub fn creates_sockets(&self) -> bool {
        self.job.as_ref().is_some_and(|job| job.creates_sockets)
    }

    /// The name of its volume service, if it is a replicated server.
    pub fn volume_service(&self) -> Option<String> {
        self.volume
            .map(|_| protocol::applications::volume_service(self.user_number()))
    }

    /// Whether it is an installed server that consists of containers.
    pub fn has_containers(&self) -> bool {
        self.profile == CONTAINER_PROFILE
    }

    /// The kind of outside addresses with this name, if this manifest declares it in `dials`.
    pub fn dials(&self, kind: &str) -> Option<Outside> {
        let mut kinds = self.dials.iter().map(|dial| dial.kind);
        kinds.find(|one| one.as_str() == kind)
    }

    /// The destinations listed in the manifest itself.
    pub fn hosts(&self, is_udp: bool) -> impl Iterator<Item = Destination> {
        self.destinations(is_udp).filter_map(Destination::parse)
    }

    /// Whether it may connect to this port of any host on the internet.
    pub fn has_public_port(&self, port: u16, is_udp: bool) -> bool {
        self.destinations(is_udp)
            .any(|text| crate::port_of_any_host(text) == Some(port))
    }

    pub(crate) fn destinations(&self, is_udp: bool) -> impl Iterator<Item = &str> {
        let named = self.dials.iter().flat_map(|dial| &dial.to);
        let split = named.map(|text| crate::split_udp(text));
        split.filter_map(move |(text, has_suffix)| (has_suffix == is_udp).then_some(text))
    }

    /// Whether this manifest declares a call to `conversation` of `service` on the same node.
    pub fn calls(&self, service: &str, conversation: &str) -> bool {
        service != self.name && self.call_to(service, conversation).is_some()
    }

    /// Whether this manifest declares a call to `conversation` of `service` on other nodes.
    pub fn calls_across(&self, service: &str, conversation: &str) -> bool {
        let call = self.call_to(service, conversation);
        call.is_some_and(|call| call.across)
    }

    pub(crate) fn call_to(&self, service: &str, conversation: &str) -> Option<&Call> {
        let mut calls = self.calls.iter();
        calls.find(|call| call.service == service && call.conversation == conversation)
    }

    /// Whether this manifest serves `conversation` to `client`.
    pub fn serves(&self, client: &str, conversation: &str) -> bool {
        self.serves_to(client, conversation).is_some()
    }

    /// Whether this manifest serves `conversation` to `client` on other nodes of the cluster.
    pub fn serves_across(&self, client: &str, conversation: &str) -> bool {
        let serve = self.serves_to(client, conversation);
        serve.is_some_and(|serve| serve.across)
    }

    /// Whether this manifest serves `conversation` to nodes outside of the cluster.
    pub fn serves_strangers(&self, conversation: &str) -> bool {
        let mut serves = self.serves.iter();
        serves.any(|serve| serve.strangers && serve.conversation == conversation)
    }

    fn serves_to(&self, client: &str, conversation: &str) -> Option<&Serve> {
        self.serves.iter().find(|serve| {
            serve.conversation == conversation && serve.to.iter().any(|to| to == client)
        })
    }
}

/// Parses `text` and collects its format errors, each with its line. To find further errors, it
/// skips an invalid `key = value` line and parses again.
fn read(text: &str) -> (Option<Manifest>, Vec<(usize, String)>) {
    let (mut rest, mut skipped_keys) = (text.to_owned(), Vec::new());
    let mut diagnostics = Vec::new();
    loop {
        let error = match toml::from_str(&rest) {
            Ok(manifest) => return (Some(manifest), diagnostics),
            Err(error) => error,
        };
        let what = error.message().replace('\n', " ");
        let at = error.span().map(|span| span.start);
        let diagnostic = (at.map_or(0, |at| line_at(text, at)), what.clone());
        if let Some(missing) = what.strip_prefix("missing field ") {
            let is_in_text = |key: &String| missing.starts_with(&format!("`{key}`"));
            if !skipped_keys.iter().any(is_in_text) {
                diagnostics.push(diagnostic);
            }
            return (None, diagnostics);
        }
        diagnostics.push(diagnostic);
        let Some((line, key)) = at.and_then(|at| key_at(&rest, at)) else {
            return (None, diagnostics);
        };
        skipped_keys.push(key);
        // Replacing the line with spaces preserves the position of everything after it.
        let blank = " ".repeat(line.len());
        rest.replace_range(line, &blank);
    }
}

/// The range and key of the line at `offset`, if that line is a complete `key = value` pair.
fn key_at(text: &str, offset: usize) -> Option<(Range<usize>, String)> {
    let begin = text.get(..offset)?.rfind('\n').map_or(0, |at| at + 1);
    let end = text.get(offset..)?.find('\n');
    let end = end.map_or(text.len(), |length| offset + length);
    let line = text.get(begin..end)?;
    let parsed: toml::Table = line.parse().ok()?;
    let (key, _) = parsed.into_iter().next()?;
    let is_header = line.trim_start().starts_with('[');
    (!is_header).then_some((begin..end, key))
}

fn line_at(text: &str, offset: usize) -> usize {
    let before = text.bytes().take(offset);
    1 + before.filter(|byte| *byte == b'\n').count()
}

#[cfg(test)]
mod tests;
