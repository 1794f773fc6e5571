//! One relayed connection. It encrypts the data from one socket and sends it to the other, and
//! decrypts the data in the opposite direction, until both directions have ended.
//!
//! A direction reads new data only after it has sent all earlier data. This applies backpressure to
//! the writer and keeps the buffers bounded.

use protocol::tls::SessionKeys;
use runtime::{receive_some, send_some};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::{Shutdown, shutdown};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};
use tls_records::{Error as RecordError, Opened, Opener, Sealer};

/// The size of one read, in bytes.
pub(crate) const CHUNK_BYTES: usize = 64 * 1024;
/// How long to wait for the peer to close its side after the service has closed the connection.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a connection ends early.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// One of the sockets failed.
    #[error(transparent)]
    Socket(#[from] Errno),
    /// The connection ended without close_notify, so data may have been cut off.
    #[error("the connection ended without close_notify")]
    Truncated,
    /// A received record is invalid.
    #[error(transparent)]
    Record(#[from] RecordError),
}

/// The progress of a direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Data may arrive.
    Open,
    /// The source has ended, and the remaining data is being sent.
    Draining,
    /// All data is sent, and the receiver has seen the end.
    Closed,
}

/// A TCP connection and the corresponding end of the service's socket pair.
pub(crate) struct Connection {
    /// Its description for the log.
    pub(crate) about: String,
    wire: OwnedFd,
    service: OwnedFd,
    sealer: Sealer,
    opener: Opener,
    /// From the service to the network: encrypted, not sent yet.
    outgoing: Vec<u8>,
    outbound: Stage,
    /// From the network: an incomplete record.
    record: Vec<u8>,
    /// To the service: decrypted, not sent yet.
    incoming: Vec<u8>,
    inbound: Stage,
    /// Set when the service no longer reads. Received data is then dropped until the peer closes
    /// its side, or until this time.
    linger_until: Option<Instant>,
}

impl Connection {
    /// `None` if the keys are invalid.
    pub(crate) fn new(
        about: String,
        keys: &SessionKeys,
        wire: OwnedFd,
        service: OwnedFd,
    ) -> Option<Self> {
        Some(Self {
            about,
            wire,
            service,
            sealer: Sealer::new(&keys.seal)?,
            opener: Opener::new(&keys.open)?,
            outgoing: Vec::new(),
            outbound: Stage::Open,
            record: Vec::new(),
            incoming: Vec::new(),
            inbound: Stage::Open,
            linger_until: None,
        })
    }

    /// Makes progress in both directions without waiting. Returns whether the connection has ended.
    /// `chunk` is the read buffer.
    pub(crate) fn advance(&mut self, chunk: &mut [u8], now: Instant) -> Result<bool, Error> {
        self.forward_outbound(chunk)?;
        if self.outbound == Stage::Closed
            && self.linger_until.is_none()
            && hung_up(self.service.as_fd())
        {
            self.linger_until = Some(now + LINGER_TIMEOUT);
        }
        self.forward_inbound(chunk, now)?;
        let is_expired = self.linger_until.is_some_and(|until| until <= now);
        Ok(self.outbound == Stage::Closed && (self.inbound == Stage::Closed || is_expired))
    }

    fn forward_outbound(&mut self, chunk: &mut [u8]) -> Result<(), Error> {
        loop {
            if !send_all(self.wire.as_fd(), &mut self.outgoing)? {
                return Ok(());
            }
            match self.outbound {
                Stage::Open => {}
                Stage::Draining => {
                    self.outbound = Stage::Closed;
                    // The peer may have closed the connection already.
                    let _ = shutdown(&self.wire, Shutdown::Write);
                    return Ok(());
                }
                Stage::Closed => return Ok(()),
            }
            let (count, _) = match receive_some(self.service.as_fd(), chunk) {
                Err(Errno::AGAIN) => return Ok(()),
                Err(Errno::CONNRESET) => (0, false),
                other => other?,
            };
            if count == 0 {
                self.sealer.close(&mut self.outgoing)?;
                self.outbound = Stage::Draining;
            }
            let plain = chunk.get(..count).unwrap_or_default();
            self.sealer.seal(plain, &mut self.outgoing)?;
        }
    }

    fn forward_inbound(&mut self, chunk: &mut [u8], now: Instant) -> Result<(), Error> {
        loop {
            match send_all(self.service.as_fd(), &mut self.incoming) {
                Ok(true) => {}
                Ok(false) => return Ok(()),
                Err(Errno::PIPE | Errno::CONNRESET) => {
                    self.incoming = Vec::new();
                    self.linger_until.get_or_insert(now + LINGER_TIMEOUT);
                }
                Err(errno) => return Err(Error::Socket(errno)),
            }
            match self.inbound {
                Stage::Open => {}
                Stage::Draining => {
                    self.inbound = Stage::Closed;
                    let _ = shutdown(&self.service, Shutdown::Write);
                    return Ok(());
                }
                Stage::Closed => return Ok(()),
            }
            let count = match receive_some(self.wire.as_fd(), chunk) {
                Err(Errno::AGAIN) => return Ok(()),
                // The service has closed the connection, so no data is lost.
                Ok((0, _)) | Err(_) if self.linger_until.is_some() => {
                    self.inbound = Stage::Closed;
                    return Ok(());
                }
                Ok((0, _)) => return Err(Error::Truncated),
                Ok((count, _)) => count,
                Err(errno) => return Err(Error::Socket(errno)),
            };
            self.record
                .extend_from_slice(chunk.get(..count).unwrap_or_default());
            let opened = self.open_records();
            if opened.is_err() {
                // The data before the invalid record is authentic. Sends as much of it as possible
                // without waiting.
                let _ = send_all(self.service.as_fd(), &mut self.incoming);
            }
            opened?;
        }
    }

    /// Decrypts the complete records.
    fn open_records(&mut self) -> Result<(), Error> {
        let mut consumed = 0;
        while let Some(rest) = self.record.get_mut(consumed..)
            && let Some((opened, count)) = self.opener.open(rest)?
        {
            consumed += count;
            match opened {
                Opened::Data(plain) => self.incoming.extend_from_slice(plain),
                Opened::Closed => {
                    self.inbound = Stage::Draining;
                    break;
                }
            }
        }
        self.record.drain(..consumed);
        if self.record.is_empty() {
            self.record = Vec::new(); // frees the memory of idle connections
        }
        Ok(())
    }

    /// The events to poll for. A socket without events of interest is left out, because poll(2)
    /// would report its hang-up again and again.
    pub(crate) fn poll_set(&self) -> impl Iterator<Item = PollFd<'_>> {
        let reads = |stage: Stage, queue: &[u8]| match (stage, queue) {
            (Stage::Open, []) => PollFlags::IN,
            _ => PollFlags::empty(),
        };
        let writes = |queue: &[u8]| match queue {
            [] => PollFlags::empty(),
            _ => PollFlags::OUT,
        };
        let wire = reads(self.inbound, &self.incoming) | writes(&self.outgoing);
        let service = reads(self.outbound, &self.outgoing) | writes(&self.incoming);
        let awaits_hang_up = self.outbound == Stage::Closed && self.linger_until.is_none();
        let wire = (!wire.is_empty()).then(|| PollFd::from_borrowed_fd(self.wire.as_fd(), wire));
        let service = (!service.is_empty() || awaits_hang_up)
            .then(|| PollFd::from_borrowed_fd(self.service.as_fd(), service));
        wire.into_iter().chain(service)
    }

    /// The linger deadline, at which the connection is dropped.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.linger_until
    }
}

impl Drop for Connection {
    /// Shuts both sockets down, because the bus holds duplicates of them.
    fn drop(&mut self) {
        let _ = shutdown(&self.wire, Shutdown::Both);
        let _ = shutdown(&self.service, Shutdown::Both);
    }
}

/// Whether the other end is closed.
fn hung_up(socket: BorrowedFd<'_>) -> bool {
    let mut set = [PollFd::from_borrowed_fd(socket, PollFlags::empty())];
    poll(&mut set, Some(&Timespec::default())).is_ok()
        && set.iter().any(|one| one.revents().contains(PollFlags::HUP))
}

/// Sends as much as possible. Returns true when nothing is left.
pub(crate) fn send_all(socket: BorrowedFd<'_>, bytes: &mut Vec<u8>) -> Result<bool, Errno> {
    let mut sent = 0;
    let result = loop {
        let rest = bytes.get(sent..).unwrap_or_default();
        if rest.is_empty() {
            break Ok(true);
        }
        match send_some(socket, &[rest]) {
            Ok(count) => sent += count,
            Err(Errno::AGAIN) => break Ok(false),
            Err(errno) => break Err(errno),
        }
    };
    bytes.drain(..sent);
    if bytes.is_empty() {
        *bytes = Vec::new(); // frees the memory of idle connections
    }
    result
}
