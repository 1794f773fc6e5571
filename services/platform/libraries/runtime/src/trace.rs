//! Counts the calls and descriptors of this process during a trace.
//!
//! Without a trace, the cost per call is one load of a flag. During a trace, it is one short lock.
//! The supervisor starts a trace ([`protocol::start::SupervisorMessage::Trace`]). The counts are
//! sent to it with each heartbeat. A trace stops automatically after its duration.

use protocol::start::ProcessMessage;
use protocol::trace::{Row, Side, TRACE_MS_MAX};
use std::fmt::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

static ENABLED: AtomicBool = AtomicBool::new(false);
static COUNTS: Mutex<Option<Counts>> = Mutex::new(None);

struct Counts {
    rows: Vec<Row>,
    until: Instant,
    /// The time up to which the rows were reported.
    reported: Instant,
}

/// A call in progress, which is counted when it ends. `None` if there is no trace.
pub struct CallInProgress(Option<(Instant, Row)>);

/// Records the start of a call: whether this process is client or server, and the call's kind,
/// which is the first word of its `Debug` form.
pub fn begin(side: Side, conversation: &str, kind: &dyn fmt::Debug) -> CallInProgress {
    if !is_enabled() {
        return CallInProgress(None);
    }
    let row = Row {
        side,
        conversation: conversation.into(),
        call: first_word(kind),
        count: 1,
        total_us: 0,
        longest_us: 0,
        received: 0,
        given: 0,
    };
    CallInProgress(Some((Instant::now(), row)))
}

impl CallInProgress {
    /// Records the end of the call, with the numbers of received and sent descriptors.
    pub fn over(self, received: usize, given: usize) {
        let Some((at, mut row)) = self.0 else {
            return;
        };
        let us = u64::try_from(at.elapsed().as_micros()).unwrap_or(u64::MAX);
        (row.total_us, row.longest_us) = (us, us);
        (row.received, row.given) = (received as u64, given as u64);
        if let Some(counts) = counts().as_mut() {
            row.add_to(&mut counts.rows);
        }
    }
}

/// Whether a trace is running.
pub(crate) fn is_enabled() -> bool {
    ENABLED.load(Ordering::Relaxed)
}

/// Starts a trace, for at most [`TRACE_MS_MAX`].
pub(crate) fn start(for_ms: u64) {
    let now = Instant::now();
    *counts() = Some(Counts {
        rows: Vec::new(),
        until: now + Duration::from_millis(for_ms.min(TRACE_MS_MAX)),
        reported: now,
    });
    ENABLED.store(true, Ordering::Relaxed);
}

/// The counts since the last report; `None` if there is no trace.
pub(crate) fn take() -> Option<ProcessMessage> {
    if !is_enabled() {
        return None;
    }
    let mut counts = counts();
    let now = Instant::now();
    let (message, over) = counts.as_mut().map(|counts| {
        let over = now >= counts.until;
        let covered = now.duration_since(std::mem::replace(&mut counts.reported, now));
        let message = ProcessMessage::Traced {
            rows: std::mem::take(&mut counts.rows),
            covered_ms: u64::try_from(covered.as_millis()).unwrap_or(u64::MAX),
            over,
        };
        (message, over)
    })?;
    if over {
        ENABLED.store(false, Ordering::Relaxed);
        *counts = None;
    }
    Some(message)
}

fn counts() -> MutexGuard<'static, Option<Counts>> {
    // If a thread panics while it holds the lock, the counts are off by one call.
    COUNTS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The first word of a value's `Debug` form, which for an enum is the name of the variant. Stops
/// formatting after it.
fn first_word(value: &dyn fmt::Debug) -> String {
    struct Word(String);
    impl Write for Word {
        fn write_str(&mut self, text: &str) -> fmt::Result {
            let is_part = |c: char| c.is_alphanumeric() || matches!(c, '_' | '-' | '"');
            let part = text.split(|c| !is_part(c)).next().unwrap_or_default();
            self.0.push_str(part.trim_matches('"'));
            if part.len() < text.len() {
                return Err(fmt::Error); // the word is complete
            }
            Ok(())
        }
    }
    let mut word = Word(String::new());
    let _ = write!(word, "{value:?}");
    word.0
}

#[cfg(test)]
mod tests {
    use super::*;
    use protocol::inspect::{InspectCall, Power};

    #[test]
    fn traced_call_is_named_by_its_variant() {
        let call = InspectCall::Logs {
            service: Some("x".repeat(1_000)),
            lines: 3,
        };
        assert_eq!(first_word(&call), "Logs");
        assert_eq!(first_word(&InspectCall::Power(Power::Off)), "Power");
        assert_eq!(first_word(&InspectCall::Node), "Node");
        assert_eq!(first_word(&"PutObject"), "PutObject");
        assert_eq!(first_word(&"two words"), "two");
    }

    /// A single test, because the trace is global to the process.
    #[test]
    fn calls_are_counted_until_the_trace_expires() {
        let count = || begin(Side::Served, "test", &InspectCall::Node).over(2, 1);
        count();
        assert!(take().is_none());
        start(60_000);
        count();
        count();
        let Some(ProcessMessage::Traced { rows, over, .. }) = take() else {
            panic!("a trace is on");
        };
        assert!(!over);
        let row = rows.iter().find(|row| row.conversation == "test").unwrap();
        assert_eq!(
            (row.call.as_str(), row.count, row.received, row.given),
            ("Node", 2, 4, 2)
        );
        start(0);
        assert!(matches!(
            take(),
            Some(ProcessMessage::Traced { over: true, .. })
        ));
        count();
        assert!(take().is_none());
    }
}
