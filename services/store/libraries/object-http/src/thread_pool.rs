//! The thread pool: one thread accepts connections, from clients and from `https`, distributes them
//! and reports to the supervisor; one thread per core serves them.
//!
//! If every thread accepted, each new connection would wake all of them; distribution wakes one and
//! keeps the load even. All threads, and everything that they map, are created before the service
//! is sealed, because the seccomp profile does not allow creating threads afterwards.

use crate::Error;
use crate::body::client_stream::ClientStream;
use crate::body::file_range::Placeholders;
use crate::client::Peer;
use crate::connections::Connections;
use crate::http2;
use crate::lending::Partner;
use crate::limits::{
    ACCEPT_QUEUE_MAX, BUDGET_KIB, CACHED_KIB, ConnectionLimits, FILES_PER_CONNECTION, FREED_KIB,
    SHUTDOWN_TIMEOUT, TRIM_INTERVAL_S, TRIM_PARKED, WATCHDOG_TIMEOUT_S, WORKERS_MAX,
};
use crate::relay;
use crate::server::{self, Handler};
use crate::traffic::TrafficLog;
use crate::worker::{Memory, Settings, Shared, Worker};
use protocol::Channel;
use protocol::bus::Accept;
use protocol::clients::{AltSvc, Clients, Handover, Http2Client, Taken};
use protocol::tls::SessionKeys;
use protocol::traffic::{Traffic, TrafficAnswer, TrafficCall};
use runtime::{Bus, Conversations, Given, Serve, Supervisor, event_loop};
use rustix::process::{Resource, getrlimit};
use std::cell::RefCell;
use std::io;
use std::net::{TcpListener as StdTcpListener, TcpStream as StdTcpStream};
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc as std_mpsc;
use std::time::{Duration, Instant};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio::task::LocalSet;

/// A serving thread, as the main thread sees it.
struct ThreadHandle {
    sockets: mpsc::Sender<server::AcceptedConnection>,
    status: Arc<ThreadStatus>,
}

/// The status that a serving thread reports to the main thread.
#[derive(Default)]
struct ThreadStatus {
    /// When its event loop last ran, in seconds since the start of the pool.
    tick_s: AtomicU64,
    /// The number of connections that it owns, including lent and queued ones.
    load: Arc<AtomicUsize>,
}

/// All serving threads.
pub struct ThreadPool {
    started: Instant,
    /// The connection limits of all threads together.
    limits: ConnectionLimits,
    runtime: Runtime,
    shared: Shared,
    handles: Vec<ThreadHandle>,
    /// The main thread's ends of the serving threads' bus relay channels.
    buses: Vec<Channel>,
    /// Closes when the last serving thread exits.
    ended: mpsc::Receiver<()>,
    /// See [`ThreadPool::stop_when_idle`].
    idle_timeout: Option<Duration>,
}

fn system(what: &'static str) -> impl Fn(io::Error) -> Error {
    move |error| Error::System(what, error)
}

/// The number of serving threads: one per core that this process may use.
fn thread_count() -> usize {
    let cores = rustix::thread::sched_getaffinity(None).map_or(1, |set| set.count());
    usize::try_from(cores).unwrap_or(1).clamp(1, WORKERS_MAX)
}

/// The connection limits that the process's limit on descriptors allows.
fn limits() -> ConnectionLimits {
    let files = getrlimit(Resource::Nofile).current;
    let limits = files.map_or(ConnectionLimits::FULL, ConnectionLimits::within);
    if limits.connections < ConnectionLimits::FULL.connections {
        let (files, connections) = (files.unwrap_or(0), limits.connections);
        let full = ConnectionLimits::FULL.connections;
        runtime::warn!(
            "limited to {connections} connections instead of {full}: only {files} open files are allowed"
        );
    }
    limits
}

impl ThreadPool {
    /// Starts the serving threads and waits until each can take over connections.
    pub fn start<H: Handler>(settings: &Settings, handler: H) -> Result<Self, Error> {
        Self::start_with(thread_count(), limits(), settings, handler)
    }

    /// Like [`Self::start`], with `count` threads and other limits, for a service with few clients.
    pub fn start_with<H: Handler>(
        count: usize,
        limits: ConnectionLimits,
        settings: &Settings,
        handler: H,
    ) -> Result<Self, Error> {
        let started = Instant::now();
        let (end, ended) = mpsc::channel(1);
        let shared = Shared {
            newest_revision: Arc::default(),
            traffic: TrafficLog::default(),
            http3_services: Arc::default(),
        };
        let mut pool = Self {
            started,
            limits,
            runtime: event_loop().map_err(system("event loop"))?,
            shared: shared.clone(),
            handles: Vec::new(),
            buses: Vec::new(),
            ended,
            idle_timeout: None,
        };
        let queues = (0..count).map(|_| mpsc::channel(ACCEPT_QUEUE_MAX));
        let (senders, receivers): (Vec<_>, Vec<_>) = queues.unzip();
        for (number, (sockets, accepted)) in senders.iter().cloned().zip(receivers).enumerate() {
            let (ours, theirs) =
                Channel::pair().map_err(|errno| Error::System("socket pair", errno.into()))?;
            let status = Arc::new(ThreadStatus::default());
            let thread = Thread {
                settings: settings.clone(),
                shared: shared.clone(),
                bus: theirs,
                accepted,
                partner: Partner::of(number, &senders),
                status: status.clone(),
                started,
                limits: limits.share(count),
                memory: Memory {
                    budget_kib: BUDGET_KIB / u32::try_from(count).unwrap_or(u32::MAX),
                    cached_kib: CACHED_KIB / count,
                    freed_kib: FREED_KIB / count,
                },
                seed: runtime::random_u64(),
                _end: end.clone(),
            };
            let (ready, readiness) = std_mpsc::channel();
            std::thread::Builder::new()
                .name(format!("serve-{number}"))
                .spawn(move || thread.run(&ready, handler))
                .map_err(system("thread"))?;
            // A thread that panics before it is ready drops its end of the channel.
            readiness
                .recv()
                .map_err(|_| Error::System("thread", io::ErrorKind::Other.into()))?
                .map_err(system("thread"))?;
            pool.handles.push(ThreadHandle { sockets, status });
            pool.buses.push(ours);
        }
        Ok(pool)
    }

    /// The connection limits of all threads together.
    pub fn limits(&self) -> ConnectionLimits {
        self.limits
    }

    /// Makes [`Self::serve`] also return if no connection is open, and the listener has had no new
    /// one for `timeout`. A later client waits in the listen backlog. Connections from `https` have
    /// no such queue, so this has no effect without a listener.
    pub fn stop_when_idle(&mut self, timeout: Duration) {
        self.idle_timeout = Some(timeout);
    }

    /// Reports ready and distributes connections until the supervisor requests a stop, then
    /// finishes the requests in flight. Connections come from `listener`, if there is one, and from
    /// `https`, which hands them over through the door.
    pub fn serve(
        self,
        listener: Option<StdTcpListener>,
        channels: (Channel, Channel),
        supervisor: &Supervisor,
    ) -> Result<(), Error> {
        self.serve_with_updates(listener, channels, supervisor, |_| Ok(()))
    }

    /// As [`Self::serve`], and calls `update` on this thread with each change of the settings.
    pub fn serve_with_updates(
        self,
        listener: Option<StdTcpListener>,
        (door, bus): (Channel, Channel),
        supervisor: &Supervisor,
        update: impl Fn(Given) -> Result<(), runtime::Error>,
    ) -> Result<(), Error> {
        let Self {
            started,
            limits,
            runtime,
            handles,
            buses,
            shared,
            mut ended,
            idle_timeout,
        } = self;
        LocalSet::new().block_on(&runtime, async move {
            let listener = listener.map(TcpListener::from_std).transpose();
            let listener = listener.map_err(system("listener"))?;
            let count = handles.len();
            let threads = Rc::new(Threads {
                handles: RefCell::new(handles),
                shared,
            });
            let mut bus_gone = std::pin::pin!(relay::relay(bus, buses));
            let connections = limits.connections;
            supervisor.ready(format!("{count} threads, {connections} connections"))?;
            let is_alive = || {
                let now_s = started.elapsed().as_secs();
                let last_s = threads.last_tick_s();
                last_s.is_some_and(|last_s| now_s.saturating_sub(last_s) <= WATCHDOG_TIMEOUT_S)
            };
            let served = Conversations::of::<Clients, _>(threads.clone())
                .and::<Traffic, _>(threads.clone())
                .and::<AltSvc, _>(threads.clone());
            tokio::select! {
                () = distribute(listener.as_ref(), &threads, idle_timeout) => {}
                ended = runtime::answer_door(door, served) => match ended? {},
                error = &mut bus_gone => return Err(error),
                stopped = runtime::supervise_with_updates(supervisor, is_alive, update) => {
                    stopped?;
                }
            }
            drop(listener);
            threads.end();
            tokio::select! {
                error = &mut bus_gone => Err(error),
                _all = tokio::time::timeout(SHUTDOWN_TIMEOUT, ended.recv()) => Ok(()),
            }
        })
    }
}

/// The serving threads, as the main thread sees them.
struct Threads {
    /// Empty once the service stops.
    handles: RefCell<Vec<ThreadHandle>>,
    shared: Shared,
}

impl Threads {
    /// The time of the last tick of the thread that is furthest behind.
    fn last_tick_s(&self) -> Option<u64> {
        let handles = self.handles.borrow();
        let ticks = handles
            .iter()
            .map(|handle| handle.status.tick_s.load(Ordering::Relaxed));
        ticks.min()
    }

    /// The number of open connections.
    fn connections(&self) -> usize {
        let load = |handle: &ThreadHandle| handle.status.load.load(Ordering::Relaxed);
        self.handles.borrow().iter().map(load).sum()
    }

    /// Tells the threads that no more connections will arrive.
    fn end(&self) {
        self.handles.borrow_mut().clear();
    }

    /// Hands a connection to the least loaded thread. If that thread's queue is full, further
    /// clients wait.
    async fn take(
        &self,
        socket: StdTcpStream,
        keys: Option<SessionKeys>,
        peer: Peer,
        http2: Option<Http2Client>,
    ) {
        let Some(stream) = ClientStream::new(socket, keys.as_ref()) else {
            return;
        };
        let load = |handle: &&ThreadHandle| handle.status.load.load(Ordering::Relaxed);
        let chosen = self.handles.borrow().iter().min_by_key(load).map(|handle| {
            let load = &handle.status.load;
            let connection = server::AcceptedConnection::new(stream, peer, http2, load);
            (handle.sockets.clone(), connection)
        });
        if let Some((sockets, connection)) = chosen {
            let _ = sockets.send(connection).await;
        }
    }
}

impl Serve<Clients> for Threads {
    type Session = ();

    fn connected(&self, _: Accept) {}

    async fn answer(
        &self,
        _: &(),
        Handover {
            client,
            keys,
            tls_version,
            http2,
        }: Handover,
        mut descriptors: Vec<OwnedFd>,
    ) -> (Taken, Vec<OwnedFd>) {
        if let Some(socket) = descriptors.pop() {
            let peer = Peer {
                address: client,
                uses_tls: true,
                tls_version,
            };
            self.take(socket.into(), keys, peer, http2).await;
        }
        let has_room_for_http2 = http2::has_room();
        (Taken { has_room_for_http2 }, Vec::new())
    }
}

impl Serve<AltSvc> for Threads {
    type Session = ();

    fn connected(&self, _: Accept) {
        self.shared.http3_services.fetch_add(1, Ordering::Relaxed);
    }

    async fn answer(&self, _: &(), (): (), _: Vec<OwnedFd>) -> ((), Vec<OwnedFd>) {
        ((), Vec::new())
    }

    fn disconnected(&self, _: &()) {
        self.shared.http3_services.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Serve<Traffic> for Threads {
    type Session = ();

    fn connected(&self, _: Accept) {}

    async fn answer(
        &self,
        _: &(),
        call: TrafficCall,
        _: Vec<OwnedFd>,
    ) -> (TrafficAnswer, Vec<OwnedFd>) {
        let answer = match call {
            TrafficCall::Counts => {
                let connections = self.connections() as u64;
                TrafficAnswer::Counts(self.shared.traffic.counts(connections))
            }
            TrafficCall::Requests(filter) => {
                TrafficAnswer::Requests(self.shared.traffic.requests(&filter))
            }
        };
        (answer, Vec::new())
    }
}

/// Accepts client connections. Returns only with an `idle_timeout`, when the service is idle.
async fn distribute(
    listener: Option<&TcpListener>,
    threads: &Threads,
    idle_timeout: Option<Duration>,
) {
    let Some(listener) = listener else {
        return std::future::pending().await;
    };
    loop {
        let accepted = match idle_timeout {
            None => listener.accept().await,
            Some(timeout) => match tokio::time::timeout(timeout, listener.accept()).await {
                Ok(accepted) => accepted,
                Err(_) if threads.connections() == 0 => return,
                Err(_) => continue,
            },
        };
        let (socket, peer) = match accepted {
            Ok(accepted) => accepted,
            // There are no descriptors or no memory left, or the client has disconnected. Without a
            // pause the next attempt would fail immediately, until a connection ends.
            Err(error) => {
                runtime::warn!("cannot accept a connection: {error}");
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            }
        };
        let Ok(socket) = socket.into_std() else {
            continue;
        };
        let peer = Peer {
            address: peer.ip(),
            uses_tls: false,
            tls_version: None,
        };
        threads.take(socket, None, peer, None).await;
    }
}

/// The initial state of a serving thread.
struct Thread {
    settings: Settings,
    shared: Shared,
    bus: Channel,
    accepted: mpsc::Receiver<server::AcceptedConnection>,
    partner: Option<Partner>,
    status: Arc<ThreadStatus>,
    started: Instant,
    limits: ConnectionLimits,
    memory: Memory,
    seed: u64,
    /// Dropped when the thread ends.
    _end: mpsc::Sender<()>,
}

impl Thread {
    fn run<H: Handler>(self, ready: &std_mpsc::Sender<io::Result<()>>, handler: H) {
        let setup = event_loop().and_then(|runtime| {
            let placeholders = Placeholders::new(self.limits.active_max * FILES_PER_CONNECTION)?;
            Ok((runtime, placeholders))
        });
        let (runtime, placeholders) = match setup {
            Ok(setup) => setup,
            Err(error) => {
                let _ = ready.send(Err(error));
                return;
            }
        };
        runtime::heap::keep_freed(self.memory.freed_kib);
        LocalSet::new().block_on(&runtime, async move {
            let bus = match Bus::new(self.bus) {
                Ok(bus) => bus,
                Err(error) => {
                    let _ = ready.send(Err(error));
                    return;
                }
            };
            let connections = Connections::new(self.limits);
            let worker = Worker::new(
                self.settings,
                self.shared,
                bus,
                self.memory,
                placeholders,
                connections,
                self.seed,
            );
            tokio::task::spawn_local(run_timer(
                worker.clone(),
                handler,
                self.status,
                self.started,
            ));
            let _ = ready.send(Ok(()));
            server::serve(worker, self.accepted, self.partner, handler).await;
        });
    }
}

/// Once a second: reports that this thread is alive, closes or parks connections whose time limit
/// has passed, removes expired entries from the block cache, calls the handler, and releases
/// freed memory.
async fn run_timer<H: Handler>(
    worker: Rc<Worker>,
    handler: H,
    status: Arc<ThreadStatus>,
    started: Instant,
) {
    let mut trimmed_s = 0;
    loop {
        let now_s = started.elapsed().as_secs();
        status.tick_s.store(now_s, Ordering::Relaxed);
        worker.connections.tick(now_s);
        worker.blocks.tick(now_s);
        handler.tick(&worker);
        runtime::heap::release();
        let parked = worker.connections.parked_count();
        if now_s.saturating_sub(trimmed_s) > TRIM_INTERVAL_S && parked > TRIM_PARKED {
            trimmed_s = now_s;
            worker.connections.reset_parked_count();
            runtime::heap::trim();
        }
        runtime::sleep_until_about(tokio::time::Instant::now() + Duration::from_secs(1)).await;
    }
}

#[cfg(feature = "simulation")]
pub mod simulation;
#[cfg(test)]
mod tests;
