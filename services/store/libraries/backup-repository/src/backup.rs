//! `trousseau backup`: creates an incremental backup.

mod baseline;
mod chunks;
mod objects;
mod plan;
mod read_ahead;
mod source;

use crate::node::{Node, OWN_ENTRIES, concurrently, unexpected};
use crate::records::{Backup, BucketCopy, KeyCopy, Loss, Scope};
use crate::repository::Repository;
use crate::snapshots::Snapshots;
use crate::{Failure, Result, record_parts, with_context};
use baseline::Baseline;
use objects::{Progress, copy_objects};
use plan::{Planned, plan};
use protocol::bucket_settings::SettingKind;
use protocol::metadata::request::{
    self, Authorize, GetBucketSetting, GetNotification, KmsKeys, ListVault, NoteBackup,
    SnapshotParts,
};
use protocol::metadata::{
    Bucket, BucketId, MetadataError, Notification, Part, RESERVED_NAMES_PREFIX, Snapshot,
    VaultEntry, reply,
};
use s3_wire::dates;
use std::convert::identity;
use std::time::Duration;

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
    let mut scope = Scope {
        origin: node.create_origin().await?,
        chosen: chosen.into(),
        omitted: omitted.iter().map(|bucket| bucket.name.clone()).collect(),
        unsaved: 0,
    };
    let baseline = Baseline::load(node, repository, &scope).await?;
    let (buckets, mut progress) = (
        (buckets, omitted.as_slice()),
        Progress::new(progress_interval),
    );
    let copied = copy_all(
        node,
        repository,
        snapshots,
        baseline,
        buckets,
        &mut progress,
    )
    .await;
    snapshots.drop_all(node).await;
    let (mut backup, unsaved) = (copied?, progress.unsaved);
    scope.unsaved = unsaved.len() as u64;
    backup.scope = Some(scope);
    let mut name = backup_name(backup.at_ms);
    if let Some(last) = repository
        .backups()
        .iter()
        .rfind(|known| known.starts_with(&name))
    {
        name = format!("{last}+");
    }
    record_parts::commit(repository, &name, &backup)?;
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
    mut baseline: Baseline,
    (buckets, omitted): (Vec<Bucket>, &[Bucket]),
    progress: &mut Progress,
) -> Result<Backup> {
    let at_ms = runtime::unix_ms();
    let keys = keys(node).await?;
    let kms_keys = node.get(KmsKeys).await?;
    let mut vault = vault(node, "").await?;
    let users = crate::users::copy(node, &buckets, &mut vault).await?;
    let planned = plan(
        node,
        snapshots,
        &mut baseline,
        (buckets, omitted),
        &mut vault,
    )
    .await?;
    // Snapshots contain no settings, so read those before the copying, which can take hours.
    let mut copies = concurrently(planned.iter().map(|one| empty_copy(node, one))).await?;
    add_settings(node, &mut copies).await?;
    let bookmarks = copy_objects(node, repository, &planned, &mut copies, progress).await?;
    if bookmarks.iter().any(Option::is_some) {
        repository.finish()?;
        let is_unchanged = planned.iter().all(|one| one.snapshot.is_none());
        vault.push(baseline.into_entry(repository, bookmarks, is_unchanged)?);
    }
    Ok(Backup {
        at_ms,
        keys,
        kms_keys,
        buckets: copies,
        vault,
        users,
        ..Backup::default()
    })
}

async fn keys(node: &Node) -> Result<Vec<KeyCopy>> {
    let keys = node.keys().await?;
    let reads = keys.iter().map(|(key, _)| Authorize {
        access_key: Some(key.access_key.clone()),
        bucket: None,
    });
    let details = node.look_up(reads, identity).await?;
    let copies = keys.into_iter().zip(details).map(|((_, rights), found)| {
        let found = found?;
        Some(KeyCopy {
            policy: found.documents.key_policy.map(String::into_bytes),
            key: found.key?,
            rights,
        })
    });
    copies.map(|copy| copy.ok_or_else(unexpected)).collect()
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
        let skipped = [
            OWN_ENTRIES,
            crate::restore::staging::ENTRY_PREFIX,
            RESERVED_NAMES_PREFIX,
            protocol::accounts::TICKET_KEY,
            protocol::metadata::scope::members::IDENTITY_PREFIX,
            protocol::import::VAULT_PREFIX,
            protocol::volumes::REPORTS_PREFIX,
            // The installer derives them from the definitions. A copy would revive withdrawn rights.
            protocol::metadata::scope::members::APPLICATION_PREFIX,
            // Only the nodes of this cluster can verify and decrypt its settings.
            protocol::cluster_settings::ENTRY,
            protocol::cluster_settings::PROGRESS_PREFIX,
        ];
        let names = entries.iter().map(|entry| &entry.name);
        let kept = names.filter(|name| !skipped.iter().any(|prefix| name.starts_with(prefix)));
        let reads = kept.map(|name| request::VaultEntry { name: name.clone() });
        let found = node.look_up(reads, identity).await?;
        copies.extend(found.into_iter().flatten().flatten());
        after = next;
        if after.is_none() {
            return Ok(copies);
        }
    }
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

async fn notification(node: &Node, bucket: BucketId) -> Result<Notification> {
    match node.try_get(GetNotification { bucket }).await? {
        // No snapshot keeps an unchanged bucket from being deleted.
        Err(MetadataError::NoSuchBucket) => Ok(Notification::default()),
        found => found.map_err(with_context("the node")),
    }
}

/// Reads only the settings that exist: a leader of an earlier release may not support every kind.
async fn add_settings(node: &Node, copies: &mut [BucketCopy]) -> Result<()> {
    let reads = copies.iter().map(|copy| Authorize {
        access_key: None,
        bucket: Some(copy.bucket.name.clone()),
    });
    let kinds = node.look_up(reads, |found| found.documents.kinds).await?;
    // A restored bucket has no origin records for its keys, so it cannot continue an import.
    let is_kept = |kind: &SettingKind| *kind != SettingKind::ReadThrough;
    for kind in SettingKind::ALL.iter().copied().filter(is_kept) {
        let all = copies.iter_mut().zip(&kinds);
        let chosen =
            Vec::from_iter(all.filter_map(|(copy, &kinds)| kinds?.has(kind).then_some(copy)));
        let ids = chosen.iter().map(|copy| copy.bucket.id);
        let reads = ids.map(|bucket| GetBucketSetting { bucket, kind });
        let documents = node.look_up(reads, identity).await?;
        for (copy, document) in chosen.into_iter().zip(documents) {
            let setting = document.flatten().map(|one| (kind.number(), one));
            copy.settings.extend(setting);
        }
    }
    Ok(())
}

/// The record of a bucket, without its settings and objects.
async fn empty_copy(node: &Node, Planned { bucket, state, .. }: &Planned) -> Result<BucketCopy> {
    let notification = match state.may_notify {
        true => notification(node, bucket.id).await?,
        false => Notification::default(),
    };
    Ok(BucketCopy {
        bucket: bucket.clone(),
        versioning: state.versioning,
        lock: state.lock,
        quota: state.usage.quota,
        notification,
        settings: Vec::new(),
        versions: 0,
        bytes: 0,
        chunks: Vec::new(),
    })
}
