//! Startup time, TLS handshakes and memory of a node with few and with many sites.

use crate::error::Error;
use crate::load::cpu_us_since;
use crate::nginx::Nginx;
use crate::node::{Node, SITE};
use crate::process_tree;
use crate::threads::distribute;
use crate::tls::Certificate;
use std::io::Write;
use std::net::TcpStream;
use std::path::Path;
use std::time::Instant;

const INITIAL_SITES: usize = 10;
/// The number of certificates that fit into one command.
const SITES_PER_COMMAND: usize = 10;
const HANDSHAKES: usize = 10_000;
/// The number of restarts; the fastest one is reported.
const STARTS: usize = 3;

/// Adds the sites in two steps, and measures after each. Returns the report.
pub(crate) fn run(
    node: &mut Node,
    count: usize,
    clients: usize,
    directory: &Path,
) -> Result<String, Error> {
    let (address, certificate) = node
        .https()
        .cloned()
        .ok_or(Error::Node("https is not enabled".into()))?;
    let mut report = String::from(
        "\n| | handshakes per s | CPU µs each | start ms | memory MiB |\n|---|---:|---:|---:|---:|\n",
    );
    let handshakes = |address: &str, root, host: &(dyn Fn(usize) -> String + Sync)| {
        let (before, begin) = (process_tree::usage(root), Instant::now());
        distribute("sites", 0..clients, 0..HANDSHAKES, |_, number| {
            let tcp = TcpStream::connect(address).map_err(Error::io(address))?;
            certificate
                .connect(&host(number), tcp)?
                .flush()
                .map_err(Error::io(host(number)))
        })?;
        let rate = HANDSHAKES as f64 / begin.elapsed().as_secs_f64();
        let cpu_us = cpu_us_since(&before, root);
        Ok::<_, Error>(format!("{rate:.0} | {:.0}", cpu_us / HANDSHAKES as f64))
    };
    if let Some(nginx) = Nginx::start(directory, Some(&certificate))? {
        let measured = handshakes(&nginx.target().address, nginx.pid(), &|_| SITE.into())?;
        report += &format!("| nginx, 1 site | {measured} | | |\n");
    }
    for new in [0..INITIAL_SITES, INITIAL_SITES..count.max(INITIAL_SITES)] {
        let commands = new.start / SITES_PER_COMMAND..new.end.div_ceil(SITES_PER_COMMAND);
        distribute("sites", 0..4, commands, |_, index| {
            add_sites(node, &certificate, index * SITES_PER_COMMAND, directory)
        })?;
        let mut start = node.restart()?;
        for _ in 1..STARTS {
            start = start.min(node.restart()?);
        }
        let root = node.root_pid().unwrap_or(0);
        // A prime stride, so that every site is visited before any is repeated.
        let measured = handshakes(&address, root, &|number| host(number * 7_919 % new.end))?;
        let bytes: u64 = process_tree::memory(root)
            .iter()
            .map(|process| process.pss_bytes)
            .sum();
        report += &format!(
            "| {} sites | {measured} | {} | {} |\n",
            new.end,
            start.as_millis(),
            bytes >> 20
        );
    }
    Ok(report)
}

fn host(number: usize) -> String {
    format!("site-{number}.example.org")
}

/// Adds [`SITES_PER_COMMAND`] sites as an operator does.
fn add_sites(
    node: &Node,
    certificate: &Certificate,
    first: usize,
    directory: &Path,
) -> Result<(), Error> {
    let mut text = String::new();
    for number in first..first + SITES_PER_COMMAND {
        let bucket = format!("site-{number}");
        node.command(&["bucket", "create", &bucket])?;
        node.command(&["bucket", "alias", "add", &bucket, &host(number)])?;
        text += &certificate.issue(&host(number))?.concat();
    }
    let file = directory.join(format!("{first}.pem"));
    std::fs::write(&file, text).map_err(Error::io("certificates"))?;
    node.command(&["certificate", "add", "--file", &file.to_string_lossy()])
        .map(drop)
}
