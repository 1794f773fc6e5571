//! Applies a bucket's lifecycle rules. Searches the rows for expired versions and uploads in steps
//! of bounded size, then removes each one with a separate command, if it has not changed since the
//! search.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/userguide/intro-lifecycle-rules.html>

use super::changes::{self, Changes, scan_prefix, scan_range};
use super::notifications::Cause;
use super::rows::{self, ObjectHead, OlderVersion, UploadRow};
use super::store::Rows;
use super::versions::newest_noncurrent_row;
use super::{AnyChange, ExpiryTime, Outcome, importing, objects};
use crate::Error;
use protocol::bucket_settings::{Expiration, Lifecycle, LifecycleRule, expiry_ms};
use protocol::metadata::{BucketId, Change, Precondition, Reply};
use serde::{Deserialize, Serialize};
use std::ops::ControlFlow;

/// The position at which the next step continues.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    phase: Phase,
    /// The first row of the next step.
    from: Vec<u8>,
    /// The versions of the current key that earlier steps have read.
    #[serde(skip)]
    history: Option<KeyHistory>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Phase {
    Objects,
    OlderVersions,
    Uploads,
}

/// A summary of the versions of one key that were read so far. They are read from the newest to the
/// oldest.
#[derive(Debug, Clone, PartialEq, Eq)]
struct KeyHistory {
    key: String,
    /// The time of the next newer version; `None` if there is none.
    newer_ms: Option<u64>,
    /// The number of noncurrent versions so far.
    noncurrent: u32,
}

/// An expired version or upload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExpiredItem {
    /// A version or a delete marker.
    Version {
        /// Its key.
        key: String,
        /// Its state at the time of the scan.
        what: Expired,
        /// The tags that the rule requires.
        tags: Vec<(String, String)>,
    },
    /// An upload in progress.
    Upload {
        /// The object's key.
        key: String,
        /// The upload ID.
        upload: String,
    },
}

impl ExpiredItem {
    /// The change that removes it. `checks_tags` requires that all members run release 0.4.
    pub fn removal(self, bucket: BucketId, checks_tags: bool) -> AnyChange {
        match self {
            Self::Version { key, what, tags } if checks_tags && !tags.is_empty() => {
                AnyChange::ExpireTagged {
                    bucket,
                    key,
                    what,
                    tags,
                }
            }
            Self::Version { key, what, .. } => AnyChange::Expire { bucket, key, what },
            Self::Upload { key, upload } => AnyChange::Client(Change::AbortUpload {
                bucket,
                key,
                upload,
            }),
        }
    }
}

/// The state of an expired version at the time of the scan. The removal checks it, so that no other
/// version is removed instead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expired {
    /// The current version.
    Current {
        /// Its sequence number among the versions of the key.
        order: u64,
        /// Its modification time, in milliseconds since 1970.
        modified_ms: u64,
    },
    /// A version or delete marker that is not current.
    Noncurrent {
        /// Its sequence number among the versions of the key.
        order: u64,
    },
    /// A delete marker that is the only version.
    Marker {
        /// Its sequence number among the versions of the key.
        order: u64,
    },
}

/// The result of one step.
#[derive(Debug, Default)]
pub struct LifecyclePage {
    /// The expired versions and uploads.
    pub due: Vec<ExpiredItem>,
    /// The number of rows that were read.
    pub rows: u64,
    /// Where the next step continues; `None` at the end.
    pub next: Option<Cursor>,
}

impl Cursor {
    /// The start of a bucket.
    pub fn start(bucket: BucketId) -> Self {
        Self::phase(bucket, Phase::Objects)
    }

    /// The position to store, or to continue at after a long pause: the first version of the
    /// current key, because newer versions may be deleted meanwhile.
    pub fn checkpoint(&self, bucket: BucketId) -> Self {
        let from = match &self.history {
            Some(history) => rows::older_of(bucket, &history.key),
            None => self.from.clone(),
        };
        Self {
            from,
            ..Self::phase(bucket, self.phase)
        }
    }

    /// Whether a stored position lies in this bucket.
    pub fn is_in(&self, bucket: BucketId) -> bool {
        self.from.starts_with(&Self::phase(bucket, self.phase).from)
    }

    fn phase(bucket: BucketId, phase: Phase) -> Self {
        let from = match phase {
            Phase::Objects => rows::object(bucket, ""),
            Phase::OlderVersions => rows::older(bucket, ""),
            Phase::Uploads => rows::listed_uploads(bucket, ""),
        };
        Self {
            phase,
            from,
            history: None,
        }
    }
}

/// Scans at most `limit` rows of a bucket, starting at `cursor`.
pub fn scan_lifecycle<R: Rows>(
    rows: &R,
    bucket: BucketId,
    lifecycle: &Lifecycle,
    cursor: Cursor,
    time: impl Into<ExpiryTime>,
    limit: u64,
) -> Result<LifecyclePage, Error> {
    let rules: Vec<&LifecycleRule> = lifecycle.enabled().collect();
    let phase = cursor.phase;
    let mut scanner = Scanner {
        rows,
        bucket,
        rules: &rules,
        time: time.into(),
        page: LifecyclePage::default(),
    };
    let end = rows::prefix_end(Cursor::phase(bucket, phase).from);
    let mut history = cursor.history;
    let mut resume_from = None;
    if scanner.is_wanted(phase) {
        scan_range(rows, &cursor.from, &end, |row, value| {
            if scanner.page.rows == limit {
                resume_from = Some(row.to_vec());
                return Ok(ControlFlow::Break(()));
            }
            scanner.page.rows += 1;
            match phase {
                Phase::Objects => scanner.object(row, value)?,
                Phase::OlderVersions => scanner.older(row, value, &mut history)?,
                Phase::Uploads => scanner.upload(row)?,
            }
            Ok(ControlFlow::Continue(()))
        })?;
    }
    let mut page = scanner.page;
    page.next = match (resume_from, phase) {
        (Some(from), phase) => Some(Cursor {
            phase,
            from,
            history,
        }),
        (None, Phase::Objects) => Some(Cursor::phase(bucket, Phase::OlderVersions)),
        (None, Phase::OlderVersions) => Some(Cursor::phase(bucket, Phase::Uploads)),
        (None, Phase::Uploads) => None,
    };
    Ok(page)
}

/// A step in progress.
struct Scanner<'a, R> {
    rows: &'a R,
    bucket: BucketId,
    rules: &'a [&'a LifecycleRule],
    time: ExpiryTime,
    page: LifecyclePage,
}

impl<R: Rows> Scanner<'_, R> {
    /// Whether any rule applies to the rows of a phase.
    fn is_wanted(&self, phase: Phase) -> bool {
        self.rules.iter().any(|rule| match phase {
            Phase::Objects => {
                matches!(
                    rule.expiration,
                    Some(Expiration::Days(_) | Expiration::Date(_))
                )
            }
            Phase::OlderVersions => {
                rule.noncurrent.is_some()
                    || matches!(
                        rule.expiration,
                        Some(Expiration::Days(_) | Expiration::DeleteMarker)
                    )
            }
            Phase::Uploads => rule.abort_uploads_days.is_some(),
        })
    }

    fn any(&self, predicate: impl Fn(&LifecycleRule) -> bool) -> bool {
        self.rules.iter().any(|rule| predicate(rule))
    }

    /// The tags that a matching rule requires, as few as possible. `None` if no rule matches.
    fn required_tags(
        &self,
        matches: impl Fn(&LifecycleRule) -> bool,
    ) -> Option<Vec<(String, String)>> {
        let rules = self.rules.iter().filter(|rule| matches(rule));
        let rule = rules.min_by_key(|rule| rule.filter.tags.len())?;
        Some(rule.filter.tags.clone())
    }

    fn is_older(&self, stamp_ms: u64, days: u32) -> bool {
        self.time.now_ms >= expiry_ms(self.time.corrected(stamp_ms), days)
    }

    fn add_due(&mut self, key: String, what: Expired, tags: Vec<(String, String)>) {
        self.page.due.push(ExpiredItem::Version { key, what, tags });
    }

    fn object(&mut self, row: &[u8], value: &[u8]) -> Result<(), Error> {
        let key = row.get(rows::OBJECT_KEY_OFFSET..).unwrap_or_default();
        let key = std::str::from_utf8(key).map_err(|_| Error::Damaged("object key"))?;
        if !self.any(|rule| key.starts_with(&rule.filter.prefix)) {
            return Ok(());
        }
        let head: ObjectHead = rows::decode(value, "object")?;
        let tags = self.required_tags(|rule| {
            applies_to_object(rule, key, &head)
                && match rule.expiration {
                    Some(Expiration::Days(days)) => self.is_older(head.modified_ms, days),
                    Some(Expiration::Date(date_ms)) => self.time.now_ms >= date_ms,
                    Some(Expiration::DeleteMarker) | None => false,
                }
        });
        if let Some(tags) = tags {
            let (order, modified_ms) = (head.version.order, head.modified_ms);
            self.add_due(
                key.to_owned(),
                Expired::Current { order, modified_ms },
                tags,
            );
        }
        Ok(())
    }

    fn older(
        &mut self,
        row: &[u8],
        value: &[u8],
        history: &mut Option<KeyHistory>,
    ) -> Result<(), Error> {
        let key = rows::key_of_older(row)?;
        let older: OlderVersion = rows::decode(value, "version")?;
        let order = older.version().order;
        let modified_ms = match &older {
            OlderVersion::Object(head) => head.modified_ms,
            OlderVersion::Marker { modified_ms, .. } => *modified_ms,
        };
        let mut newer = match history.take().filter(|history| history.key == key) {
            Some(history) => history,
            None => KeyHistory {
                newer_ms: objects::head(self.rows, self.bucket, &key)?.map(|head| head.modified_ms),
                key: key.clone(),
                noncurrent: 0,
            },
        };
        match newer.newer_ms {
            // No version is newer, not even a current object: this is a current delete marker.
            None => {
                let is_only = is_only_version(self.rows, self.bucket, &key, order)?;
                if is_only && self.marker_is_due(&key, modified_ms) {
                    self.add_due(key, Expired::Marker { order }, Vec::new());
                }
            }
            Some(newer_ms) => {
                let rank = newer.noncurrent;
                newer.noncurrent += 1;
                let tags = self.required_tags(|rule| {
                    let applies = match &older {
                        OlderVersion::Object(head) => applies_to_object(rule, &key, head),
                        OlderVersion::Marker { .. } => applies_to_marker(rule, &key),
                    };
                    applies
                        && rule.noncurrent.is_some_and(|noncurrent| {
                            rank >= noncurrent.keep.unwrap_or(0)
                                && self.is_older(newer_ms, noncurrent.days)
                        })
                });
                if let Some(tags) = tags {
                    self.add_due(key, Expired::Noncurrent { order }, tags);
                }
            }
        }
        newer.newer_ms = Some(modified_ms);
        *history = Some(newer);
        Ok(())
    }

    /// Whether a delete marker that is the only version of its key has expired, either by a rule
    /// for such markers or by an age-based rule for objects.
    fn marker_is_due(&self, key: &str, modified_ms: u64) -> bool {
        self.any(|rule| {
            applies_to_marker(rule, key)
                && match rule.expiration {
                    Some(Expiration::DeleteMarker) => true,
                    Some(Expiration::Days(days)) => self.is_older(modified_ms, days),
                    Some(Expiration::Date(_)) | None => false,
                }
        })
    }

    fn upload(&mut self, row: &[u8]) -> Result<(), Error> {
        let upload = rows::upload_of_listed(row)?.to_owned();
        let found: Option<UploadRow> =
            changes::get(self.rows, &rows::upload(self.bucket, &upload), "upload")?;
        let Some(UploadRow {
            key, initiated_ms, ..
        }) = found
        else {
            return Ok(());
        };
        let is_due = self.any(|rule| {
            key.starts_with(&rule.filter.prefix)
                && rule
                    .abort_uploads_days
                    .is_some_and(|days| self.is_older(initiated_ms, days))
        });
        if is_due {
            self.page.due.push(ExpiredItem::Upload { key, upload });
        }
        Ok(())
    }
}

fn applies_to_object(rule: &LifecycleRule, key: &str, head: &ObjectHead) -> bool {
    rule.filter.accepts(key, head.size, &head.attributes.tags)
}

/// Whether a rule applies to a delete marker. A marker has neither a size nor tags, so a rule that
/// filters by them does not apply.
fn applies_to_marker(rule: &LifecycleRule, key: &str) -> bool {
    let filter = &rule.filter;
    let filters_objects =
        filter.larger_than.is_some() || filter.smaller_than.is_some() || !filter.tags.is_empty();
    key.starts_with(&filter.prefix) && !filters_objects
}

/// Whether the `v` row with this order is the only version of its key.
fn is_only_version<R: Rows>(
    rows: &R,
    bucket: BucketId,
    key: &str,
    order: u64,
) -> Result<bool, Error> {
    if objects::head(rows, bucket, key)?.is_some() {
        return Ok(false);
    }
    let from = rows::older_of(bucket, key);
    let (mut found, mut others) = (false, false);
    scan_prefix(rows, &from, |_, value| {
        let older: OlderVersion = rows::decode(value, "version")?;
        match older.version().order == order {
            true => found = true,
            false => others = true,
        }
        Ok(if others {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        })
    })?;
    Ok(found && !others)
}

/// Removes an expired version if it has not changed since it was found, and still has `tags`. Uses
/// the same function as every deletion, so versioning and protection apply.
pub(super) fn expire<R: Rows>(
    changes: &mut Changes<'_, R>,
    bucket: BucketId,
    key: &str,
    what: Expired,
    tags: &[(String, String)],
) -> Result<Outcome, Error> {
    let rows = changes.rows;
    // The history of a key is incomplete during an import, and the next import pass would copy an
    // expired version again.
    if importing::is_unfinished(rows, bucket)? {
        return Ok(Ok(Reply::Done));
    }
    let current = objects::head(rows, bucket, key)?;
    let has_tags = |head: &ObjectHead| tags.iter().all(|tag| head.attributes.tags.contains(tag));
    let version = match what {
        Expired::Current { order, modified_ms } => {
            let is_unchanged = current
                .filter(has_tags)
                .is_some_and(|one| one.version.order == order && one.modified_ms == modified_ms);
            is_unchanged.then_some(None)
        }
        Expired::Noncurrent { order } => {
            let row = rows::older_version(bucket, key, order);
            let older: Option<OlderVersion> = changes::get(rows, &row, "version")?;
            // A noncurrent version has a newer one: either the current object or, if the key is
            // deleted, the current delete marker.
            let has_newer = current.is_some()
                || newest_noncurrent_row(rows, bucket, key, None)?
                    .is_none_or(|newest| newest.version().order != order);
            older
                .filter(|_| has_newer)
                .filter(|older| match older {
                    OlderVersion::Object(head) => has_tags(head),
                    OlderVersion::Marker { .. } => true,
                })
                .map(|older| Some(older.version().id()))
        }
        Expired::Marker { order } => {
            let row = rows::older_version(bucket, key, order);
            let older: Option<OlderVersion> = changes::get(rows, &row, "version")?;
            let is_only = is_only_version(rows, bucket, key, order)?;
            older
                .filter(|older| is_only && matches!(older, OlderVersion::Marker { .. }))
                .map(|older| Some(older.version().id()))
        }
    };
    match version {
        Some(version) => {
            let deletion = objects::Deletion {
                version,
                precondition: &Precondition::None,
                bypass: false,
                cause: Cause::Lifecycle,
            };
            objects::delete(changes, bucket, key, &deletion)
        }
        None => Ok(Ok(Reply::Done)),
    }
}
