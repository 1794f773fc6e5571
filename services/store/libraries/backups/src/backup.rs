//! `trousseau backup`: copies what is new since the last backup.

use crate::node::{Node, unexpected};
use crate::records::{Backup, BucketCopy, KeyCopy, Record};
use crate::repository::{Id, Repository, encode, random};
use crate::{Failure, Result};
use protocol::block::{BlockRef, HashKey};
use protocol::metadata::{
    AccessKey, Bucket, Change, Content, Operation, PAGE_MAX, Part, Reply, Snapshot, VaultEntry,
};
use protocol::settings::SettingKind;
use s3_wire::dates;
use std::collections::HashSet;
use std::time::{Duration, Instant};

/// How long the snapshots stay that an interrupted backup leaves behind.
const SNAPSHOTS_FOR_MS: u64 = 7 * 24 * 60 * 60 * 1_000;
/// A chunk of records ends behind a key if it has at least this number of bytes and the hash of the
/// key says so, or if it has [`CHUNK_BYTES_MAX`]. So an added object changes one chunk only.
const CHUNK_BYTES_MIN: usize = 32 * 1024;
const CHUNK_BYTES_MAX: usize = 1024 * 1024;
/// Of so many keys, the hash of one ends a chunk.
const KEYS_PER_END: u8 = 64;
/// The time between two lines of progress.
const TELL_EVERY: Duration = Duration::from_secs(10);

/// What a backup has done.
#[derive(Debug, Default)]
pub(crate) struct Done {
    /// The name of the backup.
    pub(crate) name: String,
    pub(crate) versions: u64,
    /// The size of all of them.
    pub(crate) bytes: u64,
    /// The bytes that were written, because they were new.
    pub(crate) written: u64,
}

/// Makes a backup of the buckets with these names, or of all.
pub(crate) async fn backup(
    node: &Node,
    repository: &mut Repository,
    only: &[String],
) -> Result<Done> {
    let mut buckets = node.buckets().await?;
    for name in only {
        if !buckets.iter().any(|bucket| bucket.name == *name) {
            return Err(Failure(format!("the node has no bucket {name}")));
        }
    }
    buckets.retain(|bucket| only.is_empty() || only.contains(&bucket.name));
    let mut taken = Vec::new();
    let copied = copy_all(node, repository, buckets, &mut taken).await;
    // Also after an error. A node that does not answer removes them at their end.
    for (bucket, snapshot) in taken {
        let (bucket, snapshot) = (bucket.id, snapshot.number);
        let _ = node.ask(Change::DropSnapshot { bucket, snapshot }).await;
    }
    let copied = copied?;
    repository.finish()?;
    let known = repository.storage.list("backups")?;
    let mut name = name_of(copied.at_ms);
    while known.iter().any(|one| *one == format!("backups/{name}")) {
        name.push('+');
    }
    repository.write_value(&format!("backups/{name}"), &(&copied, &copied.vault))?;
    if only.is_empty() {
        // The backup is complete even if the node does not learn of it.
        let _ = node.ask(Change::NoteBackup).await;
    }
    let sum = |count: fn(&BucketCopy) -> u64| copied.buckets.iter().map(count).sum();
    Ok(Done {
        name,
        versions: sum(|bucket| bucket.versions),
        bytes: sum(|bucket| bucket.bytes),
        written: repository.written,
    })
}

/// The name of a backup: `2027-01-15T18-30-00Z`.
fn name_of(at_ms: u64) -> String {
    let time = dates::iso8601(at_ms);
    let seconds = time.split('.').next().unwrap_or_default();
    format!("{}Z", seconds.replace(':', "-"))
}

async fn copy_all(
    node: &Node,
    repository: &mut Repository,
    buckets: Vec<Bucket>,
    taken: &mut Vec<(Bucket, Snapshot)>,
) -> Result<Backup> {
    let at_ms = runtime::unix_ms();
    let keys = keys(node).await?;
    let Reply::KmsKeys(kms_keys) = node.get(Operation::KmsKeys).await? else {
        return Err(unexpected());
    };
    let vault = vault(node).await?;
    // All snapshots at once, so that the buckets match each other.
    let suffix = hex::encode(random()?.first_chunk::<4>().copied().unwrap_or_default());
    for bucket in buckets {
        let take = Change::TakeSnapshot {
            bucket: bucket.id,
            name: format!("backup-{suffix}"),
            until_ms: Some(at_ms + SNAPSHOTS_FOR_MS),
        };
        match node.get(take).await? {
            Reply::Snapshot(snapshot) => taken.push((bucket, snapshot)),
            _ => return Err(unexpected()),
        }
    }
    let mut copies = Vec::new();
    let mut progress = Progress::default();
    for (bucket, snapshot) in taken.iter() {
        copies.push(copy_bucket(node, repository, bucket, snapshot, &mut progress).await?);
    }
    Ok(Backup {
        at_ms,
        keys,
        kms_keys,
        buckets: copies,
        vault,
    })
}

async fn keys(node: &Node) -> Result<Vec<KeyCopy>> {
    let mut copies: Vec<KeyCopy> = Vec::new();
    loop {
        let page = Operation::ListKeys {
            after: copies.last().map(|copy| copy.key.access_key.clone()),
            limit: PAGE_MAX,
        };
        let Reply::Keys { keys, more } = node.get(page).await? else {
            return Err(unexpected());
        };
        for (key, rights) in keys {
            copies.push(KeyCopy {
                policy: policy(node, &key).await?,
                key: with_secret(node, key).await?,
                rights,
            });
        }
        if !more {
            return Ok(copies);
        }
    }
}

/// All entries of the vault, with their secrets.
async fn vault(node: &Node) -> Result<Vec<VaultEntry>> {
    let (mut copies, mut after) = (Vec::new(), None);
    loop {
        let page = Operation::ListVault {
            prefix: String::new(),
            after,
            due_ms: None,
        };
        let Reply::VaultEntries { entries, next } = node.get(page).await? else {
            return Err(unexpected());
        };
        for VaultEntry { name, .. } in entries {
            match node.get(Operation::VaultEntry { name }).await? {
                Reply::VaultEntry(entry) => copies.extend(entry),
                _ => return Err(unexpected()),
            }
        }
        after = next;
        if after.is_none() {
            return Ok(copies);
        }
    }
}

async fn with_secret(node: &Node, key: AccessKey) -> Result<AccessKey> {
    let operation = Operation::Authorize {
        access_key: Some(key.access_key),
        bucket: None,
    };
    match node.get(operation).await? {
        Reply::Authorized { key: Some(key), .. } => Ok(key),
        _ => Err(unexpected()),
    }
}

async fn policy(node: &Node, key: &AccessKey) -> Result<Option<Vec<u8>>> {
    let access_key = key.access_key.clone();
    match node.get(Operation::GetKeyPolicy { access_key }).await? {
        Reply::Setting(policy) => Ok(policy),
        _ => Err(unexpected()),
    }
}

/// What was copied so far, for people who wait.
#[derive(Default)]
struct Progress {
    versions: u64,
    bytes: u64,
    told: Option<Instant>,
}

impl Progress {
    fn tell(&mut self, bucket: &str) {
        let told = self.told.get_or_insert_with(Instant::now);
        if told.elapsed() > TELL_EVERY {
            *told = Instant::now();
            let mib = self.bytes >> 20;
            eprintln!(
                "{} versions, {mib} MiB so far; bucket {bucket}",
                self.versions
            );
        }
    }
}

async fn copy_bucket(
    node: &Node,
    repository: &mut Repository,
    bucket: &Bucket,
    snapshot: &Snapshot,
    progress: &mut Progress,
) -> Result<BucketCopy> {
    let mut copy = settings(node, bucket).await?;
    let mut chunk: Vec<Record> = Vec::new();
    let (mut chunk_bytes, mut after) = (0, None);
    loop {
        let (versions, next) = node.versions(bucket.id, snapshot.number, after).await?;
        for version in versions {
            let object = version.object.as_ref();
            let mut blocks = Vec::new();
            match object.map(|object| &object.content) {
                Some(Content::Blocks(list)) => blocks.clone_from(list),
                Some(Content::Parts {
                    upload,
                    parts: sizes,
                }) => {
                    for parts in parts(node, bucket, snapshot, upload, sizes).await? {
                        blocks.extend(parts.iter().flat_map(|(_, part)| part.blocks.clone()));
                        let record = Record::Parts(parts);
                        chunk_bytes += encode(&record)?.len();
                        chunk.push(record);
                    }
                }
                Some(Content::Inline(_)) | None => {}
            }
            copy_blocks(node, repository, &bucket.hash_key, &blocks).await?;
            copy.versions += 1;
            copy.bytes += object.map_or(0, |object| object.size);
            progress.versions += 1;
            progress.bytes += object.map_or(0, |object| object.size);
            progress.tell(&bucket.name);
            let ends = blake3::hash(version.key.as_bytes()).as_bytes().first()
                < Some(&(u8::MAX / KEYS_PER_END));
            let record = Record::Version(version);
            chunk_bytes += encode(&record)?.len();
            chunk.push(record);
            if chunk_bytes > CHUNK_BYTES_MAX || ends && chunk_bytes > CHUNK_BYTES_MIN {
                copy.chunks.push(add_chunk(repository, &chunk)?);
                chunk.clear();
                chunk_bytes = 0;
            }
        }
        after = next;
        if after.is_none() {
            break;
        }
    }
    if !chunk.is_empty() {
        copy.chunks.push(add_chunk(repository, &chunk)?);
    }
    Ok(copy)
}

fn add_chunk(repository: &mut Repository, chunk: &[Record]) -> Result<Id> {
    let bytes = encode(&chunk)?;
    let id = repository.id_of(&bytes);
    if !repository.has(&id) {
        repository.add(id, &bytes)?;
    }
    Ok(id)
}

/// The parts of an object, page by page.
async fn parts(
    node: &Node,
    bucket: &Bucket,
    snapshot: &Snapshot,
    upload: &str,
    sizes: &[(u16, u64)],
) -> Result<Vec<Vec<(u16, Part)>>> {
    let mut pages: Vec<Vec<(u16, Part)>> = Vec::new();
    let mut numbers: Vec<u16> = sizes.iter().map(|(number, _)| *number).collect();
    while !numbers.is_empty() {
        let page = Operation::SnapshotParts {
            bucket: bucket.id,
            snapshot: snapshot.number,
            upload: upload.into(),
            numbers: numbers.clone(),
        };
        let parts = match node.get(page).await? {
            Reply::StoredParts { parts } if !parts.is_empty() => parts,
            _ => return Err(unexpected()),
        };
        numbers.drain(..parts.len().min(numbers.len()));
        pages.push(parts);
    }
    Ok(pages)
}

async fn copy_blocks(
    node: &Node,
    repository: &mut Repository,
    key: &HashKey,
    blocks: &[BlockRef],
) -> Result<()> {
    for block in blocks {
        if !repository.has(&block.id.0) {
            let bytes = node.read_block(key, block).await?;
            repository.add(block.id.0, &bytes)?;
        }
    }
    Ok(())
}

async fn settings(node: &Node, bucket: &Bucket) -> Result<BucketCopy> {
    let id = bucket.id;
    let Reply::Versioning { versioning, lock } =
        node.get(Operation::GetVersioning { bucket: id }).await?
    else {
        return Err(unexpected());
    };
    let Reply::Usage(usage) = node.get(Operation::GetUsage { bucket: id }).await? else {
        return Err(unexpected());
    };
    let Reply::Notification(notification) =
        node.get(Operation::GetNotification { bucket: id }).await?
    else {
        return Err(unexpected());
    };
    let mut settings = Vec::new();
    for kind in SettingKind::ALL {
        let setting = Operation::GetBucketSetting {
            bucket: id,
            kind: *kind,
        };
        match node.get(setting).await? {
            Reply::Setting(Some(document)) => settings.push((kind.number(), document)),
            Reply::Setting(None) => {}
            _ => return Err(unexpected()),
        }
    }
    Ok(BucketCopy {
        bucket: bucket.clone(),
        versioning,
        lock,
        quota: usage.quota,
        notification,
        settings,
        versions: 0,
        bytes: 0,
        chunks: Vec::new(),
    })
}

/// The pieces that a backup needs.
pub(crate) fn pieces(repository: &mut Repository, backup: &Backup) -> Result<HashSet<Id>> {
    let mut needed = HashSet::new();
    for chunk in backup.buckets.iter().flat_map(|bucket| &bucket.chunks) {
        if !needed.insert(*chunk) {
            continue;
        }
        for record in records(repository, chunk)? {
            let blocks = match record {
                Record::Parts(parts) => {
                    let parts = parts.into_iter();
                    parts.flat_map(|(_, part)| part.blocks).collect()
                }
                Record::Version(version) => match version.object.map(|object| object.content) {
                    Some(Content::Blocks(blocks)) => blocks,
                    _ => Vec::new(),
                },
            };
            needed.extend(blocks.iter().map(|block| block.id.0));
        }
    }
    Ok(needed)
}

/// The records of a chunk.
pub(crate) fn records(repository: &mut Repository, chunk: &Id) -> Result<Vec<Record>> {
    crate::repository::decode(&repository.get(chunk)?)
}
