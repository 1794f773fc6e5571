//! Proxies one request to a program, and its response back.
//!
//! The program gets a separate connection, because the visitor's may be encrypted or reused for
//! another site.
//!
//! [`headers`] rewrites the heads, and [`http1`] or [`http2`] talks to the program.

mod body;
mod headers;
mod http1;
mod http2;
mod socket;

use crate::login::{Visitor, cookies, wait_for_revocation};
use crate::sites::Site;
pub(crate) use body::RequestBody;
pub(crate) use headers::{remove_all_spellings, request_head};
use http::response::Parts;
use http::{HeaderMap, Request, StatusCode};
use http_body_util::BodyExt;
pub(crate) use http2::is_grpc;
use hyper::body::{Body, Bytes};
use object_http::hop_by_hop;
use object_http::response::{self, Chunk, Response, ResponseBody};
use rustix::net::{Shutdown, shutdown, sockopt};
use socket::ProgramSocket;
use std::io;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;
use tokio::net::UnixStream;
use tokio::sync::{mpsc, oneshot};

/// The maximum size of a response's headers.
const RESPONSE_HEAD_BYTES_MAX: usize = 64 * 1024;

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

/// The protocol of a connection to a program.
#[derive(Clone, Copy)]
pub(crate) enum Transport {
    Http1,
    Http2,
}

/// The outcome of a proxied request.
pub(crate) enum Reply {
    Response(Response),
    /// The program sent status 101, followed by these bytes.
    Switched(http::Response<()>, Connection, Vec<u8>),
    TimedOut,
    /// The program closed the connection without a valid response.
    Invalid,
    /// The program refused the HTTP/2 handshake, and has not received this request.
    NoHttp2(Box<Request<RequestBody>>),
}

/// How the exchange on a connection ended.
enum Outcome {
    Complete,
    /// The response is missing, invalid or truncated.
    Failed,
    /// The visitor's body is invalid or truncated.
    InvalidRequest,
    /// See [`Reply::Switched`].
    Switched(http::Response<()>, Vec<u8>),
    /// See [`Reply::NoHttp2`].
    NoHttp2(Box<Request<RequestBody>>),
}

/// Passes a response to the task of the visitor's connection.
struct ResponseSender<'a> {
    /// With the length of the body.
    head: oneshot::Sender<http::Response<Option<u64>>>,
    chunks: &'a mpsc::Sender<io::Result<Chunk>>,
    trailers: oneshot::Sender<HeaderMap>,
}

impl Drop for Connection {
    fn drop(&mut self) {
        let _ = shutdown(&self.stream, Shutdown::Both);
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
    /// The exchange ends early if `user` loses their access.
    pub(crate) async fn exchange(
        mut self,
        transport: Transport,
        request: Request<RequestBody>,
        user: Option<Rc<Visitor>>,
    ) -> Reply {
        let lifetime = self.lifetime.clone();
        let ((send_head, head), (send_chunks, chunks)) = (oneshot::channel(), mpsc::channel(1));
        let (send_trailers, trailers) = oneshot::channel();
        let task = tokio::task::spawn_local(async move {
            let lifetime = self.lifetime.clone();
            let visitor = ResponseSender {
                head: send_head,
                chunks: &send_chunks,
                trailers: send_trailers,
            };
            let outcome = tokio::select! {
                () = send_chunks.closed() => return None,
                () = lifetime.wait_for_removal() => Outcome::Failed,
                () = wait_for_revocation(user.as_deref()) => Outcome::Failed,
                outcome = self.relay(transport, request, visitor) => outcome,
            };
            match outcome {
                Outcome::Switched(head, bytes) => return Some(Reply::Switched(head, self, bytes)),
                Outcome::NoHttp2(request) => return Some(Reply::NoHttp2(request)),
                Outcome::InvalidRequest => {
                    return Some(Reply::Response(response::empty(StatusCode::BAD_REQUEST)));
                }
                // After a timeout, a truncated body without a length would look complete.
                Outcome::Complete if !lifetime.has_timed_out() => {}
                Outcome::Complete | Outcome::Failed => {
                    drop(self); // The visitor may be slow to read.
                    let _ = send_chunks
                        .send(Err(io::ErrorKind::UnexpectedEof.into()))
                        .await;
                }
            }
            None
        });
        let reply = match head.await {
            Ok(head) => {
                Some(Reply::Response(head.map(|length| {
                    ResponseBody::proxied(chunks, trailers, length)
                })))
            }
            Err(_) => task.await.ok().flatten(),
        };
        match reply {
            Some(reply) => reply,
            None if lifetime.has_timed_out() => Reply::TimedOut,
            None => Reply::Invalid,
        }
    }

    async fn relay(
        &mut self,
        transport: Transport,
        request: Request<RequestBody>,
        visitor: ResponseSender<'_>,
    ) -> Outcome {
        if !request.body().is_end_stream() {
            // Without TCP_NODELAY, a small chunk can wait 40 ms for a delayed acknowledgement.
            let _ = sockopt::set_tcp_nodelay(&self.stream, true);
        }
        let socket = ProgramSocket::new(&mut self.stream);
        match transport {
            Transport::Http1 => http1::relay(socket, request, visitor).await,
            // Boxed, because this future is large and few requests need it.
            Transport::Http2 => Box::pin(http2::relay(socket, request, visitor)).await,
        }
    }
}

impl ResponseSender<'_> {
    async fn send(
        self,
        head: Parts,
        mut body: impl Body<Data = Bytes> + Unpin,
        length: Option<u64>,
    ) -> Outcome {
        let Some(head) = headers::response_head(head) else {
            return Outcome::Failed;
        };
        let _ = self.head.send(http::Response::from_parts(head, length));
        while let Some(frame) = body.frame().await {
            let Ok(frame) = frame else {
                return Outcome::Failed;
            };
            match frame.into_data() {
                Ok(bytes) => drop(self.chunks.send(Ok(Chunk::Bytes(bytes))).await),
                Err(frame) => {
                    let mut trailers = frame.into_trailers().unwrap_or_default();
                    hop_by_hop::remove(&mut trailers);
                    cookies::remove_from_response(&mut trailers);
                    let _ = self.trailers.send(trailers);
                    break;
                }
            }
        }
        Outcome::Complete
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
            Self::Switched(..) | Self::Invalid | Self::NoHttp2(_) => {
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
