//! A connection between two other nodes that cannot reach each other. The relay copies its TLS
//! records in both directions, and has no keys for them.

use crate::connection::send_all;
use runtime::receive_some;
use rustix::event::{PollFd, PollFlags};
use rustix::io::Errno;
use rustix::net::{Shutdown, shutdown};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

/// The maximum number of reads per direction and loop iteration, so that a fast connection does not
/// delay the others.
const READS_PER_ITERATION_MAX: usize = 4;

/// The TCP connections of the two nodes.
pub(crate) struct Forwarding {
    /// Its description for the log.
    pub(crate) about: String,
    sockets: [OwnedFd; 2],
    /// The data from each socket.
    directions: [Direction; 2],
}

/// One direction. It reads only after it has sent all earlier data.
#[derive(Default)]
struct Direction {
    unsent: Vec<u8>,
    has_ended: bool,
}

impl Forwarding {
    pub(crate) fn new(about: String, sockets: [OwnedFd; 2]) -> Self {
        Self {
            about,
            sockets,
            directions: Default::default(),
        }
    }

    /// Makes progress without waiting. Returns whether both directions have ended. `chunk` is the
    /// read buffer.
    pub(crate) fn advance(&mut self, chunk: &mut [u8]) -> Result<bool, Errno> {
        let ([one, other], [forward, backward]) = (&self.sockets, &mut self.directions);
        forward.copy(one.as_fd(), other.as_fd(), chunk)?;
        backward.copy(other.as_fd(), one.as_fd(), chunk)?;
        Ok(forward.has_ended && backward.has_ended)
    }

    /// The events to poll for. A socket without events of interest is left out, because poll(2)
    /// would report its hang-up again and again.
    pub(crate) fn poll_set(&self) -> impl Iterator<Item = PollFd<'_>> {
        let ([one, other], [forward, backward]) = (&self.sockets, &self.directions);
        let all = [(one, forward, backward), (other, backward, forward)].into_iter();
        all.filter_map(|(socket, from, to)| {
            let mut events = PollFlags::empty();
            events.set(PollFlags::IN, from.unsent.is_empty() && !from.has_ended);
            events.set(PollFlags::OUT, !to.unsent.is_empty());
            (!events.is_empty()).then(|| PollFd::new(socket, events))
        })
    }
}

impl Direction {
    fn copy(
        &mut self,
        from: BorrowedFd<'_>,
        to: BorrowedFd<'_>,
        chunk: &mut [u8],
    ) -> Result<(), Errno> {
        for _ in 0..READS_PER_ITERATION_MAX {
            if self.has_ended || !send_all(to, &mut self.unsent)? {
                break;
            }
            match receive_some(from, chunk) {
                Ok((0, _)) => {
                    self.has_ended = true;
                    // The receiver may have closed the connection already.
                    let _ = shutdown(to, Shutdown::Write);
                }
                Ok((count, _)) => self.unsent = chunk.get(..count).unwrap_or_default().into(),
                Err(Errno::AGAIN) => break,
                Err(errno) => return Err(errno),
            }
        }
        Ok(())
    }
}

impl Drop for Forwarding {
    /// Shuts both sockets down, because the bus holds duplicates of them.
    fn drop(&mut self) {
        for socket in &self.sockets {
            let _ = shutdown(socket, Shutdown::Both);
        }
    }
}
