//! Many small objects in one bucket: the cost per object, the listing speed, and how resource use
//! grows with the number of objects.

use crate::client::Connection;
use crate::error::Error;
use crate::load::cpu_us_since;
use crate::load::worker::{plain, unsigned};
use crate::node::{Node, Target};
use crate::options::Options;
use crate::process_tree;
use crate::report::{float, mib, totals};
use crate::threads::{connect, distribute};
use std::fmt::Write;
use std::path::Path;
use std::time::{Duration, Instant};

/// The size of one object.
const BYTES: usize = 128;
/// Keys per page of a listing.
const PAGE_KEYS: usize = 1000;
/// A delay that lets the background work from the PUTs finish before the next measurement.
const SETTLE_DELAY: Duration = Duration::from_secs(3);
const BUCKET: &str = "/many-objects";
/// Connections for the PUTs that are not measured.
const PREFILL_CONNECTIONS: usize = 128;
/// The nodes alternate for this many rounds, because the machine's speed drifts.
const ROUNDS: usize = 10;

/// A node with its bucket.
struct Instance<'a> {
    node: &'a mut Node,
    /// The number of stored objects halfway through the measurement.
    objects: usize,
    stored: usize,
    /// Total duration of the measured PUTs.
    elapsed: Duration,
}

/// The measurements at one number of objects.
struct Row {
    objects: usize,
    put_per_s: f64,
    put_cpu_us: f64,
    list_keys_per_s: f64,
    list_cpu_us: f64,
    node_pss: u64,
    disk_bytes: u64,
    start: Duration,
    idle_pss: u64,
}

/// Compares `node` with `count` objects to a second node with a tenth of them. Each node gets
/// `count / 10` measured PUTs: half before it reaches its target object count, and half after.
pub(crate) fn run(options: &Options, node: &mut Node, count: usize) -> Result<String, Error> {
    let mut second = Node::start_or_attach(options)?;
    let rows = compare(options, [(&mut second, count / 10), (node, count)]);
    let stopped = second.stop();
    let rows = rows?;
    stopped.map(|()| table(options, &rows))
}

fn compare(options: &Options, nodes: [(&mut Node, usize); 2]) -> Result<Vec<Row>, Error> {
    let puts = nodes[0].1.div_ceil(ROUNDS) * ROUNDS;
    let mut nodes = nodes.map(|(node, objects)| Instance {
        node,
        objects,
        stored: 0,
        elapsed: Duration::ZERO,
    });
    for instance in &mut nodes {
        let create = plain("PUT", BUCKET, "");
        Connection::open(instance.node.target())?.expect(&create, &[200])?;
        let count = instance.objects.saturating_sub(puts / 2);
        instance.put("filling", PREFILL_CONNECTIONS, count)?;
    }
    let before = nodes
        .each_ref()
        .map(|instance| process_tree::usage(instance.root()));
    for _ in 0..ROUNDS {
        for instance in &mut nodes {
            let elapsed = instance.put(
                &instance.objects.to_string(),
                options.connections,
                puts / ROUNDS,
            )?;
            instance.elapsed += elapsed;
        }
    }
    let costs = nodes.iter().zip(&before);
    let costs: Vec<f64> = costs
        .map(|(instance, before)| cpu_us_since(before, instance.root()))
        .collect();
    let rows = nodes.iter_mut().zip(costs);
    rows.map(|(instance, cpu_us)| instance.row(puts, cpu_us))
        .collect()
}

impl Instance<'_> {
    fn root(&self) -> i32 {
        self.node.root_pid().unwrap_or(0)
    }

    /// Uploads more objects in random key order, and returns how long that took. Then
    /// waits for the resulting compactions. `name` is the thread name.
    fn put(&mut self, name: &str, connections: usize, count: usize) -> Result<Duration, Error> {
        let numbers = self.stored..self.stored + count;
        self.stored = numbers.end;
        let begin = Instant::now();
        let connections = connect(self.node.target(), connections)?;
        distribute(name, connections, numbers, |connection, number| {
            let key = scramble(number);
            let path = format!("{BUCKET}/{key:016x}");
            let body = key.to_le_bytes().repeat(BYTES / 8);
            connection.expect(&unsigned(&path, &body), &[200]).map(drop)
        })?;
        let elapsed = begin.elapsed();
        std::thread::sleep(SETTLE_DELAY);
        Ok(elapsed)
    }

    /// Takes the remaining measurements. `cpu_us` is the CPU time of the `puts` measured PUTs.
    fn row(&mut self, puts: usize, cpu_us: f64) -> Result<Row, Error> {
        let node_pss = totals(&process_tree::memory(self.root())).1;
        let (before, begin) = (process_tree::usage(self.root()), Instant::now());
        list(self.node.target(), self.stored)?;
        let list_keys_per_s = float(self.stored) / begin.elapsed().as_secs_f64();
        let list_cpu_us =
            cpu_us_since(&before, self.root()) / float(self.stored) * float(PAGE_KEYS);
        let start = self.node.restart()?;
        std::thread::sleep(SETTLE_DELAY);
        Ok(Row {
            objects: self.objects,
            put_per_s: float(puts) / self.elapsed.as_secs_f64(),
            put_cpu_us: cpu_us / float(puts),
            list_keys_per_s,
            list_cpu_us,
            node_pss,
            disk_bytes: self.node.data().map_or(0, |data| disk_usage(&data)),
            start,
            idle_pss: totals(&process_tree::memory(self.root())).1,
        })
    }
}

/// Lists the whole bucket page by page on one connection and checks the number of keys.
fn list(target: &Target, expected: usize) -> Result<(), Error> {
    let mut connection = Connection::open(target)?;
    let (mut keys, mut token) = (0, None::<String>);
    loop {
        let mut query = format!("list-type=2&max-keys={PAGE_KEYS}");
        if let Some(token) = &token {
            let _ = write!(
                query,
                "&continuation-token={}",
                s3_wire::query::encode(token)
            );
        }
        connection.expect(&plain("GET", BUCKET, &query), &[200])?;
        let text = String::from_utf8_lossy(connection.body());
        keys += text.matches("<Contents>").count();
        token = between(&text, "<NextContinuationToken>", "</NextContinuationToken>");
        if token.is_none() {
            break;
        }
    }
    match keys == expected {
        true => Ok(()),
        false => Err(Error::Response(format!("{keys} keys listed of {expected}"))),
    }
}

fn between(text: &str, begin: &str, end: &str) -> Option<String> {
    let (_, rest) = text.split_once(begin)?;
    Some(rest.split_once(end)?.0.to_owned())
}

/// The finaliser of SplitMix64 (Steele, Lea, Flood 2014): a permutation, so no key repeats.
pub(crate) fn scramble(number: usize) -> u64 {
    let mut mixed = (number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// The disk space of all files below a directory.
fn disk_usage(directory: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .map(|entry| match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => disk_usage(&entry.path()),
            Ok(metadata) => metadata.blocks() * 512,
            Err(_) => 0,
        })
        .sum()
}

fn table(options: &Options, rows: &[Row]) -> String {
    let mut out = format!(
        "Objects of {BYTES} bytes in one bucket, put in random order on {} connections, listed in pages of {PAGE_KEYS} on one.\n\n\
         | objects | puts per s | CPU µs per put | keys listed per s | CPU µs per {PAGE_KEYS} keys | PSS, MiB | disk, MiB | start, ms | PSS after the start |\n\
         |---:|---:|---:|---:|---:|---:|---:|---:|---:|\n",
        options.connections
    );
    for row in rows {
        let _ = writeln!(
            out,
            "| {} | {:.0} | {:.0} | {:.0} | {:.0} | {:.1} | {:.0} | {} | {:.1} |",
            row.objects,
            row.put_per_s,
            row.put_cpu_us,
            row.list_keys_per_s,
            row.list_cpu_us,
            mib(row.node_pss),
            mib(row.disk_bytes),
            row.start.as_millis(),
            mib(row.idle_pss),
        );
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_in_random_order_and_unique() {
        let mut keys: Vec<u64> = (0..10_000).map(scramble).collect();
        assert!(!keys.is_sorted());
        keys.sort_unstable();
        keys.dedup();
        assert_eq!(keys.len(), 10_000);
    }

    #[test]
    fn a_token_is_found_between_its_tags() {
        assert_eq!(between("a<T>kx</T>b", "<T>", "</T>"), Some("kx".to_owned()));
        assert_eq!(between("a<T>kx", "<T>", "</T>"), None);
    }
}
