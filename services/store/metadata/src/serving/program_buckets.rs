//! Deletes the functions of a bucket that is about to be deleted: their key, and `functions-NAME`.
//!
//! The bucket itself goes last, so an interrupted deletion can be repeated, and the next owner of
//! the name finds nothing.

use crate::proposer::Failure;
use crate::serving::service::Service;
use futures_util::future::join_all;
use metadata_state::{find_bucket, program_buckets};
use protocol::bucket_settings::SettingKind;
use protocol::functions::PROGRAMS_QUOTA;
use protocol::metadata::request::{
    AbortUpload, DeleteKey, DeleteObject, GetBucketSetting, GetUsage, ListUploads, ListVersions,
    Snapshots,
};
use protocol::metadata::{Bucket, BucketId, MetadataError, Precondition, Upload, VersionEntry};
use protocol::release;
use serde::Deserialize;

/// The number of objects that are deleted concurrently.
const BATCH: u32 = 64;
/// Enough for the default quota. The limit ends a race with a client that keeps writing.
const BATCHES_MAX: u32 = 2_000;

/// The part of a `stored_functions::Grant` that identifies its key.
#[derive(Deserialize)]
struct Grant {
    bucket: String,
    access_key: String,
}

impl Service {
    /// Deletes the functions of the bucket with this name or alias, unless it cannot be deleted.
    pub(super) async fn delete_functions(&self, name: &str) -> Result<(), Failure> {
        let registry = self.proposer.registry().rows();
        let name = find_bucket(registry, name)?.map_or(name.into(), |bucket| bucket.name);
        let pair = program_buckets::pair(registry, &name)?;
        let Some((source, programs)) = pair.filter(|_| self.proposer.all_support(release::V0_4))
        else {
            return Ok(());
        };
        let grant = self.grant_of(&source).await?;
        let usage = self
            .request(GetUsage {
                bucket: programs.id,
            })
            .await?;
        if grant.is_none() && usage.quota != PROGRAMS_QUOTA {
            return Ok(());
        }
        self.check_deletable(&source, &programs).await?;
        if let Some(Grant { access_key, .. }) = grant {
            match self.request(DeleteKey { access_key }).await {
                Ok(()) | Err(MetadataError::NoSuchAccessKey) => {}
                Err(error) => return Err(error.into()),
            }
        }
        self.delete_contents(programs.id).await?;
        self.buckets.delete(programs.name).await?;
        Ok(())
    }

    async fn grant_of(&self, source: &Bucket) -> Result<Option<Grant>, MetadataError> {
        let (bucket, kind) = (source.id, SettingKind::Functions);
        let document = self.request(GetBucketSetting { bucket, kind }).await?;
        let grant = document.and_then(|text| serde_json::from_slice::<Grant>(&text).ok());
        Ok(grant.filter(|grant| grant.bucket == source.name))
    }

    async fn check_deletable(
        &self,
        source: &Bucket,
        programs: &Bucket,
    ) -> Result<(), MetadataError> {
        if self.first_contents(source.id).await?.is_some() {
            return Err(MetadataError::BucketNotEmpty);
        }
        let (bucket, kind) = (source.id, SettingKind::ReadThrough);
        if self
            .request(GetBucketSetting { bucket, kind })
            .await?
            .is_some()
        {
            return Err(MetadataError::WrongBucketState(
                "The bucket is being imported.".into(),
            ));
        }
        for Bucket { id, name, .. } in [source, programs] {
            if !self.request(Snapshots { bucket: *id }).await?.is_empty() {
                return Err(MetadataError::WrongBucketState(format!(
                    "The bucket {name} has snapshots. Its operator can remove them: trousseau snapshot delete"
                )));
            }
        }
        Ok(())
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

    async fn delete_contents(&self, bucket: BucketId) -> Result<(), MetadataError> {
        for _ in 0..BATCHES_MAX {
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
