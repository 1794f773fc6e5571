//! One TLS session between two buses, from a connected socket to its record keys. No operation
//! blocks.
//!
//! The session reads one complete record at a time, and none after the expected frame. So later
//! bytes are still in the socket when the keys are handed over, and no decrypted bytes have to be
//! passed on.

use super::MeshError;
use super::identity::node_key;
use protocol::cluster::NodeKey;
use protocol::mesh::{LINK_FRAME_BYTES_MAX, MESH_FRAME_BYTES_MAX, Mesh, Ticket};
use protocol::stream::{self, Frames};
use protocol::tls::{SessionKeys, TlsVersion};
use protocol::wire;
use runtime::{receive_some, send_some};
use rustix::event::PollFlags;
use rustix::io::Errno;
use rustls::Connection;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

/// The header of a record (RFC 8446, 5.1).
const HEADER_BYTES: usize = 5;
/// change_cipher_spec, alert, handshake and application_data.
const RECORD_KINDS: std::ops::RangeInclusive<u8> = 20..=23;
/// The header before a ticket. It has the form of a record's header, with a content type that TLS
/// does not use.
const TICKET_HEADER: [u8; HEADER_BYTES] = [b'T', 3, 3, 0, size_of::<Ticket>() as u8];
/// The longest body of a record: 2^14 bytes and the overhead of the encryption (RFC 8446, 5.2).
const BODY_BYTES_MAX: usize = 16_384 + 256;
/// The maximum number of bytes that a peer may send before the hand-over. A handshake with raw
/// public keys needs less than 1 KiB.
const SESSION_BYTES_MAX: usize = 16 * 1024;

/// What the peer sent first on an accepted connection.
pub(super) enum FirstRecord {
    Handshake,
    Ticket(Ticket),
}

/// A session in progress.
pub(crate) struct Session {
    socket: OwnedFd,
    tls: Connection,
    /// The received part of the current record.
    record: Vec<u8>,
    received: usize,
    frames: Frames,
    /// Whether the session is a link, which is never handed over.
    is_link: bool,
}

impl Session {
    /// A session over a connected, non-blocking socket.
    pub(crate) fn new(socket: OwnedFd, tls: Connection) -> Self {
        Self {
            socket,
            tls,
            record: Vec::new(),
            received: 0,
            frames: Frames::default(),
            is_link: false,
        }
    }

    /// Makes the session a link, whose total length has no limit.
    pub(super) fn keep_open(&mut self) {
        self.is_link = true;
    }

    /// Reads the first record of an accepted connection; `None` if it has not arrived.
    pub(super) fn receive_first_record(&mut self) -> Result<Option<FirstRecord>, MeshError> {
        let Some(record) = self.read_record()? else {
            return Ok(None);
        };
        let ticket = record.strip_prefix(&TICKET_HEADER);
        match ticket.and_then(|ticket| ticket.try_into().ok()) {
            Some(ticket) => Ok(Some(FirstRecord::Ticket(ticket))),
            None => self.process(&record).map(|()| Some(FirstRecord::Handshake)),
        }
    }

    /// Returns the socket of a connection that has presented a ticket.
    pub(super) fn into_socket(self) -> OwnedFd {
        self.socket
    }

    /// The peer's authenticated key; `None` before the handshake is complete.
    pub(crate) fn peer(&self) -> Option<NodeKey> {
        if self.tls.is_handshaking() {
            return None;
        }
        self.tls.peer_certificates()?.first().and_then(node_key)
    }

    /// Makes progress as far as possible. Returns the next message of the peer, or `None` if it has
    /// not arrived.
    pub(crate) fn receive<T: DeserializeOwned>(&mut self) -> Result<Option<T>, MeshError> {
        let bytes_max = match self.is_link {
            true => LINK_FRAME_BYTES_MAX,
            false => MESH_FRAME_BYTES_MAX,
        };
        loop {
            self.flush()?;
            if let Some(frame) = self.frames.next().map_err(|_| MeshError::InvalidMessage)? {
                if frame.len() > bytes_max {
                    return Err(MeshError::InvalidMessage);
                }
                return wire::decode::<Mesh, T>(frame)
                    .map(Some)
                    .map_err(|_| MeshError::InvalidMessage);
            }
            // The frame is incomplete, and already too long.
            if self.frames.len() > bytes_max + size_of::<u32>() {
                return Err(MeshError::InvalidMessage);
            }
            let Some(record) = self.read_record()? else {
                return Ok(None);
            };
            self.process(&record)?;
        }
    }

    fn process(&mut self, record: &[u8]) -> Result<(), MeshError> {
        let result = self.feed(record);
        if result.is_err() {
            // Tries to send the alert that tells the peer the reason.
            let _ = self.flush();
        }
        result
    }

    fn feed(&mut self, mut record: &[u8]) -> Result<(), MeshError> {
        while !record.is_empty() {
            self.tls.read_tls(&mut record).map_err(errno_of)?;
            let state = self.tls.process_new_packets()?;
            let mut plain = vec![0; state.plaintext_bytes_to_read()];
            self.tls.reader().read_exact(&mut plain).map_err(errno_of)?;
            self.frames.push(&plain);
            if state.peer_has_closed() {
                return Err(MeshError::Closed);
            }
        }
        Ok(())
    }

    /// The next complete record, or `None` if it has not arrived.
    fn read_record(&mut self) -> Result<Option<Vec<u8>>, MeshError> {
        let mut chunk = [0; 2_048];
        loop {
            let missing = match self.record.as_slice() {
                [kind, major, _, high, low, ..] => {
                    let body = usize::from(u16::from_be_bytes([*high, *low]));
                    // Detects another protocol at once, without waiting for a whole record.
                    let is_known =
                        RECORD_KINDS.contains(kind) || self.record.starts_with(&TICKET_HEADER);
                    if !is_known || *major != 3 || body > BODY_BYTES_MAX {
                        return Err(MeshError::InvalidMessage);
                    }
                    HEADER_BYTES + body - self.record.len()
                }
                partial => HEADER_BYTES - partial.len(),
            };
            if missing == 0 {
                return Ok(Some(std::mem::take(&mut self.record)));
            }
            let room = chunk.len().min(missing);
            let room = chunk.get_mut(..room).unwrap_or_default();
            let count = match receive_some(self.socket.as_fd(), room) {
                Err(Errno::AGAIN) => return Ok(None),
                Err(errno) => return Err(MeshError::Socket(errno)),
                Ok((0, _)) => return Err(MeshError::Closed),
                Ok((count, _)) => count,
            };
            self.received += count;
            if !self.is_link && self.received > SESSION_BYTES_MAX {
                return Err(MeshError::InvalidMessage);
            }
            self.record
                .extend_from_slice(chunk.get(..count).unwrap_or_default());
        }
    }

    /// Queues one message. [`Session::flush`] sends it.
    pub(crate) fn send(&mut self, message: &impl Serialize) -> Result<(), MeshError> {
        let bytes = wire::encode::<Mesh>(message).map_err(|_| MeshError::InvalidMessage)?;
        let frame = stream::frame(&bytes).map_err(|_| MeshError::InvalidMessage)?;
        self.tls.writer().write_all(&frame).map_err(errno_of)
    }

    /// Sends queued data. Returns true when all of it is sent.
    pub(crate) fn flush(&mut self) -> Result<bool, MeshError> {
        while self.tls.wants_write() {
            let sent = self.tls.write_tls(&mut SocketWriter(self.socket.as_fd()));
            match sent {
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(errno_of(error)),
            }
        }
        Ok(true)
    }

    /// Queues a close_notify for a peer whose request was denied.
    pub(crate) fn send_close_notify(&mut self) {
        self.tls.send_close_notify();
    }

    /// Whether [`Session::receive`] has work even if the socket has no input.
    pub(super) fn has_backlog(&self) -> bool {
        !self.frames.is_empty() || self.tls.wants_write()
    }

    /// The events to poll for.
    pub(crate) fn poll_flags(&self) -> PollFlags {
        match self.tls.wants_write() {
            true => PollFlags::IN | PollFlags::OUT,
            false => PollFlags::IN,
        }
    }

    /// Returns the socket and the keys for the hand-over. Call it only after everything is flushed.
    ///
    /// # Errors
    ///
    /// [`MeshError::InvalidMessage`] if the peer has sent more than one message, because those
    /// bytes would be lost.
    pub(crate) fn into_keys(self) -> Result<(OwnedFd, SessionKeys), MeshError> {
        if !self.frames.is_empty() || !self.record.is_empty() || self.tls.wants_write() {
            return Err(MeshError::InvalidMessage);
        }
        let secrets = self.tls.dangerous_extract_secrets()?;
        let keys = tls_records::session_keys(TlsVersion::Tls13, secrets);
        Ok((self.socket, keys.ok_or(MeshError::InvalidMessage)?))
    }
}

impl AsFd for Session {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// Sends a ticket as the first bytes of a connection, whose send buffer is therefore empty.
pub(super) fn present_ticket(socket: BorrowedFd<'_>, ticket: Ticket) -> Result<(), Errno> {
    let sent = send_some(socket, &[&TICKET_HEADER, &ticket])?;
    let is_complete = sent == TICKET_HEADER.len() + ticket.len();
    is_complete.ok_or(Errno::NOBUFS)
}

fn errno_of(error: io::Error) -> MeshError {
    MeshError::Socket(Errno::from_io_error(&error).unwrap_or(Errno::IO))
}

/// Lets rustls write to a socket.
struct SocketWriter<'a>(BorrowedFd<'a>);

impl Write for SocketWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        send_some(self.0, &[bytes]).map_err(Into::into)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
