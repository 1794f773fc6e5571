//! An S3 client next to a node: one signed request for each connection.

use crate::bus::stream_pair;
use crate::node::Node;
use crate::services::REGION;
use crate::world::world;
use s3_wire::headers::RequestView;
use s3_wire::sigv4::PayloadHash;
use s3_wire::sigv4::client::{Credentials, sign_request};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

/// The root key of the simulated cluster.
pub const CREDENTIALS: Credentials<'static> = Credentials {
    access_key: "TRSIMULATION00000000",
    secret_key: "simulation-simulation-simulation-0000000",
    region: REGION,
};
const HEADERS_MAX: usize = 32;

/// A request.
#[derive(Default)]
pub struct Request<'a> {
    /// The method.
    pub method: &'a str,
    /// The path and the query.
    pub target: String,
    /// Further headers, with names in lower case.
    pub headers: Vec<(String, String)>,
    /// The body.
    pub body: &'a [u8],
    /// A key with the secret of [`CREDENTIALS`] that signs in their place.
    pub access_key: Option<&'a str>,
}

/// A complete response.
pub struct Response {
    /// The status code.
    pub status: u16,
    /// The header `etag`; empty if there is none.
    pub etag: String,
    /// The header `content-length`.
    pub length: Option<usize>,
    /// The body.
    pub body: Vec<u8>,
}

impl Response {
    /// Whether it is an error that a fault explains, and that a retry can end.
    pub fn is_temporary(&self) -> bool {
        let code = self.elements("Code").concat();
        matches!(
            (self.status, code.as_str()),
            (503 | 507, _) | (409, "OperationAborted") | (403, "RequestTimeTooSkewed")
        )
    }

    /// The contents of all XML elements with this name.
    pub fn elements(&self, name: &str) -> Vec<String> {
        let (text, open) = (String::from_utf8_lossy(&self.body), format!("<{name}>"));
        let elements = text
            .split(&open)
            .skip(1)
            .filter_map(|rest| rest.split_once("</"));
        elements.map(|(contents, _)| contents.into()).collect()
    }
}

/// Why there is no complete response.
#[derive(Debug, PartialEq, Eq)]
pub enum Failure {
    /// The node's s3-frontend is not running, so the request had no effect.
    Refused,
    /// The connection ended, or the client gave up. The request may take effect.
    Lost,
}

/// Sends a request to a node, and closes the connection after `patience` at the latest.
pub async fn send(
    node: &'static Node,
    request: &Request<'_>,
    patience: Duration,
) -> Result<Response, Failure> {
    let frontend = node.process("s3-frontend").ok_or(Failure::Refused)?;
    let listener = node.s3_listener.borrow().clone().ok_or(Failure::Refused)?;
    let (ours, theirs) = stream_pair();
    listener.send(theirs.into()).map_err(|_| Failure::Refused)?;
    let mut socket = UnixStream::from_std(ours).expect("registering a socket");
    let (head, mut received) = (signed_head(node, request), Vec::with_capacity(4_096));
    let exchange = async {
        // The server may respond and close before it has read the body.
        let _ = socket
            .write_all(&[head.as_bytes(), request.body].concat())
            .await;
        let _ = socket.read_to_end(&mut received).await;
    };
    tokio::select! {
        biased;
        () = exchange => {}
        () = frontend.wait_for_death() => {}
        () = tokio::time::sleep(patience) => {}
    }
    parse(&received, request.method == "HEAD").ok_or(Failure::Lost)
}

fn signed_head(node: &'static Node, request: &Request<'_>) -> String {
    let Request {
        method,
        target,
        body,
        ..
    } = request;
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let mut headers = request.headers.clone();
    headers.push(("host".into(), "localhost".into()));
    let view = RequestView {
        method,
        path,
        query,
        headers: &headers,
    };
    // With the node's clock, so that requests are accepted after it has jumped.
    let now_s = world().enter(node, "client", runtime::unix_ms) / 1_000;
    let credentials = Credentials {
        access_key: request.access_key.unwrap_or(CREDENTIALS.access_key),
        ..CREDENTIALS
    };
    let signature =
        sign_request(&credentials, &view, PayloadHash::Unsigned, now_s).expect("a valid target");
    headers.extend(signature.headers.map(|(name, value)| (name.into(), value)));
    let headers = String::from_iter(
        headers
            .iter()
            .map(|(name, value)| format!("{name}: {value}\r\n")),
    );
    let length = body.len();
    format!(
        "{method} {target} HTTP/1.1\r\n{headers}content-length: {length}\r\nconnection: close\r\n\r\n"
    )
}

fn parse(bytes: &[u8], is_head: bool) -> Option<Response> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Response::new(&mut headers);
    let httparse::Status::Complete(head_bytes) = head.parse(bytes).expect("valid HTTP") else {
        return None;
    };
    let (status, body) = (head.code?, &bytes[head_bytes..]);
    if status < 200 {
        return parse(body, is_head);
    }
    let header = |name: &str| {
        let header = head
            .headers
            .iter()
            .find(|header| header.name.eq_ignore_ascii_case(name))?;
        Some(String::from_utf8_lossy(header.value).into_owned())
    };
    assert_eq!(
        header("transfer-encoding"),
        None,
        "this client reads no chunks"
    );
    let length = header("content-length").and_then(|length| length.parse().ok());
    let etag = header("etag").unwrap_or_default();
    let is_complete = is_head || length.unwrap_or(0) == body.len();
    is_complete.then(|| Response {
        status,
        etag,
        length,
        body: body.to_vec(),
    })
}
