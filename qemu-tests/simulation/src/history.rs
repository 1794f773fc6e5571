//! The clients' side of a run: buckets, the values that they write, and what they have observed.

use crate::random;
use crate::world::now;
use linearizability::{Condition, Operation};
use md5::{Digest, Md5};
use protocol::block::{BLOCK_BYTES_MAX, BlockId};
use protocol::metadata::{Bucket, INLINE_BYTES_MAX};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// The contents of an object.
pub struct Value {
    /// Its number in the history.
    pub number: u64,
    /// Its bytes.
    pub bytes: Vec<u8>,
    /// Its entity tag, without quotes.
    pub etag: String,
}

impl Value {
    /// Its blocks in `bucket`; none if it is stored inline.
    pub fn blocks(&self, bucket: &Bucket) -> Vec<BlockId> {
        let blocks = self
            .bytes
            .chunks(BLOCK_BYTES_MAX as usize)
            .filter(|_| self.bytes.len() > INLINE_BYTES_MAX);
        blocks
            .map(|block| BlockId(*blake3::keyed_hash(&bucket.hash_key.0, block).as_bytes()))
            .collect()
    }
}

/// One recorded operation.
#[derive(Clone)]
pub struct Entry {
    /// The name of its bucket.
    pub bucket: String,
    /// Its effect. A write was acknowledged if `to` is set.
    pub operation: Operation,
    /// When it was recorded.
    pub at: Duration,
    /// The request, for people.
    pub request: String,
}

/// A request in progress.
pub struct Started {
    bucket: String,
    from: u64,
    request: String,
}

/// All observations.
#[derive(Default)]
pub struct History {
    buckets: RefCell<Vec<Rc<Bucket>>>,
    values: RefCell<Vec<Rc<Value>>>,
    entries: RefCell<Vec<Entry>>,
    logical_time: Cell<u64>,
}

impl History {
    /// Adds a bucket for the workload and the checks.
    pub fn add_bucket(&self, bucket: Bucket) {
        self.buckets.borrow_mut().push(Rc::new(bucket));
    }

    /// The buckets of the workload.
    pub fn buckets(&self) -> Vec<Rc<Bucket>> {
        self.buckets.borrow().clone()
    }

    /// A value with `length` new bytes.
    pub fn new_value(&self, length: u64) -> Rc<Value> {
        let number = self.values.borrow().len() as u64;
        let mut bytes = vec![0; length as usize];
        blake3::Hasher::new()
            .update(&number.to_le_bytes())
            .finalize_xof()
            .fill(&mut bytes);
        let etag = hex::encode(Md5::digest(&bytes));
        let value = Rc::new(Value {
            number,
            bytes,
            etag,
        });
        self.values.borrow_mut().push(value.clone());
        value
    }

    /// One of the last `count` values.
    pub fn recent_value(&self, count: usize) -> Option<Rc<Value>> {
        self.values
            .borrow()
            .iter()
            .rev()
            .nth(random::index(count))
            .cloned()
    }

    /// All values so far.
    pub fn values(&self) -> Vec<Rc<Value>> {
        self.values.borrow().clone()
    }

    /// The value whose entity tag occurs in `text`.
    pub fn value_tagged(&self, text: &str) -> Option<Rc<Value>> {
        self.values
            .borrow()
            .iter()
            .rev()
            .find(|value| text.contains(&value.etag))
            .cloned()
    }

    /// A new logical time.
    pub fn tick(&self) -> u64 {
        self.logical_time.replace(self.logical_time.get() + 1)
    }

    /// Must be called before a request is sent.
    pub fn start(&self, bucket: &Bucket, request: String) -> Started {
        crate::event!("start {request}");
        Started {
            bucket: bucket.name.clone(),
            from: self.tick(),
            request,
        }
    }

    /// Records that at one instant of the request the conditions held and the write happened.
    pub fn record(
        &self,
        started: &Started,
        conditions: Vec<(usize, Condition)>,
        write: Option<(usize, Option<u64>)>,
    ) {
        let (from, to) = (started.from, Some(self.tick()));
        self.push(
            started,
            Operation {
                conditions,
                write,
                from,
                to,
            },
        );
    }

    /// Records a write that may take effect at any later instant at which the conditions hold.
    pub fn record_unknown(
        &self,
        started: &Started,
        conditions: Vec<(usize, Condition)>,
        write: (usize, Option<u64>),
    ) {
        self.push(
            started,
            Operation {
                conditions,
                write: Some(write),
                from: started.from,
                to: None,
            },
        );
    }

    fn push(&self, started: &Started, operation: Operation) {
        crate::event!("end {}: {operation:?}", started.request);
        let (bucket, request) = (started.bucket.clone(), started.request.clone());
        self.entries.borrow_mut().push(Entry {
            bucket,
            operation,
            at: now(),
            request,
        });
    }

    /// The operations on a bucket, in the order of their ends.
    pub fn entries(&self, bucket: &Bucket) -> Vec<Entry> {
        self.entries
            .borrow()
            .iter()
            .filter(|entry| entry.bucket == bucket.name)
            .cloned()
            .collect()
    }

    /// The number of operations with a known and with an unknown outcome.
    pub fn counts(&self) -> (usize, usize) {
        let entries = self.entries.borrow();
        let known = entries
            .iter()
            .filter(|entry| entry.operation.to.is_some())
            .count();
        (known, entries.len() - known)
    }
}
