//! Brings a follower up to date when the log no longer has its entries. Only rows that differ are
//! sent.
//!
//! The leader sends hashes of key ranges, splits the ranges that differ, and finally sends their
//! rows ([`plan`]). The follower compares them with its state and with all that it has staged
//! ([`receiver`]). So any leader can continue an interrupted transfer.

pub(crate) mod changed_keys;
mod message;
mod plan;
pub(crate) mod receiver;
pub(crate) mod sender;
#[cfg(test)]
mod tests;
