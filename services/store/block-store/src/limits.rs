//! Checks arguments of calls against the bounds of the protocol.

use protocol::block::{BLOCK_BYTES_MAX, BlockError, LIST_MAX};
use std::fmt::Display;

/// Returns the length if it is valid for a block.
pub(crate) fn check_length(length: u32) -> Result<u32, BlockError> {
    if (1..=BLOCK_BYTES_MAX).contains(&u64::from(length)) {
        return Ok(length);
    }
    let reason = format!("block size must be 1 to {BLOCK_BYTES_MAX} bytes");
    Err(BlockError::Refused(reason))
}

/// Refuses lists that are too long.
pub(crate) fn check_list<T>(list: &[T]) -> Result<(), BlockError> {
    if list.len() > LIST_MAX {
        return Err(BlockError::Refused(format!("more than {LIST_MAX} entries")));
    }
    Ok(())
}

/// The error for a reference whose length does not match its block.
pub(crate) fn length_mismatch(actual: impl Display, expected: impl Display) -> BlockError {
    BlockError::Refused(format!("the block's length is {actual}, not {expected}"))
}
