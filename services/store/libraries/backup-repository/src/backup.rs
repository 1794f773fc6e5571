//! `trousseau backup`: creates an incremental backup.

use crate::files::encode;
use crate::node::{Node, OWN_ENTRIES, unexpected};
use crate::records::{Backup, BucketCopy, KeyCopy, Loss, Record, Scope};
use crate::repository::Repository;
use crate::secret::Id;
use crate::sites::Deploys;
use crate::snapshots::Snapshots;
use crate::volumes::committed_snapshot;
use crate::{Failure, Result};
use protocol::block::{BlockRef, HashKey};
use protocol::bucket_settings::SettingKind;
use protocol::metadata::request::{
    Authorize, GetBucketSetting, GetKeyPolicy, GetNotification, GetUsage, GetVersioning, KmsKeys,
    ListVault, NoteBackup, SnapshotParts,
};
use protocol::metadata::{
    AccessKey, Bucket, Content, Part, RESERVED_NAMES_PREFIX, Snapshot, VaultEntry, reply,
};
use protocol::text::count;
use s3_wire::dates;
use std::time::{Duration, Instant};

/// Chunk boundaries are content-defined, so adding an object changes only one chunk. Above this
/// size, a chunk ends at a key selected by its hash; above [`CHUNK_BYTES_MAX`], at any key.
const CHUNK_BYTES_MIN: usize = 32 * 1024;
const CHUNK_BYTES_MAX: usize = 1024 * 1024;
/// On average, one in this many keys ends a chunk, chosen by its hash.
const KEYS_PER_BOUNDARY: u8 = 64;

/// The result of a backup.
pub(crate) struct BackupResult {
    pub(crate) name: String,
    pub(crate) backup: Backup,
    /// The versions whose data the node could not read.
    pub(crate) unsaved: Vec<Loss>,
}

/// Backs up the `chosen` buckets, or all buckets if the list is empty.
pub(crate) async fn backup(
    node: &Node,
    repository: &mut Repository,
    snapshots: &Snapshots,
    chosen: &[String],
    progress_interval: Duration,
) -> Result<BackupResult> {
    let buckets = node.buckets().await?;
    for name in chosen {
        if !buckets.iter().any(|bucket| bucket.name == *name) {
            return Err(Failure(format!("bucket {name} does not exist")));
        }
    }
    snapshots.drop_abandoned(node, &buckets).await?;
    let programs = Vec::from_iter(
        chosen
            .iter()
            .map(|name| protocol::functions::bucket_for(name)),
    );
    let (buckets, omitted): (Vec<_>, Vec<_>) = buckets.into_iter().partition(|bucket| {
        chosen.is_empty()
            || chosen.contains(&bucket.name)
            || bucket.owner.is_empty() && programs.contains(&bucket.name)
    });
    let origin = node.create_origin().await?;
    let mut progress = Progress {
        interval: progress_interval,
        ..Progress::default()
    };
    let copied = copy_all(node, repository, snapshots, buckets, &mut progress).await;
    snapshots.drop_all(node).await;
    let (mut backup, unsaved) = (copied?, progress.unsaved);
    backup.scope = Some(Scope {
        origin,
        chosen: chosen.into(),
        omitted: omitted.into_iter().map(|bucket| bucket.name).collect(),
        unsaved: unsaved.len() as u64,
    });
    let mut name = backup_name(backup.at_ms);
    if let Some(last) = repository
        .backups()
        .iter()
        .rfind(|known| known.starts_with(&name))
    {
        name = format!("{last}+");
    }
    repository.commit(&name, &backup.record())?;
    if chosen.is_empty() && unsaved.is_empty() {
        // The backup is complete even if this notification fails.
        let _ = node.try_get(NoteBackup).await;
    }
    Ok(BackupResult {
        name,
        backup,
        unsaved,
    })
}

/// The name of a backup: `2027-01-15T18-30-00Z`.
fn backup_name(at_ms: u64) -> String {
    let time = dates::iso8601(at_ms);
    let seconds = time.split('.').next().unwrap_or_default();
    format!("{}Z", seconds.replace(':', "-"))
}

async fn copy_all(
    node: &Node,
    repository: &mut Repository,
    snapshots: &Snapshots,
    buckets: Vec<Bucket>,
    progress: &mut Progress,
) -> Result<Backup> {
    let at_ms = runtime::unix_ms();
    let keys = keys(node).await?;
    let kms_keys = node.get(KmsKeys).await?;
    let mut vault = vault(node, "").await?;
    let users = crate::users::copy(node, &buckets, &mut vault).await?;
    // Take all snapshots up front, so that the buckets are consistent with each other.
    let mut taken = Vec::new();
    for bucket in buckets {
        let snapshot = match protocol::volumes::application_of(&bucket.name) {
            Some(name) => committed_snapshot(node, snapshots, bucket.id, name, &mut vault).await?,
            None => snapshots.take(node, bucket.id).await?,
        };
        taken.extend(snapshot.map(|snapshot| (bucket, snapshot)));
    }
    // Snapshots contain no settings, so read those before the copying, which can take hours.
    let mut copies = Vec::new();
    for (bucket, _) in &taken {
        copies.push(settings(node, bucket).await?);
    }
    for (copy, (_, snapshot)) in copies.iter_mut().zip(&taken) {
        copy_objects(node, repository, copy, snapshot, progress).await?;
    }
    Ok(Backup {
        at_ms,
        keys,
        kms_keys,
        buckets: copies,
        vault,
        scope: None,
        users,
    })
}

async fn keys(node: &Node) -> Result<Vec<KeyCopy>> {
    let mut copies = Vec::new();
    for (key, rights) in node.keys().await? {
        copies.push(KeyCopy {
            policy: policy(node, &key).await?,
            key: with_secret(node, key).await?,
            rights,
        });
    }
    Ok(copies)
}

/// Fetches the vault entries with this prefix, including their secrets.
pub(crate) async fn vault(node: &Node, prefix: &str) -> Result<Vec<VaultEntry>> {
    let (mut copies, mut after) = (Vec::new(), None);
    loop {
        let page = ListVault {
            prefix: prefix.into(),
            after,
            due_ms: None,
        };
        let reply::VaultEntries { entries, next } = node.get(page).await?;
        for VaultEntry { name, .. } in entries {
            let skipped = [
                OWN_ENTRIES,
                crate::restore::staging::ENTRY_PREFIX,
                RESERVED_NAMES_PREFIX,
                protocol::import::VAULT_PREFIX,
            ];
            if !skipped.iter().any(|prefix| name.starts_with(prefix)) {
                copies.extend(node.vault_entry(&name).await?);
            }
        }
        after = next;
        if after.is_none() {
            return Ok(copies);
        }
    }
}

async fn with_secret(node: &Node, key: AccessKey) -> Result<AccessKey> {
    let operation = Authorize {
        access_key: Some(key.access_key),
        bucket: None,
    };
    node.get(operation).await?.key.ok_or_else(unexpected)
}

async fn policy(node: &Node, key: &AccessKey) -> Result<Option<Vec<u8>>> {
    let access_key = key.access_key.clone();
    node.get(GetKeyPolicy { access_key }).await
}

/// Progress counters for a running backup.
#[derive(Default)]
struct Progress {
    versions: u64,
    bytes: u64,
    unsaved: Vec<Loss>,
    /// The time between two messages.
    interval: Duration,
    printed_at: Option<Instant>,
}

impl Progress {
    fn print(&mut self, bucket: &str) {
        let printed_at = self.printed_at.get_or_insert_with(Instant::now);
        if printed_at.elapsed() > self.interval {
            *printed_at = Instant::now();
            let (versions, mib) = (count(self.versions, "object version"), self.bytes >> 20);
            eprintln!("{versions}, {mib} MiB so far; now in bucket {bucket}");
        }
    }
}

async fn copy_objects(
    node: &Node,
    repository: &mut Repository,
    copy: &mut BucketCopy,
    snapshot: &Snapshot,
    progress: &mut Progress,
) -> Result<()> {
    let (bucket, mut deploys) = (&copy.bucket, Deploys::of(copy));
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
                Some(Content::Inline(_) | Content::Remote(_)) | None => {}
            }
            if let Some(reason) = copy_blocks(node, repository, &bucket.hash_key, &blocks).await? {
                progress
                    .unsaved
                    .push(Loss::for_version(&bucket.name, &version, &reason));
            }
            deploys.note_saved(&version.key);
            copy.versions += 1;
            copy.bytes += object.map_or(0, |object| object.size);
            progress.versions += 1;
            progress.bytes += object.map_or(0, |object| object.size);
            progress.print(&bucket.name);
            let is_boundary = blake3::hash(version.key.as_bytes()).as_bytes().first()
                < Some(&(u8::MAX / KEYS_PER_BOUNDARY));
            let record = Record::Version(version);
            chunk_bytes += encode(&record)?.len();
            chunk.push(record);
            if chunk_bytes > CHUNK_BYTES_MAX || is_boundary && chunk_bytes > CHUNK_BYTES_MIN {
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
    deploys.remove_missing(copy);
    Ok(())
}

fn add_chunk(repository: &mut Repository, chunk: &[Record]) -> Result<Id> {
    let bytes = encode(&chunk)?;
    let id = repository.id_of(&bytes);
    // Store chunks twice: losing one would lose many objects and their names.
    repository.add_redundant(id, &bytes)?;
    Ok(id)
}

/// The parts of an object, page by page.
pub(crate) async fn parts(
    node: &Node,
    bucket: &Bucket,
    snapshot: &Snapshot,
    upload: &str,
    sizes: &[(u16, u64)],
) -> Result<Vec<Vec<(u16, Part)>>> {
    let mut pages: Vec<Vec<(u16, Part)>> = Vec::new();
    let mut numbers: Vec<u16> = sizes.iter().map(|(number, _)| *number).collect();
    while !numbers.is_empty() {
        let page = SnapshotParts {
            bucket: bucket.id,
            snapshot: snapshot.number,
            upload: upload.into(),
            numbers: numbers.clone(),
        };
        let parts = node.get(page).await?.parts;
        if parts.is_empty() {
            return Err(unexpected());
        }
        numbers.drain(..parts.len().min(numbers.len()));
        pages.push(parts);
    }
    Ok(pages)
}

/// Copies the blocks that the repository lacks. If a block is unreadable, returns the reason.
async fn copy_blocks(
    node: &Node,
    repository: &mut Repository,
    key: &HashKey,
    blocks: &[BlockRef],
) -> Result<Option<String>> {
    for block in blocks {
        if !repository.has(&block.id.0) {
            match node.read_block(key, block).await? {
                Ok(bytes) => repository.add(block.id.0, &bytes)?,
                Err(reason) => return Ok(Some(reason)),
            }
        }
    }
    Ok(None)
}

async fn settings(node: &Node, bucket: &Bucket) -> Result<BucketCopy> {
    let id = bucket.id;
    let reply::Versioning { versioning, lock } = node.get(GetVersioning { bucket: id }).await?;
    let usage = node.get(GetUsage { bucket: id }).await?;
    let notification = node.get(GetNotification { bucket: id }).await?;
    let mut settings = Vec::new();
    // Reads only the settings that exist: a leader of an earlier release may not support every
    // kind.
    let lookup = Authorize {
        access_key: None,
        bucket: Some(bucket.name.clone()),
    };
    let kinds = node.get(lookup).await?.documents.kinds;
    // A restored bucket has no origin records for its keys, so it cannot continue an import.
    let is_kept = |kind: &&SettingKind| kinds.has(**kind) && **kind != SettingKind::ReadThrough;
    for kind in SettingKind::ALL.iter().filter(is_kept) {
        let setting = GetBucketSetting {
            bucket: id,
            kind: *kind,
        };
        if let Some(document) = node.get(setting).await? {
            settings.push((kind.number(), document));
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
