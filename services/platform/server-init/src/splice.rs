//! Joins two connections. The bytes stay in the kernel (splice(2)).

use rustix::net::{Shutdown, shutdown};
use rustix::pipe::{PipeFlags, SpliceFlags, pipe_with, splice};
use std::io;
use tokio::io::Interest;
use tokio::net::TcpStream;

/// More than a pipe takes.
const PIECE_BYTES: usize = 1 << 20;

/// Returns when both directions have ended, or one has failed.
pub(crate) async fn join(one: TcpStream, other: TcpStream) {
    let _ = tokio::try_join!(pass(&one, &other), pass(&other, &one));
    // The bus holds a duplicate of a connection that it has dialled.
    for stream in [one, other] {
        let _ = shutdown(stream, Shutdown::Both);
    }
}

async fn pass(from: &TcpStream, to: &TcpStream) -> io::Result<()> {
    to.set_nodelay(true)?;
    rustix::net::sockopt::set_socket_keepalive(from, true)?;
    let (output, input) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)?;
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
