//! The URLs under which a proxy publishes the console, S3 and web sites.

use crate::encoding::written_as;
use crate::is_host;
use serde::{Deserialize, Serialize};
use std::net::Ipv6Addr;

/// `SCHEME://HOST[:PORT]` in the form of a browser's `Origin` header: in lower case, and without a
/// default port. It has no character that is special in HTML or in a Content-Security-Policy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct PublicUrl(String);
written_as!(String, PublicUrl);

/// A [`PublicUrl`] whose host begins with `*.`, which stands for the name of a site.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct SiteUrl(String);
written_as!(String, SiteUrl);

impl PublicUrl {
    /// The URL.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The host and the port.
    pub fn host_and_port(&self) -> Option<(&str, u16)> {
        split(&self.0).map(|(_, host, port)| (host, port))
    }
}

impl SiteUrl {
    /// The port, also if it is the default of the scheme.
    pub fn port(&self) -> Option<u16> {
        Some(split(&self.0)?.2)
    }

    /// The domain below which the sites are.
    pub fn domain(&self) -> Option<&str> {
        split(&self.0)?.1.strip_prefix("*.")
    }

    /// The pattern.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

fn default_port(scheme: &str) -> Option<u16> {
    match scheme {
        "http" => Some(80),
        "https" => Some(443),
        _ => None,
    }
}

/// The scheme, the host and the port.
fn split(url: &str) -> Option<(&str, &str, u16)> {
    let (scheme, authority) = url.split_once("://")?;
    let default = default_port(scheme)?;
    match authority.rsplit_once(':') {
        Some((host, port)) if !authority.ends_with(']') => Some((scheme, host, port.parse().ok()?)),
        _ => Some((scheme, authority, default)),
    }
}

fn normalize(text: &str) -> Option<String> {
    let text = text.trim_suffix('/').to_ascii_lowercase();
    let (scheme, host, port) = split(&text)?;
    let host = match host.strip_prefix('[') {
        Some(rest) => format!("[{}]", rest.strip_suffix(']')?.parse::<Ipv6Addr>().ok()?),
        None => is_host(host).then(|| host.to_owned())?,
    };
    match port {
        0 => None,
        _ if default_port(scheme) == Some(port) => Some(format!("{scheme}://{host}")),
        _ => Some(format!("{scheme}://{host}:{port}")),
    }
}

impl TryFrom<String> for PublicUrl {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        normalize(&text).map(Self).ok_or_else(|| {
            format!("{text:?}: expected a URL without a path, such as https://s3.example.org")
        })
    }
}

impl TryFrom<String> for SiteUrl {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let parts = text.split_once("://*.");
        let parts = parts.filter(|(_, domain)| !domain.starts_with('['));
        let url = parts.and_then(|(scheme, domain)| normalize(&format!("{scheme}://{domain}")));
        let url = url.map(|url| Self(url.replacen("://", "://*.", 1)));
        url.ok_or_else(|| format!("{text:?}: expected a URL such as https://*.example.org"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_has_the_form_of_an_origin() {
        for (text, expected) in [
            (
                "HTTPS://S3.Example.org:443/",
                Some("https://s3.example.org"),
            ),
            ("http://attic.lan:443", Some("http://attic.lan:443")),
            ("https://[2001:DB8:0::1]", Some("https://[2001:db8::1]")),
            ("https://[::1]:8443", Some("https://[::1]:8443")),
            ("https://example.org/console", None),
            ("https://user@example.org", None),
            ("https://example.org:0", None),
            ("https://a; script-src *", None),
            ("example.org", None),
        ] {
            assert_eq!(normalize(text).as_deref(), expected, "{text}");
        }
    }

    proptest::proptest! {
        #[test]
        fn accepted_url_is_plain_and_stable(text in "https?://[\\[a-cA1:./*\"; \\]-]{0,12}") {
            if let Some(url) = normalize(&text) {
                assert!(!url.contains(['"', ';', ' ', '*']));
                assert_eq!(normalize(&url), Some(url));
            }
        }
    }
}
