//! Copies the bytes of one version into blocks, keeping the old store's part boundaries.

use crate::copy::{CopyError, CopyResult};
use crate::listing::Version;
use crate::{BucketImport, Download, Failure, Node, Result, with_context};
use md5::{Digest, Md5};
use object_encryption::{Sealer, Secret};
use protocol::block::{BLOCK_BYTES_MAX, BlockRef};
use protocol::import::ImportStep;
use protocol::metadata::request::{AbortUpload, CreateUpload, ListParts, ListUploads, PutPart};
use protocol::metadata::{
    Attributes, BucketId, Content, DataKey, Encryption, INLINE_BYTES_MAX, KeySource, NewObject,
    PAGE_MAX, PARTS_MAX, Part, Salt, StoredVersion, Upload,
};
use std::collections::BTreeSet;
use std::ops::Range;

/// S3's size limit for a part, and for a single-part object.
const PART_BYTES_MAX: u64 = 5 << 30;
/// The part size to use when an object's original part sizes are unknown.
const PART_BYTES: u64 = 64 << 20;
/// The ID prefix of the multipart uploads that imports create.
const UPLOAD_PREFIX: &str = "import-";

/// The version that is being copied.
struct Transfer<'a> {
    to: &'a BucketImport<'a>,
    key: &'a str,
    version: &'a Version,
    size: u64,
    etag: &'a str,
    /// The data key, if the copy is encrypted.
    secret: Option<Secret>,
    /// Stored blocks that metadata does not reference yet.
    pinned: Vec<BlockRef>,
}

/// A downloaded range. Its full blocks are in [`Transfer::pinned`]; `rest` is the unstored tail.
struct Received {
    rest: Vec<u8>,
    md5: String,
}

impl BucketImport<'_> {
    /// Adds the object to `stored`, and commits it. `false` if a client's change takes precedence.
    pub(crate) async fn copy_object(
        &self,
        mut stored: StoredVersion,
        version: &Version,
        size: u64,
        etag: &str,
    ) -> CopyResult<bool> {
        let key = stored.key.clone();
        let description = (self.source.describe(&key, version).await).map_err(CopyError::Key)?;
        let is_encrypted = self.encrypts || description.is_encrypted;
        let secret = is_encrypted.then(runtime::random).map(Secret);
        let salt = Salt(runtime::random());
        let encryption = secret.as_ref().map(|secret| Encryption {
            salt,
            source: KeySource::Managed(DataKey(secret.0)),
        });
        let mut transfer = Transfer {
            to: self,
            key: &key,
            version,
            size,
            etag,
            secret,
            pinned: Vec::new(),
        };
        let commit = async {
            let content = match transfer.part_sizes().await.map_err(CopyError::Key)? {
                Some(sizes) => transfer.parts(sizes, encryption.clone()).await?,
                None => transfer.whole(salt, !description.is_encrypted).await?,
            };
            let upload = match &content {
                Content::Parts { upload, .. } => Some(upload.clone()),
                _ => None,
            };
            stored.object = Some(NewObject {
                size,
                etag: etag.into(),
                headers: description.headers,
                checksum: description.checksum,
                attributes: description.attributes,
                encryption,
                content,
            });
            let is_copied = self.step(ImportStep::Put(stored)).await?;
            if let Some(upload) = upload.filter(|_| !is_copied) {
                abort(self.node, self.bucket.id, key.clone(), upload).await?;
            }
            Ok(is_copied)
        };
        let result = commit.await;
        self.node.unpin(&transfer.pinned).await?;
        result
    }
}

impl Transfer<'_> {
    /// The sizes of the object's parts. `None` for a single-part object.
    async fn part_sizes(&self) -> Result<Option<Vec<u64>>> {
        let count = self
            .etag
            .rsplit_once('-')
            .and_then(|(_, count)| count.parse::<u16>().ok());
        let mut sizes = Vec::new();
        for number in 1..=count.unwrap_or(0).min(PARTS_MAX) {
            match self
                .to
                .source
                .part_size(self.key, self.version, number)
                .await?
            {
                Some(size) if size <= PART_BYTES_MAX => sizes.push(size),
                _ => break,
            }
        }
        if !sizes.is_empty() && sizes.iter().sum::<u64>() == self.size {
            return Ok(Some(sizes));
        }
        let part = PART_BYTES.max(self.size.div_ceil(PARTS_MAX.into()));
        let sizes = (0..self.size.div_ceil(part)).map(|index| part.min(self.size - index * part));
        Ok((self.size > PART_BYTES_MAX).then(|| sizes.collect()))
    }

    /// Copies a single-part object. `is_plain` means that it is unencrypted in the old store, so a
    /// single-part ETag is its MD5.
    async fn whole(&mut self, salt: Salt, is_plain: bool) -> CopyResult<Content> {
        let mut download = self.download(0..self.size);
        let Received { rest, md5 } = self.receive(&mut download, self.size, salt).await?;
        let is_md5 = is_plain && self.etag.len() == md5.len() && hex::decode(self.etag).is_ok();
        if is_md5 && !md5.eq_ignore_ascii_case(self.etag) {
            return Err(CopyError::Key(Failure(
                "its content does not match its ETag".into(),
            )));
        }
        if self.pinned.is_empty() && rest.len() <= INLINE_BYTES_MAX {
            return Ok(Content::Inline(rest));
        }
        self.store(rest).await?;
        Ok(Content::Blocks(self.pinned.clone()))
    }

    /// Copies the parts into a multipart upload. The upload is kept after an error, so that the
    /// next attempt can resume it.
    async fn parts(
        &mut self,
        sizes: Vec<u64>,
        encryption: Option<Encryption>,
    ) -> CopyResult<Content> {
        let parts = Vec::from_iter((1..=PARTS_MAX).zip(sizes));
        let (upload, present) = self.open_upload(&parts, encryption).await?;
        let (mut offset, mut running) = (0, None);
        for &(number, size) in &parts {
            let start = offset;
            offset += size;
            if present.contains(&number) {
                running = None;
                continue;
            }
            let download = running.get_or_insert_with(|| self.download(start..self.size));
            let salt = Salt(runtime::random());
            let Received { rest, md5 } = self.receive(download, size, salt).await?;
            self.store(rest).await?;
            let put = PutPart {
                bucket: self.to.bucket.id,
                key: self.key.into(),
                upload: upload.clone(),
                number,
                part: Part {
                    size,
                    etag: md5,
                    checksum: None,
                    modified_ms: 0,
                    salt: self.secret.as_ref().map(|_| salt),
                    blocks: self.pinned.clone(),
                },
                copied: false,
            };
            self.to.node.try_get(put).await??;
            self.to
                .node
                .unpin(&std::mem::take(&mut self.pinned))
                .await?;
        }
        Ok(Content::Parts { upload, parts })
    }

    /// Finds or creates an upload for these parts. Returns its ID and the numbers of the parts that
    /// it already has.
    async fn open_upload(
        &self,
        parts: &[(u16, u64)],
        encryption: Option<Encryption>,
    ) -> CopyResult<(String, BTreeSet<u16>)> {
        let (node, bucket) = (self.to.node, self.to.bucket.id);
        let identity = format!(
            "{:?}",
            (self.etag, self.version.order, parts, encryption.is_some())
        );
        let stem = format!(
            "{UPLOAD_PREFIX}{:.16}",
            blake3::hash(identity.as_bytes()).to_hex().as_str()
        );
        let list = ListUploads {
            bucket,
            prefix: self.key.into(),
            after: None,
            limit: PAGE_MAX,
        };
        let mut uploads = node.get(list).await?.uploads.into_iter();
        match uploads.find(|one| one.key == self.key && one.upload.starts_with(&stem)) {
            Some(Upload { upload, .. }) if encryption.is_none() => {
                let present = self.present_parts(&upload).await?;
                return Ok((upload, present));
            }
            // An encrypted upload cannot be resumed, because its data key is unknown.
            Some(Upload { upload, key, .. }) => abort(node, bucket, key, upload).await?,
            None => {}
        }
        // Ids are never reused: after an upload ends, its parts are deleted later by upload ID.
        let id = format!("{stem}{}", hex::encode(runtime::random::<8>()));
        let upload = Upload {
            upload: id.clone(),
            key: self.key.into(),
            headers: Vec::new(),
            checksum: None,
            attributes: Attributes::default(),
            encryption,
            initiated_ms: 0,
        };
        node.try_get(CreateUpload { bucket, upload }).await??;
        Ok((id, BTreeSet::new()))
    }

    async fn present_parts(&self, upload: &str) -> CopyResult<BTreeSet<u16>> {
        let mut present = BTreeSet::new();
        loop {
            let list = ListParts {
                bucket: self.to.bucket.id,
                key: self.key.into(),
                upload: upload.into(),
                after: present.last().copied().unwrap_or(0),
                limit: PAGE_MAX,
            };
            let page = self.to.node.try_get(list).await??;
            present.extend(page.parts.iter().map(|(number, _)| *number));
            if !page.more {
                return Ok(present);
            }
        }
    }

    fn download(&self, range: Range<u64>) -> Download {
        let name = self.version.name.as_deref();
        Download::new(&self.to.source, self.key, name, self.etag, range)
    }

    /// Reads `size` bytes, encrypts them if required, and stores all full blocks.
    async fn receive(
        &mut self,
        download: &mut Download,
        size: u64,
        salt: Salt,
    ) -> CopyResult<Received> {
        let sealer = self
            .secret
            .as_ref()
            .map(|secret| Sealer::new(secret, &salt.0, size));
        let mut sealer = sealer.transpose().map_err(with_context(self.key))?;
        let (mut rest, mut md5, mut left) = (Vec::new(), Md5::new(), size);
        while left > 0 {
            let bytes = download.read(left).await.map_err(CopyError::Key)?;
            left -= bytes.len() as u64;
            self.to.progress.received(bytes.len()).await;
            md5.update(&bytes);
            let mut data = &*bytes;
            while let Some(sealer) = &mut sealer
                && let Some(chunk) = sealer.update(&mut data).map_err(with_context(self.key))?
            {
                rest.extend(chunk);
            }
            rest.extend_from_slice(data);
            if let Some(sealer) = sealer.take_if(|_| left == 0) {
                rest.extend(
                    sealer
                        .finish()
                        .map_err(with_context(self.key))?
                        .unwrap_or_default(),
                );
            }
            while rest.len() >= BLOCK_BYTES_MAX as usize {
                let tail = rest.split_off(BLOCK_BYTES_MAX as usize);
                self.store(std::mem::replace(&mut rest, tail)).await?;
            }
        }
        let md5 = hex::encode(md5.finalize());
        Ok(Received { rest, md5 })
    }

    async fn store(&mut self, block: Vec<u8>) -> Result<()> {
        if !block.is_empty() {
            let stored = self.to.node.write_block(self.to.bucket.hash_key, block);
            self.pinned.push(stored.await?);
        }
        Ok(())
    }
}

/// Aborts the uploads left behind by interrupted copies.
pub(crate) async fn abort_uploads(node: &Node, bucket: BucketId) -> Result<()> {
    let (mut after, mut own) = (None, Vec::new());
    loop {
        let list = ListUploads {
            bucket,
            prefix: String::new(),
            after,
            limit: PAGE_MAX,
        };
        let page = node.get(list).await?;
        after = page
            .uploads
            .last()
            .map(|last| (last.key.clone(), last.upload.clone()));
        own.extend(
            page.uploads
                .into_iter()
                .filter(|one| one.upload.starts_with(UPLOAD_PREFIX)),
        );
        if !page.more {
            break;
        }
    }
    for Upload { key, upload, .. } in own {
        abort(node, bucket, key, upload).await?;
    }
    Ok(())
}

async fn abort(node: &Node, bucket: BucketId, key: String, upload: String) -> Result<()> {
    // Another process may have ended the upload.
    let _ = node
        .try_get(AbortUpload {
            bucket,
            key,
            upload,
        })
        .await?;
    Ok(())
}
