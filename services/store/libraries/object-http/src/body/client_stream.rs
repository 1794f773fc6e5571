//! A client connection: a TCP socket, with a userspace TLS record layer if this process was given
//! the session keys.
//!
//! `https` performs the handshake, so this process holds only per-connection session keys and no
//! certificate. With kernel TLS, this process sees plaintext on the socket.

use crate::activity::Activity;
use bytes::Bytes;
use hyper::rt::ReadBufCursor;
use protocol::tls::SessionKeys;
use runtime::send_some;
use std::future::poll_fn;
use std::io;
use std::net::TcpStream as StdTcpStream;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tls_records::{Opened, Opener, PLAIN_BYTES_MAX, Sealer};
use tokio::io::{AsyncReadExt, AsyncWrite, Interest};
use tokio::net::TcpStream;

/// The read size: one full record.
const READ_BYTES: usize = PLAIN_BYTES_MAX + 512;
/// An upper bound on the bytes that encryption adds to a record.
const RECORD_OVERHEAD_BYTES: usize = 32;

/// One accepted connection. With a `std` socket, it is not tied to any thread's event loop.
pub struct ClientStream<S = TcpStream> {
    pub(super) tcp: S,
    /// Bytes that were read ahead. Reads return these first.
    pub(super) read_ahead: Bytes,
    /// `None`: the socket carries plain data.
    pub(super) tls: Option<Box<Tls>>,
}

/// The TLS record layer of one connection.
pub(super) struct Tls {
    sealer: Sealer,
    opener: Opener,
    /// Bytes that are not decrypted yet: at most one record, and the start of the next.
    received: Vec<u8>,
    /// The client has closed its write side.
    has_ended: bool,
    /// Encrypted bytes that are not sent yet: the records of one write, and a close_notify.
    sealed: Vec<u8>,
    /// How many bytes of `sealed` have been sent.
    sent: usize,
}

impl ClientStream<StdTcpStream> {
    /// A connected, non-blocking socket. `keys` are the TLS session keys, if this process handles
    /// the record layer. `None` if the keys are invalid.
    pub fn new(tcp: StdTcpStream, keys: Option<&SessionKeys>) -> Option<Self> {
        // Without TCP_NODELAY, a small response on a reused connection waits 40 ms for the client's
        // delayed acknowledgement. The call fails for clients forwarded by another node, which use
        // a socket pair.
        let _ = tcp.set_nodelay(true);
        let tls = match keys {
            None => None,
            Some(keys) => Some(Box::new(Tls {
                sealer: Sealer::new(&keys.seal)?,
                opener: Opener::new(&keys.open)?,
                received: Vec::new(),
                has_ended: false,
                sealed: Vec::new(),
                sent: 0,
            })),
        };
        Some(Self {
            tcp,
            read_ahead: Bytes::new(),
            tls,
        })
    }

    /// Adds the socket to the event loop of this thread.
    pub fn register(self) -> io::Result<ClientStream> {
        let Self {
            tcp,
            read_ahead,
            tls,
        } = self;
        TcpStream::from_std(tcp).map(|tcp| ClientStream {
            tcp,
            read_ahead,
            tls,
        })
    }
}

impl ClientStream {
    /// Removes the socket from the event loop of this thread.
    pub fn deregister(self) -> io::Result<ClientStream<StdTcpStream>> {
        let Self {
            tcp,
            read_ahead,
            tls,
        } = self;
        tcp.into_std().map(|tcp| ClientStream {
            tcp,
            read_ahead,
            tls,
        })
    }

    /// Waits until the client has sent something.
    pub async fn readable(&self) -> io::Result<()> {
        match self.read_ahead.is_empty() {
            true => self.tcp.readable().await,
            false => Ok(()),
        }
    }

    /// Puts back bytes that were read ahead: the start of the next request, if it arrived together
    /// with the previous one. Copied, because even an empty slice of the reader's buffer would keep
    /// the whole buffer alive.
    pub fn put_back(&mut self, bytes: &[u8]) {
        self.read_ahead = Bytes::from([bytes, &self.read_ahead].concat());
    }

    /// Shuts down the write side, after sending all pending data.
    pub async fn shutdown(&mut self) -> io::Result<()> {
        poll_fn(|context| self.poll_shutdown(context)).await
    }

    pub(crate) fn poll_shutdown(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_close(context))?;
        Pin::new(&mut self.tcp).poll_shutdown(context)
    }

    /// Frees the receive buffer if a read allocated it but received nothing.
    pub(crate) fn release_empty_buffer(&mut self) {
        if let Some(tls) = self.tls.as_mut().filter(|tls| tls.received.is_empty()) {
            tls.received = Vec::new();
        }
    }

    /// Reads and discards bytes from the client. Returns the count; 0 at the end of the stream.
    pub async fn discard(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.tcp.read(buffer).await
    }

    /// Encrypts `plain` and queues its records for [`Self::poll_send`].
    pub(super) fn seal(&mut self, plain: &[u8]) -> io::Result<()> {
        match &mut self.tls {
            None => Ok(()),
            Some(tls) => {
                let records = plain.len().div_ceil(PLAIN_BYTES_MAX);
                let sealed_bytes = plain.len() + records * RECORD_OVERHEAD_BYTES;
                tls.sealed.reserve_exact(sealed_bytes);
                let sealed = tls.sealer.seal(plain, &mut tls.sealed);
                sealed.map_err(io::Error::other)
            }
        }
    }

    /// Whether encrypted records are waiting for [`Self::poll_send`].
    pub(super) fn is_sending(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| !tls.sealed.is_empty())
    }

    /// Sends the queued records. `Pending` if the socket would block.
    pub(super) fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(tls) = &mut self.tls else {
            return Poll::Ready(Ok(()));
        };
        while tls.sent < tls.sealed.len() {
            ready!(self.tcp.poll_write_ready(context))?;
            let rest = tls.sealed.get(tls.sent..).unwrap_or_default();
            let send = || Ok(send_some(self.tcp.as_fd(), &[rest])?);
            match self.tcp.try_io(Interest::WRITABLE, send) {
                Ok(sent) => tls.sent += sent,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
        // Frees the memory of idle connections.
        (tls.sealed, tls.sent) = (Vec::new(), 0);
        Poll::Ready(Ok(()))
    }

    /// Sends close_notify. Without it, a client cannot detect truncation.
    fn poll_close(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(tls) = &mut self.tls
            && tls.sealer.is_open()
        {
            let closed = tls.sealer.close(&mut tls.sealed);
            closed.map_err(io::Error::other)?;
        }
        self.poll_send(context)
    }

    /// Reads the records of a connection with TLS. At the end of the stream, `buffer` stays empty.
    pub(super) fn poll_read_records(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBufCursor<'_>,
        activity: &Activity,
    ) -> Poll<io::Result<()>> {
        let Some(tls) = &mut self.tls else {
            return Poll::Ready(Ok(()));
        };
        while !tls.has_ended {
            let opened = tls.opener.open(&mut tls.received);
            if let Some((opened, length)) = opened.map_err(io::Error::other)? {
                let mut is_empty = false;
                match opened {
                    Opened::Closed => tls.has_ended = true,
                    Opened::Data(plain) => {
                        let (now, later) = plain.split_at(plain.len().min(buffer.remaining()));
                        buffer.put_slice(now);
                        self.read_ahead = Bytes::copy_from_slice(later);
                        is_empty = plain.is_empty();
                    }
                }
                tls.received.drain(..length);
                if tls.received.is_empty() {
                    tls.received = Vec::new(); // frees the memory of idle connections
                }
                match is_empty {
                    true => continue,
                    false => break,
                }
            }
            ready!(self.tcp.poll_read_ready(context))?;
            tls.received.reserve_exact(READ_BYTES);
            match self.tcp.try_read_buf(&mut tls.received) {
                // Many clients disconnect without close_notify. HTTP framing detects truncated
                // requests.
                Ok(0) => tls.has_ended = true,
                Ok(_) => activity.on_read(),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
        Poll::Ready(Ok(()))
    }
}
