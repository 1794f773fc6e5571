//! Random bytes for keys.

use console::report::CommandError;
use rustix::rand::{GetRandomFlags, getrandom};

/// Cryptographically secure random bytes.
pub(crate) fn bytes<const N: usize>() -> Result<[u8; N], CommandError> {
    let mut bytes = [0; N];
    match getrandom(&mut bytes, GetRandomFlags::empty()) {
        Ok(count) if count == N => Ok(bytes),
        Ok(_) => Err(CommandError::Failed("getrandom: too few bytes".into())),
        Err(errno) => Err(CommandError::Failed(format!("getrandom: {errno}"))),
    }
}
