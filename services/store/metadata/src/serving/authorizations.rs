//! Checks that the keys and rights with which a caller has authorized its call still hold.

use crate::error::unavailable;
use crate::serving::service::Service;
use protocol::metadata::{BucketId, Call, MetadataError, Operation};

/// The part of the registry that a caller has relied on.
#[derive(Clone, Copy)]
pub(super) enum Basis {
    Nothing,
    /// Everything, as of this revision.
    Registry(u64),
    /// The keys and at most one bucket, as of this revision.
    Bucket(u64, Option<BucketId>),
}

impl Service {
    /// See [`Call::revision`] and [`Call::ONE_BUCKET`].
    pub(super) fn basis_of(&self, call: &Call) -> Result<Basis, MetadataError> {
        let revision = call.revision & !Call::ONE_BUCKET;
        Ok(match &call.operation {
            _ if revision == 0 => Basis::Nothing,
            _ if revision == call.revision => Basis::Registry(revision),
            Operation::ListBuckets { .. } => Basis::Bucket(revision, None),
            // If the name has meant another bucket, this one has changed, too.
            Operation::CreateBucket { name, .. }
            | Operation::DeleteBucket { name }
            | Operation::PutVersioning { name, .. } => {
                match metadata_state::find_bucket(self.proposer.registry().rows(), name) {
                    Ok(found) => Basis::Bucket(revision, found.map(|bucket| bucket.id)),
                    Err(error) => return Err(unavailable(error)),
                }
            }
            other => match other.bucket() {
                None => Basis::Registry(revision),
                bucket => Basis::Bucket(revision, bucket),
            },
        })
    }

    /// Checks that the caller's cached view of keys and buckets is still valid.
    pub(super) fn admit(&self, basis: Basis) -> Result<(), MetadataError> {
        self.check_lease(basis)?;
        let revisions = self.proposer.registry().rows().revisions();
        let is_valid = match basis {
            Basis::Nothing => true,
            Basis::Registry(revision) => revision == revisions.current(),
            Basis::Bucket(revision, bucket) => revisions.is_unchanged_since(revision, bucket),
        };
        is_valid.ok_or(MetadataError::Stale)
    }

    /// Checks that this node may use its copy of the registry now.
    fn check_lease(&self, basis: Basis) -> Result<(), MetadataError> {
        if !matches!(basis, Basis::Nothing) && !self.registry_lease.is_held() {
            let why = "cannot check permissions: the leader of shard 0 is unreachable; try again";
            return Err(unavailable(why));
        }
        Ok(())
    }
}
