//! All manifests of a node, checked against each other.

mod graph;

pub use graph::{OUTSIDE, Reach};

use crate::manifest::RESERVED_PREFIX;
use crate::{Call, Diagnostic, EndpointRange, Grant, Manifest, ManifestError, Outside, Serve};
use protocol::Conversation;
use protocol::applications::VOLUME_SERVICE;
use protocol::server_connections::Port;
use std::collections::BTreeMap;

/// The built-in manifests as (name, text) pairs, from the program's role table.
pub type BuiltIn<'a> = &'a [(&'a str, &'a str)];

/// The setting with the manifests that are not built in: a list of file names and texts, packed by
/// `packed-text`. A node without guests does not have it.
pub const GUEST_MANIFESTS: &str = "manifests";

/// The setting in which a built-in service gets its encoded `Settings` struct.
pub const ENCODED_SETTINGS: &str = "settings";

/// This prefix plus an [`crate::Endpoint`] names the setting that tells the bus why a guest's listener is
/// not open.
pub const UNAVAILABLE_PREFIX: &str = "unavailable:";

/// The daemon that spawns installed servers. It starts when the first server is installed.
pub const APP_SPAWNER: &str = "app-spawner";

/// The helper that mounts a volume.
pub const VOLUME_MOUNT: &str = "volume-mount";

/// Added to a server's user number to get the user number of its volume service.
const VOLUME_USER_OFFSET: u16 = 10_000;

/// The bus creates every door and holds its other end, so that it can reach a service without a
/// declared call.
const BUS: &str = "bus";

/// Represents a non-member node in the reachability graph.
pub const STRANGER: &str = "stranger";

/// Marks a service on another node in the reachability graph.
pub const ELSEWHERE: &str = "elsewhere:";

/// The orchestrator starts services of this rank or higher. Init starts the daemons: lower ranks,
/// and manifests with `daemon = true`.
pub const SERVICE_RANK_MIN: u8 = 4;

/// All manifests of a node. While the node runs, only guest manifests change, and only by an
/// operator's command.
#[derive(Debug, Clone)]
pub struct Policy {
    manifests: BTreeMap<String, Manifest>,
    /// Kept apart, because the bus does not know them, and a guest can have the same name.
    jobs: BTreeMap<String, Manifest>,
    replaced: Vec<String>,
}

impl Policy {
    /// Parses all manifests (`file`, `text`) and checks them against each other.
    pub fn parse<'a>(
        texts: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<Self, ManifestError> {
        Self::combine(&mut texts.into_iter().map(parse_file))
    }

    fn combine(parsed: &mut dyn Iterator<Item = ParsedFile<'_>>) -> Result<Self, ManifestError> {
        let mut policy = Self {
            manifests: BTreeMap::new(),
            jobs: BTreeMap::new(),
            replaced: Vec::new(),
        };
        let (mut files, mut diagnostics) = (BTreeMap::new(), Vec::new());
        for (file, manifest) in parsed {
            let manifest = match manifest {
                Ok(manifest) => manifest,
                Err(error) => {
                    diagnostics.extend(error.diagnostics);
                    continue;
                }
            };
            if manifest.job.is_some() {
                policy.jobs.insert(manifest.name.clone(), manifest);
                continue;
            }
            policy.replace_built_in(&manifest);
            policy.remove_template(&manifest);
            let found = policy.manifests.values();
            let found = found.flat_map(|other| conflicts(other, &manifest));
            diagnostics.extend(found.map(|what| Diagnostic::new(file, 0, what)));
            files.insert(manifest.name.clone(), file);
            policy.manifests.insert(manifest.name.clone(), manifest);
        }
        policy.extend_for_servers();
        policy.add_volume_services();
        // Skip the cross-checks after an error: a missing manifest would cause spurious ones.
        if diagnostics.is_empty() {
            for (name, manifest) in &policy.manifests {
                let file = files.get(name).copied().unwrap_or_default();
                let violations = policy.violations(manifest);
                diagnostics.extend(violations.map(|what| Diagnostic::new(file, 0, what)));
            }
        }
        match diagnostics.is_empty() {
            true => Ok(policy),
            false => Err(ManifestError { diagnostics }),
        }
    }

    /// Lets an operator's service replace a built-in one of the same name that release 0.2 or 0.3
    /// has added, so that existing manifests stay valid. The node then runs without the features
    /// of the built-in service. Later ones have the [`RESERVED_PREFIX`].
    fn replace_built_in(&mut self, own: &Manifest) {
        let name = &own.name;
        let is_replaceable =
            |one: &Manifest| one.is_built_in() && one.user_number() > u8::MAX.into();
        if own.program.is_none() || !self.get(name).is_some_and(is_replaceable) {
            return;
        }
        self.manifests.remove(name);
        self.replaced.push(name.clone());
        for built_in in self.manifests.values_mut().filter(|one| one.is_built_in()) {
            built_in.calls.retain(|call| call.service != *name);
            let grants = &mut built_in.grants;
            grants.retain(|grant| grant.peer.as_ref() != Some(name));
            for serve in &mut built_in.serves {
                serve.to.retain(|client| client != name);
            }
        }
    }

    /// Removes a built-in manifest if `manifest` is the same apart from added `dials`. This lets a
    /// command tell a built-in service which addresses it may reach.
    fn remove_template(&mut self, manifest: &Manifest) {
        let template = Manifest {
            dials: Vec::new(),
            ..manifest.clone()
        };
        let is_extended = manifest.is_built_in() && !manifest.dials.is_empty();
        if is_extended && self.get(&manifest.name) == Some(&template) {
            self.manifests.remove(&manifest.name);
        }
    }

    /// The built-in services that do not run because an operator's service has the same name.
    pub fn replaced(&self) -> &[String] {
        &self.replaced
    }

    /// Lets `web` call the installed servers that are web sites, and adds each server to the client
    /// list of the conversations it may open.
    fn extend_for_servers(&mut self) {
        let call = |(site, server): (&str, &str)| Call {
            service: server.into(),
            conversation: Port::NAME.into(),
            groups: Vec::new(),
            across: false,
            why: format!("It serves the web site {site}."),
        };
        let mut calls: Vec<_> = self.sites().map(call).collect();
        calls.dedup_by(|one, other| one.service == other.service);
        if let Some(web) = self.manifests.get_mut("web") {
            web.calls.extend(calls);
        }
        for server in self.manifests.values_mut().filter(|one| one.tree.is_some()) {
            server
                .calls
                .retain(|call| !self.replaced.contains(&call.service));
        }
        let servers = self.manifests.values().filter(|one| one.tree.is_some());
        let servers = Vec::from_iter(servers.cloned());
        for callee in self.manifests.values_mut().filter(|one| one.is_built_in()) {
            for serve in callee.serves.iter_mut().filter(|one| one.installed_servers) {
                let clients = servers
                    .iter()
                    .filter(|one| one.calls(&callee.name, &serve.conversation));
                serve.to.extend(clients.map(|one| one.name.clone()));
            }
        }
    }

    /// Gives each replicated server its own copy of the manifest [`VOLUME_SERVICE`].
    fn add_volume_services(&mut self) {
        let Some(template) = self.get(VOLUME_SERVICE).filter(|one| one.helper).cloned() else {
            return;
        };
        let instance = |server: &Manifest| {
            Some(Manifest {
                name: server
                    .volume_service()
                    .filter(|name| self.get(name).is_none())?,
                user: Some(server.user?.checked_add(VOLUME_USER_OFFSET)?),
                ..template.clone()
            })
        };
        for instance in Vec::from_iter(self.manifests.values().filter_map(instance)) {
            let built_in = self.manifests.values_mut().filter(|one| one.is_built_in());
            let serves = built_in.flat_map(|one| &mut one.serves);
            for serve in serves.filter(|serve| serve.to.contains(&template.name)) {
                serve.to.push(instance.name.clone());
            }
            self.manifests.insert(instance.name.clone(), instance);
        }
    }

    /// Whether any server is installed.
    pub fn has_servers(&self) -> bool {
        self.manifests.values().any(|one| one.tree.is_some())
    }

    /// The names of the web sites that are installed servers, each with its server.
    pub fn sites(&self) -> impl Iterator<Item = (&str, &str)> {
        self.manifests.values().flat_map(|one| {
            one.sites
                .keys()
                .map(|site| (site.as_str(), one.name.as_str()))
        })
    }

    /// The installed script function runtimes.
    pub fn runtimes(&self) -> impl Iterator<Item = &Manifest> {
        let all = self.manifests.values();
        all.filter(|one| one.on_demand && one.tree.is_some())
    }

    /// The installed servers that accept TLS, each with the site whose certificates it uses.
    pub fn tls_sites(&self) -> impl Iterator<Item = (&str, &str)> {
        let all = self.manifests.values();
        all.filter_map(|one| Some((one.name.as_str(), one.tls_site.as_deref()?)))
    }

    /// The policy of the built-in manifests and the `extra` ones. See [`GUEST_MANIFESTS`].
    pub fn with_extra(
        built_in: BuiltIn<'_>,
        extra: &[(String, String)],
    ) -> Result<Self, ManifestError> {
        let extra = extra.iter().map(|(file, text)| (&**file, &**text));
        Self::with_guests(built_in, extra)
    }

    /// The policy of the built-in manifests and those of `guests` (`file`, `text`), each of which
    /// must fit the guests' envelope.
    pub fn with_guests<'a>(
        built_in: BuiltIn<'a>,
        guests: impl Iterator<Item = (&'a str, &'a str)>,
    ) -> Result<Self, ManifestError> {
        let guests = Vec::from_iter(guests.map(parse_file));
        let diagnostics = Vec::from_iter(guests.iter().filter_map(|(file, manifest)| {
            let what = crate::envelope::excess(manifest.as_ref().ok()?, built_in)?;
            Some(Diagnostic::new(
                file,
                0,
                format!("a guest cannot have {what}"),
            ))
        }));
        match diagnostics.is_empty() {
            true => Self::combine(&mut built_in.iter().copied().map(parse_file).chain(guests)),
            false => Err(ManifestError { diagnostics }),
        }
    }

    fn violations(&self, manifest: &Manifest) -> impl Iterator<Item = String> {
        let (calls, serves) = (manifest.calls.iter(), manifest.serves.iter());
        calls
            .filter_map(|call| self.check_call(manifest, call))
            .chain(serves.filter_map(|serve| self.check_serve(manifest, serve)))
    }

    fn check_call(&self, caller: &Manifest, call: &Call) -> Option<String> {
        let (service, conversation) = (&call.service, &call.conversation);
        let Some(callee) = self.manifests.get(service) else {
            return Some(format!("calls {service:?}, which has no manifest"));
        };
        if !callee.serves(&caller.name, conversation) {
            return Some(format!(
                "calls {service:?} for {conversation:?}, which {service} does not serve to it"
            ));
        }
        if callee.placement.is_some() && !call.across {
            return Some(format!(
                "calls {service:?} for {conversation:?} on its own node only, but {service} has a `placement` and may run on another: \
                 write `across = true` into this call and into what {service} serves"
            ));
        }
        if call.across && !callee.serves_across(&caller.name, conversation) {
            return Some(format!(
                "calls {service:?} for {conversation:?} across nodes, which {service} serves to it on its own node only"
            ));
        }
        // A service may call itself on other nodes. Ranks cannot order these calls: the service
        // itself must avoid deadlocks. An installed server never waits for `web`.
        let is_site = !callee.sites.is_empty() && caller.is_built_in();
        // A call between built-in services of equal rank cannot form a cycle if the callee calls
        // only lower ranks.
        let is_lower = |call: &Call| {
            self.get(&call.service)
                .is_some_and(|one| one.rank < callee.rank)
        };
        let is_last_of_rank = callee.rank == caller.rank
            && caller.is_built_in()
            && callee.is_built_in()
            && !callee.calls.is_empty()
            && callee.calls.iter().all(is_lower);
        if callee.rank >= caller.rank && callee.name != caller.name && !is_site && !is_last_of_rank
        {
            return Some(format!(
                "calls {service:?} of rank {}, which must be below its own rank {}",
                callee.rank, caller.rank
            ));
        }
        None
    }

    fn check_serve(&self, server: &Manifest, serve: &Serve) -> Option<String> {
        let conversation = &serve.conversation;
        for client in &serve.to {
            let Some(other) = self.manifests.get(client) else {
                return Some(format!("serves {client:?}, which has no manifest"));
            };
            match other.call_to(&server.name, conversation) {
                Some(call) if serve.across && !call.across => {
                    return Some(format!(
                        "serves {conversation:?} across nodes to {client:?}, which calls it on its own node only"
                    ));
                }
                Some(_) => {}
                None if other.holds_edge(&server.name) || other.name == BUS => {}
                None => {
                    return Some(format!(
                        "serves {conversation:?} to {client:?}, which does not call it"
                    ));
                }
            }
        }
        None
    }

    /// The manifest of `service`.
    pub fn get(&self, service: &str) -> Option<&Manifest> {
        self.manifests.get(service)
    }

    /// The manifest of the service with this name or, if there is none, of the job.
    pub fn of_process(&self, name: &str) -> Option<&Manifest> {
        self.get(name).or_else(|| self.jobs.get(name))
    }

    /// The process that an operator means by `name`. The underscore of a built-in service is
    /// optional, unless another process has the name without it.
    pub fn full_name(&self, name: &str) -> String {
        let built_in = || self.of_process(&format!("{RESERVED_PREFIX}{name}"));
        let manifest = self.of_process(name).or_else(built_in);
        manifest.map_or(name, |one| &one.name).into()
    }

    /// The manifests of all jobs, by name.
    pub fn jobs(&self) -> impl Iterator<Item = &Manifest> {
        self.jobs.values()
    }

    /// All other manifests in order of rank, then name.
    pub fn all(&self) -> Vec<&Manifest> {
        let mut all: Vec<&Manifest> = self.manifests.values().collect();
        all.sort_by_key(|manifest| (manifest.rank, &manifest.name));
        all
    }

    /// Whether any service may be connected to addresses of this kind.
    pub fn dials(&self, kind: Outside) -> bool {
        self.manifests
            .values()
            .any(|one| one.dials(kind.as_str()).is_some())
    }

    /// The services that the orchestrator or [`APP_SPAWNER`] starts, in order of rank.
    pub fn services(&self) -> Vec<&Manifest> {
        self.all()
            .into_iter()
            .filter(|manifest| {
                manifest.rank >= SERVICE_RANK_MIN
                    && !manifest.daemon
                    && !manifest.on_demand
                    && !manifest.helper
            })
            .collect()
    }

    /// Whether the bus may connect `client` to `service` for `conversation`: both manifests must
    /// declare it.
    pub fn allows(&self, client: &str, service: &str, conversation: &str) -> bool {
        let both = self.get(client).zip(self.get(service));
        both.is_some_and(|(from, to)| {
            from.calls(service, conversation) && to.serves(client, conversation)
        })
    }

    /// Whether both services still exist, but may no longer have this conversation.
    pub fn has_withdrawn(&self, client: &str, service: &str, conversation: &str) -> bool {
        self.get(client).and(self.get(service)).is_some()
            && !self.allows(client, service, conversation)
    }

    /// Whether the bus may connect `client` to `service` on another node of the cluster: both
    /// manifests must declare it. The bus of each node checks its own manifests.
    pub fn allows_across(&self, client: &str, service: &str, conversation: &str) -> bool {
        let both = self.get(client).zip(self.get(service));
        both.is_some_and(|(from, to)| {
            from.calls_across(service, conversation) && to.serves_across(client, conversation)
        })
    }

    /// The conversations that are open to nodes outside of the cluster, with their services.
    pub fn public_conversations(&self) -> impl Iterator<Item = (&str, &Serve)> {
        self.manifests.values().flat_map(|manifest| {
            let serves = manifest.serves.iter().filter(|serve| serve.strangers);
            serves.map(|serve| (manifest.name.as_str(), serve))
        })
    }
}

/// A file's name, and its manifest.
type ParsedFile<'a> = (&'a str, Result<Manifest, ManifestError>);

fn parse_file<'a>((file, text): (&'a str, &str)) -> ParsedFile<'a> {
    (file, Manifest::parse(file, text))
}

/// The conflicts of `manifest` with the earlier manifest `other`.
fn conflicts(other: &Manifest, manifest: &Manifest) -> Vec<String> {
    let (name, mut conflicts) = (&other.name, Vec::new());
    let is_same_name = *name == manifest.name;
    if is_same_name {
        conflicts.push(format!("{name:?} is already the name of another service"));
    }
    if other
        .sites
        .keys()
        .any(|site| manifest.sites.contains_key(site))
    {
        conflicts.push(format!("this site is already used by {name}"));
    }
    if !is_same_name && other.user_number() == manifest.user_number() {
        conflicts.push(match manifest.user {
            None => format!(
                "rank {} is already used by {name}: choose another, or set `user` to a free number",
                manifest.rank
            ),
            Some(user) => format!("user {user} is already used by {name}"),
        });
    }
    if !is_same_name
        && other.root == manifest.root
        && let Some(root) = &other.root
    {
        conflicts.push(format!("root {root:?} is already used by {name}"));
    }
    for address in manifest.own_addresses() {
        if other.own_addresses().any(|used| used.overlaps(address)) {
            conflicts.push(format!("{address} is already used by {name}"));
        }
    }
    conflicts
}

impl Manifest {
    /// Whether it is part of the static program.
    pub fn is_built_in(&self) -> bool {
        self.program.is_none() && self.tree.is_none()
    }

    /// The addresses that belong to this service alone.
    pub fn own_addresses(&self) -> impl Iterator<Item = EndpointRange> {
        self.grants.iter().filter_map(Grant::own_address)
    }

    /// Whether this conversation gives its clients no access to anything that the service holds.
    fn contains(&self, conversation: &str) -> bool {
        let mut serves = self.serves.iter();
        serves.any(|serve| serve.contained && serve.conversation == conversation)
    }

    /// Whether init creates a socket pair between it and `peer`.
    fn holds_edge(&self, peer: &str) -> bool {
        self.grants
            .iter()
            .any(|grant| grant.peer.as_deref() == Some(peer))
    }
}

#[cfg(test)]
mod tests;
