//! What the same events cost at two sizes of a cluster's data: bytes between zones, CPU time and
//! memory. Eleven nodes in five zones.

use super::zones::Zones;
use crate::client::{Connection, Request};
use crate::cluster::{Cluster, wait_for};
use crate::error::Error;
use crate::load::difference;
use crate::load::worker::{plain, unsigned};
use crate::objects::scramble;
use crate::options::{Options, SHARDS};
use crate::process_tree;
use crate::report::{float, machine, mib, totals};
use crate::threads::{connect, distribute};
use serde_json::Value;
use std::fmt::Write;
use std::ops::Range;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

const ZONES: usize = 5;
const NODES: usize = 11;
/// The node that makes the backups. It is in another zone than the clients.
const BACKUP_NODE: usize = 1;
const CONNECTIONS: usize = 128;
/// One object in this many is large enough for a block. The others are stored in their rows.
const BLOCK_EVERY: usize = 10;
const BLOCK_BYTES: usize = 9 * 1024;
const SMALL_BYTES: usize = 128;
/// The objects that an absent node misses, and that are deleted or added before a sweep.
const CHANGES: usize = 2_500;
const HOUR: Duration = Duration::from_secs(3_600);
/// Garbage is removed from all nodes within this time.
const GARBAGE_TIME: Duration = Duration::from_secs(130);
/// A node that has returned discards its former replicas, and scrubs, within this time.
const DISCARD_TIME: Duration = Duration::from_secs(150);
/// An unreachable voter is replaced after this time.
const VOTER_TIMEOUT: Duration = Duration::from_secs(300);
/// Lets compactions and leadership transfers finish.
const SETTLE_TIME: Duration = Duration::from_secs(30);

/// The cost of an event to all nodes together, including what they use when idle.
struct Cost {
    event: &'static str,
    bytes: u64,
    cpu_us: f64,
    elapsed: Duration,
    /// The PSS of the largest node afterwards.
    memory_bytes: u64,
}

struct Scenario<'a> {
    zones: &'a Zones,
    cluster: Cluster<'a>,
    /// The numbers of the stored objects.
    objects: Range<usize>,
    idle_time: Duration,
    costs: Vec<Cost>,
}

/// Measures with a tenth of `objects` and with all of them, and returns the report.
pub(crate) fn run(options: &Options, binary: &Path, objects: usize) -> Result<String, Error> {
    let binary = std::fs::canonicalize(binary).map_err(Error::io(binary.display().to_string()))?;
    let zones = Zones::create(ZONES)?;
    let node_zones = Vec::from_iter((0..NODES).map(|node| node % ZONES));
    let mut scenario = Scenario {
        zones: &zones,
        cluster: Cluster::start(Some(&zones), &node_zones, &binary, &options.data)?,
        objects: 0..0,
        idle_time: HOUR.mul_f64(options.scale),
        costs: Vec::new(),
    };
    for number in 0..SHARDS {
        let create = ["bucket", "create", &bucket(number)];
        scenario.cluster.run_on_first(&create)?;
    }
    let small = scenario.play(objects / 10)?;
    let large = scenario.play(objects)?;
    Ok(table(objects, &small, &large))
}

impl Scenario<'_> {
    /// Fills the cluster up to `objects`, and measures each event.
    fn play(&mut self, objects: usize) -> Result<Vec<Cost>, Error> {
        self.put(objects.saturating_sub(self.objects.len()))?;
        self.wait_until_safe()?;
        // Each new block is checked once. Otherwise the hourly sweep would do so during an event.
        self.run_everywhere(&["sweep", "--recent"])?;
        sleep(SETTLE_TIME);
        self.measure_for("idle", self.idle_time)?;

        let node = self.stop_a_voter()?;
        self.put(CHANGES)?;
        self.measure("reboot", |this| this.bring_back(node))?;

        let node = self.stop_a_voter()?;
        self.measure("long absence: new voters", |this| {
            this.await_new_voters(node)
        })?;
        self.put(CHANGES)?;
        self.measure_for("long absence: idle", self.idle_time)?;
        self.measure("long absence: return", |this| this.bring_back(node))?;
        self.measure_for("long absence: discard", DISCARD_TIME)?;

        self.delete(CHANGES)?;
        self.measure_for("sweep of deleted objects", GARBAGE_TIME)?;
        self.run_everywhere(&["sweep", "--recent"])?;
        self.put(CHANGES)?;
        self.measure("hourly sweep", |this| {
            this.run_everywhere(&["sweep", "--recent"])
        })?;
        self.measure("full sweep", |this| this.run_everywhere(&["sweep"]))?;

        self.back_up()?;
        sleep(SETTLE_TIME);
        self.measure("unchanged backup", |this| this.back_up())?;

        self.cluster.stop(node)?;
        self.measure("start of a node", |this| this.cluster.restart(node))?;
        Ok(std::mem::take(&mut self.costs))
    }

    /// Records the cost of `action`, which must stop no node.
    fn measure(
        &mut self,
        event: &'static str,
        action: impl FnOnce(&mut Self) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let zones = self.zones;
        let sent = || Ok::<u64, Error>(zones.traffic()?.sent.iter().sum());
        let before = process_tree::usage_of_trees(&self.cluster.server().roots);
        let (sent_before, begin) = (sent()?, Instant::now());
        action(self)?;
        let (bytes, elapsed) = (sent()? - sent_before, begin.elapsed());
        let roots = self.cluster.server().roots;
        let (_, cpu_us) = difference(&before, &process_tree::usage_of_trees(&roots));
        let memory = |root| totals(&process_tree::memory(root)).1;
        eprintln!("benches: {event}: {bytes} bytes in {elapsed:.1?}");
        self.costs.push(Cost {
            event,
            bytes,
            cpu_us: cpu_us.values().sum(),
            elapsed,
            memory_bytes: roots.into_iter().map(memory).max().unwrap_or(0),
        });
        Ok(())
    }

    /// Records the nodes' background work.
    fn measure_for(&mut self, event: &'static str, time: Duration) -> Result<(), Error> {
        self.measure(event, |_| {
            sleep(time);
            Ok(())
        })
    }

    /// Stops the node with the most votes outside the clients' zone, and returns its index.
    fn stop_a_voter(&mut self) -> Result<usize, Error> {
        let voters = self.voters()?;
        let nodes = self.cluster.all().iter().enumerate();
        let (index, _) = nodes
            .filter(|(_, node)| node.zone != 0)
            .max_by_key(|(_, node)| voters.iter().filter(|name| **name == node.name).count())
            .ok_or_else(|| Error::Node("no node".to_owned()))?;
        self.cluster.stop(index)?;
        Ok(index)
    }

    /// The names of the voters, once for each vote.
    fn voters(&self) -> Result<Vec<String>, Error> {
        let shards = self.cluster.shards()?.into_iter().flatten();
        let led = shards.filter(|shard| shard.leads);
        Ok(led.flat_map(|shard| shard.voters).collect())
    }

    fn await_new_voters(&self, absent: usize) -> Result<(), Error> {
        sleep(VOTER_TIMEOUT);
        let name = &self.cluster.node(absent)?.name;
        wait_for("new voters", || {
            Ok((!self.voters()?.contains(name)).then_some(()))
        })
    }

    fn bring_back(&mut self, node: usize) -> Result<(), Error> {
        self.cluster.restart(node)?;
        self.wait_until_safe()
    }

    fn wait_until_safe(&self) -> Result<(), Error> {
        wait_for("a safe cluster", || {
            // `status` asks every node, which adds to the measured cost.
            sleep(Duration::from_secs(3));
            let status = self.cluster.run_on_first(&["status"])?;
            let state = status.pointer("/cluster/state").and_then(Value::as_str);
            Ok((state == Some("safe")).then_some(()))
        })
    }

    fn run_everywhere(&self, command: &[&str]) -> Result<(), Error> {
        (0..NODES).try_for_each(|node| self.cluster.run_on(node, command).map(drop))
    }

    fn back_up(&self) -> Result<(), Error> {
        let target = self.cluster.directory().join("backup");
        let command = ["backup", &target.to_string_lossy()];
        self.cluster.run_on(BACKUP_NODE, &command).map(drop)
    }

    fn put(&mut self, count: usize) -> Result<(), Error> {
        let numbers = self.objects.end..self.objects.end + count;
        self.objects.end = numbers.end;
        self.for_each(numbers, |connection, number| {
            send(connection, &unsigned(&path(number), &body(number)))
        })
    }

    fn delete(&mut self, count: usize) -> Result<(), Error> {
        let numbers = self.objects.start..self.objects.start + count;
        self.objects.start = numbers.end;
        self.for_each(numbers, |connection, number| {
            send(connection, &plain("DELETE", &path(number), ""))
        })
    }

    fn for_each(
        &self,
        numbers: Range<usize>,
        request: fn(&mut Connection, usize) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let target = &self.cluster.first()?.target;
        self.zones.within(0, || {
            distribute("client", connect(target, CONNECTIONS)?, numbers, request)
        })
    }
}

/// Repeats a request that fails, for example during an election.
fn send(connection: &mut Connection, request: &Request<'_>) -> Result<(), Error> {
    wait_for(request.path, || {
        let response = connection.expect(request, &[200, 204]);
        if response.is_err() {
            connection.reconnect()?;
        }
        response.map(|_| Some(()))
    })
}

fn bucket(number: usize) -> String {
    format!("growth-{}", number % SHARDS)
}

fn path(number: usize) -> String {
    format!(
        "/{}/{:016x}",
        bucket(number / BLOCK_EVERY),
        scramble(number)
    )
}

/// Bytes that neither compress nor repeat.
fn body(number: usize) -> Vec<u8> {
    let bytes = match number % BLOCK_EVERY {
        0 => BLOCK_BYTES,
        _ => SMALL_BYTES,
    };
    let words = (number * BLOCK_BYTES..).map(scramble);
    words.flat_map(u64::to_le_bytes).take(bytes).collect()
}

fn table(objects: usize, small: &[Cost], large: &[Cost]) -> String {
    let mut out = format!(
        "{}\n\n{NODES} nodes in {ZONES} zones, with {} / {objects} objects. The last two columns are the growth per added object.\n\n\
         | event | seconds | MB between zones | CPU seconds | largest node, MiB | bytes per object | CPU µs per object |\n\
         |---|---:|---:|---:|---:|---:|---:|\n",
        machine(),
        objects / 10,
    );
    for (small, large) in small.iter().zip(large) {
        let both = |value: fn(&Cost) -> f64| format!("{:.1} / {:.1}", value(small), value(large));
        let growth =
            |value: fn(&Cost) -> f64| (value(large) - value(small)) / float(objects - objects / 10);
        let _ = writeln!(
            out,
            "| {} | {} | {} | {} | {} | {:.1} | {:.1} |",
            small.event,
            both(|cost| cost.elapsed.as_secs_f64()),
            both(|cost| cost.bytes as f64 / 1e6),
            both(|cost| cost.cpu_us / 1e6),
            both(|cost| mib(cost.memory_bytes)),
            growth(|cost| cost.bytes as f64),
            growth(|cost| cost.cpu_us),
        );
    }
    out
}
