//! The changes of one command. They are collected first and written only if the command succeeds.
//! So a refused command changes no row, except that [`Changes::abandon`] records garbage.

use super::footprints;
use super::journal;
use super::rows;
use super::snapshots;
use super::store::Rows;
use crate::Error;
use protocol::block::BlockRef;
use protocol::metadata::BucketId;
use serde::{Serialize, de::DeserializeOwned};
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// The rows that a command will write, on top of the current rows.
pub(super) struct Changes<'a, R> {
    pub(super) rows: &'a R,
    /// The command's time, in milliseconds since 1970.
    pub(super) at_ms: u64,
    writes: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    /// The net change in each block's reference count. Ordered, so that every replica writes the
    /// same rows.
    references: BTreeMap<BlockRef, i64>,
    has_derived_rows: bool,
}

impl<'a, R: Rows> Changes<'a, R> {
    pub(super) fn new(rows: &'a R, at_ms: u64) -> Self {
        Self {
            rows,
            at_ms,
            writes: BTreeMap::new(),
            references: BTreeMap::new(),
            has_derived_rows: false,
        }
    }

    /// Reads and decodes a row. Includes earlier writes of this command.
    pub(super) fn get<T: DeserializeOwned>(
        &self,
        key: &[u8],
        what: &'static str,
    ) -> Result<Option<T>, Error> {
        if let Some(written) = self.writes.get(key) {
            return written
                .as_ref()
                .map(|value| rows::decode(value, what))
                .transpose();
        }
        get(self.rows, key, what)
    }

    /// Whether the row exists. Includes earlier writes of this command.
    pub(super) fn has(&self, key: &[u8]) -> Result<bool, Error> {
        match self.writes.get(key) {
            Some(written) => Ok(written.is_some()),
            None => Ok(self.rows.get(key)?.is_some()),
        }
    }

    pub(super) fn put(&mut self, key: Vec<u8>, row: &impl Serialize) -> Result<(), Error> {
        self.writes.insert(key, Some(rows::encode(row)?));
        Ok(())
    }

    /// Writes a client's document exactly as it was received.
    pub(super) fn put_bytes(&mut self, key: Vec<u8>, document: &[u8]) {
        self.writes.insert(key, Some(document.to_vec()));
    }

    /// Writes a key-only row with an empty value.
    pub(super) fn put_empty(&mut self, key: Vec<u8>) {
        self.writes.insert(key, Some(Vec::new()));
    }

    pub(super) fn delete(&mut self, key: Vec<u8>) {
        self.writes.insert(key, None);
    }

    /// The keys of the rows that the command has written so far.
    pub(super) fn written_keys(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.writes.keys()
    }

    /// The rows that the command has written so far; `None` for a removed row.
    pub(super) fn writes(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        let writes = self.writes.iter();
        writes.map(|(key, value)| (key.as_slice(), value.as_deref()))
    }

    /// Adds the rows that follow from the command's writes: those that snapshots preserve, the
    /// overhead of buckets, and their journals. Only the first call has an effect.
    pub(super) fn add_derived_rows(&mut self) -> Result<(), Error> {
        if !std::mem::replace(&mut self.has_derived_rows, true) {
            snapshots::preserve(self)?;
            footprints::track(self)?;
            journal::record(self)?;
        }
        Ok(())
    }

    /// Adds one reference to each of `blocks`.
    pub(super) fn add_references(&mut self, blocks: &[BlockRef]) {
        for block in blocks {
            *self.references.entry(*block).or_default() += 1;
        }
    }

    /// Removes one reference from each of `blocks`. Blocks without references become garbage.
    pub(super) fn remove_references(&mut self, blocks: &[BlockRef]) {
        for block in blocks {
            *self.references.entry(*block).or_default() -= 1;
        }
    }

    /// Drops the parts of an upload, except those with the numbers in `keep`. An upload can have
    /// 10,000 parts with hundreds of blocks each, which is too much for one command. So this method
    /// only records the task, and the sweep drops the parts in steps.
    pub(super) fn drop_parts(
        &mut self,
        bucket: BucketId,
        upload: &str,
        keep: &[u16],
    ) -> Result<(), Error> {
        self.put(rows::dead_upload(bucket, upload), &keep)
    }

    /// Returns all rows to write, ordered by key; `None` removes a row. The reference count changes
    /// for each block are summed first, so a block that the command both releases and references
    /// never becomes garbage.
    pub(super) fn finish(mut self) -> Result<Vec<(Vec<u8>, Option<Vec<u8>>)>, Error> {
        self.add_derived_rows()?;
        for (block, change) in std::mem::take(&mut self.references) {
            if change == 0 {
                continue;
            }
            let key = rows::references(&block);
            let count = references(self.rows, &block)?
                .checked_add_signed(change)
                .ok_or(Error::Damaged("block reference count"))?;
            if count > 0 {
                self.put(key, &count)?;
            } else {
                self.delete(key);
                self.put_empty(rows::garbage(self.at_ms, &block));
            }
        }
        Ok(self.writes.into_iter().collect())
    }

    /// Discards the collected changes. Then marks the unreferenced `blocks` as garbage.
    pub(super) fn abandon(&mut self, blocks: &[BlockRef]) -> Result<(), Error> {
        self.writes.clear();
        self.references.clear();
        for block in blocks {
            if references(self.rows, block)? == 0 {
                self.put_empty(rows::garbage(self.at_ms, block));
            }
        }
        Ok(())
    }
}

/// Reads and decodes a row.
pub(super) fn get<R: Rows, T: DeserializeOwned>(
    rows: &R,
    key: &[u8],
    what: &'static str,
) -> Result<Option<T>, Error> {
    rows.get(key)?
        .map(|value| rows::decode(value.as_ref(), what))
        .transpose()
}

/// The number of objects and parts that reference `block`.
pub(super) fn references<R: Rows>(rows: &R, block: &BlockRef) -> Result<u64, Error> {
    get(rows, &rows::references(block), "block reference count").map(Option::unwrap_or_default)
}

/// Whether any row's key starts with `prefix`.
pub(super) fn has_prefix<R: Rows>(rows: &R, prefix: Vec<u8>) -> Result<bool, Error> {
    let mut found = false;
    rows.scan(&prefix, &rows::prefix_end(prefix.clone()), &mut |_, _| {
        found = true;
        ControlFlow::Break(())
    })?;
    Ok(found)
}

/// Calls `visit` for each row from `from` up to but not including `to`. An error from `visit` ends
/// the scan and is returned.
pub(super) fn scan_range<R: Rows>(
    rows: &R,
    from: &[u8],
    to: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>, Error>,
) -> Result<(), Error> {
    let mut failure = None;
    rows.scan(from, to, &mut |key, value| match visit(key, value) {
        Ok(flow) => flow,
        Err(error) => {
            failure = Some(error);
            ControlFlow::Break(())
        }
    })?;
    failure.map_or(Ok(()), Err)
}

/// Like [`scan_range`], for the rows whose keys start with `prefix`.
pub(super) fn scan_prefix<R: Rows>(
    rows: &R,
    prefix: &[u8],
    visit: impl FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>, Error>,
) -> Result<(), Error> {
    scan_range(rows, prefix, &rows::prefix_end(prefix.to_vec()), visit)
}
