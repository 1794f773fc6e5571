//! The trace of a process: the calls that it served and made, and the descriptors that it received
//! and sent.
//!
//! The runtime library counts them in the process, only during a trace, and sends them with the
//! heartbeat on the start channel. The supervisor aggregates them and adds the system calls that
//! the seccomp filter denied. A trace is not a separate conversation: it is part of
//! [`crate::start`] and [`crate::inspect`].

use serde::{Deserialize, Serialize};

/// The longest trace, in milliseconds. The limit ends a trace even if the operator has
/// disconnected.
pub const TRACE_MS_MAX: u64 = 60_000;
/// The maximum number of rows of one report. Calls beyond that are counted in one row named
/// [`OTHER`].
pub const ROWS_MAX: usize = 256;
/// The longest name in a row, in bytes.
pub const NAME_BYTES_MAX: usize = 64;
/// The conversation name of the overflow row.
pub const OTHER: &str = "other";

/// The traced process's role in a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Side {
    /// The process answered the call.
    Served,
    /// The process made the call.
    Asked,
}

impl Side {
    /// The name shown to the operator.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Served => "served",
            Self::Asked => "asked",
        }
    }
}

/// The calls of one kind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// The side of the traced process.
    pub side: Side,
    /// The conversation, for example `blocks`; `s3` for a client's request.
    pub conversation: String,
    /// The call in the conversation, for example `Open`.
    pub call: String,
    /// The number of calls.
    pub count: u64,
    /// The sum of the times from call to answer, in microseconds.
    pub total_us: u64,
    /// The longest time from call to answer, in microseconds.
    pub longest_us: u64,
    /// Descriptors received with the calls or their answers.
    pub received: u64,
    /// Descriptors sent with the answers or the calls.
    pub given: u64,
}

impl Row {
    /// Adds the counts of another row of the same kind.
    pub fn add(&mut self, other: &Self) {
        self.count = self.count.saturating_add(other.count);
        self.total_us = self.total_us.saturating_add(other.total_us);
        self.longest_us = self.longest_us.max(other.longest_us);
        self.received = self.received.saturating_add(other.received);
        self.given = self.given.saturating_add(other.given);
    }

    /// Adds this row to `rows`: to the row of the same kind, to a new row, or to the row [`OTHER`].
    /// This bounds the length of `rows`.
    pub fn add_to(mut self, rows: &mut Vec<Self>) {
        for name in [&mut self.conversation, &mut self.call] {
            name.truncate(name.floor_char_boundary(NAME_BYTES_MAX));
        }
        let same_kind = |row: &Self, other: &Self| {
            (row.side, &row.conversation, &row.call)
                == (other.side, &other.conversation, &other.call)
        };
        if let Some(row) = rows.iter_mut().find(|row| same_kind(row, &self)) {
            return row.add(&self);
        }
        // The last two slots are reserved for the [`OTHER`] rows, one for each side.
        if rows.len() < ROWS_MAX - 2 {
            return rows.push(self);
        }
        (self.conversation, self.call) = (OTHER.into(), OTHER.into());
        match rows.iter_mut().find(|row| same_kind(row, &self)) {
            Some(row) => row.add(&self),
            None => rows.push(self),
        }
    }
}

/// The results of a trace so far.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trace {
    /// Whether the trace has ended.
    pub over: bool,
    /// The time span that the rows cover, in milliseconds.
    pub covered_ms: u64,
    /// At most [`ROWS_MAX`].
    pub rows: Vec<Row>,
    /// The system calls that were denied during the trace: name and count. A denied call kills the
    /// process.
    pub denied: Vec<(String, u32)>,
    /// The reasons for the last 16 exits of the process during the trace.
    pub ended: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(call: String, count: u64) -> Row {
        Row {
            side: Side::Served,
            conversation: "blocks".into(),
            call,
            count,
            total_us: 2,
            longest_us: 2,
            received: 0,
            given: 1,
        }
    }

    #[test]
    fn trace_rows_are_summed_by_kind_and_bounded() {
        let mut rows = Vec::new();
        for number in 0..1_000 {
            row(format!("Call{}", number % 500), 1).add_to(&mut rows);
        }
        assert!(rows.len() <= ROWS_MAX);
        assert_eq!(rows.iter().map(|row| row.count).sum::<u64>(), 1_000);
        assert_eq!(rows[0].count, 2);
        assert_eq!(
            (rows[0].total_us, rows[0].longest_us, rows[0].given),
            (4, 2, 2)
        );
        assert_eq!(rows.last().map(|row| row.call.as_str()), Some(OTHER));
    }

    #[test]
    fn long_names_are_truncated_at_a_character_boundary() {
        let mut rows = Vec::new();
        row("ä".repeat(NAME_BYTES_MAX), 1).add_to(&mut rows);
        assert_eq!(rows[0].call.len(), NAME_BYTES_MAX);
        row("x".to_owned() + &"ä".repeat(NAME_BYTES_MAX), 1).add_to(&mut rows);
        assert_eq!(rows[1].call.len(), NAME_BYTES_MAX - 1);
    }
}
