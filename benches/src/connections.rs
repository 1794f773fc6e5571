//! Idle and slow connections: the memory that each needs, and their effect on other requests.

use crate::client::Connection;
use crate::error::Error;
use crate::load::cpu_us_since;
use crate::load::worker::{plain, unsigned};
use crate::node::{Node, Target};
use crate::process_tree;
use crate::report::float;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use std::fmt::Write as _;
use std::io::Write;
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The interval at which a slow connection sends one byte.
const SLOW_INTERVAL: Duration = Duration::from_secs(5);
/// Requests per series on the active connection. Only the best series is reported, to exclude noise
/// from other work on the machine.
const REQUESTS: usize = 2000;
const SERIES: usize = 3;
/// The delay before measuring with idle connections, so that the server can free their memory.
const IDLE_WAIT: Duration = Duration::from_secs(15);
/// The delay before measuring with slow connections; shorter, because a server may close them.
const SLOW_WAIT: Duration = Duration::from_secs(3);
/// The size of the object that the active connection downloads.
const BYTES: usize = 4 << 10;
const PATH: &str = "/connections/object";
/// Descriptors needed in addition to the measured connections.
const OTHER_FILES: usize = 64;

/// Measures a baseline, then adds the idle and the slow connections.
pub(crate) fn run(node: &Node, idle: usize, slow: usize) -> Result<String, Error> {
    let files = (idle + slow + OTHER_FILES) as u64;
    let hard = getrlimit(Resource::RLIMIT_NOFILE).map_or(files, |(_, hard)| hard.max(files));
    setrlimit(Resource::RLIMIT_NOFILE, files, hard)
        .map_err(|errno| Error::Io("the limit of open files".to_owned(), errno.into()))?;
    let target = node.target();
    let mut busy = Connection::open(target)?;
    busy.expect(&plain("PUT", "/connections", ""), &[200])?;
    busy.expect(&unsigned(PATH, &[7; BYTES]), &[200])?;
    let mut rows = Vec::new();
    measure(node, &mut busy)?; // the first requests allocate memory that the comparison must not count
    rows.push(Row::measure(
        "none".to_owned(),
        0,
        SLOW_WAIT,
        node,
        &mut busy,
    )?);
    let mut idle_connections = Vec::with_capacity(idle);
    for _ in 0..idle {
        let mut connection = Connection::open(target)?;
        connection.expect(&plain("HEAD", PATH, ""), &[200])?;
        idle_connections.push(connection);
    }
    rows.push(Row::measure(
        format!("{idle} idle"),
        idle,
        IDLE_WAIT,
        node,
        &mut busy,
    )?);
    let mut slow_connections = Vec::with_capacity(slow);
    for _ in 0..slow {
        slow_connections.push(open_slow_connection(target)?);
    }
    let is_done = AtomicBool::new(false);
    let slow_row = std::thread::scope(|scope| {
        scope.spawn(|| send_slowly(&slow_connections, &is_done));
        let row = Row::measure(format!("and {slow} slow"), slow, SLOW_WAIT, node, &mut busy);
        is_done.store(true, Ordering::Relaxed);
        row
    });
    rows.push(slow_row?);
    let still_open = slow_connections
        .iter()
        .filter(|stream| is_open(stream))
        .count();
    let mut still_working = 0;
    for connection in &mut idle_connections {
        // Fails if the server has closed the connection.
        still_working += usize::from(connection.send(&plain("HEAD", PATH, "")).is_ok());
    }
    busy.expect(&plain("DELETE", PATH, ""), &[204])?;
    let mut out = table(&rows);
    let _ = writeln!(
        out,
        "\nAt the end {still_working} of the {idle} idle connections still worked, and {still_open} of the {slow} slow ones were still open."
    );
    Ok(out)
}

/// Whether the server has kept the connection open.
fn is_open(stream: &TcpStream) -> bool {
    let would_block = |error: std::io::Error| error.kind() == std::io::ErrorKind::WouldBlock;
    stream.set_nonblocking(true).is_ok() && stream.peek(&mut [0]).is_err_and(would_block)
}

/// One measurement.
struct Row {
    others: String,
    /// The connections added since the previous row.
    connections: usize,
    frontend_bytes: u64,
    /// CPU time of the whole node without requests, in milliseconds per second.
    idle_cpu: f64,
    p50_us: u64,
    p99_us: u64,
    /// CPU time of the whole node for one GET.
    cpu_us: f64,
}

impl Row {
    fn measure(
        others: String,
        connections: usize,
        pause: Duration,
        node: &Node,
        busy: &mut Connection,
    ) -> Result<Self, Error> {
        std::thread::sleep(pause);
        let (before, begin) = (cpu_us(node), Instant::now());
        let frontend_bytes = frontend_bytes(node);
        std::thread::sleep(Duration::from_secs(1));
        let idle_cpu = (cpu_us(node) - before) / 1000.0 / begin.elapsed().as_secs_f64();
        let ((p50_us, p99_us), cpu_us) = measure(node, busy)?;
        Ok(Self {
            others,
            connections,
            frontend_bytes,
            idle_cpu,
            p50_us,
            p99_us,
            cpu_us,
        })
    }
}

/// The CPU time that the node has used, in microseconds.
fn cpu_us(node: &Node) -> f64 {
    cpu_us_since(&Default::default(), node.root_pid().unwrap_or(0))
}

/// The memory of the process that owns the connections, without the kernel's socket buffers.
fn frontend_bytes(node: &Node) -> u64 {
    let memory = process_tree::memory(node.root_pid().unwrap_or(0));
    let frontend = memory.iter().find(|process| process.name == "s3-frontend");
    frontend.map_or(0, |process| process.pss_bytes)
}

/// p50 and p99 of a small GET and the node's CPU time for it, in microseconds; each is the best of
/// several series.
fn measure(node: &Node, connection: &mut Connection) -> Result<((u64, u64), f64), Error> {
    let mut best = ((u64::MAX, u64::MAX), f64::INFINITY);
    for _ in 0..SERIES {
        let mut latencies = Vec::with_capacity(REQUESTS);
        let before = cpu_us(node);
        for _ in 0..REQUESTS {
            let response = connection.expect(&plain("GET", PATH, ""), &[200])?;
            latencies.push(response.elapsed_ns / 1000);
        }
        let cpu_us = (cpu_us(node) - before) / float(REQUESTS);
        latencies.sort_unstable();
        let percentile = |percent: usize| {
            latencies
                .get(REQUESTS * percent / 100)
                .copied()
                .unwrap_or(0)
        };
        best.0.0 = best.0.0.min(percentile(50));
        best.0.1 = best.0.1.min(percentile(99));
        best.1 = best.1.min(cpu_us);
    }
    Ok(best)
}

fn open_slow_connection(target: &Target) -> Result<TcpStream, Error> {
    let action = "a slow connection";
    let mut stream = TcpStream::connect(&target.address).map_err(Error::io(action))?;
    stream
        .write_all(b"GET /connections/object HTTP/1.1\r\nx-slow: ")
        .map_err(Error::io(action))?;
    Ok(stream)
}

/// Sends one byte per interval on each connection. The server may close them.
fn send_slowly(streams: &[TcpStream], is_done: &AtomicBool) {
    while !is_done.load(Ordering::Relaxed) {
        for mut stream in streams {
            let _ = stream.write(b"x");
        }
        let mut waited = Duration::ZERO;
        while waited < SLOW_INTERVAL && !is_done.load(Ordering::Relaxed) {
            std::thread::sleep(Duration::from_millis(20));
            waited += Duration::from_millis(20);
        }
    }
}

fn table(rows: &[Row]) -> String {
    let mut out = format!(
        "A GET of 4 KiB on one connection, {REQUESTS} times, the best of {SERIES} series.\n\n\
         | other connections | p50 µs | p99 µs | CPU µs | CPU of the idle node, ms/s | s3-frontend (PSS), KiB | per added connection, KiB |\n\
         |---|---:|---:|---:|---:|---:|---:|\n"
    );
    let mut last_bytes = 0;
    for row in rows {
        let added = row.frontend_bytes.saturating_sub(last_bytes);
        last_bytes = row.frontend_bytes;
        let each = added as f64 / 1024.0 / row.connections.max(1) as f64;
        let each = match row.connections {
            0 => "–".to_owned(),
            _ => format!("{each:.2}"),
        };
        let _ = writeln!(
            out,
            "| {} | {} | {} | {:.0} | {:.1} | {} | {each} |",
            row.others,
            row.p50_us,
            row.p99_us,
            row.cpu_us,
            row.idle_cpu,
            row.frontend_bytes / 1024
        );
    }
    out
}
