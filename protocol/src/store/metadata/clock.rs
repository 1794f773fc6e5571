//! The store's trusted time on a node, and how it relates to the system clock.

use serde::{Deserialize, Serialize};

/// The maximum tolerated clock skew, in milliseconds.
pub const CLOCK_TOLERANCE_MS: u64 = 5 * 60 * 1_000;

/// The clock of one node. All times are milliseconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockReport {
    /// The system clock's time.
    pub clock_ms: u64,
    /// The last accepted time, plus the node's running time since then.
    pub expected_ms: u64,
    /// Whether the other nodes confirm `expected_ms`.
    pub is_confirmed: bool,
    /// When the node first started; `None` once another node has confirmed its clock.
    pub unconfirmed_since_ms: Option<u64>,
    /// Whether a long downtime can explain why the clock is ahead.
    pub may_be_downtime: bool,
    /// When the clock was last observed to be wrong.
    pub wrong_until_ms: Option<u64>,
    /// The periods whose timestamps may be too early.
    pub gaps: Vec<ClockGap>,
}

impl ClockReport {
    /// Whether the clock is within the tolerance of the expected time.
    pub fn is_steady(&self) -> bool {
        self.clock_ms.abs_diff(self.expected_ms) <= CLOCK_TOLERANCE_MS
    }
}

/// A forward clock jump that does not count towards the age of objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClockGap {
    /// The last timestamp that may be too early.
    pub last_ms: u64,
    /// The first such timestamp.
    pub first_ms: u64,
    /// The length of the jump in milliseconds.
    pub length_ms: u64,
}
