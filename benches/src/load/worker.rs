//! One connection's work: sends the request for each operation and checks the response.

use crate::client::{Connection, Request, Response};
use crate::error::Error;
use crate::options::Payload;
use crate::threads::distribute;
use s3_wire::aws_chunked;
use s3_wire::checksum::{Algorithm, of};
use s3_wire::sigv4::PayloadHash;
use sha2::{Digest, Sha256};

/// Keys per listing.
pub(super) const LIST_KEYS: usize = 1000;
/// The unique bytes at the start of each object, which prevent deduplication.
const STAMP_BYTES: usize = 16;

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
    /// Incompressible bytes that begin with the stamp.
    pub(super) data: Vec<u8>,
    pub(super) latency_ns: Vec<u64>,
}

/// One case of one pass.
pub(super) struct Job<'a> {
    /// The thread name, which `benches/profile.py` uses to identify the job.
    pub(super) name: &'a str,
    pub(super) operation: Operation,
    pub(super) bucket: &'a str,
    /// The prefix of the keys of this size and pass.
    pub(super) prefix: &'a str,
    /// The number of keys; operation `n` uses key `n % keys`.
    pub(super) keys: usize,
    pub(super) count: usize,
    pub(super) payload: Payload,
}

/// Distributes the operations of a job among the workers.
pub(super) fn run_job(workers: &mut [Worker], job: &Job<'_>) -> Result<(), Error> {
    distribute(job.name, workers, 0..job.count, |worker, number| {
        worker.execute(job, number)
    })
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
        let key = number.checked_rem(job.keys).unwrap_or(0);
        let path = format!("/{}/{}{key:06}", job.bucket, job.prefix);
        let response = match job.operation {
            Operation::Put => {
                stamp(&mut self.data, job.prefix, key);
                put(&mut self.connection, &path, &self.data, job.payload)?
            }
            Operation::Get => {
                let response = self.connection.expect(&plain("GET", &path, ""), &[200])?;
                stamp(&mut self.data, job.prefix, key);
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
                let prefix = job.prefix.replace('/', "%2F");
                let query = format!("list-type=2&max-keys={LIST_KEYS}&prefix={prefix}");
                let bucket = format!("/{}", job.bucket);
                let request = plain("GET", &bucket, &query);
                let response = self.connection.expect(&request, &[200])?;
                let keys = count(self.connection.body(), b"<Contents>");
                if keys != LIST_KEYS {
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

    #[test]
    fn objects_differ_from_each_other() {
        let (mut a, mut b) = ([0; 32], [0; 32]);
        stamp(&mut a, "p/", 1);
        stamp(&mut b, "p/", 2);
        assert_ne!(a, b);
        assert_eq!(count(b"<a><a>b<a>", b"<a>"), 3);
    }
}
