//! All manifests of a node, checked against each other.

mod graph;

pub use graph::Reach;

use crate::{Call, Grant, Manifest, ManifestError, Mistake, Outside, Serve};
use protocol::Conversation;
use protocol::port::Port;
use std::collections::BTreeMap;
use std::net::SocketAddr;

macro_rules! built_in {
    ($($directory:literal,)*) => {
        &[$((
            concat!($directory, "/manifest.toml"),
            include_str!(concat!("../../../../../", $directory, "/manifest.toml")),
        ),)*]
    };
}

/// The manifests of the static program: file and text.
pub const BUILT_IN: &[(&str, &str)] = built_in![
    "init",
    "services/platform/membership",
    "services/platform/bus",
    "services/platform/orchestrator",
    "services/store/block-store",
    "services/store/metadata",
    "services/store/s3-frontend",
    "services/store/web",
    "services/store/functions",
    "services/store/functions/function",
    "services/platform/portmap",
    "services/platform/names",
    "services/platform/reach",
    "services/platform/netfilter",
    "services/platform/console",
    "services/platform/debug-ssh",
    "services/platform/network",
    "services/platform/clock",
    "services/store/notifier",
    "services/platform/relay",
    "services/platform/resolver",
    "services/store/backup",
    "services/store/certificates",
    "services/store/pages",
    "services/store/https",
];

/// The bus and the orchestrator get each manifest that is not built in as a setting whose name
/// begins with this.
pub const SETTING_PREFIX: &str = "manifest:";

/// The bus creates every door and holds its other end, so that it can reach a service without a
/// declared call.
const BUS: &str = "bus";

/// The name in the graph of a node outside of the cluster.
pub const STRANGER: &str = "stranger";

/// The prefix in the graph of a service on another node.
pub const ELSEWHERE: &str = "elsewhere:";

/// The orchestrator starts services from this rank on. Init starts the daemons: those below it, and
/// manifests with `daemon = true`.
pub const SERVICE_RANK_MIN: u8 = 4;

/// All manifests of a node. They do not change while the node runs.
#[derive(Debug, Clone)]
pub struct Policy {
    manifests: BTreeMap<String, Manifest>,
    replaced: Vec<String>,
}

impl Policy {
    /// Parses all manifests (`file`, `text`) and checks them against each other.
    pub fn parse<'a>(
        texts: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<Self, ManifestError> {
        let mut policy = Self {
            manifests: BTreeMap::new(),
            replaced: Vec::new(),
        };
        let (mut files, mut mistakes) = (BTreeMap::new(), Vec::new());
        for (file, text) in texts {
            let manifest = match Manifest::parse(file, text) {
                Ok(manifest) => manifest,
                Err(error) => {
                    mistakes.extend(error.mistakes);
                    continue;
                }
            };
            policy.give_way_to(&manifest);
            let taken = policy.manifests.values();
            let taken = taken.flat_map(|other| taken_by(other, &manifest));
            mistakes.extend(taken.map(|what| of_whole(file, what)));
            files.insert(manifest.name.clone(), file);
            policy.manifests.insert(manifest.name.clone(), manifest);
        }
        policy.provide_for_servers();
        // A missing manifest would make others look wrong.
        if mistakes.is_empty() {
            for (name, manifest) in &policy.manifests {
                let file = files.get(name).copied().unwrap_or_default();
                let broken = policy.broken_rules(manifest);
                mistakes.extend(broken.map(|what| of_whole(file, what)));
            }
        }
        match mistakes.is_empty() {
            true => Ok(policy),
            false => Err(ManifestError { mistakes }),
        }
    }

    /// Removes a built-in service of a later release if one of the operator's has its name, so that
    /// manifests for the first release stay valid. The node then runs without that service's
    /// features.
    fn give_way_to(&mut self, own: &Manifest) {
        let name = &own.name;
        let is_later = |one: &Manifest| one.is_built_in() && one.user_number() > u8::MAX.into();
        if own.program.is_none() || !self.get(name).is_some_and(is_later) {
            return;
        }
        self.manifests.remove(name);
        self.replaced.push(name.clone());
        for built_in in self.manifests.values_mut().filter(|one| one.is_built_in()) {
            built_in.calls.retain(|call| call.service != *name);
            built_in
                .grants
                .retain(|grant| grant.peer.as_ref() != Some(name));
            built_in
                .serves
                .iter_mut()
                .for_each(|serve| serve.to.retain(|client| client != name));
        }
    }

    /// The built-in services that do not run, because the operator's services have their names.
    pub fn replaced(&self) -> &[String] {
        &self.replaced
    }

    /// Adds to the built-in manifests what installed servers need of them.
    fn provide_for_servers(&mut self) {
        let has_servers = self.manifests.values().any(|one| one.tree.is_some());
        if has_servers && let Some(orchestrator) = self.manifests.get_mut("orchestrator") {
            orchestrator.profile = "orchestrator-of-servers".into();
        }
        let call = |(site, server): (&str, &str)| Call {
            service: server.into(),
            conversation: Port::NAME.into(),
            across: false,
            why: format!("It is the web site {site}."),
        };
        let calls: Vec<_> = self.sites().map(call).collect();
        if let Some(web) = self.manifests.get_mut("web") {
            web.calls.extend(calls);
        }
    }

    /// The names of the web sites that are installed servers, each with its server.
    pub fn sites(&self) -> impl Iterator<Item = (&str, &str)> {
        self.manifests
            .values()
            .filter_map(|one| Some((one.site.as_deref()?, one.name.as_str())))
    }

    /// The policy of the built-in manifests and the `extra` ones. Each extra one is a setting:
    /// [`SETTING_PREFIX`] and the file, and the text.
    pub fn with_extra(extra: &[(String, String)]) -> Result<Self, ManifestError> {
        let extra = extra.iter().map(|(name, text)| {
            (
                name.strip_prefix(SETTING_PREFIX).unwrap_or(name),
                text.as_str(),
            )
        });
        Self::parse(BUILT_IN.iter().copied().chain(extra))
    }

    fn broken_rules(&self, manifest: &Manifest) -> impl Iterator<Item = String> {
        let (calls, serves) = (manifest.calls.iter(), manifest.serves.iter());
        calls
            .filter_map(|call| self.broken_call(manifest, call))
            .chain(serves.filter_map(|serve| self.broken_serve(manifest, serve)))
    }

    fn broken_call(&self, caller: &Manifest, call: &Call) -> Option<String> {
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
        // itself must avoid deadlocks. An installed server calls no built-in service.
        let is_site = callee.site.is_some() && caller.is_built_in();
        if callee.rank >= caller.rank && callee.name != caller.name && !is_site {
            return Some(format!(
                "calls {service:?} of rank {}, but has rank {} itself",
                callee.rank, caller.rank
            ));
        }
        None
    }

    fn broken_serve(&self, server: &Manifest, serve: &Serve) -> Option<String> {
        let conversation = &serve.conversation;
        for client in &serve.to {
            let Some(other) = self.manifests.get(client) else {
                return Some(format!("serves {client:?}, which has no manifest"));
            };
            let mut calls = other.calls.iter();
            let call = calls
                .find(|call| call.service == server.name && call.conversation == *conversation);
            match call {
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

    /// All manifests in order of rank, then name.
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

    /// The services that the orchestrator starts, in order of rank.
    pub fn services(&self) -> Vec<&Manifest> {
        self.all()
            .into_iter()
            .filter(|manifest| {
                manifest.rank >= SERVICE_RANK_MIN && !manifest.daemon && !manifest.on_demand
            })
            .collect()
    }

    /// Whether the bus may connect `client` to `service` for `conversation`: both manifests must
    /// declare it.
    pub fn allows(&self, client: &str, service: &str, conversation: &str) -> bool {
        match (self.get(client), self.get(service)) {
            (Some(from), Some(to)) => {
                from.calls(service, conversation) && to.serves(client, conversation)
            }
            _ => false,
        }
    }

    /// Whether the bus may connect `client` to `service` on another node of the cluster: both
    /// manifests must declare it. The bus of each node checks its own manifests.
    pub fn allows_across(&self, client: &str, service: &str, conversation: &str) -> bool {
        match (self.get(client), self.get(service)) {
            (Some(from), Some(to)) => {
                from.calls_across(service, conversation) && to.serves_across(client, conversation)
            }
            _ => false,
        }
    }

    /// The conversations that are open to nodes outside of the cluster, with their services.
    pub fn for_strangers(&self) -> impl Iterator<Item = (&str, &Serve)> {
        self.manifests.values().flat_map(|manifest| {
            let serves = manifest.serves.iter().filter(|serve| serve.strangers);
            serves.map(|serve| (manifest.name.as_str(), serve))
        })
    }
}

/// What two services cannot share, if `manifest` claims it after `other`.
fn taken_by(other: &Manifest, manifest: &Manifest) -> impl Iterator<Item = String> + use<> {
    let name = &other.name;
    let has_name = *name == manifest.name;
    let has_user = !has_name && other.user_number() == manifest.user_number();
    let has_root = !has_name && other.root.is_some() && other.root == manifest.root;
    let user = match manifest.user {
        None => format!(
            "rank {} is {name}'s already: choose another one, or set `user` to a number of its own",
            manifest.rank
        ),
        Some(user) => format!("user {user} is {name}'s already"),
    };
    let root = manifest.root.as_deref().unwrap_or_default();
    let taken = [
        has_name.then(|| format!("{name:?} is the name of another service already")),
        (other.site.is_some() && other.site == manifest.site)
            .then(|| format!("this site is {name}'s already")),
        has_user.then_some(user),
        has_root.then(|| format!("root {root:?} is {name}'s already")),
    ];
    let own: Vec<_> = other.own_addresses().collect();
    let addresses = manifest.own_addresses();
    let addresses = addresses.filter(|address| own.contains(address));
    let addresses: Vec<String> = addresses
        .map(|address| format!("{address} is {name}'s already"))
        .collect();
    taken.into_iter().flatten().chain(addresses)
}

/// An error that concerns a whole file.
fn of_whole(file: &str, what: String) -> Mistake {
    Mistake {
        file: file.into(),
        line: 0,
        what,
    }
}

impl Manifest {
    /// Whether it is one of [`BUILT_IN`].
    pub fn is_built_in(&self) -> bool {
        self.program.is_none() && self.tree.is_none()
    }

    /// The addresses that belong to this service alone.
    pub fn own_addresses(&self) -> impl Iterator<Item = SocketAddr> {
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
