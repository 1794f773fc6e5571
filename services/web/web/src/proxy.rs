//! Serves the requests for an installed server: applies the limits, connects to the server, and
//! waits for it while it is replaced.
//!
//! Each request gets a new connection, so none can be stale. A request has no time limit once it
//! is connected.

use crate::forward::{self, Connection, Lifetime, Reply, RequestBody, Transport};
use crate::login::Visitor;
use crate::sites::{SITES, Site};
use crate::tunnel::{self, Tunnel};
use http::Request;
use http::request::Parts;
use hyper::body::Body;
use object_http::limits::WORKERS_MAX;
use object_http::response::{self, Response};
use object_http::worker::Worker;
use protocol::Conversation;
use protocol::bus::BusError;
use protocol::server_connections::Port;
use runtime::log::LimitWarning;
use runtime::{AsyncChannel, Bus, CallError, Client};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

/// How long a request waits for a server that restarts, or whose update is on trial.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(40);
/// How long a request waits for an idle server to start. An application with a database starts
/// slowly.
const WAKE_TIMEOUT: Duration = Duration::from_secs(120);
/// The initial connect retry delay, doubled after each attempt.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(10);
/// The upper bound on the connect retry delay.
const RETRY_DELAY_MAX: Duration = Duration::from_millis(500);
/// Once this many links to servers are open, a thread closes one before it opens another. The bus
/// limits the connections per process. Each thread needs four connections for other services, and
/// one more if it has no link to close.
const LINKS_MAX: usize = protocol::bus::CONNECTIONS_MAX - 5 * WORKERS_MAX;

/// The number of open links across all threads.
static LINKS: AtomicUsize = AtomicUsize::new(0);
static ALL_SITES_FULL: LimitWarning = LimitWarning::new();

thread_local! {
    /// The revision of [`SITES`] that `SERVERS` and `PENDING` reflect.
    static REVISION: Cell<u64> = const { Cell::new(0) };
    /// The servers, by site name.
    static SERVERS: RefCell<BTreeMap<String, Rc<Server>>> = const { RefCell::new(BTreeMap::new()) };
    /// See [`crate::Settings::pending_sites`].
    static PENDING: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// One thread's handle to the server of a site.
pub(crate) struct Server {
    pub(crate) site: Arc<Site>,
    /// Not a [`runtime::Link`], which needs a name that is never freed.
    link: Mutex<Option<Rc<PortLink>>>,
    last_use: Cell<Instant>,
}

/// The connection to a server's init process.
struct PortLink {
    client: Client<Port>,
    channel: AsyncChannel,
}

impl PortLink {
    fn new(channel: AsyncChannel) -> Self {
        LINKS.fetch_add(1, Ordering::Relaxed);
        let client = Client::over(channel.clone());
        Self { client, channel }
    }
}

impl Drop for PortLink {
    fn drop(&mut self) {
        LINKS.fetch_sub(1, Ordering::Relaxed);
        self.channel.hang_up(); // The bus holds a duplicate.
    }
}

impl Server {
    /// The server of the site with this name, according to the current table.
    pub(crate) fn find(name: &str) -> Option<Rc<Self>> {
        Self::refresh();
        SERVERS.with_borrow(|servers| servers.get(name).cloned())
    }

    /// Whether the site belongs to an application that this node has not installed yet.
    pub(crate) fn is_pending(name: &str) -> bool {
        Self::refresh();
        PENDING.with_borrow(|names| names.iter().any(|one| one == name))
    }

    /// Updates this thread's copy of the site table, and closes the links of removed sites.
    pub(crate) fn refresh() {
        let revision = SITES.revision();
        if REVISION.replace(revision) == revision {
            return;
        }
        PENDING.set(SITES.pending().clone());
        let sites = SITES.lock();
        SERVERS.with_borrow_mut(|servers| {
            servers.retain(|_, server| !server.site.is_removed());
            for site in sites.iter() {
                servers.entry(site.name.clone()).or_insert_with(|| {
                    Rc::new(Self {
                        site: site.clone(),
                        link: Mutex::default(),
                        last_use: Cell::new(Instant::now()),
                    })
                });
            }
        });
    }

    /// Proxies a request. `received` is the head that the visitor sent, and `head` is the one that
    /// the server gets. `route` is from [`Site::route`].
    pub(crate) async fn respond(
        &self,
        worker: &Worker,
        route: &str,
        received: &Parts,
        mut head: Parts,
        body: RequestBody,
        visitor: Option<Rc<Visitor>>,
    ) -> Response {
        if self.site.is_stopped.load(Ordering::Relaxed) {
            return forward::unavailable("it is stopped");
        }
        let Some(admission) = self.site.admit() else {
            return overloaded();
        };
        let Some((upstream, extra_slot)) = worker.connections.reserve_upstream() else {
            ALL_SITES_FULL.log(format_args!(
                "limit of connections to all applications reached: new requests get 503"
            ));
            return overloaded();
        };
        let has_body = !body.is_end_stream();
        let protocols = tunnel::requested_protocols(received).filter(|_| !has_body);
        if let Some(protocols) = protocols {
            tunnel::set_upgrade(&mut head.headers, protocols.clone());
        }
        // A server that is being replaced can accept a connection and exit before it responds.
        let mut retry_head = (head.method.is_safe() && !has_body).then(|| head.clone());
        let mut transport = match forward::is_grpc(&head) {
            true => Transport::Http2,
            false => Transport::Http1,
        };
        let mut request = Request::from_parts(head, body);
        let reply = loop {
            request = match (
                self.send(&worker.bus, route, transport, request, visitor.clone())
                    .await,
                retry_head.take(),
            ) {
                (Reply::NoHttp2(unsent), _) => {
                    transport = Transport::Http1;
                    *unsent
                }
                (Reply::Invalid, Some(head)) => Request::from_parts(head, RequestBody::Empty),
                (reply, _) => break reply,
            };
        };
        let mut response = match reply {
            Reply::Switched(head, connection, buffered_bytes) if protocols.is_some() => {
                let tunnel = Tunnel {
                    connection,
                    admission,
                    user: visitor,
                    _upstream: upstream,
                };
                let mut response = tunnel.into_response(head, buffered_bytes);
                response.body_mut().set_reservation(extra_slot);
                return response;
            }
            other => other.into_response(),
        };
        response
            .body_mut()
            .set_reservation((admission, upstream, extra_slot));
        response
    }

    async fn send(
        &self,
        bus: &Bus,
        route: &str,
        transport: Transport,
        request: Request<RequestBody>,
        visitor: Option<Rc<Visitor>>,
    ) -> Reply {
        let timeout = match self.site.stops_when_idle.load(Ordering::Relaxed) {
            true => WAKE_TIMEOUT,
            false => CONNECT_TIMEOUT,
        };
        let connected = tokio::select! {
            biased;
            () = self.site.wait_for_removal() => Err("it was removed".into()),
            connected = self.connect(bus, route) => connected,
            () = tokio::time::sleep(timeout) => Err("it is not listening".into()),
        };
        match connected {
            Ok(connection) => connection.exchange(transport, request, visitor).await,
            Err(why) => Reply::Response(forward::unavailable(&why)),
        }
    }

    /// Retries until the program is listening. The error is a readable message.
    async fn connect(&self, bus: &Bus, route: &str) -> Result<Connection, String> {
        let mut delay = RETRY_DELAY_MIN;
        loop {
            match self.request_socket(bus, route).await {
                // The old process is stopping, or has exited.
                Ok(None) | Err(CallError::NotSent | CallError::Lost) => {}
                // The bus quota is used up by other pending requests, or by a just-closed link.
                Err(CallError::Bus(BusError::Quota)) => {}
                Ok(socket) => return Connection::new(socket, Lifetime::Site(self.site.clone())),
                Err(error) => return Err(error.to_string()),
            }
            tokio::time::sleep(delay).await;
            delay = RETRY_DELAY_MAX.min(delay * 2);
        }
    }

    /// Requests a socket connected to the program; `None` if it is not listening. If the server is
    /// restarting, the bus waits for it.
    async fn request_socket(&self, bus: &Bus, route: &str) -> Result<Option<OwnedFd>, CallError> {
        self.last_use.set(Instant::now());
        let mut current = self.link.lock().await;
        current.take_if(|link| link.client.ended());
        let link = match &*current {
            Some(link) => link.clone(),
            None => {
                while LINKS.load(Ordering::Relaxed) >= LINKS_MAX {
                    if !Self::close_oldest_link() {
                        break;
                    }
                }
                let channel = bus.open(&self.site.service, Port::NAME).await?;
                current.insert(Rc::new(PortLink::new(channel))).clone()
            }
        };
        drop(current);
        Ok(link.client.call(&Some(route.into()), &[]).await?.1.pop())
    }

    /// Closes the least recently used link of this thread, after its current calls. Returns
    /// whether there was one.
    fn close_oldest_link() -> bool {
        SERVERS.with_borrow(|servers| {
            let links = servers.values().filter_map(|server| {
                let link = server.link.try_lock().ok().filter(|link| link.is_some())?;
                Some((server.last_use.get(), link))
            });
            let oldest = links.min_by_key(|(last_use, _)| *last_use);
            oldest.and_then(|(_, mut link)| link.take()).is_some()
        })
    }
}

fn overloaded() -> Response {
    let mut response = forward::unavailable("too many connections");
    response::set(&mut response, "retry-after", "5");
    response
}
