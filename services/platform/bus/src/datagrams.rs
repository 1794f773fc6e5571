//! Forwards datagrams between a service and one UDP peer, without parsing them.
//!
//! A service must not hold the UDP socket. Even on a connected one, sendmsg(2) can name any
//! destination, and seccomp cannot see that address. So the service gets one end of a socket pair.

use protocol::Channel;
use protocol::channel::{ReceiveBuffer, ReceiveError};
use rustix::io::Errno;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, socketpair};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

/// The maximum number of datagrams per direction and loop iteration, so that a flood does not delay
/// the other work of the bus.
const BURST_MAX: usize = 16;

/// What the service may do with the peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    SendAndReceive,
    ReceiveOnly,
}

/// A connected UDP socket, and the bus's end of the pair. A full queue drops datagrams.
pub(crate) struct Forwarder {
    peer: Channel,
    service: Channel,
    access: Access,
}

impl Forwarder {
    /// Returns the forwarder and the service's end.
    pub(crate) fn new(socket: OwnedFd, access: Access) -> Result<(Self, OwnedFd), Errno> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        // A SOCK_DGRAM pair could send to any named Unix socket.
        let (ours, theirs) = socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)?;
        let forwarder = Self {
            peer: socket.into(),
            service: ours.into(),
            access,
        };
        Ok((forwarder, theirs))
    }

    /// The bus's end of the pair, and the UDP socket.
    pub(crate) fn descriptors(&self) -> [BorrowedFd<'_>; 2] {
        [self.service.as_fd(), self.peer.as_fd()]
    }

    /// Forwards the waiting datagrams in both directions. Returns false if the service has hung up,
    /// or has sent something that it may not send.
    pub(crate) fn forward(&self, buffer: &mut ReceiveBuffer) -> bool {
        self.forward_to_service(buffer);
        for _ in 0..BURST_MAX {
            match self.service.receive_into(buffer, RecvFlags::DONTWAIT) {
                Err(ReceiveError::System(Errno::AGAIN)) => break,
                Ok(Some((bytes, _))) if self.access == Access::SendAndReceive => {
                    let sent = self.peer.send(bytes, &[], SendFlags::DONTWAIT);
                    if sent.is_err_and(|errno| errno != Errno::AGAIN) {
                        self.report_unreachable();
                    }
                }
                _ => return false,
            }
        }
        true
    }

    fn forward_to_service(&self, buffer: &mut ReceiveBuffer) {
        for _ in 0..BURST_MAX {
            match self.peer.receive_into(buffer, RecvFlags::DONTWAIT) {
                Err(ReceiveError::System(Errno::AGAIN)) => break,
                Ok(Some((bytes, _))) => _ = self.service.send(bytes, &[], SendFlags::DONTWAIT),
                Err(_) if self.access == Access::SendAndReceive => self.report_unreachable(),
                // A router that rejects the unicast UPnP search can still answer the multicast.
                Err(_) | Ok(None) => {}
            }
        }
    }

    /// An empty packet stands for a socket error, so that the service need not wait for a timeout.
    fn report_unreachable(&self) {
        let _ = self.service.send(&[], &[], SendFlags::DONTWAIT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sockets::dial_datagram;
    use crate::tests::ANY_PORT;
    use std::net::UdpSocket;

    #[test]
    fn sending_without_the_right_hangs_up() {
        let peer = UdpSocket::bind(ANY_PORT).unwrap();
        let socket = dial_datagram(peer.local_addr().unwrap()).unwrap();
        let (forwarder, end) = Forwarder::new(socket, Access::ReceiveOnly).unwrap();
        rustix::io::write(&end, b"secret").unwrap();
        assert!(!forwarder.forward(&mut ReceiveBuffer::new()));
        peer.set_nonblocking(true).unwrap();
        peer.recv(&mut [0; 8]).unwrap_err();
    }
}
