//! Deletes a bucket together with its functions: their key, and `functions-NAME`.
//!
//! The bucket is closed first, so a refused deletion keeps the functions. Its name goes last, so
//! the repair finds an interrupted deletion, and the next owner of the name finds nothing.

use crate::error::unavailable;
use crate::proposer::Failure;
use crate::serving::service::Service;
use futures_util::future::join_all;
use metadata_state::{Outcome, find_bucket, program_buckets};
use protocol::bucket_settings::SettingKind;
use protocol::functions::PROGRAMS_QUOTA;
use protocol::metadata::request::{
    AbortUpload, DeleteKey, DeleteObject, GetBucketSetting, GetUsage, ListUploads, ListVersions,
    Snapshots,
};
use protocol::metadata::{
    Bucket, BucketId, MetadataError, Precondition, Reply, Upload, VersionEntry,
};
use protocol::release;
use stored_functions::Grant;

/// The number of objects that are deleted concurrently.
const BATCH: u32 = 64;
/// Enough for the default quota. The limit ends a race with a client that keeps writing.
const BATCHES_MAX: u32 = 2_000;

/// The functions of a bucket.
struct Functions {
    programs: Bucket,
    /// `None` after `function deny`.
    grant: Option<Grant>,
}

impl Service {
    /// See [`protocol::metadata::Operation::DeleteBucket`].
    pub(super) async fn delete_bucket(&self, name: &str) -> Result<Reply, Failure> {
        let source = self.buckets.find(name).await?;
        let Some(Functions { programs, .. }) = self.functions_of(source.id, &source.name).await?
        else {
            return self.buckets.delete(name).await;
        };
        let (bucket, name) = (programs.id, programs.name);
        if !self.request(Snapshots { bucket }).await?.is_empty() {
            return Err(MetadataError::WrongBucketState(format!(
                "The bucket {name} has snapshots. Its operator can remove them: trousseau bucket snapshot delete"
            )).into());
        }
        self.buckets.close(source.id).await?;
        let outcome = self.delete_closed_bucket(source.id, source.name).await;
        Ok(self.buckets.watch(outcome)?)
    }

    /// Deletes the functions of a closed bucket, and then the bucket. Harmless to repeat.
    pub(super) async fn delete_closed_bucket(&self, id: BucketId, name: String) -> Outcome {
        if let Some(functions) = self.functions_of(id, &name).await? {
            match self.delete_functions(functions).await {
                Ok(_) | Err(MetadataError::NoSuchBucket) => {}
                Err(error @ MetadataError::Unavailable(_)) => return Err(error),
                // A closed bucket cannot reopen. Programs without their bucket accept no data.
                Err(error) => {
                    runtime::warn!("bucket {name:?}: cannot delete its programs: {error}")
                }
            }
        }
        self.buckets.finish_deletion(id, name).await
    }

    /// The bucket with the programs of the bucket `name`. Releases before 0.4 do not relate them.
    pub(super) fn programs_of(&self, name: &str) -> Result<Option<Bucket>, MetadataError> {
        let pair = program_buckets::pair(self.proposer.registry().rows(), name);
        let programs = pair.map_err(unavailable)?.map(|(_, programs)| programs);
        Ok(programs.filter(|_| self.proposer.all_support(release::V0_4)))
    }

    async fn functions_of(
        &self,
        bucket: BucketId,
        name: &str,
    ) -> Result<Option<Functions>, MetadataError> {
        // Another call may have finished the deletion, and the name may have a new owner.
        let current = find_bucket(self.proposer.registry().rows(), name).map_err(unavailable)?;
        let is_current = current.is_some_and(|current| current.id == bucket);
        let Some(programs) = self.programs_of(name)?.filter(|_| is_current) else {
            return Ok(None);
        };
        let kind = SettingKind::Functions;
        let document = self.request(GetBucketSetting { bucket, kind }).await?;
        let grant = document.and_then(|text| serde_json::from_slice::<Grant>(&text).ok());
        let grant = grant.filter(|grant| grant.bucket == name);
        let bucket = programs.id;
        let has_programs =
            grant.is_some() || self.request(GetUsage { bucket }).await?.quota == PROGRAMS_QUOTA;
        Ok(has_programs.then_some(Functions { programs, grant }))
    }

    async fn delete_functions(&self, Functions { programs, grant }: Functions) -> Outcome {
        if let Some(Grant { access_key, .. }) = grant {
            match self.request(DeleteKey { access_key }).await {
                Ok(()) | Err(MetadataError::NoSuchAccessKey) => {}
                Err(error) => return Err(error),
            }
        }
        self.delete_contents(programs.id, BATCHES_MAX).await?;
        self.buckets.close(programs.id).await?;
        self.buckets
            .finish_deletion(programs.id, programs.name)
            .await
    }

    /// The first versions and unfinished uploads of a bucket; `None` if it is empty.
    async fn first_contents(
        &self,
        bucket: BucketId,
    ) -> Result<Option<(Vec<VersionEntry>, Vec<Upload>)>, MetadataError> {
        let versions = ListVersions {
            bucket,
            prefix: String::new(),
            delimiter: String::new(),
            after: None,
            limit: BATCH,
        };
        let uploads = ListUploads {
            bucket,
            prefix: String::new(),
            after: None,
            limit: BATCH,
        };
        let versions = self.request(versions).await?.0.entries;
        let uploads = self.request(uploads).await?.uploads;
        Ok((!versions.is_empty() || !uploads.is_empty()).then_some((versions, uploads)))
    }

    /// Deletes versions and unfinished uploads until the bucket is empty, or up to the limit.
    pub(super) async fn delete_contents(
        &self,
        bucket: BucketId,
        batches_max: u32,
    ) -> Result<(), MetadataError> {
        for _ in 0..batches_max {
            let Some((versions, uploads)) = self.first_contents(bucket).await? else {
                break;
            };
            let deletions = versions.into_iter().filter_map(|entry| match entry {
                VersionEntry::Object { key, version, .. }
                | VersionEntry::Marker { key, version, .. } => Some(self.request(DeleteObject {
                    bucket,
                    key,
                    version: Some(version),
                    precondition: Precondition::None,
                    bypass: false,
                })),
                VersionEntry::Prefix(_) => None,
            });
            for deleted in join_all(deletions).await {
                deleted?;
            }
            for Upload { key, upload, .. } in uploads {
                self.request(AbortUpload {
                    bucket,
                    key,
                    upload,
                })
                .await?;
            }
        }
        Ok(())
    }
}
