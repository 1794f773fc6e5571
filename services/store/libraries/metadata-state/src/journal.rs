//! The journal of a bucket: the keys that have changed, in the order of their changes. A backup
//! reads it to find what has changed since the previous one.
//!
//! The journal is a ring whose size follows the bucket's. It does not know its readers, and needs no
//! upkeep. A reader whose position has left the ring reads the whole bucket, which then has at most
//! [`OBJECTS_PER_ENTRY`] objects for each change.

use super::changes::{self, Changes, scan_range};
use super::listing::PageBudget;
use super::registry::is_open;
use super::rows::{self, BucketRow};
use super::{Error, Outcome, Rows};
use protocol::metadata::{BucketId, JournalPosition, MetadataError, PAGE_MAX, Reply};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::ControlFlow::{Break, Continue};

/// The journal keeps this many entries, and one more for each [`OBJECTS_PER_ENTRY`] objects.
const ENTRIES_MIN: u64 = 128;
const OBJECTS_PER_ENTRY: u64 = 8;

/// The `J` row.
#[derive(Serialize, Deserialize)]
struct Journal {
    /// The number of the oldest entry.
    first: u64,
    end: JournalPosition,
}

/// A `j` row.
#[derive(Serialize, Deserialize)]
struct Entry {
    /// [`JournalPosition::at_ms`] of the position before this entry.
    previous_ms: u64,
    key: String,
}

/// The end of a bucket's journal, if it has one.
pub(super) fn end<R: Rows>(rows: &R, bucket: BucketId) -> Result<Option<JournalPosition>, Error> {
    let journal: Option<Journal> = changes::get(rows, &rows::journal(bucket), "journal")?;
    Ok(journal.map(|journal| journal.end))
}

/// See [`protocol::metadata::Change::StartJournal`].
pub(super) fn start<R: Rows>(
    changes: &mut Changes<'_, R>,
    bucket: BucketId,
) -> Result<Outcome, Error> {
    if !is_open(changes.rows, bucket)? {
        return Ok(Err(MetadataError::NoSuchBucket));
    }
    if let Some(end) = end(changes.rows, bucket)? {
        return Ok(Ok(Reply::JournalEnd(Some(end))));
    }
    let end = JournalPosition {
        number: 0,
        at_ms: changes.at_ms,
    };
    changes.put(rows::journal(bucket), &Journal { first: 0, end })?;
    Ok(Ok(Reply::JournalEnd(Some(end))))
}

/// Appends the keys whose versions a command changes. No command changes those of two buckets.
pub(super) fn record<R: Rows>(changes: &mut Changes<'_, R>) -> Result<(), Error> {
    let written = || changes.written_keys().filter(|row| rows::is_version(row));
    let Some(row) = written().next() else {
        return Ok(());
    };
    let bucket = rows::bucket_of(row)?;
    let Some(mut journal) = changes.get::<Journal>(&rows::journal(bucket), "journal")? else {
        return Ok(());
    };
    let keys = written().map(|row| rows::key_of_version(row));
    let keys: BTreeSet<String> = keys.collect::<Result<_, _>>()?;
    for key in keys {
        let (number, previous_ms) = (journal.end.number, journal.end.at_ms);
        let entry = Entry { previous_ms, key };
        changes.put(rows::journal_entry(bucket, number), &entry)?;
        journal.end = JournalPosition {
            number: number + 1,
            at_ms: changes.at_ms,
        };
    }
    let row: Option<BucketRow> = changes.get(&rows::bucket(bucket), "bucket")?;
    let capacity = ENTRIES_MIN + row.map_or(0, |row| row.usage.objects) / OBJECTS_PER_ENTRY;
    while journal.first < journal.end.number.saturating_sub(capacity) {
        changes.delete(rows::journal_entry(bucket, journal.first));
        journal.first += 1;
    }
    changes.put(rows::journal(bucket), &journal)
}

/// Removes the journal of an empty bucket, which has at most [`ENTRIES_MIN`] entries.
pub(super) fn discard<R: Rows>(
    changes: &mut Changes<'_, R>,
    bucket: BucketId,
) -> Result<(), Error> {
    if let Some(journal) = changes.get::<Journal>(&rows::journal(bucket), "journal")? {
        for number in journal.first..journal.end.number {
            changes.delete(rows::journal_entry(bucket, number));
        }
        changes.delete(rows::journal(bucket));
    }
    Ok(())
}

/// See [`protocol::metadata::Operation::ReadJournal`].
pub(super) fn read<R: Rows>(
    rows: &R,
    bucket: BucketId,
    since: JournalPosition,
) -> Result<Outcome, Error> {
    let Some(end) = end(rows, bucket)? else {
        return Ok(Err(MetadataError::PreconditionFailed));
    };
    let from = rows::journal_entry(bucket, since.number);
    let first: Option<Entry> = changes::get(rows, &from, "journal entry")?;
    if since != end && first.is_none_or(|first| first.previous_ms != since.at_ms) {
        return Ok(Err(MetadataError::PreconditionFailed));
    }
    let mut room = PageBudget::for_page(PAGE_MAX as usize);
    let (mut keys, mut next) = (Vec::new(), None);
    let to = rows::journal_entry(bucket, end.number);
    if from < to {
        scan_range(rows, &from, &to, |_, value| {
            let entry: Entry = rows::decode(value, "journal entry")?;
            if room.take(entry.key.len()) {
                keys.push(entry.key);
                return Ok(Continue(()));
            }
            next = Some(JournalPosition {
                number: since.number + keys.len() as u64,
                at_ms: entry.previous_ms,
            });
            Ok(Break(()))
        })?;
    }
    Ok(Ok(Reply::ChangedKeys { keys, next }))
}
