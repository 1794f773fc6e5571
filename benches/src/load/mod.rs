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
use worker::{
    Job, Keys, LIST_KEYS, Operation, Worker, bucket_path, plain, run_job, signed, warm_up,
};

/// The delay before a case begins or memory is measured. The node's background work in that time (a
/// flush, a compaction) is attributed to the previous case.
const SETTLE_DELAY: Duration = Duration::from_millis(300);
/// How long an idle node is observed.
const IDLE: Duration = Duration::from_secs(3);
/// A server may close connections that were unused for longer, during the turns of the others.
const UNUSED_MAX: Duration = Duration::from_secs(10);
/// Listings per pass.
const LISTS: usize = 100;

/// An object size with its numbers of operations per pass.
pub(crate) struct Size {
    pub(crate) name: &'static str,
    bytes: usize,
    puts: usize,
    gets: usize,
    /// Whether reads are also measured in the steady state of a mostly read bucket.
    mostly_read: bool,
}

pub(crate) const SIZES: [Size; 4] = [
    Size {
        name: "4KiB",
        bytes: 4 << 10,
        puts: 2000,
        gets: 4000,
        mostly_read: true,
    },
    Size {
        name: "64KiB",
        bytes: 64 << 10,
        puts: 500,
        gets: 2000,
        mostly_read: false,
    },
    Size {
        name: "1MiB",
        bytes: 1 << 20,
        puts: 100,
        gets: 300,
        mostly_read: true,
    },
    Size {
        name: "16MiB",
        bytes: 16 << 20,
        puts: 12,
        gets: 24,
        mostly_read: false,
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
    /// CPU time of all nodes per operation, one value per pass. Empty if the process ID is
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

/// All measurements of one server.
#[derive(Clone, Debug, Default)]
pub(crate) struct Measurements {
    pub(crate) cases: Vec<Case>,
    /// Empty if the process ID is unknown.
    pub(crate) nodes: Vec<Footprint>,
}

/// The resources that one node uses without a load.
#[derive(Clone, Debug, Default)]
pub(crate) struct Footprint {
    /// Memory use before the first request.
    pub(crate) memory_idle: Vec<Memory>,
    /// Memory use a few seconds after the last pass.
    pub(crate) memory_after: Vec<Memory>,
    /// CPU time before the first request, in microseconds per second.
    pub(crate) idle_cpu_us_per_s: f64,
}

/// A single node or a cluster under test.
pub(crate) struct Server {
    /// The S3 endpoint of each node.
    pub(crate) targets: Vec<Target>,
    /// The PID of each node's root process; empty if unknown.
    pub(crate) roots: Vec<i32>,
    /// How often a failed operation is repeated before the run fails.
    pub(crate) retries: usize,
}

/// Runs and measures all operations, and returns the measurements of each server. Multiple servers
/// alternate for each case, because the machine's speed drifts.
pub(crate) fn run(options: &Options, servers: &[Server]) -> Result<Vec<Measurements>, Error> {
    let roots = || servers.iter().flat_map(|server| &server.roots).copied();
    let mut footprints = idle(&roots().collect::<Vec<_>>());
    let drivers = servers.iter().map(|server| Driver::new(options, server));
    let mut drivers: Vec<_> = drivers.collect::<Result<_, _>>()?;
    let result = passes(options, &mut drivers);
    let cleaned = drivers.iter_mut().try_for_each(Driver::clean);
    result?;
    cleaned?;
    std::thread::sleep(IDLE);
    for (footprint, root) in footprints.iter_mut().zip(roots()) {
        footprint.memory_after = process_tree::memory(root);
    }
    let mut footprints = footprints.into_iter();
    let measured = drivers.into_iter().map(|mut driver| {
        for case in &mut driver.cases {
            case.latency_ns.sort_unstable();
        }
        Measurements {
            cases: driver.cases,
            nodes: footprints
                .by_ref()
                .take(driver.server.roots.len())
                .collect(),
        }
    });
    Ok(measured.collect())
}

/// Measures nodes before their first request.
fn idle(roots: &[i32]) -> Vec<Footprint> {
    std::thread::sleep(IDLE);
    let sample = |root: &i32| (*root, process_tree::usage(*root), Instant::now());
    let samples: Vec<_> = roots.iter().map(sample).collect();
    std::thread::sleep(IDLE);
    let footprints = samples.into_iter().map(|(root, before, begin)| Footprint {
        idle_cpu_us_per_s: cpu_us_since(&before, root) / begin.elapsed().as_secs_f64(),
        memory_idle: process_tree::memory(root),
        memory_after: Vec::new(),
    });
    footprints.collect()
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
    let scaled = |count: usize| ((float(count) * options.scale) as usize).max(options.clients());
    let (nodes, buckets) = (options.node_count(), options.bucket_count());
    let smallest = size.bytes == 4 << 10;
    let keys = Keys {
        prefix: format!("pass-{pass}/{}/", size.name),
        count: match smallest {
            // The listings need their keys at any scale, and equally many in each bucket.
            true => scaled(size.puts)
                .max(LIST_KEYS)
                .next_multiple_of(nodes * buckets),
            false => scaled(size.puts),
        },
        nodes,
        buckets,
    };
    let step = |operation, count| Step {
        operation,
        count,
        mostly_read: false,
    };
    let mut reads = vec![step(Operation::Get, scaled(size.gets))];
    reads.extend(smallest.then(|| step(Operation::Head, scaled(size.gets))));
    let mut steps = vec![step(Operation::Put, keys.count)];
    steps.extend(&reads);
    steps.extend(smallest.then(|| step(Operation::List, scaled(LISTS))));
    if size.mostly_read && options.warm_up > 0 {
        steps.extend(reads.into_iter().map(|read| Step {
            mostly_read: true,
            ..read
        }));
    }
    steps.push(step(Operation::Delete, keys.count));
    for driver in &mut *drivers {
        driver.stored = Some(keys.clone());
    }
    for step in steps {
        for driver in &mut *drivers {
            driver.case(step, size, &keys)?;
        }
    }
    for driver in drivers {
        driver.stored = None;
    }
    Ok(())
}

/// One case of a size.
#[derive(Clone, Copy)]
struct Step {
    operation: Operation,
    count: usize,
    /// Whether a warm-up of reads precedes it.
    mostly_read: bool,
}

/// The connections to one server, and its measurements.
struct Driver<'a> {
    options: &'a Options,
    server: &'a Server,
    workers: Vec<Worker>,
    last_used: Instant,
    cases: Vec<Case>,
    /// The stored keys, to be deleted after an error.
    stored: Option<Keys>,
}

impl<'a> Driver<'a> {
    fn new(options: &'a Options, server: &'a Server) -> Result<Driver<'a>, Error> {
        let targets = server.targets.iter().enumerate().cycle();
        let workers = targets.take(options.clients()).map(|(node, target)| {
            Ok(Worker {
                connection: Connection::open(target)?,
                node,
                retries: server.retries,
                data: Vec::new(),
                latency_ns: Vec::new(),
            })
        });
        let mut driver = Driver {
            options,
            server,
            workers: workers.collect::<Result<_, Error>>()?,
            last_used: Instant::now(),
            cases: Vec::new(),
            stored: None,
        };
        driver
            .each_bucket(|connection, path| connection.expect(&plain("PUT", path, ""), &[200]))?;
        Ok(driver)
    }

    fn reconnect_if_unused(&mut self) -> Result<(), Error> {
        if self.last_used.elapsed() > UNUSED_MAX {
            let mut workers = self.workers.iter_mut();
            workers.try_for_each(|worker| worker.connection.reconnect())?;
        }
        self.last_used = Instant::now();
        Ok(())
    }

    /// Calls `work` with one connection and the path of each bucket.
    fn each_bucket<T>(
        &mut self,
        work: impl Fn(&mut Connection, &str) -> Result<T, Error>,
    ) -> Result<(), Error> {
        let Some(Worker { connection, .. }) = self.workers.first_mut() else {
            return Ok(());
        };
        let mut paths = (0..self.options.bucket_count()).map(bucket_path);
        paths.try_for_each(|path| work(connection, &path).map(drop))
    }

    /// Brings the connections and the buckets into the state that the step measures.
    fn prepare(&mut self, step: Step, size: &Size, job: &Job<'_>) -> Result<(), Error> {
        self.reconnect_if_unused()?;
        for worker in &mut self.workers {
            worker.prepare(size.bytes);
        }
        if step.mostly_read {
            let heads = Job {
                operation: Operation::Head,
                ..*job
            };
            let duration = Duration::from_secs(self.options.warm_up);
            return warm_up(&mut self.workers, &heads, duration);
        }
        // A write ends the read leases, which the buckets may have got during earlier cases.
        // The first one also lets a server allocate space for the bucket.
        self.each_bucket(|connection, bucket| {
            let path = format!("{bucket}/written");
            connection.expect(&signed(&path, b"."), &[200])?;
            connection.expect(&plain("DELETE", &path, ""), &[204])
        })?;
        std::thread::sleep(SETTLE_DELAY);
        Ok(())
    }

    /// Runs one case on all connections and adds its measurements to the case.
    fn case(&mut self, step: Step, size: &Size, keys: &Keys) -> Result<(), Error> {
        let (name, bytes) = describe(step, size, keys);
        let (count, roots) = (step.count, &self.server.roots);
        let job = Job {
            name: &name,
            operation: step.operation,
            keys,
            count,
            payload: self.options.payload,
        };
        self.prepare(step, size, &job)?;
        let before = process_tree::usage_of_trees(roots);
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
        if !roots.is_empty() {
            let after = process_tree::usage_of_trees(roots);
            let (written_bytes, by_process) = difference(&before, &after);
            case.cpu_us
                .push(by_process.values().sum::<f64>() / operations);
            case.written_bytes.push(written_bytes / operations);
            for (process, cpu_us) in by_process {
                *case.cpu_us_by_process.entry(process).or_default() += cpu_us / operations;
            }
        }
        Ok(())
    }

    /// Deletes the objects that a failed pass left, then the buckets.
    fn clean(&mut self) -> Result<(), Error> {
        self.reconnect_if_unused()?;
        if let Some(keys) = self.stored.take() {
            let job = Job {
                name: "cleaning",
                operation: Operation::Delete,
                keys: &keys,
                count: keys.count,
                payload: Payload::Unsigned,
            };
            run_job(&mut self.workers, &job)?;
        }
        self.each_bucket(|connection, path| connection.expect(&plain("DELETE", path, ""), &[204]))
    }
}

/// The name of a case and the bytes that one operation transfers.
fn describe(step: Step, size: &Size, keys: &Keys) -> (String, usize) {
    let state = if step.mostly_read {
        ", mostly read"
    } else {
        ""
    };
    match step.operation {
        Operation::Put => (format!("put {}", size.name), size.bytes),
        Operation::Get => (format!("get {}{state}", size.name), size.bytes),
        Operation::Delete => (format!("delete {}", size.name), 0),
        Operation::Head => (format!("head{state}"), 0),
        Operation::List => (format!("list {} keys", keys.listed()), 0),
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
