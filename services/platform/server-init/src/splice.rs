//! Joins two connections. The bytes stay in the kernel (splice(2)).

use rustix::net::{Shutdown, shutdown};
use rustix::pipe::{PipeFlags, SpliceFlags, pipe_with, splice};
use std::cell::RefCell;
use std::io;
use std::os::fd::OwnedFd;
use tokio::io::Interest;
use tokio::net::TcpStream;

/// More than a pipe takes.
const PIECE_BYTES: usize = 1 << 20;

/// The most empty pipes that are kept, because making one costs more than passing a request.
const PIPES_MAX: usize = 32;

thread_local! {
    static PIPES: RefCell<Vec<(OwnedFd, OwnedFd)>> = const { RefCell::new(Vec::new()) };
}

/// Shut down at its end, because the bus holds a duplicate of a connection that it has dialled.
struct Opened(TcpStream);

impl Drop for Opened {
    fn drop(&mut self) {
        let _ = shutdown(&self.0, Shutdown::Both);
    }
}

/// Returns when both directions have ended, or one has failed.
pub(crate) async fn join(accepted: TcpStream, opened: TcpStream) {
    let opened = Opened(opened);
    let _ = tokio::try_join!(pass(&accepted, &opened.0), pass(&opened.0, &accepted));
}

async fn pass(from: &TcpStream, to: &TcpStream) -> io::Result<()> {
    to.set_nodelay(true)?;
    rustix::net::sockopt::set_socket_keepalive(from, true)?;
    let (output, input) = PIPES
        .with_borrow_mut(Vec::pop)
        .map_or_else(|| pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK), Ok)?;
    loop {
        let fill = || {
            Ok(splice(
                from,
                None,
                &input,
                None,
                PIECE_BYTES,
                SpliceFlags::NONBLOCK,
            )?)
        };
        let mut left = from.async_io(Interest::READABLE, fill).await?;
        if left == 0 {
            PIPES.with_borrow_mut(|pipes| {
                pipes.extend((pipes.len() < PIPES_MAX).then_some((output, input)))
            });
            return Ok(shutdown(to, Shutdown::Write)?);
        }
        while left > 0 {
            let empty = || {
                Ok(splice(
                    &output,
                    None,
                    to,
                    None,
                    left,
                    SpliceFlags::NONBLOCK,
                )?)
            };
            left -= to.async_io(Interest::WRITABLE, empty).await?;
        }
    }
}
