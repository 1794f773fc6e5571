//! The single writer's access to the volume's bucket: each write is fenced.
//!
//! The ETag of the object [`OWNER_KEY`] is `EPOCH-HOLDER`, and metadata applies a write only if the
//! write specifies that ETag. A new writer increments the epoch before it reads anything. A writer
//! also increments it when the outcome of one of its own writes is unknown: otherwise that write
//! could take effect after a later one.

mod contents;

use crate::Error;
use crate::objects::TRANSFERS_MAX;
use crate::retry::{Failure, retry, retry_while};
use protocol::applications::VolumeSettings;
use protocol::block::{Blocks, scope::OBJECT_BLOCKS};
use protocol::metadata::request::{GetObject, ListObjects, OpenVolume, PutObject, RequireSpace};
use protocol::metadata::{
    After, BucketId, Call, Content, Entry, EventKind, Metadata, MetadataError, NewObject, Object,
    PAGE_MAX, Precondition, Request, scope,
};
use protocol::volumes::{Header, OWNER_KEY, VolumeAccess};
use runtime::{Bus, Link};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::{Instant, timeout};

/// The minimum time between two checks of the cluster's space, each of which asks all nodes.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(15);

pub(crate) struct Bucket {
    metadata: Link<Metadata>,
    blocks: Link<Blocks>,
    access: VolumeAccess,
    /// A random identifier for this process.
    holder: String,
    epoch: Cell<u64>,
    /// Held while the epoch is incremented.
    raising: Mutex<()>,
    /// When the space was last checked, and whether the cluster was full.
    space_check: Mutex<Option<(Instant, bool)>>,
    /// Most recently used first.
    cache: RefCell<VecDeque<Rc<contents::Opened>>>,
    uploads: Semaphore,
    uses_frames: Cell<bool>,
}

impl Bucket {
    /// Becomes the only writer. Also returns the last committed deployment.
    pub(crate) async fn acquire(bus: Bus, settings: &VolumeSettings) -> Result<(Self, u64), Error> {
        let metadata = Link::in_scope(bus.clone(), "metadata", scope::VOLUME);
        let access = open_current(&metadata, settings).await?;
        let bucket = Self {
            metadata,
            blocks: Link::in_scope(bus, "block-store", OBJECT_BLOCKS),
            access,
            holder: hex::encode(runtime::random::<12>()),
            epoch: Cell::new(0),
            raising: Mutex::new(()),
            space_check: Mutex::default(),
            cache: RefCell::default(),
            uploads: Semaphore::new(TRANSFERS_MAX),
            uses_frames: Cell::new(false),
        };
        let previous = retry(async |_| bucket.head(OWNER_KEY).await).await?;
        bucket
            .raise_epoch(previous.as_ref().map(|owner| owner.etag.as_str()))
            .await?;
        // Checked again, because an update's trial run may have committed just before this process
        // fenced it.
        let committed = open_current(&bucket.metadata, settings)
            .await?
            .header
            .deployment;
        Ok((bucket, committed))
    }

    pub(crate) fn id(&self) -> BucketId {
        self.access.bucket
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.epoch.get()
    }

    pub(crate) async fn call<R: Request>(&self, request: R) -> Result<R::Reply, MetadataError> {
        call(&self.metadata, request).await
    }

    async fn head(&self, key: &str) -> Result<Option<Object>, Failure> {
        match self
            .call(GetObject {
                bucket: self.id(),
                key: key.into(),
                version: None,
            })
            .await
        {
            Err(MetadataError::NoSuchKey) => Ok(None),
            found => Ok(Some(found?)),
        }
    }

    /// Increments the epoch, unless the owner is neither this process nor `previous`.
    async fn raise_epoch(&self, previous: Option<&str>) -> Result<(), Error> {
        let epoch = retry(async |_| {
            let etag = self.head(OWNER_KEY).await?.map(|owner| owner.etag);
            let (epoch, holder) = etag
                .as_deref()
                .and_then(|etag| etag.split_once('-'))
                .unwrap_or_default();
            let is_first = self.epoch() == 0 && etag.as_deref() == previous;
            if holder != self.holder && !is_first {
                return Err(Error::Fenced.into());
            }
            let epoch = epoch.parse::<u64>().unwrap_or(0).saturating_add(1);
            let owner = new_object(self.etag_in(epoch), 0, Content::Inline(Vec::new()));
            let precondition = etag.map_or(Precondition::Absent, Precondition::Etag);
            self.call(self.put_request(OWNER_KEY, owner, false, precondition))
                .await?;
            Ok(epoch)
        });
        self.epoch.set(epoch.await?);
        Ok(())
    }

    fn etag_in(&self, epoch: u64) -> String {
        format!("{epoch}-{}", self.holder)
    }

    fn put_request(
        &self,
        key: &str,
        object: NewObject,
        copied: bool,
        precondition: Precondition,
    ) -> PutObject {
        PutObject {
            bucket: self.id(),
            key: key.into(),
            object,
            precondition,
            copied,
            event: EventKind::Put,
        }
    }

    /// Attempts a write once. After a failure, that attempt can never take effect.
    async fn fenced<R: Request>(
        &self,
        request: impl FnOnce(Precondition) -> R,
    ) -> Result<(), Failure> {
        let epoch = self.epoch();
        let Err(error) = self
            .call(request(Precondition::Owner(self.etag_in(epoch))))
            .await
        else {
            return Ok(());
        };
        if matches!(
            error,
            MetadataError::Unavailable(_) | MetadataError::PreconditionFailed
        ) {
            let _guard = self.raising.lock().await;
            if self.epoch() == epoch {
                self.raise_epoch(None).await?;
            }
        }
        Err(error.into())
    }

    /// Like [`retry`], for a write that needs space for blocks.
    async fn retry_write<T>(
        &self,
        attempt: impl AsyncFn(bool) -> Result<T, Failure>,
    ) -> Result<T, Error> {
        retry_while(async || self.is_cluster_full().await, attempt).await
    }

    async fn is_cluster_full(&self) -> bool {
        let mut last = self.space_check.lock().await;
        let was_full = last.is_some_and(|(_, is_full)| is_full);
        if last.is_some_and(|(at, _)| at.elapsed() < SPACE_CHECK_INTERVAL) {
            return was_full;
        }
        let answer = timeout(SPACE_CHECK_INTERVAL, self.call(RequireSpace)).await;
        let is_full = answer == Ok(Err(MetadataError::Full));
        if is_full && !was_full {
            runtime::warn!("the cluster is full; writes wait until space is freed");
        }
        *last = Some((Instant::now(), is_full));
        is_full
    }

    /// Restores an object from a snapshot, without copying its blocks.
    pub(crate) async fn restore(&self, key: &str, object: &NewObject) -> Result<(), Error> {
        retry(async |_| {
            self.fenced(|owner| self.put_request(key, object.clone(), true, owner))
                .await
        })
        .await
    }

    /// The keys and ETags of a page of objects, and whether more follow.
    pub(crate) async fn page(
        &self,
        prefix: &str,
        after: Option<&str>,
    ) -> Result<(Vec<(String, String)>, bool), Error> {
        let list = || ListObjects {
            bucket: self.id(),
            prefix: prefix.into(),
            delimiter: String::new(),
            after: after.map(|key| After::Key(key.into())),
            limit: PAGE_MAX,
        };
        let (page, _) = retry(async |_| Ok(self.call(list()).await?)).await?;
        let entries = page
            .entries
            .to_vec()
            .map_err(|error| Error::Store(error.to_string()))?;
        let objects = entries.into_iter().filter_map(|entry| match entry {
            Entry::Object { key, etag, .. } => Some((key, etag)),
            Entry::Prefix(_) => None,
        });
        Ok((objects.collect(), page.next.is_some()))
    }
}

async fn call<R: Request>(
    metadata: &Link<Metadata>,
    request: R,
) -> Result<R::Reply, MetadataError> {
    let answer = metadata.call(&Call::from(request)).await;
    let (answer, _) = answer.map_err(|error| MetadataError::Unavailable(error.to_string()))?;
    answer.result.and_then(R::unpack)
}

/// Fails unless this node has the cluster's current definition of the application, or is running a
/// trial of the next one.
async fn open_current(
    metadata: &Link<Metadata>,
    settings: &VolumeSettings,
) -> Result<VolumeAccess, Error> {
    let access = retry(async |_| Ok(call(metadata, OpenVolume).await?)).await?;
    let (
        Header {
            serial, deployment, ..
        },
        spec,
    ) = (access.header, &settings.spec);
    let is_current = serial == spec.serial && deployment == spec.deployment;
    match is_current || (settings.is_trial && serial < spec.serial) {
        true => Ok(access),
        false => Err(Error::Outdated),
    }
}

fn new_object(etag: String, size: u64, content: Content) -> NewObject {
    NewObject {
        size,
        etag,
        headers: Vec::new(),
        checksum: None,
        attributes: Default::default(),
        encryption: None,
        content,
    }
}

#[cfg(test)]
mod tests;
