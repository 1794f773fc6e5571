//! The graph of what each process can reach, for `caps --can`.

use super::{BUS, ELSEWHERE, Policy, STRANGER};
use crate::{Call, Kind, Manifest, Outside, Serve};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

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
        let folder = manifest.folder.iter().map(|path| {
            (
                format!("folder:{path}"),
                format!("{from} may read the directory {path} of the host"),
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
        let all = calls.into_iter().chain(dials).chain(root).chain(folder);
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
