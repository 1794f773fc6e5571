//! Serves HTTP connections. The main thread accepts them; each serving thread runs hyper on the
//! connections that it is given.

use crate::activity::Instruction;
use crate::body::client_stream::ClientStream;
use crate::body::socket::Socket;
use crate::client::Peer;
use crate::connections::{Connections, Entry};
use crate::http2;
use crate::interim;
use crate::lending::{Lending, Loan, Partner};
use crate::limits::{
    BUFFER_BYTES_MAX, HEAD_BYTES_MAX, HEADERS_MAX, LARGE_BUFFER_BYTES, LARGE_BUFFERS_MAX,
    LINGER_BYTES_MAX, LINGER_TIMEOUT,
};
use crate::response::{self, Response};
use crate::upgrade::{Upgrade, Upgraded};
use crate::worker::Worker;
use http::Request as HttpRequest;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use protocol::clients::Http2Client;
use std::cell::Cell;
use std::future::poll_fn;
use std::net::TcpStream as StdTcpStream;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;
use tokio::sync::{Semaphore, mpsc};

static LARGE_BUFFERS: Semaphore = Semaphore::const_new(LARGE_BUFFERS_MAX);

/// Handles the requests of a service.
pub trait Handler: Copy + Send + 'static {
    /// Handles one request from `peer`. Never fails: an error becomes a response, or a response
    /// whose body ends early.
    fn respond(
        self,
        worker: Rc<Worker>,
        peer: Peer,
        request: HttpRequest<Incoming>,
        request_id: &str,
    ) -> impl Future<Output = Response>;

    /// Serves an HTTP/2 connection. The default closes it, because `https` offers HTTP/2 only for
    /// services that implement [`http2::StreamHandler`].
    fn serve_http2(self, _accepted: http2::Accepted) -> impl Future<Output = ()> {
        std::future::ready(())
    }

    /// Called once a second on each thread.
    fn tick(self, _worker: &Rc<Worker>) {}

    /// Called on each thread during shutdown, after its last connection has closed.
    fn finish(self, _worker: &Rc<Worker>) -> impl Future<Output = ()> {
        std::future::ready(())
    }
}

/// A connection on its way to the thread that will serve it.
pub(crate) struct AcceptedConnection {
    stream: ClientStream<StdTcpStream>,
    /// The remote peer.
    peer: Peer,
    /// `None` for HTTP/1.1.
    http2: Option<Http2Client>,
    load: Load,
    /// `None` if the connection is being sent to its owning thread.
    loan: Option<Loan>,
}

/// Counts one connection towards the load of its owning thread until dropped.
struct Load(Arc<AtomicUsize>);

/// The state of a connection after [`requests`] returns.
enum Outcome {
    Closed,
    Parked(ClientStream),
    Upgraded(ClientStream, Upgrade),
}

impl AcceptedConnection {
    /// Counts `stream` in `load` until it is closed.
    pub(crate) fn new(
        stream: ClientStream<StdTcpStream>,
        peer: Peer,
        http2: Option<Http2Client>,
        load: &Arc<AtomicUsize>,
    ) -> Self {
        load.fetch_add(1, Ordering::Relaxed);
        Self {
            stream,
            peer,
            http2,
            load: Load(load.clone()),
            loan: None,
        }
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Serves sockets from `accepted` until the channel closes, then waits until all connections have
/// ended.
pub(crate) async fn serve<H: Handler>(
    worker: Rc<Worker>,
    mut accepted: mpsc::Receiver<AcceptedConnection>,
    partner: Option<Partner>,
    handler: H,
) {
    let partner = partner.map(Rc::new);
    while let Some(AcceptedConnection {
        stream,
        peer,
        http2,
        load,
        loan,
    }) = accepted.recv().await
    {
        // The table is full and no connection is idle. The client sees its connection close and can
        // try again.
        let Some(entry) = worker.connections.enter() else {
            continue;
        };
        let Ok(stream) = stream.register() else {
            continue;
        };
        if let Some(client) = http2 {
            let accepted = http2::Accepted {
                worker: worker.clone(),
                entry,
                stream,
                peer,
                client,
            };
            tokio::task::spawn_local(async move {
                handler.serve_http2(accepted).await;
                drop(load);
            });
            continue;
        }
        tokio::task::spawn_local(connection(
            worker.clone(),
            entry,
            load,
            Lending::new(partner.clone(), loan),
            peer,
            stream,
            handler,
        ));
    }
    finish(&worker.connections).await;
    handler.finish(&worker).await;
}

/// Drains in-flight requests.
async fn finish(connections: &Connections) {
    connections.finish();
    while connections.count() > 0 {
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
}

/// Serves one connection until it ends or moves to another thread. A parked connection consists
/// only of this future and a socket; buffers are allocated when bytes arrive.
async fn connection<H: Handler>(
    worker: Rc<Worker>,
    entry: Entry,
    load: Load,
    lending: Lending,
    peer: Peer,
    mut stream: ClientStream,
    handler: H,
) {
    loop {
        let slot = tokio::select! {
            biased;
            // Close without lingering: no response is in flight that a reset could destroy.
            () = entry.activity.wait_for_close() => break,
            slot = async {
                stream.readable().await.ok()?;
                entry.activate().await
            } => slot,
        };
        let Some(slot) = slot else { break };
        match Box::pin(requests(&worker, &entry, &lending, peer, stream, handler)).await {
            Outcome::Closed => break,
            Outcome::Parked(rest) => stream = rest,
            Outcome::Upgraded(stream, upgrade) => {
                drop(lending); // frees a loan
                entry.upgrade(slot);
                return Box::pin(upgraded(&worker, &entry, stream, upgrade)).await;
            }
        }
        entry.park(slot);
        if let Some((queue_slot, loan)) = lending.on_park() {
            let Ok(stream) = stream.deregister() else {
                break;
            };
            queue_slot.send(AcceptedConnection {
                stream,
                peer,
                http2: None,
                load,
                loan,
            });
            break;
        }
    }
}

/// Serves the requests of one connection until it ends, must park, or changes its protocol.
async fn requests<H: Handler>(
    worker: &Rc<Worker>,
    entry: &Entry,
    lending: &Lending,
    peer: Peer,
    stream: ClientStream,
    handler: H,
) -> Outcome {
    let activity = &entry.activity;
    let placeholders = worker.placeholders.clone();
    let socket = Socket::new(stream, placeholders, activity.clone());
    let has_new_request = Cell::new(false);
    let upgrade = &Cell::new(None);
    let service = service_fn(|http: HttpRequest<Incoming>| {
        // Mark the connection busy immediately: parking from now on would lose this request.
        activity.on_request();
        has_new_request.set(true);
        // Boxed, so that an idle connection does not hold the memory of a request.
        Box::pin(async move {
            let request_id = worker.request_id();
            let supports_interim = interim::is_supported(&http);
            let response = pin!(handler.respond(worker.clone(), peer, http, &request_id));
            let mut response = match supports_interim {
                true => interim::send_until(activity, response).await,
                false => response.await,
            };
            let active = worker.connections.active_count();
            activity.park_after_response(lending.on_response(response.body().is_small(), active));
            response::set_common_headers(&mut response, &request_id);
            response.body_mut().attach(activity.clone());
            upgrade.set(response.body_mut().take_upgrade());
            Ok::<_, !>(response)
        })
    });
    let large_buffer = LARGE_BUFFERS.try_acquire();
    let mut hyper = http1::Builder::new()
        .max_headers(HEADERS_MAX)
        .max_header_size(HEAD_BYTES_MAX)
        .max_buf_size(
            large_buffer
                .as_ref()
                .map_or(BUFFER_BYTES_MAX, |_| LARGE_BUFFER_BYTES),
        )
        // hyper's timeout would set a timer for each request; the connection table enforces it
        // instead.
        .header_read_timeout(None)
        .serve_connection(socket, service);
    let mut was_idle = false;
    let result = loop {
        let instruction = {
            let mut served = pin!(poll_fn(|context| hyper.poll_without_shutdown(context)));
            tokio::select! {
                biased;
                // The connection has finished, the client has disconnected or sent invalid HTTP
                // (hyper has responded), or a body ended early. There is nothing to send.
                result = &mut served => break result,
                instruction = activity.next_instruction() => instruction,
            }
        };
        match instruction {
            Instruction::CloseNow => return Outcome::Closed,
            Instruction::CloseAfterRequest => {
                was_idle = activity.is_idle();
                Pin::new(&mut hyper).graceful_shutdown();
            }
            Instruction::Park if activity.is_idle() => {
                // If the handler has left a body unread, hyper ends the connection only on its next
                // poll. After parking, the rest of that body would be parsed as a request.
                has_new_request.set(false);
                let turn = poll_fn(|context| Poll::Ready(hyper.poll_without_shutdown(context)));
                if let Poll::Ready(result) = turn.await {
                    break result;
                }
                if !has_new_request.get() {
                    let parts = hyper.into_parts();
                    let mut stream = parts.io.into_stream();
                    stream.put_back(&parts.read_buf);
                    return Outcome::Parked(stream);
                }
            }
            Instruction::Park => {} // a request came first
        }
    };
    if let (Ok(()), Some(upgrade)) = (result, upgrade.take()) {
        let parts = hyper.into_parts();
        let mut stream = parts.io.into_stream();
        stream.put_back(&parts.read_buf);
        return Outcome::Upgraded(stream, upgrade);
    }
    if !was_idle {
        linger(hyper.into_parts().io.into_stream()).await;
    }
    Outcome::Closed
}

/// Runs the new protocol of a connection until it ends, or until the connection must close.
async fn upgraded(worker: &Worker, entry: &Entry, stream: ClientStream, upgrade: Upgrade) {
    let activity = &entry.activity;
    let socket = Socket::new(stream, worker.placeholders.clone(), activity.clone());
    let client = Upgraded::new(socket, activity.clone());
    let served = async {
        upgrade(&client).await;
        linger(client.into_stream()).await;
    };
    tokio::select! {
        biased;
        () = activity.wait_for_close() => {}
        () = served => {}
    }
}

/// Closes a connection so that the client receives the last response. If unread bytes remain when a
/// socket is closed, the kernel sends a reset, after which the client's kernel may discard the
/// response. So the rest of a refused body is read first, within limits.
pub(crate) async fn linger(mut stream: ClientStream) {
    if stream.shutdown().await.is_err() {
        return;
    }
    let rest = async {
        let mut buffer = vec![0; 8 * 1024];
        let mut bytes = 0_usize;
        while let Ok(read) = stream.discard(&mut buffer).await {
            bytes = bytes.saturating_add(read);
            if read == 0 || bytes > LINGER_BYTES_MAX {
                break;
            }
        }
    };
    let _ = tokio::time::timeout(LINGER_TIMEOUT, rest).await;
}
