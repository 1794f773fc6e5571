//! `publish`: makes a bucket a public web site in one command.

use crate::buckets::publication;
use crate::certificates::{self, OrderOutcome};
use crate::{certificate_status, reach, router};
use console::Console;
use console::report::{Answer, CommandError, done};
use protocol::reach::Test;
use s3_wire::hosts::is_public;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;
use stored_sites::Addresses;
use tokio::time::{Instant, sleep, timeout};

/// The command-line client waits slightly longer than this for a reply.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(110);
/// How long to wait for a new certificate and for membership to propagate between nodes.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(8);

/// Where this node serves https, from its settings.
#[derive(Serialize, Deserialize)]
pub struct PublicAddress {
    /// The port of the listener; `None`: no https.
    pub https_port: Option<u16>,
    /// The parent domains of web sites.
    pub domains: Vec<String>,
    /// Whether `portmap` asks the router for port forwarding.
    pub opens_ports: bool,
    /// Whether the operator has configured a public address whose ports 80 and 443 are forwarded to
    /// this node.
    pub is_forwarded: bool,
    /// Whether the operator wants visitors from the internet, so that `reach` runs.
    pub is_public: bool,
    /// The host names of S3 and of the console, and the parent domains of all web sites.
    pub own_hosts: Vec<String>,
    /// Those of `own_hosts` that are parent domains of web sites.
    pub site_domains: Vec<String>,
    /// Whether the node orders certificates from a CA.
    pub has_authority: bool,
    /// The port and the first domain for plain-HTTP web sites.
    pub web: Option<(u16, String)>,
    /// `web.url`: where a proxy serves the sites.
    pub web_url: Option<String>,
    /// Whether the node has `[dns]`.
    pub updates_records: bool,
    /// Whether browsers on other computers can log in to this node's console.
    pub has_remote_console: bool,
    /// The host at which the https listener serves the console.
    pub console_host: Option<String>,
}

thread_local! {
    static ADDRESS: RefCell<Option<Rc<PublicAddress>>> = const { RefCell::new(None) };
}

/// Called at startup, and when a command enables web sites.
pub(crate) fn set_address(address: PublicAddress) {
    ADDRESS.set(Some(Rc::new(address)));
}

pub(crate) fn address() -> Option<Rc<PublicAddress>> {
    ADDRESS.with_borrow(Clone::clone)
}

impl PublicAddress {
    fn https_url(&self, host: &str) -> String {
        // Omit the port if it is 443, or if a router forwards port 443 to this node.
        let port = self
            .https_port
            .filter(|port| *port != 443 && !self.opens_ports && !self.is_forwarded);
        let port = port.map_or(String::new(), |port| format!(":{port}"));
        format!("https://{host}{port}")
    }

    /// Where the node serves web sites.
    pub fn sites(&self) -> Addresses {
        let subdomain = match (self.domains.first(), &self.web) {
            _ if self.web_url.is_some() => self.web_url.clone(),
            (Some(domain), _) => Some(self.https_url(&format!("*.{domain}"))),
            (_, Some((port, domain))) => Some(format!("http://*.{domain}:{port}")),
            _ => self.https_port.map(|_| self.https_url("*.web.localhost")),
        };
        let own_domain = self.is_public.then(|| self.https_url("*"));
        Addresses {
            subdomain,
            own_domain,
            bucket: None,
        }
    }
}

pub(crate) fn https_url(host: &str) -> String {
    address().map_or_else(
        || format!("https://{host}"),
        |address| address.https_url(host),
    )
}

/// Where this node serves a bucket if it is a web site; `None` if it serves no web sites.
pub(crate) fn site_url(bucket: &str) -> Option<String> {
    address()?.sites().of_site(bucket)
}

/// The public address of S3, if the node has a domain.
pub(crate) fn s3_url() -> Option<String> {
    let address = address()?;
    let domain = address.domains.first()?;
    Some(https_url(&format!("s3.{domain}")))
}

/// Whether `web` runs on this node.
pub(crate) fn has_sites() -> bool {
    address().is_some_and(|own| own.web.is_some() || own.https_port.is_some())
}

/// `publish BUCKET`. The bucket changes last, so a failure or an interruption exposes nothing.
pub(crate) async fn publish(console: &Console, bucket: &str, is_dry_run: bool) -> Answer {
    let plan = publication::Plan::read(console, bucket).await?;
    if is_dry_run {
        return plan.describe(console).await;
    }
    let timed_out = format!(
        "{bucket} is not public yet: its certificate or its test takes too long; see `trousseau status`"
    );
    let tested = timeout(PUBLISH_TIMEOUT, test_address(console, bucket)).await;
    let report = tested.unwrap_or(Err(CommandError::Failed(timed_out)));
    let report = report.map_err(|error| plan.unchanged(&error))?;
    // The bucket may have changed during the tests.
    let plan = publication::Plan::read(console, bucket).await?;
    if console::is_interrupted() {
        return Err(CommandError::Failed("interrupted".into()));
    }
    plan.apply(console).await?;
    Ok(report)
}

/// Gets the certificate and tests the address from outside. Returns the report of a success.
async fn test_address(console: &Console, bucket: &str) -> Answer {
    let (host, url) = address_of(console, bucket).await?;
    let outcome = certificates::wait_for(console, &host, bucket).await?;
    let test = test_until_settled(console, &host).await?;
    let (sentence, is_proven) = match (&test.reached_by, outcome) {
        (Some(node), _) => (
            format!("{url} is public: {node} reached it from another zone"),
            true,
        ),
        (None, OrderOutcome::Ordered) if test.obstacles.is_empty() => (
            format!("{url} is public: the CA reached it, and its certificate is valid"),
            true,
        ),
        (None, OrderOutcome::Present) if test.obstacles.is_empty() => (
            format!(
                "{url} has a certificate, and everybody may read its files. Test it from outside your network; no member in another zone can do so"
            ),
            false,
        ),
        (None, outcome) => {
            let mut lines = match outcome {
                OrderOutcome::Failed(why) => vec![
                    format!("{url} is not public yet: {why}"),
                    certificate_status::advice(&host, &why).into(),
                ],
                _ => vec![format!(
                    "{url} is not public yet: some or all visitors cannot reach it."
                )],
            };
            lines.extend(causes(console, &[test]).await);
            return Err(CommandError::Failed(lines.join("\n")));
        }
    };
    done(
        sentence,
        json!({"bucket": bucket, "url": url, "reached_from_outside": is_proven}),
    )
}

async fn test_until_settled(console: &Console, host: &str) -> Result<Test, CommandError> {
    let until = Instant::now() + SETTLE_TIMEOUT;
    loop {
        let test = reach::test(console, Some(host)).await?.pop();
        let test = test.ok_or(CommandError::Mismatch("reach"))?;
        if test.reached_by.is_some() || test.obstacles.is_empty() || until < Instant::now() {
            return Ok(test);
        }
        sleep(SETTLE_TIMEOUT / 4).await;
    }
}

/// The obstacles, each followed by its remedy.
async fn causes(console: &Console, tests: &[Test]) -> Vec<String> {
    let ports = router::ports(console).await;
    let findings = router::findings(&ports, tests)
        .into_iter()
        .chain(reach::findings(tests));
    let public = ports.https.iter().find_map(|port| port.public);
    let public = public.map(|public| format!("The router's public address is {public}."));
    findings
        .flat_map(|finding| [finding.message.into(), finding.remedy.into()])
        .chain(public)
        .collect()
}

/// The host and the URL of a bucket. Without a domain the host is the network's public IP address,
/// which serves S3.
async fn address_of(console: &Console, bucket: &str) -> Result<(String, String), CommandError> {
    if let Some(host) = address().and_then(|address| host_of(bucket, &address)) {
        let url = https_url(&host);
        return Ok((host, url));
    }
    let Some(Test { host, .. }) = reach::test(console, None).await?.pop() else {
        let mut lines = vec!["this node has no known public address. A node in another zone can relay visitors, but only for a host name: add --domain NAME.".to_owned()];
        lines.extend(causes(console, &[]).await);
        return Err(CommandError::Failed(lines.join("\n")));
    };
    let origin = match host.contains(':') {
        true => https_url(&format!("[{host}]")),
        false => https_url(&host),
    };
    Ok((host, format!("{origin}/{bucket}/index.html")))
}

/// A bucket's public host name: the bucket name if that is a domain, otherwise a subdomain of the
/// node's domain.
fn host_of(bucket: &str, address: &PublicAddress) -> Option<String> {
    match address.is_public && is_public(bucket) {
        true => Some(bucket.to_owned()),
        false => Some(format!("{bucket}.{}", address.domains.first()?)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_host_is_a_subdomain_or_its_own_domain() {
        let address = |domains: &[&str]| PublicAddress {
            web_url: None,
            updates_records: false,
            has_remote_console: false,
            console_host: None,
            https_port: Some(443),
            domains: domains.iter().map(|name| (*name).to_owned()).collect(),
            opens_ports: false,
            is_forwarded: false,
            is_public: true,
            own_hosts: Vec::new(),
            site_domains: Vec::new(),
            has_authority: true,
            web: None,
        };
        let host = |bucket, domains: &[&str]| host_of(bucket, &address(domains));
        assert_eq!(host("photos", &["a.org"]).as_deref(), Some("photos.a.org"));
        assert_eq!(host("www.b.org", &["a.org"]).as_deref(), Some("www.b.org"));
        assert_eq!(host("photos", &[]), None);
    }
}
