//! The graph of what each process can reach, for `caps --can`.

use super::{BUS, ELSEWHERE, Policy, STRANGER};
use crate::endpoint::UDP_LISTENER;
use crate::{ContainerRights, Dial, Grant, Isolation, Kind, Manifest, Outside, Serve};
use protocol::Conversation;
use protocol::issuer::Issuer;
use protocol::server_connections::LDAP_SERVICE;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

/// The outside targets of applications. These names exist even if no manifest mentions them.
pub const OUTSIDE: [&str; 4] = [
    "outside:internet",
    "outside:host",
    "outside:s3",
    "outside:any-udp",
];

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
    /// - `<service>`: a service that can be called. The graph continues with everything it can
    ///   reach.
    /// - `<service>:<conversation>`: one of its conversations. For a contained conversation this is
    ///   the only step.
    /// - `<server>/<container>`: a container with a network of its own. A path ends at its ports,
    ///   as at a contained conversation.
    /// - `elsewhere:<service>`: a service on another node. All nodes have the same policy, so its
    ///   own steps have the same names as here.
    /// - `directory:<root>`, `listener:<name>`, `file:<name>`: granted descriptors.
    /// - `group:<name>`: the names and addresses of its members, through logins or LDAP.
    /// - `host-directory:<setting>`: the directory of a `host_root`, or the extra `disks`.
    /// - `outside:<kind>`: the addresses of that kind that the operator has configured.
    /// - `outside:any-udp`: UDP datagrams to any address.
    /// - `network`: any socket (the bus). `spawn`: any process (the orchestrator).
    /// - [`STRANGER`]: a node outside of the cluster.
    ///
    /// A starter chooses a job's task, and not its calls or files. So as in a contained
    /// conversation, they count only if the job `is_origin` of the path.
    fn steps(&self, from: &str, is_origin: bool) -> Vec<(String, String)> {
        if from == STRANGER {
            return self.public_steps();
        }
        if let Some((server, rights)) = self.container(from).filter(|_| is_origin) {
            return self.container_steps(server, rights, from);
        }
        let Some(manifest) = self.of_process(from.trim_prefix(ELSEWHERE)) else {
            return Vec::new();
        };
        let mut steps = match is_origin || manifest.job.is_none() {
            true => self.call_steps(manifest, from),
            false => Vec::new(),
        };
        steps.extend(self.job_steps(manifest, from));
        if is_origin
            && manifest
                .job
                .iter()
                .any(|job| job.isolation == Isolation::ProfileOnly)
        {
            let how = format!("{from} has the host's files, which include this directory");
            let directories = self.manifests.values().flat_map(directories);
            steps.extend(directories.map(|name| (name, how.clone())));
        }
        steps.extend(
            manifest
                .dials
                .iter()
                .flat_map(|dial| dial_steps(dial, from)),
        );
        for container in manifest.containers.keys() {
            let how = format!("{from} runs the container {container}");
            steps.push((format!("{}/{container}", manifest.name), how));
        }
        if let Some(root) = &manifest.root {
            let how = format!("{from} has the directory {root} as its whole file system");
            steps.push((format!("directory:{root}"), how));
        }
        if manifest.disks {
            let how = format!("{from} has a directory on each extra disk");
            steps.push(("host-directory:disks".into(), how));
        }
        if let Some(name) = &manifest.host_root {
            let how = format!(
                "{from} has the host directory that is configured as its {name} as its whole file system"
            );
            steps.push((format!("host-directory:{name}"), how));
        }
        if let Some(volume) = manifest.volume_service() {
            let how = format!("{from} has the file system on the volume that {volume} serves");
            steps.push((format!("filesystem:{volume}"), how));
        }
        if let Some(path) = &manifest.folder {
            let how = format!("{from} may read the directory {path} of the host");
            steps.push((format!("folder:{path}"), how));
        }
        for grant in &manifest.grants {
            let name = &grant.name;
            let target = match grant.kind {
                Kind::Listener => format!("listener:{}", grant.listen.as_deref().unwrap_or("")),
                // A starter gives its job only what the other grants declare.
                Kind::Edge if manifest.job.is_some() => {
                    format!("{}:{name}", grant.peer.as_deref().unwrap_or_default())
                }
                Kind::Edge => grant.peer.clone().unwrap_or_default(),
                Kind::Program | Kind::Namespace => "spawn".into(),
                Kind::Directory | Kind::File | Kind::Record | Kind::Datagram | Kind::Device => {
                    format!("{}:{name}", grant.kind.as_str())
                }
                Kind::Netlink => "interfaces".into(),
                Kind::Routes => "routes".into(),
                Kind::Netfilter => "firewall".into(),
                Kind::Door | Kind::Bus => continue,
            };
            steps.push((target, format!("{from} is given {name}: {}", grant.why)));
        }
        if has_udp_socket(manifest) {
            let how = format!("{from} has a UDP socket, which can send to any address");
            steps.push(("outside:any-udp".into(), how));
        }
        if from == BUS {
            let how = "bus is the only service that may create sockets";
            steps.push(("network".into(), how.into()));
        }
        steps
    }

    /// The steps that follow from the calls of `manifest`, on its own node and on others. `from` is
    /// the name shown in the explanations.
    fn call_steps(&self, manifest: &Manifest, from: &str) -> Vec<(String, String)> {
        let mut steps = Vec::new();
        for call in &manifest.calls {
            let (service, conversation, why) = (&call.service, &call.conversation, &call.why);
            let callee = self.get(service);
            let contained = callee.is_some_and(|callee| callee.contains(conversation));
            // The conversation, and its service unless the conversation is contained.
            let mut add = |prefix: &str, nodes: &str| {
                let how = format!("{from} calls {service}{nodes} for {conversation}: {why}");
                steps.push((format!("{prefix}{service}:{conversation}"), how.clone()));
                steps.extend(
                    call.groups
                        .iter()
                        .map(|name| (format!("group:{name}"), how.clone())),
                );
                steps.extend((!contained).then(|| (format!("{prefix}{service}"), how)));
            };
            if *service != manifest.name {
                add("", "");
            }
            match callee.and_then(|callee| callee.placement) {
                _ if !call.across => {}
                Some(_) => add(ELSEWHERE, " on whichever nodes it runs"),
                None => add(ELSEWHERE, " on other nodes"),
            }
        }
        steps
    }

    fn container(&self, name: &str) -> Option<(&Manifest, &ContainerRights)> {
        let (server, container) = name.split_once('/')?;
        let server = self.get(server)?;
        Some((server, server.containers.get(container)?))
    }

    /// The steps of the server that apply to one container. It holds none of the descriptors.
    fn container_steps(
        &self,
        server: &Manifest,
        rights: &ContainerRights,
        from: &str,
    ) -> Vec<(String, String)> {
        let (mut own, granted) = (server.clone(), &rights.connections);
        own.calls.retain(|call| {
            granted.servers.contains(&call.service)
                || (call.service == "resolver" && granted.leave_the_cluster())
                || (call.conversation == Issuer::NAME && granted.has_issuer)
                || (call.service == LDAP_SERVICE && granted.has_ldap)
        });
        own.dials.retain_mut(|dial| {
            dial.to.retain(|host| granted.hosts.contains(host));
            match dial.kind {
                Outside::S3 => granted.has_s3,
                Outside::Internet => granted.has_internet,
                _ => !dial.to.is_empty(),
            }
        });
        let mut steps = self.call_steps(&own, from);
        steps.extend(own.dials.iter().flat_map(|dial| dial_steps(dial, from)));
        steps.extend(rights.peers.iter().map(|peer| {
            (
                format!("{}/{peer}", server.name),
                format!("{from} shares a network with {peer}"),
            )
        }));
        // The manifest does not say which container has a mount or a listener, so each may have.
        let shared = self.steps(&server.name, false).into_iter();
        steps.extend(shared.filter(|(target, _)| {
            matches!(
                target.split_once(':'),
                Some(("directory" | "filesystem" | "folder" | "listener", _))
            )
        }));
        steps
    }

    /// The jobs that `manifest` starts, and what it is given if it is a job itself.
    fn job_steps(&self, manifest: &Manifest, from: &str) -> Vec<(String, String)> {
        let starts = |one: &&Manifest| {
            let mut starters = one.job.iter().flat_map(|job| &job.started_by);
            manifest.is_built_in() && starters.any(|name| *name == manifest.name)
        };
        let step = |Manifest { name, about, .. }: &Manifest| {
            (name.clone(), format!("{from} starts {name}: {about}"))
        };
        let mut steps = Vec::from_iter(self.jobs().filter(starts).map(step));
        let Some(job) = &manifest.job else {
            return steps;
        };
        if let Some(name) = &job.directory {
            let how = format!("{from} has the directory {name} as its whole file system");
            steps.push((format!("directory:{name}"), how));
        }
        if job.creates_sockets {
            steps.push(("network".into(), format!("{from} may create sockets")));
        }
        match job.isolation {
            Isolation::Full => {}
            Isolation::HostNetwork => {
                steps.push(("network".into(), format!("{from} is in the host's network")));
            }
            Isolation::ProfileOnly => {
                let how = format!("{from} has the host's user, files and devices");
                steps.push(("host-directory:/".into(), how));
            }
        }
        steps
    }

    fn public_steps(&self) -> Vec<(String, String)> {
        let step = |(service, serve): (&str, &Serve)| {
            let (conversation, why) = (&serve.conversation, &serve.why);
            let how = format!("any node may call {service} for {conversation}: {why}");
            [
                (format!("{service}:{conversation}"), how.clone()),
                (service.to_owned(), how),
            ]
        };
        self.public_conversations().flat_map(step).collect()
    }

    /// Whether `from` can ever reach `to`, with the shortest path, from the manifests alone.
    ///
    /// A path through a service does not give `from` the descriptors of that service: it shows what
    /// `from` may cause by its calls. Without a path, `from` cannot affect `to` at all.
    pub fn can(&self, from: &str, to: &str) -> Reach {
        if self.of_process(from).is_none() && self.container(from).is_none() && from != STRANGER {
            return Reach::Unknown(from.into());
        }
        let mut names = self.manifests.keys().chain(self.jobs.keys());
        let mentioned = names.any(|service| {
            service == to
                || self
                    .steps(service, true)
                    .iter()
                    .any(|(reached, _)| reached == to)
        });
        if !mentioned && !OUTSIDE.contains(&to) {
            return Reach::Unknown(to.into());
        }
        let mut parents: BTreeMap<String, (String, String)> = BTreeMap::new();
        let mut next = VecDeque::from([from.to_owned()]);
        while let Some(at) = next.pop_front() {
            for (reached, how) in self.steps(&at, at == from) {
                if reached != from && !parents.contains_key(&reached) {
                    parents.insert(reached.clone(), (at.clone(), how));
                    next.push_back(reached);
                }
            }
        }
        if !parents.contains_key(to) {
            return Reach::Never(parents.into_keys().collect());
        }
        let mut path = Vec::new();
        let mut at = to.to_owned();
        while let Some((before, how)) = parents.get(&at) {
            path.push(how.clone());
            at = before.clone();
        }
        path.reverse();
        Reach::Path(path)
    }
}

fn dial_steps(dial: &Dial, from: &str) -> Vec<(String, String)> {
    let kind = dial.kind.as_str();
    let to = match dial.kind {
        Outside::S3 => "this node's S3 endpoint, as an ordinary client",
        Outside::PublicWeb | Outside::Internet => "ports 443 and 80 of any public address",
        Outside::Host => &dial.to.join(", "),
        _ => &format!("each configured {kind}"),
    };
    let how = format!("{from} may connect to {to}: {}", dial.why);
    let wildcards = || dial.to.iter().filter(|one| one.starts_with('*'));
    let internet = wildcards().next().map(|_| Outside::Internet.as_str());
    let udp = wildcards()
        .any(|one| crate::split_udp(one).1)
        .then_some("any-udp");
    let kinds = [kind].into_iter().chain(internet).chain(udp);
    kinds
        .map(|kind| (format!("outside:{kind}"), how.clone()))
        .collect()
}

/// The names of a service's directories in the graph.
fn directories(manifest: &Manifest) -> impl Iterator<Item = String> {
    let on_host = manifest
        .host_root
        .as_deref()
        .into_iter()
        .chain(manifest.disks.then_some("disks"));
    let root = manifest.root.iter().map(|root| format!("directory:{root}"));
    root.chain(on_host.map(|name| format!("host-directory:{name}")))
}

/// Whether the process holds or may create a UDP socket of the host's network. No filter can limit
/// its destinations, because sendmsg(2) takes the address from memory.
fn has_udp_socket(manifest: &Manifest) -> bool {
    let is_udp = |grant: &Grant| {
        grant.kind == Kind::Datagram || grant.listen.as_deref() == Some(UDP_LISTENER)
    };
    let dials_udp = |dial: &Dial| matches!(dial.kind, Outside::Nameserver | Outside::Router);
    let isolation = manifest.job.as_ref().map(|job| &job.isolation);
    // Membership gets the gossip socket from the bus, without a grant.
    [BUS, "membership"].contains(&manifest.name.as_str())
        || manifest.grants.iter().any(is_udp)
        || manifest.own_addresses().any(|range| range.first.is_udp)
        || (!manifest.is_built_in() && manifest.dials.iter().any(dials_udp))
        || manifest.destinations(true).next().is_some()
        || manifest.creates_sockets()
        || matches!(isolation, Some(Isolation::HostNetwork))
}

impl fmt::Display for Reach {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Path(steps) => {
                writeln!(f, "yes, in {}:", protocol::text::count(steps.len(), "step"))?;
                steps.iter().try_for_each(|step| writeln!(f, "  {step}"))
            }
            Self::Never(all) if all.is_empty() => writeln!(f, "no: it cannot reach anything"),
            Self::Never(all) => {
                let all: Vec<&str> = all.iter().map(String::as_str).collect();
                writeln!(f, "no: it can reach only {}", all.join(", "))
            }
            Self::Unknown(name) => writeln!(f, "no manifest mentions {name:?}"),
        }
    }
}
