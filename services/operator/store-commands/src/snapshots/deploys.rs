//! The deploys of a site at the time of a snapshot. A snapshot keeps their files, but their list is
//! a bucket setting, so the vault keeps a copy of it.

use crate::buckets::{self, settings};
use crate::vault;
use console::Console;
use console::report::CommandError;
use protocol::bucket_settings::SettingKind;
use protocol::metadata::{Bucket, Snapshot, VaultEntry, VaultSecret, request};
use stored_sites::{CACHE_TTL, State};

/// Backups contain no snapshots, and omit the entries below `backup/`.
const PREFIX: &str = "backup/site-snapshot/";
/// The number of expired entries that each new entry removes.
const REMOVED_MAX: usize = 4;

/// The names sort by expiry, so expired entries are on the first page of a listing.
fn entry_name(bucket: &Bucket, snapshot: &Snapshot) -> String {
    let until_ms = snapshot.until_ms.unwrap_or(u64::MAX);
    format!("{PREFIX}{until_ms:020}/{}/{}", bucket.id.0, snapshot.number)
}

/// `None` if the bucket has never had a deploy.
pub(super) async fn current(
    console: &Console,
    bucket: &Bucket,
) -> Result<Option<State>, CommandError> {
    let (_, kinds) = buckets::find(console, &bucket.name).await?;
    let document = settings::get(console, bucket, kinds, SettingKind::Site).await?;
    Ok(document.and_then(|document| State::from_setting(&document)))
}

/// Stores the list for a snapshot. Read `state` before taking the snapshot, which otherwise may
/// lack the files of the live deploy.
pub(super) async fn save(
    console: &Console,
    bucket: &Bucket,
    snapshot: &Snapshot,
    state: &State,
) -> Result<(), CommandError> {
    let entry = VaultEntry {
        name: entry_name(bucket, snapshot),
        revision: 0,
        value: state.to_setting(),
        due_ms: snapshot.until_ms,
        secret: VaultSecret::Plain(Vec::new()),
    };
    console.change(request::PutVaultEntry(entry)).await?;
    let expired = request::ListVault {
        prefix: PREFIX.into(),
        after: None,
        due_ms: Some(snapshot.at_ms),
    };
    for entry in console
        .read(expired)
        .await?
        .entries
        .into_iter()
        .take(REMOVED_MAX)
    {
        // Another command may have removed it.
        let _ = delete_entry(console, entry).await;
    }
    Ok(())
}

/// Deletes the list of a snapshot, if it has one.
pub(super) async fn delete(
    console: &Console,
    bucket: &Bucket,
    snapshot: &Snapshot,
) -> Result<(), CommandError> {
    match vault::get(console, entry_name(bucket, snapshot)).await? {
        Some(entry) => delete_entry(console, entry).await,
        None => Ok(()),
    }
}

async fn delete_entry(console: &Console, entry: VaultEntry) -> Result<(), CommandError> {
    let VaultEntry { name, revision, .. } = entry;
    console
        .change(request::DeleteVaultEntry { name, revision })
        .await
}

/// Switches a site to the deploys of a snapshot, if `prefix` includes their files. Returns a line
/// for the command's report, which is empty otherwise.
pub(super) async fn restore(
    console: &Console,
    bucket: &Bucket,
    snapshot: &Snapshot,
    prefix: &str,
) -> Result<String, CommandError> {
    let current = current(console, bucket).await?;
    let Some(current) = current.filter(|_| stored_sites::PREFIX.starts_with(prefix)) else {
        return Ok(String::new());
    };
    let saved = vault::get(console, entry_name(bucket, snapshot)).await?;
    let saved = saved.and_then(|entry| State::from_setting(&entry.value));
    // A snapshot has no list if release 0.3 took it, or if it precedes the first deploy.
    let saved = saved.unwrap_or_else(|| current.only(|deploy| deploy.created_ms <= snapshot.at_ms));
    let version = current.version.saturating_add(1);
    let state = State {
        version,
        // The restore deletes the uploads of running deploys, which must start again.
        floor: version,
        switched_ms: runtime::unix_ms().max(current.switched_ms),
        ..saved
    };
    let change = request::SetBucketSetting {
        name: bucket.name.clone(),
        bucket: bucket.id,
        kind: SettingKind::Site,
        document: Some(state.to_setting()),
    };
    buckets::change(console, &bucket.name, change).await?;
    tokio::time::sleep(CACHE_TTL).await;
    Ok(match state.live {
        Some(id) => format!("\nThe site serves deploy {id}."),
        None => "\nThe site has no deploy from that time, and serves the bucket's objects.".into(),
    })
}
