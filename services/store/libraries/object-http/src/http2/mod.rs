//! Serves one HTTP/2 connection (RFC 9113).
//!
//! The connection cannot park, because its header compression has state. It has no active slot;
//! each of its requests takes one instead. [`streams`] admits the requests and watches their
//! progress, [`request`] converts them to their HTTP/1.1 form, [`body`] reads their files, and
//! [`socket`] batches frames into fewer writes.

mod body;
mod request;
mod socket;
mod streams;

use crate::activity::Instruction;
use crate::body::client_stream::ClientStream;
use crate::body::socket::Socket;
use crate::client::Peer;
use crate::connections::Entry;
use crate::limits::{
    HEAD_BYTES_MAX, HTTP2_CONNECTIONS_MAX, HTTP2_OFFERED_MAX, LARGE_WINDOW_BYTES,
    LARGE_WINDOWS_MAX, LINGER_TIMEOUT, STREAMS_MAX, TURN_WAIT_MAX, WINDOW_BYTES,
};
use crate::response::{self, Response};
use crate::server::{Handler, linger};
use crate::worker::Worker;
use body::StreamBody;
use http::header::{ALT_SVC, HeaderValue};
use http::uri::Authority;
use http::{Method, Request, StatusCode};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use protocol::clients::Http2Client;
use socket::BatchingSocket;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;
use streams::{Spawner, Stream, Streams};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

/// The interval at which a connection looks for stalled streams.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The check interval during shutdown. An idle client has this long to acknowledge GOAWAY.
const CLOSING_INTERVAL: Duration = Duration::from_millis(250);
const HTTPS_PORT: u16 = 443;

static CONNECTIONS: Semaphore = Semaphore::const_new(HTTP2_CONNECTIONS_MAX);
static LARGE_WINDOWS: Semaphore = Semaphore::const_new(LARGE_WINDOWS_MAX);

/// Whether `https` should offer HTTP/2 to further clients.
pub(crate) fn has_room() -> bool {
    HTTP2_CONNECTIONS_MAX - CONNECTIONS.available_permits() < HTTP2_OFFERED_MAX
}

/// The state that the requests of one connection share.
pub(crate) struct Connection<H> {
    pub(crate) worker: Rc<Worker>,
    pub(crate) handler: H,
    pub(crate) peer: Peer,
    pub(crate) client: Http2Client,
}

impl<H: Handler> Connection<H> {
    /// Serves the connection until it ends.
    pub(crate) async fn serve(self, entry: &Entry, stream: ClientStream) {
        let Ok(_counted) = CONNECTIONS.try_acquire() else {
            return;
        };
        entry.multiplex();
        let placeholders = self.worker.placeholders.clone();
        let socket = BatchingSocket::new(Socket::new(stream, placeholders, entry.activity.clone()));
        let has_ended = Rc::new(self).serve_streams(entry, &socket).await;
        if has_ended
            && let Ok(Ok(())) = timeout(LINGER_TIMEOUT, poll_fn(|at| socket.poll_send(at))).await
            && let Some(stream) = socket.into_stream()
        {
            linger(stream).await;
        }
    }

    /// Returns `true` if the HTTP/2 session has ended, and `false` if the connection must close at
    /// once.
    async fn serve_streams(self: Rc<Self>, entry: &Entry, socket: &BatchingSocket) -> bool {
        let streams = Streams::new(entry.activity.clone(), self.worker.connections.clone());
        let service =
            service_fn(|request| Box::pin(self.clone().serve_stream(streams.open(), request)));
        let large_window = LARGE_WINDOWS.try_acquire();
        let window_bytes = large_window
            .as_ref()
            .map_or(WINDOW_BYTES, |_| LARGE_WINDOW_BYTES);
        let mut hyper = http2::Builder::new(Spawner(streams.clone()))
            .max_concurrent_streams(STREAMS_MAX)
            // A browser cancels all requests of a page that the user leaves.
            .max_pending_accept_reset_streams(STREAMS_MAX as usize)
            .max_header_list_size(HEAD_BYTES_MAX as u32)
            .initial_connection_window_size(window_bytes)
            // An upload that the application does not read must not fill the connection's window.
            .initial_stream_window_size(window_bytes / 2)
            // A stream queues its next chunk only after the previous one is written.
            .max_send_buf_size(1)
            .serve_connection(socket.clone(), service);
        let (mut check, mut interval) = (pin!(sleep(CHECK_INTERVAL)), CHECK_INTERVAL);
        loop {
            let instruction = tokio::select! {
                biased;
                () = poll_fn(|context| drive(&mut hyper, socket, context)) => return true,
                instruction = entry.activity.next_instruction() => instruction,
                () = &mut check => {
                    let is_drained = interval == CLOSING_INTERVAL && streams.is_empty();
                    match streams.cancel_stalled() && !is_drained {
                        true => Instruction::Park,
                        false => Instruction::CloseNow,
                    }
                }
            };
            if instruction != Instruction::Park {
                Pin::new(&mut hyper).graceful_shutdown();
                interval = CLOSING_INTERVAL;
            }
            if instruction == Instruction::CloseNow {
                // Sends GOAWAY if the socket has room.
                let _ = poll_fn(|context| Poll::Ready(drive(&mut hyper, socket, context))).await;
                return false;
            }
            check.as_mut().reset(Instant::now() + interval);
        }
    }

    /// Serves one stream. An error resets it, and tells the client that it may retry the request.
    async fn serve_stream(
        self: Rc<Self>,
        stream: Rc<Stream>,
        mut request: Request<Incoming>,
    ) -> Result<http::Response<StreamBody>, h2::Error> {
        if !stream.admit(request::head_bytes(&request)).await {
            return Err(h2::Reason::REFUSED_STREAM.into());
        }
        let (request_id, is_head) = (self.worker.request_id(), request.method() == Method::HEAD);
        let mut response = match request::normalize(&mut request) {
            Err(status) => response::empty(status),
            Ok(authority) if self.is_misdirected(&authority).await => {
                response::empty(StatusCode::MISDIRECTED_REQUEST)
            }
            Ok(authority) => {
                let mut response = self.respond(&stream, request, &request_id).await;
                self.advertise_http3(&mut response, &authority);
                response
            }
        };
        response::set_common_headers(&mut response, &request_id);
        Ok(body::for_stream(response, stream, is_head))
    }

    async fn respond(&self, stream: &Stream, request: Request<Incoming>, id: &str) -> Response {
        let worker = self.worker.clone();
        let mut response = pin!(self.handler.respond(worker, self.peer, request, id));
        if let Ok(response) = timeout(TURN_WAIT_MAX, &mut response).await {
            return response;
        }
        stream.end_turn(); // probably a long poll
        response.await
    }

    /// Whether the client has reused the connection for a host that needs a separate connection
    /// (RFC 9113, 9.1.1).
    async fn is_misdirected(&self, authority: &Authority) -> bool {
        let host = authority.host();
        let routed = self.client.host.as_ref();
        !routed.is_some_and(|routed| routed.eq_ignore_ascii_case(host))
            && !self.handler.serves_host(&self.worker, host).await
    }

    /// Sets `Alt-Svc`. Assumes that the UDP port number equals the TCP port number, both on this
    /// host and on any router in front of it.
    fn advertise_http3(&self, response: &mut Response, authority: &Authority) {
        if self.client.is_direct && self.worker.http3_services.load(Ordering::Relaxed) > 0 {
            let port = authority.port_u16().unwrap_or(HTTPS_PORT);
            if let Ok(value) = HeaderValue::try_from(format!("h3=\":{port}\"")) {
                response.headers_mut().insert(ALT_SVC, value);
            }
        }
    }
}

/// Runs hyper, then sends all frames that it has written. Ready when the connection has ended.
fn drive(
    hyper: &mut (impl Future + Unpin),
    socket: &BatchingSocket,
    context: &mut Context<'_>,
) -> Poll<()> {
    let has_ended = Pin::new(hyper).poll(context).is_ready();
    match has_ended || matches!(socket.poll_send(context), Poll::Ready(Err(_))) {
        true => Poll::Ready(()),
        false => Poll::Pending,
    }
}
