//! Snapshots of the volume's bucket: on a schedule, and around each deployment.
//!
//! The object `deployment` records which deployment last opened the volume, and the snapshot that
//! was taken just before. If that deployment was never committed, the next writer restores the
//! snapshot. So a failed or interrupted update is undone on whichever node the application runs
//! next.

use crate::Error;
use crate::bucket::Bucket;
use crate::objects::{CALLS_MAX, Objects, each};
use crate::retry::{Failure, retry};
use protocol::applications::{VolumeSettings, VolumeSpec};
use protocol::metadata::request::{DropSnapshot, SnapshotVersions, Snapshots, TakeSnapshot};
use protocol::metadata::{MetadataError, NewObject, SNAPSHOTS_MAX, Snapshot};
use protocol::volumes::{
    BACKUP_SNAPSHOT, DATA_PREFIX, DEPLOYMENT_KEY, Deployment, SCHEDULED_SNAPSHOT, STAGED_PREFIX,
    STAGED_SNAPSHOT, UNDO_SNAPSHOT,
};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::sleep;

/// The number of scheduled snapshots that are kept.
const SCHEDULED_KEPT: usize = 7;

/// The number of snapshots from before deployments that are kept, in addition to the newest.
const UNDO_KEPT: usize = 3;

/// The longest pause between two checks of the schedule.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);

/// Prepares the data for the deployment in `spec`. Can be repeated after a crash at any point.
pub(crate) async fn deploy(
    bucket: &Bucket,
    spec: &VolumeSpec,
    committed: u64,
) -> Result<(), Error> {
    let mut last = load(bucket).await?;
    if let Some(Deployment {
        number,
        undo: Some(name),
        ..
    }) = &last
        && ![spec.deployment, committed].contains(number)
    {
        undo(bucket, name, committed).await?;
        last = load(bucket).await?;
    }
    let mut current = match last {
        Some(last) if last.number == spec.deployment => last,
        _ => begin(bucket, spec, committed, last.is_some()).await?,
    };
    if let Some(snapshot) = current.restoring.take() {
        let is_staged =
            |one: &Snapshot| one.number == snapshot && one.name.starts_with(STAGED_SNAPSHOT);
        let prefix = match list(bucket).await?.iter().any(is_staged) {
            true => STAGED_PREFIX,
            false => "",
        };
        if !revert(bucket, snapshot, prefix).await? {
            return Err(Error::Incomplete);
        }
        save(bucket, &current).await?;
    }
    Ok(())
}

/// Records a new deployment, after a snapshot of the data that it may change.
async fn begin(
    bucket: &Bucket,
    spec: &VolumeSpec,
    committed: u64,
    is_complete: bool,
) -> Result<Deployment, Error> {
    let has_data = committed != 0 || !bucket.page(DATA_PREFIX, None).await?.0.is_empty();
    let is_restore = spec.restore_from.is_some() && spec.deployment != committed;
    if has_data && !is_complete && !is_restore {
        return Err(Error::Incomplete);
    }
    let undo = if committed != 0 || has_data && is_restore {
        let all = list(bucket).await?;
        for old in expired_undo_snapshots(&all).filter(|old| Some(*old) != spec.restore_from) {
            drop_snapshot(bucket, old).await?;
        }
        Some(take(bucket, UNDO_SNAPSHOT).await?)
    } else {
        // The installer has checked that any data is left over from a failed first installation.
        let mut keys = Vec::new();
        bucket
            .list(DATA_PREFIX, None, |key| keys.push(key.into()))
            .await?;
        bucket.delete_all(keys).await?;
        None
    };
    let deployment = Deployment {
        number: spec.deployment,
        undo,
        restoring: spec.restore_from,
    };
    save(bucket, &deployment).await.map(|()| deployment)
}

/// Returns to the snapshot `name`, if the bucket has it.
async fn undo(bucket: &Bucket, name: &str, committed: u64) -> Result<(), Error> {
    let Some(snapshot) = list(bucket).await?.into_iter().find(|one| one.name == name) else {
        return Ok(());
    };
    runtime::info!("undoing a change that was not committed");
    let previous = Deployment {
        number: committed,
        ..Deployment::default()
    };
    match revert(bucket, snapshot.number, "").await? {
        true => save(bucket, &previous).await?,
        false => bucket.delete(DEPLOYMENT_KEY).await?,
    }
    // A backup that began during the change is reading this snapshot.
    let is_reader =
        |one: &Snapshot| one.name.starts_with(BACKUP_SNAPSHOT) && one.number > snapshot.number;
    if list(bucket).await?.iter().any(is_reader) {
        return Ok(());
    }
    // Otherwise failed attempts would displace the snapshots of successful changes.
    drop_snapshot(bucket, snapshot.number).await
}

async fn load(bucket: &Bucket) -> Result<Option<Deployment>, Error> {
    let stored = bucket.get(DEPLOYMENT_KEY).await?;
    let parsed = stored
        .map(|bytes| serde_json::from_slice(&bytes))
        .transpose();
    parsed.map_err(|_| Error::Damaged(DEPLOYMENT_KEY.into()))
}

async fn save(bucket: &Bucket, deployment: &Deployment) -> Result<(), Error> {
    let json = serde_json::to_vec(deployment).unwrap_or_default();
    bucket.put(DEPLOYMENT_KEY, &json).await
}

/// Takes a snapshot whenever the last one is older than the interval. An interval of 0 disables
/// snapshots.
pub(crate) async fn take_on_schedule(bucket: &Bucket, settings: &VolumeSettings) -> ! {
    let interval_ms = settings.spec.snapshot_interval_ms;
    if interval_ms == 0 {
        std::future::pending::<!>().await;
    }
    let check = async || {
        let all = list(bucket).await?;
        let last = all
            .iter()
            .rfind(|one| one.name.starts_with(SCHEDULED_SNAPSHOT))
            .or(all.last());
        if last.is_none_or(|last| runtime::unix_ms().abs_diff(last.at_ms) >= interval_ms) {
            take(bucket, SCHEDULED_SNAPSHOT).await?;
            for old in expired(&list(bucket).await?, SCHEDULED_SNAPSHOT, SCHEDULED_KEPT) {
                drop_snapshot(bucket, old).await?;
            }
        }
        Ok::<_, Error>(())
    };
    let pause = CHECK_INTERVAL.min(Duration::from_millis(interval_ms) / 10);
    // Only a trial delays the first check. Normally it runs at startup, because an application with
    // `--idle` may run only briefly.
    if settings.is_trial {
        sleep(pause).await;
    }
    loop {
        if let Err(error) = check().await {
            runtime::warn!("cannot take the scheduled snapshot: {error}");
        }
        sleep(pause).await;
    }
}

async fn list(bucket: &Bucket) -> Result<Vec<Snapshot>, Error> {
    retry(async |_| {
        Ok(bucket
            .call(Snapshots {
                bucket: bucket.id(),
            })
            .await?)
    })
    .await
}

/// Returns the name of a new snapshot.
async fn take(bucket: &Bucket, prefix: &str) -> Result<String, Error> {
    retry(async |_| {
        let name = format!("{prefix}{}", runtime::unix_ms());
        match bucket
            .call(TakeSnapshot {
                bucket: bucket.id(),
                name,
                until_ms: None,
            })
            .await
        {
            Err(MetadataError::Refused(why)) => Err(Failure::Fatal(Error::Store(format!(
                "cannot take a snapshot (the limit is {SNAPSHOTS_MAX} per volume): {why}"
            )))),
            taken => Ok(taken?.name),
        }
    })
    .await
}

/// The snapshots to remove before a change takes another one.
pub fn expired_undo_snapshots(all: &[Snapshot]) -> impl Iterator<Item = u64> {
    expired(all, UNDO_SNAPSHOT, UNDO_KEPT)
}

/// The numbers of the snapshots with this prefix, except the newest `kept`.
fn expired(all: &[Snapshot], prefix: &'static str, kept: usize) -> impl Iterator<Item = u64> {
    let matching = all.iter().filter(move |one| one.name.starts_with(prefix));
    matching.rev().skip(kept).map(|one| one.number)
}

async fn drop_snapshot(bucket: &Bucket, snapshot: u64) -> Result<(), Error> {
    retry(async |_| {
        Ok(bucket
            .call(DropSnapshot {
                bucket: bucket.id(),
                snapshot,
            })
            .await?)
    })
    .await
}

/// Makes the device's objects equal to those below `prefix` in a snapshot, by merging the two
/// listings. It uses fenced writes, which `RevertBucket` does not. Returns whether that volume is
/// complete.
async fn revert(bucket: &Bucket, snapshot: u64, prefix: &str) -> Result<bool, Error> {
    let mut current = Listing {
        page: VecDeque::new(),
        last: None,
        has_more: true,
    };
    let (mut after, mut is_complete) = (None, false);
    loop {
        let request = || SnapshotVersions {
            bucket: bucket.id(),
            snapshot,
            after: after.clone(),
        };
        let page = retry(async |_| Ok(bucket.call(request()).await?)).await?;
        let mut changes: Vec<(String, Option<NewObject>)> = Vec::new();
        let versions = page
            .versions
            .into_iter()
            .filter_map(|one| Some((one.key.strip_prefix(prefix)?.to_owned(), one.object?)));
        for (key, object) in versions {
            is_complete |= key == DEPLOYMENT_KEY;
            if !key.starts_with(DATA_PREFIX) {
                continue;
            }
            let mut is_unchanged = false;
            while let Some((found, etag)) = current.next_up_to(bucket, Some(&key)).await? {
                is_unchanged = found == key && etag == object.etag;
                changes.extend((found != key).then_some((found, None)));
            }
            changes.extend((!is_unchanged).then_some((key, Some(object))));
        }
        after = page.next;
        while after.is_none()
            && let Some((found, _)) = current.next_up_to(bucket, None).await?
        {
            changes.push((found, None));
        }
        each(changes, CALLS_MAX, async |(key, object)| match object {
            Some(object) => bucket.restore(&key, &object).await,
            None => bucket.delete(&key).await,
        })
        .await?;
        if after.is_none() {
            return Ok(is_complete);
        }
    }
}

/// The keys and ETags of the device's current objects, read one page at a time.
struct Listing {
    page: VecDeque<(String, String)>,
    last: Option<String>,
    has_more: bool,
}

impl Listing {
    /// The next object, unless its key is after `bound`.
    async fn next_up_to(
        &mut self,
        bucket: &Bucket,
        bound: Option<&String>,
    ) -> Result<Option<(String, String)>, Error> {
        if self.page.is_empty() && self.has_more {
            let (page, has_more) = bucket.page(DATA_PREFIX, self.last.as_deref()).await?;
            self.last = page.last().map(|(key, _)| key.clone());
            (self.page, self.has_more) = (page.into(), has_more);
        }
        let is_within = self
            .page
            .front()
            .is_some_and(|(key, _)| bound.is_none_or(|bound| key <= bound));
        Ok(if is_within {
            self.page.pop_front()
        } else {
            None
        })
    }
}
