//! backup: connects `trousseau backup` and `trousseau restore` with metadata and the block-store.
//!
//! Given: `backup`, a listening socket that only the node's owner can reach, and `bus`. Serves: the
//! owner. It passes two connections on to each client, reads none of their messages, and shuts them
//! down when the client disconnects. It is a separate process because it can access all objects,
//! which no other process that operators or the network can reach may do. It holds no data, opens
//! no file and knows no address. It runs only while it has clients.

#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

use protocol::backup_access::Access;
use protocol::block::scope::OBJECT_BLOCKS;
use protocol::metadata::scope::BACKUP;
use protocol::wire;
use runtime::{AsyncChannel, Bus, CallError, Given, IdleTimer};
use rustix::net::{Shutdown, SocketFlags, accept_with, shutdown};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// The service's manifest.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// The maximum number of clients at a time. Further clients wait in the listen backlog.
const CLIENTS_MAX: usize = 16;

/// The process exits if it has no client, and none has connected for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Why the service exits.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A grant listed in the manifest is missing, or the supervisor has exited.
    #[error(transparent)]
    Runtime(#[from] runtime::Error),
    /// The listening socket has failed.
    #[error("cannot accept connections: {0}")]
    Socket(io::Error),
}

/// Takes the descriptors and serves clients until the service is idle or the supervisor stops it.
///
/// # Errors
/// See [`Error`]; the supervisor restarts the process.
pub fn run(mut given: Given) -> Result<(), Error> {
    let listener = given.descriptor("backup")?;
    let bus = given.channel("bus")?;
    let supervisor = given.finish()?;
    runtime::run(bus, async |bus| {
        let listener = AsyncChannel::new(listener.into()).map_err(Error::Socket)?;
        supervisor.ready("")?;
        tokio::select! {
            ended = runtime::supervise(&supervisor, || true) => ended.map_err(Error::Runtime),
            ended = accept(&listener, &bus) => ended.map_err(Error::Socket),
        }
    })
}

/// Accepts clients until the service is idle. A later client waits in the listen backlog, which
/// makes the supervisor start the service again.
async fn accept(listener: &AsyncChannel, bus: &Bus) -> io::Result<()> {
    let clients = Arc::new(Semaphore::new(CLIENTS_MAX));
    loop {
        let permit = clients.clone().acquire_owned().await;
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let accepted = listener.readable(|listener| accept_with(listener, flags));
        let idle = IdleTimer::new(IDLE_TIMEOUT);
        let socket = tokio::select! {
            biased;
            socket = accepted => socket?,
            // One permit is for the next client.
            () = idle.wait(|| clients.available_permits() < CLIENTS_MAX - 1) => return Ok(()),
        };
        let bus = bus.clone();
        tokio::task::spawn_local(async move {
            let _permit = permit;
            if let Ok(client) = AsyncChannel::new(socket.into()) {
                serve(&client, &bus).await;
            }
        });
    }
}

/// Gives a client its connections, and shuts them down after it disconnects.
async fn serve(client: &AsyncChannel, bus: &Bus) {
    let (answer, connections) = match connect(bus).await {
        Ok(connections) => (Ok(()), connections),
        Err(error) => (Err(error.to_string()), Vec::new()),
    };
    let borrowed: Vec<_> = connections.iter().map(AsFd::as_fd).collect();
    if let Ok(message) = wire::encode::<Access>(&answer)
        && client.send(&message, &borrowed).await.is_ok()
    {
        // A client sends nothing, so this returns when it has closed the connection.
        let _ = client.receive().await;
    }
    for connection in &connections {
        // Closing is not enough, because the bus holds a duplicate.
        let _ = shutdown(connection, Shutdown::Both);
    }
}

async fn connect(bus: &Bus) -> Result<Vec<OwnedFd>, CallError> {
    Ok(vec![
        bus.connect("metadata", BACKUP).await?,
        bus.connect("block-store", OBJECT_BLOCKS).await?,
    ])
}
