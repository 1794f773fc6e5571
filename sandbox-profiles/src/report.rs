//! The child's report to its spawner before exec: one packet of fixed size.
//!
//! The report names a descriptor by its number in the child, and the spawner fetches it with
//! pidfd_getfd. SCM_RIGHTS is not used: the kernel counts descriptors in flight per user, so a
//! service that floods its channel with them could keep that user's other services from starting.

use crate::error::{MissingSet, Step};
use rustix::io::Errno;
use rustix::net::{
    RecvAncillaryBuffer, RecvFlags, SendAncillaryBuffer, SendFlags, recvmsg, sendmsg,
};
use std::io::{IoSlice, IoSliceMut};
use std::os::fd::{BorrowedFd, RawFd};

/// A packet: kind, step, two bytes of missing isolation, errno or number.
const PACKET_BYTES: usize = 8;
const CONFINED: u8 = 1;
const FAILED: u8 = 2;
const MAP_IDS: u8 = 3;
const CONTINUE: u8 = 4;
const NO_NUMBER: i32 = -1;

/// A report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Report {
    /// The child is confined and about to exec. Carries the unavailable isolation features, and the
    /// listener's descriptor number if the profile has a listener.
    Confined(MissingSet, Option<RawFd>),
    /// This step failed and the child exits.
    Failed(Step, Errno),
    /// The child has a new user namespace, and waits for its id maps. Carries the descriptor number
    /// of its /proc directory.
    MapIds(RawFd),
    /// Sent by the spawner to resume a waiting child.
    Continue,
}

impl Report {
    fn to_bytes(self) -> [u8; PACKET_BYTES] {
        let (kind, step, missing, number) = match self {
            Self::Confined(missing, number) => {
                (CONFINED, 0, missing.0, number.unwrap_or(NO_NUMBER))
            }
            Self::Failed(step, errno) => (FAILED, step as u8, 0, errno.raw_os_error()),
            Self::MapIds(number) => (MAP_IDS, 0, 0, number),
            Self::Continue => (CONTINUE, 0, 0, NO_NUMBER),
        };
        let [a, b, c, d] = number.to_le_bytes();
        let [low, high] = missing.to_le_bytes();
        [kind, step, low, high, a, b, c, d]
    }

    fn from_bytes(bytes: [u8; PACKET_BYTES]) -> Option<Self> {
        let [kind, step, low, high, a, b, c, d] = bytes;
        let missing = u16::from_le_bytes([low, high]);
        let number = i32::from_le_bytes([a, b, c, d]);
        match kind {
            CONFINED => {
                let number = (number != NO_NUMBER).then_some(number);
                Some(Self::Confined(MissingSet(missing), number))
            }
            FAILED => Some(Self::Failed(
                Step::from_number(step)?,
                Errno::from_raw_os_error(number),
            )),
            MAP_IDS => Some(Self::MapIds(number)),
            CONTINUE => Some(Self::Continue),
            _ => None,
        }
    }
}

/// Sends a report. Allocates nothing, and makes one call, sendmsg, which every profile allows.
pub(crate) fn send(channel: BorrowedFd<'_>, report: Report) -> Result<(), Errno> {
    let bytes = report.to_bytes();
    let mut control = SendAncillaryBuffer::default();
    sendmsg(
        channel,
        &[IoSlice::new(&bytes)],
        &mut control,
        SendFlags::NOSIGNAL,
    )
    .map(|_| ())
}

/// Sends a report, and waits until the spawner has acted on it.
pub(crate) fn send_and_wait(channel: BorrowedFd<'_>, report: Report) -> Result<(), Errno> {
    send(channel, report)?;
    match receive(channel)? {
        Some(Report::Continue) => Ok(()),
        _ => Err(Errno::BADMSG),
    }
}

/// Fails if the other end is closed. No report may be waiting.
pub(crate) fn require_open(channel: BorrowedFd<'_>) -> Result<(), Errno> {
    match receive_with(channel, RecvFlags::DONTWAIT) {
        Err(Errno::AGAIN) => Ok(()),
        Err(error) => Err(error),
        Ok(None) => Err(Errno::PIPE),
        Ok(Some(_)) => Err(Errno::BADMSG),
    }
}

/// Waits for the next report. Returns None if exec or exit has closed the other end.
pub(crate) fn receive(channel: BorrowedFd<'_>) -> Result<Option<Report>, Errno> {
    receive_with(channel, RecvFlags::empty())
}

fn receive_with(channel: BorrowedFd<'_>, flags: RecvFlags) -> Result<Option<Report>, Errno> {
    let mut bytes = [0; PACKET_BYTES];
    let received = loop {
        let mut control = RecvAncillaryBuffer::default();
        let mut parts = [IoSliceMut::new(&mut bytes)];
        match recvmsg(channel, &mut parts, &mut control, flags) {
            Err(Errno::INTR) => {}
            other => break other?,
        }
    };
    match received.bytes {
        0 => Ok(None),
        PACKET_BYTES => Report::from_bytes(bytes).map(Some).ok_or(Errno::BADMSG),
        _ => Err(Errno::BADMSG),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed test may panic")]
    use super::*;
    use crate::error::Missing;
    use rustix::net::{AddressFamily, SocketFlags, SocketType, socketpair};
    use std::os::fd::AsFd;

    #[test]
    fn reports_arrive_in_order_before_eof() {
        let flags = SocketFlags::CLOEXEC;
        let (here, there) =
            socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None).unwrap();
        let mut missing = MissingSet::default();
        missing.insert(Missing::Landlock);
        let reports = [
            Report::Confined(missing, Some(6)),
            Report::Confined(MissingSet::default(), None),
            Report::Failed(Step::Exec, Errno::NOENT),
            Report::MapIds(5),
            Report::Continue,
        ];
        for report in reports {
            send(there.as_fd(), report).unwrap();
            assert_eq!(receive(here.as_fd()), Ok(Some(report)));
        }
        assert_eq!(require_open(here.as_fd()), Ok(()));
        drop(there);
        assert_eq!(require_open(here.as_fd()), Err(Errno::PIPE));
        assert_eq!(receive(here.as_fd()), Ok(None));
    }

    #[test]
    fn an_unknown_report_is_refused() {
        assert_eq!(Report::from_bytes([9, 0, 0, 0, 0, 0, 0, 0]), None);
        assert_eq!(Report::from_bytes([FAILED, 200, 0, 0, 1, 0, 0, 0]), None);
    }
}
