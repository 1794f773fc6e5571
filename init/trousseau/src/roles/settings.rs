//! Derives the settings of each built-in service from the node's configuration. Each process gets
//! the result of its function in this module, plus the settings that its manifest lists.
//!
//! The operator's CA certificates and manifests are not here. They are large and all settings share
//! one start message, so the services that need them request them in their manifests.

use super::variables;
use crate::listeners;
use config::Facts;
use manifests::{Destination, Destinations, Manifest, OWN_S3, Outside};
use node_config::{
    Copies, DnsProvider, Invitation, Name, NodeConfig, ObjectOwnership, Platform, Scheme, Url,
};
use s3_wire::acl::Ownership;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::num::NonZeroU64;

/// Any free port of the loopback interface.
const ANY_LOCAL_PORT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);
/// Browsers resolve subdomains of these to loopback without DNS (RFC 6761, 6.3).
const LOCAL_WEB_DOMAINS: [&str; 2] = ["web.localhost", "localhost"];
/// The number of metadata shards.
const SHARDS: u32 = 8;
/// The only services of a node whose disk is locked: it must reach its helpers, and accept `unlock`.
const WHILE_LOCKED: [&str; 4] = ["portmap", "console", "_monitor", "relay"];

pub(super) fn membership(facts: &Facts<'_>) -> membership::Settings {
    let (cluster, identity) = (&facts.node.cluster, facts.identity);
    // The founder is already a member; other nodes check their roster for membership.
    let join = cluster.join.clone().filter(|_| !identity.founder);
    // An appliance binds the wildcard address, whatever is configured.
    let is_advertised = |at: &SocketAddr| is_appliance(facts) && !at.ip().is_unspecified();
    membership::Settings {
        node: identity.name.clone(),
        node_key: facts.node_key,
        zone: identity.zone.clone(),
        capacity_bytes: capacity_limit(facts).unwrap_or(facts.disk_bytes),
        advertised_gossip: cluster.gossip().filter(is_advertised),
        advertised_mesh: cluster.mesh().filter(is_advertised),
        invitation: join.map(|Invitation(token)| token),
        // An appliance keeps running, so that ssh stays available.
        exit_if_refused: !is_appliance(facts) || facts.is_in_setup,
        version: env!("CARGO_PKG_VERSION").into(),
        // Gossip truncates the list, and other nodes must still find `web` in it.
        services: services(facts)
            .map(|one| one.name.clone())
            .filter(|name| !name.starts_with(manifests::RESERVED_PREFIX))
            .collect(),
        challenges: facts.challenges.map(<[_]>::to_vec),
    }
}

pub(super) fn bus(facts: &Facts<'_>) -> bus::Settings {
    let node = facts.node;
    // An appliance binds its sockets before it has IP addresses, so it uses the wildcard address.
    let bound = |address: SocketAddr| match is_appliance(facts) {
        true => (Ipv6Addr::UNSPECIFIED, address.port()).into(),
        false => address,
    };
    let listeners = config::listeners::addresses(node).filter(|(name, _)| *name != "s3");
    bus::Settings {
        // Clients of a locked node are refused, so that they try another one.
        s3: facts
            .challenges
            .map_or(s3_address(node), |_| ANY_LOCAL_PORT),
        // A standalone node has no gossip peers.
        gossip: node.cluster.gossip().map_or(ANY_LOCAL_PORT, bound),
        mesh: node.cluster.mesh().map(bound),
        listeners: listeners.map(|(name, at)| (name.into(), at)).collect(),
        destinations: destinations(facts),
    }
}

pub(super) fn orchestrator(facts: &Facts<'_>) -> orchestrator::Settings {
    supervisor_of(facts, |service| service.tree.is_none())
}

pub(super) fn app_spawner(facts: &Facts<'_>) -> orchestrator::Settings {
    orchestrator::Settings {
        // Only the orchestrator takes part in a rolling restart.
        restarted: 0,
        ..supervisor_of(facts, |service| service.tree.is_some())
    }
}

fn supervisor_of(facts: &Facts<'_>, is_own: fn(&&Manifest) -> bool) -> orchestrator::Settings {
    let own = || services(facts).filter(is_own);
    let with_settings = |one: &Manifest| (one.name.clone(), encoded_settings(one, facts));
    let values = own().flat_map(|service| service.settings.values());
    let names = values.filter_map(|value| value.strip_prefix('$'));
    let variables = names.filter_map(|name| Some((name.into(), variables::value(name, facts)?)));
    let present = facts
        .disks
        .iter()
        .filter(|disk| disk.entry.problem.is_none());
    let (restarted, refused) = facts.renewal.numbers();
    let (node, zone) = (&facts.identity.name, &facts.identity.zone);
    let excluded = own().filter(|one| !servers::Places::of(one).allows(node, zone));
    orchestrator::Settings {
        services: own().map(with_settings).collect(),
        excluded: excluded.map(|one| one.name.clone()).collect(),
        variables: variables.collect(),
        ids: facts.ids,
        disk: facts.disk.map(str::to_owned),
        disk_directories: present.map(|disk| disk.entry.directory()).collect(),
        restarted,
        refused,
    }
}

/// See [`config::Program::services_of`].
pub(crate) fn services_of(facts: &Facts<'_>) -> BTreeMap<String, Vec<String>> {
    let startup_settings = |service: &Manifest| {
        let encoded = encoded_settings(service, facts);
        let fields = encoded.map(|encoded| orchestrator::startup_fields(service, &encoded));
        let names = service
            .settings
            .values()
            .filter_map(|value| value.strip_prefix('$'));
        let variables = names.filter_map(|name| variables::value(name, facts));
        (service.name.clone(), variables.chain(fields).collect())
    };
    services(facts).map(startup_settings).collect()
}

/// A custom service can share a built-in service's name, but never gets its settings.
fn encoded_settings(service: &Manifest, facts: &Facts<'_>) -> Option<String> {
    let name = service.is_built_in().then_some(&service.name)?;
    super::settings_of(name, facts)
}

pub(super) fn block_store(facts: &Facts<'_>) -> block_store::Settings {
    let disk = |disk: &system_service::Disk| block_store::DiskSettings {
        id: disk.entry.id,
        is_draining: disk.entry.is_draining,
        memory_bytes: protocol::disks::memory_bytes_per_disk(facts.disks.len()),
        device: disk.device.filter(|_| disk.entry.problem.is_none()),
    };
    block_store::Settings {
        disks: facts.disks.iter().map(disk).collect(),
        capacity_bytes: capacity_limit(facts).and_then(NonZeroU64::new),
        repair_bytes_per_second: facts.node.cluster.repair_rate.map(|rate| rate.0),
    }
}

pub(super) fn metadata(facts: &Facts<'_>) -> metadata::Settings {
    let copies = facts.node.cluster.copies.filter(|_| facts.identity.founder);
    metadata::Settings {
        node: facts.identity.name.clone(),
        node_key: facts.node_key,
        is_founder: facts.identity.founder,
        shards: SHARDS,
        copies: copies.map(|Copies(count)| count),
        accept_loss: name(&facts.node.accept_loss),
    }
}

pub(super) fn s3_frontend(&Facts { node, .. }: &Facts<'_>) -> s3_frontend::Settings {
    let address = public_address(node);
    s3_frontend::Settings {
        region: region(node),
        other_regions: node.s3.other_regions.clone().unwrap_or_default(),
        hosts: lowercase(&s3_hosts(node)),
        trusted_proxies: node.trusted_proxies.iter().map(|one| one.0).collect(),
        ownership: match node.s3.object_ownership.unwrap_or_default() {
            ObjectOwnership::BucketOwnerEnforced => None,
            ObjectOwnership::BucketOwnerPreferred => Some(Ownership::BucketOwnerPreferred),
            ObjectOwnership::ObjectWriter => Some(Ownership::Writer),
        },
        webhooks: node.webhooks.names(),
        has_identity_provider: node.oidc.is_some(),
        console: (node.has_console() || node.console.url.is_some()).then(|| {
            s3_frontend::ConsoleOrigins {
                listen: node.console.address(),
                url: url(&node.console.url),
                domains: lowercase(&node.https.domains),
            }
        }),
        // Leave out a loopback web address: a command can add one at any time, and changing these
        // settings would restart S3.
        site_addresses: store_commands::PublicAddress {
            web: address.web.filter(|_| !node.web.domains.is_empty()),
            ..address
        }
        .sites(),
    }
}

pub(super) fn web(facts: &Facts<'_>) -> web::Settings {
    let (node, policy) = (facts.node, facts.policy);
    let servers = policy.sites().map(|(site, server)| web::ServerSite {
        name: site.into(),
        service: server.into(),
        paths: policy
            .get(server)
            .and_then(|one| one.sites.get(site).cloned())
            .unwrap_or_default(),
        login: policy.get(server).and_then(|one| one.site_login.clone()),
        stops_when_idle: policy.get(server).is_some_and(|one| one.stops_when_idle),
        is_stopped: policy
            .get(server)
            .is_some_and(|one| one.settings.contains_key("stopped")),
        is_local: policy.get(server).is_some_and(|one| one.volume.is_none()),
    });
    web::Settings {
        console_host: node.public_console_host().map(String::from),
        region: region(node),
        hosts: lowercase(&web_domains(node)),
        s3_hosts: lowercase(&s3_hosts(node)),
        trusted_proxies: node.trusted_proxies.iter().map(|one| one.0).collect(),
        login_ports: login_ports(node).unwrap_or_default(),
        servers: servers.collect(),
        pending_sites: facts.pending_sites.to_vec(),
    }
}

/// See [`web::Settings::login_ports`]. A router or a proxy may forward port 443 to the listener.
fn login_ports(node: &NodeConfig) -> Option<Vec<u16>> {
    let issuer = node.console.url.as_ref()?;
    let at_proxy = node.web.url.as_ref().and_then(|url| url.port());
    let own = node.https.listen.map(|address| address.port());
    let ports = [Some(443), own, at_proxy].into_iter().flatten();
    let has_tls = issuer.as_str().starts_with("https:");
    has_tls.then(|| ports.collect())
}

pub(super) fn functions(facts: &Facts<'_>) -> functions::Settings {
    functions::Settings {
        node: facts.identity.name.clone(),
        region: region(facts.node),
        runtimes: facts
            .policy
            .runtimes()
            .map(|one| one.name.clone())
            .collect(),
    }
}

pub(super) fn certificates(&Facts { node, policy, .. }: &Facts<'_>) -> certificates::Settings {
    let sites = policy.sites().map(|(site, _)| site);
    let sites = sites.chain(policy.tls_sites().map(|(_, site)| site));
    let console_host = node.public_console_host().map(String::from);
    let endpoints = lowercase(&public_s3_hosts(node))
        .into_iter()
        .chain(console_host.clone());
    certificates::Settings {
        console_host,
        s3_hosts: lowercase(&s3_hosts(node)),
        web_domains: lowercase(&web_domains(node)),
        server_sites: sites.map(String::from).collect(),
        preordered_names: wildcards(node).unwrap_or_else(|| endpoints.collect()),
        acme: node
            .https
            .authority()
            .map(|url| certificates::AcmeSettings {
                directory: url.as_str().into(),
                email: node.https.acme_email.clone(),
                external_account: node.https.external_account(),
                dns_propagation_s: node.dns.as_ref().and_then(|dns| dns.propagation_s()),
            }),
        has_http: node.https.http.is_some(),
    }
}

pub(super) fn pages(&Facts { node, identity, .. }: &Facts<'_>) -> pages::Settings {
    pages::Settings {
        is_issuer: node.console.url.is_some(),
        sends_mail: mail_url(node).is_some(),
        node: identity.name.clone(),
        public_url: node.public_console().map(|url| url.as_str().into()),
        s3: s3_address(node),
        https: node.https.listen,
        provider: node.oidc.as_ref().map(|oidc| oidc.name().into()),
        s3_url: url(&node.s3.url),
        s3_host: public_s3_hosts(node)
            .first()
            .map(|host| host.to_ascii_lowercase()),
        domains: lowercase(&node.https.domains),
        trusted_proxies: node.trusted_proxies.iter().map(|one| one.0).collect(),
    }
}

pub(super) fn https(facts: &Facts<'_>) -> https::Settings {
    let (node, tls_sites) = (facts.node, facts.policy.tls_sites());
    let issuer = node.console.url.as_ref().filter(|_| node.has_console());
    https::Settings {
        issuer_host: issuer.and_then(|url| Some(url.host_and_port()?.0.to_ascii_lowercase())),
        console_host: node.public_console_host().map(String::from),
        s3_hosts: lowercase(&s3_hosts(node)),
        web_domains: lowercase(&web_domains(node)),
        https_port: https_address(node).port(),
        http_port: node.https.http.map(|address| address.port()),
        is_public: node.https.is_public(),
        has_netfilter: is_appliance(facts),
        tls_sites: tls_sites
            .map(|(server, site)| (server.into(), site.into()))
            .collect(),
    }
}

pub(super) fn notifier(&Facts { node, .. }: &Facts<'_>) -> notifier::Settings {
    let receiver = |(name, url): (&str, &Url)| notifier::ReceiverSettings {
        name: name.into(),
        host: url.host.clone(),
        target: match url.scheme {
            Scheme::Http => notifier::Target::Http(url.target.clone()),
            Scheme::Https => notifier::Target::Https(url.target.clone()),
            Scheme::Smtps | Scheme::Smtp => {
                let (from, to) = url.mailboxes();
                notifier::Target::Mail {
                    from,
                    to,
                    uses_starttls: url.scheme == Scheme::Smtp,
                }
            }
        },
        credentials: url.credentials.clone(),
    };
    notifier::Settings {
        region: region(node),
        receivers: node.webhooks.iter().map(receiver).collect(),
        alerts: node.alerts.clone(),
    }
}

pub(super) fn mailer(facts: &Facts<'_>) -> Option<notifier::ReceiverSettings> {
    let (name, _) = mail_relay(facts.node)?;
    let mut receivers = notifier(facts).receivers.into_iter();
    receivers.find(|one| one.name == name)
}

/// The relay for mail to users: the first one in `alerts`.
fn mail_relay(node: &NodeConfig) -> Option<(&str, &Url)> {
    let named = |wanted: &String| node.webhooks.iter().find(|(name, _)| name == wanted);
    let mut receivers = node.alerts.iter().filter_map(named);
    receivers.find(|(_, url)| matches!(url.scheme, Scheme::Smtp | Scheme::Smtps))
}

/// The console's address in mail to users; `None` if the node sends none.
fn mail_url(node: &NodeConfig) -> Option<String> {
    mail_relay(node).and(url(&node.console.url))
}

pub(super) fn backup_writer(facts: &Facts<'_>) -> backup_writer::Settings {
    let backup = facts.node.backup.clone().unwrap_or_default();
    let expose = |secret: &Option<node_config::Secret>| Some(secret.as_ref()?.expose().to_owned());
    let bucket = |path: &str| backup_writer::BucketSettings {
        path: path.into(),
        endpoint: backup.endpoint().unwrap_or_default().into(),
        region: backup.region().into(),
        access_key: backup.access_key.clone().unwrap_or_default(),
        secret_key: expose(&backup.secret_key).unwrap_or_default(),
    };
    backup_writer::Settings {
        target: backup.address(),
        bucket: backup.bucket().map(bucket),
        passphrase: expose(&backup.passphrase),
        keep: backup.keep.map(usize::from),
        node_key: facts.node_key.to_string(),
    }
}

pub(super) fn accounts(facts: &Facts<'_>) -> accounts::Settings {
    let provider = |oidc: &node_config::Oidc| accounts::ProviderSettings {
        issuer: oidc.issuer.clone(),
        client_id: oidc.client_id.clone(),
        client_secret: oidc.client_secret.as_ref().map(|one| one.expose().into()),
        user_claim: oidc.user_claim().into(),
        creates_users: oidc.create_users,
        requires_fresh_login: oidc.requires_fresh_login(),
        quota_bytes: oidc.quota.map(|quota| quota.0),
    };
    accounts::Settings {
        mail_url: mail_url(facts.node),
        provider: facts.node.oidc.as_ref().map(provider),
        has_netfilter: is_appliance(facts),
    }
}

pub(super) fn identity(facts: &Facts<'_>) -> identity::Settings {
    identity::Settings {
        issuer: url(&facts.node.console.url).unwrap_or_default(),
    }
}

fn backup_schedule(backup: &node_config::Backup) -> store_commands::BackupSchedule {
    store_commands::BackupSchedule {
        target: backup.address(),
        is_shared: backup.bucket().is_some(),
        timing: match backup.time_ms() {
            Some(time_ms) => store_commands::BackupTiming::Daily(time_ms),
            None => store_commands::BackupTiming::Interval(backup.interval_ms()),
        },
    }
}

/// The server list is empty if the node never needs to resolve a host name.
pub(super) fn resolver(facts: &Facts<'_>) -> resolver::Settings {
    let (node, policy) = (facts.node, facts.policy);
    let is_needed = node.uses_host_names()
        || [Outside::Internet, Outside::Host]
            .iter()
            .any(|kind| policy.dials(*kind));
    let servers = node.nameservers.iter().filter(|_| is_needed).enumerate();
    resolver::Settings {
        servers: servers.map(|(at, one)| (at.to_string(), one.0)).collect(),
        hosts: facts.hosts.iter().filter(|_| is_needed).cloned().collect(),
    }
}

pub(super) fn portmap(facts: &Facts<'_>) -> portmap::Settings {
    let https = &facts.node.https;
    let bus = (https.open_ports == Some(true)).then(|| bus(facts));
    let is_reachable = |at: &SocketAddr| !at.ip().is_loopback() && at.port() != 0;
    let mesh = bus.as_ref().and_then(|bus| bus.mesh).filter(is_reachable);
    let mut applications = Vec::new();
    for server in facts.policy.all().into_iter().filter(|_| bus.is_some()) {
        let grants = server.grants.iter().filter(|grant| grant.forwarded);
        let ranges = grants.filter_map(manifests::Grant::own_address);
        applications.extend(ranges.map(|range| portmap::ApplicationPorts {
            application: server.name.clone(),
            range,
            is_replicated: server.volume.is_some(),
        }));
    }
    portmap::Settings {
        applications,
        ports: https.forwarded_ports(),
        http3: https.forwarded_http3(),
        mesh,
        gossip: mesh.and(bus).map(|bus| bus.gossip).filter(is_reachable),
    }
}

pub(super) fn names(&Facts { node, .. }: &Facts<'_>) -> names::Settings {
    let dns = node.dns.clone().unwrap_or_default();
    names::Settings {
        domains: lowercase(&node.https.domains),
        hosts: lowercase(&public_s3_hosts(node)),
        login: dns.login().unwrap_or_default(),
        protocol: match dns.provider {
            None if dns.server.is_some() => names::Protocol::Rfc2136,
            None => names::Protocol::Dyndns {
                ipv6_parameter: dns.ipv6_parameter().into(),
            },
            Some(DnsProvider::Cloudflare) => names::Protocol::Cloudflare,
            Some(DnsProvider::DuckDns) => names::Protocol::DuckDns,
            Some(DnsProvider::Gandi) => names::Protocol::Gandi,
            Some(DnsProvider::Ovh) => names::Protocol::Ovh,
        },
        url: dns.url().unwrap_or_default().into(),
        zone: dns.zone_name(),
    }
}

pub(super) fn reach(&Facts { node, identity, .. }: &Facts<'_>) -> reach::Settings {
    reach::Settings {
        domains: lowercase(&node.https.domains),
        hosts: lowercase(&public_s3_hosts(node)),
        listener: https_address(node),
        has_http: node.https.http.is_some(),
        addresses: node.https.public_addresses.clone(),
        opens_ports: !node.https.forwarded_ports().is_empty(),
        updates_records: node.dns.is_some(),
        is_founder: identity.founder,
    }
}

pub(super) fn netfilter(&Facts { node, .. }: &Facts<'_>) -> netfilter::Settings {
    netfilter::Settings {
        trusted_proxies: node.trusted_proxies.iter().map(|one| one.0).collect(),
    }
}

pub(super) fn console(facts: &Facts<'_>) -> store_commands::Settings {
    let node = facts.node;
    store_commands::Settings {
        console: console::Settings {
            destinations: destinations(facts),
            has_netfilter: is_appliance(facts),
        },
        root_key: node.s3.access_key.clone().zip(node.s3.secret_key.clone()),
        address: public_address(node),
        console_address: store_commands::ConsoleAddress {
            listen: node.console.address(),
            has_tls: node.console_with_tls().is_some(),
            sends_mail: mail_url(node).is_some(),
            host: lowercase(&node.https.domains)
                .first()
                .map(|domain| format!("s3.{domain}")),
            url: url(&node.console.url),
        },
        backup: node.backup.as_ref().map(backup_schedule),
        web_console: web_console(facts),
        alerts: node.alerts.clone(),
    }
}

pub(super) fn self_service(facts: &Facts<'_>) -> self_service::Settings {
    self_service::Settings {
        address: public_address(facts.node),
        web_console: web_console(facts),
    }
}

pub(super) fn monitor(facts: &Facts<'_>) -> monitor::Settings {
    monitor::Settings {
        address: public_address(facts.node),
    }
}

fn web_console(facts: &Facts<'_>) -> store_commands::WebConsoleSettings {
    store_commands::WebConsoleSettings {
        node: facts.identity.name.clone(),
        region: region(facts.node),
        is_appliance: is_appliance(facts),
        s3_url: url(&facts.node.s3.url),
        allow: facts.node.console.allow.clone(),
    }
}

fn url(url: &Option<node_config::PublicUrl>) -> Option<String> {
    url.as_ref().map(|url| url.as_str().into())
}

/// The host names of S3 and of the console, and the parent domains of web sites.
fn own_hosts(node: &NodeConfig) -> Vec<String> {
    let urls = node.console.url.iter().chain(&node.s3.url);
    let of_urls = urls.filter_map(|url| Some(url.host_and_port()?.0.to_owned()));
    lowercase(&[s3_hosts(node), site_domains(node), of_urls.collect()].concat())
}

/// The parent domains of web sites, including the one at a proxy.
fn site_domains(node: &NodeConfig) -> Vec<String> {
    let at_proxy = node
        .web
        .url
        .iter()
        .filter_map(|url| url.domain().map(str::to_owned));
    lowercase(&[web_domains(node), at_proxy.collect()].concat())
}

fn public_address(node: &NodeConfig) -> store_commands::PublicAddress {
    let (https, web_port) = (&node.https, node.web.listen.map(|address| address.port()));
    store_commands::PublicAddress {
        https_port: https.listen.map(|address| address.port()),
        domains: lowercase(&https.domains),
        opens_ports: !https.forwarded_ports().is_empty(),
        is_forwarded: !https.public_addresses.is_empty(),
        is_public: https.is_public(),
        own_hosts: own_hosts(node),
        site_domains: site_domains(node),
        has_authority: https.authority().is_some(),
        web_url: node.web.url.as_ref().map(|url| url.as_str().into()),
        web: web_port.zip(web_domains(node).into_iter().next()),
        updates_records: node.dns.is_some(),
        has_remote_console: node.console_with_tls().is_some()
            || (node.has_console() && node.console.url.is_some()),
        console_host: node.public_console_host().map(Into::into),
    }
}

pub(super) fn debug_ssh(facts: &Facts<'_>) -> debug_ssh::Settings {
    debug_ssh::Settings {
        node: facts.identity.name.clone(),
        has_netfilter: is_appliance(facts),
    }
}

pub(super) fn network(facts: &Facts<'_>) -> network::Settings {
    let network = &facts.node.network;
    let addresses = network.addresses.iter();
    network::Settings {
        node: facts.identity.name.clone(),
        addresses: addresses.map(|one| (one.ip, one.prefix)).collect(),
        gateways: network.gateways.clone(),
        interface: name(&network.interface),
    }
}

pub(super) fn clock(facts: &Facts<'_>) -> clock::Settings {
    let servers = facts.node.clock.servers.iter().flatten();
    clock::Settings {
        servers: servers.map(|server| server.0).collect(),
    }
}

/// The services that run on this node, in order of rank.
fn services<'a>(facts: &'a Facts<'_>) -> impl Iterator<Item = &'a Manifest> {
    let has = |name: &str| variables::value(name, facts).is_none_or(|value| !value.is_empty());
    let all = facts.policy.services().into_iter();
    let can_run = |name: &str| facts.challenges.is_none() || WHILE_LOCKED.contains(&name);
    all.filter(move |manifest| manifest.is_enabled_by(has) && can_run(&manifest.name))
}

/// The external servers, keyed by the names that services use to dial them.
pub(super) fn destinations(facts: &Facts<'_>) -> Destinations {
    let (node, mut all) = (facts.node, Destinations::default());
    for (name, url) in node.webhooks.iter() {
        all.add(Outside::Webhook, name, url.destination.clone());
    }
    if let Some((name, url)) = mail_relay(node) {
        all.add(Outside::MailRelay, name, url.destination.clone());
    }
    for (name, address) in resolver(facts).servers {
        all.add(Outside::Nameserver, &name, Destination::Address(address));
    }
    if let Some(server) = node.https.authority().and_then(|url| url.destination()) {
        all.add(Outside::Authority, "acme", server);
    }
    if let Some(server) = node.dns.as_ref().and_then(|dns| dns.destination()) {
        all.add(Outside::DnsProvider, "dns", server);
    }
    if let Some(server) = node.backup.as_ref().and_then(|backup| backup.destination()) {
        all.add(Outside::BackupStore, backup_writer::STORE, server);
    }
    for server in node.oidc.iter().flat_map(|oidc| oidc.destinations()) {
        let name = server.to_string().to_ascii_lowercase();
        all.add(Outside::IdentityProvider, &name, server);
    }
    let s3 = listeners::local(s3_address(node));
    all.add(Outside::S3, OWN_S3, Destination::Address(s3));
    all
}

pub(super) fn is_appliance(facts: &Facts<'_>) -> bool {
    facts.platform == Platform::Appliance
}

/// The capacity that the operator has set, if it is less than the disk.
fn capacity_limit(facts: &Facts<'_>) -> Option<u64> {
    let capacity = facts.identity.capacity_bytes;
    capacity.filter(|bytes| *bytes < facts.disk_bytes)
}

/// The S3 address, which the defaults of every platform set.
fn s3_address(node: &NodeConfig) -> SocketAddr {
    node.s3.listen.unwrap_or(ANY_LOCAL_PORT)
}

/// The https address, for services that run only if https is enabled.
fn https_address(node: &NodeConfig) -> SocketAddr {
    node.https.listen.unwrap_or(ANY_LOCAL_PORT)
}

fn region(node: &NodeConfig) -> String {
    node.s3.region.clone().unwrap_or_default()
}

/// The host name of S3 in each of the operator's domains.
pub(super) fn public_s3_hosts(node: &NodeConfig) -> Vec<String> {
    let domains = node.https.domains.iter();
    domains.map(|domain| format!("s3.{domain}")).collect()
}

/// All host names of S3.
pub(super) fn s3_hosts(node: &NodeConfig) -> Vec<String> {
    let configured = node.s3.hosts.iter().flatten().cloned();
    configured.chain(public_s3_hosts(node)).collect()
}

/// All parent domains of web sites.
pub(super) fn web_domains(node: &NodeConfig) -> Vec<String> {
    let configured = node.web.domains.iter().chain(&node.https.domains).cloned();
    configured
        .chain(LOCAL_WEB_DOMAINS.map(String::from))
        .collect()
}

/// The names of the wildcard certificates; `None` if the DNS provider cannot publish challenge
/// records (dyndns2).
pub(super) fn wildcards(node: &NodeConfig) -> Option<Vec<String>> {
    node.dns.as_ref()?.propagation_s()?;
    let names = lowercase(&[node.https.domains.clone(), public_s3_hosts(node)].concat());
    Some(names.iter().map(|name| format!("*.{name}")).collect())
}

pub(super) fn lowercase(names: &[String]) -> Vec<String> {
    names.iter().map(|name| name.to_ascii_lowercase()).collect()
}

fn name(name: &Option<Name>) -> Option<String> {
    name.as_ref().map(|name| name.as_str().into())
}
