//! `--volumes`: one program (`disk.c`) on a replicated volume and on a local disk, in three zones.

use super::ZONES;
use super::bandwidth::UPLINK_BITS_PER_S;
use super::cluster::{Cluster, wait_for};
use super::zones::{Zones, address};
use crate::error::Error;
use crate::options::Options;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

const ROUND_TRIP_MS: u64 = 20;
const FLUSHES: u32 = 200;
const THREADS: u32 = 16;
const WRITTEN_MIB: u32 = 64;
const READ_PASSES: u32 = 20;

/// The time in which the shard's leader moves to the writer, and in which an idle volume frees its
/// memory.
const SETTLE_TIME: Duration = Duration::from_secs(25);

/// The name, the storage option and the port of each installation.
const SERVERS: [(&str, &str, u16); 3] = [
    ("local", "--local", 4700),
    ("replicated", "--replicated", 4701),
    ("lag", "--write-lag", 4702),
];

/// Starts the cluster, measures, stops it and returns the report.
pub(crate) fn run(options: &Options, binary: &Path) -> Result<String, Error> {
    let binary = std::fs::canonicalize(binary).map_err(Error::io(binary.display().to_string()))?;
    let zones = Zones::create(ZONES)?;
    zones.set_delay(ROUND_TRIP_MS / 2, 0)?;
    let mut cluster = Cluster::start(&zones, &[0, 1, 2], &binary, &options.data)?;
    install(&cluster)?;
    let mut report = format!(
        "| data | ms per flush | flushes per s, {THREADS} threads | MiB/s written | MiB/s read from the cache |\n|---|---:|---:|---:|---:|\n"
    );
    (0..ZONES).try_for_each(|zone| zones.limit_uplink(zone, UPLINK_BITS_PER_S))?;
    for (name, _, port) in SERVERS {
        let seconds = |operation, count, threads| {
            request(&zones, 0, port, &format!("{operation} {count} {threads}\n"))
        };
        let until = Instant::now() + SETTLE_TIME;
        while name != "local" && Instant::now() < until {
            seconds("flush", FLUSHES / 10, THREADS)?;
        }
        seconds("flush", 1, THREADS)?;
        let flush_ms = 1_000.0 * seconds("flush", FLUSHES, 1)? / f64::from(FLUSHES);
        let rate = f64::from(FLUSHES * THREADS) / seconds("flush", FLUSHES, THREADS)?;
        let written = f64::from(WRITTEN_MIB) / seconds("write", WRITTEN_MIB, 1)?;
        let read = f64::from(WRITTEN_MIB * READ_PASSES) / seconds("read", READ_PASSES, 1)?;
        report += &format!("| {name} | {flush_ms:.1} | {rate:.0} | {written:.1} | {read:.0} |\n");
    }
    std::thread::sleep(SETTLE_TIME);
    let memory = cluster
        .memory_of_first()
        .into_iter()
        .filter(|one| one.name.starts_with("volume-"));
    let memory =
        Vec::from_iter(memory.map(|one| format!("{} {} KiB", one.name, one.pss_bytes >> 10)));
    report += &format!("\nIdle memory (PSS): {}.\n", memory.join(", "));

    let [_, (name, _, port), _] = SERVERS;
    let flush_elsewhere = || {
        wait_for("a flush", || {
            request(&zones, 1, port, "flush 1 1\n").map(Some)
        })
    };
    for node in ["n3", "n1"] {
        let begin = Instant::now();
        cluster.run_on_first(&["move", name, node])?;
        flush_elsewhere()?;
        report += &format!("Move to {node}: {:.1} s.\n", begin.elapsed().as_secs_f64());
    }
    let begin = Instant::now();
    cluster.kill_first();
    flush_elsewhere()?;
    Ok(report + &format!("Failover: {:.1} s.", begin.elapsed().as_secs_f64()))
}

fn install(cluster: &Cluster<'_>) -> Result<(), Error> {
    let directory = cluster.directory();
    std::fs::write(directory.join("disk.c"), include_str!("disk.c"))
        .map_err(Error::io("disk.c"))?;
    let script = "cc -static -O2 -s -pthread -o disk disk.c && tar cf disk.tar disk";
    Command::new("sh")
        .args(["-c", script])
        .current_dir(directory)
        .status()
        .map_err(Error::io(script))?;
    let archive = directory.join("disk.tar").display().to_string();
    for (name, storage, port) in SERVERS {
        let listen = format!("0.0.0.0:{port}");
        cluster.run_on_first(&[
            "install", &archive, "--name", name, storage, "--port", "8000", "--listen", &listen,
            "--yes", "--", "/disk",
        ])?;
    }
    Ok(())
}

/// Sends a request through the node of a zone, and returns the seconds that the program has measured.
fn request(zones: &Zones, zone: usize, port: u16, line: &str) -> Result<f64, Error> {
    let response = zones.within(zone, || {
        let exchange = || {
            let (mut stream, mut text) = (
                TcpStream::connect(format!("{}:{port}", address(zone)))?,
                String::new(),
            );
            stream.write_all(line.as_bytes())?;
            stream.read_to_string(&mut text).map(|_| text)
        };
        exchange().map_err(Error::io(line))
    })?;
    response.parse().map_err(|_| Error::Response(response))
}
