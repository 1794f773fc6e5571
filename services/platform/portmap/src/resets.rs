//! Detects that the router has lost its port mappings, usually because it restarted. No I/O.

use crate::Port;
use crate::upnp_client::Entry;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// How long to report that the router has lost its port mappings.
const REPORT_PERIOD: Duration = Duration::from_secs(3_600);

#[derive(Default)]
pub(crate) struct Resets {
    /// The last epoch of the router, and when it arrived.
    epoch: Option<(u32, Instant)>,
    /// The ports opened through UPnP, which has no epoch.
    upnp_ports: BTreeSet<Port>,
    last: Option<Instant>,
}

impl Resets {
    pub(crate) fn is_recent(&self) -> bool {
        self.last.is_some_and(|at| at.elapsed() < REPORT_PERIOD)
    }

    /// Whether a loss was detected after this time.
    pub(crate) fn is_after(&self, time: Instant) -> bool {
        self.last > Some(time)
    }

    /// Detects an epoch that is lower than expected, with the tolerance of RFC 6886, 3.6.
    pub(crate) fn record_epoch(&mut self, epoch_s: u32) {
        let before = self.epoch.replace((epoch_s, Instant::now()));
        let expected_s = before.map_or(0, |(then, at)| {
            u64::from(then) + at.elapsed().as_secs() * 7 / 8
        });
        if u64::from(epoch_s) + 2 < expected_s {
            self.last = Some(Instant::now());
        }
    }

    /// Records a UPnP request: the state of the port before it, and whether it has succeeded.
    pub(crate) fn record_upnp(&mut self, port: Port, before: Entry, is_open: bool) {
        if self.upnp_ports.remove(&port) && before == Entry::Absent {
            self.last = Some(Instant::now());
        }
        self.upnp_ports.extend(is_open.then_some(port));
    }
}
