//! The files of the web console, and their security headers.

use crate::{Settings, site, with_body};
use http::header::{CACHE_CONTROL, HOST};
use http::uri::Authority;
use http::{HeaderMap, StatusCode};
use object_http::response::{self, Response};
use std::net::SocketAddr;

/// The longest host name with a port.
const AUTHORITY_BYTES_MAX: usize = 260;
const PAGE: &str = include_str!("../site/index.html");

/// The file at `path`. `s3` is the [origin of S3](s3_origin).
pub(crate) fn file(path: &str, headers: &HeaderMap, s3: &str) -> Response {
    match path {
        "/" => with_body(StatusCode::OK, "text/html", PAGE.replace("{S3}", s3)),
        // The page of a share link. Its script sends the token to S3.
        _ if path.starts_with("/s/") => {
            let page = PAGE.replace("/app.js", "/visitor.js").replace("{S3}", s3);
            let mut response = with_body(StatusCode::OK, "text/html", page);
            response::set(&mut response, "referrer-policy", "strict-origin");
            response::set(&mut response, "x-robots-tag", "noindex");
            response
        }
        _ => site::respond(path, headers),
    }
}

/// The `Host` header, if it has no character that is special in HTML or in a
/// Content-Security-Policy.
fn authority(headers: &HeaderMap) -> Option<Authority> {
    let host = headers.get(HOST)?.as_bytes();
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b".-:[]".contains(byte);
    let is_valid = host.len() <= AUTHORITY_BYTES_MAX && host.iter().all(is_plain);
    Authority::try_from(host).ok().filter(|_| is_valid)
}

/// The origin at which the client reaches the console.
pub(crate) fn own_origin(scheme: &str, headers: &HeaderMap) -> Option<String> {
    Some(format!("{scheme}://{}", authority(headers)?))
}

/// [`Settings::public_url`], if the client uses it.
pub(crate) fn public_origin<'a>(settings: &'a Settings, headers: &HeaderMap) -> Option<&'a str> {
    let (url, own) = (
        settings.public_url.as_deref()?,
        own_origin("https", headers)?,
    );
    url.eq_ignore_ascii_case(own.trim_end_matches(":443"))
        .then_some(url)
}

/// The origin at which the client reaches S3. `uses_tls` refers to this node's own https.
pub(crate) fn s3_origin(settings: &Settings, uses_tls: bool, headers: &HeaderMap) -> String {
    if let Some(url) = &settings.s3_url {
        return url.clone();
    }
    // This keeps the URL's port, which a router may forward to another one.
    if let Some((_, domain)) = public_origin(settings, headers).and_then(|url| url.split_once('.'))
    {
        return format!("https://s3.{domain}");
    }
    let Some(https) = settings.https.filter(|_| uses_tls) else {
        return origin("http", settings.s3, headers);
    };
    let host = authority(headers).map(|one| format!(".{}", one.host()).to_ascii_lowercase());
    let is_in = |domain: &String| {
        host.as_ref()
            .is_some_and(|host| host.ends_with(&format!(".{domain}")))
    };
    match &settings.s3_host {
        // On the https port, the console's host name would be a web site.
        Some(s3) if settings.domains.iter().any(is_in) => format!("https://{s3}:{}", https.port()),
        _ => origin("https", https, headers),
    }
}

/// The origin at which the client reaches `listener`.
fn origin(scheme: &str, listener: SocketAddr, headers: &HeaderMap) -> String {
    match authority(headers).as_ref().map(Authority::host) {
        // With TLS, use the host name for which the browser has accepted the certificate.
        Some(host) if listener.ip().is_unspecified() || scheme == "https" => {
            format!("{scheme}://{host}:{}", listener.port())
        }
        _ => format!("{scheme}://{listener}"),
    }
}

/// Sets a Content-Security-Policy that allows only the console's own files and S3. Requiring
/// Trusted Types without a policy blocks all DOM injection sinks.
pub(crate) fn set_security_headers(response: &mut Response, s3: &str) {
    // A policy cannot name an IPv6 address, so it allows all hosts on that port.
    let s3 = match (s3.split_once('['), s3.split_once(']')) {
        (Some((scheme, _)), Some((_, port))) => &format!("{scheme}*{port}"),
        _ => s3,
    };
    let policy = format!(
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self' {s3}; \
         img-src 'self' data: {s3}; media-src {s3}; frame-src {s3}; base-uri 'none'; form-action 'none'; \
         frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"
    );
    response::set(response, "content-security-policy", &policy);
    response::set(response, "cross-origin-opener-policy", "same-origin");
    // Members' sites on sibling subdomains must not share a process with the console.
    response::set(response, "origin-agent-cluster", "?1");
    response::set(response, "cross-origin-resource-policy", "same-origin");
    response::set(response, "x-content-type-options", "nosniff");
    if !response.headers().contains_key(CACHE_CONTROL) {
        response::set(response, "cache-control", "no-store");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_in_a_domain_gets_the_host_name_of_s3() {
        let settings = serde_json::json!({
            "s3": "[::]:3900", "https": "[::]:443", "domains": ["a.org"], "s3_host": "s3.a.org",
            "is_issuer": true, "sends_mail": false,
            "trusted_proxies": [], "node": "attic", "public_url": "https://console.a.org",
        });
        let settings: Settings = serde_json::from_value(settings).unwrap();
        for (host, uses_tls, expected) in [
            ("a.org:3909", true, "https://s3.a.org:443"),
            ("Attic.A.org:3909", true, "https://s3.a.org:443"),
            ("Console.a.org:443", true, "https://s3.a.org"),
            ("nota.org:3909", true, "https://nota.org:443"),
            ("[2001:db8::1]:3909", true, "https://[2001:db8::1]:443"),
            ("a.org:3909", false, "http://a.org:3900"),
        ] {
            let headers = HeaderMap::from_iter([(HOST, host.parse().unwrap())]);
            assert_eq!(s3_origin(&settings, uses_tls, &headers), expected);
        }
    }

    proptest::proptest! {
        #[test]
        fn host_header_cannot_inject_html_or_csp(host in "[a:\\[\\];'\"<*& ,@]{0,6}") {
            let headers = HeaderMap::from_iter([(HOST, host.parse().unwrap())]);
            let origin = origin("http", "[::]:3900".parse().unwrap(), &headers);
            assert!(origin.ends_with(":3900") && !origin.contains([';', '\'', '"', '<', '*', '&', ' ', ',']));
        }
    }
}
