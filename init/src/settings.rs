//! The settings of a node as names and values. Each process gets those that its manifest names.

use crate::identity::Keys;
use crate::{Config, Identity};
use node_config::{
    AcmeDirectory, Authorities, Cluster, Copies, Invitation, Name, Platform, Reachable,
};
use std::net::{Ipv6Addr, SocketAddr};

/// The settings that membership gets.
pub(crate) const OF_MEMBERSHIP: [&str; 10] = [
    "node",
    "node_key",
    "zone",
    "capacity",
    "reach_mesh",
    "reach_gossip",
    "join",
    "if_refused",
    "version",
    "services",
];

/// The gossip of a single node has no peers, so any free port of the loopback interface will do.
const GOSSIP_OF_SINGLE_NODE: &str = "127.0.0.1:0";
/// Browsers resolve names below these to their own host without DNS (RFC 6761, 6.3).
const LOCAL_WEB_DOMAINS: [&str; 2] = ["web.localhost", "localhost"];

/// All settings, by name. An empty value: not set.
pub(crate) fn of_node(
    config: &Config,
    identity: &Identity,
    keys: &Keys,
) -> Vec<(&'static str, String)> {
    let node = &config.node;
    let cluster = ClusterAddresses::of(&node.cluster, config.platform);
    let disk = config.data.disk_bytes();
    let capacity = identity
        .capacity_bytes
        .map_or(disk, |bytes| bytes.min(disk));
    // The founder is a member already; any other node knows from its roster whether it is one.
    let join = node.cluster.join.as_ref().filter(|_| !identity.founder);
    let join = join.map(|Invitation(token)| token.to_text());
    let copies = node.cluster.copies.filter(|_| identity.founder);
    let https = &node.https;
    let domains = node.web.domains.iter().chain(&https.domains);
    let domains: Vec<&str> = domains
        .map(String::as_str)
        .chain(LOCAL_WEB_DOMAINS)
        .collect();
    let s3_names = https.domains.iter().map(|domain| format!("s3.{domain}"));
    let s3_names: Vec<String> = s3_names.collect();
    let hosts = node.s3.hosts.iter().flatten().chain(&s3_names);
    let hosts: Vec<&str> = hosts.map(String::as_str).collect();
    let authority = https.authority();
    let dns = node.dns.clone().unwrap_or_default();
    // Only RFC 2136 can write the DNS challenge record that a wildcard certificate needs.
    let wildcards = https
        .domains
        .iter()
        .chain(&s3_names)
        .map(|name| format!("*.{name}"));
    let wildcards = words(wildcards.filter(|_| dns.server.is_some())).to_ascii_lowercase();
    let mut settings = vec![
        ("node", identity.name.clone()),
        ("node_key", keys.node_key.to_string()),
        (
            "founder",
            if identity.founder { "yes" } else { "no" }.into(),
        ),
        ("copies", text(copies.map(|Copies(count)| count))),
        (
            "accept_loss",
            text(node.accept_loss.as_ref().map(Name::as_str)),
        ),
        ("zone", identity.zone.clone()),
        ("capacity", capacity.to_string()),
        (
            "capacity_limit",
            if capacity < disk { capacity } else { 0 }.to_string(),
        ),
        ("join", text(join)),
        (
            "if_refused",
            match config.platform {
                Platform::Host => "end",
                Platform::Machine => "retry",
            }
            .into(),
        ),
        ("version", env!("CARGO_PKG_VERSION").into()),
        ("region", text(node.s3.region.as_ref())),
        ("host", hosts.join(",")),
        (
            "ownership",
            node.s3.object_ownership.unwrap_or_default().to_string(),
        ),
        (
            "proxies",
            words(node.trusted_proxies.iter().map(|proxies| proxies.0)),
        ),
        ("s3", config.s3()),
        ("gossip", cluster.gossip),
        ("mesh", cluster.mesh),
        ("reach_gossip", cluster.reach_gossip),
        ("reach_mesh", cluster.reach_mesh),
        ("web", text(node.web.listen)),
        ("web_domain", domains.join(",")),
        (
            "sites",
            match node.web.listen.or(https.listen) {
                Some(_) => "yes".into(),
                None => String::new(),
            },
        ),
        (
            "server_sites",
            words(
                config
                    .policy
                    .sites()
                    .map(|(site, server)| format!("{site}={server}")),
            ),
        ),
        ("https", text(https.listen)),
        ("http", text(https.http)),
        ("console", text(node.console.address())),
        ("console-plain", text(node.console_without_tls())),
        ("console-tls", text(node.console_with_tls())),
        ("domains", s3_names.join(" ").to_ascii_lowercase()),
        ("site_domains", https.domains.join(" ").to_ascii_lowercase()),
        ("wildcards", wildcards),
        ("public", text(https.is_public().then_some("yes"))),
        ("public_addresses", words(&https.public_addresses)),
        (
            "dns_provider",
            text(dns.destination().map(|at| format!("dns={at}"))),
        ),
        ("dns_login", text(dns.login())),
        ("dns_url", text(dns.url)),
        ("dns_zone", text(dns.zone)),
        (
            "netfilter",
            text((config.platform == Platform::Machine).then_some("yes")),
        ),
        ("acme", text(authority.as_ref().map(AcmeDirectory::as_str))),
        (
            "authority",
            text(authority.map(|authority| format!("acme={}", authority.destination()))),
        ),
        (
            "challenges",
            match https.http {
                Some(_) => "http tls".into(),
                None => "tls".into(),
            },
        ),
        ("open_ports", https.ports_of_router()),
        ("webhooks", node.webhooks.addresses()),
        ("webhook_names", node.webhooks.names()),
        ("alerts", node.alerts.join(" ")),
        ("webhook_requests", node.webhooks.requests()),
        ("nameservers", nameservers(config)),
        (
            "authorities",
            text(node.authorities.as_ref().map(Authorities::as_str)),
        ),
        ("ssh", text(node.ssh.listen)),
    ];
    let has = |name: &str| {
        let mut found = settings.iter().filter(|(setting, _)| *setting == name);
        found.all(|(_, value)| !value.is_empty())
    };
    let services = config.policy.services().into_iter();
    let services = services.filter(|manifest| manifest.runs_where(has));
    let services: Vec<&str> = services.map(|manifest| manifest.name.as_str()).collect();
    settings.push(("services", services.join(" ")));
    let (restarted, refused) = config.renewal.numbers();
    let interface = node.network.interface.as_ref();
    let servers = node.clock.servers.iter().flatten();
    settings.extend([
        ("restarted", restarted.to_string()),
        ("refused", refused.to_string()),
        ("access_key", text(node.s3.access_key.as_ref())),
        ("secret_key", text(node.s3.secret_key.as_ref())),
        ("addresses", words(&node.network.addresses)),
        ("gateways", words(&node.network.gateways)),
        ("interface", text(interface.map(Name::as_str))),
        ("servers", words(servers.map(|server| server.0))),
    ]);
    settings
}

/// `NUMBER=IP:PORT`, separated by spaces; empty if the node knows no host by its name.
fn nameservers(Config { node, policy, .. }: &Config) -> String {
    let servers = node.nameservers.iter().enumerate();
    let servers =
        servers.filter(|_| node.uses_host_names() || policy.dials(manifests::Outside::Internet));
    words(servers.map(|(at, server)| format!("{at}={}", server.0)))
}

/// The addresses for other nodes, each `ip:port`.
struct ClusterAddresses {
    /// The socket of the gossip is bound to it.
    gossip: String,
    /// The listener of the bus is bound to it; empty: the node has no connections to other nodes.
    mesh: String,
    /// Other nodes send gossip to it; empty: to `gossip`.
    reach_gossip: String,
    /// Other nodes connect to it; empty: to `mesh`.
    reach_mesh: String,
}

impl ClusterAddresses {
    fn of(cluster: &Cluster, platform: Platform) -> Self {
        let (Some(Reachable(mesh)), Some(gossip)) = (cluster.mesh, cluster.gossip()) else {
            return Self {
                gossip: GOSSIP_OF_SINGLE_NODE.into(),
                mesh: String::new(),
                reach_gossip: String::new(),
                reach_mesh: String::new(),
            };
        };
        match platform {
            Platform::Host => Self {
                gossip: gossip.to_string(),
                mesh: mesh.to_string(),
                reach_gossip: String::new(),
                reach_mesh: String::new(),
            },
            // An appliance gets its addresses after its sockets, so these are bound to all
            // addresses.
            Platform::Machine => {
                let all = |port: u16| SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)).to_string();
                Self {
                    gossip: all(gossip.port()),
                    mesh: all(mesh.port()),
                    reach_gossip: gossip.to_string(),
                    reach_mesh: mesh.to_string(),
                }
            }
        }
    }
}

fn text(value: Option<impl ToString>) -> String {
    value.map_or_else(String::new, |value| value.to_string())
}

/// A list as words, separated by spaces.
fn words(list: impl IntoIterator<Item = impl ToString>) -> String {
    let list: Vec<String> = list.into_iter().map(|one| one.to_string()).collect();
    list.join(" ")
}
