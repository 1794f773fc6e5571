//! The HTTP server: the files of the page, `POST /call`, and the redirect to https.

use crate::calls::{self, Answer, Call, REQUEST_BYTES_MAX};
use bytes::Bytes;
use http::header::{CONTENT_TYPE, HOST, HeaderValue, LOCATION};
use http::uri::Authority;
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use runtime::AsyncChannel;
use rustls::ServerConfig;
use std::cell::RefCell;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

type Response = http::Response<Full<Bytes>>;

const CONNECTIONS_MAX: usize = 96;
/// One client must not take all connections.
const CONNECTIONS_PER_ADDRESS_MAX: usize = 16;
/// A connection carries one request, and is closed after this time (slowloris protection).
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);
const HEAD_BYTES_MAX: usize = 16 * 1024;

const TEXT: &str = "text/plain; charset=utf-8";
/// Path, media type and content.
const FILES: [(&str, &str, &str); 3] = [
    ("/", "text/html", include_str!("../site/index.html")),
    ("/setup.css", "text/css", include_str!("../site/setup.css")),
    (
        "/setup.js",
        "text/javascript",
        include_str!("../site/setup.js"),
    ),
];
const SECURITY_HEADERS: [(&str, &str); 3] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
         img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'; trusted-types 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("cache-control", "no-store"),
];

pub(crate) struct Server {
    tls: TlsAcceptor,
    /// Locked from a call until its answer.
    init: Mutex<AsyncChannel>,
    /// The address of each open connection.
    peers: RefCell<Vec<IpAddr>>,
}

impl Server {
    pub(crate) fn new(tls: ServerConfig, init: AsyncChannel) -> Rc<Self> {
        Rc::new(Self {
            tls: Arc::new(tls).into(),
            init: Mutex::new(init),
            peers: RefCell::default(),
        })
    }

    pub(crate) async fn serve_https(self: Rc<Self>, listener: TcpListener) {
        self.accept(listener, |server, tcp, peer| async move {
            if let Ok(tls) = server.tls.accept(tcp).await {
                serve_request(tls, |request| server.clone().respond(request, peer)).await;
            }
        })
        .await;
    }

    pub(crate) async fn serve_http(self: Rc<Self>, listener: TcpListener) {
        let respond = |request| async move { redirect(&request) };
        self.accept(listener, |_, tcp, _| serve_request(tcp, respond))
            .await;
    }

    /// Waits briefly for the open connections. A browser can keep one without a request.
    pub(crate) async fn drain(&self) {
        let closed = async {
            while !self.peers.borrow().is_empty() {
                sleep(ACCEPT_RETRY_DELAY).await;
            }
        };
        let _ = timeout(DRAIN_TIMEOUT, closed).await;
    }

    /// Runs `serve` for each connection that is within the limits.
    async fn accept<F: Future<Output = ()> + 'static>(
        self: Rc<Self>,
        listener: TcpListener,
        serve: impl Fn(Rc<Self>, TcpStream, IpAddr) -> F,
    ) {
        loop {
            let Ok((tcp, peer)) = listener.accept().await else {
                sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            };
            let peer = peer.ip().to_canonical();
            if !self.admit(peer) {
                continue;
            }
            let (server, served) = (self.clone(), serve(self.clone(), tcp, peer));
            spawn_local(async move {
                let _ = timeout(CONNECTION_TIMEOUT, served).await;
                let mut peers = server.peers.borrow_mut();
                if let Some(at) = peers.iter().position(|one| *one == peer) {
                    peers.swap_remove(at);
                }
            });
        }
    }

    fn admit(&self, peer: IpAddr) -> bool {
        let mut peers = self.peers.borrow_mut();
        let own = peers.iter().filter(|one| **one == peer).count();
        let has_room = peers.len() < CONNECTIONS_MAX && own < CONNECTIONS_PER_ADDRESS_MAX;
        peers.extend(has_room.then_some(peer));
        has_room
    }

    async fn respond(self: Rc<Self>, request: Request<Incoming>, peer: IpAddr) -> Response {
        let path = request.uri().path();
        if (request.method(), path) == (&Method::POST, "/call") {
            let answer = self.call(request.into_body(), peer).await;
            let answer = answer.unwrap_or_else(Answer::Error);
            let status = match answer {
                Answer::State(_) => StatusCode::OK,
                Answer::Denied(_) => StatusCode::FORBIDDEN,
                Answer::Error(_) => StatusCode::BAD_REQUEST,
            };
            let body = serde_json::to_vec(&answer).unwrap_or_default();
            return response(status, "application/json", body);
        }
        match FILES.iter().find(|(name, ..)| *name == path) {
            Some((_, kind, text)) => response(StatusCode::OK, kind, *text),
            None => response(StatusCode::NOT_FOUND, TEXT, "no such page\n"),
        }
    }

    async fn call(self: Rc<Self>, body: Incoming, peer: IpAddr) -> Result<Answer, String> {
        let body = Limited::new(body, REQUEST_BYTES_MAX).collect().await;
        let body = body.map_err(|_| format!("the request exceeds {REQUEST_BYTES_MAX} bytes"))?;
        let request = serde_json::from_slice::<calls::Request>(&body.to_bytes());
        let request = request.map_err(|error| format!("invalid request: {error}"))?;
        // A separate task reads the answer even if the client disconnects. Otherwise the next
        // client would get it.
        let answer = spawn_local(async move {
            let call = postcard::to_vec(&Call { peer, request }).ok()?;
            let init = self.init.lock().await;
            init.send(&call, &[]).await.ok()?;
            postcard::from_bytes(&init.receive().await.ok()??.bytes).ok()
        });
        let answer = answer.await.ok().flatten();
        answer.ok_or_else(|| "the appliance did not respond; try again".into())
    }
}

async fn serve_request<F: Future<Output = Response>>(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    respond: impl Fn(Request<Incoming>) -> F,
) {
    let service = service_fn(|request| {
        let response = respond(request);
        async { Ok::<_, !>(response.await) }
    });
    // Errors are the client's: it has disconnected, or sent invalid HTTP.
    let _ = http1::Builder::new()
        .keep_alive(false)
        .writev(false)
        .header_read_timeout(None)
        .max_buf_size(HEAD_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service)
        .await;
}

/// Browsers keep the fragment, and with it the code.
fn redirect(request: &Request<Incoming>) -> Response {
    let location = request.headers().get(HOST).and_then(|host| {
        let authority = Authority::try_from(host.as_bytes()).ok()?;
        HeaderValue::try_from(format!("https://{}/", authority.host())).ok()
    });
    let Some(location) = location else {
        return response(StatusCode::BAD_REQUEST, TEXT, "invalid Host header\n");
    };
    let mut response = response(StatusCode::FOUND, TEXT, "");
    response.headers_mut().insert(LOCATION, location);
    response
}

fn response(status: StatusCode, kind: &'static str, body: impl Into<Bytes>) -> Response {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    for (name, value) in SECURITY_HEADERS {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}
