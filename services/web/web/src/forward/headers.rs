//! Every change that the proxy makes to the head of a request or a response. No I/O.

use http::header::{
    CONTENT_LENGTH, EXPECT, FORWARDED, HeaderValue, PROXY_AUTHORIZATION, TE, TRANSFER_ENCODING,
};
use http::{HeaderMap, StatusCode, Uri, Version, request, response};
use object_http::client::Client;
use object_http::hop_by_hop::{self, elements};
use protocol::functions::TRIGGER;

/// Programs trust these headers, so only the node sets them.
const TRUSTED: [&str; 6] = [
    "host",
    "x-forwarded-host",
    "x-forwarded-for",
    "x-real-ip",
    "x-forwarded-proto",
    TRIGGER,
];

/// The request head as the program receives it. `None` if the body has a transfer coding that
/// cannot be passed on.
pub(crate) fn request_head(
    received: &request::Parts,
    uri: &Uri,
    host: &str,
    client: Client,
) -> Option<request::Parts> {
    if !has_only_coding(&received.headers, "chunked") {
        return None;
    }
    let mut head = received.clone();
    let target = uri.path_and_query().cloned();
    head.uri = target.map(Uri::from).unwrap_or_default();
    remove_untrusted(&mut head.headers);
    head.headers.remove(EXPECT); // The node answers it.
    if elements(&received.headers, &TE).any(|coding| coding.eq_ignore_ascii_case("trailers")) {
        head.headers
            .insert(TE, HeaderValue::from_static("trailers"));
    }
    let address = client.address.to_string();
    let values: [&str; TRUSTED.len()] = [host, host, &address, &address, client.scheme(), "web"];
    for (name, value) in TRUSTED.into_iter().zip(values) {
        head.headers
            .insert(name, value.parse().unwrap_or(HeaderValue::from_static("")));
    }
    Some(head)
}

/// Removes the headers or trailers that a visitor may not send to a program.
pub(super) fn remove_untrusted(headers: &mut HeaderMap) {
    hop_by_hop::remove(headers);
    headers.remove(FORWARDED);
    headers.remove(PROXY_AUTHORIZATION); // meant for a proxy on the visitor's side
    crate::login::cookies::remove_from_request(headers);
    remove_all_spellings(headers, &TRUSTED);
}

/// Removes the headers that a program could take for one of `names`.
pub(crate) fn remove_all_spellings(headers: &mut HeaderMap, names: &[&str]) {
    let forged = Vec::from_iter(
        headers
            .keys()
            .filter(|name| is_among(name.as_str(), names))
            .cloned(),
    );
    for name in forged {
        headers.remove(name);
    }
}

/// Ignores the kind of punctuation, because CGI, PHP and WSGI read `X_Real_IP` as `X-Real-IP`.
fn is_among(name: &str, names: &[&str]) -> bool {
    let words = || name.split(|char: char| !char.is_ascii_alphanumeric());
    names
        .iter()
        .any(|one| one.len() == name.len() && one.split('-').eq(words()))
}

/// The response head as the visitor receives it. `None` if the body has a transfer coding that
/// cannot be passed on.
pub(super) fn response_head(mut head: response::Parts) -> Option<response::Parts> {
    let headers = &mut head.headers;
    if !has_only_coding(headers, "chunked") && !has_only_coding(headers, "identity") {
        return None;
    }
    hop_by_hop::remove(headers);
    // If there is a body, the parser has checked that repeated lengths are equal.
    let length = elements(headers, &CONTENT_LENGTH).next();
    match length.and_then(|length| length.parse::<u64>().ok()) {
        Some(length) if head.status != StatusCode::NO_CONTENT => {
            headers.insert(CONTENT_LENGTH, length.into())
        }
        _ => headers.remove(CONTENT_LENGTH),
    };
    head.version = Version::HTTP_11;
    Some(head)
}

/// Whether `Transfer-Encoding` is absent or is exactly `coding`.
fn has_only_coding(headers: &HeaderMap, coding: &str) -> bool {
    let mut codings = elements(headers, &TRANSFER_ENCODING);
    codings
        .next()
        .is_none_or(|first| first.eq_ignore_ascii_case(coding))
        && codings.next().is_none()
}
