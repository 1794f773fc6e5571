//! Checks the open descriptors of each process against the manifests. A descriptor that no manifest
//! accounts for raises an alarm.

use manifests::{
    APP_SPAWNER, Destination, Destinations, Isolation, Kind, Manifest, Outside, Policy, WEB_PORTS,
};
use protocol::addresses::{is_private_address, is_public_address};
use protocol::block::scope::{OBJECT_BLOCKS, PUBLIC_BLOCKS};
use protocol::inspect::{Process, SocketEnd};
use std::net::{IpAddr, SocketAddr};

/// The allowed peers of connections that leave the node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KnownPeers<'a> {
    pub(crate) named: &'a Destinations,
    /// The addresses of the other nodes of the cluster.
    pub(crate) nodes: &'a [IpAddr],
}

/// The descriptor number of the channel to the supervisor (set by sandbox-profiles).
const START_CHANNEL: u32 = 3;

/// Whether the manifests account for the descriptor `number` of `process`. `link_target` is the
/// target of its symlink in `/proc/PID/fd`.
pub(crate) fn is_declared(
    policy: &Policy,
    known: KnownPeers<'_>,
    process: &Process,
    number: u32,
    link_target: &str,
) -> bool {
    let Some(manifest) = policy.of_process(&process.name) else {
        return false;
    };
    // Init creates all descriptors that it grants, and the other supervisors hold the descriptors
    // from which they derive grants.
    if is_supervisor(&manifest.name)
        || manifest.creates_sockets()
        || (manifest.helper && manifest.name == manifests::VOLUME_MOUNT)
    {
        return true;
    }
    let profile = sandbox_profiles::profile(&manifest.profile);
    match (number, link_target) {
        (0 | 1, "/dev/null") => true,
        (2, pipe) if !manifest.on_demand => pipe.starts_with("pipe:"),
        // A server's init process uses pipes to splice connections and capture output. On a full
        // node, a pipe comes with each block in memory.
        (_, pipe) if pipe.starts_with("pipe:") => {
            manifest.tree.is_some() || handles_blocks(manifest)
        }
        (_, "/memfd:block (deleted)") => handles_blocks(manifest),
        (_, socket) if socket.starts_with("socket:") => {
            let end = process.sockets.iter().find(|(at, _)| *at == number);
            end.is_some_and(|(_, end)| may_have_peer(policy, known, manifest, number, end))
        }
        (_, "anon_inode:[eventpoll]" | "anon_inode:[eventfd]") => true,
        // A server's init process watches its control files.
        (_, "anon_inode:inotify") => manifest.tree.is_some() && !manifest.on_demand,
        (_, "anon_inode:[io_uring]") => profile.is_some_and(|profile| profile.ring.is_some()),
        (_, "/memfd:health-check (deleted)" | "/dev/null") => manifest.has_containers(),
        (_, namespace) if namespace.starts_with("net:") => manifest.has_containers(),
        (_, "/dev/fuse") => manifest.grants.iter().any(|one| one.kind == Kind::Device),
        (_, "/memfd:task (deleted)") => manifest.job.is_some(),
        (_, path) if manifest.job.is_some() => job_may_hold(manifest, path),
        (_, "/memfd:function (deleted)") => manifest.calls("orchestrator", "sandboxes"),
        (_, path) => {
            path.starts_with('/')
                && !path.starts_with("/memfd:")
                && !path.starts_with("/dev/")
                && handles_files(manifest)
        }
    }
}

/// Whether the manifest of a job accounts for the file or device at `path`.
fn job_may_hold(manifest: &Manifest, path: &str) -> bool {
    let has = |kind| manifest.grants.iter().any(|grant| grant.kind == kind);
    manifest
        .job
        .as_ref()
        .is_some_and(|job| match job.isolation {
            Isolation::ProfileOnly => true,
            _ if path.starts_with("/dev/") => has(Kind::Device),
            _ => path.starts_with('/') && (job.directory.is_some() || has(Kind::File)),
        })
}

fn is_supervisor(name: &str) -> bool {
    matches!(name, "init" | "orchestrator" | APP_SPAWNER)
}

/// Whether a process may hold open files: it has its own directory, receives block descriptors from
/// the block-store, or has a record grant.
fn handles_files(manifest: &Manifest) -> bool {
    let mut grants = manifest.grants.iter();
    manifest.root.is_some()
        || handles_blocks(manifest)
        || grants.any(|grant| grant.kind == Kind::Record)
}

fn handles_blocks(manifest: &Manifest) -> bool {
    let mut calls = manifest.calls.iter();
    manifest.name == "block-store"
        || calls.any(|call| [OBJECT_BLOCKS, PUBLIC_BLOCKS].contains(&call.conversation.as_str()))
}

/// Whether the manifests allow a process with `manifest` to hold a socket with this peer.
fn may_have_peer(
    policy: &Policy,
    known: KnownPeers<'_>,
    manifest: &Manifest,
    number: u32,
    end: &SocketEnd,
) -> bool {
    let name = manifest.name.as_str();
    match end {
        // The socket is in the empty network namespace of the services, or the host's kernel does
        // not show its other end.
        SocketEnd::EmptyNetwork | SocketEnd::Unknown => true,
        // The bus opens all network sockets; membership gets the gossip socket.
        SocketEnd::Inet { .. } if matches!(name, "bus" | "membership") => true,
        SocketEnd::Inet { own, peer } => {
            let (mut grants, mut dials) = (manifest.grants.iter(), manifest.dials.iter());
            let peer: Option<SocketAddr> = peer.as_ref().and_then(|peer| peer.parse().ok());
            // With kernel TLS, services hold node-to-node connections directly; otherwise the relay
            // holds them.
            let may_call_nodes = name == RELAY || calls_nodes(manifest);
            if may_call_nodes
                && peer.is_some_and(|peer| known.nodes.contains(&peer.ip().to_canonical()))
            {
                return true;
            }
            grants.any(|grant| grant.kind == Kind::Datagram)
                || (peer.is_some() && gets_connections(manifest))
                || has_network_listener(manifest)
                || peer.is_some_and(|peer| is_destination(manifest, own, peer))
                || peer.is_some_and(|peer| {
                    dials.any(|dial| matches_kind(known.named, dial.kind, peer))
                })
        }
        SocketEnd::Unix(peers) => peers.iter().all(|peer| {
            let peer = peer.as_str();
            // The bus keeps a duplicate of the server's end of each channel, and the other end of
            // each door.
            peer == "bus"
                || name == "bus"
                || peer == name
                || (name == RELAY && policy.get(peer).is_some_and(calls_nodes))
                || (peer == RELAY && calls_nodes(manifest))
                || (number == START_CHANNEL && is_supervisor(peer))
                || manifest
                    .job
                    .iter()
                    .any(|job| job.started_by.iter().any(|one| one == peer))
                || job_may_call(policy, peer, manifest)
                || calls_system_service(policy, name, peer)
                || calls_system_service(policy, peer, name)
                || may_call(policy, name, peer)
                || may_call(policy, peer, name)
        }),
    }
}

/// Whether init may have passed a connection of `client` on to `service`.
fn calls_system_service(policy: &Policy, client: &str, service: &str) -> bool {
    let is_system_service = policy
        .of_process(service)
        .is_some_and(Manifest::is_system_service);
    is_system_service && may_call(policy, client, "init")
        || (client, service) == ("setup", "_config")
}

/// Whether a job may connect to a socket of `service` in the data directory.
fn job_may_call(policy: &Policy, name: &str, service: &Manifest) -> bool {
    let mut jobs = policy
        .jobs()
        .filter(|job| job.name == name && job.creates_sockets());
    jobs.any(|job| {
        service.has_containers() || job.calls.iter().any(|call| call.service == service.name)
    })
}

/// Whether a socket can be connected to one of the manifest's own destinations.
fn is_destination(manifest: &Manifest, own: &str, peer: SocketAddr) -> bool {
    let has = |is_udp| {
        (is_public_address(peer.ip()) && manifest.has_public_port(peer.port(), is_udp))
            || manifest
                .hosts(is_udp)
                .any(|at| matches_destination(&at, peer))
    };
    // The bus connects a server to this host instead of a public address of the cluster.
    let is_this_host = own
        .parse()
        .is_ok_and(|at: SocketAddr| at.ip() == peer.ip() && !at.ip().is_loopback());
    let leaves = manifest.dials.iter().any(|one| one.kind != Outside::S3);
    has(false) || has(true) || (manifest.tree.is_some() && leaves && is_this_host)
}

/// Whether `peer` can be a configured address. For a host given by name, the `console` service
/// knows only the port.
fn matches_destination(configured: &Destination, peer: SocketAddr) -> bool {
    match configured {
        Destination::Address(address) => *address == peer,
        Destination::Host { port, .. } => *port == peer.port(),
    }
}

/// Whether `peer` can be an address of this kind.
fn matches_kind(named: &Destinations, kind: Outside, peer: SocketAddr) -> bool {
    match kind {
        Outside::Router => is_private_address(peer.ip()),
        Outside::PublicWeb | Outside::Internet => {
            is_public_address(peer.ip()) && WEB_PORTS.contains(&peer.port())
        }
        _ => named.of(kind).any(|(_, at)| matches_destination(at, peer)),
    }
}

/// Whether the manifest lets a service exchange messages with other nodes.
fn calls_nodes(manifest: &Manifest) -> bool {
    let mut serves = manifest.serves.iter();
    let (mut calls, joins) = (manifest.calls.iter(), manifest.name == "membership");
    // Membership gets the connection by which this node joins the cluster.
    joins || calls.any(|call| call.across) || serves.any(|one| one.across || one.strangers)
}

/// Whether it is a job that its starter connects to servers outside of the cluster.
fn gets_connections(manifest: &Manifest) -> bool {
    let mut peers = manifest.grants.iter().flat_map(|grant| &grant.peer);
    manifest.job.is_some() && peers.any(|peer| peer == "outside")
}

fn has_network_listener(manifest: &Manifest) -> bool {
    let grants = manifest.grants.iter();
    let mut listeners = grants.filter(|grant| grant.kind == Kind::Listener);
    listeners.any(|grant| grant.listen.as_deref().is_some_and(|at| at != "control"))
}

/// The service that encrypts TLS records between nodes where the kernel does not.
const RELAY: &str = "relay";

/// Whether the manifests allow any conversation from `client` to `service`.
fn may_call(policy: &Policy, client: &str, service: &str) -> bool {
    policy.get(client).is_some_and(|client| {
        let mut calls = client.calls.iter();
        calls.any(|call| {
            call.service == service && policy.allows(&client.name, service, &call.conversation)
        })
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test that fails may panic")]
    use super::*;

    fn declared(name: &str, number: u32, link_target: &str, end: Option<SocketEnd>) -> bool {
        let policy = manifests::testing::policy(&[]).unwrap();
        let process = Process {
            name: name.into(),
            sockets: end.map(|end| (number, end)).into_iter().collect(),
            ..Process::default()
        };
        let mut named = Destinations::default();
        for at in ["10.0.0.5:80", "[2001:db8::5]:8080", "example.org:443"] {
            named.add(Outside::Webhook, at, Destination::parse(at).unwrap());
        }
        let known = KnownPeers {
            named: &named,
            nodes: &["10.0.0.9".parse().unwrap()],
        };
        is_declared(&policy, known, &process, number, link_target)
    }

    fn unix(peers: &[&str]) -> Option<SocketEnd> {
        Some(SocketEnd::Unix(
            peers.iter().map(ToString::to_string).collect(),
        ))
    }

    #[test]
    fn socket_to_a_declared_service_is_accepted() {
        for (name, number, peers) in [
            ("s3-frontend", 9, vec!["bus"]),
            ("s3-frontend", 9, vec!["bus", "metadata"]),
            ("metadata", 9, vec!["s3-frontend"]),
            ("metadata", 3, vec!["orchestrator"]),
            ("bus", 7, vec!["console"]),
            ("console", 12, vec![]),
            ("relay", 5, vec!["bus", "metadata"]),
            ("metadata", 9, vec!["bus", "relay"]),
            ("metadata", 9, vec!["orchestrator"]),
        ] {
            assert!(
                declared(name, number, "socket:[1]", unix(&peers)),
                "{name} {peers:?}"
            );
        }
    }

    #[test]
    fn undeclared_socket_is_an_alarm() {
        for (name, number, peers) in [
            ("block-store", 9, vec!["membership"]),
            ("s3-frontend", 9, vec!["orchestrator"]),
            ("s3-frontend", 3, vec!["metadata", "hostile"]),
            ("block-store", 9, vec!["bus", "init"]),
        ] {
            assert!(
                !declared(name, number, "socket:[1]", unix(&peers)),
                "{name} {peers:?}"
            );
        }
        assert!(
            !declared("metadata", 9, "socket:[1]", None),
            "its other end is not known"
        );
    }

    #[test]
    fn only_services_with_an_address_have_network_sockets() {
        let inet = || {
            let own = "127.0.0.1:3900".into();
            Some(SocketEnd::Inet { own, peer: None })
        };
        for name in ["s3-frontend", "bus", "membership", "network", "clock"] {
            assert!(declared(name, 9, "socket:[1]", inet()), "{name}");
        }
        for name in ["metadata", "block-store", "console", "notifier"] {
            assert!(!declared(name, 9, "socket:[1]", inet()), "{name}");
        }
    }

    #[test]
    fn outside_connections_need_a_configured_address() {
        let check = |name: &str, peer: &str| {
            let own = "10.0.0.1:40000".into();
            let peer = Some(peer.to_owned());
            declared(name, 9, "socket:[1]", Some(SocketEnd::Inet { own, peer }))
        };
        for peer in ["10.0.0.5:80", "[2001:db8::5]:8080", "10.0.0.7:443"] {
            assert!(check("notifier", peer), "{peer}");
        }
        for peer in ["10.0.0.5:81", "10.0.0.6:80", "[2001:db8::5]:80", "nonsense"] {
            assert!(!check("notifier", peer), "{peer}");
        }
        for name in ["metadata", "block-store", "console"] {
            assert!(!check(name, "10.0.0.5:80"), "{name}");
        }
        // Only services that call other nodes, and the relay, may be connected to a node.
        for name in ["metadata", "block-store", "relay", "membership"] {
            assert!(check(name, "10.0.0.9:4000"), "{name}");
        }
        for name in ["console", "notifier"] {
            assert!(!check(name, "10.0.0.9:4000"), "{name}");
        }
    }

    #[test]
    fn blocks_in_memory_are_declared_only_for_services_that_handle_blocks() {
        for link_target in ["/memfd:block (deleted)", "pipe:[1]"] {
            assert!(declared("block-store", 9, link_target, None));
            assert!(declared("s3-frontend", 9, link_target, None));
            assert!(!declared("membership", 9, link_target, None));
        }
    }

    #[test]
    fn unexpected_files_are_an_alarm() {
        for link_target in [
            "/memfd:x",
            "/dev/mem",
            "pipe:[1]",
            "anon_inode:[io_uring]",
            "anon_inode:[pidfd]",
            "anon_inode:inotify",
        ] {
            assert!(!declared("metadata", 9, link_target, None), "{link_target}");
        }
        assert!(declared("membership", 9, "/data/roster", None));
        assert!(!declared("debug-ssh", 9, "/data/roster", None));
        assert!(
            !declared("nobody", 0, "/dev/null", None),
            "it has no manifest"
        );
    }
}
