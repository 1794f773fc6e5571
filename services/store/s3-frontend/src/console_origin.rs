//! CORS for this node's web console. Its pages may send any request to any bucket, regardless of
//! the bucket's own rules. That grants no access: a request still needs its signature.

use http::header::{self, HeaderMap, HeaderValue};
use http::request::Parts;
use http::uri::{Authority, Uri};
use std::net::{IpAddr, SocketAddr};

/// Where browsers load the web console from.
#[derive(serde::Serialize, serde::Deserialize)]
pub struct ConsoleOrigins {
    /// The address of its own listener.
    pub listen: Option<SocketAddr>,
    /// Its public origin.
    pub url: Option<String>,
    /// The node's domains. The console answers to all their host names.
    pub domains: Vec<String>,
}

impl ConsoleOrigins {
    /// Whether a proxy has sent a request for the console's origin here. An object that is served
    /// there could use the logins that browsers have stored.
    pub(crate) fn is_host_of(&self, head: &Parts) -> bool {
        let Some((_, own)) = self.url.as_ref().and_then(|url| url.split_once("://")) else {
            return false;
        };
        let host = head.headers.get(header::HOST);
        host.is_some_and(|host| host.as_bytes().eq_ignore_ascii_case(own.as_bytes()))
    }

    fn includes(&self, origin: &HeaderValue, page: &Uri, own_host: &str) -> bool {
        let host = page.host().unwrap_or_default();
        let is_in = |domain: &String| host == domain || s3_wire::names::is_below(host, domain);
        let own_host = if self.domains.iter().any(is_in) {
            host
        } else {
            own_host
        };
        self.url.as_ref().is_some_and(|url| origin == url)
            || self
                .listen
                .is_some_and(|listen| is_console(page, own_host, listen))
    }
}

/// The response headers, if the request comes from a page of the web console.
pub(crate) fn headers(head: &Parts, console: &ConsoleOrigins) -> Option<HeaderMap> {
    let origin = head.headers.get(header::ORIGIN)?;
    let page = Uri::try_from(origin.as_bytes()).ok()?;
    let own = Authority::try_from(head.headers.get(header::HOST)?.as_bytes()).ok()?;
    if !console.includes(origin, &page, own.host()) {
        return None;
    }
    let fixed = [
        (
            header::ACCESS_CONTROL_ALLOW_METHODS,
            "GET, HEAD, PUT, POST, DELETE",
        ),
        (header::ACCESS_CONTROL_ALLOW_HEADERS, "authorization, *"),
        (header::ACCESS_CONTROL_EXPOSE_HEADERS, "*"),
        (header::ACCESS_CONTROL_MAX_AGE, "600"),
        (header::VARY, "Origin"),
    ];
    let fixed = fixed.map(|(name, value)| (name, HeaderValue::from_static(value)));
    let mut headers = HeaderMap::from_iter(fixed);
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
    Some(headers)
}

/// Whether the origin has the web console's port and one of this node's hosts.
fn is_console(page: &Uri, own_host: &str, console: SocketAddr) -> bool {
    let is_https = page.scheme_str() == Some("https");
    let default_port = if is_https { 443 } else { 80 };
    let host = page.host().unwrap_or_default();
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    let is_own = address.is_ok_and(|ip| ip.is_loopback() || ip == console.ip());
    page.port_u16().unwrap_or(default_port) == console.port()
        && (is_own || host == own_host || host == "localhost")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn console_is_also_at_its_url_and_in_the_domains() {
        let console = ConsoleOrigins {
            listen: "[::]:3909".parse().ok(),
            url: Some("https://console.b.org".into()),
            domains: vec!["a.org".into()],
        };
        for (origin, expected) in [
            ("https://console.b.org", true),
            ("https://a.org:3909", true),
            ("https://attic.a.org:3909", true),
            ("https://blog.a.org", false),
            ("https://nota.org:3909", false),
            ("http://console.b.org", false),
        ] {
            let (header, page) = (HeaderValue::from_static(origin), Uri::from_static(origin));
            assert_eq!(
                console.includes(&header, &page, "s3.a.org"),
                expected,
                "{origin}"
            );
        }
    }

    #[test]
    fn console_origin_needs_this_host_and_its_port() {
        let check = |page: &str| {
            is_console(
                &page.parse().unwrap(),
                "nas.lan",
                "[::]:3909".parse().unwrap(),
            )
        };
        for page in [
            "https://nas.lan:3909",
            "http://localhost:3909",
            "http://[::1]:3909",
        ] {
            assert!(check(page), "{page}");
        }
        for page in [
            "https://nas.lan",
            "http://example.org:3909",
            "http://site.localhost:3909",
            "null",
        ] {
            assert!(!check(page), "{page}");
        }
    }
}
