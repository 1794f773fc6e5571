//! unshare, for a child before exec.

use rustix::io::Errno;
use rustix::thread::UnshareFlags;
use std::os::fd::{AsRawFd, BorrowedFd};

/// Moves this process into new namespaces of these kinds.
///
/// `kinds` must name namespaces only.
pub(crate) fn unshare(kinds: UnshareFlags) -> Result<(), Errno> {
    debug_assert!(!kinds.intersects(UnshareFlags::FILES | UnshareFlags::FS));
    // SAFETY: only UnshareFlags::FILES can break the ownership of descriptors.
    unsafe { rustix::thread::unshare_unsafe(kinds) }
}

/// Brings up an interface in the network namespace of `socket`. Source: netdevice(7).
pub(crate) fn enable_interface(socket: BorrowedFd<'_>, name: &str) -> Result<(), Errno> {
    let mut ifr_name = [0; libc::IFNAMSIZ];
    for (slot, byte) in ifr_name.iter_mut().zip(name.bytes()) {
        *slot = libc::c_char::from_ne_bytes([byte]);
    }
    let request = libc::ifreq {
        ifr_name,
        ifr_ifru: libc::__c_anonymous_ifr_ifru {
            ifru_flags: libc::IFF_UP as i16,
        },
    };
    // SAFETY: this request reads one `ifreq`, which outlives the call.
    let returned =
        unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCSIFFLAGS, &raw const request) };
    super::result(returned.into()).map(drop)
}
