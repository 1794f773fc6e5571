//! The first half of `app restore`: copies an application from a backup into the store, beside its
//! current data. The application keeps running, and a repeated call continues an interrupted one.

use super::RestoreResult;
use super::objects::Copier;
use super::selection::Selection;
use super::source::Source;
use super::volumes::{check_state, is_part_of_volume};
use crate::files::{BACKUPS, decode, encode};
use crate::node::{Node, unexpected};
use crate::record_parts::Detail;
use crate::records::{Backup, Loss};
use crate::repository::Repository;
use crate::services::{self, SERVICE_FILES_PREFIX, service_files};
use crate::volumes::{Application, is_key_of, secret_of};
use crate::{Failure, Result, backup, catalog};
use protocol::backup_writer::StageApplication;
use protocol::block::HashKey;
use protocol::metadata::request::{CreateBucket, PutVaultEntry, TakeSnapshot};
use protocol::metadata::{Bucket, VaultEntry, VaultSecret};
use protocol::text::count;
use protocol::volumes::{
    CHUNK_PREFIX, DATA_PREFIX, Header, LOG_PREFIX, SEGMENT_PREFIX, SERVERS_BUCKET, STAGED_PREFIX,
    STAGED_SNAPSHOT, VOLUME_PREFIX, bucket_of,
};
use serde::{Deserialize, Serialize};

/// The prefix of the vault entries that pass a [`Staged`] to the installer.
pub(crate) const ENTRY_PREFIX: &str = "applications/staged/";

/// The snapshot outlives the command, because a failover during the commit repeats the switch.
const SNAPSHOT_TTL_MS: u64 = 24 * 3_600_000;

/// An application whose objects are below [`STAGED_PREFIX`].
#[derive(Serialize, Deserialize)]
pub struct Staged {
    /// The name of the backup.
    pub backup: String,
    /// `None` for a local server, whose own backups are staged in [`SERVERS_BUCKET`].
    pub volume: Option<StagedVolume>,
    /// The signed definition of a custom service; empty for an application.
    #[serde(skip)]
    pub service: Vec<u8>,
    /// Sentences for the operator.
    pub warnings: Vec<String>,
}

/// The replicated volume of a [`Staged`] application.
#[derive(Serialize, Deserialize)]
pub struct StagedVolume {
    /// The snapshot that has the staged device.
    pub snapshot: u64,
    /// The header of its definition.
    pub header: Header,
    /// Its signed definition, which contains passwords.
    #[serde(skip)]
    pub signed: Vec<u8>,
}

impl Staged {
    async fn store(self, node: &Node, application: &str) -> Result<()> {
        let name = format!("{ENTRY_PREFIX}{application}");
        let entry = VaultEntry {
            revision: node.vault_entry(&name).await?.map_or(0, |old| old.revision),
            name,
            value: encode(&self)?,
            due_ms: None,
            secret: VaultSecret::Plain(self.volume.map_or(self.service, |one| one.signed)),
        };
        node.get(PutVaultEntry(entry)).await
    }

    /// Takes the result of staging out of the vault.
    pub async fn take(node: &Node, application: &str) -> Result<Self> {
        let entry = node
            .vault_entry(&format!("{ENTRY_PREFIX}{application}"))
            .await?;
        let mut entry = entry
            .filter(|one| !one.value.is_empty())
            .ok_or_else(unexpected)?;
        let mut staged: Self = decode(&entry.value)?;
        match &mut staged.volume {
            Some(volume) => volume.signed = secret_of(&entry).into(),
            None => staged.service = secret_of(&entry).into(),
        }
        (entry.value, entry.secret) = (Vec::new(), VaultSecret::Plain(Vec::new()));
        node.put_vault_entry(entry).await.map(|()| staged)
    }
}

/// Stages the application from the newest matching backup that has it, for [`Staged::take`].
/// Returns the name of that backup. A name after [`SERVICE_FILES_PREFIX`] selects a custom service.
pub(crate) async fn stage(
    node: &Node,
    repository: &mut Repository,
    wanted: &StageApplication,
) -> Result<String> {
    let names = catalog::matching(repository, wanted.backup.as_deref());
    if let Some(name) = wanted.backup.as_ref().filter(|_| names.is_empty()) {
        return Err(Failure(catalog::unknown_backup_message(name)));
    }
    let mut staging = Staging {
        node,
        repository,
        wanted,
        warnings: Vec::new(),
    };
    for name in names.into_iter().rev() {
        let Some(backup) = catalog::read(staging.repository, &name, Detail::All)? else {
            return Err(Failure(format!(
                "the record of backup {name} is damaged; choose another with --backup"
            )));
        };
        let volume = staging.volume(&backup).await?;
        let service = staging.service(&backup).await?;
        if volume.is_some() || service.is_some() || staging.local_server(&backup).await? {
            let mut warnings = staging.warnings;
            if !staging.repository.files.damage().is_empty() {
                warnings.push("The target has damaged files; run `trousseau backup check`.".into());
            }
            let staged = Staged {
                backup: name.clone(),
                volume,
                service: service.unwrap_or_default(),
                warnings,
            };
            return staged.store(node, &wanted.name).await.map(|()| name);
        }
    }
    if let Some(name) = wanted.name.strip_prefix(SERVICE_FILES_PREFIX) {
        return Err(Failure(format!(
            "found no backup of the service {name}. A backup includes it only after `trousseau service install`"
        )));
    }
    Err(Failure(format!(
        "found no backup of the application {0}. If its data is on one node, a backup includes it only after `trousseau app backup {0}`",
        wanted.name
    )))
}

struct Staging<'a> {
    node: &'a Node,
    repository: &'a mut Repository,
    wanted: &'a StageApplication,
    warnings: Vec<String>,
}

impl Staging<'_> {
    /// `None` if the backup has no such volume.
    async fn volume(&mut self, backup: &Backup) -> Result<Option<StagedVolume>> {
        let (node, name) = (self.node, &self.wanted.name);
        let bucket = bucket_of(name);
        let copy = backup.buckets.iter().find(|one| one.bucket.name == bucket);
        let application = Application::find(&backup.vault, name).filter(|_| !self.wanted.is_local);
        let Some((copy, application)) = copy.zip(application) else {
            return Ok(None);
        };
        let saved = Selection::read(self.repository, copy, is_part_of_volume)?;
        self.warnings
            .extend(check_state(name, &application, &saved)?);
        restore_key(node, name, application.key).await?;
        let bucket = open_bucket(node, &bucket).await?;
        let count = self.copy(&saved, &bucket, STAGED_PREFIX).await?;
        let take = TakeSnapshot {
            bucket: bucket.id,
            name: format!("{STAGED_SNAPSHOT}{}", runtime::unix_ms()),
            until_ms: Some(runtime::unix_ms() + SNAPSHOT_TTL_MS),
        };
        let snapshot = node.get(take).await?.number;
        check_snapshot(node, &bucket, snapshot, &saved, count).await?;
        // Otherwise the snapshot before the switch would retain these objects, too.
        let device = format!("{STAGED_PREFIX}{DATA_PREFIX}");
        node.delete_objects(bucket.id, &device, |_| true).await?;
        Ok(Some(StagedVolume {
            snapshot,
            header: application.header,
            signed: secret_of(application.record).into(),
        }))
    }

    /// Returns the signed definition; `None` if the backup has no such service.
    async fn service(&mut self, backup: &Backup) -> Result<Option<Vec<u8>>> {
        let wanted = self.wanted.name.strip_prefix(SERVICE_FILES_PREFIX);
        let found = services::installed(&backup.vault).find(|(name, ..)| Some(*name) == wanted);
        let mut buckets = backup.buckets.iter();
        let copy = buckets.find(|one| one.bucket.name == SERVERS_BUCKET);
        let Some(((name, header, record), copy)) = found.zip(copy) else {
            return Ok(None);
        };
        let prefix = service_files(name, &header);
        let saved = Selection::read(self.repository, copy, |key| key.starts_with(&prefix))?;
        if saved.etags.is_empty() && saved.lost.is_empty() {
            return Ok(None); // It was uninstalled during this backup.
        }
        let bucket = open_bucket(self.node, SERVERS_BUCKET).await?;
        self.copy(&saved, &bucket, &format!("{STAGED_PREFIX}{prefix}"))
            .await?;
        Ok(Some(secret_of(record).into()))
    }

    /// Returns false if the backup has no copy of such a server.
    async fn local_server(&mut self, backup: &Backup) -> Result<bool> {
        let mut buckets = backup.buckets.iter();
        let Some(copy) = buckets.find(|one| one.bucket.name == SERVERS_BUCKET) else {
            return Ok(false);
        };
        let prefix = format!("{}/", self.wanted.name);
        let selects = |key: &str| {
            key.strip_prefix(&prefix)
                .is_some_and(|rest| !rest.starts_with("locks/"))
        };
        let saved = Selection::read(self.repository, copy, selects)?;
        let records = format!("{prefix}{BACKUPS}/");
        if saved.lost.is_empty() && !saved.etags.keys().any(|key| key.starts_with(&records)) {
            return Ok(false);
        }
        let bucket = open_bucket(self.node, SERVERS_BUCKET).await?;
        self.copy(&saved, &bucket, &format!("{STAGED_PREFIX}{prefix}"))
            .await?;
        Ok(true)
    }

    /// Makes the objects below `prefix` equal to the `saved` ones. Returns their number.
    async fn copy(&mut self, saved: &Selection, bucket: &Bucket, prefix: &str) -> Result<usize> {
        let node = self.node;
        let mut present = node.etags(bucket.id, prefix).await?;
        present.retain(|key, etag| is_staged_from(saved, key, etag));
        node.delete_objects(bucket.id, prefix, |key| !present.contains_key(key))
            .await?;
        let mut result = RestoreResult::default();
        let mut copier = Copier {
            node,
            is_dry_run: false,
            result: &mut result,
        };
        let skips = |key: &str| present.contains_key(key);
        copier
            .selection(
                &Source::new(self.repository),
                saved,
                (bucket, STAGED_PREFIX),
                skips,
            )
            .await?;
        self.repository.mark_damaged_files();
        let lost = [saved.lost.clone(), result.lost].concat();
        if let Err(refusal) = self.accept_losses(&lost) {
            node.delete_objects(bucket.id, prefix, |_| true).await?;
            return Err(refusal);
        }
        if has_lost_newest_record(saved, &lost) {
            self.warnings.push(format!(
                "The newest record of the volume's log is lost. {} may start with an earlier state than the backup had, without its last writes and without an I/O error.",
                self.wanted.name
            ));
        }
        Ok(saved.etags.len().saturating_sub(lost.len()))
    }

    fn accept_losses(&mut self, lost: &[Loss]) -> Result<()> {
        let Some(first) = lost.first() else {
            return Ok(());
        };
        let (name, objects) = (&self.wanted.name, count(lost.len(), "object"));
        let problem = format!("{objects} of {name} cannot be restored (first: {first})");
        let other_way = match lost.iter().all(is_tolerable) {
            _ if name.starts_with(SERVICE_FILES_PREFIX) => "",
            true if self.wanted.accepts_damage => {
                self.warnings
                    .push(format!("{problem}. Reading a lost part of a volume fails, or gives zeros in the format of release 0.3."));
                return Ok(());
            }
            true => ", or use the rest with --accept-damage",
            false => "",
        };
        Err(Failure(format!(
            "{problem}. Nothing has changed. Choose another backup with --backup{other_way}"
        )))
    }
}

/// Whether the application may run without this object. A local server's files are verified when
/// they are read. A volume without its first chunk could be formatted. One with a gap in the log
/// after its checkpoint does not open, which undoes the restore.
fn is_tolerable(loss: &Loss) -> bool {
    let key = loss.key.as_deref().unwrap_or_default();
    let chunk = key.split_once(CHUNK_PREFIX);
    loss.bucket == SERVERS_BUCKET
        || key.contains(SEGMENT_PREFIX)
        || key.contains(LOG_PREFIX)
        || chunk.is_some_and(|(_, number)| number.bytes().any(|digit| digit != b'0'))
}

/// The volume service cannot notice this loss, because the log just ends earlier.
fn has_lost_newest_record(saved: &Selection, lost: &[Loss]) -> bool {
    let records = saved.etags.keys().filter(|key| key.starts_with(LOG_PREFIX));
    let mut lost = lost.iter().filter_map(|loss| loss.key.as_ref());
    records
        .max()
        .is_some_and(|newest| lost.any(|key| key.ends_with(newest)))
}

fn is_staged_from(saved: &Selection, key: &str, etag: &str) -> bool {
    let saved = key
        .strip_prefix(STAGED_PREFIX)
        .and_then(|key| saved.etags.get(key));
    saved.is_some_and(|saved| saved == etag)
}

/// Checks that a snapshot has `expected` staged objects, and that all are `saved` ones.
async fn check_snapshot(
    node: &Node,
    bucket: &Bucket,
    snapshot: u64,
    saved: &Selection,
    expected: usize,
) -> Result<()> {
    let (mut found, mut matching, mut after) = (0, 0, None);
    loop {
        let (versions, next) = node.versions(bucket.id, snapshot, after).await?;
        for (key, object) in versions
            .into_iter()
            .filter_map(|one| Some((one.key, one.object?)))
        {
            found += usize::from(key.starts_with(STAGED_PREFIX));
            matching += usize::from(is_staged_from(saved, &key, &object.etag));
        }
        after = next;
        if after.is_none() {
            break;
        }
    }
    match found == expected && matching == expected {
        true => Ok(()),
        false => Err(Failure(
            "another command is restoring this application; try again later".into(),
        )),
    }
}

async fn open_bucket(node: &Node, name: &str) -> Result<Bucket> {
    match node.bucket(name).await? {
        Some(bucket) if bucket.owning_user().is_none() => Ok(bucket),
        Some(_) => Err(Failure(format!(
            "the bucket {name} belongs to a user; delete it first"
        ))),
        None => {
            let create = CreateBucket {
                name: name.into(),
                owner: String::new(),
                hash_key: HashKey(runtime::random()),
                locked: false,
            };
            node.get(create).await
        }
    }
}

/// Gives the application the key and the user number of its saved volume. They differ only if the
/// backup is from another cluster.
async fn restore_key(node: &Node, name: &str, saved: &VaultEntry) -> Result<()> {
    let mut entries = backup::vault(node, VOLUME_PREFIX).await?;
    entries.retain(|one| one.name == saved.name || is_key_of(one, name));
    let refuse = |why: String| {
        Err(Failure(format!(
            "the backup is from another cluster, and {why}"
        )))
    };
    let revision = match entries.as_slice() {
        [] => 0,
        [own] if own.name == saved.name && own.value == saved.value => {
            if own.secret == saved.secret {
                return Ok(());
            }
            if node.bucket(&bucket_of(name)).await?.is_some() {
                return refuse(format!(
                    "this one has its own volume of {name}; uninstall it, and run `trousseau app volume delete {name}` first. That deletes its current data, which `app volume export` can save"
                ));
            }
            own.revision
        }
        _ => {
            return refuse(format!(
                "{name} cannot get the same user IDs here. Restore it on a new node, and move its data with `app volume export` and `app volume import`"
            ));
        }
    };
    node.get(PutVaultEntry(VaultEntry {
        revision,
        ..saved.clone()
    }))
    .await
}
