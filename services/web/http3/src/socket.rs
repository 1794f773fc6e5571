//! The UDP socket as quinn sees it. It also records the first packets of each client for
//! [`crate::server_name`].

use crate::limits::{INITIALS_MAX, SOCKET_BUFFER_BYTES};
use bytes::BytesMut;
use futures_util::stream::{self, BoxStream, StreamExt};
use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncUdpSocket, UdpPoller};
use rustix::io::Errno;
use std::collections::VecDeque;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::Notify;

/// The maximum number of datagrams that Linux combines in one system call (GSO and GRO). quinn
/// would detect this with a socket of its own, which this process cannot create.
const SEGMENTS_MAX: usize = 64;
/// The sizes of a datagram with an Initial packet (RFC 9000, 14.1).
const INITIAL_BYTES: std::ops::RangeInclusive<usize> = 1_200..=1_500;

#[derive(Debug)]
pub(crate) struct Socket {
    udp: UdpSocket,
    state: UdpSocketState,
    /// Cleared if the network device refuses combined datagrams.
    has_gso: AtomicBool,
    /// The most recent datagrams with Initial packets, and their senders.
    initials: Mutex<VecDeque<(SocketAddr, Box<[u8]>)>>,
    /// Notified when an Initial packet arrives.
    pub(crate) on_initial: Notify,
}

impl Socket {
    pub(crate) fn new(socket: OwnedFd) -> io::Result<Self> {
        let state = UdpSocketState::new((&socket).into())?;
        state.set_recv_buffer_size((&socket).into(), SOCKET_BUFFER_BYTES)?;
        Ok(Self {
            udp: UdpSocket::from_std(socket.into())?,
            state,
            has_gso: AtomicBool::new(true),
            initials: Mutex::default(),
            on_initial: Notify::new(),
        })
    }

    /// The recorded datagrams from `client` to the connection id `destination`.
    pub(crate) fn initials_of(&self, client: SocketAddr, destination: &[u8]) -> Vec<BytesMut> {
        let initials = self.initials();
        let own = initials.iter().filter(|(from, datagram)| {
            *from == client && initial_destination(datagram) == Some(destination)
        });
        own.map(|(_, datagram)| BytesMut::from(&**datagram))
            .collect()
    }

    fn initials(&self) -> MutexGuard<'_, VecDeque<(SocketAddr, Box<[u8]>)>> {
        // A panic ends the process.
        self.initials.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn record(&self, buffer: &[u8], meta: &RecvMeta) {
        let received = buffer.get(..meta.len).unwrap_or_default();
        let datagrams = received.chunks(meta.stride.max(1));
        for datagram in datagrams.filter(|one| initial_destination(one).is_some()) {
            let mut initials = self.initials();
            if initials.len() == INITIALS_MAX {
                initials.pop_front();
            }
            initials.push_back((meta.addr, datagram.into()));
            self.on_initial.notify_waiters();
        }
    }
}

/// The destination connection id, if the datagram begins with an Initial packet (RFC 9000, 17.2.2).
pub(crate) fn initial_destination(datagram: &[u8]) -> Option<&[u8]> {
    let ([first, _, _, _, _, length], rest) = datagram.split_first_chunk()?;
    let is_initial = first & 0b1011_0000 == 0b1000_0000 && INITIAL_BYTES.contains(&datagram.len());
    rest.get(..usize::from(*length)).filter(|_| is_initial)
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        let events = stream::unfold(self, |socket| async {
            Some((socket.udp.writable().await, socket))
        });
        Box::pin(Writable(Mutex::new(events.boxed())))
    }

    /// Any error other than a full buffer counts as a lost packet.
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let send = || self.state.try_send((&self.udp).into(), transmit);
        match self.udp.try_io(Interest::WRITABLE, send) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Err(error),
            Err(error) if transmit.segment_size.is_some() && is_gso_refused(&error) => {
                self.has_gso.store(false, Ordering::Relaxed);
            }
            _ => {}
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.udp.poll_recv_ready(context))?;
            let receive = || self.state.recv((&self.udp).into(), buffers, metas);
            if let Ok(count) = self.udp.try_io(Interest::READABLE, receive) {
                let received = buffers.iter().zip(metas.iter()).take(count);
                received.for_each(|(buffer, meta)| self.record(buffer, meta));
                return Poll::Ready(Ok(count));
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.udp.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        match self.has_gso.load(Ordering::Relaxed) {
            true => SEGMENTS_MAX,
            false => 1,
        }
    }

    fn max_receive_segments(&self) -> usize {
        SEGMENTS_MAX
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }
}

/// Linux returns one of these errors for a device that cannot split datagrams.
fn is_gso_refused(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::IO | Errno::INVAL))
}

/// Wakes one connection when the socket has room. The mutex only makes it `Sync`.
struct Writable(Mutex<BoxStream<'static, io::Result<()>>>);

impl std::fmt::Debug for Writable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Writable")
    }
}

impl UdpPoller for Writable {
    fn poll_writable(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let events = self.get_mut().0.get_mut();
        let events = events.unwrap_or_else(PoisonError::into_inner);
        events
            .poll_next_unpin(context)
            .map(|event| event.unwrap_or(Ok(())))
    }
}
