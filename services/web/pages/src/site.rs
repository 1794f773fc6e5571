//! The scripts, style sheets and images of the folder `site`, which `build.rs` has compressed.

use crate::{TEXT, with_body};
use flate2::bufread::GzDecoder;
use http::header::{ACCEPT_ENCODING, IF_NONE_MATCH};
use http::{HeaderMap, HeaderName, StatusCode};
use object_http::response::{self, Response};
use std::io::Read;
use stored_sites::Encoding;

struct File {
    path: &'static str,
    content_type: &'static str,
    /// Weak, because it is the same with and without compression.
    etag: &'static str,
    gzip: &'static [u8],
}

const FILES: &[File] = include!(concat!(env!("OUT_DIR"), "/site.rs"));

/// The response to a request for `path`. Browsers revalidate each file, so they see an upgrade at
/// the next reload.
pub(crate) fn respond(path: &str, headers: &HeaderMap) -> Response {
    let Some(file) = FILES.iter().find(|file| file.path == path) else {
        return with_body(StatusCode::NOT_FOUND, TEXT, "no such page\n");
    };
    let header = |name: HeaderName| {
        let value = headers.get(name).and_then(|value| value.to_str().ok());
        value.unwrap_or_default()
    };
    let encoding = Encoding::choose(header(ACCEPT_ENCODING), [Encoding::Gzip].into_iter());
    let mut response = if header(IF_NONE_MATCH).contains(file.etag) {
        response::empty(StatusCode::NOT_MODIFIED)
    } else if let Some(encoding) = encoding {
        let mut response = with_body(StatusCode::OK, file.content_type, file.gzip);
        response::set(&mut response, "content-encoding", encoding.name());
        response
    } else {
        let mut content = Vec::new();
        if let Err(error) = GzDecoder::new(file.gzip).read_to_end(&mut content) {
            return with_body(StatusCode::INTERNAL_SERVER_ERROR, TEXT, error.to_string());
        }
        with_body(StatusCode::OK, file.content_type, content)
    };
    response::set(&mut response, "etag", file.etag);
    response::set(&mut response, "cache-control", "no-cache");
    response::set(&mut response, "vary", "accept-encoding");
    response
}
