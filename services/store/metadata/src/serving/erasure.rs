//! Empties the buckets of a suspended user, for a caller that may not delete objects otherwise.

use crate::error::refused;
use crate::serving::service::Service;
use futures_util::future::try_join_all;
use metadata_state::{Outcome, is_protected};
use protocol::metadata::request::{Authorize, GetObject, GetUser, GetVersioning, ListVersions};
use protocol::metadata::{AfterVersion, BucketId, MetadataError, Reply, VersionEntry};

/// The number of versions whose locks one call reads, concurrently.
const CHECKED_MAX: u32 = 64;
/// One call deletes this many batches, so that it ends within seconds.
const BATCHES_MAX: u32 = 8;

impl Service {
    /// See [`protocol::metadata::Operation::EmptyBucket`].
    pub(super) async fn empty_bucket(&self, name: String, user: String) -> Outcome {
        let (access_key, bucket) = (None, Some(name));
        let found = self.request(Authorize { access_key, bucket }).await?;
        let bucket = found.bucket.ok_or(MetadataError::NoSuchBucket)?;
        if bucket.owning_user() != Some(user.as_str())
            || !self.request(GetUser { user }).await?.suspended
        {
            return Err(refused("its owner has changed, or is not suspended"));
        }
        self.delete_contents(bucket.id, BATCHES_MAX).await?;
        Ok(Reply::Done)
    }

    /// See [`protocol::metadata::Operation::ListLockedVersions`].
    pub(super) async fn list_locked_versions(
        &self,
        bucket: BucketId,
        after: Option<AfterVersion>,
    ) -> Outcome {
        if self.request(GetVersioning { bucket }).await?.lock.is_none() {
            let (entries, next) = (Vec::new(), None);
            return Ok(Reply::Versions { entries, next });
        }
        let listing = ListVersions {
            bucket,
            prefix: String::new(),
            delimiter: String::new(),
            after,
            limit: CHECKED_MAX,
        };
        let (page, _) = self.request(listing).await?;
        let entries = page.entries.into_iter();
        let locked = try_join_all(entries.map(|entry| self.keep_if_locked(bucket, entry))).await?;
        Ok(Reply::Versions {
            entries: locked.into_iter().flatten().collect(),
            next: page.next,
        })
    }

    async fn keep_if_locked(
        &self,
        bucket: BucketId,
        entry: VersionEntry,
    ) -> Result<Option<VersionEntry>, MetadataError> {
        let VersionEntry::Object { key, version, .. } = &entry else {
            return Ok(None);
        };
        let read = GetObject {
            bucket,
            key: key.clone(),
            version: Some(*version),
        };
        let attributes = self.request(read).await?.attributes;
        Ok(is_protected(&attributes, self.proposer.now_ms(), false).then_some(entry))
    }
}
