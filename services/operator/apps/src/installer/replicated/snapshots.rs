//! `backup --server`, `restore --at` and `volume delete` for an application with a replicated volume.

use super::restored::warn_unsigned;
use crate::flush::{flush, warn_unflushed};
use crate::installer::backup::parse_time_prefix;
use crate::installer::kept_version::{self, PREVIOUS};
use crate::installer::{Installer, ask_yes_no};
use crate::progress::notice;
use crate::{Error, Result};
use node_client::output::Output;
use node_client::running_node::{ServiceList, query};
use protocol::metadata::request::{DropSnapshot, Snapshots, TakeSnapshot};
use protocol::metadata::{BucketId, SNAPSHOTS_MAX, Snapshot};
use protocol::volumes::{
    BACKUP_SNAPSHOT, DEPLOYMENT_KEY, STAGED_SNAPSHOT, UNDO_SNAPSHOT, bucket_of,
};
use s3_wire::dates::iso8601;
use serde_json::json;
use servers::{Options, Server};

/// The name prefix of the snapshots that `backup --server` takes.
const MANUAL_SNAPSHOT: &str = "manual-";

/// The name prefix of the snapshots from which a running command reads the current files.
pub(super) const READER_SNAPSHOT: &str = "reading-";

/// Leaves room for the snapshots of the volume service and of `trousseau backup`.
const MANUAL_SNAPSHOTS_MAX: usize = SNAPSHOTS_MAX - 30;

/// The value of `--at` that keeps the data as it is.
pub(super) const LATEST: &str = "latest";

impl Installer<'_> {
    pub(super) fn snapshots(&self, name: &str) -> Result<(BucketId, Vec<Snapshot>)> {
        let bucket = self
            .records()
            .bucket(name)?
            .ok_or(Error::NoBucket(bucket_of(name)))?;
        Ok((bucket, self.records().call(Snapshots { bucket })?))
    }

    /// Takes a snapshot while the application runs, and keeps the newest `keep` manual snapshots.
    pub(crate) fn take_snapshot(&self, server: &Server, keep: usize) -> Result<Output> {
        let name = &server.name;
        let (bucket, mut manual) = self.snapshots(name)?;
        manual.retain(|one| one.name.starts_with(MANUAL_SNAPSHOT));
        let measured = ServiceList::measure(self.data).map_err(Error::from);
        // A snapshot of a failing file system must not displace a good one.
        let keep = match measured.and_then(|measured| flush(self.data, &measured, server)) {
            Ok(()) => keep,
            Err(error @ Error::Flush(..)) => return Err(error),
            Err(why) => {
                warn_unflushed(server, &format!("{why}; all older snapshots are kept"));
                usize::MAX
            }
        };
        if keep.min(manual.len() + 1) > MANUAL_SNAPSHOTS_MAX {
            return Err(Error::TooManySnapshots(MANUAL_SNAPSHOTS_MAX));
        }
        let take = TakeSnapshot {
            bucket,
            name: format!("{MANUAL_SNAPSHOT}{}", runtime::unix_ms()),
            until_ms: None,
        };
        let (time, mut removed) = (iso8601(self.records().call(take)?.at_ms), Vec::new());
        for old in manual.iter().take((manual.len() + 1).saturating_sub(keep)) {
            self.records().call(DropSnapshot {
                bucket,
                snapshot: old.number,
            })?;
            removed.push(iso8601(old.at_ms));
        }
        let text = format!(
            "Created snapshot {time} of {name} in bucket {}.\n",
            bucket_of(name)
        );
        Ok((
            text,
            json!({"name": name, "backup": time, "written_bytes": 0, "removed": removed}),
        ))
    }

    /// Whether `restore` refers to a replicated volume rather than to a backup of a directory.
    pub(crate) fn has_volume(&self, name: &str) -> Result<bool> {
        match self.previous(name) {
            Some(local) if local.volume.is_none() => Ok(false),
            _ => Ok(self
                .records()
                .record(name)?
                .is_some_and(|found| found.header.deployment != 0)),
        }
    }

    /// The name of the snapshot that the volume service took before the last change.
    pub(crate) fn last_undo_snapshot(&self, name: &str) -> Result<Option<String>> {
        let mut names = self.snapshots(name)?.1.into_iter().map(|one| one.name);
        Ok(names.rfind(|name| name.starts_with(UNDO_SNAPSHOT)))
    }

    /// Takes that snapshot for a partial update, which the volume service does not notice.
    pub(crate) fn take_undo_snapshot(&self, name: &str) -> Result<String> {
        let (bucket, all) = self.snapshots(name)?;
        for snapshot in volume::expired_undo_snapshots(&all) {
            self.records().call(DropSnapshot { bucket, snapshot })?;
        }
        let name = format!("{UNDO_SNAPSHOT}{}", runtime::unix_ms());
        Ok(self
            .records()
            .call(TakeSnapshot {
                bucket,
                name,
                until_ms: None,
            })?
            .name)
    }

    /// The version and the snapshot that `--at TIME` selects.
    fn select<'a>(&self, last: &'a Server, time: &str) -> Result<(&'a Server, Option<Snapshot>)> {
        if time == LATEST {
            return Ok((last, None));
        }
        let (_, all) = self.snapshots(&last.name)?;
        if time != PREVIOUS {
            return Ok((last, Some(choose(all, time)?)));
        }
        let kept = kept_version::of(last)?;
        let found = all
            .into_iter()
            .find(|one| Some(&one.name) == kept.snapshot.as_ref());
        let found = found.ok_or(Error::UndoSnapshotGone)?;
        Ok((&kept.server, Some(found)))
    }

    /// Runs the application on the data of a snapshot.
    pub(crate) fn restore_volume(
        &self,
        name: &str,
        time: &str,
        options: Options,
    ) -> Result<Output> {
        let stored = self.records().record(name)?.ok_or(Error::RecordGone)?;
        let trusted = self.records().exchange_trust()?;
        if !stored.is_signed_by(&trusted) {
            if time != LATEST || self.find(name).is_ok() {
                return Err(Error::NotRestorable(
                    name.into(),
                    self.untrusted_reason(name, &stored)?.into(),
                ));
            }
            warn_unsigned(name);
        }
        let last = stored.open()?.server;
        let (version, snapshot) = self.select(&last, time)?;
        let number = snapshot.as_ref().map(|one| one.number);
        let installed = match &snapshot {
            _ if time == PREVIOUS => self.plan_rollback(&last)?,
            Some(Snapshot { at_ms, .. }) => {
                let time = iso8601(*at_ms);
                notice(&format!(
                    "This discards all that {name} has written to its data since {time}.\n"
                ));
                self.servers.clone()
            }
            None => self.servers.clone(),
        };
        let mut outcome = self.run_saved(version, "", number, options, &installed)?;
        if self.previous(name).is_none() {
            // `backup restore` has brought back the key that the new version replaces.
            self.delete_key(&last)?;
        }
        let time = snapshot.map(|one| iso8601(one.at_ms));
        if let Some(time) = &time {
            outcome.text += &format!(
                "Restored its data from {time}. The previous data is kept as a snapshot; see `trousseau bucket snapshot list {}`.\n",
                bucket_of(name)
            );
        }
        outcome.fields = json!({"name": name, "backup": time, "former_data": null});
        outcome.into_output()
    }

    /// Deletes the data, the snapshots and the files of an uninstalled application.
    pub(crate) fn delete_volume(&self, name: &str, is_confirmed: bool) -> Result<Output> {
        let (bucket, snapshots) = self.snapshots(name)?;
        let header = self
            .records()
            .record(name)?
            .map(|found| found.header)
            .unwrap_or_default();
        if header.is_installed {
            return Err(Error::StillInstalled(name.into()));
        }
        notice(&format!(
            "This deletes all data of {name} on all nodes, and its {}.\n",
            protocol::text::count(snapshots.len(), "snapshot")
        ));
        if !is_confirmed && !ask_yes_no("Delete it?") {
            return Err(Error::DeletionDeclined);
        }
        // This fails if another node has installed it meanwhile.
        let user = self.records().claim_volume(name)?;
        self.publish(&Server::without_data(name, user, header.serial + 1), false)?;
        for Snapshot { number, .. } in snapshots {
            self.records().call(DropSnapshot {
                bucket,
                snapshot: number,
            })?;
        }
        // In this order, an interruption leaves a volume that is known to be incomplete.
        for prefix in [DEPLOYMENT_KEY, ""] {
            self.delete_objects(&bucket_of(name), prefix, |_| true)?;
        }
        query(self.data, &["bucket", "delete", &bucket_of(name)])?;
        Ok((
            format!("Deleted the volume of {name}.\n"),
            json!({"name": name}),
        ))
    }
}

/// The last snapshot at or before `time`. `now` skips the snapshots taken before a change, so that
/// a repeated restore has the same result.
pub(super) fn choose(mut all: Vec<Snapshot>, time: &str) -> Result<Snapshot> {
    let until = parse_time_prefix(time)?;
    // These belong to a running command. `snapshot create` can use any other name.
    let internal = [
        BACKUP_SNAPSHOT,
        STAGED_SNAPSHOT,
        READER_SNAPSHOT,
        "restore-",
    ];
    all.retain(|one| !internal.iter().any(|kind| one.name.starts_with(kind)));
    let matches = |one: &&Snapshot| match iso8601(one.at_ms) {
        _ if until.is_empty() => !one.name.starts_with(UNDO_SNAPSHOT),
        taken => taken < until || taken.starts_with(&until),
    };
    all.iter().rfind(matches).cloned().ok_or_else(|| {
        let times = Vec::from_iter(
            all.iter()
                .map(|one| iso8601(one.at_ms))
                .chain([LATEST.into()]),
        );
        Error::NoSnapshot(time.into(), times.join(", "))
    })
}
