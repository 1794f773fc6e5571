//! Checks a write against the quota of the user who owns the bucket.
//!
//! Owners and quotas are in the registry, which other shards cannot read. So the leader puts an
//! [`Allowance`] into each command, and the shard stores nothing about users.

use super::changes::Changes;
use super::footprints::{footprint, footprint_after};
use super::registry::is_versioned;
use super::store::Rows;
use super::{AnyChange, Outcome, rows, snapshots};
use crate::Error;
use protocol::metadata::{AttributeChange, BucketId, Change, Footprint, MetadataError};
use serde::{Deserialize, Serialize};

/// The quota of a bucket's owner, and what else counts towards it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Allowance {
    /// The limit for all buckets together.
    pub limit: Footprint,
    /// The owner's other buckets in this shard. They are measured when the command is applied.
    pub neighbours: Vec<BucketId>,
    /// The footprint of the owner's buckets in other shards, just before the proposal.
    pub elsewhere: Footprint,
}

impl AnyChange {
    /// Converts a client's change or a revert to its metered form, if there is an allowance.
    /// Returns other changes unmodified.
    #[must_use]
    pub fn metered(self, allowance: Option<Allowance>) -> Self {
        let (change, witness, allowance) = match (self, allowance) {
            (Self::Client(change), Some(allowance)) => (change, Vec::new(), allowance),
            (Self::Witnessed { change, witness }, Some(allowance)) => (change, witness, allowance),
            (
                Self::Revert {
                    bucket,
                    snapshot,
                    key,
                },
                Some(allowance),
            ) => {
                return Self::MeteredRevert {
                    bucket,
                    snapshot,
                    key,
                    allowance,
                };
            }
            (other, _) => return other,
        };
        Self::Metered {
            change,
            witness,
            allowance,
        }
    }
}

/// Whether a user's quota can refuse this change. It never refuses to delete an object or to
/// complete an upload, but it does refuse a delete marker that hides nothing.
pub fn needs_allowance<R: Rows>(rows: &R, change: &Change) -> Result<bool, Error> {
    Ok(match change {
        Change::PutObject { .. } | Change::CreateUpload { .. } | Change::PutPart { .. } => true,
        Change::DeleteObject {
            bucket,
            key,
            version: None,
            ..
        } => is_versioned(rows, *bucket)? && rows.get(&rows::object(*bucket, key))?.is_none(),
        // These store no data, but a snapshot keeps the previous row.
        Change::RenameObject { bucket, .. }
        | Change::ChangeAttributes {
            bucket,
            change: AttributeChange::Tags(_) | AttributeChange::AccessList(_),
            ..
        } => snapshots::has_any(rows, *bucket)?,
        _ => false,
    })
}

/// Applies `change` by calling `apply`. Refuses it if it makes the owner's footprint
/// grow beyond the limit.
pub(super) fn apply_metered<R: Rows>(
    changes: &mut Changes<'_, R>,
    change: &Change,
    allowance: &Allowance,
    apply: impl FnOnce(&mut Changes<'_, R>) -> Result<Outcome, Error>,
) -> Result<Outcome, Error> {
    let outcome = apply(changes)?;
    let Some(bucket) = change.bucket() else {
        return Ok(outcome);
    };
    let limit = match change {
        Change::PutObject { .. } | Change::PutPart { .. } => allowance.limit,
        // Other changes store no data.
        _ => Footprint {
            bytes: u64::MAX,
            ..allowance.limit
        },
    };
    enforce(changes, bucket, allowance, limit, outcome)
}

/// The `outcome` of a command whose changes are complete, or a refusal if they make the owner's
/// footprint grow beyond `limit`.
pub(super) fn enforce<R: Rows>(
    changes: &mut Changes<'_, R>,
    bucket: BucketId,
    allowance: &Allowance,
    limit: Footprint,
    outcome: Outcome,
) -> Result<Outcome, Error> {
    if outcome.is_err() {
        return Ok(outcome);
    }
    // `changes.rows` still has the state before the command.
    let mut others = allowance.elsewhere;
    for neighbour in &allowance.neighbours {
        others = others.plus(footprint(changes.rows, *neighbour)?);
    }
    let before = others.plus(footprint(changes.rows, bucket)?);
    let after = others.plus(footprint_after(changes, bucket)?);
    Ok(check(before, after, limit).and(outcome))
}

/// A write that adds nothing is allowed even over the limit, as with the quota of a bucket.
fn check(before: Footprint, after: Footprint, limit: Footprint) -> Result<(), MetadataError> {
    let why = if after.bytes > before.bytes.max(limit.bytes) {
        format!(
            "The bucket's owner may store {} bytes in all buckets together. {} bytes are in use, \
             and this request needs {} more. Older versions, unfinished uploads and snapshots \
             count, too",
            limit.bytes,
            before.bytes,
            after.bytes - before.bytes
        )
    } else if after.objects > before.objects.max(limit.objects) {
        format!(
            "The bucket's owner may store {} objects in all buckets together. Older versions, \
             delete markers, unfinished uploads and snapshots count, too",
            limit.objects
        )
    } else {
        return Ok(());
    };
    Err(MetadataError::QuotaExceeded(why))
}
