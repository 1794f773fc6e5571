//! Proxies between two connections. The bytes stay in the kernel (splice(2)).

use rustix::net::{Shutdown, shutdown};
use rustix::pipe::{PipeFlags, SpliceFlags, fcntl_setpipe_size, pipe_with, splice};
use std::cell::RefCell;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, SemaphorePermit};

/// A single splice of this size indicates a bulk transfer, so the pipe is enlarged.
const BULK_BYTES: usize = 32 << 10;
/// The kernel's default maximum pipe size.
const LARGE_PIPE_BYTES: usize = 1 << 20;
/// Pipe buffers are limited to 64 MiB per user (pipe(7)), and the program shares that quota.
static LARGE_PIPES: Semaphore = Semaphore::const_new(8);
/// The maximum number of empty pipes in the pool. Creating a pipe costs more than forwarding a
/// request.
const PIPES_MAX: usize = 32;

thread_local! {
    static PIPES: RefCell<Vec<Pipe>> = const { RefCell::new(Vec::new()) };
}

struct Pipe {
    output: OwnedFd,
    input: OwnedFd,
    large: Option<SemaphorePermit<'static>>,
}

impl Pipe {
    fn take() -> io::Result<Self> {
        if let Some(pooled) = PIPES.with_borrow_mut(Vec::pop) {
            return Ok(pooled);
        }
        let (output, input) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)?;
        Ok(Self {
            output,
            input,
            large: None,
        })
    }

    fn enlarge(&mut self) {
        if self.large.is_none()
            && let Ok(permit) = LARGE_PIPES.try_acquire()
        {
            // Errors are ignored, because the pipe still works at its current size.
            let _ = fcntl_setpipe_size(&self.input, LARGE_PIPE_BYTES);
            self.large = Some(permit);
        }
    }

    /// Puts an empty pipe back into the pool. A large pipe is returned to the caller instead.
    fn release(self) -> Option<Self> {
        if self.large.is_some() {
            return Some(self);
        }
        PIPES.with_borrow_mut(|pipes| pipes.extend((pipes.len() < PIPES_MAX).then_some(self)));
        None
    }
}

/// Returns when both directions have ended, or one has failed.
pub(crate) async fn join(accepted: TcpStream, opened: TcpStream) {
    let _ = tokio::try_join!(
        copy_stream(&accepted, &opened),
        copy_stream(&opened, &accepted)
    );
}

async fn copy_stream(from: &TcpStream, to: &TcpStream) -> io::Result<()> {
    let _ = to.set_nodelay(true); // A built-in service has a Unix socket.
    rustix::net::sockopt::set_socket_keepalive(from, true)?;
    // Only a large transfer keeps its pipe while it waits, so an idle connection holds no pipe.
    let mut large: Option<Pipe> = None;
    loop {
        let fill = || {
            let pipe = large.take().map_or_else(Pipe::take, Ok)?;
            match move_bytes(from, &pipe.input, LARGE_PIPE_BYTES) {
                Ok(count) => Ok((pipe, count)),
                Err(error) => {
                    large = pipe.release();
                    Err(error)
                }
            }
        };
        let (mut pipe, mut left) = from.async_io(Interest::READABLE, fill).await?;
        if left == 0 {
            pipe.release();
            return Ok(shutdown(to, Shutdown::Write)?);
        }
        if left >= BULK_BYTES {
            pipe.enlarge();
        }
        while left > 0 {
            let empty = || move_bytes(&pipe.output, to, left);
            left -= to.async_io(Interest::WRITABLE, empty).await?;
        }
        large = pipe.release();
    }
}

fn move_bytes(from: impl AsFd, to: impl AsFd, bytes_max: usize) -> io::Result<usize> {
    let flags = SpliceFlags::NONBLOCK;
    Ok(splice(from, None, to, None, bytes_max, flags)?)
}
