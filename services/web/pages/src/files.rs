//! The files of the web console, and their security headers.

use crate::{site, with_body};
use http::header::{CACHE_CONTROL, HOST};
use http::uri::Authority;
use http::{HeaderMap, StatusCode};
use object_http::response::{self, Response};
use std::net::SocketAddr;

const PAGE: &str = include_str!("../site/index.html");

/// The file at `path`. `s3` is the [`origin`] of S3.
pub(crate) fn file(path: &str, headers: &HeaderMap, s3: &str) -> Response {
    match path {
        "/" => with_body(StatusCode::OK, "text/html", PAGE.replace("{S3}", s3)),
        _ => site::respond(path, headers),
    }
}

/// The origin at which the client reaches `listener`. It contains no character that is special in
/// HTML or in a Content-Security-Policy.
pub(crate) fn origin(scheme: &str, listener: SocketAddr, headers: &HeaderMap) -> String {
    let authority = headers
        .get(HOST)
        .and_then(|host| Authority::try_from(host.as_bytes()).ok());
    let is_plain = |host: &&str| {
        host.bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b".-:[]".contains(&byte))
    };
    match authority.as_ref().map(Authority::host).filter(is_plain) {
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
    let policy = format!(
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self' {s3}; \
         img-src 'self' data: {s3}; media-src {s3}; frame-src {s3}; base-uri 'none'; form-action 'none'; \
         frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"
    );
    response::set(response, "content-security-policy", &policy);
    response::set(response, "cross-origin-opener-policy", "same-origin");
    response::set(response, "x-content-type-options", "nosniff");
    if !response.headers().contains_key(CACHE_CONTROL) {
        response::set(response, "cache-control", "no-store");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn host_header_cannot_inject_html_or_csp(host in "[a:\\[\\];'\"<*& ,@]{0,6}") {
            let headers = HeaderMap::from_iter([(HOST, host.parse().unwrap())]);
            let origin = origin("http", "[::]:3900".parse().unwrap(), &headers);
            assert!(origin.ends_with(":3900") && !origin.contains([';', '\'', '"', '<', '*', '&', ' ', ',']));
        }
    }
}
