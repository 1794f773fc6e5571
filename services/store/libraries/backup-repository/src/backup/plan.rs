//! Finds the buckets that have changed since the previous backup, and takes their snapshots.

use super::baseline::{Baseline, SavedBucket};
use crate::Result;
use crate::node::{Node, concurrently};
use crate::snapshots::Snapshots;
use crate::volumes::committed_snapshot;
use protocol::metadata::request::StartJournal;
use protocol::metadata::{Bucket, BucketState, JournalPosition, Snapshot, VaultEntry};
use protocol::volumes::{BACKUP_SNAPSHOT, application_of};

/// With fewer objects and buckets than this, a backup starts no journals. Reading everything is
/// cheap then, and a journal ends the possibility of a rollback to release 0.3.
const JOURNAL_ITEMS_MIN: u64 = 500;

/// A bucket to back up.
pub(super) struct Planned {
    pub(super) bucket: Bucket,
    pub(super) state: BucketState,
    /// The end of its journal, read before the snapshot was taken.
    pub(super) position: Option<JournalPosition>,
    pub(super) saved: Option<SavedBucket>,
    /// `None` if `saved` is current.
    pub(super) snapshot: Option<Snapshot>,
}

impl Planned {
    /// Volumes always get a snapshot, which must match their application's definition.
    fn needs_snapshot(&self) -> bool {
        let is_current = |saved: &SavedBucket| {
            Some(saved.bookmark.position) == self.position
                && saved.copy.bytes == self.state.usage.bytes
        };
        application_of(&self.bucket.name).is_some() || !self.saved.as_ref().is_some_and(is_current)
    }
}

/// Takes all snapshots up front, so that the buckets are consistent with each other. Leaves out the
/// buckets that have been deleted.
pub(super) async fn plan(
    node: &Node,
    snapshots: &Snapshots,
    baseline: &mut Baseline,
    (buckets, omitted): (Vec<Bucket>, &[Bucket]),
    vault: &mut Vec<VaultEntry>,
) -> Result<Vec<Planned>> {
    let mut states = node.states(buckets.iter().chain(omitted)).await?;
    let with_snapshots = states.iter().filter(|(_, one)| one.may_have_snapshots);
    snapshots
        .drop_abandoned(node, with_snapshots.map(|(id, _)| *id))
        .await?;
    let mut all = Vec::from_iter(buckets.into_iter().filter_map(|bucket| {
        let state = states.remove(&bucket.id)?;
        Some(Planned {
            position: state.journal,
            saved: state.journal.and(baseline.take(&bucket)),
            snapshot: None,
            bucket,
            state,
        })
    }));
    start_journals(node, &mut all).await?;
    take_snapshots(node, snapshots, &mut all, vault).await?;
    all.retain(|one| one.snapshot.is_some() || !one.needs_snapshot());
    // Versioning or a lock may have been enabled just before the snapshot.
    let taken = all.iter().filter(|one| one.snapshot.is_some());
    let mut states = node.states(taken.map(|one| &one.bucket)).await?;
    for one in &mut all {
        if let Some(state) = states.remove(&one.bucket.id) {
            one.state = state;
        }
    }
    Ok(all)
}

async fn start_journals(node: &Node, all: &mut [Planned]) -> Result<()> {
    let items: u64 = all.iter().map(|one| 1 + one.state.usage.objects).sum();
    if items < JOURNAL_ITEMS_MIN || node.is_before_0_4() {
        return Ok(());
    }
    let new = all.iter_mut().filter(|one| one.position.is_none());
    let calls = new.map(async |one: &mut Planned| {
        let bucket = one.bucket.id;
        // Without a journal, the next backup reads the whole bucket again.
        one.position = node.try_get(StartJournal { bucket }).await?.ok().flatten();
        Ok(())
    });
    concurrently(calls).await.map(drop)
}

async fn take_snapshots(
    node: &Node,
    snapshots: &Snapshots,
    all: &mut [Planned],
    vault: &mut Vec<VaultEntry>,
) -> Result<()> {
    let changed = all.iter_mut().filter(|one| one.needs_snapshot());
    let (volumes, others): (Vec<_>, Vec<_>) =
        changed.partition(|one| application_of(&one.bucket.name).is_some());
    let ids = Vec::from_iter(others.iter().map(|one| one.bucket.id));
    for (one, snapshot) in others.into_iter().zip(snapshots.take(node, &ids).await?) {
        one.snapshot = snapshot;
    }
    for one in volumes {
        let name = application_of(&one.bucket.name).unwrap_or_default();
        one.snapshot = committed_snapshot(node, snapshots, one.bucket.id, name, vault).await?;
        // The snapshot that undoes a trial is older than the position.
        let is_own = |snapshot: &Snapshot| snapshot.name.starts_with(BACKUP_SNAPSHOT);
        if !one.snapshot.as_ref().is_some_and(is_own) {
            (one.position, one.saved) = (None, None);
        }
    }
    Ok(())
}
