//! A connection in a tokio context, over either transport: packets within a node, or a framed byte
//! stream between nodes.

use crate::Stream;
use crate::batch::{self, Take};
use crate::sys::Watchable;
use protocol::channel::{MessageError, ReceiveBuffer, ReceiveError};
use protocol::tls::SessionKeys;
use protocol::{Channel, Packet};
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags};
use std::cell::RefCell;
use std::io::IoSlice;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::io::unix::AsyncFd;
use tokio::sync::{Mutex, Notify};

/// See [`retry_while_full`].
const FULL_RETRY_DELAY: Duration = Duration::from_millis(1);

thread_local! {
    /// One buffer for all connections of a thread. A packet is copied out of it before any other
    /// task runs.
    pub(crate) static BUFFER: RefCell<ReceiveBuffer> = RefCell::new(ReceiveBuffer::new());
}

/// The transport of a connection.
pub(crate) enum Transport {
    Packets(Channel),
    Frames(Stream),
}

impl AsFd for Transport {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Self::Packets(channel) => channel.as_fd(),
            Self::Frames(stream) => stream.as_fd(),
        }
    }
}

/// A [`Channel`] or a [`Stream`] in a tokio context. Clones share the socket.
#[derive(Clone)]
pub struct AsyncChannel {
    shared: Rc<Shared>,
}

struct Shared {
    socket: AsyncFd<Watchable>,
    closed: Notify,
    /// For streams: ensures that frames are sent one after the other.
    sending: Mutex<()>,
}

impl AsyncChannel {
    /// Registers `channel` with the current runtime.
    pub fn new(channel: Channel) -> std::io::Result<Self> {
        Self::over(Transport::Packets(channel))
    }

    /// Registers a byte stream to another node: see [`Stream`].
    pub fn on_stream(socket: OwnedFd) -> std::io::Result<Self> {
        Self::over(Transport::Frames(Stream::new(socket)))
    }

    /// Registers a TCP connection to another node, whose TLS records this process handles.
    pub(crate) fn with_keys(socket: OwnedFd, keys: &SessionKeys) -> std::io::Result<Self> {
        let stream = Stream::with_keys(socket, keys).ok_or(Errno::INVAL)?;
        Self::over(Transport::Frames(stream))
    }

    fn over(transport: Transport) -> std::io::Result<Self> {
        Ok(Self {
            shared: Rc::new(Shared {
                socket: crate::sys::watch(transport)?,
                closed: Notify::new(),
                sending: Mutex::new(()),
            }),
        })
    }

    fn transport(&self) -> &Transport {
        &self.shared.socket.get_ref().0
    }

    /// Whether the connection goes to another node, so that it cannot carry descriptors.
    pub(crate) fn is_remote(&self) -> bool {
        matches!(self.transport(), Transport::Frames(_))
    }

    /// Whether a new connection should replace this one: see [`Stream::needs_replacement`].
    pub(crate) fn needs_replacement(&self) -> bool {
        matches!(self.transport(), Transport::Frames(stream) if stream.needs_replacement())
    }

    /// See [`Stream::received_bytes`]. 0 for packets, which arrive only as a whole.
    pub(crate) fn received_bytes(&self) -> u64 {
        match self.transport() {
            Transport::Packets(_) => 0,
            Transport::Frames(stream) => stream.received_bytes(),
        }
    }

    /// Whether the event loop has seen the peer hang up. Receives nothing.
    pub fn has_peer_closed(&self) -> bool {
        let mut context = Context::from_waker(Waker::noop());
        let state = self.shared.socket.poll_read_ready(&mut context);
        matches!(state, Poll::Ready(Ok(guard)) if guard.ready().is_read_closed())
    }

    /// The next packet or frame, or `None` when the peer has hung up. Cancel-safe.
    pub async fn receive(&self) -> Result<Option<Packet>, ReceiveError> {
        let copy = |bytes: &[u8], descriptors| Packet {
            bytes: bytes.to_vec(),
            descriptors,
        };
        self.receive_with(copy).await
    }

    /// Like [`AsyncChannel::receive`], but `read` borrows the bytes from the receive buffer.
    async fn receive_with<T>(
        &self,
        read: impl Fn(&[u8], Vec<OwnedFd>) -> T,
    ) -> Result<Option<T>, ReceiveError> {
        loop {
            let ready = self.shared.socket.readable().await;
            let mut ready = ready.map_err(errno_of).map_err(ReceiveError::System)?;
            let received = match self.transport() {
                Transport::Packets(socket) => BUFFER.with_borrow_mut(|buffer| {
                    let packet = socket.receive_into(buffer, RecvFlags::DONTWAIT)?;
                    Ok(packet.map(|(bytes, descriptors)| read(bytes, descriptors)))
                }),
                Transport::Frames(stream) => stream.receive_with(|bytes| read(bytes, Vec::new())),
            };
            match received {
                Err(ReceiveError::System(Errno::AGAIN)) => ready.clear_ready(),
                other => return other,
            }
        }
    }

    /// The messages of the next packet or frame with its descriptors, or `None` when the peer has
    /// hung up. Cancel-safe. Decodes them in the receive buffer, to save a copy.
    pub async fn receive_messages<T>(
        &self,
        take: Take<T>,
    ) -> Result<Option<(Vec<T>, Vec<OwnedFd>)>, MessageError> {
        let decode = |bytes: &[u8], descriptors| Ok((batch::messages(bytes, take)?, descriptors));
        let received = self.receive_with(decode).await;
        let received = received.map_err(MessageError::Receive)?;
        received.transpose().map_err(MessageError::Decode)
    }

    /// Calls `accept` on the listening socket until it no longer returns `EAGAIN`. Cancel-safe.
    pub async fn readable<T>(
        &self,
        mut accept: impl FnMut(BorrowedFd<'_>) -> Result<T, Errno>,
    ) -> std::io::Result<T> {
        loop {
            let mut ready = self.shared.socket.readable().await?;
            match accept(self.shared.socket.get_ref().as_fd()) {
                Err(Errno::AGAIN) => ready.clear_ready(),
                other => return other.map_err(Into::into),
            }
        }
    }

    /// Sends one packet or frame. Waits while the peer's queue is full. Cancel-safe: a packet is
    /// sent completely or not at all, and the rest of an interrupted frame is sent before the next
    /// one.
    pub async fn send(
        &self,
        bytes: &[u8],
        descriptors: &[BorrowedFd<'_>],
    ) -> Result<(), MessageError> {
        match self.transport() {
            Transport::Packets(_) => {
                retry_while_full(|| self.try_send(&[IoSlice::new(bytes)], descriptors)).await
            }
            Transport::Frames(_) if !descriptors.is_empty() => {
                crate::error!("message not sent: descriptors cannot leave the node");
                Err(MessageError::Send(Errno::OPNOTSUPP))
            }
            Transport::Frames(_) => {
                let sent = self.send_frames(|stream| stream.begin(bytes)).await;
                sent.map_err(MessageError::Send)
            }
        }
    }

    /// Sends one packet without waiting. Fails on a connection to another node.
    pub(crate) fn try_send(
        &self,
        parts: &[IoSlice<'_>],
        descriptors: &[BorrowedFd<'_>],
    ) -> Result<(), Errno> {
        match self.transport() {
            Transport::Packets(socket) => {
                socket.send_parts(parts, descriptors, SendFlags::DONTWAIT)
            }
            Transport::Frames(_) => Err(Errno::OPNOTSUPP),
        }
    }

    /// Calls `begin` once all earlier frames are sent, and sends the rest of the frames that it
    /// starts. Keeps the result of `begin` until then. Fails on a connection within the node.
    pub(crate) async fn send_frames<T>(
        &self,
        begin: impl FnOnce(&Stream) -> Result<T, Errno>,
    ) -> Result<(), Errno> {
        let Transport::Frames(stream) = self.transport() else {
            return Err(Errno::OPNOTSUPP);
        };
        let _turn = self.shared.sending.lock().await;
        self.flush(stream).await?; // the rest of a frame whose sender was cancelled
        let _kept = begin(stream)?;
        self.flush(stream).await
    }

    async fn flush(&self, stream: &Stream) -> Result<(), Errno> {
        loop {
            match stream.flush() {
                Err(Errno::AGAIN) => {}
                other => return other,
            }
            let mut ready = self.shared.socket.writable().await.map_err(errno_of)?;
            // Buffer space may have become free since the last attempt, in which case the kernel
            // would report no further event.
            match stream.flush() {
                Err(Errno::AGAIN) => ready.clear_ready(),
                other => return other,
            }
        }
    }

    /// Ends the connection for every process that holds a duplicate of it.
    pub fn hang_up(&self) {
        match self.transport() {
            Transport::Packets(socket) => {
                let _ = rustix::net::shutdown(socket, rustix::net::Shutdown::Both);
            }
            Transport::Frames(stream) => stream.hang_up(),
        }
    }

    /// Wakes the task that waits in [`AsyncChannel::closed`].
    pub(crate) fn close(&self) {
        self.shared.closed.notify_one();
    }

    /// Waits for [`AsyncChannel::close`].
    pub(crate) async fn closed(&self) {
        self.shared.closed.notified().await;
    }
}

impl AsFd for AsyncChannel {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.transport().as_fd()
    }
}

/// Retries every [`FULL_RETRY_DELAY`] while the send queue is full, instead of polling for
/// writability. The kernel would signal writability after each packet that the peer reads, which
/// would wake this thread for every call. Full queues are rare.
pub(crate) async fn retry_while_full(
    send: impl Fn() -> Result<(), Errno>,
) -> Result<(), MessageError> {
    loop {
        match send() {
            Err(Errno::AGAIN) => tokio::time::sleep(FULL_RETRY_DELAY).await,
            other => return other.map_err(MessageError::Send),
        }
    }
}

pub(crate) fn errno_of(error: std::io::Error) -> Errno {
    Errno::from_io_error(&error).unwrap_or(Errno::IO)
}
