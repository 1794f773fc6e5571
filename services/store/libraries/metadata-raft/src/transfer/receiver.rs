//! The follower's side of a transfer.

use super::message::{Content, Items, Request, RowHasher, Verdict};
use crate::Error;
use crate::disk::Disk;
use crate::encoding::{decode, encode_to_vec};
use crate::group::{Group, raft_error};
use crate::overlay::{KeyRange, Overlay};
use crate::retention::batch_entries;
use crate::serving::MESSAGE;
use crate::snapshot::{Chunk, RaftSnapshot, Snapshot, remove_other_generations};
use crate::staged::Staged;
use crate::types::{SnapshotMeta, Vote};
use protocol::peers::{PeersAnswer, SnapshotPart};
use std::rc::Rc;
use std::time::Duration;

/// How long a part waits for the previous one. This limits the retries that can pile up.
const LOCK_TIMEOUT: Duration = Duration::from_secs(30);

/// A snapshot that is being received.
pub(crate) struct IncomingSnapshot {
    /// The ID in the first part, and the one in all later parts.
    first_id: u64,
    id: u64,
    /// The number of the next part.
    next: u32,
    staged: Staged,
}

impl Group {
    /// Stores a part of a snapshot. On return it is in the database, which applies backpressure to
    /// the sender. `may_patch` says that no member can return to a release before 0.4.
    ///
    /// # Errors
    /// Same as [`Group::answer`]; also [`Error::Damaged`] if the part is out of order.
    pub async fn store_snapshot_part(
        self: &Rc<Self>,
        id: u64,
        part: SnapshotPart,
        may_patch: bool,
    ) -> Result<PeersAnswer, Error> {
        self.shard.paused.check(self.node)?;
        // In its own task, because a cancellation would release the lock while writes are queued.
        let group = self.clone();
        let task =
            tokio::task::spawn_local(async move { group.store_part(id, part, may_patch).await });
        task.await.map_err(raft_error)?
    }

    async fn store_part(
        &self,
        id: u64,
        part: SnapshotPart,
        may_patch: bool,
    ) -> Result<PeersAnswer, Error> {
        // Locked until the part is processed, because no other transfer may start during an
        // installation.
        let slot = tokio::time::timeout(LOCK_TIMEOUT, self.incoming_snapshot.lock()).await;
        let mut slot =
            slot.map_err(|_| raft_error("still busy with an earlier part of a snapshot"))?;
        self.staged_at.set(Some(self.shard.applied_index()));
        match (part, slot.as_mut().filter(|one| one.id == id)) {
            (SnapshotPart::Sync(request), _) => {
                return Ok(PeersAnswer::Raft(self.sync(&mut slot, id, &request).await?));
            }
            (SnapshotPart::Begin, _) => {
                *slot = None;
                let staged = Staged::begin(&self.shard).await?;
                *slot = Some(IncomingSnapshot {
                    first_id: id,
                    id,
                    next: 0,
                    staged,
                });
            }
            (SnapshotPart::Rows { number, .. }, Some(current)) if number < current.next => {}
            (SnapshotPart::Rows { number, chunks }, Some(current)) if number == current.next => {
                for chunk in chunks {
                    current.staged.push(&chunk.0).await?;
                    self.progress.record_part(chunk.0.len(), None);
                }
                current.next += 1;
            }
            (SnapshotPart::Install { parts, vote, meta }, Some(current))
                if parts == current.next =>
            {
                let (vote, meta) = (decode(&vote, MESSAGE)?, decode(&meta, MESSAGE)?);
                self.gate.admit(&vote).await?;
                current.staged.prepare(may_patch).await?;
                return self.install(slot.take(), vote, meta).await;
            }
            _ => return Err(out_of_order()),
        }
        Ok(PeersAnswer::Done)
    }

    async fn sync(
        &self,
        slot: &mut Option<IncomingSnapshot>,
        id: u64,
        request: &[u8],
    ) -> Result<Vec<u8>, Error> {
        match decode(request, MESSAGE)? {
            Request::Begin { vote, committed } => {
                self.gate.admit(&vote).await?;
                if Some(vote) < self.shard.raft_state().vote {
                    return Err(raft_error("the snapshot is from a former leader"));
                }
                self.record_leader_commit(committed);
                let current = match slot.take() {
                    Some(current) if current.first_id == id => current,
                    _ => IncomingSnapshot {
                        first_id: id,
                        id: runtime::random_u64(),
                        next: 0,
                        staged: Staged::resume(&self.shard).await?,
                    },
                };
                encode_to_vec(&slot.insert(current).id)
            }
            Request::Step {
                number,
                committed,
                bytes_left,
                items,
            } => {
                let Some(current) = slot
                    .as_mut()
                    .filter(|one| one.id == id && !one.staged.is_outdated())
                else {
                    return encode_to_vec(&None::<Vec<Verdict>>);
                };
                let next = number.checked_add(1).filter(|next| *next >= current.next);
                current.next = next.ok_or_else(out_of_order)?;
                self.record_leader_commit(committed);
                self.progress.record_part(request.len(), bytes_left);
                encode_to_vec(&Some(apply_step(&current.staged, id, items).await?))
            }
        }
    }

    async fn install(
        &self,
        received: Option<IncomingSnapshot>,
        vote: Vote,
        meta: SnapshotMeta,
    ) -> Result<PeersAnswer, Error> {
        // Waits for the appends in openraft's queue, which may commit entries.
        self.raft
            .with_raft_state(|_| ())
            .await
            .map_err(raft_error)?;
        let received = received.filter(|one| !one.staged.is_outdated());
        let snapshot = Snapshot::Staged(received.ok_or_else(out_of_order)?.staged);
        let installed = self
            .raft
            .install_full_snapshot(vote, RaftSnapshot { meta, snapshot })
            .await;
        self.progress.end_snapshot();
        if self.is_discarded() {
            return Err(raft_error(
                "the snapshot is not newer than the discarded rows",
            ));
        }
        Ok(PeersAnswer::Raft(encode_to_vec(
            &installed.map_err(raft_error)?,
        )?))
    }
}

fn out_of_order() -> Error {
    Error::Damaged("snapshot: a part is out of order, or its transfer has ended")
}

/// Stores the rows of a step, and compares its hashes. Harmless to repeat.
pub(super) async fn apply_step(
    staged: &Staged,
    transfer: u64,
    items: Items,
) -> Result<Vec<Verdict>, Error> {
    let items = items.parse()?;
    let overlay = Overlay::of(&staged.shard)?;
    let compared = staged.shard.disk.spawn_read(move |_| {
        let (mut verdicts, mut removed, mut received) = (Vec::new(), Vec::new(), Chunk::default());
        for (range, content) in items {
            let (verdict, surplus) = match content {
                Content::Hash { rows, hash } => compare(&overlay, range, transfer, rows, hash)?,
                Content::Rows(chunk) => {
                    received.rows.extend(chunk.rows);
                    (Verdict::Same, Some(range))
                }
            };
            verdicts.push(verdict);
            removed.extend(surplus);
        }
        Ok((verdicts, removed, received))
    });
    let (verdicts, removed, received) = compared.await?;
    staged.remove(removed).await?;
    staged.put(received).await?;
    Ok(verdicts)
}

/// Compares the first `count` rows of a range. If they match, also returns the range of any further
/// rows, which the sender does not have.
fn compare(
    overlay: &Overlay,
    range: KeyRange,
    transfer: u64,
    count: usize,
    hash: [u8; 16],
) -> Result<(Verdict, Option<KeyRange>), Error> {
    let (mut rows, mut hasher) = (overlay.merged(&range), RowHasher::new(transfer));
    let mut mismatch = Verdict::Empty;
    for row in rows.by_ref().take(count) {
        let (_, (key, value)) = row?;
        hasher.add(&key, &value);
        mismatch = Verdict::Different;
    }
    if hasher.finish() != hash {
        return Ok((mismatch, None));
    }
    let surplus = rows.next().transpose()?;
    Ok((
        Verdict::Same,
        surplus.map(|(_, (key, _))| key.to_vec()..range.end),
    ))
}

/// Removes the staged rows of shards that follow the log again, for example the longer log of a new
/// leader. Runs until the task is aborted.
pub(crate) async fn remove_abandoned(disk: &Disk, groups: &[Rc<Group>]) {
    loop {
        disk.activity.batch_applied.notified().await;
        for group in groups {
            let is_old = |index: u64| index + batch_entries() < group.shard.applied_index();
            if group.staged_at.get().is_some_and(is_old)
                && let Ok(mut slot) = group.incoming_snapshot.try_lock()
            {
                *slot = None;
                group.staged_at.set(None);
                group.progress.end_snapshot();
                if let Err(error) = remove_other_generations(&group.shard).await {
                    runtime::warn!("cannot remove an unfinished snapshot: {error}");
                }
            }
        }
    }
}
