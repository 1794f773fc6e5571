//! `[dns]`: the DNS provider where the node maintains the records of its domains.

use crate::{Https, Violation, is_host};
use base64::prelude::{BASE64_STANDARD, Engine};
use manifests::Destination;
use serde::Deserialize;
use std::fmt;
use std::net::IpAddr;

/// Either `server` and `key` (RFC 2136), or `url`, `user` and `password` (dyndns2).
#[derive(Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Dns {
    /// `HOST[:PORT]` of the primary name server.
    pub server: Option<String>,
    /// The zone that contains the domains; `None`: each domain is a zone.
    pub zone: Option<String>,
    /// `ALGORITHM:NAME:SECRET`, as `nsupdate -y` takes it.
    key: Option<String>,
    /// `https://HOST[:PORT]/PATH`.
    pub url: Option<String>,
    user: Option<String>,
    password: Option<String>,
    ipv6_parameter: Option<String>,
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
        match (&self.server, &self.url) {
            (Some(server), _) => destination(server, 53),
            (_, url) => https_destination(url.as_ref()?),
        }
    }

    /// The key, or `USER:PASSWORD`.
    pub fn login(&self) -> Option<String> {
        let basic = self.user.as_ref().zip(self.password.as_ref());
        let basic = basic.map(|(user, password)| format!("{user}:{password}"));
        self.key.clone().or(basic)
    }

    /// The dyndns2 query parameter for an IPv6 address that accompanies an IPv4 address.
    pub fn ipv6_parameter(&self) -> &str {
        self.ipv6_parameter.as_deref().unwrap_or("myipv6")
    }

    pub(crate) fn validation_error(&self, https: &Https) -> Option<Violation> {
        let violation = |key, message: &str| Some(("dns", key, message.to_owned()));
        let given = [
            &self.server,
            &self.key,
            &self.zone,
            &self.url,
            &self.user,
            &self.password,
            &self.ipv6_parameter,
        ];
        let (address, form) = match given.map(Option::is_some) {
            [true, true, _, false, false, false, false] => {
                ("server", "server: expected HOST[:PORT]")
            }
            [false, false, false, true, true, true, _] => {
                ("url", "url: expected https://HOST/PATH")
            }
            _ => {
                return violation(
                    "",
                    "[dns] takes either `server`, `key` and optionally `zone`, or `url`, `user` and `password`",
                );
            }
        };
        if self.destination().is_none() {
            return violation(address, form);
        }
        if self.key.as_ref().is_some_and(|key| !is_key(key)) {
            return violation(
                "key",
                "key: expected hmac-sha256:NAME:SECRET (or sha384, sha512), with SECRET in Base64",
            );
        }
        if !is_host(&self.ipv6_parameter().replace('_', "-")) {
            return violation(
                "ipv6_parameter",
                "ipv6_parameter: expected a name such as myipv6",
            );
        }
        if https.domains.is_empty() {
            return violation(
                "",
                "[dns] needs a domain: --domain NAME, or `domains` in [https]",
            );
        }
        let zone = format!(".{}", self.zone.as_ref()?.trim_end_matches('.')).to_ascii_lowercase();
        let is_outside =
            |domain: &&String| !format!(".{domain}").to_ascii_lowercase().ends_with(&zone);
        let outside = https.domains.iter().find(is_outside)?;
        violation(
            "zone",
            &format!("zone does not contain the domain {outside}"),
        )
    }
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
fn destination(text: &str, default_port: u16) -> Option<Destination> {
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
