//! Runs reads and commands of `metadata_state` over a shard's rows, current or frozen.
//!
//! That crate's functions are generic and large. Here they are compiled once, for both kinds of
//! rows, and optimised for speed.

use super::queue::Write;
use fjall::Slice;
use metadata_state::{Command, Error, Outcome, Rows, Store};
use protocol::metadata::Operation;
use std::ops::ControlFlow;

/// See [`metadata_state::read`].
pub fn read(
    rows: &dyn Rows<Value = Slice>,
    operation: &Operation,
) -> Result<Option<Outcome>, Error> {
    metadata_state::read(&WriteBuffer::new(rows, [0; 4]), operation)
}

/// Returns the outcome of a command, and its writes, whose keys begin with `prefix`.
pub(crate) fn apply(
    rows: &dyn Rows<Value = Slice>,
    prefix: [u8; 4],
    command: &Command,
) -> Result<(Outcome, Vec<Write>), Error> {
    let mut buffer = WriteBuffer::new(rows, prefix);
    Ok((metadata_state::apply(&mut buffer, command)?, buffer.writes))
}

/// Collects the writes of one command. A command reads before it writes, so its reads need not see
/// its own writes.
struct WriteBuffer<'a> {
    rows: &'a dyn Rows<Value = Slice>,
    prefix: [u8; 4],
    writes: Vec<Write>,
}

impl<'a> WriteBuffer<'a> {
    fn new(rows: &'a dyn Rows<Value = Slice>, prefix: [u8; 4]) -> Self {
        Self {
            rows,
            prefix,
            writes: Vec::new(),
        }
    }

    fn write(&mut self, key: &[u8], value: Option<Slice>) {
        let key = [&self.prefix, key].concat().into();
        self.writes.push(Write { key, value });
    }
}

impl Rows for WriteBuffer<'_> {
    type Value = Slice;

    fn get(&self, key: &[u8]) -> Result<Option<Slice>, Error> {
        self.rows.get(key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), Error> {
        self.rows.scan(from, to, visit)
    }
}

impl Store for WriteBuffer<'_> {
    fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.write(&key, Some(value.into()));
    }

    fn delete(&mut self, key: Vec<u8>) {
        self.write(&key, None);
    }
}
