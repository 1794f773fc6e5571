//! The single writer's access to the volume's bucket: objects are compressed, encrypted and fenced.
//!
//! The ETag of the object [`OWNER_KEY`] is `EPOCH-HOLDER`, and metadata applies a write only if the
//! write specifies that ETag. A new writer increments the epoch before it reads anything. A writer
//! also increments it when the outcome of one of its own writes is unknown: otherwise that write
//! could take effect after a later one.

use crate::disk::Objects;
use crate::retry::{Failure, retry};
use crate::{Error, blocks};
use object_encryption::{SALT_BYTES, Secret, open_secret, seal_secret};
use protocol::applications::VolumeSettings;
use protocol::block::{Blocks, scope::OBJECT_BLOCKS};
use protocol::metadata::request::{DeleteObject, GetObject, ListObjects, OpenVolume, PutObject};
use protocol::metadata::{
    After, BucketId, Call, Content, Entry, EventKind, INLINE_BYTES_MAX, Metadata, MetadataError,
    NewObject, Object, PAGE_MAX, Precondition, Request, scope,
};
use protocol::volumes::{Header, OWNER_KEY, VolumeAccess};
use runtime::{Bus, Link};
use std::cell::Cell;
use tokio::sync::Mutex;

/// The fastest regular level of zstd.
const COMPRESSION_LEVEL: i32 = 1;

/// Larger than any record.
const PLAIN_BYTES_MAX: usize = 32 << 20;

pub(crate) struct Bucket {
    metadata: Link<Metadata>,
    blocks: Link<Blocks>,
    access: VolumeAccess,
    /// A random identifier for this process.
    holder: String,
    epoch: Cell<u64>,
    /// Held while the epoch is incremented.
    raising: Mutex<()>,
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

    /// Builds the stored form: a salt, followed by the length and the compressed bytes, both
    /// encrypted. The object's key is authenticated as associated data.
    fn seal(&self, key: &str, salt: [u8; SALT_BYTES], plain: &[u8]) -> Option<Vec<u8>> {
        let compressed = zstd::bulk::compress(plain, COMPRESSION_LEVEL).ok()?;
        let framed = [&(plain.len() as u32).to_le_bytes(), &compressed[..]].concat();
        let sealed =
            seal_secret(&Secret(self.access.key.0), &salt, key.as_bytes(), &framed).ok()?;
        Some([&salt, &sealed[..]].concat())
    }

    fn unseal(&self, key: &str, stored: &[u8]) -> Option<Vec<u8>> {
        let (salt, sealed) = stored.split_first_chunk()?;
        let framed = open_secret(&Secret(self.access.key.0), salt, key.as_bytes(), sealed).ok()?;
        let (length, compressed) = framed.split_first_chunk()?;
        zstd::bulk::decompress(
            compressed,
            PLAIN_BYTES_MAX.min(u32::from_le_bytes(*length) as usize),
        )
        .ok()
    }
}

impl Objects for Bucket {
    async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, Error> {
        retry(async |has_failed| {
            let stored = match self.head(key).await?.map(|object| object.content) {
                None => return Ok(None),
                Some(Content::Inline(bytes)) => bytes,
                Some(Content::Blocks(list)) => {
                    blocks::read(&self.blocks.client().await?, &list, has_failed).await?
                }
                Some(Content::Parts { .. } | Content::Remote(_)) => Vec::new(),
            };
            match self.unseal(key, &stored) {
                None if has_failed => Err(Error::Damaged(key.into()).into()),
                None => Err(Failure::Temporary(format!("cannot decrypt {key}"))),
                plain => Ok(plain),
            }
        })
        .await
    }

    async fn put(&self, key: &str, plain: &[u8]) -> Result<(), Error> {
        let salt = runtime::random();
        let stored = self
            .seal(key, salt, plain)
            .ok_or_else(|| Error::Store(format!("cannot encrypt {key}")))?;
        retry(async |_| {
            let pinned = match stored.len() > INLINE_BYTES_MAX {
                true => Some(
                    blocks::write(self.blocks.client().await?, self.access.hash_key, &stored)
                        .await?,
                ),
                false => None,
            };
            let content = match &pinned {
                Some(pinned) => Content::Blocks(pinned.blocks.clone()),
                None => Content::Inline(stored.clone()),
            };
            // The random salt identifies this content. `-1` tells S3 clients that it is not an MD5.
            let etag = format!("{}-1", hex::encode(salt.split_at(16).0));
            let object = new_object(etag, stored.len() as u64, content);
            self.fenced(|owner| self.put_request(key, object, false, owner))
                .await
        })
        .await
    }

    async fn delete(&self, key: &str) -> Result<(), Error> {
        let request = |precondition| DeleteObject {
            bucket: self.id(),
            key: key.into(),
            version: None,
            precondition,
            bypass: false,
        };
        retry(async |_| self.fenced(request).await).await
    }

    async fn list(&self, prefix: &str) -> Result<Vec<String>, Error> {
        let mut keys: Vec<String> = Vec::new();
        loop {
            let (page, has_more) = self.page(prefix, keys.last().map(String::as_str)).await?;
            keys.extend(page.into_iter().map(|(key, _)| key));
            if !has_more {
                return Ok(keys);
            }
        }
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
