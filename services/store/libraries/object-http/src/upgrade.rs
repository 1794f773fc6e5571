//! A client connection after `101 Switching Protocols` (RFC 9110, 7.8). It has no active slot, and
//! no buffer while it is idle.

use crate::activity::Activity;
use crate::body::client_stream::ClientStream;
use crate::body::socket::Socket;
use hyper::rt::{Read, ReadBuf, Write};
use rustix::io::Errno;
use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use tls_records::PLAIN_BYTES_MAX;

/// Runs the upgraded protocol. The connection is closed when the future ends, and the future is
/// dropped when the connection must close.
pub type Upgrade = Box<dyn FnOnce(&Upgraded) -> Pin<Box<dyn Future<Output = ()> + '_>>>;

/// An upgraded connection. One task can read and write at the same time.
pub struct Upgraded {
    socket: RefCell<Socket>,
    activity: Rc<Activity>,
}

impl Upgraded {
    pub(crate) fn new(socket: Socket, activity: Rc<Activity>) -> Self {
        let socket = RefCell::new(socket);
        Self { socket, activity }
    }

    pub(crate) fn into_stream(self) -> ClientStream {
        self.socket.into_inner().into_stream()
    }

    /// The next bytes, beginning with any that arrived with the request. Empty when the client has
    /// closed its write side.
    pub async fn read(&self) -> io::Result<Vec<u8>> {
        let read = poll_fn(|context| {
            let mut socket = self.socket.borrow_mut();
            let read = poll_chunk(&mut *socket, context);
            socket.stream().release_empty_buffer();
            read
        });
        let chunk = match read.await {
            // Kernel TLS reports close_notify as `EIO`.
            Err(error) if Errno::from_io_error(&error) == Some(Errno::IO) => Vec::new(),
            other => other?,
        };
        self.activity.on_upgraded_progress(chunk.is_empty());
        Ok(chunk)
    }

    /// Writes all of `bytes` to the socket.
    pub async fn write(&self, mut bytes: &[u8]) -> io::Result<()> {
        poll_fn(|context| {
            let mut socket = self.socket.borrow_mut();
            while !bytes.is_empty() {
                let written = ready!(Pin::new(&mut *socket).poll_write(context, bytes))?;
                bytes = bytes.get(written..).unwrap_or_default();
            }
            Pin::new(&mut *socket).poll_flush(context)
        })
        .await?;
        self.activity.on_upgraded_progress(false);
        Ok(())
    }

    /// Shuts down the write side.
    pub async fn shutdown(&self) -> io::Result<()> {
        self.activity.on_upgraded_progress(true);
        poll_fn(|context| self.socket.borrow_mut().stream().poll_shutdown(context)).await
    }
}

/// Reads at most one TLS record's worth of bytes, and allocates only when some have arrived. The
/// result is empty at the end of the stream.
pub fn poll_chunk(
    reader: &mut (impl Read + Unpin),
    context: &mut Context<'_>,
) -> Poll<io::Result<Vec<u8>>> {
    let mut memory = [MaybeUninit::uninit(); PLAIN_BYTES_MAX];
    let mut buffer = ReadBuf::uninit(&mut memory);
    ready!(Pin::new(reader).poll_read(context, buffer.unfilled()))?;
    Poll::Ready(Ok(buffer.filled().to_vec()))
}
