//! Syncs keys from the old store, unless a client has changed them here.

use crate::listing::Version;
use crate::walk::Pair;
use crate::{Failure, Node, Progress, Record, Result, Source, plan};
use futures_util::TryStreamExt;
use protocol::bucket_settings::SettingKind;
use protocol::import::{ImportStep, Origin};
use protocol::metadata::request::{Authorize, GetOrigins, Import};
use protocol::metadata::{Bucket, Content, MetadataError, Object, StoredVersion, VersionId};
use s3_client::streaming::Store;
use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// The maximum number of attempts per key. Each lists the key again, because it may change during
/// the copy.
const ATTEMPTS_MAX: u32 = 3;
/// The maximum number of keys per call. This many fit in a message even at the maximum key length.
const ORIGINS_MAX: usize = 100;
/// How often a pass checks that the old bucket has not been replaced.
const SOURCE_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// A bucket of the old store, and the bucket that it is imported into.
pub struct BucketImport<'a> {
    /// The old bucket.
    pub source: Source,
    /// The local node.
    pub(crate) node: &'a Node,
    /// The new bucket.
    pub(crate) bucket: Bucket,
    /// Whether the new bucket encrypts by default.
    pub(crate) encrypts: bool,
    /// The counters and limits.
    pub(crate) progress: &'a Progress,
    pub(crate) record: Record,
    /// The time of the last [`Self::check_source`].
    source_checked: Cell<Option<Instant>>,
}

/// Why a key was not copied.
pub(crate) enum CopyError {
    /// The failure affects only this key.
    Key(Failure),
    /// Other keys would fail, too.
    Fatal(Failure),
}

pub(crate) type CopyResult<T> = std::result::Result<T, CopyError>;

impl From<Failure> for CopyError {
    fn from(failure: Failure) -> Self {
        Self::Fatal(failure)
    }
}

impl From<MetadataError> for CopyError {
    fn from(error: MetadataError) -> Self {
        let failure = Failure(error.to_string());
        match error {
            MetadataError::Refused(_)
            | MetadataError::Locked
            | MetadataError::NoObjectLock
            | MetadataError::NoSuchUpload
            | MetadataError::InvalidPart { .. } => Self::Key(failure),
            _ => Self::Fatal(failure),
        }
    }
}

impl CopyError {
    fn into_failure(self) -> Failure {
        let (Self::Key(failure) | Self::Fatal(failure)) = self;
        failure
    }
}

impl<'a> BucketImport<'a> {
    /// Opens the source and destination buckets named in `record`. `store` is the old store.
    pub async fn open(
        node: &'a Node,
        record: &Record,
        store: Rc<Store>,
        progress: &'a Progress,
    ) -> Result<Self> {
        let request = Authorize {
            access_key: None,
            bucket: Some(record.bucket.clone()),
        };
        let found = node.get(request).await?;
        Ok(Self {
            source: Source {
                store,
                bucket: record.source.clone(),
                is_versioned: record.is_versioned,
            },
            node,
            bucket: found
                .bucket
                .ok_or_else(|| Failure("the bucket was deleted".into()))?,
            encrypts: found.documents.kinds.has(SettingKind::Encryption),
            progress,
            record: record.clone(),
            source_checked: Cell::new(None),
        })
    }

    /// Copies what differs between the listings. Returns whether every key was copied.
    pub async fn copy_prefix(&self, prefix: &str) -> Result<bool> {
        let is_complete = Cell::new(true);
        let copy = async |pair: Pair| {
            self.progress.count(|report| report.listed += 1);
            if pair.matches() {
                return Ok(());
            }
            let key = pair.key.clone();
            // Only a new listing of the key justifies replacing or removing a version.
            let listed = Some(pair).filter(|pair| pair.local.is_empty());
            match self.copy(&key, listed, false).await {
                Ok(()) => {}
                Err(CopyError::Fatal(failure)) => return Err(failure),
                Err(CopyError::Key(why)) => {
                    is_complete.set(false);
                    self.progress
                        .problem(&self.bucket.name, format!("{key:?} was not copied: {why}"));
                }
            }
            Ok(())
        };
        let pairs = self.pairs(prefix);
        pairs
            .try_for_each_concurrent(self.progress.parallel, copy)
            .await?;
        Ok(is_complete.get())
    }

    /// Copies the versions of one key.
    pub async fn copy_key(&self, key: &str) -> Result<()> {
        let pair = self.pair(key).await?;
        if pair.matches() {
            return Ok(());
        }
        self.copy(key, Some(pair), false)
            .await
            .map_err(CopyError::into_failure)
    }

    /// The current object of a key, if only the old store has it. Otherwise returns `None`, after
    /// bringing the local bucket up to date for this key.
    pub async fn find(&self, key: &str) -> Result<Option<Object>> {
        let mut attempts = 0;
        loop {
            let Pair { old, local, .. } = self.newest_pair(key).await?;
            let local = local.first().filter(|local| local.object.is_some());
            let Some((old, (size, etag))) =
                old.first().and_then(|old| Some((old, old.object.clone()?)))
            else {
                if local.is_some() {
                    self.copy_key(key).await?;
                }
                return Ok(None);
            };
            if local.is_some_and(|local| local.matches(old)) {
                return Ok(None);
            }
            attempts += 1;
            let description = match self.source.describe(key, old).await {
                Err(_) if attempts < ATTEMPTS_MAX => continue,
                description => description?,
            };
            return Ok(Some(Object {
                size,
                etag,
                headers: description.headers,
                checksum: description.checksum,
                modified_ms: old.modified_ms,
                version: old.id(),
                attributes: description.attributes,
                encryption: None,
                content: Content::Remote(key.into()),
            }));
        }
    }

    /// Copies one key. With `is_forced`, replaces versions even if the listings show no difference.
    pub(crate) async fn copy(
        &self,
        key: &str,
        mut listed: Option<Pair>,
        is_forced: bool,
    ) -> CopyResult<()> {
        let _transfer = self.progress.transfer().await;
        let mut attempts = 0;
        loop {
            let pair = match listed.take() {
                Some(pair) => pair,
                None => self.pair(key).await?,
            };
            attempts += 1;
            match self.copy_versions(&pair, is_forced).await {
                Err(CopyError::Key(_)) if attempts < ATTEMPTS_MAX => {}
                result => return result,
            }
        }
    }

    async fn copy_versions(&self, pair: &Pair, is_forced: bool) -> CopyResult<()> {
        let Pair { key, old, local } = pair;
        if self.origin(key).await? == Origin::Client {
            return self.complete_history(pair).await;
        }
        if !local.is_empty() {
            self.check_source().await?;
        }
        // Copy the newest first, so that an older version is never the current one.
        for version in old {
            let copy = local.iter().find(|copy| copy.id() == version.id());
            if copy
                .is_some_and(|copy| copy.matches(version) && !(is_forced && copy.object.is_some()))
            {
                continue;
            }
            // A replaced version keeps its position, but a rewritten version `null` moves to the top.
            let has_moved = version.id() == VersionId::Null && local.len().max(old.len()) > 1;
            if copy
                .is_some_and(|copy| has_moved || copy.object.is_none() || version.object.is_none())
            {
                self.remove(key, version.id()).await?;
            }
            self.put(key, version).await?;
        }
        // Remove the oldest first, for the same reason.
        for copy in local.iter().rev() {
            if old.iter().all(|version| version.id() != copy.id())
                && self.remove(key, copy.id()).await?
            {
                self.progress.count(|report| report.removed += 1);
            }
        }
        Ok(())
    }

    /// Fails if the old bucket was deleted and created again. Our copies may then be the only ones.
    async fn check_source(&self) -> Result<()> {
        let (record, now) = (&self.record, Instant::now());
        if self
            .source_checked
            .get()
            .is_none_or(|at| now - at >= SOURCE_CHECK_INTERVAL)
        {
            let created_ms = plan::creation_time(&self.source).await?;
            record.check_source(&record.endpoint, &record.source, created_ms)?;
            self.source_checked.set(Some(now));
        }
        Ok(())
    }

    /// Adds the versions that are older than what a client has written here.
    async fn complete_history(&self, Pair { key, old, local }: &Pair) -> CopyResult<()> {
        let newest_ms = local.first().map(|newest| newest.modified_ms);
        if local.is_empty() && !old.is_empty() {
            let text = "Deleted here, and therefore not copied, although the old store has it";
            self.progress
                .note(&format!("{}/{key}", self.bucket.name), text);
        }
        for version in old {
            if newest_ms.is_some_and(|newest_ms| version.modified_ms > newest_ms) {
                let text = "Changed in both stores. The state here was kept, although the old store's is newer";
                self.progress
                    .note(&format!("{}/{key}", self.bucket.name), text);
            } else if !local.is_empty() && local.iter().all(|copy| copy.id() != version.id()) {
                self.put(key, version).await?;
            }
        }
        self.progress
            .count(|report| report.kept += u64::from(!old.is_empty()));
        Ok(())
    }

    async fn put(&self, key: &str, version: &Version) -> CopyResult<()> {
        let stored = StoredVersion {
            key: key.into(),
            order: version.order,
            null: version.id() == VersionId::Null,
            modified_ms: version.modified_ms,
            object: None,
        };
        let is_copied = match &version.object {
            Some((size, etag)) => self.copy_object(stored, version, *size, etag).await?,
            None => self.step(ImportStep::Put(stored)).await?,
        };
        if is_copied {
            self.progress.count(|report| {
                report.copied += 1;
                report.copied_bytes += version.object.as_ref().map_or(0, |(size, _)| *size);
            });
        }
        Ok(())
    }

    async fn remove(&self, key: &str, version: VersionId) -> CopyResult<bool> {
        let key = key.into();
        self.step(ImportStep::Remove { key, version }).await
    }

    /// Applies one import step. `false` if a client's change takes precedence.
    pub(crate) async fn step(&self, step: ImportStep) -> CopyResult<bool> {
        let bucket = self.bucket.id;
        match self.node.try_get(Import { bucket, step }).await? {
            Ok(_) => Ok(true),
            Err(MetadataError::PreconditionFailed) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    pub(crate) async fn origin(&self, key: &str) -> Result<Origin> {
        let origins = self.origins(&[key.into()], false).await?;
        Ok(origins.first().copied().unwrap_or(Origin::Client))
    }

    /// See [`GetOrigins`].
    pub(crate) async fn origins(&self, keys: &[String], are_prefixes: bool) -> Result<Vec<Origin>> {
        let mut origins = Vec::new();
        for keys in keys.chunks(ORIGINS_MAX) {
            let request = GetOrigins {
                bucket: self.bucket.id,
                keys: keys.into(),
                are_prefixes,
            };
            origins.extend(self.node.get(request).await?);
        }
        Ok(origins)
    }
}
