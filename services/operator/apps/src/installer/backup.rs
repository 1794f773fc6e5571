//! `backup --server` and `restore --at`: a server's files, data and rights in a bucket of the
//! store, so that any node of the cluster can run it.

use super::kept_version::PREVIOUS;
use super::{Installer, Prepared};
use crate::progress::notice;
use crate::{Error, Result};
use backup_repository::DirectoryBackups;
use node_client::local_s3::LocalS3;
use node_client::output::Output;
use node_client::running_node::{READY_TIMEOUT, field};
use s3_wire::dates::{iso8601, parse_iso8601};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use servers::{Options, Origin, Retention, Server, Storage};
use std::num::NonZeroUsize;
use store_commands::server_backups::{BUCKET, marker};

/// The JSON metadata stored with a backup.
#[derive(Serialize, Deserialize)]
struct Note {
    #[serde(flatten)]
    server: Server,
    origin: Option<Origin>,
}

impl Installer<'_> {
    /// Backs up a server, which is stopped only while its data is copied locally.
    pub(crate) fn back_up(&self, name: &str, retention: Retention) -> Result<Output> {
        let server = self.find(name)?;
        if server.runtime.is_some() {
            return Err(Error::RuntimeBackup(name.into()));
        }
        if server.volume.is_some() {
            return self.take_snapshot(&server, retention.keep.get());
        }
        super::plan::check_ids(self.data, &server)?;
        let (copy, s3) = (server.next(), LocalS3::open(self.data)?);
        let backups = self.backups(&s3, name, true)?;
        let existing = origins(&backups);
        let nodes = self.records().node_rows()?;
        let (own, others) = nodes.split_first().ok_or(Error::KeyUnknown)?;
        let others = others.iter().filter(|one| field(one, "state") != "left");
        let others: Vec<&str> = others.map(|one| field(one, "key")).collect();
        let origin = origin_after(own, &existing);
        let expired = retention.expired(&existing, &origin.node_key, &others);
        self.change.discard(&copy)?; // left by an interrupted command
        drop(self.snapshot(&server)?);
        let time = iso8601(runtime::unix_ms());
        let note = Note {
            server: copy.clone(),
            origin: Some(origin.clone()),
        };
        let added = backups.add(
            &time,
            json!(note).to_string(),
            &[self.change.tree(&server), self.change.data(&copy)],
            server.owners(),
            &expired,
        );
        let (bytes, removed) = self
            .change
            .discard(&copy)
            .and(added.map_err(String::from))?;
        let bucket = s3.bucket(BUCKET)?;
        bucket.put(&marker(name, &origin.node_key), time.as_bytes())?;
        let mut text = format!(
            "Created backup {time} of {name} in bucket {BUCKET} ({} MiB new).\n",
            bytes.div_ceil(1 << 20)
        );
        let is_member =
            |one: &Origin| one.node_key == origin.node_key || others.contains(&&*one.node_key);
        let former = existing
            .iter()
            .filter(|(_, one)| !one.as_ref().is_some_and(is_member))
            .count();
        let count = retention.keep;
        if former > 0 && count != NonZeroUsize::MAX && !retention.former_nodes {
            text += &format!(
                "Backups of former members and of release 0.2 are kept ({former}); `--keep {count} --former-nodes` includes them.\n"
            );
        }
        if removed.len() < expired.len() {
            text += "No old backup was removed, because a restore is reading them.\n";
        }
        Ok((
            text,
            json!({"name": name, "backup": time, "written_bytes": bytes, "removed": removed}),
        ))
    }

    /// Restores a server from a backup. Its current data is kept on disk.
    pub(crate) fn restore(&self, name: &str, time: &str, options: Options) -> Result<Output> {
        if !options.storage.local && self.has_volume(name)? {
            return self.restore_volume(name, time, options);
        }
        self.restore_directory(name, name, time, options)
    }

    /// Restores a local server from the backups in this `folder` of the bucket.
    pub(super) fn restore_directory(
        &self,
        name: &str,
        folder: &str,
        time: &str,
        options: Options,
    ) -> Result<Output> {
        if options.storage.required_storage(self.previous(name))? == Storage::Replicated {
            return Err(Error::LocalBackup(name.into()));
        }
        if time == PREVIOUS {
            return self.restore_kept_version(name, options);
        }
        let until = parse_time_prefix(time)?;
        let s3 = LocalS3::open(self.data)?;
        let mut backups = self.backups(&s3, folder, false)?;
        let (time, backup) = backups.at(&until)?;
        let note: Note = serde_json::from_str(&backup.note)
            .map_err(|error| Error::BackupNote(time.clone(), error))?;
        let mut options = options.restore(name, note.server.clone(), &self.servers)?;
        self.check_policy(&options.server)?;
        notice(&format!("This copy of {name} was made at {time}.\n"));
        self.confirm(&mut options)?;
        let mut outcome = self.replace(&options, |server| {
            backups.restore(
                &backup,
                &[self.change.tree(server), self.change.data(server)],
                server.owners(),
            )?;
            self.renew_credentials(server, &note.server)?;
            Ok(Prepared {
                timeout: server
                    .container_names()
                    .map_or(READY_TIMEOUT, |_| super::APPLICATION_TIMEOUT),
                ..Prepared::restored()
            })
        })?;
        outcome.text += &format!("Restored its files and data from {time}.\n");
        if let Some(Origin { node, .. }) = note.origin {
            outcome.text += &format!("The backup was made by node {}.\n", node.escape_debug());
        }
        let previous = self.previous(name);
        if let Some(previous) = previous {
            self.change.keep_passwords(previous)?;
            self.change.remove_tree(previous)?;
            self.change.remove_scratch(previous)?;
            outcome.text += &format!(
                "The previous data is kept in {}.\n",
                self.change.visible_data(previous).display()
            );
        }
        let former = previous.map(|one| self.change.visible_data(one).display().to_string());
        outcome.fields = json!({"name": name, "backup": time, "former_data": former});
        outcome.into_output()
    }

    fn backups(
        &self,
        s3: &LocalS3<'_>,
        folder: &str,
        may_be_new: bool,
    ) -> Result<DirectoryBackups> {
        let bucket = s3.private_bucket(&format!("{BUCKET}/{folder}"), may_be_new);
        let bucket = bucket.map_err(Error::NoBackups)?;
        Ok(DirectoryBackups::open(bucket, may_be_new)?)
    }
}

/// The origin of a new backup by member `own`, numbered after the `existing` backups.
fn origin_after(own: &Value, existing: &[(String, Option<Origin>)]) -> Origin {
    let origins = existing.iter().filter_map(|(_, origin)| origin.as_ref());
    let last = origins.map(|origin| origin.sequence).max();
    Origin {
        node_key: field(own, "key").into(),
        node: field(own, "name").into(),
        sequence: last.unwrap_or(0).saturating_add(1),
    }
}

/// The time and the origin of each backup.
fn origins(backups: &DirectoryBackups) -> Vec<(String, Option<Origin>)> {
    let origin = |note: String| serde_json::from_str::<Note>(&note).ok()?.origin;
    let notes = backups.notes().into_iter();
    notes
        .map(|(time, note)| (time, note.and_then(origin)))
        .collect()
}

/// Parses a prefix of an ISO 8601 timestamp that includes at least the date; empty for `now`.
pub(super) fn parse_time_prefix(time: &str) -> Result<String> {
    if time == "now" {
        return Ok(String::new());
    }
    let text = time.trim_end_matches('Z').replace(' ', "T");
    let rest = text
        .len()
        .checked_sub("2027-01-15".len())
        .and_then(|at| "T00:00:00.000Z".get(at..));
    let parsed = rest.and_then(|rest| parse_iso8601(&format!("{text}{rest}")));
    parsed.map(|_| text).ok_or(Error::InvalidTime(time.into()))
}
