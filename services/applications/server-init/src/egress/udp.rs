//! Outgoing UDP. Each pair of a source and a destination gets one socket from the bus.

use super::{Egress, bind_udp};
use crate::POLL_INTERVAL;
use crate::datagrams::PACKET;
use nix::libc::{in_addr, in_pktinfo};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrIn, recvmsg, sendmsg, setsockopt,
    sockopt,
};
use std::collections::VecDeque;
use std::io::{self, IoSlice, IoSliceMut};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::os::fd::{AsRawFd, OwnedFd};
use std::rc::Rc;
use std::time::Duration;
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tokio::task::spawn_local;

/// The maximum number of flows to one port. A new one evicts the least recently used.
const FLOWS_MAX: usize = 256;
/// The packets of one flow that can wait for its socket.
const QUEUED_MAX: usize = 256;
/// A flow expires after this time without a packet in either direction (RFC 4787, 4.3).
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_DELAY: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq)]
struct Flow {
    from: SocketAddrV4,
    to: Ipv4Addr,
}

/// Opens the socket for one granted port. The returned future forwards its packets.
pub(super) fn serve(
    egress: Rc<Egress>,
    address: SocketAddr,
) -> io::Result<impl Future<Output = ()>> {
    let inner = Rc::new(bind_udp(address)?);
    setsockopt(&*inner, sockopt::Ipv4PacketInfo, &true)?;
    let open = move |inner: Rc<UdpSocket>, flow: Flow| {
        let (egress, (queue, mut packets)) = (egress.clone(), mpsc::channel(QUEUED_MAX));
        let to = (flow.to, address.port()).into();
        spawn_local(async move {
            let join = async |outer| flow.relay(&inner, outer, &mut packets).await;
            egress.forward(flow.from.into(), to, true, join).await;
            // After a failure, the next packets must not each cost a request to the bus.
            let discard = async { while packets.recv().await.is_some() {} };
            let _ = tokio::time::timeout(RETRY_DELAY, discard).await;
        });
        queue
    };
    Ok(async move {
        // Most recently used first.
        let mut flows = VecDeque::<(Flow, mpsc::Sender<Vec<u8>>)>::new();
        loop {
            let Ok((flow, packet)) = inner.async_io(Interest::READABLE, || receive(&inner)).await
            else {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            };
            let known = flows
                .iter()
                .position(|(one, queue)| *one == flow && !queue.is_closed());
            let (_, queue) = known.and_then(|at| flows.remove(at)).unwrap_or_else(|| {
                flows.retain(|(_, queue)| !queue.is_closed());
                (flow, open(inner.clone(), flow))
            });
            let _ = queue.try_send(packet);
            flows.push_front((flow, queue));
            flows.truncate(FLOWS_MAX);
            tokio::task::consume_budget().await;
        }
    })
}

fn receive(socket: &UdpSocket) -> io::Result<(Flow, Vec<u8>)> {
    PACKET.with_borrow_mut(|buffer| {
        let (mut control, mut parts) = (nix::cmsg_space!(in_pktinfo), [IoSliceMut::new(buffer)]);
        let flags = MsgFlags::empty();
        let message =
            recvmsg::<SockaddrIn>(socket.as_raw_fd(), &mut parts, Some(&mut control), flags)?;
        let (Some(from), Some(ControlMessageOwned::Ipv4PacketInfo(info))) =
            (message.address, message.cmsgs()?.next())
        else {
            return Err(io::ErrorKind::InvalidData.into());
        };
        let (from, to) = (from.into(), info.ipi_addr.s_addr.to_ne_bytes().into());
        let packet = message.iovs().next().unwrap_or_default();
        Ok((Flow { from, to }, packet.into()))
    })
}

impl Flow {
    /// Returns when the flow has expired or was evicted. Undeliverable packets are dropped.
    async fn relay(
        self,
        inner: &UdpSocket,
        outer: OwnedFd,
        packets: &mut mpsc::Receiver<Vec<u8>>,
    ) -> io::Result<()> {
        let outer = UdpSocket::from_std(outer.into())?;
        loop {
            tokio::select! {
                packet = packets.recv() => match packet {
                    Some(packet) => drop(outer.send(&packet).await),
                    None => return Ok(()),
                },
                _ = outer.readable() => drop(PACKET.with_borrow_mut(|buffer| self.respond(&outer, inner, buffer))),
                () = tokio::time::sleep(IDLE_TIMEOUT) => packets.close(),
            }
            tokio::task::consume_budget().await;
        }
    }

    /// Passes one response on, with the flow's destination as its source.
    fn respond(self, outer: &UdpSocket, inner: &UdpSocket, buffer: &mut [u8]) -> io::Result<()> {
        let count = outer.try_recv(buffer)?;
        let source = in_addr {
            s_addr: u32::from_ne_bytes(self.to.octets()),
        };
        let info = in_pktinfo {
            ipi_ifindex: 0,
            ipi_spec_dst: source,
            ipi_addr: source,
        };
        sendmsg(
            inner.as_raw_fd(),
            &[IoSlice::new(buffer.get(..count).unwrap_or_default())],
            &[ControlMessage::Ipv4PacketInfo(&info)],
            MsgFlags::empty(),
            Some(&SockaddrIn::from(self.from)),
        )?;
        Ok(())
    }
}
