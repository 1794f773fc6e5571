//! Lists, writes and deletes the objects of applications, which S3 does not allow for volumes.

use crate::Result;
use crate::node::{Node, concurrently};
use futures_util::{StreamExt, TryStreamExt, stream};
use protocol::block::BLOCK_BYTES_MAX;
use protocol::metadata::request::{Authorize, DeleteObject, GetObject, ListVersions, PutObject};
use protocol::metadata::{
    AfterVersion, Bucket, BucketId, Content, EventKind, NewObject, PAGE_MAX, Precondition,
    VersionEntry, reply,
};
use std::collections::BTreeMap;

/// The number of concurrent deletions.
const DELETIONS_MAX: usize = 16;

/// The ETags of objects, by key.
pub(crate) type Etags = BTreeMap<String, String>;

impl Node {
    /// The bucket with this name.
    pub async fn bucket(&self, name: &str) -> Result<Option<Bucket>> {
        let lookup = Authorize {
            access_key: None,
            bucket: Some(name.into()),
        };
        Ok(self.get(lookup).await?.bucket)
    }

    async fn page(
        &self,
        bucket: BucketId,
        prefix: &str,
        after: Option<AfterVersion>,
    ) -> Result<reply::Versions> {
        let list = ListVersions {
            bucket,
            prefix: prefix.into(),
            delimiter: String::new(),
            after,
            limit: PAGE_MAX,
        };
        Ok(self.get(list).await?.0)
    }

    /// Whether any key has this prefix.
    pub async fn has_objects(&self, bucket: BucketId, prefix: &str) -> Result<bool> {
        Ok(!self.page(bucket, prefix, None).await?.entries.is_empty())
    }

    /// Whether these objects from [`Node::put_bytes`] exist, and each of their blocks is on a
    /// reachable node. Reads no contents, so damage counts only once the store has detected it.
    pub async fn are_available(&self, bucket: BucketId, keys: Vec<String>) -> Result<bool> {
        let lookups = keys.into_iter().map(|key| {
            self.try_get(GetObject {
                bucket,
                key,
                version: None,
            })
        });
        let mut all = Vec::new();
        for found in concurrently(lookups).await? {
            match found.map(|object| object.content) {
                Ok(Content::Blocks(blocks)) => all.extend(blocks),
                _ => return Ok(false),
            }
        }
        Ok(self.missing_blocks(&all).await?.is_empty())
    }

    /// The current objects with this prefix.
    pub(crate) async fn etags(&self, bucket: BucketId, prefix: &str) -> Result<Etags> {
        let (mut all, mut after) = (Etags::new(), None);
        loop {
            let page = self.page(bucket, prefix, after).await?;
            for entry in page.entries {
                if let VersionEntry::Object {
                    key,
                    etag,
                    latest: true,
                    ..
                } = entry
                {
                    all.insert(key, etag);
                }
            }
            after = page.next;
            if after.is_none() {
                return Ok(all);
            }
        }
    }

    /// Deletes all versions of the keys with this prefix for which `selects` returns true.
    pub async fn delete_objects(
        &self,
        bucket: BucketId,
        prefix: &str,
        selects: impl Fn(&str) -> bool,
    ) -> Result<()> {
        let (mut selected, mut after) = (Vec::new(), None);
        loop {
            let page = self.page(bucket, prefix, after).await?;
            for entry in page.entries {
                if let VersionEntry::Object { key, version, .. }
                | VersionEntry::Marker { key, version, .. } = entry
                    && selects(&key)
                {
                    selected.push((key, version));
                }
            }
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        let deletions = stream::iter(selected).map(async |(key, version)| {
            let delete = DeleteObject {
                bucket,
                key,
                version: Some(version),
                precondition: Precondition::None,
                bypass: false,
            };
            self.get(delete).await.map(drop)
        });
        deletions
            .buffer_unordered(DELETIONS_MAX)
            .try_collect()
            .await
    }

    /// Writes an object that is not empty.
    pub async fn put_bytes(&self, bucket: &Bucket, key: String, bytes: &[u8]) -> Result<()> {
        let mut blocks = Vec::new();
        for block in bytes.chunks(BLOCK_BYTES_MAX as usize) {
            blocks.push(self.write_block(bucket.hash_key, block.into()).await?);
        }
        let object = NewObject {
            size: bytes.len() as u64,
            // `-1` tells S3 clients that it is not an MD5.
            etag: format!("{:.32}-1", blake3::hash(bytes).to_hex().as_str()),
            headers: Vec::new(),
            checksum: None,
            attributes: Default::default(),
            encryption: None,
            content: Content::Blocks(blocks.clone()),
        };
        self.put_object(bucket.id, key, object).await?;
        self.unpin(&blocks).await
    }

    /// Writes an object whose blocks are pinned.
    pub(crate) async fn put_object(
        &self,
        bucket: BucketId,
        key: String,
        object: NewObject,
    ) -> Result<()> {
        let put = PutObject {
            bucket,
            key,
            object,
            precondition: Precondition::None,
            copied: false,
            event: EventKind::Put,
        };
        self.get(put).await.map(drop)
    }
}
