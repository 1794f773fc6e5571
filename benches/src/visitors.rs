//! Visitors of a web site: each opens a connection, fetches the files of a page in sequence, and
//! closes it. The same rounds run alternately against nginx.

use crate::client::{Connection, Request};
use crate::error::Error;
use crate::load::difference;
use crate::load::worker::plain;
use crate::nginx::Nginx;
use crate::node::{Node, SITE};
use crate::options::Options;
use crate::process_tree;
use crate::report::float;
use crate::threads::run_in_threads;
use crate::tls::{Certificate, Stream};
use nix::sys::socket::{MsgFlags, recv};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// The page's files: name, content type, KiB.
const FILES: [(&str, &str, usize); 8] = [
    ("index.html", "text/html", 12),
    ("style.css", "text/css", 40),
    ("app.js", "text/javascript", 150),
    ("logo.png", "image/png", 30),
    ("first.jpg", "image/jpeg", 90),
    ("second.jpg", "image/jpeg", 180),
    ("third.jpg", "image/jpeg", 300),
    ("font.woff2", "font/woff2", 60),
];
const BUCKET: &str = "visited";
/// The timeout for the node to start serving the certificate.
const CERTIFICATE_TIMEOUT: Duration = Duration::from_secs(60);
/// Visits per round.
const VISITS: usize = 1000;
/// Rounds per server. Only the best one is reported, to exclude noise from other work on the
/// machine.
const ROUNDS: usize = 5;
/// The read timeout for responses.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of bytes per read from a socket.
const READ_BYTES_MAX: usize = 256 << 10;

/// A server under test.
struct Server {
    name: &'static str,
    address: String,
    /// The `Host` header.
    host: String,
    /// The PID of its root process.
    root: i32,
    certificate: Option<Certificate>,
}

/// The measurements of one round.
struct Round {
    requests_per_s: f64,
    cpu_us: f64,
    by_process: BTreeMap<String, f64>,
    p50_ms: f64,
    p99_ms: f64,
}

/// Publishes the page, runs the visitors, and returns the report.
pub(crate) fn run(options: &Options, node: &mut Node, visitors: usize) -> Result<String, Error> {
    let web = node
        .web()
        .ok_or_else(|| Error::Node("web sites are not enabled".to_owned()))?;
    let mut endpoints = vec![(web.to_owned(), None)];
    endpoints.extend(
        node.https()
            .cloned()
            .map(|(address, certificate)| (address, Some(certificate))),
    );
    publish(node)?;
    let directory = options
        .data
        .join(format!("trousseau-visitors-{}", std::process::id()));
    fs::create_dir_all(&directory).map_err(Error::io(directory.display().to_string()))?;
    let measure = || {
        let mut report = String::new();
        for (address, certificate) in endpoints {
            report += if certificate.is_some() {
                "\nWith TLS: "
            } else {
                ""
            };
            let ours = Server {
                name: "web",
                address,
                host: SITE.to_owned(),
                root: node.root_pid().unwrap_or(0),
                certificate,
            };
            let begin = Instant::now();
            // The node serves a certificate from its own CA until it has loaded ours.
            while check(&ours).is_err() && begin.elapsed() < CERTIFICATE_TIMEOUT {
                std::thread::sleep(Duration::from_millis(500));
            }
            report += &table(&compare_with_nginx(ours, &directory, visitors)?, visitors);
        }
        if let Some(count) = options.sites {
            report += &crate::sites::run(node, count, visitors, &directory)?;
        }
        Ok(report)
    };
    let report = measure();
    fs::remove_dir_all(&directory).map_err(Error::io(directory.display().to_string()))?;
    report
}

/// Makes the bucket a public web site.
fn publish(node: &Node) -> Result<(), Error> {
    let mut connection = Connection::open(node.target())?;
    let bucket = format!("/{BUCKET}");
    connection.expect(&plain("PUT", &bucket, ""), &[200])?;
    for (number, (name, content_type, kib)) in FILES.iter().enumerate() {
        let path = format!("{bucket}/{name}");
        let put = Request {
            body: &content(number, *kib),
            headers: &[("content-type", (*content_type).to_owned())],
            ..plain("PUT", &path, "")
        };
        connection.expect(&put, &[200])?;
    }
    let policy = format!(
        r#"{{"Version":"2012-10-17","Statement":[{{"Effect":"Allow","Principal":"*","Action":"s3:GetObject","Resource":"arn:aws:s3:::{BUCKET}/*"}}]}}"#
    );
    let website = "<WebsiteConfiguration><IndexDocument><Suffix>index.html</Suffix></IndexDocument></WebsiteConfiguration>";
    for (query, body) in [("policy", policy.as_str()), ("website", website)] {
        let put = Request {
            body: body.as_bytes(),
            ..plain("PUT", &bucket, query)
        };
        connection.expect(&put, &[200, 204])?;
    }
    Ok(())
}

/// Content that differs for each file.
fn content(number: usize, kib: usize) -> Vec<u8> {
    let text = format!("file {number} of the page; ");
    text.bytes().cycle().take(kib << 10).collect()
}

fn compare_with_nginx(
    ours: Server,
    directory: &Path,
    visitors: usize,
) -> Result<Vec<(&'static str, Vec<Round>)>, Error> {
    for (number, (name, _, kib)) in FILES.iter().enumerate() {
        fs::write(directory.join(name), content(number, *kib)).map_err(Error::io(*name))?;
    }
    let certificate = ours.certificate.clone();
    let nginx = Nginx::start(directory, certificate.as_ref())?;
    let theirs = nginx.as_ref().map(|nginx| Server {
        name: "nginx",
        address: nginx.target().address.clone(),
        host: SITE.to_owned(),
        root: nginx.pid(),
        certificate: certificate.clone(),
    });
    let mut measured = Vec::new();
    for server in std::iter::once(ours).chain(theirs) {
        check(&server)?;
        measured.push((server, Vec::new()));
    }
    for _ in 0..ROUNDS {
        for (server, rounds) in &mut measured {
            rounds.push(round(server, visitors)?);
        }
    }
    Ok(measured
        .into_iter()
        .map(|(server, rounds)| (server.name, rounds))
        .collect())
}

/// Makes one visit and compares the content.
fn check(server: &Server) -> Result<(), Error> {
    let mut buffer = vec![0; READ_BYTES_MAX];
    let mut visitor = Visitor::new(server, &mut buffer)?;
    for (number, (name, _, kib)) in FILES.iter().enumerate() {
        let mut body = Vec::new();
        visitor.fetch(number, Some(&mut body))?;
        if body != content(number, *kib) {
            let what = format!("{name} of {} differs from what was put", server.name);
            return Err(Error::Response(what));
        }
    }
    Ok(())
}

/// Runs concurrent visitors until all visits of a round are complete.
fn round(server: &Server, visitors: usize) -> Result<Round, Error> {
    let next = AtomicUsize::new(0);
    let before = process_tree::usage(server.root);
    let begin = Instant::now();
    let work = || -> Result<Vec<Duration>, Error> {
        let mut durations = Vec::new();
        let mut buffer = vec![0; READ_BYTES_MAX];
        while next.fetch_add(1, Ordering::Relaxed) < VISITS {
            let begin = Instant::now();
            let mut visitor = Visitor::new(server, &mut buffer)?;
            for number in 0..FILES.len() {
                visitor.fetch(number, None)?;
            }
            drop(visitor);
            durations.push(begin.elapsed());
        }
        Ok(durations)
    };
    let mut visits = run_in_threads("visitors", vec![work; visitors])?.concat();
    let elapsed = begin.elapsed();
    let requests = float(VISITS * FILES.len());
    let mut by_process = difference(&before, &process_tree::usage(server.root)).1;
    by_process.values_mut().for_each(|us| *us /= requests);
    visits.sort_unstable();
    let percentile = |percent: usize| {
        let visit = visits.get(visits.len() * percent / 100);
        visit.map_or(0.0, |durations| durations.as_secs_f64() * 1000.0)
    };
    Ok(Round {
        requests_per_s: requests / elapsed.as_secs_f64(),
        cpu_us: by_process.values().sum(),
        by_process,
        p50_ms: percentile(50),
        p99_ms: percentile(99),
    })
}

/// One visitor's connection; its requests have the headers of a browser.
struct Visitor<'a> {
    server: &'a Server,
    stream: Stream,
    buffer: &'a mut [u8],
}

impl<'a> Visitor<'a> {
    /// Connects; `buffer` has [`READ_BYTES_MAX`] bytes.
    fn new(server: &'a Server, buffer: &'a mut [u8]) -> Result<Self, Error> {
        let action = || format!("connecting to {}", server.name);
        let stream = TcpStream::connect(&server.address).map_err(Error::io(action()))?;
        let set = stream.set_nodelay(true);
        set.and_then(|()| stream.set_read_timeout(Some(TIMEOUT)))
            .map_err(Error::io(action()))?;
        let stream = match &server.certificate {
            None => Stream::Tcp(stream),
            Some(certificate) => certificate.connect(&server.host, stream)?,
        };
        Ok(Self {
            server,
            stream,
            buffer,
        })
    }

    /// Fetches one file into `output`, or discards its content if `output` is `None`.
    fn fetch(&mut self, number: usize, output: Option<&mut Vec<u8>>) -> Result<(), Error> {
        let (name, _, kib) = FILES.get(number).copied().unwrap_or_default();
        let path = if number == 0 { "" } else { name };
        let request = format!(
            "GET /{path} HTTP/1.1\r\nHost: {}\r\nUser-Agent: Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0\r\n\
             Accept: text/html,application/xhtml+xml,*/*;q=0.8\r\nAccept-Language: en-US,en;q=0.5\r\n\
             Accept-Encoding: gzip, deflate, br\r\nConnection: keep-alive\r\n\r\n",
            self.server.host
        );
        let sent = self.stream.write_all(request.as_bytes());
        sent.map_err(Error::io("sending a request"))?;
        let mut filled = 0;
        let head_bytes = loop {
            let head = self.buffer.get(..filled).unwrap_or_default();
            if let Some(at) = head.windows(4).position(|window| window == b"\r\n\r\n") {
                break at + 4;
            }
            // Keep reads small: body bytes that arrive with the headers have to be copied, while
            // the rest can be discarded without copying.
            let space = self
                .buffer
                .get_mut(filled..filled + 1024)
                .unwrap_or_default();
            let read = self.stream.read(space);
            let read = read.map_err(Error::io("receiving a response"))?;
            if read == 0 {
                let what = format!(
                    "{} closed the connection within the headers",
                    self.server.name
                );
                return Err(Error::Response(what));
            }
            filled += read;
        };
        let head = String::from_utf8_lossy(self.buffer.get(..head_bytes).unwrap_or_default());
        let length = format!("\r\ncontent-length: {}\r\n", kib << 10);
        if !head.starts_with("HTTP/1.1 200 ") || !head.to_ascii_lowercase().contains(&length) {
            let what = format!("{} responded to {path:?} with {head}", self.server.name);
            return Err(Error::Response(what));
        }
        let body_start = self.buffer.get(head_bytes..filled).unwrap_or_default();
        let left = (kib << 10).saturating_sub(body_start.len());
        match output {
            None => self.discard(left),
            Some(body) => {
                body.extend_from_slice(body_start);
                let rest = (&mut self.stream).take(left as u64).read_to_end(body);
                rest.map(drop).map_err(Error::io("receiving a body"))
            }
        }
    }

    /// Discards `left` received bytes. Without TLS, the kernel drops them (`MSG_TRUNC`, tcp(7)).
    fn discard(&mut self, mut left: usize) -> Result<(), Error> {
        while left > 0 {
            let space = self.buffer.get_mut(..left.min(READ_BYTES_MAX));
            let space = space.unwrap_or_default();
            let read = match &mut self.stream {
                Stream::Tcp(tcp) => recv(tcp.as_raw_fd(), space, MsgFlags::MSG_TRUNC)
                    .map_err(|errno| Error::Io("receiving a body".to_owned(), errno.into()))?,
                tls => tls.read(space).map_err(Error::io("receiving a body"))?,
            };
            if read == 0 {
                let what = format!("{} closed the connection within the body", self.server.name);
                return Err(Error::Response(what));
            }
            left = left.saturating_sub(read);
        }
        Ok(())
    }
}

fn table(measured: &[(&str, Vec<Round>)], visitors: usize) -> String {
    let kib: usize = FILES.iter().map(|(_, _, kib)| kib).sum();
    let mut out = format!(
        "{visitors} concurrent visitors, {VISITS} visits per round, {} files with {kib} KiB per visit; the best of {ROUNDS} rounds.\n\n\
         | | requests per s | CPU µs per request | a visit, p50 ms | p99 ms |\n|---|---:|---:|---:|---:|\n",
        FILES.len()
    );
    let best = |rounds: &[Round], metric: fn(&Round) -> f64| {
        let all = rounds.iter().map(metric);
        all.fold(f64::INFINITY, f64::min)
    };
    let mut cpu = Vec::new();
    for (name, rounds) in measured {
        let (cpu_us, rate) = (
            best(rounds, |round| round.cpu_us),
            -best(rounds, |round| -round.requests_per_s),
        );
        cpu.push((cpu_us, rate));
        let (p50, p99) = (
            best(rounds, |round| round.p50_ms),
            best(rounds, |round| round.p99_ms),
        );
        let _ = writeln!(
            out,
            "| {name} | {rate:.0} | {cpu_us:.1} | {p50:.1} | {p99:.1} |"
        );
    }
    if let [(ours, our_rate), (theirs, their_rate)] = cpu.as_slice() {
        let _ = writeln!(
            out,
            "| ratio | {:.2} | {:.2} | | |",
            our_rate / their_rate,
            ours / theirs
        );
    }
    let cheapest = |rounds: &'_ [Round]| {
        let by_cost = rounds.iter().min_by(|a, b| a.cpu_us.total_cmp(&b.cpu_us));
        by_cost.map(|round| round.by_process.clone())
    };
    for (name, rounds) in measured {
        let _ = write!(out, "\n{name}, the cheapest round by process:");
        for (process, us) in cheapest(rounds).unwrap_or_default() {
            if us >= 0.1 {
                let _ = write!(out, " {process} {us:.1};");
            }
        }
    }
    out.push('\n');
    out
}
