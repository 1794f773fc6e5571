//! The node's settings by name, as manifests refer to them: `"$NAME"`, `needs`, `listen` and
//! `dials`.
//!
//! Operators' manifests depend on these names and formats, so they never change. A setting of a
//! built-in service does not belong here, but in [`super::settings`].

use super::settings::{self, lowercase};
use config::Facts;
use manifests::Outside;
use node_config::{AcmeDirectory, Authorities, Backup};
use protocol::server_connections::LDAP_SERVICE;
use std::fmt::Display;

/// The value of the setting with this name; empty if it is not set, `None` if the name is unknown.
pub(super) fn value(name: &str, facts: &Facts<'_>) -> Option<String> {
    let (node, https) = (facts.node, &facts.node.https);
    let (dns, backup) = (node.dns.as_ref(), node.backup.as_ref());
    let flag = |is_set: bool| join_spaced(is_set.then_some("yes"));
    let destinations = |kind| pairs(settings::destinations(facts).of(kind));
    Some(match name {
        "node" => facts.identity.name.clone(),
        "node_key" => facts.node_key.to_string(),
        "zone" => facts.identity.zone.clone(),
        "founder" => if facts.identity.founder { "yes" } else { "no" }.into(),
        "copies" => join_spaced(settings::metadata(facts).copies),
        "accept_loss" => join_spaced(settings::metadata(facts).accept_loss),
        "netfilter" => flag(settings::is_appliance(facts)),
        "proxies" => join_spaced(node.trusted_proxies.iter().map(|one| one.0)),
        "authorities" => join_spaced(node.authorities.as_ref().map(Authorities::as_str)),

        "s3" => join_spaced(node.s3.listen),
        "web" => join_spaced(node.web.listen),
        "https" => join_spaced(https.listen),
        "http3" => join_spaced(https.http3_address()),
        "http" => join_spaced(https.http),
        "ssh" => join_spaced(node.ssh.listen),
        "console" => join_spaced(node.console.address()),
        "web-console" => flag(node.has_console()),
        "console-plain" => join_spaced(node.console_without_tls()),
        "console-tls" => join_spaced(node.console_with_tls()),
        "gossip" => settings::bus(facts).gossip.to_string(),
        "mesh" => join_spaced(settings::bus(facts).mesh),

        "region" => join_spaced(&node.s3.region),
        "host" => settings::s3_hosts(node).join(","),
        "ownership" => node.s3.object_ownership.unwrap_or_default().to_string(),
        "access_key" => join_spaced(&node.s3.access_key),
        "secret_key" => join_spaced(&node.s3.secret_key),

        "sites" => flag(node.web.listen.or(https.listen).is_some()),
        "web_domain" => settings::web_domains(node).join(","),
        "server_sites" => pairs(facts.policy.sites()),
        "domains" => join_spaced(lowercase(&settings::public_s3_hosts(node))),
        "site_domains" => join_spaced(lowercase(&https.domains)),
        "wildcards" => join_spaced(settings::wildcards(node).unwrap_or_default()),
        "public" => flag(https.is_public()),
        "public_addresses" => join_spaced(&https.public_addresses),
        "open_ports" => pairs(https.forwarded_ports()),
        "router" => flag(settings::portmap(facts).has_ports()),
        "acme" => join_spaced(https.authority().as_ref().map(AcmeDirectory::as_str)),
        "authority" => destinations(Outside::Authority),
        "challenges" => https.http.map_or("tls", |_| "http tls").into(),

        "nameservers" => destinations(Outside::Nameserver),
        "dns_provider" => destinations(Outside::DnsProvider),
        "dns_login" => join_spaced(dns.and_then(|dns| dns.login())),
        "dns_url" => join_spaced(dns.and_then(|dns| dns.url())),
        "dns_zone" => join_spaced(dns.and_then(|dns| dns.zone.as_ref())),

        "backup-target" => join_spaced(backup.map(Backup::address)),
        "backup-store" => destinations(Outside::BackupStore),
        "backup-directory" if settings::is_appliance(facts) => {
            join_spaced(backup.and_then(Backup::appliance_directory))
        }
        "backup-directory" => join_spaced(backup.and_then(Backup::directory)),

        "logins" => flag(checks_logins(facts)),
        "issuer" => settings::identity(facts).issuer,
        "ldap-clients" => flag(has_ldap_clients(facts)),
        "mail-relay" => destinations(Outside::MailRelay),
        "identity-provider" => destinations(Outside::IdentityProvider),

        "old-stores" => join_spaced(
            facts
                .policy
                .get(protocol::import::SERVICE)
                .into_iter()
                .flat_map(|one| one.hosts(false)),
        ),

        "webhooks" => node.webhooks.addresses(),
        "webhook_names" => join_spaced(node.webhooks.names()),
        "webhook_requests" => node.webhooks.requests(),
        "alerts" => join_spaced(&node.alerts),
        _ => return None,
    })
}

/// Whether a client of `accounts` runs on this node.
fn checks_logins(facts: &Facts<'_>) -> bool {
    let node = facts.node;
    node.has_console()
        || node.console.url.is_some()
        || node.oidc.is_some()
        || has_ldap_clients(facts)
}

fn has_ldap_clients(facts: &Facts<'_>) -> bool {
    let ldap = facts.policy.get(LDAP_SERVICE);
    ldap.is_some_and(|ldap| ldap.serves.iter().any(|serve| !serve.to.is_empty()))
}

/// Joins a list or an optional value into a space-separated string.
fn join_spaced(list: impl IntoIterator<Item = impl ToString>) -> String {
    Vec::from_iter(list.into_iter().map(|one| one.to_string())).join(" ")
}

/// `NAME=VALUE`, separated by spaces.
fn pairs(list: impl IntoIterator<Item = (impl Display, impl Display)>) -> String {
    join_spaced(
        list.into_iter()
            .map(|(name, value)| format!("{name}={value}")),
    )
}
