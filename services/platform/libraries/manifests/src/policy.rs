//! All manifests of a node, checked against each other, and the graph of what each process can
//! reach.

use crate::{Call, Grant, Kind, Manifest, ManifestError, Mistake, Outside, Serve};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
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
}

/// Whether a process can ever reach a target.
#[derive(Debug, PartialEq, Eq)]
pub enum Reach {
    /// Yes: the shortest path. Each step names a grant or call with its reason.
    Path(Vec<String>),
    /// No: the set of everything that the process can reach.
    Never(BTreeSet<String>),
    /// No manifest mentions this name.
    Unknown(String),
}

impl Policy {
    /// Parses all manifests (`file`, `text`) and checks them against each other.
    pub fn parse<'a>(
        texts: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<Self, ManifestError> {
        let mut policy = Self {
            manifests: BTreeMap::new(),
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
            let taken = policy.manifests.values();
            let taken = taken.flat_map(|other| taken_by(other, &manifest));
            mistakes.extend(taken.map(|what| of_whole(file, what)));
            files.insert(manifest.name.clone(), file);
            policy.manifests.insert(manifest.name.clone(), manifest);
        }
        let has_servers = policy.manifests.values().any(|one| one.tree.is_some());
        if has_servers && let Some(orchestrator) = policy.manifests.get_mut("orchestrator") {
            orchestrator.profile = "orchestrator-of-servers".into();
        }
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
        // itself must avoid deadlocks.
        if callee.rank >= caller.rank && callee.name != caller.name {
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
            .filter(|manifest| manifest.rank >= SERVICE_RANK_MIN && !manifest.daemon)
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

    /// Everything that `from` can reach in one step, each with the grant or call that allows it.
    ///
    /// Names in the graph:
    /// - `<service>`: a service that can be called. Everything that it can reach follows from it.
    /// - `<service>:<conversation>`: one of its conversations. For a contained conversation this is
    ///   the only step.
    /// - `elsewhere:<service>`: a service on another node. All nodes have the same policy, so its
    ///   own steps have the same names as here.
    /// - `directory:<root>`, `listener:<name>`, `file:<name>`: granted descriptors.
    /// - `outside:<kind>`: the addresses of that kind that the operator has configured.
    /// - `network`: any socket (the bus). `spawn`: any process (the orchestrator).
    /// - [`STRANGER`]: a node outside of the cluster.
    fn steps(&self, from: &str) -> Vec<(String, String)> {
        if from == STRANGER {
            return self.steps_of_strangers();
        }
        let Some(manifest) = self.get(from.strip_prefix(ELSEWHERE).unwrap_or(from)) else {
            return Vec::new();
        };
        let calls = self.calls_of(manifest, from);
        let dials = manifest.dials.iter().map(|dial| {
            let kind = dial.kind.as_str();
            let to = match dial.kind {
                Outside::S3 => "this node's S3, as any client is".to_owned(),
                Outside::PublicWeb | Outside::Internet => {
                    "the ports 443 and 80 of any public address".to_owned()
                }
                _ => format!("each {kind} of the operator's"),
            };
            (
                format!("outside:{kind}"),
                format!("{from} may be connected to {to}: {}", dial.why),
            )
        });
        let root = manifest.root.iter().map(|root| {
            (
                format!("directory:{root}"),
                format!("{from} has the directory {root} as its whole file system"),
            )
        });
        let grants = manifest.grants.iter().filter_map(|grant| {
            let held = |what: String| {
                Some((
                    what,
                    format!("{from} is given {}: {}", grant.name, grant.why),
                ))
            };
            match grant.kind {
                Kind::Listener => held(format!(
                    "listener:{}",
                    grant.listen.as_deref().unwrap_or_default()
                )),
                Kind::Edge => held(grant.peer.clone().unwrap_or_default()),
                Kind::Program | Kind::Namespace => held("spawn".into()),
                Kind::Directory => held(format!("directory:{}", grant.name)),
                Kind::File => held(format!("file:{}", grant.name)),
                Kind::Record => held(format!("record:{}", grant.name)),
                Kind::Netlink => held("interfaces".into()),
                Kind::Routes => held("routes".into()),
                Kind::Netfilter => held("firewall".into()),
                Kind::Datagram => held(format!("datagram:{}", grant.name)),
                Kind::Door | Kind::Bus => None,
            }
        });
        let own = match from {
            BUS => Some((
                "network".into(),
                "bus is the one process that may make sockets".into(),
            )),
            _ => None,
        };
        let all = calls.into_iter().chain(dials).chain(root);
        all.chain(grants).chain(own).collect()
    }

    /// The steps that follow from the calls of `manifest`, on its own node and on others. `from` is
    /// its name in the reasons.
    fn calls_of(&self, manifest: &Manifest, from: &str) -> Vec<(String, String)> {
        let each = |call: &Call| {
            let Call {
                service,
                conversation,
                why,
                ..
            } = call;
            let callee = self.get(service);
            let contained = callee.is_some_and(|callee| callee.contains(conversation));
            // The conversation, and its service unless the conversation is contained.
            let reached = |service: String, how: String| {
                let behind = (!contained).then(|| (service.clone(), how.clone()));
                [Some((format!("{service}:{conversation}"), how)), behind]
            };
            let here = (*service != manifest.name).then(|| {
                let how = format!("{from} calls {service} for {conversation}: {why}");
                reached(service.clone(), how)
            });
            let across = call.across.then(|| {
                let placed = callee.is_some_and(|callee| callee.placement.is_some());
                let places = match placed {
                    true => "on whichever nodes it runs",
                    false => "on other nodes",
                };
                let how = format!("{from} calls {service} {places} for {conversation}: {why}");
                reached(format!("{ELSEWHERE}{service}"), how)
            });
            [here, across].into_iter().flatten().flatten().flatten()
        };
        manifest.calls.iter().flat_map(each).collect()
    }

    fn steps_of_strangers(&self) -> Vec<(String, String)> {
        let step = |(service, serve): (&str, &Serve)| {
            let conversation = &serve.conversation;
            let how = format!(
                "{STRANGER}s may hold {conversation} of {service}: {}",
                serve.why
            );
            [
                (format!("{service}:{conversation}"), how.clone()),
                (service.to_owned(), how),
            ]
        };
        self.for_strangers().flat_map(step).collect()
    }

    /// Whether `from` can ever reach `to`, with the shortest path, from the manifests alone.
    ///
    /// A path through a service does not give `from` the descriptors of that service: it shows what
    /// `from` may cause by its calls. Without a path, `from` cannot affect `to` at all.
    pub fn can(&self, from: &str, to: &str) -> Reach {
        if self.get(from).is_none() && from != STRANGER {
            return Reach::Unknown(from.into());
        }
        let mentioned = self.manifests.keys().any(|service| {
            service == to || self.steps(service).iter().any(|(reached, _)| reached == to)
        });
        if !mentioned {
            return Reach::Unknown(to.into());
        }
        let mut came: BTreeMap<String, (String, String)> = BTreeMap::new();
        let mut next = VecDeque::from([from.to_owned()]);
        while let Some(at) = next.pop_front() {
            for (reached, how) in self.steps(&at) {
                if reached != from && !came.contains_key(&reached) {
                    came.insert(reached.clone(), (at.clone(), how));
                    next.push_back(reached);
                }
            }
        }
        if !came.contains_key(to) {
            return Reach::Never(came.into_keys().collect());
        }
        let mut path = Vec::new();
        let mut at = to.to_owned();
        while let Some((before, how)) = came.get(&at) {
            path.push(how.clone());
            at = before.clone();
        }
        path.reverse();
        Reach::Path(path)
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

/// A mistake that concerns a whole file.
fn of_whole(file: &str, what: String) -> Mistake {
    Mistake {
        file: file.into(),
        line: 0,
        what,
    }
}

impl Manifest {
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

impl fmt::Display for Reach {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Path(steps) => {
                writeln!(
                    f,
                    "yes, in {} step{}:",
                    steps.len(),
                    if steps.len() == 1 { "" } else { "s" }
                )?;
                steps.iter().try_for_each(|step| writeln!(f, "  {step}"))
            }
            Self::Never(all) if all.is_empty() => writeln!(f, "no: it can reach nothing at all"),
            Self::Never(all) => {
                let all: Vec<&str> = all.iter().map(String::as_str).collect();
                writeln!(
                    f,
                    "no: everything that it can ever reach is {}",
                    all.join(", ")
                )
            }
            Self::Unknown(name) => writeln!(f, "no manifest mentions {name:?}"),
        }
    }
}

#[cfg(test)]
mod tests;
