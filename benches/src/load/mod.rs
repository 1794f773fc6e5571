//! The main measurements: the operations, their number and order, and their CPU time, memory and
//! latency.

pub(crate) mod worker;

use crate::client::Connection;
use crate::error::Error;
use crate::node::Target;
use crate::options::{Options, Payload};
use crate::process_tree::{self, Memory, Usage};
use crate::report::float;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use worker::{Job, LIST_KEYS, Operation, Worker, plain, run_job};

/// The delay before a case begins or memory is measured. The node's background work in that time (a
/// flush, a compaction) is attributed to the previous case.
const SETTLE_DELAY: Duration = Duration::from_millis(300);
/// How long an idle node is observed.
const IDLE: Duration = Duration::from_secs(3);
/// Listings per pass.
const LISTS: usize = 100;

/// An object size with its numbers of operations per pass.
pub(crate) struct Size {
    pub(crate) name: &'static str,
    bytes: usize,
    puts: usize,
    gets: usize,
}

pub(crate) const SIZES: [Size; 4] = [
    Size {
        name: "4KiB",
        bytes: 4 << 10,
        puts: 2000,
        gets: 4000,
    },
    Size {
        name: "64KiB",
        bytes: 64 << 10,
        puts: 500,
        gets: 2000,
    },
    Size {
        name: "1MiB",
        bytes: 1 << 20,
        puts: 100,
        gets: 300,
    },
    Size {
        name: "16MiB",
        bytes: 16 << 20,
        puts: 12,
        gets: 24,
    },
];

/// The measurements of one operation over all passes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Case {
    /// The case name, such as `put 4KiB`.
    pub(crate) name: String,
    /// The object's size; zero for operations without a body.
    pub(crate) bytes: usize,
    /// Operations per pass.
    pub(crate) count: usize,
    /// CPU time of the whole node per operation, one value per pass. Empty if the process ID is
    /// unknown.
    pub(crate) cpu_us: Vec<f64>,
    /// CPU time per operation by process name, summed over the passes.
    pub(crate) cpu_us_by_process: BTreeMap<String, f64>,
    /// Bytes written to storage per operation, one value per pass.
    pub(crate) written_bytes: Vec<f64>,
    /// Operations per second, one value per pass.
    pub(crate) rate: Vec<f64>,
    /// The latencies of all passes, sorted.
    pub(crate) latency_ns: Vec<u64>,
}

/// All measurements.
#[derive(Clone, Debug, Default)]
pub(crate) struct Measurements {
    pub(crate) cases: Vec<Case>,
    /// Memory use before the first request.
    pub(crate) memory_idle: Vec<Memory>,
    /// Memory use a few seconds after the last pass.
    pub(crate) memory_after: Vec<Memory>,
    /// CPU time of the idle node, microseconds per second.
    pub(crate) idle_cpu_us_per_s: Option<f64>,
}

/// A server, and the PID of its root process if known.
pub(crate) type Server<'a> = (&'a Target, Option<i32>);

/// Runs and measures all operations. Multiple servers alternate for each case, because the
/// machine's speed drifts.
pub(crate) fn run<const N: usize>(
    options: &Options,
    servers: [Server<'_>; N],
) -> Result<[Measurements; N], Error> {
    let mut measured = servers.map(|(_, root)| root.map(idle).unwrap_or_default());
    let drivers = servers.map(|server| Driver::new(options, server));
    let mut drivers: Vec<_> = drivers.into_iter().collect::<Result<_, _>>()?;
    let result = passes(options, &mut drivers);
    let cleaned = drivers.iter_mut().try_for_each(Driver::clean);
    result?;
    cleaned?;
    std::thread::sleep(IDLE);
    for (measured, driver) in measured.iter_mut().zip(drivers) {
        measured.memory_after = driver.root.map(process_tree::memory).unwrap_or_default();
        measured.cases = driver.cases;
        for case in &mut measured.cases {
            case.latency_ns.sort_unstable();
        }
    }
    Ok(measured)
}

/// Measures a server before its first request.
fn idle(root: i32) -> Measurements {
    std::thread::sleep(IDLE);
    let memory_idle = process_tree::memory(root);
    let before = process_tree::usage(root);
    std::thread::sleep(IDLE);
    Measurements {
        memory_idle,
        idle_cpu_us_per_s: Some(cpu_us_since(&before, root) / IDLE.as_secs_f64()),
        ..Measurements::default()
    }
}

fn passes(options: &Options, drivers: &mut [Driver<'_>]) -> Result<(), Error> {
    let is_wanted = |size: &&Size| {
        let is_named = |name: &String| name.eq_ignore_ascii_case(size.name);
        let only = options.only.as_ref();
        only.is_none_or(|names| names.iter().any(is_named))
    };
    let sizes: Vec<&Size> = SIZES.iter().filter(is_wanted).collect();
    for pass in 0..options.passes {
        for size in &sizes {
            measure_size(options, drivers, pass, size)?;
        }
    }
    Ok(())
}

/// Puts, gets and deletes the objects of one size. HEAD and listing are measured with the smallest
/// size only, because they do not depend on the size.
fn measure_size(
    options: &Options,
    drivers: &mut [Driver<'_>],
    pass: usize,
    size: &Size,
) -> Result<(), Error> {
    let scaled = |count: usize| ((float(count) * options.scale) as usize).max(options.connections);
    let prefix = format!("pass-{pass}/{}/", size.name);
    let smallest = size.bytes == 4 << 10;
    // The listing needs its thousand keys at any scale.
    let keys = scaled(size.puts).max(if smallest { LIST_KEYS } else { 0 });
    let mut cases = vec![(Operation::Put, keys), (Operation::Get, scaled(size.gets))];
    if smallest {
        cases.extend([
            (Operation::Head, scaled(size.gets)),
            (Operation::List, scaled(LISTS)),
        ]);
    }
    cases.push((Operation::Delete, keys));
    for driver in &mut *drivers {
        driver.stored = Some((prefix.clone(), keys));
    }
    for (operation, count) in cases {
        for driver in &mut *drivers {
            driver.case(operation, size, &prefix, keys, count)?;
        }
    }
    for driver in drivers {
        driver.stored = None;
    }
    Ok(())
}

/// The connections to one server, and its measurements.
struct Driver<'a> {
    options: &'a Options,
    root: Option<i32>,
    bucket: String,
    workers: Vec<Worker>,
    cases: Vec<Case>,
    /// The prefix and the number of the stored keys, to be deleted after an error.
    stored: Option<(String, usize)>,
}

impl<'a> Driver<'a> {
    fn new(options: &'a Options, (target, root): Server<'_>) -> Result<Driver<'a>, Error> {
        let mut workers = Vec::new();
        for _ in 0..options.connections {
            let connection = Connection::open(target)?;
            workers.push(Worker {
                connection,
                data: Vec::new(),
                latency_ns: Vec::new(),
            });
        }
        let bucket = format!("bench-{}", std::process::id());
        let mut driver = Driver {
            options,
            root,
            bucket,
            workers,
            cases: Vec::new(),
            stored: None,
        };
        driver.bucket_request("PUT", &[200])?;
        Ok(driver)
    }

    /// Creates or deletes the bucket.
    fn bucket_request(&mut self, method: &str, statuses: &[u16]) -> Result<(), Error> {
        let path = format!("/{}", self.bucket);
        let Some(worker) = self.workers.first_mut() else {
            return Ok(());
        };
        worker
            .connection
            .expect(&plain(method, &path, ""), statuses)
            .map(drop)
    }

    /// Runs one case on all connections and adds its measurements to the case.
    fn case(
        &mut self,
        operation: Operation,
        size: &Size,
        prefix: &str,
        keys: usize,
        count: usize,
    ) -> Result<(), Error> {
        let (name, bytes) = describe(operation, size);
        let job = Job {
            name: &name,
            operation,
            bucket: &self.bucket,
            prefix,
            keys,
            count,
            payload: self.options.payload,
        };
        for worker in &mut self.workers {
            worker.prepare(size.bytes);
        }
        std::thread::sleep(SETTLE_DELAY);
        let before = self.root.map(process_tree::usage);
        let begin = Instant::now();
        run_job(&mut self.workers, &job)?;
        let elapsed = begin.elapsed();
        std::thread::sleep(SETTLE_DELAY);
        let position = self.cases.iter().position(|case| case.name == name);
        let index = position.unwrap_or(self.cases.len());
        if position.is_none() {
            self.cases.push(Case {
                name,
                bytes,
                count,
                ..Case::default()
            });
        }
        let Some(case) = self.cases.get_mut(index) else {
            return Ok(());
        };
        let operations = float(count);
        case.rate.push(operations / elapsed.as_secs_f64());
        for worker in &mut self.workers {
            case.latency_ns.append(&mut worker.latency_ns);
        }
        if let (Some(root), Some(before)) = (self.root, before) {
            let (written_bytes, by_process) = difference(&before, &process_tree::usage(root));
            case.cpu_us
                .push(by_process.values().sum::<f64>() / operations);
            case.written_bytes.push(written_bytes / operations);
            for (process, cpu_us) in by_process {
                *case.cpu_us_by_process.entry(process).or_default() += cpu_us / operations;
            }
        }
        Ok(())
    }

    /// Deletes the objects that a failed pass left, then the bucket.
    fn clean(&mut self) -> Result<(), Error> {
        if let Some((prefix, keys)) = self.stored.take() {
            let job = Job {
                name: "cleaning",
                operation: Operation::Delete,
                bucket: &self.bucket,
                prefix: &prefix,
                keys,
                count: keys,
                payload: Payload::Unsigned,
            };
            run_job(&mut self.workers, &job)?;
        }
        self.bucket_request("DELETE", &[204])
    }
}

/// The name of a case and the bytes that one operation transfers.
fn describe(operation: Operation, size: &Size) -> (String, usize) {
    match operation {
        Operation::Put => (format!("put {}", size.name), size.bytes),
        Operation::Get => (format!("get {}", size.name), size.bytes),
        Operation::Delete => (format!("delete {}", size.name), 0),
        Operation::Head => ("head".to_owned(), 0),
        Operation::List => (format!("list {LIST_KEYS} keys"), 0),
    }
}

/// The CPU microseconds of all processes below `root` since a sample.
pub(crate) fn cpu_us_since(before: &BTreeMap<i32, Usage>, root: i32) -> f64 {
    let (_, by_process) = difference(before, &process_tree::usage(root));
    by_process.values().sum()
}

/// The written bytes and the CPU microseconds per process name between two samples.
pub(crate) fn difference(
    before: &BTreeMap<i32, Usage>,
    after: &BTreeMap<i32, Usage>,
) -> (f64, BTreeMap<String, f64>) {
    let float = |number: u64| number as f64;
    let mut by_process: BTreeMap<String, f64> = BTreeMap::new();
    let mut written = 0.0;
    for (pid, usage) in after {
        let earlier = before.get(pid).cloned().unwrap_or_default();
        let cpu_ns = float(usage.cpu_ns) - float(earlier.cpu_ns);
        let reaped_ns = float(usage.reaped_cpu_ns) - float(earlier.reaped_cpu_ns);
        written += float(usage.written_bytes) - float(earlier.written_bytes);
        *by_process.entry(usage.name.clone()).or_default() += cpu_ns / 1000.0;
        if reaped_ns > 0.0 {
            *by_process.entry("(ended)".to_owned()).or_default() += reaped_ns / 1000.0;
        }
    }
    // After a process has exited, its entire CPU time is in its parent's `reaped`, including
    // the time before the first sample.
    for (pid, usage) in before {
        if !after.contains_key(pid) {
            let used_ns = usage.cpu_ns.saturating_add(usage.reaped_cpu_ns);
            *by_process.entry("(ended)".to_owned()).or_default() -= float(used_ns) / 1000.0;
        }
    }
    (written, by_process)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage(name: &str, cpu_ns: u64, reaped_cpu_ns: u64) -> Usage {
        Usage {
            name: name.to_owned(),
            cpu_ns,
            reaped_cpu_ns,
            written_bytes: 0,
        }
    }

    #[test]
    fn cpu_time_of_ended_processes_counts_once() {
        let before = BTreeMap::from([
            (1, usage("init", 1_000, 0)),
            (2, usage("worker", 20_000_000, 0)),
        ]);
        // The worker used 10 ms more and ended, and its parent has waited for it.
        let after = BTreeMap::from([(1, usage("init", 3_000, 30_000_000))]);
        let (_, by_process) = difference(&before, &after);
        assert_eq!(by_process.get("init"), Some(&2.0));
        assert_eq!(by_process.get("(ended)"), Some(&10_000.0));
    }
}
