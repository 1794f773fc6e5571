//! Reads a bucket as it was at a snapshot.

use super::{all, numbers_from};
use crate::store::Rows;
use crate::{Error, rows};
use protocol::metadata::{BucketId, MetadataError};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow::{self, Break, Continue};

/// The number of rows that are read from each source at a time.
const CHUNK_MAX: usize = 256;

/// The keys with this prefix whose current object may have changed since a snapshot, in order,
/// starting after `after`. Returns at most `limit`; fewer means that the listing is complete. The
/// inner error means that the snapshot does not exist.
pub fn changed_since<R: Rows>(
    rows: &R,
    (bucket, snapshot): (BucketId, u64),
    prefix: &str,
    after: Option<&str>,
    limit: usize,
) -> Result<Result<Vec<String>, MetadataError>, Error> {
    match SnapshotView::at(rows, bucket, snapshot)? {
        Ok(view) => view.changed_keys(prefix, after, limit).map(Ok),
        Err(error) => Ok(Err(error)),
    }
}

/// The rows of a bucket as they were at a snapshot, and the current rows of everything else.
pub(crate) struct SnapshotView<'a, R> {
    rows: &'a R,
    bucket: BucketId,
    /// The snapshot and all newer ones, the oldest first.
    numbers: Vec<u64>,
}

/// The value of a row of [`SnapshotView`].
pub(crate) enum ViewValue<V> {
    Current(V),
    Preserved(V),
}

impl<V: AsRef<[u8]>> AsRef<[u8]> for ViewValue<V> {
    fn as_ref(&self) -> &[u8] {
        match self {
            Self::Current(value) => value.as_ref(),
            Self::Preserved(value) => rows::original_value(value.as_ref()).unwrap_or_default(),
        }
    }
}

impl<'a, R: Rows> SnapshotView<'a, R> {
    /// Opens the view of a snapshot. The inner error means that the snapshot does not exist.
    pub(crate) fn at(
        rows: &'a R,
        bucket: BucketId,
        snapshot: u64,
    ) -> Result<Result<Self, MetadataError>, Error> {
        let all = all(rows, bucket)?;
        let found = all
            .iter()
            .position(|row| row.snapshot.number == snapshot && !row.dropped);
        let Some(found) = found else {
            let why = "the snapshot no longer exists";
            return Ok(Err(MetadataError::Refused(why.into())));
        };
        Ok(Ok(Self {
            rows,
            bucket,
            numbers: numbers_from(&all, found),
        }))
    }

    /// See [`changed_since`].
    fn changed_keys(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<String>, Error> {
        let start = rows::object(self.bucket, prefix);
        let end = rows::prefix_end(start.clone());
        let from = after.map_or(start.clone(), |after| {
            start.max(rows::successor(rows::object(self.bucket, after)))
        });
        let mut keys = BTreeSet::new();
        for number in &self.numbers {
            let mut rows_read = 0;
            self.scan_preserved(*number, &from, &end, &mut |row, _| {
                keys.insert(row);
                rows_read += 1;
                match rows_read < limit {
                    true => Continue(()),
                    false => Break(()),
                }
            })?;
        }
        let keys = keys.iter().take(limit).map(|row| rows::key_of_version(row));
        keys.collect()
    }

    /// Calls `visit` for the preserved rows of one snapshot in a range of original rows.
    fn scan_preserved(
        &self,
        number: u64,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(Vec<u8>, &[u8]) -> ControlFlow<()>,
    ) -> Result<(), Error> {
        let end = rows::preserved_end(self.bucket, number, from, to);
        let from = rows::preserved(self.bucket, number, from);
        self.rows.scan(&from, &end, &mut |key, value| {
            visit(rows::original(key), value)
        })
    }
}

impl<R: Rows> Rows for SnapshotView<'_, R> {
    type Value = ViewValue<R::Value>;

    fn get(&self, key: &[u8]) -> Result<Option<Self::Value>, Error> {
        if rows::snapshot_bucket_of(key) == Some(self.bucket) {
            for number in &self.numbers {
                let row = rows::preserved(self.bucket, *number, key);
                if let Some(value) = self.rows.get(&row)? {
                    let existed = !value.as_ref().is_empty();
                    return Ok(existed.then_some(ViewValue::Preserved(value)));
                }
            }
        }
        Ok(self.rows.get(key)?.map(ViewValue::Current))
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), Error> {
        if rows::snapshot_bucket_of(from) != Some(self.bucket) {
            return self.rows.scan(from, to, visit);
        }
        let mut from = from.to_vec();
        loop {
            let mut chunk = Chunk {
                found: BTreeMap::new(),
                rows_read: 0,
                end: to.to_vec(),
            };
            for number in &self.numbers {
                let end = chunk.begin_source();
                self.scan_preserved(*number, &from, &end, &mut |key, value| {
                    chunk.add(key, rows::original_value(value))
                })?;
            }
            let end = chunk.begin_source();
            self.rows.scan(&from, &end, &mut |key, value| {
                chunk.add(key.to_vec(), Some(value))
            })?;
            for (key, value) in chunk.found.range(..chunk.end.clone()) {
                if let Some(value) = value
                    && visit(key, value).is_break()
                {
                    return Ok(());
                }
            }
            if chunk.end == to {
                return Ok(());
            }
            from = chunk.end;
        }
    }
}

/// The next rows of a range, merged from several sources.
struct Chunk {
    /// `None`: the row did not exist.
    found: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    /// The number of rows from the current source.
    rows_read: usize,
    /// Every source was read up to here. Rows after it are read again for the next chunk.
    end: Vec<u8>,
}

impl Chunk {
    /// Returns the end of the range that the next source has to read.
    fn begin_source(&mut self) -> Vec<u8> {
        self.rows_read = 0;
        self.end.clone()
    }

    /// Adds a row, unless an earlier source has it.
    fn add(&mut self, key: Vec<u8>, value: Option<&[u8]>) -> ControlFlow<()> {
        self.rows_read += 1;
        let is_full = self.rows_read == CHUNK_MAX;
        if is_full {
            self.end = rows::successor(key.clone());
        }
        let value = || value.map(<[u8]>::to_vec);
        self.found.entry(key).or_insert_with(value);
        match is_full {
            true => Break(()),
            false => Continue(()),
        }
    }
}
