//! Detects virtual-hosted-style requests for a domain that is not configured on this node.
//!
//! SDKs address `http://BUCKET.s3.example.org/KEY` by default. The node recognises the bucket only
//! if the operator has configured `s3.example.org`. Otherwise it would mistake the key's first
//! segment for the bucket name, and the object would end up in another bucket. So a request is
//! refused if its host begins with the name of an existing bucket. Any other host, such as
//! `nas.lan`, is treated as a name of this node.

use crate::metadata::Failure;
use crate::parsed_request::ParsedRequest;
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::names::check_bucket_name;
use std::cell::{Cell, RefCell};
use std::collections::HashSet;

/// The maximum number of hosts that a thread remembers. Clients control the host names.
const HOSTS_MAX: usize = 64;
/// The maximum number of a host's prefixes that are looked up as bucket names, shortest first.
const CANDIDATES_MAX: usize = 4;

/// Caches hosts that do not begin with a bucket name, for one registry revision.
#[derive(Default)]
pub(crate) struct PathStyleHosts {
    revision: Cell<u64>,
    names: RefCell<HashSet<String>>,
}

impl PathStyleHosts {
    fn contains(&self, name: &str, revision: u64) -> bool {
        self.revision.get() == revision && self.names.borrow().contains(name)
    }

    fn add(&self, name: String, revision: u64) {
        let mut names = self.names.borrow_mut();
        if self.revision.replace(revision) != revision || names.len() >= HOSTS_MAX {
            names.clear();
        }
        names.insert(name);
    }
}

/// Checks the host of a request.
///
/// # Errors
/// `InvalidRequest` if it begins with a bucket's name and is not a configured host.
pub async fn check(parsed: &ParsedRequest) -> Result<(), S3Error> {
    let worker = &parsed.worker;
    let Some(name) = parsed.host().and_then(dotted_host_name) else {
        return Ok(());
    };
    if parsed.host_bucket.is_some() || worker.hosts.contains(&name) {
        return Ok(());
    }
    let credentials = &worker.credentials;
    if worker
        .path_style_hosts
        .contains(&name, credentials.newest_revision())
    {
        return Ok(());
    }
    let prefixes = name.match_indices('.');
    let prefixes = prefixes.map(|(at, _)| name.split_at(at));
    let buckets = prefixes.filter(|(bucket, _)| check_bucket_name(bucket).is_ok());
    for (bucket, rest) in buckets.take(CANDIDATES_MAX) {
        let found = match credentials.cached(None, Some(bucket)) {
            Some(known) => Ok(known),
            None => worker.authorize(None, Some(bucket)).await,
        };
        if found.map_err(Failure::from)?.bucket.is_some() {
            let host = rest.trim_start_matches('.');
            let message = format!(
                "The host {name} begins with the name of the bucket {bucket}, and this node does not know the \
                 host. Start it with --s3-domain {host} to find buckets in host names, or with --s3-domain \
                 {name} if this is the name of the node itself (in node.toml: hosts in [s3])."
            );
            return Err(S3Error::with(ErrorCode::InvalidRequest, message));
        }
    }
    let revision = credentials.newest_revision();
    worker.path_style_hosts.add(name, revision);
    Ok(())
}

/// Whether a new bucket would make the request's host ambiguous: then [`check`] would refuse every
/// later request to this host.
pub(crate) fn would_shadow_host(parsed: &ParsedRequest, bucket: &str) -> bool {
    let host = parsed.host().and_then(dotted_host_name);
    let host = host.filter(|name| !parsed.worker.hosts.contains(name));
    let rest = host.as_deref().and_then(|name| name.strip_prefix(bucket));
    parsed.host_bucket.is_none() && rest.is_some_and(|rest| rest.starts_with('.'))
}

/// The host in lower case and without its port. `None` for an IP address, and for a name without a
/// dot.
fn dotted_host_name(host: &str) -> Option<String> {
    let name = host.split_once(':').map_or(host, |(name, _)| name);
    let name = name.trim_suffix('.');
    let is_address = host.starts_with('[') || name.parse::<std::net::Ipv4Addr>().is_ok();
    (!is_address && name.contains('.')).then(|| name.to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_with_a_dot_can_contain_a_bucket() {
        for host in ["nas", "127.0.0.1:3900", "[::1]:3900", "localhost:80", ""] {
            assert_eq!(dotted_host_name(host), None, "{host}");
        }
        let known = dotted_host_name("Photos.S3.example.org.:3900");
        assert_eq!(known.as_deref(), Some("photos.s3.example.org"));
    }

    #[test]
    fn known_hosts_are_forgotten_with_each_revision() {
        let hosts = PathStyleHosts::default();
        hosts.add("nas.lan".into(), 1);
        assert!(hosts.contains("nas.lan", 1) && !hosts.contains("nas.lan", 2));
        hosts.add("b.lan".into(), 2);
        assert!(hosts.contains("b.lan", 2) && !hosts.contains("nas.lan", 2));
        (0..=HOSTS_MAX).for_each(|number| hosts.add(number.to_string(), 2));
        assert!(hosts.names.borrow().len() <= HOSTS_MAX);
    }
}
