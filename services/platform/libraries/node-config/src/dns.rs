//! `[dns]`: the DNS provider where the node maintains the records of its domains.

use crate::{Https, Violation, is_host};
use base64::prelude::{BASE64_STANDARD, Engine};
use manifests::Destination;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;

/// The longest wait for a challenge record. It must be shorter than the lifetime of a node's claim
/// on a certificate order.
const PROPAGATION_S_MAX: u32 = 300;

/// Either `server` and `key` (RFC 2136), or `url`, `user` and `password` (dyndns2), or `provider`
/// and its credentials.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Dns {
    /// `HOST[:PORT]` of the primary name server.
    pub server: Option<String>,
    /// The zone that contains the domains, as the operator wrote it.
    pub zone: Option<String>,
    /// `ALGORITHM:NAME:SECRET`, in the format of `nsupdate -y`.
    key: Option<String>,
    /// `https://HOST[:PORT]/PATH`.
    url: Option<String>,
    user: Option<String>,
    password: Option<String>,
    ipv6_parameter: Option<String>,
    /// The provider whose API is used.
    pub provider: Option<DnsProvider>,
    token: Option<String>,
    application_key: Option<String>,
    application_secret: Option<String>,
    consumer_key: Option<String>,
    propagation_seconds: Option<u32>,
}

/// A provider with its own API.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DnsProvider {
    /// Cloudflare.
    Cloudflare,
    /// Duck DNS.
    DuckDns,
    /// Gandi LiveDNS.
    Gandi,
    /// OVHcloud.
    Ovh,
}

impl DnsProvider {
    fn url(self) -> &'static str {
        match self {
            Self::Cloudflare => "https://api.cloudflare.com/client/v4",
            Self::DuckDns => "https://www.duckdns.org/update",
            Self::Gandi => "https://api.gandi.net/v5/livedns",
            Self::Ovh => "https://eu.api.ovh.com/1.0",
        }
    }
}

/// Omits the secrets.
impl fmt::Debug for Dns {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Dns({:?})", self.destination())
    }
}

impl Dns {
    /// The provider's server; `None` if it is not valid.
    pub fn destination(&self) -> Option<Destination> {
        match &self.server {
            Some(server) => destination(server, 53),
            None => https_destination(self.url()?),
        }
    }

    /// The provider's URL; `None` for RFC 2136.
    pub fn url(&self) -> Option<&str> {
        self.url.as_deref().or(self.provider.map(DnsProvider::url))
    }

    /// The zone that contains the domains, in lower case and without a final dot; `None`: each
    /// domain is a zone.
    pub fn zone_name(&self) -> Option<String> {
        let default = (self.provider == Some(DnsProvider::DuckDns)).then_some("duckdns.org");
        let zone = self.zone.as_deref().or(default)?;
        Some(zone.trim_end_matches('.').to_ascii_lowercase())
    }

    /// The key, the token, `USER:PASSWORD`, or `APPLICATION_KEY:APPLICATION_SECRET:CONSUMER_KEY`.
    pub fn login(&self) -> Option<String> {
        let others = [&self.key, &self.user, &self.password].map(Option::as_deref);
        let parts = others
            .into_iter()
            .chain(self.api_keys().map(|(_, value)| value));
        let parts = Vec::from_iter(parts.flatten());
        (!parts.is_empty()).then(|| parts.join(":"))
    }

    /// The dyndns2 query parameter for an IPv6 address that accompanies an IPv4 address.
    pub fn ipv6_parameter(&self) -> &str {
        self.ipv6_parameter.as_deref().unwrap_or("myipv6")
    }

    /// The seconds that a new record needs to reach all name servers; `None` if the provider cannot
    /// publish DNS-01 challenges.
    pub fn propagation_s(&self) -> Option<u32> {
        let default = match self.provider {
            None => self.server.as_ref().map(|_| 5)?,
            Some(DnsProvider::Cloudflare) => 20,
            Some(DnsProvider::DuckDns | DnsProvider::Gandi) => 60,
            Some(DnsProvider::Ovh) => 120,
        };
        Some(self.propagation_seconds.unwrap_or(default))
    }

    fn api_keys(&self) -> [(&'static str, Option<&str>); 4] {
        [
            ("token", self.token.as_deref()),
            ("application_key", self.application_key.as_deref()),
            ("application_secret", self.application_secret.as_deref()),
            ("consumer_key", self.consumer_key.as_deref()),
        ]
    }

    pub(crate) fn validation_error(&self, https: &Https) -> Option<Violation> {
        let error = self.form_error().or_else(|| self.value_error());
        let (key, message) = error.or_else(|| self.domain_error(&https.domains))?;
        Some(("dns", key, message))
    }

    /// Checks that the keys belong to exactly one of the forms of the section.
    fn form_error(&self) -> Option<(&'static str, String)> {
        const API: &[&str] = &["url", "zone", "propagation_seconds"];
        let (required, optional): (&[&str], &[&str]) = match self.provider {
            Some(DnsProvider::Ovh) => (
                &["application_key", "application_secret", "consumer_key"],
                API,
            ),
            Some(_) => (&["token"], API),
            None if self.server.is_some() => (&["server", "key"], &["zone", "propagation_seconds"]),
            None => (&["url", "user", "password"], &["ipv6_parameter"]),
        };
        let others = [
            ("server", self.server.is_some()),
            ("key", self.key.is_some()),
            ("zone", self.zone.is_some()),
            ("url", self.url.is_some()),
            ("user", self.user.is_some()),
            ("password", self.password.is_some()),
            ("ipv6_parameter", self.ipv6_parameter.is_some()),
            ("propagation_seconds", self.propagation_seconds.is_some()),
        ];
        let api_keys = self.api_keys().map(|(key, value)| (key, value.is_some()));
        let is_valid = (others.iter().chain(&api_keys))
            .all(|(key, is_set)| optional.contains(key) || required.contains(key) == *is_set);
        let message = match self.provider {
            None => "[dns] takes either `server`, `key` and optionally `zone`, or `url`, `user` and `password`, or `provider` and its credentials".into(),
            Some(_) => format!(
                "[dns] takes `{}` for this provider, and optionally `{}`",
                required.join("`, `"),
                optional.join("`, `")
            ),
        };
        (!is_valid).then_some(("", message))
    }

    fn value_error(&self) -> Option<(&'static str, String)> {
        let expected = |key, form: &str| Some((key, format!("{key}: expected {form}")));
        if self.destination().is_none() {
            return match self.server {
                Some(_) => expected("server", "HOST[:PORT]"),
                None => expected("url", "https://HOST/PATH"),
            };
        }
        if self.provider.is_some() && self.url()?.contains(['?', '#']) {
            return expected("url", "https://HOST/PATH, without a query");
        }
        if self.key.as_ref().is_some_and(|key| !is_key(key)) {
            return expected(
                "key",
                "hmac-sha256:NAME:SECRET (or sha384, sha512), with SECRET in Base64",
            );
        }
        if !is_word(self.ipv6_parameter()) {
            return expected("ipv6_parameter", "a name such as myipv6");
        }
        if self
            .propagation_seconds
            .is_some_and(|seconds| !(1..=PROPAGATION_S_MAX).contains(&seconds))
        {
            return expected("propagation_seconds", &format!("1 to {PROPAGATION_S_MAX}"));
        }
        let mut keys = self.api_keys().into_iter();
        let (key, _) = keys.find(|(_, value)| value.is_some_and(|value| !is_word(value)))?;
        expected(key, "only letters, digits and -._~")
    }

    fn domain_error(&self, domains: &[String]) -> Option<(&'static str, String)> {
        if domains.is_empty() {
            return Some((
                "",
                "[dns] needs a domain: --domain NAME, or `domains` in [https]".into(),
            ));
        }
        let zone = self.zone_name()?;
        let is_outside = |domain: &&String| {
            !format!(".{domain}")
                .to_ascii_lowercase()
                .ends_with(&format!(".{zone}"))
        };
        let outside = domains.iter().find(is_outside)?;
        Some((
            "zone",
            format!("zone {zone} does not contain the domain {outside}"),
        ))
    }
}

/// Whether a text needs no escaping in a URL or a header (RFC 3986, 2.3).
fn is_word(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
    !text.is_empty() && text.bytes().all(is_plain)
}

fn is_key(key: &str) -> bool {
    match key.split(':').collect::<Vec<_>>().as_slice() {
        ["hmac-sha256" | "hmac-sha384" | "hmac-sha512", name, secret] => {
            is_host(&name.replace('_', "-"))
                && !secret.is_empty()
                && BASE64_STANDARD.decode(secret).is_ok()
        }
        _ => false,
    }
}

/// The host and port of `https://HOST[:PORT]/PATH`.
pub(crate) fn https_destination(url: &str) -> Option<Destination> {
    let is_plain =
        url.len() <= crate::URL_BYTES_MAX && url.bytes().all(|byte| byte.is_ascii_graphic());
    destination(url.strip_prefix("https://")?.split('/').next()?, 443).filter(|_| is_plain)
}

/// The host and port of `HOST[:PORT]`.
pub(crate) fn destination(text: &str, default_port: u16) -> Option<Destination> {
    let (host, port) = match text.rsplit_once(':').filter(|_| !text.ends_with(']')) {
        Some((host, port)) => (host, port.parse().ok()?),
        None => (text, default_port),
    };
    let bracketed = host
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'));
    let is_v6 = bracketed.is_some_and(|address| matches!(address.parse(), Ok(IpAddr::V6(_))));
    Destination::parse(&format!("{host}:{port}")).filter(|_| port != 0 && (is_host(host) || is_v6))
}

#[cfg(test)]
mod tests {
    use crate::NodeConfig;

    #[test]
    fn errors_do_not_reveal_the_secret() {
        let key = "key = 'hmac-sha256:home:c2VjcmV0'";
        for (dns, expected) in [
            (format!("server = 'ns.a.org'\n{key}\nzone = 'A.org.'"), ""),
            (
                "url = 'https://b.org/nic/update'\nuser = 'u'\npassword = 'c2VjcmV0'".into(),
                "",
            ),
            (
                format!("server = 'ns.a.org'\n{key}\nzone = 'b.org'"),
                "node.toml:7: zone",
            ),
            (format!("server = '::1'\n{key}"), "node.toml:5: server"),
            (
                format!("url = 'https://b.org/'\n{key}"),
                "node.toml:4: [dns] takes",
            ),
            (
                "server = '[::1]'\nkey = 'c2VjcmV0'".into(),
                "node.toml:6: key",
            ),
            (
                "url = 'http://b.org/'\nuser = 'u'\npassword = 'p'".into(),
                "node.toml:5: url",
            ),
            (
                "provider = 'gandi'\ntoken = 'c2VjcmV0'\nzone = 'a.org'".into(),
                "",
            ),
            (
                "provider = 'gandi'\ntoken = 'c2VjcmV0 '".into(),
                "node.toml:6: token",
            ),
            (
                "provider = 'ovh'\ntoken = 'c2VjcmV0'".into(),
                "node.toml:4: [dns] takes `application_key`",
            ),
            (
                format!("provider = 'cloudflare'\ntoken = 't'\n{key}"),
                "node.toml:4: [dns] takes `token`",
            ),
            (
                format!("server = 'ns.a.org'\n{key}\npropagation_seconds = 301"),
                "node.toml:7: propagation_seconds",
            ),
        ] {
            let text = format!("[https]\nlisten = '[::]:443'\ndomains = ['x.a.org']\n[dns]\n{dns}");
            let read = NodeConfig::parse(&text);
            assert!(!format!("{read:?}").contains("c2VjcmV0"));
            let error = read
                .err()
                .map(|error| error.to_string())
                .unwrap_or_default();
            assert!(
                error.starts_with(expected) && error.is_empty() == expected.is_empty(),
                "{dns}: {error}"
            );
        }
    }
}
