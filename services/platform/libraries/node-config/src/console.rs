//! `[console]`: the web console, and `/metrics`.

use crate::encoding::written_as;
use crate::{NodeConfig, PublicUrl, Violation};
use protocol::config::Permission;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// The web console.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Console {
    /// The listen address.
    pub listen: Option<ConsoleAddress>,
    /// Its public URL: a host in one of `https.domains`, or that of a proxy.
    pub url: Option<PublicUrl>,
    /// What its administrators may do besides managing the store.
    pub allow: Vec<Permission>,
}

/// An address, or `none`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct ConsoleAddress(#[serde(with = "crate::encoding::with_zone")] pub Option<SocketAddr>);
written_as!(String, ConsoleAddress);

impl TryFrom<String> for ConsoleAddress {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        match text.parse::<SocketAddr>() {
            Ok(address) if address.port() != 0 => Ok(Self(Some(address))),
            _ if text == "none" => Ok(Self(None)),
            _ => Err(format!(
                "{text:?}: expected an address such as 127.0.0.1:3909, or none"
            )),
        }
    }
}

impl Console {
    /// A console that listens on `address`; `None` disables it.
    pub fn at(address: Option<SocketAddr>) -> Self {
        Self {
            listen: Some(ConsoleAddress(address)),
            ..Self::default()
        }
    }

    /// Its address; `None`: the node has no console.
    pub fn address(&self) -> Option<SocketAddr> {
        self.listen?.0
    }
}

impl NodeConfig {
    /// The address of the console if it uses TLS, which it does when the node has https and the
    /// address is not a loopback address.
    pub fn console_with_tls(&self) -> Option<SocketAddr> {
        let address = self.https.listen.and(self.console.address());
        address.filter(|address| !address.ip().is_loopback())
    }

    /// The address of the console if it uses plain HTTP.
    pub fn console_without_tls(&self) -> Option<SocketAddr> {
        self.console.address().xor(self.console_with_tls())
    }

    /// `console.url`, if it names this node's https listener, which then serves the console.
    pub fn public_console(&self) -> Option<&PublicUrl> {
        let url = self.console.url.as_ref()?;
        let (host, port) = url.host_and_port()?;
        let is_own_host = self.https.domains.iter().any(|domain| is_in(host, domain));
        (is_own_host && [443, self.https.listen?.port()].contains(&port)).then_some(url)
    }

    /// The host of [`NodeConfig::public_console`].
    pub fn public_console_host(&self) -> Option<&str> {
        Some(self.public_console()?.host_and_port()?.0)
    }

    /// Whether this node serves the console at any address.
    pub fn has_console(&self) -> bool {
        self.console.address().is_some() || self.public_console().is_some()
    }

    /// Refuses a console URL at which users' objects are served, because their scripts could use
    /// the logins that browsers store for that origin.
    pub(crate) fn shared_console_origin(&self) -> Option<Violation> {
        let url = self.console.url.as_ref()?;
        let is_unfit = |host| !url.as_str().starts_with("https:") || !self.is_free_subdomain(host);
        let message = "url: S3 or web sites are served at this URL; the console needs its own host name or port, such as https://console.DOMAIN";
        (self.public_console_host().is_some_and(is_unfit) || self.s3.url.as_ref() == Some(url))
            .then(|| ("console", "url", message.into()))
    }

    /// Whether `host` is directly below a domain, so that the wildcard record and certificate cover
    /// it, and neither S3 nor a domain of sites is at or below it.
    fn is_free_subdomain(&self, host: &str) -> bool {
        let (label, parent) = host.split_once('.').unwrap_or_default();
        let domains = &self.https.domains;
        let mut taken = self
            .s3
            .hosts
            .iter()
            .flatten()
            .chain(domains)
            .chain(&self.web.domains);
        label != "s3"
            && domains.iter().any(|one| one.eq_ignore_ascii_case(parent))
            && !taken.any(|name| is_in(name, host))
    }
}

/// Whether `host` is `domain`, or is below it.
fn is_in(host: &str, domain: &str) -> bool {
    let [host, domain] = [host, domain].map(|name| format!(".{name}").to_ascii_lowercase());
    host.ends_with(&domain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_free_subdomain_is_served_on_the_https_port() {
        let mut node = NodeConfig::default();
        node.https.listen = "[::]:8443".parse().ok();
        node.https.domains = vec!["A.org".into()];
        node.web.domains = vec!["x.web.a.org".into()];
        assert!(!node.has_console());
        for (url, expected) in [
            ("https://Console.a.org/", Ok(Some("console.a.org"))),
            ("https://admin.a.org:8443", Ok(Some("admin.a.org"))),
            ("https://console.a.org:3909", Ok(None)),
            ("https://console.nota.org", Ok(None)),
            ("http://console.a.org:443", Err(())),
            ("https://a.org", Err(())),
            ("https://s3.a.org", Err(())),
            ("https://console.s3.a.org", Err(())),
            ("https://web.a.org", Err(())),
        ] {
            node.console.url = url.to_owned().try_into().ok();
            let found = match node.shared_console_origin() {
                Some(_) => Err(()),
                None => Ok(node.public_console_host()),
            };
            assert_eq!(found, expected, "{url}");
        }
    }
}
