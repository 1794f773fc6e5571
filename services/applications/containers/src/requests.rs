//! CLI requests to an application's init: one JSON packet each way, on a socket that only the
//! host's root can reach.

pub use crate::launch::Exec;

use crate::{State, log};
use protocol::Channel;
use protocol::wire::MESSAGE_BYTES_MAX;
use runtime::AsyncChannel;
use rustix::buffer::spare_capacity;
use rustix::io::{Errno, retry_on_intr};
use rustix::net::{
    AddressFamily, SendFlags, SocketAddrUnix, SocketFlags, SocketType, socket_with, sockopt,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::time::Duration;

/// The name of the socket in the application's data directory.
pub(crate) const SOCKET: &str = "control.sock";
const STATES_TIMEOUT: Duration = Duration::from_secs(5);
const BACKLOG: i32 = 16;
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The refusal of an init that is about to exit.
pub(crate) const STOPPING: &str = "the application is stopping";

/// What the operator can ask. The two ends can be of different releases.
#[derive(Serialize, Deserialize)]
pub enum Request {
    /// See [`states`].
    States,
    /// Runs a command in a container, and returns its exit status. Comes with the command's stdin,
    /// stdout and stderr. The command is killed if the connection ends.
    Exec(Exec),
    /// The same in a new container, with or without its entry point. An empty command means the
    /// container's own.
    Run(Exec, bool),
    /// Applies a change of [`crate::RunState::stopped`]. It continues if the connection ends.
    Switch {
        /// The containers to stop. The response waits for them.
        stop: BTreeSet<String>,
        /// The containers to start afterwards. A completed one runs again.
        start: BTreeSet<String>,
    },
    /// Waits until these containers run and are healthy.
    WaitUp(BTreeSet<String>),
    /// Comes with the same descriptors as `Exec`, and writes [`log::Line`]s to stdout, a pipe.
    Log(log::Query),
    /// Suspends all containers for as long as [`crate::PAUSE_FILE`] is locked.
    Pause,
    /// Makes all writes to the volumes durable.
    Flush,
    /// Waits until a partial update has taken effect.
    WaitUpdated {
        /// The new version.
        version: u32,
        /// The containers that it replaces.
        names: BTreeSet<String>,
        /// How long they must run without a crash.
        period: Duration,
    },
}

/// Why a request has no result.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// It had no effect, so it can be repeated.
    #[error("the application is not running ({0})")]
    NotDelivered(io::Error),
    /// Its effect is unknown.
    #[error("the application has stopped")]
    Interrupted,
    /// It may still be in progress.
    #[error("the time limit has passed")]
    TimedOut,
    /// The reason that the application's init has given.
    #[error("{0}")]
    Refused(String),
}

/// Ends when the caller has gone.
pub type HangUp<'a> = Pin<&'a mut dyn Future<Output = ()>>;

/// The init of an application, or its proxy on another node.
pub trait Answer {
    /// Takes a [`Request`] and returns a `Result<_, String>`, both in JSON.
    fn answer(
        &self,
        request: Vec<u8>,
        stdio: Vec<OwnedFd>,
        hang_up: HangUp<'_>,
    ) -> impl Future<Output = Vec<u8>>;
}

/// The response to a request that has failed.
pub fn refusal(why: &dyn std::fmt::Display) -> Vec<u8> {
    serde_json::json!({"Err": why.to_string()})
        .to_string()
        .into()
}

/// The state of each container of the application with this data directory.
///
/// # Errors
/// The application is not running.
pub fn states(data: &Path) -> io::Result<BTreeMap<String, State>> {
    let states = call(data, &Request::States, &[], Some(STATES_TIMEOUT));
    Ok(serde_json::from_value(states.map_err(io::Error::other)?)?)
}

/// Sends a request to the application with this data directory, and waits for the result.
///
/// # Errors
/// See [`Error`].
pub fn call(
    data: &Path,
    request: &Request,
    stdio: &[BorrowedFd<'_>],
    timeout: Option<Duration>,
) -> Result<serde_json::Value, Error> {
    let send = || {
        // Unix socket paths are limited to 107 bytes.
        let directory = std::fs::File::open(data)?;
        let path = format!("/proc/self/fd/{}/{SOCKET}", directory.as_raw_fd());
        let socket = new_socket(SocketFlags::empty())?;
        rustix::net::connect(&socket, &SocketAddrUnix::new(path)?)?;
        sockopt::set_socket_timeout(&socket, sockopt::Timeout::Recv, timeout)?;
        let channel = Channel::from(socket);
        channel.send(&serde_json::to_vec(request)?, stdio, SendFlags::empty())?;
        Ok(channel)
    };
    let channel = send().map_err(Error::NotDelivered)?;
    let mut response = Vec::with_capacity(MESSAGE_BYTES_MAX);
    match retry_on_intr(|| rustix::io::read(&channel, spare_capacity(&mut response))) {
        Ok(1..) => {}
        Err(Errno::AGAIN) => return Err(Error::TimedOut),
        // The kernel reports this only if the request was not read.
        Err(errno @ Errno::CONNRESET) => return Err(Error::NotDelivered(errno.into())),
        _ => return Err(Error::Interrupted),
    }
    match serde_json::from_slice::<Result<_, String>>(&response) {
        Ok(Err(why)) if why == STOPPING => Err(Error::NotDelivered(io::Error::other(why))),
        Ok(result) => result.map_err(Error::Refused),
        Err(error) => Err(Error::Refused(error.to_string())),
    }
}

fn new_socket(flags: SocketFlags) -> rustix::io::Result<OwnedFd> {
    let flags = flags | SocketFlags::CLOEXEC;
    socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)
}

/// Opens the socket. The returned future serves its connections.
///
/// # Errors
/// The data directory cannot be written.
pub fn serve(service: Rc<impl Answer + 'static>) -> io::Result<impl Future<Output = ()>> {
    let (path, socket) = (
        format!("/data/{SOCKET}"),
        new_socket(SocketFlags::NONBLOCK)?,
    );
    file_trees::remove(path.as_ref())?;
    rustix::net::bind(&socket, &SocketAddrUnix::new(path)?)?;
    rustix::net::listen(&socket, BACKLOG)?;
    let listener = tokio::net::UnixListener::from_std(socket.into())?;
    Ok(async move {
        loop {
            let accepted = listener
                .accept()
                .await
                .and_then(|(stream, _)| stream.into_std());
            match accepted.and_then(|stream| AsyncChannel::new(OwnedFd::from(stream).into())) {
                Ok(channel) => drop(tokio::task::spawn_local(answer(service.clone(), channel))),
                Err(_) => tokio::time::sleep(ACCEPT_RETRY_DELAY).await,
            }
        }
    })
}

async fn answer(service: Rc<impl Answer>, channel: AsyncChannel) -> Option<()> {
    let packet = channel.receive().await.ok()??;
    let hang_up = pin!(async { drop(channel.receive().await) });
    let response = service
        .answer(packet.bytes, packet.descriptors, hang_up)
        .await;
    channel.send(&response, &[]).await.ok()
}
