//! What init and its *system services* share. These keep the node's configuration, disks, systems
//! and applications, so that PID 1 does not have to. See docs/internals/init.md.
//!
//! A system service calls init, and never the other way round. It runs only while it has work, and
//! keeps its state in a memory file that init holds for it.
#![forbid(unsafe_code)]

pub mod any_path;
mod board;
mod calls;
pub mod files;
mod guests;
mod serve;

pub use board::{Board, Disk, DisksNotice, NodeNotice, SystemsNotice, UpgradeOutcome};
pub use calls::{Answer, Call, Calls, GuestListener, Plan, SystemService, WakeUp};
pub use guests::{Catalogue, Guests};
pub use serve::{Error, Init, Next, Service, or_refused, out_of_scope, serve};

/// The response to most commands while the disk is locked.
pub const LOCKED: &str = "the disk is locked; see `status`";
/// The response to a restart that would be an upgrade which nobody has requested.
pub const UPGRADE_PENDING: &str = "another version is installed, so a restart would upgrade the node; use `trousseau cluster upgrade`";
