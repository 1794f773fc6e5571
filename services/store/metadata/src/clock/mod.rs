//! The node's time source. Which file to read:
//!
//! - `timeline.rs`: which clock readings are trusted, and the fallback for the others
//! - this file: stores the timeline, compares it with those of the other nodes, and logs jumps

mod timeline;

use crate::error::refused;
use crate::proposer::Proposer;
use crate::state_file::StateFile;
use metadata_state::ExpiryTime;
use protocol::metadata::{ClockReport, MetadataError, Reply};
use protocol::peers::{PeersAnswer, PeersCall};
use protocol::release;
use protocol::text::count;
use std::cell::{RefCell, RefMut};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;
use timeline::{Record, SAVE_INTERVAL_MS, Timeline};

/// The interval between clock checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between comparisons with peers while this node's clock is steady and confirmed, in
/// milliseconds. They are due at the first check after this time, so every 30 s.
const COMPARE_INTERVAL_MS: u64 = 27_000;
/// The timeout for another node's response.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// A reading of the wall clock and the monotonic clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockReading {
    /// Milliseconds since 1970. It can be wrong, and can jump.
    pub unix_ms: u64,
    /// Monotonic milliseconds since an arbitrary point before process start.
    pub since_boot_ms: u64,
}

#[cfg(test)]
impl ClockReading {
    /// For tests in which no time passes.
    pub(crate) const STOPPED: Self = Self {
        unix_ms: 1_800_000_000_000,
        since_boot_ms: 0,
    };
}

/// Reads the clocks. Injected, so that tests can control the time.
pub type Clock = Rc<dyn Fn() -> ClockReading>;

/// The source of all timestamps and expiry times of this node.
pub(crate) struct StoreClock {
    clock: Clock,
    timeline: RefCell<Timeline>,
    file: StateFile,
    /// The peers' reports from the last comparison, and when it ran (milliseconds since boot).
    peers: RefCell<(Vec<(String, ClockReport)>, u64)>,
}

impl StoreClock {
    pub(crate) fn open(data_dir: &Path, clock: Clock) -> Self {
        let file = StateFile::new(data_dir, "clock");
        let record = file.read().unwrap_or_else(|error| {
            runtime::warn!("cannot read the last stored time from metadata/clock: {error}");
            Some(Record::unknown())
        });
        Self {
            timeline: RefCell::new(Timeline::new(record, clock())),
            clock,
            file,
            peers: RefCell::default(),
        }
    }

    /// The timeline, advanced to this moment.
    fn timeline(&self) -> RefMut<'_, Timeline> {
        let mut timeline = self.timeline.borrow_mut();
        timeline.observe((self.clock)());
        timeline
    }

    /// See [`Timeline::stamp_ms`].
    pub(crate) fn stamp_ms(&self) -> u64 {
        self.timeline().stamp_ms()
    }

    /// See [`Timeline::expiry_time`].
    pub(crate) fn expiry_time(&self) -> ExpiryTime {
        self.timeline().expiry_time()
    }

    /// Monotonic time, for measuring durations within this process.
    pub(crate) fn since_boot_ms(&self) -> u64 {
        (self.clock)().since_boot_ms
    }

    /// Translates a deadline that another process has computed from this node's clock.
    pub(crate) fn deadline_ms(&self, clock_deadline_ms: u64) -> u64 {
        let mut timeline = self.timeline();
        match timeline.is_steady() {
            true => clock_deadline_ms,
            false => clock_deadline_ms
                .saturating_add(timeline.stamp_ms())
                .saturating_sub(timeline.report().clock_ms),
        }
    }

    pub(crate) fn report(&self) -> ClockReport {
        self.timeline().report()
    }

    /// See [`protocol::metadata::Operation::Clocks`].
    pub(crate) fn reports(&self, own_name: &str) -> Reply {
        let (mut all, at_ms) = self.peers.borrow().clone();
        let age_ms = self.since_boot_ms().saturating_sub(at_ms);
        for (_, report) in &mut all {
            report.clock_ms = report.clock_ms.saturating_add(age_ms);
            report.expected_ms = report.expected_ms.saturating_add(age_ms);
        }
        all.insert(0, (own_name.to_owned(), self.report()));
        Reply::Clocks(all)
    }

    /// See [`protocol::metadata::Operation::AcceptClock`].
    pub(crate) async fn accept(&self, is_downtime: bool) -> Result<(), MetadataError> {
        let accepted = self.timeline().accept(is_downtime);
        accepted.map_err(refused)?;
        let record = self.timeline().record().clone();
        let saved = self.file.write(&record).await;
        saved.map_err(|error| MetadataError::Unavailable(format!("metadata/clock: {error}")))
    }

    /// Compares this node's time with all reachable peers.
    pub(crate) async fn compare(&self, proposer: &Proposer) {
        let ask = async |name: String| {
            let links = proposer.peer_links();
            match links.call(&name, &PeersCall::Clock, CALL_TIMEOUT).await {
                Ok(PeersAnswer::Clock(report)) => Some((name, report)),
                _ => None,
            }
        };
        let asked = proposer
            .peers_supporting(release::V0_3)
            .into_iter()
            .map(ask);
        let answers = futures_util::future::join_all(asked).await;
        let answers: Vec<_> = answers.into_iter().flatten().collect();
        let reports: Vec<_> = answers.iter().map(|(_, report)| report).collect();
        self.timeline().compare(&reports);
        self.peers.replace((answers, self.since_boot_ms()));
    }

    /// Watches the clock until the service ends.
    pub(crate) async fn run(&self, proposer: &Proposer) {
        let mut saved: Option<Record> = None;
        let mut was_steady = true;
        loop {
            let report = self.report();
            if report.is_steady() != was_steady {
                was_steady = report.is_steady();
                log_change(&report);
            }
            let record = self.timeline().record().clone();
            let is_current = |saved: &Record| saved.is_close_to(&record, SAVE_INTERVAL_MS);
            if !saved.as_ref().is_some_and(is_current) {
                if let Err(error) = self.file.write(&record).await {
                    runtime::warn!("cannot store the time in metadata/clock: {error}");
                }
                saved = Some(record);
            }
            let age_ms = self.since_boot_ms().saturating_sub(self.peers.borrow().1);
            if age_ms >= COMPARE_INTERVAL_MS || !report.is_confirmed || !report.is_steady() {
                self.compare(proposer).await;
            }
            proposer.tick(CHECK_INTERVAL).await;
        }
    }
}

fn log_change(report: &ClockReport) {
    if report.is_steady() {
        runtime::info!("the clock shows the expected time again");
        return;
    }
    let minutes = report.clock_ms.abs_diff(report.expected_ms) / 60_000;
    let direction = match report.clock_ms < report.expected_ms {
        true => "behind",
        false => "ahead of",
    };
    runtime::warn!(
        "the clock is {} and {} {direction} the expected time; expiry uses the earlier of the two. See `trousseau status`",
        count(minutes / 1_440, "day"),
        count(minutes % 1_440, "minute")
    );
}
