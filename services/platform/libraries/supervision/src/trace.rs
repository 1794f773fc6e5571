//! A trace of one process: the sum of the call counts that it reports, its denied system calls, and
//! its exits.

use crate::Reason;
use protocol::start::{HEARTBEAT_MS, ProcessMessage, SupervisorMessage};
use protocol::trace::{Row, TRACE_MS_MAX, Trace};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The process reports its last counts with a heartbeat. If they do not arrive within this time,
/// the trace ends without them.
const REPORT_TIMEOUT: Duration = Duration::from_millis(3 * HEARTBEAT_MS);
/// The maximum number of exits that a trace lists.
const EXITS_MAX: usize = 16;

/// The current trace, or the last one.
pub(crate) struct Tracing {
    until: Instant,
    rows: Vec<Row>,
    covered_ms: u64,
    over: bool,
    /// The counts of denied system calls at the start of the trace.
    denied_before: BTreeMap<String, u32>,
    ended: Vec<String>,
}

impl Tracing {
    pub(crate) fn new(now: Instant, span: Duration, denied: BTreeMap<String, u32>) -> Self {
        Self {
            until: now + span.min(Duration::from_millis(TRACE_MS_MAX)),
            rows: Vec::new(),
            covered_ms: 0,
            over: false,
            denied_before: denied,
            ended: Vec::new(),
        }
    }

    /// The message that tells the process to count calls for the remaining time.
    pub(crate) fn trace_message(&self, now: Instant) -> SupervisorMessage {
        let left = self.until.saturating_duration_since(now);
        SupervisorMessage::Trace {
            for_ms: u64::try_from(left.as_millis()).unwrap_or(TRACE_MS_MAX),
        }
    }

    /// The same message for a restarted process, if time remains.
    pub(crate) fn resume_message(&self, now: Instant) -> Option<SupervisorMessage> {
        (!self.over && now < self.until).then(|| self.trace_message(now))
    }

    /// Adds the counts that the process reports. The number of rows stays bounded, whatever it
    /// reports.
    pub(crate) fn add(&mut self, message: ProcessMessage) {
        let ProcessMessage::Traced {
            rows,
            covered_ms,
            over,
        } = message
        else {
            return;
        };
        if self.over {
            return;
        }
        for row in rows {
            row.add_to(&mut self.rows);
        }
        self.covered_ms = self.covered_ms.saturating_add(covered_ms);
        self.over = over;
    }

    pub(crate) fn ended(&mut self, now: Instant, reason: &Reason) {
        if now < self.until && self.ended.len() < EXITS_MAX {
            self.ended.push(reason.to_string());
        }
    }

    pub(crate) fn report(&self, now: Instant, denied: &BTreeMap<String, u32>) -> Trace {
        let since = |(call, count): (&String, &u32)| {
            let before = self.denied_before.get(call).copied().unwrap_or(0);
            (*count > before).then(|| (call.clone(), count - before))
        };
        Trace {
            over: self.over || now > self.until + REPORT_TIMEOUT,
            covered_ms: self.covered_ms,
            rows: self.rows.clone(),
            denied: denied.iter().filter_map(since).collect(),
            ended: self.ended.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use protocol::trace::{ROWS_MAX, Side};

    fn counts(call: &str, over: bool) -> ProcessMessage {
        let row = Row {
            side: Side::Served,
            conversation: "blocks".into(),
            call: call.into(),
            count: 1,
            total_us: 1,
            longest_us: 1,
            received: 0,
            given: 0,
        };
        ProcessMessage::Traced {
            rows: vec![row],
            covered_ms: 1_000,
            over,
        }
    }

    #[test]
    fn trace_stays_bounded_for_any_counts() {
        let now = Instant::now();
        let mut trace = Tracing::new(now, Duration::from_secs(3_600), BTreeMap::new());
        assert!(
            matches!(trace.trace_message(now), SupervisorMessage::Trace { for_ms } if for_ms <= TRACE_MS_MAX)
        );
        for number in 0..2_000 {
            trace.add(counts(&format!("Call{number}"), false));
            trace.ended(now, &Reason::Hang);
        }
        let report = trace.report(now, &BTreeMap::new());
        assert!(!report.over && report.rows.len() <= ROWS_MAX && report.ended.len() <= EXITS_MAX);
    }

    #[test]
    fn trace_lists_only_calls_denied_since_its_start() {
        let now = Instant::now();
        let mut denied = BTreeMap::from([("socket".to_owned(), 2)]);
        let mut trace = Tracing::new(now, Duration::from_secs(5), denied.clone());
        assert_eq!(trace.report(now, &denied).denied, []);
        denied.insert("socket".into(), 3);
        denied.insert("openat".into(), 1);
        trace.ended(now, &Reason::FilterViolation("socket".into()));
        let report = trace.report(now, &denied);
        assert_eq!(report.denied, [("openat".into(), 1), ("socket".into(), 1)]);
        assert_eq!(report.ended, ["filter violation socket"]);
        assert!(trace.resume_message(now).is_some());
    }

    #[test]
    fn trace_is_over_on_last_report_or_timeout() {
        let now = Instant::now();
        let mut trace = Tracing::new(now, Duration::from_secs(1), BTreeMap::new());
        let later = now + Duration::from_secs(1) + REPORT_TIMEOUT * 2;
        assert!(trace.report(later, &BTreeMap::new()).over);
        assert!(!trace.report(now, &BTreeMap::new()).over);
        trace.add(counts("Open", true));
        trace.add(counts("Late", false));
        let report = trace.report(now, &BTreeMap::new());
        assert!(report.over && report.rows.len() == 1 && report.covered_ms == 1_000);
        assert!(trace.resume_message(now).is_none());
    }
}
