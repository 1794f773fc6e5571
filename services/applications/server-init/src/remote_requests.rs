//! Carries the operator's [requests](containers::requests) from a proxy to the node that runs the
//! application. Each request has its own connection.
//!
//! Descriptors cannot cross nodes, so the [`server`] creates pipes or a terminal, and the [`client`]
//! copies between them and the command line's.

mod client;
pub(crate) mod server;

use protocol::Conversation;
use serde::{Deserialize, Serialize};
use std::io;
use std::os::fd::OwnedFd;
use tokio::net::unix::pipe;

/// The most that a stream transfers per round trip.
const READ_BYTES_MAX: usize = 256 << 10;

/// Marker of this conversation.
pub enum RemoteRequests {}

impl Conversation for RemoteRequests {
    type Call = Call;
    type Answer = Reply;
    const NAME: &'static str = "app-requests";
    const NUMBER: u8 = 52;
    const VERSION: u8 = 1;
    const BYTES_MAX: usize = protocol::stream::FRAME_BYTES_MAX;
}

/// The rows and columns of a terminal.
type Size = (u16, u16);

/// A call of the proxy. Only `Open` may be repeated, on a new connection.
#[derive(Debug, Serialize, Deserialize)]
pub enum Call {
    /// The first call: creates the standard streams, with a size as a terminal.
    Open(Option<Size>),
    /// Performs the request, and returns its response.
    Perform(Vec<u8>),
    /// Writes to stdin. An empty write closes it.
    Write(Vec<u8>),
    /// Reads stdout (0) or stderr (1). The result is empty at the end.
    Read(u8),
    /// Resizes the terminal.
    Resize(Size),
}

/// The reply to a [`Call`].
#[derive(Debug, Serialize, Deserialize)]
pub enum Reply {
    /// Its result, if it has one.
    Done(Vec<u8>),
    /// The caller's node is not trusted.
    Untrusted,
    /// The reason.
    Failed(String),
}

/// The types for pipes also work for both ends of a terminal.
fn reader(descriptor: OwnedFd) -> io::Result<pipe::Receiver> {
    rustix::io::ioctl_fionbio(&descriptor, true)?;
    // Otherwise a pipe holds only 64 KiB.
    let _ = rustix::pipe::fcntl_setpipe_size(&descriptor, READ_BYTES_MAX);
    pipe::Receiver::from_owned_fd_unchecked(descriptor)
}

fn writer(descriptor: OwnedFd) -> io::Result<pipe::Sender> {
    rustix::io::ioctl_fionbio(&descriptor, true)?;
    pipe::Sender::from_owned_fd_unchecked(descriptor)
}

/// Waits for bytes. The result is empty at the end, which a terminal reports as an error.
async fn read(stream: &pipe::Receiver) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(READ_BYTES_MAX);
    while stream.readable().await.is_ok()
        && stream
            .try_read_buf(&mut bytes)
            .is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    {}
    bytes
}
