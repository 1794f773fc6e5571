//! The unsafe code of this crate, which handles raw descriptors: the start channel that the spawner
//! passes as descriptor 3, the registration with tokio, the control records of kernel TLS, and two
//! calls that no crate wraps.
#![allow(
    unsafe_code,
    reason = "a number becomes an owned descriptor exactly once, here; and no library sends a record's type"
)]

use crate::channel::{Transport, errno_of};
use crate::stream::Control;
use nix::sys::socket::{ControlMessageOwned, MsgFlags, TlsGetRecordType, recvmsg};
use protocol::Channel;
use rustix::io::Errno;
use std::io::IoSliceMut;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

static TAKEN: AtomicBool = AtomicBool::new(false);

/// Takes descriptor 3. Returns `None` after the first call.
pub(crate) fn start_channel() -> Option<OwnedFd> {
    if TAKEN.swap(true, Ordering::SeqCst) {
        return None;
    }
    // SAFETY: the spawner leaves an open descriptor on 3 (sandbox-profiles), nothing in this
    // process opened or took it before (this is the first statement of every role), and `TAKEN`
    // makes this the only owner.
    Some(unsafe { OwnedFd::from_raw_fd(3) })
}

/// Ends the process from any thread. If two threads exit through `std` at the same time, the second
/// one calls pause(2), which the profiles do not allow.
pub fn exit_immediately(status: i32) -> ! {
    // SAFETY: _exit has no preconditions.
    unsafe { libc::_exit(status) }
}

/// Makes an unconnected IPv6 socket prefer a stable source address to a temporary one (RFC 5014).
///
/// # Errors
/// Those of setsockopt(2).
pub fn prefer_stable_source(socket: BorrowedFd<'_>) -> Result<(), Errno> {
    use nix::libc::{IPPROTO_IPV6, IPV6_ADDR_PREFERENCES, IPV6_PREFER_SRC_PUBLIC, setsockopt};
    let value: i32 = IPV6_PREFER_SRC_PUBLIC;
    let (number, pointer) = (socket.as_raw_fd(), (&raw const value).cast());
    // SAFETY: `socket` is borrowed, so it is open. The kernel reads 4 bytes from `value`, which has
    // this size and outlives the call.
    let result = unsafe { setsockopt(number, IPPROTO_IPV6, IPV6_ADDR_PREFERENCES, pointer, 4) };
    match result {
        0 => Ok(()),
        _ => Err(Errno::from_raw_os_error(nix::errno::Errno::last_raw())),
    }
}

/// tokio only registers types that expose their descriptor's number, which [`Channel`] deliberately
/// hides.
pub(crate) struct Watchable<T = Transport>(pub(crate) T);

impl AsFd for Watchable {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl<T: AsFd> AsRawFd for Watchable<T> {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_fd().as_raw_fd()
    }
}

/// Registers a connection with the current runtime for reading and, if it is a stream, for writing.
pub(crate) fn watch(transport: Transport) -> std::io::Result<AsyncFd<Watchable>> {
    let interest = match transport {
        Transport::Packets(_) => Interest::READABLE,
        Transport::Frames(_) => Interest::READABLE | Interest::WRITABLE,
    };
    // SAFETY: the number must stay valid and the same until the registration ends. `Watchable` owns
    // its socket, never replaces it, and is moved into the registration, which drops it only after
    // deregistering.
    unsafe { AsyncFd::register_with_interest(Watchable(transport), interest) }.map_err(Into::into)
}

/// Registers a channel that is shared with other owners, for reading.
pub(crate) fn watch_shared(
    channel: Arc<Channel>,
) -> std::io::Result<AsyncFd<Watchable<Arc<Channel>>>> {
    // SAFETY: as in `watch`. The `Arc` keeps the socket open, and lets nobody replace it.
    unsafe { AsyncFd::register_with_interest(Watchable(channel), Interest::READABLE) }
        .map_err(Into::into)
}

/// Receives the next record after a plain receive has failed with `EIO`, which means that it is not
/// application data. This only happens on TCP sockets, which carry no descriptors.
pub(crate) fn control_record(socket: BorrowedFd<'_>) -> Result<Control, Errno> {
    let mut record = [0; 256];
    let mut space = nix::cmsg_space!(u8);
    let mut parts = [IoSliceMut::new(&mut record)];
    let flags = MsgFlags::MSG_DONTWAIT;
    let received = recvmsg::<()>(socket.as_raw_fd(), &mut parts, Some(&mut space), flags)
        .map_err(|errno| Errno::from_raw_os_error(errno as i32))?;
    let bytes = received.bytes;
    let mut messages = received.cmsgs().map_err(|_| Errno::BADMSG)?;
    let is_alert = messages.any(|message| {
        let kind = TlsGetRecordType::Alert;
        matches!(message, ControlMessageOwned::TlsGetRecordType(one) if one == kind)
    });
    // An alert is its level and its description; close_notify is description 0 (RFC 8446, 6).
    match (is_alert, bytes, record) {
        (true, 2, [_, 0, ..]) => Ok(Control::CloseNotify),
        _ => Ok(Control::Other),
    }
}

/// Sends close_notify on a socket with kernel TLS (`tls` in the kernel's networking documentation).
pub(crate) fn send_close_notify(socket: BorrowedFd<'_>) -> Result<(), Errno> {
    const TLS_SET_RECORD_TYPE: libc::c_int = 1;
    const ALERT: u8 = 21;
    /// Room for the header of one control message and one byte, aligned as the header.
    const SPACE: usize = 4;
    let mut alert = [1_u8, 0];
    let mut part = libc::iovec {
        iov_base: alert.as_mut_ptr().cast(),
        iov_len: alert.len(),
    };
    let mut space = [0_u64; SPACE];
    // SAFETY: all zero is a valid value of this structure of numbers and pointers.
    let mut message: libc::msghdr = unsafe { std::mem::zeroed() };
    message.msg_iov = &raw mut part;
    message.msg_iovlen = 1;
    message.msg_control = space.as_mut_ptr().cast();
    // SAFETY: arithmetic on its argument only.
    message.msg_controllen = unsafe { libc::CMSG_SPACE(1) } as usize;
    debug_assert!(message.msg_controllen <= size_of_val(&space));
    // SAFETY: `message` points to a live buffer with the size and alignment of a header.
    let header = unsafe { libc::CMSG_FIRSTHDR(&raw const message) };
    // SAFETY: not null, since the buffer has room for a header; it points into `space`.
    let header = unsafe { &mut *header };
    header.cmsg_level = libc::SOL_TLS;
    header.cmsg_type = TLS_SET_RECORD_TYPE;
    // SAFETY: arithmetic on its argument only.
    header.cmsg_len = unsafe { libc::CMSG_LEN(1) } as usize;
    // SAFETY: the header lies in `space`, which has room for a byte after it.
    let data = unsafe { libc::CMSG_DATA(header) };
    // SAFETY: as before.
    unsafe { data.write(ALERT) };
    let flags = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
    // SAFETY: all that `message` points to lives until the call returns.
    match unsafe { libc::sendmsg(socket.as_raw_fd(), &raw const message, flags) } {
        -1 => Err(errno_of(std::io::Error::last_os_error())),
        _ => Ok(()),
    }
}
