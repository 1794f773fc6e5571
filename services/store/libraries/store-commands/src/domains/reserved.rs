//! The names of the cluster's own hosts and of its applications' sites, which no user can take.
//! Only a node knows its own, so each one lists them in the vault for metadata and the other nodes.

use crate::{QUERY_TIMEOUT, publish, vault};
use console::report::CommandError;
use console::{Console, optional_with_timeout};
use protocol::metadata::RESERVED_NAMES_PREFIX;
use s3_wire::hosts::is_public;
use s3_wire::names::is_below;
use std::collections::BTreeSet;

/// Whether `domain` is reserved by any node, or is below one of this node's hosts.
pub(super) async fn is_reserved(console: &Console, domain: &str) -> Result<bool, CommandError> {
    let is_own = |host: &String| host == domain || is_below(domain, host);
    if publish::address().is_some_and(|address| address.own_hosts.iter().any(is_own)) {
        return Ok(true);
    }
    let entries = vault::list(console, RESERVED_NAMES_PREFIX).await?;
    let mut names = entries
        .iter()
        .flat_map(|entry| entry.value.split(|byte| *byte == b'\n'));
    Ok(names.any(|name| name == domain.as_bytes()))
}

/// Writes this node's names to the vault if they have changed. `None` if that has failed.
pub(crate) async fn try_publish(console: &Console, node_key: &str) -> Option<()> {
    let value = own_names(console).into_bytes();
    let name = format!("{RESERVED_NAMES_PREFIX}{node_key}");
    let existing = optional_with_timeout(QUERY_TIMEOUT, vault::get(console, name.clone())).await?;
    if existing
        .as_ref()
        .map_or(value.is_empty(), |entry| entry.value == value)
    {
        return Some(());
    }
    vault::put(console, name, existing, value).await.ok()
}

/// The bucket names that would be served at this node's hosts and sites, one in each line.
fn own_names(console: &Console) -> String {
    let (grants, address) = (console.grants(), publish::address());
    let sites = grants.policy.sites().map(|(site, _)| site);
    let tls_sites = grants.policy.tls_sites().map(|(_, site)| site);
    let hosts = address
        .as_ref()
        .map_or(&[][..], |address| &address.own_hosts);
    let mut names = BTreeSet::from_iter(sites.chain(tls_sites));
    for host in hosts.iter().filter(|host| is_public(host)) {
        names.insert(host);
        let parents = hosts.iter().filter(|parent| is_below(host, parent));
        names.extend(
            parents.filter_map(|parent| host.strip_suffix(parent.as_str())?.strip_suffix('.')),
        );
    }
    Vec::from_iter(names).join("\n")
}
