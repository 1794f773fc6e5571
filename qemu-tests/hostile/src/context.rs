//! The resources of an attempt: the process's descriptors, its supervisor, and its ring.

use crate::sys;
use io_uring::IoUring;
use protocol::channel::ReceiveBuffer;
use protocol::start::{HEARTBEAT_MS, SupervisorMessage};
use runtime::Supervisor;
use rustix::io::Errno;
use rustix::net::{
    RecvAncillaryBuffer, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags, recvmsg,
    sendmsg,
};
use std::io::{IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

/// The kernel's limit (`SCM_MAX_FD`); the protocol's limit is lower.
pub(crate) const DESCRIPTORS_MAX: usize = 253;

/// The descriptors of this process, and a ring if it was given one.
pub(crate) struct Context {
    pub(crate) targets: Vec<(String, OwnedFd)>,
    pub(crate) supervisor: Supervisor,
    pub(crate) amount: Option<usize>,
    pub(crate) ring: Option<IoUring>,
}

impl Context {
    pub(crate) fn new(
        targets: Vec<(String, OwnedFd)>,
        supervisor: Supervisor,
        amount: Option<usize>,
        wants_ring: bool,
    ) -> Self {
        let ring = if wants_ring {
            IoUring::new(8).ok()
        } else {
            None
        };
        Self {
            targets,
            supervisor,
            amount,
            ring,
        }
    }

    /// Writes a line to the log; errors are ignored.
    pub(crate) fn log(&self, line: &str) {
        let _ = rustix::io::write(rustix::stdio::stderr(), format!("{line}\n").as_bytes());
    }

    /// The start channel, as a target.
    pub(crate) fn start_channel(&self) -> BorrowedFd<'_> {
        self.supervisor.as_fd()
    }

    /// All channels that it can write to: the start channel and all grants.
    pub(crate) fn channels(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let grants = self.targets.iter().map(|(_, target)| target.as_fd());
        std::iter::once(self.start_channel()).chain(grants)
    }

    /// Submits an operation to the io_uring that the supervisor provides.
    pub(crate) fn submit(&mut self, entry: &io_uring::squeue::Entry) -> Result<(), Errno> {
        let ring = self.ring.as_mut().ok_or(Errno::NODEV)?;
        sys::submit(ring, entry).map(drop)
    }

    /// Sends a packet, without waiting. `Channel` is not used, because it enforces the protocol's
    /// limits.
    pub(crate) fn send(
        channel: BorrowedFd<'_>,
        bytes: &[u8],
        descriptors: &[BorrowedFd<'_>],
    ) -> Result<(), Errno> {
        let mut buffer = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX))];
        let mut control = SendAncillaryBuffer::new(&mut buffer);
        if !descriptors.is_empty() && !control.push(SendAncillaryMessage::ScmRights(descriptors)) {
            return Err(Errno::INVAL);
        }
        let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
        sendmsg(channel, &[IoSlice::new(bytes)], &mut control, flags).map(drop)
    }

    /// Sends heartbeats until the supervisor orders a stop. The profile must allow poll(2).
    pub(crate) fn send_heartbeats(&self) -> Result<(), runtime::Error> {
        let mut buffer = ReceiveBuffer::new();
        loop {
            self.supervisor.alive()?;
            let next = Instant::now() + Duration::from_millis(HEARTBEAT_MS);
            // Errors can be ignored here: reading the supervisor's messages below reports them.
            let _ = runtime::wait([self.supervisor.as_fd()], next);
            while let Some((order, _)) = self.supervisor.order(&mut buffer)? {
                if order == SupervisorMessage::Stop {
                    return Ok(());
                }
            }
        }
    }

    /// Waits without heartbeats until the supervisor orders a stop or ends.
    pub(crate) fn wait_for_stop(&self) {
        let mut buffer = ReceiveBuffer::new();
        loop {
            // Waits with recvmsg, the only blocking call that every profile allows, and then reads
            // the message.
            let mut byte = [0];
            let mut parts = [IoSliceMut::new(&mut byte)];
            let mut control = RecvAncillaryBuffer::default();
            let _ = recvmsg(
                self.start_channel(),
                &mut parts,
                &mut control,
                RecvFlags::PEEK,
            );
            match self.supervisor.order(&mut buffer) {
                Ok(Some((SupervisorMessage::Stop, _))) | Err(_) => return,
                Ok(_) => {}
            }
        }
    }
}
