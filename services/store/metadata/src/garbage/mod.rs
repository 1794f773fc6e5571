//! Garbage collection: removes unreferenced blocks and expired objects, and keeps space free for
//! deletions. Which file to read:
//!
//! - `sweep.rs`: how unreferenced blocks are found and deleted, and why no referenced block is ever
//!   deleted on a standalone node
//! - `sweep/shared.rs`: the same for a cluster whose nodes share blocks
//! - `sweep/passes.rs`: which blocks are checked when
//! - `fence.rs`: how writes and deletions of the same block exclude each other
//! - `lifecycle.rs`: how lifecycle rules remove objects and uploads
//! - `space.rs`: when the disk counts as full, and how the database releases space

mod fence;
pub(crate) mod lifecycle;
pub(crate) mod space;
pub(crate) mod sweep;
