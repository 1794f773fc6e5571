//! Proxies one request to a program, and its response back.
//!
//! The program gets a separate connection, because the visitor's may be encrypted or reused for
//! another site.

use crate::sites::Site;
use http::header::{CONNECTION, CONTENT_LENGTH, HeaderValue, TRANSFER_ENCODING};
use http::request::Parts;
use http::{HeaderMap, Request, StatusCode, Uri, Version};
use http_body_util::{BodyExt, Either, Empty};
use hyper::body::{Body, Bytes, Incoming};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use object_http::client::Client;
use object_http::limits::BUFFER_BYTES_MAX;
use object_http::response::{self, Chunk, Response, ResponseBody};
use protocol::functions::TRIGGER;
use rustix::net::{Shutdown, shutdown};
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Instant;
use tokio::net::UnixStream;
use tokio::sync::{mpsc, oneshot};

/// Hop-by-hop headers (RFC 9110, 7.6.1).
const HOP_BY_HOP: [&str; 7] = [
    "connection",
    "keep-alive",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

/// The connection to a program.
pub(crate) struct Connection {
    /// Any stream socket.
    pub(crate) stream: UnixStream,
    lifetime: Lifetime,
}

/// How long a connection to a program may last.
#[derive(Clone)]
pub(crate) enum Lifetime {
    /// `functions` shuts it down soon after this time.
    Until(Instant),
    /// As long as this site exists.
    Site(Arc<Site>),
}

/// The visitor's body, or none.
pub(crate) type RequestBody = Either<Incoming, Empty<Bytes>>;

/// The outcome of a proxied request.
pub(crate) enum Reply {
    Response(Response),
    /// The program sent status 101, followed by these bytes.
    Switched(http::Response<()>, Connection, Vec<u8>),
    TimedOut,
    /// The program closed the connection without a valid response.
    Invalid,
}

impl Drop for Connection {
    fn drop(&mut self) {
        let _ = shutdown(&self.stream, Shutdown::Both);
    }
}

/// The request head as the program receives it. A visitor cannot control the added headers.
pub(crate) fn head(received: &Parts, uri: &Uri, host: &str, client: Client) -> Parts {
    let mut head = received.clone();
    head.version = Version::HTTP_11;
    let target = uri.path_and_query().cloned();
    head.uri = target.map(Uri::from).unwrap_or_default();
    remove_hop_by_hop(&mut head.headers);
    for name in ["expect", "forwarded", "x-forwarded-host"] {
        head.headers.remove(name);
    }
    let uses_tls = client.uses_tls == Some(true);
    for (name, value) in [
        ("host", host),
        ("connection", "close"),
        ("x-forwarded-for", &client.address.to_string()),
        ("x-real-ip", &client.address.to_string()),
        ("x-forwarded-proto", if uses_tls { "https" } else { "http" }),
        (TRIGGER, "web"),
    ] {
        head.headers
            .insert(name, value.parse().unwrap_or(HeaderValue::from_static("")));
    }
    head
}

pub(crate) fn remove_hop_by_hop(headers: &mut HeaderMap) {
    if headers.contains_key(TRANSFER_ENCODING) {
        headers.remove(CONTENT_LENGTH);
    }
    let named: Vec<_> = headers.get_all(CONNECTION).iter().cloned().collect();
    let named = named
        .iter()
        .flat_map(|list| list.to_str().unwrap_or_default().split(','));
    for name in named.chain(HOP_BY_HOP) {
        headers.remove(name.trim());
    }
}

impl Connection {
    pub(crate) fn new(socket: Option<OwnedFd>, lifetime: Lifetime) -> Result<Self, String> {
        let stream = UnixStream::from_std(socket.ok_or("it is not listening")?.into());
        Ok(Self {
            stream: stream.map_err(|error| error.to_string())?,
            lifetime,
        })
    }

    /// Returns once the response head has arrived. The body is streamed as the visitor reads it.
    pub(crate) async fn exchange(mut self, request: Request<RequestBody>) -> Reply {
        let lifetime = self.lifetime.clone();
        let ((send_head, head), (send_chunks, chunks)) = (oneshot::channel(), mpsc::channel(1));
        let task = tokio::task::spawn_local(async move {
            let lifetime = self.lifetime.clone();
            let proxy_result = tokio::select! {
                () = send_chunks.closed() => return None,
                () = lifetime.wait_for_removal() => None,
                proxy_result = self.relay(request, send_head, &send_chunks) => proxy_result.ok(),
            };
            match proxy_result {
                Some(Some((head, buffered_bytes))) => {
                    return Some(Reply::Switched(head, self, buffered_bytes));
                }
                // After a timeout, a truncated body without a length would look complete.
                Some(None) if !lifetime.has_timed_out() => {}
                _ => {
                    drop(self); // The visitor may be slow to read.
                    let _ = send_chunks
                        .send(Err(io::ErrorKind::UnexpectedEof.into()))
                        .await;
                }
            }
            None
        });
        let reply = match head.await {
            Ok(head) => Some(Reply::Response(
                head.map(|length| ResponseBody::proxied(chunks, length)),
            )),
            Err(_) => task.await.ok().flatten(),
        };
        match reply {
            Some(reply) => reply,
            None if lifetime.has_timed_out() => Reply::TimedOut,
            None => Reply::Invalid,
        }
    }

    /// Sends the request and relays the response. For status 101, returns the response head and the
    /// bytes that arrived after it instead.
    async fn relay(
        &mut self,
        request: Request<RequestBody>,
        head: oneshot::Sender<http::Response<Option<u64>>>,
        chunks: &mpsc::Sender<io::Result<Chunk>>,
    ) -> hyper::Result<Option<(http::Response<()>, Vec<u8>)>> {
        let mut http = http1::Builder::new();
        let (mut sender, connection) = http
            .max_buf_size(BUFFER_BYTES_MAX)
            .handshake(TokioIo::new(&mut self.stream))
            .await?;
        let (send_buffered, buffered_bytes) = oneshot::channel();
        let relay_response = async move {
            let (mut parts, mut body) = sender.send_request(request).await?.into_parts();
            parts.version = Version::HTTP_11;
            if parts.status == StatusCode::SWITCHING_PROTOCOLS {
                let head = http::Response::from_parts(parts, ());
                return Ok(buffered_bytes
                    .await
                    .ok()
                    .map(|buffered_bytes| (head, buffered_bytes)));
            }
            remove_hop_by_hop(&mut parts.headers);
            let _ = head.send(http::Response::from_parts(parts, body.size_hint().exact()));
            while let Some(frame) = body.frame().await {
                let bytes = frame?.into_data().unwrap_or_default();
                let _ = chunks.send(Ok(Chunk::Bytes(bytes))).await;
            }
            Ok(None)
        };
        let drive_connection = async {
            match connection.without_shutdown().await {
                // Copied, because a slice would keep the whole buffer.
                Ok(parts) => drop(send_buffered.send(parts.read_buf.to_vec())),
                Err(_) => drop(send_buffered), // `relay_response` gets the error
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            result = relay_response => result,
            never = drive_connection => never,
        }
    }
}

impl Lifetime {
    fn has_timed_out(&self) -> bool {
        matches!(self, Self::Until(deadline) if *deadline < Instant::now())
    }

    async fn wait_for_removal(&self) {
        match self {
            Self::Until(_) => std::future::pending().await,
            Self::Site(site) => site.wait_for_removal().await,
        }
    }
}

impl Reply {
    /// The response to a request that did not ask for a protocol upgrade.
    pub(crate) fn into_response(self) -> Response {
        match self {
            Self::Response(response) => response,
            Self::TimedOut => failure(StatusCode::GATEWAY_TIMEOUT, "timed out"),
            Self::Switched(..) | Self::Invalid => {
                failure(StatusCode::BAD_GATEWAY, "sent no valid HTTP response")
            }
        }
    }
}

pub(crate) fn unavailable(why: &str) -> Response {
    failure(
        StatusCode::SERVICE_UNAVAILABLE,
        &format!("is unavailable: {why}"),
    )
}

fn failure(status: StatusCode, what: &str) -> Response {
    let text = format!("The application {what}. See its log for details.\n");
    let mut response = response::empty(status);
    *response.body_mut() = ResponseBody::of(Chunk::Bytes(text.into()));
    response::set(&mut response, "content-type", "text/plain; charset=utf-8");
    response
}
