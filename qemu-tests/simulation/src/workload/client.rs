//! S3 operations that record their outcomes in the history, and check each response.

use crate::history::{Started, Value};
use crate::node::Node;
use crate::s3::{self, Failure, Request, Response};
use crate::world::{fail, world};
use linearizability::Condition::{Is, IsNot};
use protocol::metadata::Bucket;
use std::rc::Rc;
use std::time::Duration;

/// The condition of a PUT.
pub enum Precondition {
    /// Unconditional.
    None,
    /// `If-None-Match: *`.
    Absent,
    /// `If-Match`.
    Is(Rc<Value>),
}

/// A client of one bucket on one node. Keys are small numbers.
///
/// An error describes an outcome that the store may have during faults. Any other response fails
/// the run.
pub struct Client {
    /// The node that gets the requests.
    pub node: &'static Node,
    /// The bucket.
    pub bucket: Rc<Bucket>,
    /// How long the client waits for a response.
    pub patience: Duration,
}

/// A request without a definite outcome.
struct Indefinite {
    was_sent: bool,
    reason: String,
}

impl Client {
    /// A client that waits `patience` for each response.
    pub fn new(node: &'static Node, bucket: &Rc<Bucket>, patience: Duration) -> Self {
        Self {
            node,
            bucket: bucket.clone(),
            patience,
        }
    }

    /// PutObject. A failed precondition counts as success.
    pub async fn put(
        &self,
        key: usize,
        value: &Value,
        precondition: Precondition,
    ) -> Result<(), String> {
        let mut request = Request {
            body: &value.bytes,
            ..self.request("PUT", key)
        };
        let expected = match precondition {
            Precondition::None => None,
            Precondition::Absent => {
                request.headers.push(("if-none-match".into(), "*".into()));
                Some(None)
            }
            Precondition::Is(old) => {
                request
                    .headers
                    .push(("if-match".into(), format!("\"{}\"", old.etag)));
                Some(Some(old.number))
            }
        };
        let conditions = Vec::from_iter(expected.map(|old| (key, Is(old))));
        let (history, write) = (&world().history, (key, Some(value.number)));
        let (started, outcome) = self.send(&request).await;
        match (outcome.as_ref().map(|response| response.status), expected) {
            (Ok(200), _) => history.record(&started, conditions, Some(write)),
            (Ok(404), Some(Some(_))) => history.record(&started, vec![(key, Is(None))], None),
            (Ok(412), Some(old)) => history.record(&started, vec![(key, IsNot(old))], None),
            (Ok(status), _) => self.unexpected(&request, status),
            (Err(error), _) if error.was_sent => {
                history.record_unknown(&started, conditions, write)
            }
            (Err(_), _) => {}
        }
        outcome.map(drop).map_err(|error| error.reason)
    }

    /// CopyObject, on the condition that the source has `value`. S3 does not promise that the read
    /// and the write happen at the same instant.
    pub async fn copy(&self, source: usize, value: &Value, key: usize) -> Result<(), String> {
        let mut request = self.request("PUT", key);
        request.headers = vec![
            (
                "x-amz-copy-source".into(),
                self.request("GET", source).target,
            ),
            (
                "x-amz-copy-source-if-match".into(),
                format!("\"{}\"", value.etag),
            ),
        ];
        let (history, number) = (&world().history, Some(value.number));
        let (started, outcome) = self.send(&request).await;
        match outcome.as_ref().map(|response| response.status) {
            Ok(200) => {
                history.record(&started, vec![(source, Is(number))], None);
                history.record(&started, Vec::new(), Some((key, number)));
            }
            Ok(404) => history.record(&started, vec![(source, Is(None))], None),
            Ok(412) => history.record(&started, vec![(source, IsNot(number))], None),
            Ok(status) => self.unexpected(&request, status),
            Err(error) if error.was_sent => {
                history.record_unknown(&started, Vec::new(), (key, number))
            }
            Err(_) => {}
        }
        outcome.map(drop).map_err(|error| error.reason)
    }

    /// DeleteObject.
    pub async fn delete(&self, key: usize) -> Result<(), String> {
        let (history, request) = (&world().history, self.request("DELETE", key));
        let (started, outcome) = self.send(&request).await;
        match outcome.as_ref().map(|response| response.status) {
            Ok(204) => history.record(&started, Vec::new(), Some((key, None))),
            Ok(status) => self.unexpected(&request, status),
            Err(error) if error.was_sent => {
                history.record_unknown(&started, Vec::new(), (key, None))
            }
            Err(_) => {}
        }
        outcome.map(drop).map_err(|error| error.reason)
    }

    /// GetObject. Compares all bytes.
    pub async fn get(&self, key: usize) -> Result<Option<Rc<Value>>, String> {
        self.read("GET", key).await
    }

    /// HeadObject.
    pub async fn head(&self, key: usize) -> Result<Option<Rc<Value>>, String> {
        self.read("HEAD", key).await
    }

    /// ListObjectsV2. Returns the value of each key, all observed at one instant.
    pub async fn list(&self) -> Result<Vec<Option<Rc<Value>>>, String> {
        let target = format!("/{}?list-type=2", self.bucket.name);
        let request = Request {
            method: "GET",
            target,
            ..Request::default()
        };
        let (started, outcome) = self.send(&request).await;
        let response = outcome.map_err(|error| error.reason)?;
        if response.status != 200 {
            self.unexpected(&request, response.status);
        }
        let mut values = vec![None; world().shape.keys + super::ARCHIVE_KEYS_MAX];
        for (name, etag) in response
            .elements("Key")
            .iter()
            .zip(response.elements("ETag"))
        {
            let key: usize = name
                .trim_start_matches('k')
                .parse()
                .expect("a key of the workload");
            values[key] = Some(self.value_tagged(&etag));
        }
        let seen = values
            .iter()
            .map(|value| Is(value.as_ref().map(|value| value.number)));
        world()
            .history
            .record(&started, seen.enumerate().collect(), None);
        Ok(values)
    }

    async fn read(&self, method: &'static str, key: usize) -> Result<Option<Rc<Value>>, String> {
        let request = self.request(method, key);
        let (started, outcome) = self.send(&request).await;
        let response = outcome.map_err(|error| error.reason)?;
        let value = match response.status {
            200 => Some(self.value_tagged(&response.etag)),
            404 => None,
            status => self.unexpected(&request, status),
        };
        if let Some(value) = &value
            && (response.length != Some(value.bytes.len())
                || (method == "GET" && response.body != value.bytes))
        {
            let (target, node, number) = (request.target, self.node, value.number);
            fail(
                "objects have the right bytes",
                format_args!("{method} {target} on {node}: not value {number}"),
            );
        }
        let seen = Is(value.as_ref().map(|value| value.number));
        world().history.record(&started, vec![(key, seen)], None);
        Ok(value)
    }

    fn request(&self, method: &'static str, key: usize) -> Request<'static> {
        let target = format!("/{}/k{key}", self.bucket.name);
        Request {
            method,
            target,
            ..Request::default()
        }
    }

    async fn send(&self, request: &Request<'_>) -> (Started, Result<Response, Indefinite>) {
        let (method, target, bytes) = (request.method, &request.target, request.body.len());
        let text = format!("{method} {target} ({bytes} bytes) on {}", self.node);
        let started = world().history.start(&self.bucket, text.clone());
        let (was_sent, reason) = match s3::send(self.node, request, self.patience).await {
            Err(failure) => (failure == Failure::Lost, format!("{text}: {failure:?}")),
            Ok(response) if response.status < 300 => return (started, Ok(response)),
            Ok(response) => {
                let code = response.elements("Code").concat();
                let reason = format!("{text}: {} {code}", response.status);
                let has_clock_jumped = || world().knowledge.has_occurred("clock-jump");
                match (response.status, code.as_str()) {
                    (404, "NoSuchKey" | "") | (412, _) => return (started, Ok(response)),
                    (503 | 507, _) | (409, "OperationAborted") => {}
                    (403, "RequestTimeTooSkewed" | "") if has_clock_jumped() => {}
                    (500, _) if method == "GET" && self.may_have_lost_blocks() => {}
                    (500, _) if method == "GET" => fail("visible objects are readable", reason),
                    _ => fail("only expected responses", reason),
                }
                (true, reason)
            }
        };
        crate::event!("end {reason}");
        (started, Err(Indefinite { was_sent, reason }))
    }

    /// [`crate::checks`] makes sure in the end that only these blocks are lost.
    fn may_have_lost_blocks(&self) -> bool {
        let values = world().history.values();
        let mut blocks = values.iter().flat_map(|value| value.blocks(&self.bucket));
        blocks.any(|block| world().knowledge.may_be_lost(block))
    }

    fn value_tagged(&self, etag: &str) -> Rc<Value> {
        let value = world().history.value_tagged(etag);
        value.unwrap_or_else(|| {
            fail(
                "objects have the right bytes",
                format_args!("nobody wrote the ETag {etag}"),
            )
        })
    }

    fn unexpected(&self, request: &Request<'_>, status: u16) -> ! {
        let (method, target, node) = (request.method, &request.target, self.node);
        fail(
            "only expected responses",
            format_args!("{method} {target} on {node}: {status}"),
        )
    }
}
