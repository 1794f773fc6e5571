//! Restores the versions that are missing from a bucket.

use super::repair::{LostBlocks, find_lost};
use super::source::Source;
use super::summary::step;
use super::{Destination, Restore, RestoreResult};
use crate::node::Node;
use crate::records::{Loss, VersionCopy};
use crate::{Result, with_context};
use futures_util::TryStreamExt;
use futures_util::stream::FuturesUnordered;
use protocol::block::BlockRef;
use protocol::metadata::request::{
    AbortUpload, CreateUpload, DropSnapshot, GetVersioning, PutPart, RestoreVersion, TakeSnapshot,
};
use protocol::metadata::{
    Attributes, Bucket, Content, MetadataError, Part, StoredVersion, Upload, Versioning,
};
use protocol::text::count;
use protocol::volumes::{STAGED_PREFIX, application_of};
use std::collections::HashMap;

/// The outcome for one version.
enum Outcome {
    Restored,
    /// The bucket already has this version.
    AlreadyPresent,
    Lost(Loss),
}

/// Why the data of a version was not written.
enum WriteError {
    /// The backup has no intact copy of a block.
    Damage,
    Node(MetadataError),
}

type WriteResult = std::result::Result<(), WriteError>;

/// The versions in a bucket.
#[derive(Default)]
struct Inventory {
    /// The `order` values of the versions of each key.
    orders: HashMap<String, Vec<u64>>,
    /// The unreadable versions, by key and `order`.
    damaged: HashMap<(String, u64), LostBlocks>,
}

impl Restore<'_> {
    /// Repairs the versions that have lost blocks. `adds_missing`: also restores absent versions.
    pub(super) async fn objects(
        &mut self,
        source: &Source<'_>,
        destination: &Destination<'_>,
        adds_missing: bool,
    ) -> Result<()> {
        let Destination { copy, bucket, .. } = destination;
        let (mut inventory, is_versioned) = match destination.is_new {
            true => (Inventory::default(), copy.versioning != Versioning::Off),
            false => (
                inventory(self.node, bucket).await?,
                is_versioned(self.node, bucket).await?,
            ),
        };
        // A missing delete marker implies a deliberate removal only in the original bucket.
        let is_original = bucket.hash_key == copy.bucket.hash_key;
        let (mut last_key, mut superseded, mut removed_markers) = (None, 0, 0);
        for chunk in &copy.chunks {
            let Some(versions) = VersionCopy::read_chunk(&mut source.repository(), chunk)? else {
                self.result
                    .lost
                    .push(Loss::missing_chunk(&bucket.name, last_key.as_deref()));
                continue;
            };
            let (mut missing, mut damaged) = (Vec::new(), Vec::new());
            for copy in versions {
                let StoredVersion {
                    key, order, object, ..
                } = &copy.version;
                let is_newest = last_key.replace(key.clone()).as_ref() != Some(key);
                let known = inventory.orders.get(key);
                let mut orders = known.into_iter().flatten();
                let existing = orders.find(|known| !is_versioned || *known == order);
                if !(is_versioned || is_newest && object.is_some()) {
                    superseded += 1;
                } else if let Some(existing) = existing {
                    match inventory.damaged.remove(&(key.clone(), *existing)) {
                        Some(lost) => damaged.push((copy, lost)),
                        None => self.result.kept += 1,
                    }
                } else if object.is_none() && known.is_some() && is_original {
                    removed_markers += 1;
                } else if adds_missing {
                    missing.push(copy);
                }
            }
            for copy in missing.iter_mut().filter(|_| !self.is_dry_run) {
                self.identities.version(&mut copy.version).await?;
            }
            self.copier().versions(source, bucket, missing).await?;
            self.repair(source, bucket, &damaged).await?;
        }
        let (name, notes) = (&bucket.name, &mut self.result.notes);
        if !inventory.damaged.is_empty() {
            let versions = count(inventory.damaged.len(), "unreadable object version");
            notes.push(format!(
                "Bucket {name} has {versions} that this backup does not contain; see `trousseau status`."
            ));
        }
        if removed_markers > 0 {
            let markers = count(removed_markers, "delete marker");
            notes.push(format!(
                "Skipped {markers} removed from bucket {name} since the backup: delete markers hide objects."
            ));
        }
        if superseded > 0 {
            let versions = count(superseded, "older version");
            notes.push(format!(
                "Bucket {name} has no versioning: skipped {versions}, counting delete markers. Use --as to restore into a new bucket."
            ));
        }
        Ok(())
    }

    pub(super) fn copier(&mut self) -> Copier<'_> {
        Copier {
            node: self.node,
            is_dry_run: self.is_dry_run,
            result: &mut self.result,
        }
    }
}

/// Copies versions from a backup, and records the outcomes.
pub(super) struct Copier<'a> {
    pub(super) node: &'a Node,
    pub(super) is_dry_run: bool,
    pub(super) result: &'a mut RestoreResult,
}

impl Copier<'_> {
    pub(super) async fn versions(
        &mut self,
        source: &Source<'_>,
        bucket: &Bucket,
        versions: Vec<VersionCopy>,
    ) -> Result<()> {
        let mut complete = Vec::new();
        for copy in versions {
            if copy.is_complete(&mut source.repository())? {
                complete.push(copy);
            } else {
                let loss = Loss::missing_data(&bucket.name, &copy.version);
                self.result.lost.push(loss);
            }
        }
        if self.is_dry_run {
            self.result.versions += complete.len() as u64;
            let name = &bucket.name;
            for VersionCopy { version, .. } in complete {
                let (key, id) = (&version.key, version.id());
                let change = step!("add the key {key:?}, version {id}, to the bucket {name}");
                self.result.changes.push(change);
            }
            return Ok(());
        }
        let writer = Writer {
            node: self.node,
            source,
            bucket,
        };
        let outcomes = complete.into_iter().map(async |copy| {
            let _turn = source.turn(&copy.version).await;
            // Boxed, so that the versions that wait need little memory.
            Box::pin(writer.version(copy)).await
        });
        let mut outcomes = FuturesUnordered::from_iter(outcomes);
        while let Some(outcome) = outcomes.try_next().await? {
            match outcome {
                Outcome::Restored => self.result.versions += 1,
                Outcome::AlreadyPresent => self.result.kept += 1,
                Outcome::Lost(loss) => self.result.lost.push(loss),
            }
        }
        Ok(())
    }
}

/// Writes versions into a bucket.
struct Writer<'a, 'b> {
    node: &'a Node,
    source: &'a Source<'b>,
    bucket: &'a Bucket,
}

impl Writer<'_, '_> {
    async fn version(&self, VersionCopy { mut version, parts }: VersionCopy) -> Result<Outcome> {
        let (bucket, name, key) = (self.bucket.id, &self.bucket.name, version.key.clone());
        let (mut pinned, mut started) = (Vec::new(), None);
        let mut written = Ok(());
        if let Some(object) = &mut version.object {
            match &mut object.content {
                Content::Inline(_) | Content::Remote(_) => {}
                Content::Blocks(blocks) => written = self.blocks(blocks, &mut pinned).await?,
                Content::Parts { upload, .. } => {
                    *upload = hex::encode(runtime::random::<16>());
                    started = Some(upload.clone());
                    let begin = Upload {
                        upload: upload.clone(),
                        key: key.clone(),
                        headers: Vec::new(),
                        checksum: None,
                        attributes: Attributes::default(),
                        encryption: object.encryption.clone(),
                        initiated_ms: 0,
                    };
                    written = self.parts(begin, parts).await?;
                }
            }
        }
        let outcome = match written {
            Ok(()) => self.commit(&version).await?,
            Err(WriteError::Damage) => Outcome::Lost(Loss::missing_data(name, &version)),
            Err(WriteError::Node(error)) => self.handle_error(&version, &error)?,
        };
        if let Some(upload) = started.filter(|_| !matches!(outcome, Outcome::Restored)) {
            // The upload is already gone if an earlier attempt succeeded but its reply was lost.
            let abort = AbortUpload {
                bucket,
                key,
                upload,
            };
            self.node.try_get(abort).await?.ok();
        }
        self.node.unpin(&pinned).await?;
        Ok(outcome)
    }

    async fn commit(&self, version: &StoredVersion) -> Result<Outcome> {
        // A volume in use refuses `RestoreVersion`.
        if application_of(&self.bucket.name).is_some()
            && version.key.starts_with(STAGED_PREFIX)
            && let Some(object) = version.object.clone()
        {
            let put = self
                .node
                .put_object(self.bucket.id, version.key.clone(), object);
            return put.await.map(|()| Outcome::Restored);
        }
        let change = RestoreVersion {
            bucket: self.bucket.id,
            version: version.clone(),
        };
        match self.node.try_get(change).await? {
            Ok(()) => Ok(Outcome::Restored),
            // The version was written concurrently, or the reply to the first attempt was lost.
            Err(MetadataError::PreconditionFailed) => Ok(Outcome::AlreadyPresent),
            Err(error) => self.handle_error(version, &error),
        }
    }

    /// Reports an error specific to this version as a loss. Any other error aborts the restore.
    fn handle_error(&self, version: &StoredVersion, error: &MetadataError) -> Result<Outcome> {
        let name = &self.bucket.name;
        match error {
            // The bucket's settings reject the version, or someone aborted its upload.
            MetadataError::QuotaExceeded(_)
            | MetadataError::NoObjectLock
            | MetadataError::NoSuchUpload => Ok(Outcome::Lost(Loss::for_version(
                name,
                version,
                &error.to_string(),
            ))),
            _ => Err(with_context(format!(
                "bucket {name}, key {:?}",
                version.key
            ))(error)),
        }
    }

    /// Copies blocks from the backup to the node, and updates `blocks` with their new references.
    async fn blocks(
        &self,
        blocks: &mut [BlockRef],
        pinned: &mut Vec<BlockRef>,
    ) -> Result<WriteResult> {
        for block in blocks {
            let Some(bytes) = self.source.repository().find(&block.id.0)? else {
                return Ok(Err(WriteError::Damage));
            };
            *block = self.node.write_block(self.bucket.hash_key, bytes).await?;
            pinned.push(*block);
        }
        Ok(Ok(()))
    }

    /// Writes an object's parts as a multipart upload.
    async fn parts(&self, upload: Upload, parts: Vec<(u16, Part)>) -> Result<WriteResult> {
        let bucket = self.bucket.id;
        let (key, name) = (upload.key.clone(), upload.upload.clone());
        self.node.get(CreateUpload { bucket, upload }).await?;
        for (number, mut part) in parts {
            let mut pinned = Vec::new();
            let mut written = self.blocks(&mut part.blocks, &mut pinned).await?;
            if written.is_ok() {
                let put = PutPart {
                    bucket,
                    key: key.clone(),
                    upload: name.clone(),
                    number,
                    part,
                    copied: false,
                };
                written = self.node.try_get(put).await?.map_err(WriteError::Node);
            }
            self.node.unpin(&pinned).await?;
            if written.is_err() {
                return Ok(written);
            }
        }
        Ok(Ok(()))
    }
}

async fn is_versioned(node: &Node, bucket: &Bucket) -> Result<bool> {
    let state = node.get(GetVersioning { bucket: bucket.id }).await?;
    Ok(state.versioning != Versioning::Off)
}

/// Lists the versions in a bucket, using a temporary snapshot.
async fn inventory(node: &Node, bucket: &Bucket) -> Result<Inventory> {
    let take = TakeSnapshot {
        bucket: bucket.id,
        name: format!("restore-{}", runtime::unix_ms()),
        until_ms: Some(runtime::unix_ms() + 60 * 60 * 1_000),
    };
    let snapshot = node.get(take).await?;
    let (mut inventory, mut after) = (Inventory::default(), None);
    loop {
        let (versions, next) = node.versions(bucket.id, snapshot.number, after).await?;
        let lost = find_lost(node, bucket, &snapshot, &versions).await?;
        for (StoredVersion { key, order, .. }, lost) in versions.into_iter().zip(lost) {
            if !lost.is_empty() {
                inventory.damaged.insert((key.clone(), order), lost);
            }
            inventory.orders.entry(key).or_default().push(order);
        }
        after = next;
        if after.is_none() {
            break;
        }
    }
    let (bucket, snapshot) = (bucket.id, snapshot.number);
    node.get(DropSnapshot { bucket, snapshot }).await?;
    Ok(inventory)
}
