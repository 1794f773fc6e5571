//! Closes connections that exceed a time or byte limit before logging in.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;

/// A client must log in within this time after connecting.
pub(crate) const LOGIN_TIMEOUT: Duration = Duration::from_secs(20);
/// The maximum number of bytes that a client may send before its login. A key exchange and a few
/// offered keys usually take 6 KiB.
pub(crate) const UNAUTHENTICATED_BYTES_MAX: usize = 64 * 1024;

/// A stream that fails when the limits before login are exceeded.
pub(crate) struct LoginGuard<S> {
    stream: S,
    logged_in: Arc<AtomicBool>,
    deadline: Pin<Box<Sleep>>,
    received: usize,
}

impl<S> LoginGuard<S> {
    /// The limits end when `logged_in` becomes true.
    pub(crate) fn new(stream: S, logged_in: Arc<AtomicBool>, timeout: Duration) -> Self {
        Self {
            stream,
            logged_in,
            deadline: Box::pin(tokio::time::sleep(timeout)),
            received: 0,
        }
    }

    /// Errors once a limit is exceeded. Called for reads and for writes, because a client that
    /// reads nothing blocks the writes.
    fn check(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if self.logged_in.load(Ordering::Relaxed) {
            return Ok(());
        }
        if self.received > UNAUTHENTICATED_BYTES_MAX {
            return Err(io::Error::other("too much data before login"));
        }
        match self.deadline.as_mut().poll(context) {
            Poll::Ready(()) => Err(io::Error::new(io::ErrorKind::TimedOut, "login timed out")),
            Poll::Pending => Ok(()),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for LoginGuard<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check(context)?;
        let before = buffer.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(context, buffer);
        let count = buffer.filled().len().saturating_sub(before);
        self.received = self.received.saturating_add(count);
        polled
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for LoginGuard<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check(context)?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    fn run<T>(test: impl Future<Output = T>) -> T {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_all().build().unwrap().block_on(test)
    }

    #[test]
    fn connection_without_login_ends_in_time() {
        run(async {
            for (has, expected) in [(false, Some(io::ErrorKind::TimedOut)), (true, None)] {
                let (mut peer, stream) = tokio::io::duplex(64);
                let logged_in = Arc::new(AtomicBool::new(has));
                let mut guard = LoginGuard::new(stream, logged_in, Duration::from_millis(20));
                let send = async {
                    tokio::time::sleep(Duration::from_millis(200)).await;
                    let _ = peer.write_all(b"x").await;
                };
                let (read, ()) = tokio::join!(guard.read_u8(), send);
                assert_eq!(read.err().map(|error| error.kind()), expected);
            }
        });
    }

    #[test]
    fn bytes_before_login_are_limited() {
        run(async {
            let (mut peer, stream) = tokio::io::duplex(4_096);
            let logged_in = Arc::new(AtomicBool::new(false));
            let mut guard = LoginGuard::new(stream, logged_in.clone(), LOGIN_TIMEOUT);
            let flood = async {
                let _ = peer
                    .write_all(&vec![b'x'; 3 * UNAUTHENTICATED_BYTES_MAX])
                    .await;
            };
            let take = async {
                let mut bytes = Vec::new();
                let ended = guard.read_to_end(&mut bytes).await;
                drop(guard);
                (ended.is_err(), bytes.len())
            };
            let ((cut, count), ()) = tokio::join!(take, flood);
            assert!(
                cut && count <= UNAUTHENTICATED_BYTES_MAX + 64 * 1024,
                "{count}"
            );
        });
    }
}
