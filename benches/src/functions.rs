//! `--functions`: one small program (`probe.c`) as a function, as an installed server, and
//! standalone.

use crate::client::{Connection, Request};
use crate::error::Error;
use crate::load::worker::unsigned;
use crate::node::{Node, free_address};
use crate::process_tree;
use crate::report::{cell, machine, median, quantile_us};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

const FUNCTIONS: usize = 1_000;
/// More functions than one bucket may run at a time, so calling them round-robin makes each call a
/// cold start.
const ROTATION: usize = 12;
/// A delay longer than the node's function cache lifetime.
const CACHE_DELAY: Duration = Duration::from_millis(1_100);
const STARTS: usize = 300;
const ROUNDS: usize = 7;
const CLIENTS: usize = 8;
/// A pause that lets the misbehaving function exit. Its time limit is one second.
const SETTLE_DELAY: Duration = Duration::from_millis(300);

pub(crate) fn run(node: &Node, nodes: u16) -> Result<String, Error> {
    let directory = node
        .data()
        .ok_or(Error::Node("the node has no data directory".into()))?
        .with_file_name("");
    std::fs::write(directory.join("probe.c"), include_str!("probe.c"))
        .map_err(Error::io("probe.c"))?;
    let script = "cc -static -O2 -s -o probe probe.c && tar cf probe.tar probe";
    Command::new("sh")
        .args(["-c", script])
        .current_dir(&directory)
        .status()
        .map_err(Error::io(script))?;
    let (probe, standalone) = (directory.join("probe"), free_address()?);
    let mut child = Command::new(&probe)
        .args(standalone.rsplit(':').next())
        .spawn()
        .map_err(Error::io("probe"))?;
    let rows = measure(node, nodes, &probe, &standalone);
    let _ = child.kill().and(child.wait());
    Ok(format!(
        "{}; {nodes} nodes\n\n| | |\n|---|---|\n| {} |",
        machine(),
        rows?.join(" |\n| ")
    ))
}

fn measure(node: &Node, nodes: u16, probe: &Path, standalone: &str) -> Result<Vec<String>, Error> {
    let (web, path) = (node.web().unwrap_or_default(), &*probe.to_string_lossy());
    node.command(&["function", "deploy", "f0", path, "--bucket", "many"])?;
    node.command(&[
        "function",
        "deploy",
        "bad",
        path,
        "--bucket",
        "many",
        "--seconds",
        "1",
    ])?;
    let mut rows = vec![idle(node, &std::fs::read(probe).map_err(Error::io(path))?)?];
    for (label, distinct) in [
        ("cold start, program read from the bucket", STARTS),
        ("cold start, program in memory", ROTATION),
        ("already running", 1),
    ] {
        let times = (0..STARTS).map(|number| {
            sleep(CACHE_DELAY / distinct.clamp(ROTATION, 50) as u32);
            first_byte(web, &format!("/f{}", STARTS - number % distinct))
        });
        rows.push(format!(
            "first byte after a pause; {label} | {}",
            quantiles(times.collect::<Result<_, _>>()?)
        ));
    }
    rows.push(format!(
        "first byte without a pause; already running | {}",
        quantiles(latencies(web)?)
    ));
    rows.push(format!(
        "requests per second, {CLIENTS} clients | {:.0}; the program alone {:.0}",
        rate(web)?,
        rate(standalone)?
    ));
    for fault in ["loop", "eat", "fork"] {
        rows.push(noisy_neighbour(web, fault)?);
    }
    if nodes == 1 {
        let listener = free_address()?;
        node.command(&[
            "install",
            &format!("{path}.tar"),
            "--name",
            "probe",
            "--port",
            "80",
            "--listen",
            &listener,
            "--yes",
            "--",
            "/probe",
            "80",
        ])?;
        rows.extend(alternate([
            ("the program alone", standalone),
            ("as an installed server", &listener),
        ])?);
    }
    Ok(rows)
}

/// Deploys many functions, and compares processes and memory before and after.
fn idle(node: &Node, program: &[u8]) -> Result<String, Error> {
    let state = || {
        let all = process_tree::memory(node.root_pid().unwrap_or_default());
        let involved = all.iter().filter(|process| {
            ["functions", "web", "orchestrator"].contains(&process.name.as_str())
        });
        (
            all.len() as i64,
            involved
                .map(|process| process.rss_bytes as i64)
                .sum::<i64>(),
        )
    };
    let (before, mut s3) = (state(), Connection::open(node.target())?);
    for number in 1..=FUNCTIONS {
        let path = format!("/functions-many/programs/f{number}");
        let request = Request {
            headers: &[("x-amz-meta-public", "true".into())],
            ..unsigned(&path, program)
        };
        s3.expect(&request, &[200])?;
    }
    let after = state();
    Ok(format!(
        "{FUNCTIONS} idle functions | {} processes, {} bytes of memory each",
        after.0 - before.0,
        (after.1 - before.1) / FUNCTIONS as i64
    ))
}

/// Measures latency with and without a misbehaving function, in alternating rounds.
fn noisy_neighbour(web: &str, fault: &str) -> Result<String, Error> {
    let (mut baseline, mut disturbed) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        sleep(SETTLE_DELAY);
        baseline.extend(latencies(web)?);
        let is_done = AtomicBool::new(false);
        disturbed.extend(scope(|threads| {
            threads.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    let _ = first_byte(web, &format!("/bad?{fault}"));
                }
            });
            sleep(SETTLE_DELAY / 10);
            let times = latencies(web);
            is_done.store(true, Ordering::Relaxed);
            times
        })?);
    }
    Ok(format!(
        "first byte during `{fault}` | {}; without it {}",
        quantiles(disturbed),
        quantiles(baseline)
    ))
}

/// Connects, and sends one request.
fn request(address: &str, path: &str) -> std::io::Result<TcpStream> {
    let mut stream = TcpStream::connect(address)?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: many.localhost\r\n\r\n").as_bytes())?;
    Ok(stream)
}

/// The time to first byte of a successful response in nanoseconds, including connection setup.
fn first_byte(address: &str, path: &str) -> Result<u64, Error> {
    let (begin, mut rest) = (Instant::now(), String::new());
    let elapsed = request(address, path).and_then(|mut stream| {
        stream.read_exact(&mut [0])?;
        let elapsed = begin.elapsed().as_nanos() as u64;
        stream.read_to_string(&mut rest).map(|_| elapsed)
    });
    let elapsed = elapsed.map_err(Error::io(path))?;
    rest.ends_with("hello")
        .then_some(elapsed)
        .ok_or(Error::Response(rest))
}

fn latencies(address: &str) -> Result<Vec<u64>, Error> {
    (0..1_000).map(|_| first_byte(address, "/f0")).collect()
}

fn quantiles(mut times: Vec<u64>) -> String {
    times.sort_unstable();
    format!(
        "p50 {} µs, p99 {} µs",
        cell(quantile_us(&times, 500)),
        cell(quantile_us(&times, 990))
    )
}

fn rate(address: &str) -> Result<f64, Error> {
    let begin = Instant::now();
    let count: Result<usize, Error> = scope(|threads| {
        let clients: Vec<_> = (0..CLIENTS)
            .map(|_| threads.spawn(|| latencies(address)))
            .collect();
        clients
            .into_iter()
            .flat_map(|client| client.join())
            .map(|times| Ok(times?.len()))
            .sum()
    });
    Ok(count? as f64 / begin.elapsed().as_secs_f64())
}

/// Measures two servers in alternating rounds.
fn alternate(servers: [(&str, &str); 2]) -> Result<Vec<String>, Error> {
    let mut rows = servers.map(|server| (server, Vec::new(), Vec::new()));
    for _ in 0..3 * ROUNDS {
        for ((_, address), times, rates) in &mut rows {
            times.extend(latencies(address)?);
            rates.push(throughput(address).map_err(Error::io("a download"))?);
        }
    }
    let row = |((label, _), times, rates): ((&str, &str), _, Vec<f64>)| {
        let (times, rate) = (quantiles(times), cell(median(&rates)));
        format!("{label}: first byte; download | {times}; {rate} MiB/s")
    };
    Ok(rows.map(row).into())
}

/// The download rate in MiB per second.
fn throughput(address: &str) -> std::io::Result<f64> {
    let (begin, stream) = (Instant::now(), request(address, "/?large")?);
    let mut stream = std::io::BufReader::with_capacity(1 << 20, stream);
    let bytes = std::io::copy(&mut stream, &mut std::io::sink())?;
    Ok((bytes >> 20) as f64 / begin.elapsed().as_secs_f64())
}
