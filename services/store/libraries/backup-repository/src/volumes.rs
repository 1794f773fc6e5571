//! Volumes in a backup. A volume is usable only with its application's definition and key, which
//! are in the vault.

use crate::node::Node;
use crate::snapshots::Snapshots;
use crate::{Result, backup};
use object_encryption::{Secret, open_secret};
use protocol::metadata::{
    AfterVersion, BucketId, Content, INLINE_BYTES_MAX, Snapshot, StoredVersion, VaultEntry,
    VaultSecret, request,
};
use protocol::volumes::{DEPLOYMENT_KEY, Deployment, Header, RECORD_PREFIX, VOLUME_PREFIX};

/// A key between those of the device and [`DEPLOYMENT_KEY`].
const BEFORE_DEPLOYMENT: &str = "deploy";

/// The vault entries of a replicated application whose volume exists.
pub(crate) struct Application<'a> {
    pub(crate) header: Header,
    pub(crate) record: &'a VaultEntry,
    pub(crate) key: &'a VaultEntry,
}

impl<'a> Application<'a> {
    pub(crate) fn find(vault: &'a [VaultEntry], name: &str) -> Option<Self> {
        let record = vault.iter().find(|one| is_record_of(one, name))?;
        let key = vault.iter().find(|one| is_key_of(one, name))?;
        let header: Header = serde_json::from_slice(&record.value).ok()?;
        (header.deployment != 0).then_some(Self {
            header,
            record,
            key,
        })
    }

    /// Decrypts the object [`DEPLOYMENT_KEY`]; `None` for any other.
    pub(crate) fn deployment(&self, version: &StoredVersion) -> Option<Deployment> {
        let Content::Inline(stored) = &version.object.as_ref()?.content else {
            return None;
        };
        let key = Secret(secret_of(self.key).try_into().ok()?);
        let (salt, sealed) = stored.split_first_chunk()?;
        let framed = open_secret(&key, salt, DEPLOYMENT_KEY.as_bytes(), sealed).ok()?;
        let json = zstd::bulk::decompress(framed.get(size_of::<u32>()..)?, INLINE_BYTES_MAX);
        serde_json::from_slice(&json.ok()?).ok()
    }

    /// The snapshot that undoes `deployment`, if that is not the committed one.
    pub(crate) fn pending_undo(&self, deployment: Deployment) -> Option<String> {
        deployment
            .undo
            .filter(|_| deployment.number != self.header.deployment)
    }
}

fn is_record_of(entry: &VaultEntry, name: &str) -> bool {
    entry.name.strip_prefix(RECORD_PREFIX) == Some(name)
}

pub(crate) fn is_key_of(entry: &VaultEntry, name: &str) -> bool {
    entry.name.starts_with(VOLUME_PREFIX) && entry.value == name.as_bytes()
}

pub(crate) fn secret_of(entry: &VaultEntry) -> &[u8] {
    match &entry.secret {
        VaultSecret::Plain(secret) => secret,
        _ => &[],
    }
}

/// A snapshot with the files and the data of the committed version of the application `name`.
/// Updates its entries in `vault` to that version. `None` if the bucket has been deleted.
pub(crate) async fn committed_snapshot(
    node: &Node,
    snapshots: &Snapshots,
    bucket: BucketId,
    name: &str,
    vault: &mut Vec<VaultEntry>,
) -> Result<Option<Snapshot>> {
    let snapshot = loop {
        let Some(snapshot) = snapshots.take(node, &[bucket]).await?.pop().flatten() else {
            return Ok(None);
        };
        let record = node.vault_entry(&format!("{RECORD_PREFIX}{name}")).await?;
        if record.as_ref() == vault.iter().find(|one| is_record_of(one, name)) {
            break snapshot;
        }
        // A change was committed, either before or after the snapshot.
        vault.retain(|one| !is_record_of(one, name) && !one.name.starts_with(VOLUME_PREFIX));
        vault.extend(record);
        vault.extend(backup::vault(node, VOLUME_PREFIX).await?);
        let snapshot = snapshot.number;
        node.get(request::DropSnapshot { bucket, snapshot }).await?;
    };
    let after = AfterVersion::Key(BEFORE_DEPLOYMENT.into());
    let (versions, _) = node.versions(bucket, snapshot.number, Some(after)).await?;
    let undo = Application::find(vault, name).and_then(|application| {
        application.pending_undo(application.deployment(versions.first()?)?)
    });
    let Some(undo) = undo else {
        return Ok(Some(snapshot));
    };
    // Clients wait during a trial, so the snapshot before it has every acknowledged write.
    let mut all = node.get(request::Snapshots { bucket }).await?.into_iter();
    Ok(all.find(|one| one.name == undo).or(Some(snapshot)))
}
