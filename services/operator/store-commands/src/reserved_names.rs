//! The names of the cluster's own hosts and of its applications' sites, which no user can take.
//! Only a node knows its own, so each one lists them in the vault for metadata and the other nodes.

use crate::{QUERY_TIMEOUT, publish, vault};
use console::report::CommandError;
use console::{Console, ReadOnlyConsole, optional_with_timeout};
use protocol::metadata::{RESERVED_NAMES_PREFIX, request};
use protocol::reserved_names::{Holder, ReservedNames};
use s3_wire::hosts::is_public;
use s3_wire::names::is_below;
use std::collections::BTreeSet;

/// Whether `domain` is reserved by any node, or is below one of this node's hosts.
pub(crate) async fn is_reserved(console: &Console, domain: &str) -> Result<bool, CommandError> {
    let is_own = |host: &String| host == domain || is_below(domain, host);
    if publish::address().is_some_and(|address| address.own_hosts.iter().any(is_own)) {
        return Ok(true);
    }
    Ok(!read(console).await?.of(domain).is_empty())
}

/// The names of all nodes.
pub(crate) async fn read(console: &Console) -> Result<ReservedNames, CommandError> {
    let entries = vault::list(console, RESERVED_NAMES_PREFIX).await?;
    let roster = match entries.is_empty() {
        true => None,
        false => console.read(request::Roster).await?,
    };
    Ok(ReservedNames { entries, roster })
}

/// The application that is known to have this site.
pub(crate) async fn application_at(console: &Console, site: &str) -> Option<String> {
    let reserved = read(console).await.ok()?;
    reserved
        .of(site)
        .iter()
        .find_map(|one| one.holder.application().map(str::to_owned))
}

/// Fails if an application has this site. Metadata would refuse only a command's last step.
pub(crate) async fn check_no_application(
    console: &Console,
    site: &str,
) -> Result<(), CommandError> {
    match application_at(console, site).await {
        Some(application) => Err(CommandError::Failed(format!(
            "{site} is the site of the application {application}; choose another name"
        ))),
        None => Ok(()),
    }
}

/// Writes this node's names to the vault if they have changed. `None` if that has failed.
pub(crate) async fn try_publish(console: &Console, node_key: &str) -> Option<()> {
    let name = format!("{RESERVED_NAMES_PREFIX}{node_key}");
    let existing = optional_with_timeout(QUERY_TIMEOUT, vault::get(console, name.clone())).await?;
    let names = own_names(console);
    let lines = names.iter().map(|(name, holder)| holder.lines(name));
    let value = String::from_iter(BTreeSet::from_iter(lines)).into_bytes();
    if existing
        .as_ref()
        .map_or(value.is_empty(), |entry| entry.value == value)
    {
        return Some(());
    }
    vault::put(console, name, existing, value).await.ok()?;
    // A concurrent call may have compared newer names with the entry before this write.
    (own_names(console) == names).then_some(())
}

/// The bucket names that would be served at this node's hosts and sites.
pub(crate) fn own_names(console: &ReadOnlyConsole) -> Vec<(String, Holder)> {
    let policy = &console.grants().policy;
    let sites = policy.sites().map(|(site, server)| {
        match policy.get(server).is_some_and(|one| one.volume.is_some()) {
            true => (site.into(), Holder::Replicated(server.into())),
            false => (site.into(), Holder::Local(server.into())),
        }
    });
    let tls_sites = policy
        .tls_sites()
        .map(|(_, site)| (site.into(), Holder::Operator));
    let mut names = Vec::from_iter(sites.chain(tls_sites));
    let Some(address) = publish::address() else {
        return names;
    };
    for host in BTreeSet::from_iter(address.own_hosts.iter().filter(|host| is_public(host))) {
        let holder = match address.site_domains.contains(host) {
            true => Holder::Operator,
            false => Holder::Endpoint,
        };
        let parents = BTreeSet::from_iter(&address.own_hosts).into_iter();
        let labels =
            parents.filter_map(|parent| host.strip_suffix(parent.as_str())?.strip_suffix('.'));
        names.extend(
            labels
                .chain([host.as_str()])
                .map(|name| (name.into(), holder.clone())),
        );
    }
    names
}
