//! Serves connections without a thread pool, for the deterministic simulation
//! (`qemu-tests/simulation`).

use super::{ThreadStatus, run_timer, system};
use crate::Error;
use crate::body::client_stream::ClientStream;
use crate::body::file_range::Placeholders;
use crate::client::Peer;
use crate::connections::Connections;
use crate::limits::{
    ACCEPT_QUEUE_MAX, BUDGET_KIB, CACHED_KIB, ConnectionLimits, FILES_PER_CONNECTION, WORKERS_MAX,
};
use crate::server::{self, AcceptedConnection, Handler};
use crate::traffic::TrafficLog;
use crate::worker::{Memory, Settings, Shared, Worker};
use runtime::Bus;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::mpsc;

/// Does the work of one serving thread on the caller's event loop, until `sockets` closes. The
/// sockets must be non-blocking byte streams.
pub async fn serve<H: Handler>(
    settings: Settings,
    handler: H,
    bus: Bus,
    mut sockets: mpsc::UnboundedReceiver<OwnedFd>,
) -> Result<(), Error> {
    let limits = ConnectionLimits::FULL.share(WORKERS_MAX);
    let placeholders = Placeholders::new(limits.active_max * FILES_PER_CONNECTION);
    let placeholders = placeholders.map_err(system("address space"))?;
    let shared = Shared {
        newest_revision: Arc::default(),
        traffic: TrafficLog::default(),
        http3_services: Arc::default(),
    };
    let memory = Memory {
        budget_kib: BUDGET_KIB,
        cached_kib: CACHED_KIB,
        freed_kib: 0,
    };
    let connections = Connections::new(limits);
    let worker = Worker::new(settings, shared, bus, memory, placeholders, connections, 0);
    let status = Arc::new(ThreadStatus::default());
    tokio::task::spawn_local(run_timer(
        worker.clone(),
        handler,
        status.clone(),
        Instant::now(),
    ));
    let (queue, accepted) = mpsc::channel(ACCEPT_QUEUE_MAX);
    let accepting = async move {
        let peer = Peer {
            address: Ipv4Addr::LOCALHOST.into(),
            uses_tls: false,
            tls_version: None,
        };
        while let Some(socket) = sockets.recv().await {
            if let Some(stream) = ClientStream::new(socket.into(), None) {
                let connection = AcceptedConnection::new(stream, peer, None, &status.load);
                let _ = queue.send(connection).await;
            }
        }
    };
    tokio::join!(accepting, server::serve(worker, accepted, None, handler));
    Ok(())
}
