//! `--volumes`: one program (`disk.c`) on a replicated volume and on a local disk, in three zones.

use super::ZONES;
use super::bandwidth::UPLINK_BITS_PER_S;
use super::latency::{body_of, connect, milliseconds};
use super::zones::{Zones, address};
use crate::cluster::{Cluster, wait_for};
use crate::error::Error;
use crate::load::worker::{plain, signed};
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
const FILLED_MIB: u32 = 10 << 10;

/// The time allowed for shard leadership to move to the writer, or for an idle volume to free its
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
    let mut cluster = Cluster::start(Some(&zones), &[0, 1, 2], &binary, &options.data)?;
    install(&cluster)?;
    (0..ZONES).try_for_each(|zone| zones.limit_uplink(zone, UPLINK_BITS_PER_S))?;
    let report = [
        speed(&zones)?,
        other_writes(&zones, &cluster)?,
        idle_memory(&cluster),
        pauses(&zones, &mut cluster)?,
    ];
    Ok(report.join("\n"))
}

fn speed(zones: &Zones) -> Result<String, Error> {
    let mut table = format!(
        "| data | ms per flush | flushes per s, {THREADS} threads | MiB/s written | MiB/s read from the cache |\n|---|---:|---:|---:|---:|\n"
    );
    for (name, _, port) in SERVERS {
        let seconds = |operation, count, threads| {
            request(zones, 0, port, &format!("{operation} {count} {threads}\n"))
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
        table += &format!("| {name} | {flush_ms:.1} | {rate:.0} | {written:.1} | {read:.0} |\n");
    }
    Ok(table)
}

/// The mean latency of small PUTs on the volume's node, while the volume is idle and busy.
fn other_writes(zones: &Zones, cluster: &Cluster<'_>) -> Result<String, Error> {
    let [_, (_, _, port), _] = SERVERS;
    let mut client = connect(zones, cluster.first()?)?;
    client.expect(&plain("PUT", "/other", ""), &[200])?;
    let mut put_while = |is_running: &dyn Fn() -> bool| {
        let (begin, mut count) = (Instant::now(), 0_u32);
        while is_running() {
            client.expect(
                &signed("/other/small", &body_of(4 << 10, count as usize)),
                &[200],
            )?;
            count += 1;
        }
        Ok::<_, Error>(milliseconds(begin.elapsed()) / f64::from(count))
    };
    let mut put_for = |time| {
        let begin = Instant::now();
        put_while(&|| begin.elapsed() < time)
    };
    put_for(SETTLE_TIME)?;
    let mut text = format!(
        "PUT of 4 KiB beside an idle volume: {:.0} ms",
        put_for(SETTLE_TIME / 5)?
    );
    for (what, line) in [
        ("flushes", format!("flush {FLUSHES} {THREADS}\n")),
        ("sequential writes", format!("write {WRITTEN_MIB} 1\n")),
    ] {
        let latency_ms = std::thread::scope(|scope| {
            let load = scope.spawn(|| request(zones, 0, port, &line));
            let latency_ms = put_while(&|| !load.is_finished());
            load.join()
                .map_err(|_| Error::Node(line.clone()))?
                .and(latency_ms)
        })?;
        text += &format!("; beside {what}: {latency_ms:.0} ms");
    }
    Ok(text + ".")
}

fn idle_memory(cluster: &Cluster<'_>) -> String {
    std::thread::sleep(SETTLE_TIME);
    let all = cluster.first_node_memory();
    let volumes = all
        .iter()
        .filter(|process| process.name.starts_with("volume-"));
    let sizes = Vec::from_iter(
        volumes.map(|process| format!("{} {} KiB", process.name, process.pss_bytes >> 10)),
    );
    format!("Idle memory (PSS): {}.", sizes.join(", "))
}

/// Measures downtime after moves and after a crash: the time until a flush through a different node
/// succeeds.
fn pauses(zones: &Zones, cluster: &mut Cluster<'_>) -> Result<String, Error> {
    let [_, (name, _, port), _] = SERVERS;
    zones.set_delay(0, 0)?;
    (0..ZONES).try_for_each(|zone| zones.limit_uplink(zone, 0))?;
    request(zones, 0, port, &format!("fill {FILLED_MIB} 1\n"))?;
    zones.set_delay(ROUND_TRIP_MS / 2, 0)?;
    (0..ZONES).try_for_each(|zone| zones.limit_uplink(zone, UPLINK_BITS_PER_S))?;

    let flush_via_other_node = || {
        wait_for("a flush", || {
            request(zones, 1, port, "flush 1 1\n").map(Some)
        })
    };
    let mut text = format!("With {FILLED_MIB} MiB of files");
    for node in ["n3", "n1"] {
        let begin = Instant::now();
        cluster.run_on_first(&["move", name, node])?;
        flush_via_other_node()?;
        text += &format!("; move to {node}: {:.1} s", begin.elapsed().as_secs_f64());
    }
    let begin = Instant::now();
    cluster.kill_first();
    flush_via_other_node()?;
    Ok(text + &format!("; failover: {:.1} s.", begin.elapsed().as_secs_f64()))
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
            "--disk", "12288", "--yes", "--", "/disk",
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
