//! One end of a connection to another node: whole messages as frames of a byte stream.
//! [`Channel`](protocol::Channel) does the same with packets.
//!
//! The descriptor is either a TCP socket whose records the kernel encrypts and decrypts (kTLS,
//! `tls` in the kernel's networking documentation), or one end of a stream socket pair whose other
//! end is held by the relay. Both are read and written in the same way. The kernel returns records
//! other than application data only to a receiver that asks for the record's type. A plain receive
//! fails with `EIO` if such a record is next. A stream never delivers descriptors, because it
//! provides no buffer for them.
//!
//! A service with `session_keys` in its manifest needs no relay: it gets the TCP socket with the
//! keys, and handles the [records](crate::records) itself.

use crate::records::Records;
use crate::sys;
use protocol::channel::{MessageError, ReceiveError};
use protocol::stream::{FRAME_BYTES_MAX, Frames};
use protocol::tls::SessionKeys;
use protocol::wire::{self, Conversation};
use rustix::io::Errno;
use rustix::net::{
    RecvAncillaryBuffer, RecvFlags, ReturnFlags, SendAncillaryBuffer, SendFlags, Shutdown, recvmsg,
    sendmsg, shutdown,
};
use serde::{Serialize, de::DeserializeOwned};
use std::cell::{Cell, RefCell};
use std::io::{IoSlice, IoSliceMut};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

/// The size of one read in bytes: eight TLS records.
const CHUNK_BYTES: usize = 128 * 1024;
/// A connection is replaced after this many bytes or at this age. Its keys never change, and
/// AES-GCM keys are safe for several times as many bytes (RFC 8446, 5.5).
const TRAFFIC_BYTES_MAX: u64 = 64 << 30;
const AGE_MAX: Duration = Duration::from_secs(24 * 60 * 60);

thread_local! {
    static CHUNK: RefCell<Box<[u8]>> = RefCell::new(vec![0; CHUNK_BYTES].into_boxed_slice());
}

/// A TLS record other than application data.
pub(crate) enum Control {
    /// The alert close_notify, which ends a stream cleanly.
    CloseNotify,
    /// Any other record. No peer may send one here.
    Other,
}

/// One end of a stream of frames. All operations are non-blocking.
pub struct Stream {
    socket: OwnedFd,
    incoming: RefCell<Frames>,
    /// The tail of a frame that did not fit in the socket buffer, and how much of it is sent.
    outgoing: RefCell<Vec<u8>>,
    outgoing_sent: Cell<usize>,
    /// `None` if the kernel or the relay handles the TLS records.
    records: Option<Box<RefCell<Records>>>,
    /// Whether the kernel handles the TLS records of this socket. Detected on the first read: with
    /// kTLS, the kernel sets `MSG_CTRUNC` because there is no buffer for the record type.
    has_ktls: Cell<bool>,
    ended: Cell<bool>,
    traffic: Cell<u64>,
    /// The received part of `traffic`.
    received_bytes: Cell<u64>,
    created: Instant,
}

impl Stream {
    /// Wraps `socket`, which must be connected and of type `SOCK_STREAM`. Dropping it
    /// shuts the socket down, because the bus holds a duplicate.
    pub fn new(socket: OwnedFd) -> Self {
        Self {
            socket,
            incoming: RefCell::default(),
            outgoing: RefCell::default(),
            outgoing_sent: Cell::new(0),
            records: None,
            has_ktls: Cell::new(false),
            ended: Cell::new(false),
            traffic: Cell::new(0),
            received_bytes: Cell::new(0),
            created: Instant::now(),
        }
    }

    /// Like [`Stream::new`], for a socket that carries TLS records. `None` if the keys are invalid.
    pub(crate) fn with_keys(socket: OwnedFd, keys: &SessionKeys) -> Option<Self> {
        let mut stream = Self::new(socket);
        stream.records = Some(Box::new(RefCell::new(Records::new(keys)?)));
        Some(stream)
    }

    /// The next message in conversation `C`, or `None` when the peer has ended the stream cleanly.
    ///
    /// # Errors
    ///
    /// `EAGAIN` ([`MessageError::would_block`]) if no complete message has arrived.
    /// [`ReceiveError::Truncated`] if the peer announces a frame beyond [`FRAME_BYTES_MAX`].
    /// [`ReceiveError::Cut`] if the stream ended in any other way. After these two errors, or an
    /// invalid message, the caller must close the connection.
    pub fn receive_message<C: Conversation, T: DeserializeOwned>(
        &self,
    ) -> Result<Option<T>, MessageError> {
        let received = self
            .receive_with(wire::decode::<C, T>)
            .map_err(MessageError::Receive)?;
        received.transpose().map_err(MessageError::Decode)
    }

    /// Passes the next frame to `take`. Otherwise behaves like [`Stream::receive_message`].
    pub(crate) fn receive_with<T>(
        &self,
        take: impl FnOnce(&[u8]) -> T,
    ) -> Result<Option<T>, ReceiveError> {
        loop {
            match self.incoming.borrow_mut().next() {
                Err(_) => return Err(ReceiveError::Truncated),
                Ok(Some(frame)) => return Ok(Some(take(frame))),
                Ok(None) if self.ended.get() => return Ok(None),
                Ok(None) => {}
            }
            self.read()?;
        }
    }

    /// Reads the bytes that have arrived, or records the end of the stream.
    fn read(&self) -> Result<(), ReceiveError> {
        let count = CHUNK.with_borrow_mut(|chunk| {
            if let Some(records) = &self.records {
                let receive = |room: &mut [u8]| Ok(receive_some(self.socket.as_fd(), room)?.0);
                let mut frames = self.incoming.borrow_mut();
                return records.borrow_mut().read(chunk, &mut frames, receive);
            }
            let (count, has_ktls) = receive_some(self.socket.as_fd(), chunk)?;
            self.has_ktls.set(self.has_ktls.get() || has_ktls);
            self.incoming
                .borrow_mut()
                .push(chunk.get(..count).unwrap_or_default());
            Ok(count)
        });
        let close_notify = match count {
            Err(Errno::IO) => match sys::control_record(self.socket.as_fd()) {
                Ok(Control::CloseNotify) => true,
                Ok(Control::Other) => return Err(ReceiveError::System(Errno::BADMSG)),
                Err(errno) => return Err(ReceiveError::System(errno)),
            },
            Err(Errno::CONNRESET) => return Err(ReceiveError::Cut),
            Err(errno) => return Err(ReceiveError::System(errno)),
            // Without kTLS, an end between two frames is clean even without close_notify, which a
            // killed service cannot send. Its callers still learn that their calls are lost.
            Ok(0) => !self.has_ktls.get(),
            Ok(count) => {
                self.traffic.set(self.traffic.get() + count as u64);
                self.received_bytes
                    .set(self.received_bytes.get() + count as u64);
                return Ok(());
            }
        };
        if !close_notify || !self.incoming.borrow().is_empty() {
            return Err(ReceiveError::Cut);
        }
        self.ended.set(true);
        Ok(())
    }

    /// Sends `message` in one frame. [`Stream::flush`] sends whatever does not fit in the socket
    /// buffer now.
    ///
    /// # Errors
    ///
    /// `EAGAIN` if the previous frame has not been sent completely. In that case no part of this
    /// message is sent.
    pub fn send_message<C: Conversation>(
        &self,
        message: &impl Serialize,
    ) -> Result<(), MessageError> {
        let bytes = wire::encode::<C>(message).map_err(MessageError::Decode)?;
        self.flush().map_err(MessageError::Send)?;
        self.begin(&bytes).map_err(MessageError::Send)
    }

    /// Starts a new frame with `bytes`: sends as much as possible now and keeps the rest. The
    /// previous frame must be complete.
    pub(crate) fn begin(&self, bytes: &[u8]) -> Result<(), Errno> {
        self.begin_all(&[bytes])
    }

    /// Like [`Stream::begin`], with one frame for each of up to 512 messages and one system call.
    /// After an error nothing was sent.
    pub(crate) fn begin_all(&self, messages: &[&[u8]]) -> Result<(), Errno> {
        let head = |bytes: &&[u8]| match u32::try_from(bytes.len()) {
            Ok(length) if bytes.len() <= FRAME_BYTES_MAX => Ok(length.to_le_bytes()),
            _ => Err(Errno::MSGSIZE),
        };
        let heads = messages.iter().map(head).collect::<Result<Vec<_>, _>>()?;
        let frames = heads.iter().zip(messages);
        let parts = frames.flat_map(|(head, bytes)| [IoSlice::new(head), IoSlice::new(bytes)]);
        let parts: Vec<IoSlice<'_>> = parts.collect();
        if let Some(records) = &self.records {
            let sealed = records.borrow_mut().seal(&parts)?;
            let sent = self.send_once(&[IoSlice::new(&sealed)])?;
            if sent < sealed.len() {
                self.outgoing.replace(sealed);
                self.outgoing_sent.set(sent);
            }
            return Ok(());
        }
        let mut sent = self.send_once(&parts)?;
        let mut outgoing = self.outgoing.borrow_mut();
        for part in &parts {
            outgoing.extend_from_slice(part.get(sent..).unwrap_or_default());
            sent = sent.saturating_sub(part.len());
        }
        Ok(())
    }

    /// Sends as much as the socket buffer takes, which may be nothing. Returns the byte count.
    fn send_once(&self, parts: &[IoSlice<'_>]) -> Result<usize, Errno> {
        let sent = match send_slices(self.socket.as_fd(), parts) {
            Err(Errno::AGAIN) => 0,
            other => other?,
        };
        self.traffic.set(self.traffic.get() + sent as u64);
        Ok(sent)
    }

    /// Sends the rest of the current frame. `EAGAIN` if there is still no room for all of it.
    pub fn flush(&self) -> Result<(), Errno> {
        let mut outgoing = self.outgoing.borrow_mut();
        while let Some(rest @ [_, ..]) = outgoing.get(self.outgoing_sent.get()..) {
            match self.send_once(&[IoSlice::new(rest)])? {
                0 => return Err(Errno::AGAIN),
                count => self.outgoing_sent.set(self.outgoing_sent.get() + count),
            }
        }
        *outgoing = Vec::new(); // frees the memory of idle connections
        self.outgoing_sent.set(0);
        Ok(())
    }

    /// Whether a frame is incomplete. The caller must then flush it when the socket is writable.
    pub fn is_sending(&self) -> bool {
        !self.outgoing.borrow().is_empty()
    }

    /// The number of received bytes, including those of an incomplete frame.
    pub(crate) fn received_bytes(&self) -> u64 {
        self.received_bytes.get()
    }

    /// Whether the connection has carried so many bytes, or is so old, that a new one should
    /// replace it.
    pub fn needs_replacement(&self) -> bool {
        self.traffic.get() >= TRAFFIC_BYTES_MAX || self.created.elapsed() >= AGE_MAX
    }

    /// Ends the connection for every process that holds a duplicate of it. Sends close_notify
    /// first, unless a frame is incomplete: the peer must see that as an error.
    pub fn hang_up(&self) {
        if self.has_ktls.get() && !self.is_sending() {
            let _ = sys::send_close_notify(self.socket.as_fd());
        }
        if let Some(records) = self.records.as_ref().filter(|_| !self.is_sending())
            && let Some(record) = records.borrow_mut().close_notify()
        {
            let _ = self.send_once(&[IoSlice::new(&record)]);
        }
        let _ = shutdown(&self.socket, Shutdown::Both);
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.hang_up();
    }
}

impl AsFd for Stream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// A non-blocking receive. Returns the byte count, and whether the kernel handles the TLS records
/// of this socket. A count of 0 means EOF. Uses recvmsg(2), which every profile allows, without
/// room for descriptors.
pub fn receive_some(socket: BorrowedFd<'_>, into: &mut [u8]) -> Result<(usize, bool), Errno> {
    loop {
        let mut no_ancillary = RecvAncillaryBuffer::default();
        let mut parts = [IoSliceMut::new(into)];
        match recvmsg(socket, &mut parts, &mut no_ancillary, RecvFlags::DONTWAIT) {
            Err(Errno::INTR) => continue,
            Err(errno) => return Err(errno),
            Ok(received) => {
                return Ok((received.bytes, received.flags.contains(ReturnFlags::CTRUNC)));
            }
        }
    }
}

/// A non-blocking, possibly partial send. Returns the byte count. Uses sendmsg(2), which every
/// profile allows.
pub fn send_some(socket: BorrowedFd<'_>, parts: &[&[u8]]) -> Result<usize, Errno> {
    let parts: [IoSlice<'_>; 2] =
        std::array::from_fn(|at| IoSlice::new(parts.get(at).copied().unwrap_or_default()));
    send_slices(socket, &parts)
}

fn send_slices(socket: BorrowedFd<'_>, parts: &[IoSlice<'_>]) -> Result<usize, Errno> {
    let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
    loop {
        match sendmsg(socket, parts, &mut SendAncillaryBuffer::default(), flags) {
            Err(Errno::INTR) => continue,
            other => return other,
        }
    }
}
