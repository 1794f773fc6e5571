//! One connection's work: sends the request for each operation and checks the response.

use crate::client::{Connection, Request, Response};
use crate::error::Error;
use crate::options::Payload;
use crate::threads::run_in_threads;
use s3_wire::aws_chunked;
use s3_wire::checksum::{Algorithm, of};
use s3_wire::sigv4::PayloadHash;
use sha2::{Digest, Sha256};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// Keys per listing, if the bucket has that many.
pub(super) const LIST_KEYS: usize = 1000;
/// The unique bytes at the start of each object, which prevent deduplication.
const STAMP_BYTES: usize = 16;

/// The pause after each request of a warm-up.
const WARM_UP_PAUSE: Duration = Duration::from_millis(10);

/// The operation on an object.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    Put,
    Get,
    Head,
    List,
    Delete,
}

/// One connection and its current object.
pub(super) struct Worker {
    pub(super) connection: Connection,
    /// The index of the node that it is connected to.
    pub(super) node: usize,
    /// How often it repeats a failed operation.
    pub(super) retries: usize,
    /// Incompressible bytes that begin with the stamp.
    pub(super) data: Vec<u8>,
    pub(super) latency_ns: Vec<u64>,
}

/// One case of one pass.
pub(super) struct Job<'a> {
    /// The thread name, which `benches/profile.py` uses to identify the job.
    pub(super) name: &'a str,
    pub(super) operation: Operation,
    pub(super) keys: &'a Keys,
    pub(super) count: usize,
    pub(super) payload: Payload,
}

/// The keys of one size and pass.
#[derive(Clone)]
pub(super) struct Keys {
    pub(super) prefix: String,
    pub(super) count: usize,
    pub(super) nodes: usize,
    pub(super) buckets: usize,
}

impl Keys {
    /// The key of operation `number`, which node `number % nodes` executes. Only a PUT uses the
    /// key with the same number, so that an object is not simply read where it was written.
    fn key(&self, operation: Operation, number: usize) -> usize {
        (number + usize::from(operation != Operation::Put)) % self.count
    }

    /// The bucket of a key. Each node uses each bucket.
    fn bucket(&self, key: usize) -> String {
        bucket_path(key / self.nodes % self.buckets)
    }

    /// The number of keys in a listing.
    pub(super) fn listed(&self) -> usize {
        (self.count / self.buckets).min(LIST_KEYS)
    }
}

/// The path of the bucket with this number.
pub(super) fn bucket_path(number: usize) -> String {
    format!("/bench-{}-{number}", std::process::id())
}

/// Distributes the operations of a job among the workers. Each node gets an equal share: otherwise
/// a leader, which responds sooner, would get more, and the cost per operation would be too low.
pub(super) fn run_job(workers: &mut [Worker], job: &Job<'_>) -> Result<(), Error> {
    let nodes = job.keys.nodes;
    let next: Vec<AtomicUsize> = (0..nodes).map(AtomicUsize::new).collect();
    let next_number = &|node: usize| {
        let number = next.get(node)?.fetch_add(nodes, Ordering::Relaxed);
        (number < job.count).then_some(number)
    };
    let tasks = workers.iter_mut().map(|worker| {
        move || {
            while let Some(number) = next_number(worker.node) {
                worker.execute(job, number)?;
            }
            Ok(())
        }
    });
    run_in_threads(job.name, tasks).map(drop)
}

/// Repeats the job's operation at a moderate rate for `duration`, without measuring it.
pub(super) fn warm_up(
    workers: &mut [Worker],
    job: &Job<'_>,
    duration: Duration,
) -> Result<(), Error> {
    let until = Instant::now() + duration;
    let tasks = workers.iter_mut().map(|worker| {
        move || {
            let mut number = worker.node;
            while Instant::now() < until {
                worker.execute(job, number)?;
                number += job.keys.nodes;
                std::thread::sleep(WARM_UP_PAUSE);
            }
            worker.latency_ns.clear();
            Ok(())
        }
    });
    run_in_threads("warm-up", tasks).map(drop)
}

impl Worker {
    /// Resizes the data to this length.
    pub(super) fn prepare(&mut self, bytes: usize) {
        if self.data.len() < bytes {
            // xorshift64*: random enough that nothing compresses or repeats.
            let mut state = 0x9E37_79B9_7F4A_7C15_u64;
            self.data.clear();
            while self.data.len() < bytes {
                state ^= state >> 12;
                state ^= state << 25;
                state ^= state >> 27;
                let word = state.wrapping_mul(0x2545_F491_4F6C_DD1D);
                self.data.extend_from_slice(&word.to_le_bytes());
            }
        }
        self.data.truncate(bytes);
    }

    fn execute(&mut self, job: &Job<'_>, number: usize) -> Result<(), Error> {
        for _ in 0..self.retries {
            match self.attempt(job, number) {
                Err(error @ Error::Response(_)) => eprintln!("benches: retrying after an {error}"),
                result => return result,
            }
        }
        self.attempt(job, number)
    }

    fn attempt(&mut self, job: &Job<'_>, number: usize) -> Result<(), Error> {
        let key = job.keys.key(job.operation, number);
        let (bucket, prefix) = (job.keys.bucket(key), &job.keys.prefix);
        let path = format!("{bucket}/{prefix}{key:06}");
        let response = match job.operation {
            Operation::Put => {
                stamp(&mut self.data, prefix, key);
                put(&mut self.connection, &path, &self.data, job.payload)?
            }
            Operation::Get => {
                let response = self.connection.expect(&plain("GET", &path, ""), &[200])?;
                stamp(&mut self.data, prefix, key);
                if self.connection.body() != self.data {
                    return Err(Error::Response(format!("{path} differs from what was put")));
                }
                response
            }
            Operation::Head => self.connection.expect(&plain("HEAD", &path, ""), &[200])?,
            Operation::Delete => self
                .connection
                .expect(&plain("DELETE", &path, ""), &[204])?,
            Operation::List => {
                let prefix = prefix.replace('/', "%2F");
                let query = format!("list-type=2&max-keys={LIST_KEYS}&prefix={prefix}");
                let request = plain("GET", &bucket, &query);
                let response = self.connection.expect(&request, &[200])?;
                let keys = count(self.connection.body(), b"<Contents>");
                if keys != job.keys.listed() {
                    return Err(Error::Response(format!("a listing of {keys} keys")));
                }
                response
            }
        };
        self.latency_ns.push(response.elapsed_ns);
        Ok(())
    }
}

/// Puts an object with the chosen payload protection.
fn put(
    connection: &mut Connection,
    path: &str,
    data: &[u8],
    payload: Payload,
) -> Result<Response, Error> {
    match payload {
        Payload::Signed => connection.expect(&signed(path, data), &[200]),
        Payload::Unsigned => connection.expect(&unsigned(path, data), &[200]),
        Payload::Chunked => {
            let checksum = of(Algorithm::Crc64Nvme, data);
            let body = aws_chunked::encode(data, 1 << 20, None, Some(&checksum));
            let headers = [
                ("content-encoding", "aws-chunked".to_owned()),
                ("x-amz-decoded-content-length", data.len().to_string()),
                ("x-amz-trailer", checksum.algorithm().header().to_owned()),
                (
                    "x-amz-sdk-checksum-algorithm",
                    checksum.algorithm().name().to_owned(),
                ),
            ];
            let payload = PayloadHash::Streaming {
                signed: false,
                trailer: true,
            };
            let request = Request {
                headers: &headers,
                payload,
                ..unsigned(path, &body)
            };
            connection.expect(&request, &[200])
        }
    }
}

/// A request without a body. The payload is declared unsigned, so neither side computes a hash.
pub(crate) fn plain<'a>(method: &'a str, path: &'a str, query: &'a str) -> Request<'a> {
    Request {
        method,
        path,
        query,
        headers: &[],
        body: b"",
        payload: PayloadHash::Unsigned,
    }
}

/// A PUT whose signature does not cover its body.
pub(crate) fn unsigned<'a>(path: &'a str, body: &'a [u8]) -> Request<'a> {
    Request {
        body,
        ..plain("PUT", path, "")
    }
}

/// A PUT whose signature covers the SHA-256 of its body, as SDKs send it over HTTP.
pub(crate) fn signed<'a>(path: &'a str, body: &'a [u8]) -> Request<'a> {
    Request {
        body,
        payload: PayloadHash::Signed(Sha256::digest(body).into()),
        ..plain("PUT", path, "")
    }
}

/// Writes a stamp that makes this key's object unique within the run.
fn stamp(data: &mut [u8], prefix: &str, key: usize) {
    let hash = Sha256::digest(format!("{} {prefix} {key}", std::process::id()));
    for (to, from) in data.iter_mut().zip(hash.iter().take(STAMP_BYTES)) {
        *to = *from;
    }
}

/// Counts `needle` in `text`.
fn count(text: &[u8], needle: &[u8]) -> usize {
    text.windows(needle.len())
        .filter(|window| *window == needle)
        .count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn each_node_reads_each_bucket_and_no_key_is_skipped() {
        let keys = Keys {
            prefix: String::new(),
            count: 96,
            nodes: 12,
            buckets: 8,
        };
        let read = |number| keys.key(Operation::Get, number);
        assert_eq!((0..96).map(read).collect::<BTreeSet<_>>().len(), 96);
        let pairs = (0..96).map(|number| (number % 12, keys.bucket(read(number))));
        assert_eq!(pairs.collect::<BTreeSet<_>>().len(), 96);
        assert_eq!(keys.listed(), 12);
    }

    #[test]
    fn objects_differ_from_each_other() {
        let (mut a, mut b) = ([0; 32], [0; 32]);
        stamp(&mut a, "p/", 1);
        stamp(&mut b, "p/", 2);
        assert_ne!(a, b);
        assert_eq!(count(b"<a><a>b<a>", b"<a>"), 3);
    }
}
