//! Lower bounds for any server, measured in the same run as the node: for a PUT, its hashes and one
//! synced write; for a GET, nginx serving the same bytes from a file; and a signed no-op request.
//! nginx sends the same file repeatedly, so the node is also measured with one object.

use crate::client::{Connection, Request};
use crate::error::Error;
use crate::load::cpu_us_since;
use crate::load::worker::{plain, unsigned};
use crate::nginx::Nginx;
use crate::node::{Node, Target};
use crate::options::Options;
use crate::process_tree;
use crate::report::{cell, float, median};
use crate::threads::{connect, distribute};
use md5_lanes::Md5;
use nix::time::{ClockId, clock_gettime};
use object_http::response;
use object_http::traffic::{RequestRecord, TrafficLog};
use std::fmt::Write as _;
use std::fs::{self, File};
use std::hint::black_box;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

/// Name, size and repetitions of each case. The names match the main report.
const SIZES: [(&str, usize, usize); 4] = [
    ("4KiB", 4 << 10, 4000),
    ("64KiB", 64 << 10, 2000),
    ("1MiB", 1 << 20, 300),
    ("16MiB", 16 << 20, 24),
];
/// The number of signed no-op requests.
const EMPTY_REQUESTS: usize = 8000;
const BUCKET: &str = "/lower-bounds";

/// Measures the lower bounds, and returns the report.
pub(crate) fn run(options: &Options, node: &Node) -> Result<String, Error> {
    let directory = options
        .data
        .join(format!("trousseau-lower-bounds-{}", std::process::id()));
    fs::create_dir_all(&directory).map_err(Error::io(directory.display().to_string()))?;
    let bounds = bounds(options, node, &directory);
    fs::remove_dir_all(&directory).map_err(Error::io(directory.display().to_string()))?;
    Ok(format!(
        "{}Counting and logging a request: {:.2} µs.",
        bounds?,
        logging()
    ))
}

/// Returns the table of lower bounds. The columns are measured alternately; the cells are medians.
fn bounds(options: &Options, node: &Node, directory: &Path) -> Result<String, Error> {
    for (name, bytes, _) in SIZES {
        fs::write(directory.join(name), vec![0x5a; bytes]).map_err(Error::io(name))?;
    }
    let nginx = Nginx::start(directory, None)?;
    let root = node.root_pid().unwrap_or(0);
    let node_cpu_us = |count, request: &Request<'_>| {
        cpu_us_per_request(node.target(), root, options.connections, count, request)
    };
    Connection::open(node.target())?.expect(&plain("PUT", BUCKET, ""), &[200])?;
    let mut out = String::from(
        "| CPU µs | PUT: MD5, BLAKE3, one synced write | GET: nginx | GET: the node, one object |\n\
         |---|---:|---:|---:|\n",
    );
    for (name, bytes, count) in SIZES {
        let (file, object) = (format!("/{name}"), format!("{BUCKET}/{name}"));
        let body = vec![0x5a; bytes];
        Connection::open(node.target())?.expect(&unsigned(&object, &body), &[200])?;
        let (mut puts, mut files, mut objects) = (Vec::new(), Vec::new(), Vec::new());
        for _ in 0..options.passes {
            puts.push(put(directory, bytes, count / 4)?);
            if let Some(nginx) = &nginx {
                let (target, get) = (nginx.target(), plain("GET", &file, ""));
                files.push(cpu_us_per_request(
                    target,
                    nginx.pid(),
                    options.connections,
                    count,
                    &get,
                )?);
            }
            objects.push(node_cpu_us(count, &plain("GET", &object, ""))?);
        }
        let cells = [puts, files, objects].map(|values| cell(median(&values)));
        let _ = writeln!(out, "| {name} | {} |", cells.join(" | "));
    }
    let empty =
        (0..options.passes).map(|_| node_cpu_us(EMPTY_REQUESTS, &plain("HEAD", BUCKET, "")));
    let empty = cell(median(&empty.collect::<Result<Vec<_>, _>>()?));
    Ok(format!(
        "{out}\nA signed request without effect (HeadBucket): {empty} µs.\n"
    ))
}

/// This thread's CPU time for the hashes and the synced write of one PUT.
fn put(directory: &Path, bytes: usize, count: usize) -> Result<f64, Error> {
    let mut data = vec![0x5a; bytes];
    let path = directory.join("object");
    let mut used = Duration::ZERO;
    for number in 0..count {
        if let Some(first) = data.first_chunk_mut() {
            *first = number.to_le_bytes();
        }
        let before = thread_cpu();
        let mut md5 = Md5::default();
        md5.update(&data);
        black_box(md5.finish());
        black_box(blake3::keyed_hash(&[1; 32], &data));
        let mut file = File::create(&path).map_err(Error::io("a file"))?;
        file.write_all(&data).map_err(Error::io("a file"))?;
        file.sync_data().map_err(Error::io("a file"))?;
        used += thread_cpu().saturating_sub(before);
        drop(file);
        fs::remove_file(&path).map_err(Error::io("a file"))?;
    }
    Ok(used.as_secs_f64() * 1e6 / float(count))
}

/// This thread's CPU time to count one request and to add it to a full log.
fn logging() -> f64 {
    let (log, count, before) = (TrafficLog::default(), 500_000, thread_cpu());
    for _ in 0..count {
        let mut served = RequestRecord::invalid([127, 0, 0, 1].into());
        served.caller = Some("laptop".into());
        served.resource.bucket = Some("photos".into());
        served.resource.key = Some("holidays/IMG_0001.jpg".into());
        log.add(
            served,
            "0123456789ABCDEF",
            Instant::now(),
            &mut response::empty(Default::default()),
        );
    }
    thread_cpu().saturating_sub(before).as_secs_f64() * 1e6 / float(count)
}

fn thread_cpu() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map_or(Duration::ZERO, Duration::from)
}

/// CPU time of the processes below `root` per request, for `count` identical requests on several
/// connections.
fn cpu_us_per_request(
    target: &Target,
    root: i32,
    connections: usize,
    count: usize,
    request: &Request<'_>,
) -> Result<f64, Error> {
    let before = process_tree::usage(root);
    distribute(
        "bounds",
        connect(target, connections)?,
        0..count,
        |connection, _| connection.expect(request, &[200]).map(drop),
    )?;
    Ok(cpu_us_since(&before, root) / float(count))
}
