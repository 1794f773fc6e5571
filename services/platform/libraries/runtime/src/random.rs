//! Cryptographically secure random bytes.

use rustix::io::retry_on_intr;
use rustix::rand::{GetRandomFlags, getrandom};

/// getrandom(2) never returns fewer bytes than requested, up to this size.
const BYTES_MAX: usize = 256;

/// Up to 256 random bytes from the kernel. Early in the boot, it waits for enough entropy.
///
/// # Panics
/// The profile of this process makes getrandom(2) fail. The call has no other error.
pub fn random<const N: usize>() -> [u8; N] {
    const { assert!(N <= BYTES_MAX) };
    let mut bytes = [0; N];
    let filled = retry_on_intr(|| getrandom(&mut bytes, GetRandomFlags::empty()));
    assert_eq!(filled, Ok(N), "getrandom");
    bytes
}

/// A number from [`random`].
pub fn random_u64() -> u64 {
    u64::from_le_bytes(random())
}
