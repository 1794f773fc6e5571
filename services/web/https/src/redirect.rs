//! Port 80: redirects browsers to https, and responds to ACME HTTP challenges.

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HOST, HeaderValue, LOCATION};
use http::uri::Authority;
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use protocol::certificates::{Certificates, CertificatesAnswer, CertificatesCall};
use runtime::Link;
use std::rc::Rc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The path prefix before the token in an HTTP challenge (RFC 8555, 8.3).
const CHALLENGE: &str = "/.well-known/acme-challenge/";
/// The time limit of a connection. Each carries one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const HEAD_BYTES_MAX: usize = 16 * 1024;
const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;

/// The ports of this node's listeners.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Listeners {
    pub(crate) http: u16,
    pub(crate) https: u16,
}

/// Serves one request.
pub(crate) async fn serve(tcp: TcpStream, ports: Listeners, certificates: Rc<Link<Certificates>>) {
    let service = service_fn(|request: Request<Incoming>| {
        let certificates = certificates.clone();
        async move { Ok::<_, !>(respond(&request, ports, &certificates).await) }
    });
    let served = http1::Builder::new()
        .keep_alive(false)
        .writev(false)
        .header_read_timeout(None)
        .max_buf_size(HEAD_BYTES_MAX)
        .serve_connection(TokioIo::new(tcp), service);
    // Ignore errors: the client disconnected, sent invalid HTTP, or timed out.
    let _ = timeout(REQUEST_TIMEOUT, served).await;
}

async fn respond(
    request: &Request<Incoming>,
    ports: Listeners,
    certificates: &Link<Certificates>,
) -> Response<Full<Bytes>> {
    if let Some(token) = request.uri().path().strip_prefix(CHALLENGE) {
        let call = CertificatesCall::AnswerChallenge {
            token: token.to_owned(),
        };
        return match certificates.repeat(&call).await {
            Ok((Ok(CertificatesAnswer::Text(answer)), _)) => text(StatusCode::OK, answer),
            _ => text(StatusCode::NOT_FOUND, "No such token.\n".into()),
        };
    }
    match location(request, ports) {
        Some(location) => {
            // 308 preserves the method, but older clients do not support it.
            let status = match *request.method() {
                Method::GET | Method::HEAD => StatusCode::MOVED_PERMANENTLY,
                _ => StatusCode::PERMANENT_REDIRECT,
            };
            let mut response = text(status, "Use https.\n".into());
            response.headers_mut().insert(LOCATION, location);
            response
        }
        None => text(StatusCode::BAD_REQUEST, "Use https.\n".into()),
    }
}

/// The same URL with https. `None` if the request names no host.
///
/// If the `Host` port differs from ours, the client came through router or container port
/// forwarding, which is assumed to cover the default HTTPS port too.
fn location<B>(request: &Request<B>, ports: Listeners) -> Option<HeaderValue> {
    let host = request.headers().get(HOST)?.to_str().ok()?;
    let host: Authority = host.parse().ok()?;
    let is_direct = host.port_u16().unwrap_or(HTTP_PORT) == ports.http;
    let host = host.host();
    let path = request.uri().path_and_query();
    let path = path.map_or("/", |path| path.as_str());
    let port = match ports.https {
        port if is_direct && port != HTTPS_PORT => format!(":{port}"),
        _ => String::new(),
    };
    // The path may be UTF-8, which `from_str` refuses.
    HeaderValue::from_bytes(format!("https://{host}{port}{path}").as_bytes()).ok()
}

fn text(status: StatusCode, body: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() = status;
    let plain = HeaderValue::from_static("text/plain");
    response.headers_mut().insert(CONTENT_TYPE, plain);
    response
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;

    #[test]
    fn a_redirect_keeps_host_path_and_query() {
        let check = |host: &str, path: &str, (http, https), expected: Option<&str>| {
            let request = Request::get(path).header(HOST, host).body(()).unwrap();
            let found = location(&request, Listeners { http, https });
            let found = found.as_ref().map(HeaderValue::as_bytes);
            assert_eq!(found, expected.map(str::as_bytes));
        };
        let usual = (80, 443);
        check("a.org", "/x?y=1", usual, Some("https://a.org/x?y=1"));
        check("a.org", "/été", usual, Some("https://a.org/été"));
        check("a.org:80", "/", usual, Some("https://a.org/"));
        check(
            "[2001:db8::1]:80",
            "/",
            usual,
            Some("https://[2001:db8::1]/"),
        );
        check("a.org/evil", "/", usual, None);
        check("", "/", usual, None);
        let others = (8080, 8443);
        check("a.org:8080", "/", others, Some("https://a.org:8443/"));
        check("a.org", "/", others, Some("https://a.org/"));
        check("a.org", "/", (80, 8443), Some("https://a.org:8443/"));
    }
}
