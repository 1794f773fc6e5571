//! The origin of a protected site, and where a request to it comes from.

use crate::request::WebRequest;
use http::header::{ACCEPT, ORIGIN, UPGRADE};
use http::request::Parts;
use http::{HeaderMap, Method};
use object_http::hop_by_hop::elements;
use s3_wire::hosts::is_public;
use s3_wire::names::{is_below, split_host};

const HTTPS_PORT: u16 = 443;

/// `None` unless the request's host and port are an https address of the site. Routing accepts
/// more spellings, but the origin receives login codes.
pub(super) fn of(request: &WebRequest<'_>, ports: &[u16]) -> Option<String> {
    let host = request.as_website_request().host.to_ascii_lowercase();
    let (name, port) = match host.split_once(':') {
        Some((name, port)) => (name, port.parse().ok()?),
        None => (host.as_str(), HTTPS_PORT),
    };
    let is_known = match split_host(name, &request.worker.hosts) {
        // For a remote visitor, that name means their own computer.
        Some(_) => !is_below(name, "localhost") || request.client.address.is_loopback(),
        // This excludes the preview `ID--example.org`, which is somebody else's domain.
        None => name == request.bucket && is_public(name),
    };
    let uses_tls = request.client.uses_tls == Some(true);
    (is_known && !name.ends_with('.') && ports.contains(&port) && uses_tls).then(|| match port {
        HTTPS_PORT => format!("https://{name}"),
        _ => format!("https://{name}:{port}"),
    })
}

/// False if a browser reports that another origin has caused the request.
pub(super) fn is_same(headers: &HeaderMap, origin: &str) -> bool {
    // First, because a site's own forms send `Origin: null` under some referrer policies.
    match headers.get("sec-fetch-site") {
        Some(site) => site == "same-origin" || site == "none",
        None => headers.get_all(ORIGIN).iter().all(|sent| sent == origin),
    }
}

/// Whether a browser loads a page into a tab, and so can show the login page instead.
pub(super) fn is_navigation(head: &Parts) -> bool {
    let headers = &head.headers;
    let is_page = match headers.get("sec-fetch-mode") {
        Some(mode) => mode == "navigate",
        None => {
            !headers.contains_key(ORIGIN)
                && elements(headers, &ACCEPT).any(|kind| kind.starts_with("text/html"))
        }
    };
    // A navigation through a service worker has the destination `empty`.
    let destination = headers.get("sec-fetch-dest");
    let is_top_level = destination.is_none_or(|one| one == "document" || one == "empty");
    head.method == Method::GET && is_page && is_top_level && !headers.contains_key(UPGRADE)
}
