//! Shared code of the services that deliver events: the [`Duty`] lease, which ensures that one node
//! delivers at a time, and the event [`message()`] format.
#![forbid(unsafe_code)]

mod duty;
mod message;

pub use duty::Duty;
pub use message::message;

/// Begins the subject of the finding that `alerts test` raises. The notifier sends it at once.
pub const TEST_ALERT: &str = "test alert ";
/// A finding whose subject is this plus a prefix means that the subjects with that prefix could not
/// be checked. Their alerts stay open.
pub const UNCHECKED: &str = "unchecked ";
