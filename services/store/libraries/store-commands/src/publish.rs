//! `publish`: a bucket as a web site with a public address, in one command.

use crate::buckets;
use crate::certificates::{self, Wanted};
use crate::router;
use console::Console;
use console::report::{Answer, CommandError, Report};
use s3_wire::hosts::is_public;
use serde_json::json;
use std::sync::OnceLock;
use std::time::Duration;

const USAGE: &str = "usage: publish BUCKET";
/// The command line waits a little longer for an answer.
const WITHIN: Duration = Duration::from_secs(110);

/// Where this node serves https, from its settings.
pub(crate) struct PublicAddress {
    /// The address of the listener; empty: no https.
    pub(crate) https: String,
    /// The domains below which web sites are.
    pub(crate) domains: Vec<String>,
    /// Whether `portmap` asks the router for ports.
    pub(crate) opens_ports: bool,
    /// The port and the first domain of web sites without TLS.
    pub(crate) web: Option<(u16, String)>,
}

/// Set once, at the start.
pub(crate) static ADDRESS: OnceLock<PublicAddress> = OnceLock::new();

fn https_url(host: &str) -> String {
    // A router that opens ports leads its usual one here.
    let address = ADDRESS.get().filter(|address| !address.opens_ports);
    let port = address.and_then(|address| address.https.rsplit(':').next());
    let port = port.filter(|port| *port != "443");
    let port = port.map_or(String::new(), |port| format!(":{port}"));
    format!("https://{host}{port}")
}

/// Where this node serves a bucket if it is a web site; `None`: it serves none.
pub(crate) fn site_url(bucket: &str) -> Option<String> {
    let address = ADDRESS.get()?;
    match (host_of(bucket, Some(address)), &address.web) {
        (Ok(host), _) => Some(https_url(&host)),
        (_, Some((port, domain))) => Some(format!("http://{bucket}.{domain}:{port}")),
        _ if address.https.is_empty() => None,
        _ => Some(https_url(&format!("{bucket}.web.localhost"))),
    }
}

/// Where the internet reaches S3, if the node has a domain.
pub(crate) fn s3_url() -> Option<String> {
    let domain = ADDRESS.get()?.domains.first()?;
    Some(https_url(&format!("s3.{domain}")))
}

/// Whether `web` runs on this node.
pub(crate) fn has_sites() -> bool {
    ADDRESS
        .get()
        .is_some_and(|own| own.web.is_some() || !own.https.is_empty())
}

/// `publish BUCKET`.
pub(crate) async fn publish(console: &Console, words: &[&str]) -> Answer {
    let [bucket] = words else {
        return Err(CommandError::Usage(USAGE.into()));
    };
    let host = host_of(bucket, ADDRESS.get())?;
    buckets::publish(console, bucket).await?;
    let url = https_url(&host);
    let facts =
        |proven: bool| json!({"bucket": bucket, "url": url, "reached_from_outside": proven});
    match certificates::wait_for(console, &host, WITHIN).await? {
        Wanted::Ordered => Ok(Report::Done(
            format!(
                "{url} is public: the authority has reached this home, and its certificate is valid"
            ),
            facts(true),
        )),
        Wanted::Own => Ok(Report::Done(
            format!(
                "{url} has a certificate of your own. Open it from outside of your network: nobody has tested that"
            ),
            facts(false),
        )),
        Wanted::Failed(why) => {
            let ports = router::ports(console).await;
            let mut lines = vec![
                format!("{url} is not public yet: {why}"),
                advice(&why).into(),
            ];
            for finding in router::findings(&ports) {
                lines.extend([finding.what, finding.todo]);
            }
            let public = ports.iter().find_map(|port| port.public);
            lines.extend(public.map(|public| format!("The router's public address is {public}.")));
            Err(CommandError::Failed(lines.join("\n")))
        }
        Wanted::Late => Err(CommandError::Failed(format!(
            "{url} has no certificate yet; `trousseau certificate list` shows when it has one"
        ))),
    }
}

/// The public name of a bucket: its own, if that is a domain, otherwise one below the node's domain.
fn host_of(bucket: &str, address: Option<&PublicAddress>) -> Result<String, CommandError> {
    let address = address.filter(|address| !address.https.is_empty());
    let domain = address.and_then(|address| address.domains.first());
    match (domain, is_public(bucket)) {
        (Some(_), true) => Ok(bucket.to_owned()),
        (Some(domain), false) => Ok(format!("{bucket}.{domain}")),
        (None, _) => Err(CommandError::Failed(
            "a public address needs a domain whose names lead to your home. Start the node with \
             --https [::]:443 --http [::]:80 --domain YOUR.DOMAIN, or set [https] in node.toml. \
             Without a domain, `trousseau bucket website` serves your own network"
                .into(),
        )),
    }
}

/// What to do after a failed order, from the words of the authority.
pub(crate) fn advice(why: &str) -> &'static str {
    let why = why.to_ascii_lowercase();
    let has = |words: &[&str]| words.iter().any(|word| why.contains(word));
    if has(&["ratelimited", "too many"]) {
        "The limit of the authority is reached. The order is repeated by itself; do not hurry it."
    } else if has(&["caa "]) {
        "A CAA record of the domain excludes this authority: change or remove it at the provider of the domain."
    } else if has(&[
        "nxdomain",
        "no such host",
        "no valid a",
        "no valid ip",
        "dns problem",
    ]) {
        "Let the name lead to your home: an A record with the public address of your router, at the provider of the domain."
    } else if has(&["refused", "timeout", "timed out", "no route", "unreachable"]) {
        "Let your router forward the ports 80 and 443 to this node. If they are forwarded, the provider may block them, or share your address with others: ask for an address of your own."
    } else if has(&[
        "invalid response",
        "unauthorized",
        "404",
        "403",
        "certificate",
    ]) {
        "Another server answers at this name: compare its A and AAAA records with the public address of your router."
    } else if has(&["cannot be asked", "no answer"]) {
        "This node does not reach the authority: see whether it reaches the internet, and whether its clock is right."
    } else {
        "`trousseau certificate order HOST` tries again after a repair."
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cause_has_its_advice() {
        for (why, expected) in [
            (
                "DNS problem: NXDOMAIN looking up A for a.org",
                "an A record",
            ),
            ("No valid IP addresses found for a.org", "an A record"),
            (
                "1.2.3.4: Fetching http://a.org/x: Timeout during connect (likely firewall problem)",
                "forward",
            ),
            (
                "dial tcp 1.2.3.4:80: connect: connection refused",
                "forward",
            ),
            (
                "1.2.3.4: Invalid response from http://a.org/x: 404",
                "Another server",
            ),
            ("CAA record for a.org prevents issuance", "CAA"),
            ("too many certificates already issued", "limit"),
            ("the authority cannot be asked: no connection", "internet"),
            ("something new", "tries again"),
        ] {
            assert!(advice(why).contains(expected), "{why}: {}", advice(why));
        }
    }

    #[test]
    fn buckets_have_a_name_below_the_domain_or_their_own() {
        let address = |domains: &[&str]| PublicAddress {
            https: "[::]:443".into(),
            domains: domains.iter().map(|name| (*name).to_owned()).collect(),
            opens_ports: false,
            web: None,
        };
        let host = |bucket, domains: &[&str]| host_of(bucket, Some(&address(domains))).ok();
        assert_eq!(host("photos", &["a.org"]).as_deref(), Some("photos.a.org"));
        assert_eq!(host("www.b.org", &["a.org"]).as_deref(), Some("www.b.org"));
        assert_eq!(host("photos", &[]), None);
        assert!(host_of("photos", None).is_err());
    }
}
