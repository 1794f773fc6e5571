//! Measures the kernel's requests, remembers the reads that have failed, and reports both to the
//! supervisor.

use crate::disk::Disk;
use crate::objects::Objects;
use protocol::applications::VolumeReport;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A report covers this many samples.
const SAMPLES: u32 = 6;
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

/// A smaller change of a figure is not reported, because each report is sent to all nodes.
const CHANGE_PERCENT_MIN: u64 = 10;

const FAILED_READS_MAX: usize = 1_024;
const RECHECK_INTERVAL: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(crate) struct Reporter {
    sample: RefCell<Sample>,
    /// The number of writes in progress, and since when their time is not in the sample.
    writes: Cell<Option<(u32, Instant)>>,
    /// The damaged object, by the first block and the length of the read.
    failed_reads: RefCell<BTreeMap<(u64, u64), String>>,
}

#[derive(Default)]
struct Sample {
    written_bytes: u64,
    /// The time with a write in progress. A write that does not wait completes at once.
    wait_time: Duration,
    flushes: u32,
    flush_time: Duration,
}

impl Reporter {
    pub(crate) async fn measure_write(&self, bytes: u32, write: impl Future<Output = ()>) {
        self.count_writes(1);
        write.await;
        self.count_writes(-1);
        self.sample.borrow_mut().written_bytes += u64::from(bytes);
    }

    pub(crate) async fn measure_flush(&self, flush: impl Future<Output = ()>) {
        let begin = Instant::now();
        flush.await;
        let mut sample = self.sample.borrow_mut();
        sample.flushes += 1;
        sample.flush_time += begin.elapsed();
    }

    pub(crate) fn record_failed_read(&self, start: u64, count: u64, key: String) {
        let mut reads = self.failed_reads.borrow_mut();
        if reads.len() < FAILED_READS_MAX {
            reads.insert((start, count), key);
        }
    }

    /// Forgets the failed reads whose blocks were since repaired, overwritten or discarded.
    pub(crate) async fn recheck_reads(&self, disk: &Disk<impl Objects>) -> ! {
        let first = || self.failed_reads.borrow().keys().next().copied();
        loop {
            sleep(RECHECK_INTERVAL).await;
            while let Some((start, count)) = first()
                && disk.read(start, count).await.is_ok()
            {
                self.failed_reads.borrow_mut().remove(&(start, count));
            }
        }
    }

    /// Passes each changed report to `send`, which returns whether it has succeeded.
    pub(crate) async fn run(&self, send: impl Fn(VolumeReport) -> bool) -> ! {
        let (mut samples, mut sent) = (VecDeque::new(), VolumeReport::default());
        loop {
            sleep(SAMPLE_INTERVAL).await;
            self.count_writes(0);
            samples.push_front(self.sample.take());
            samples.truncate(SAMPLES as usize);
            let report = self.summarize(&samples);
            if has_changed(&sent, &report) && send(report.clone()) {
                sent = report;
            }
        }
    }

    fn count_writes(&self, change: i32) {
        let now = Instant::now();
        let (count, since) = self.writes.get().unwrap_or((0, now));
        self.sample.borrow_mut().wait_time += now - since;
        let count = count.saturating_add_signed(change);
        self.writes.set((count > 0).then_some((count, now)));
    }

    fn summarize(&self, samples: &VecDeque<Sample>) -> VolumeReport {
        let (mut sum, span) = (Sample::default(), SAMPLE_INTERVAL * SAMPLES);
        for one in samples {
            sum.written_bytes += one.written_bytes;
            sum.wait_time += one.wait_time;
            sum.flushes += one.flushes;
            sum.flush_time += one.flush_time;
        }
        let flush_time = sum.flush_time.checked_div(sum.flushes);
        VolumeReport {
            write_bytes_per_second: sum.written_bytes / span.as_secs(),
            flush_us: flush_time.map(|mean| mean.as_micros() as u64),
            is_throttled: sum.wait_time > span / 2,
            damaged_object: self.failed_reads.borrow().values().next().cloned(),
            has_failed: false,
        }
    }
}

fn has_changed(old: &VolumeReport, new: &VolumeReport) -> bool {
    let differs = |old: u64, new| old.abs_diff(new) * 100 > old * CHANGE_PERCENT_MIN;
    differs(old.write_bytes_per_second, new.write_bytes_per_second)
        || differs(old.flush_us.unwrap_or(0), new.flush_us.unwrap_or(0))
        || old.is_throttled != new.is_throttled
        || old.damaged_object != new.damaged_object
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn load_is_reported_only_while_it_changes() {
        let (reporter, sent) = (Reporter::default(), RefCell::new(Vec::new()));
        let pause = |seconds| sleep(Duration::from_secs(seconds));
        let workload = async {
            pause(61).await;
            assert_eq!(sent.take(), []);

            let write = || reporter.measure_write(1_500, pause(10));
            tokio::join!(write(), write());
            reporter.measure_flush(pause(2)).await;
            pause(60).await;
            let burst = VolumeReport {
                write_bytes_per_second: 100,
                flush_us: Some(2_000_000),
                ..VolumeReport::default()
            };
            assert_eq!(sent.take(), [burst, VolumeReport::default()]);

            reporter.measure_write(0, pause(600)).await;
            let throttled = VolumeReport {
                is_throttled: true,
                ..VolumeReport::default()
            };
            assert_eq!(sent.take(), [throttled]);
            pause(60).await;
            assert_eq!(sent.take(), [VolumeReport::default()]);
        };
        let send = |report| {
            sent.borrow_mut().push(report);
            true
        };
        tokio::select! {
            never = reporter.run(send) => match never {},
            () = workload => {}
        }
    }
}
