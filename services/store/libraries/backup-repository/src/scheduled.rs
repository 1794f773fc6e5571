//! A backup that the `backup-writer` service makes. No operator reads its warnings as it runs, so it
//! refuses a target that the command would only warn about.

use crate::files::Files;
use crate::locks::{Access, Lock};
use crate::node::Node;
use crate::record_parts::Detail;
use crate::repository::Repository;
use crate::restore::is_restored;
use crate::restore::staging::stage;
use crate::snapshots::Interruption;
use crate::storage::Storage;
use crate::targets::bucket_address;
use crate::{Arguments, Failure, Result, backup, catalog, command, process};
use protocol::Channel;
use protocol::backup_writer::{
    BackupAnswer, BackupCall, TargetLocation, WriteBackup, WrittenBackup,
};
use protocol::message;
use protocol::message::Message;
use s3_client::Bucket;
use serde_json::Value;
use std::time::Duration;

/// The interval between progress messages, which go to the node's log.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10 * 60);
/// The limits of answers, which must fit in one message.
const LIST_BYTES_MAX: usize = 100_000;
const LISTED_BUCKETS_MAX: usize = 1_000;
const REPORT_LINES_MAX: usize = 40;
const REPORT_LINE_CHARS_MAX: usize = 300;

/// Where a scheduled backup goes.
pub enum ScheduledTarget {
    /// A prefix in a bucket.
    Bucket(Box<Bucket>),
    /// The root directory of this process.
    Root(TargetLocation),
}

/// One use of the configured target.
pub struct ScheduledBackup {
    /// The configured target.
    pub target: ScheduledTarget,
    /// The passphrase of an encrypted target.
    pub passphrase: Option<String>,
    /// The number of backups to keep.
    pub keep: Option<usize>,
    /// Identifies the locks and snapshots that an interrupted backup of this node has left.
    pub node_key: String,
    /// The connections to metadata and to the block-store.
    pub connections: [Channel; 2],
}

impl ScheduledBackup {
    /// Carries out a call, and blocks until it has ended. Only one may run on a node at a time.
    ///
    /// # Errors
    /// No backup was created, the target cannot be read, or a restore is incomplete.
    pub fn run(self, call: BackupCall) -> Result<BackupAnswer> {
        process::set_service_tag(&self.node_key);
        let storage = match &self.target {
            ScheduledTarget::Bucket(bucket) => Storage::probed(bucket)?,
            ScheduledTarget::Root(_) => Storage::Directory("/".into()),
        };
        let open = |storage| Repository::for_reading(storage, self.passphrase.as_deref());
        match call {
            BackupCall::Write(call) => self.write(storage, &call),
            _ if !Files::exist(&storage)? => Ok(BackupAnswer::Refused(message!(
                "target-empty",
                "the target has no backups"
            ))),
            BackupCall::Stage(wanted) => {
                let mut repository = open(storage)?;
                Node::run_over(self.connections, async |node| {
                    let backup = stage(node, &mut repository, &wanted).await?;
                    let line = format!("Read {} from backup {backup}.", wanted.name);
                    Ok(BackupAnswer::Restored(vec![line]))
                })
            }
            BackupCall::List => Self::list(open(storage)?).map(BackupAnswer::Listed),
            BackupCall::Restore {
                bucket,
                backup,
                destination,
            } => {
                let arguments = Arguments {
                    buckets: vec![bucket],
                    backup,
                    name: destination,
                    is_console: true,
                    ..Arguments::default()
                };
                let repository = open(storage)?;
                self.restore(repository, &arguments)
                    .map(BackupAnswer::Restored)
            }
        }
    }

    fn list(mut repository: Repository) -> Result<String> {
        let Value::Array(mut all) = command::list_backups(&mut repository)?.facts else {
            return Ok("[]".into());
        };
        for backup in &mut all {
            if let Some(Value::Array(buckets)) = backup.get_mut("buckets") {
                buckets.truncate(LISTED_BUCKETS_MAX);
            }
        }
        let mut bytes = 0;
        let newest = all.iter().rev().take_while(|backup| {
            bytes += backup.to_string().len() + 1;
            bytes < LIST_BYTES_MAX
        });
        let older = all.len() - newest.count();
        Ok(Value::from(all.split_off(older)).to_string())
    }

    fn restore(self, mut repository: Repository, arguments: &Arguments) -> Result<Vec<String>> {
        let outcome = Node::run_over(self.connections, async |node| {
            command::restore_into(node, &mut repository, arguments).await
        })?;
        let report = command::restore_report(repository, arguments, outcome);
        let lines = report.lines.iter().take(REPORT_LINES_MAX);
        let lines = lines.map(|line| line.chars().take(REPORT_LINE_CHARS_MAX).collect());
        let lines: Vec<String> = lines.collect();
        match report.is_success {
            true => Ok(lines),
            false => Err(Failure(format!(
                "the restore is incomplete. {}",
                lines.join("\n")
            ))),
        }
    }

    fn write(self, storage: Storage, call: &WriteBackup) -> Result<BackupAnswer> {
        let (address, location) = match &self.target {
            ScheduledTarget::Bucket(bucket) => (bucket_address(bucket), TargetLocation::External),
            ScheduledTarget::Root(location) => (call.target.clone(), *location),
        };
        if let Some(why) = refusal(&storage, location, call)? {
            return Ok(BackupAnswer::Refused(why));
        }
        storage.create()?;
        let Some(lock) = Lock::try_take(&storage, Access::Write)? else {
            return Ok(BackupAnswer::Locked);
        };
        let mut repository =
            Repository::with_write_lock(storage, lock, self.passphrase.as_deref())?;
        let snapshots = Interruption::default().snapshots(&repository.id_of(address.as_bytes()));
        let result = Node::run_over(self.connections, async |node| {
            if call.previous.is_none()
                && !call.is_new
                && awaits_restore(node, &mut repository).await?
            {
                return Ok(None);
            }
            backup::backup(node, &mut repository, &snapshots, &[], PROGRESS_INTERVAL)
                .await
                .map(Some)
        })?;
        let Some(result) = result else {
            return Ok(BackupAnswer::Refused(message!(
                "target-awaits-restore",
                "it has the backups of another cluster. Restore them first, or run `trousseau backup now --new`"
            )));
        };
        let name = result.name.clone();
        let (lines, is_success) =
            match command::finish_backup(repository, result, self.keep, Vec::new()) {
                Ok(report) => (report.lines, report.is_success),
                Err(error) => (vec![format!("Created backup {name}."), error.0], false),
            };
        let mut lines = lines.iter().map(|line| line.trim());
        Ok(BackupAnswer::Written(WrittenBackup {
            name,
            summary: lines.next().unwrap_or_default().into(),
            problem: Some(Vec::from_iter(lines).join(" ")).filter(|text| !text.is_empty()),
            is_success,
            location,
        }))
    }
}

/// Whether all backups are those of another cluster, which this one may be about to replace. A
/// backup before the restore would become the newest, and be restored in their place.
async fn awaits_restore(node: &Node, repository: &mut Repository) -> Result<bool> {
    let (own, mut has_foreign) = (node.origin().await?, false);
    for name in repository.backups().iter().rev() {
        match catalog::read(repository, name, Detail::Head)?.and_then(|backup| backup.scope) {
            Some(scope) if own.as_ref() == Some(&scope.origin) => return Ok(false),
            scope => has_foreign |= scope.is_some(),
        }
    }
    Ok(has_foreign && !is_restored(node, repository).await?)
}

/// Refuses a target that may be the mount point of a missing disk, or that has lost its backups.
fn refusal(
    storage: &Storage,
    location: TargetLocation,
    call: &WriteBackup,
) -> Result<Option<Message>> {
    let question = match storage {
        Storage::Directory(_) => message!("is-disk-mounted", " Is its disk mounted?"),
        Storage::Bucket(_) => Message::default(),
    };
    Ok(match (call.previous, location) {
        _ if call.is_new => None,
        (None | Some(TargetLocation::External), TargetLocation::Local) => Some(message!(
            "target-local",
            "the directory is on this node's own file system.{question} To back up there anyway, run `trousseau backup now --new`",
            question
        )),
        (Some(_), _) if !Files::exist(storage)? => Some(message!(
            "target-lost-backups",
            "the earlier backups are missing.{question} To start over there, run `trousseau backup now --new`",
            question
        )),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use TargetLocation::{External, Local};

    #[test]
    fn mount_point_without_its_disk_is_refused() {
        let [empty, used] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        Repository::for_writing(Storage::Directory(used.path().into()), None).unwrap();
        for (directory, previous, location, is_accepted) in [
            (&empty, None, External, true),
            (&empty, None, Local, false),
            (&empty, Some(External), External, false),
            (&empty, Some(Local), Local, false),
            (&used, None, Local, false),
            (&used, Some(External), Local, false),
            (&used, Some(External), External, true),
            (&used, Some(Local), Local, true),
        ] {
            let accepts = |is_new| {
                let call = WriteBackup {
                    target: String::new(),
                    previous,
                    is_new,
                };
                let storage = Storage::Directory(directory.path().into());
                refusal(&storage, location, &call).unwrap().is_none()
            };
            assert_eq!(accepts(false), is_accepted, "{previous:?} {location:?}");
            assert!(accepts(true));
        }
    }
}
