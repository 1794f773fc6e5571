//! `backup --server` and `restore --at`: a server's files, data and rights in a bucket of the
//! store, so that any node of the cluster can run it.

use super::Node;
use crate::output::Done;
use crate::own_s3::OwnS3;
use crate::running_node::{READY_WITHIN, ask, field};
use backups::DirectoryBackups;
use s3_wire::dates::{iso8601, parse_iso8601};
use serde_json::json;
use servers::Options;
use std::num::NonZeroUsize;

/// Below `NAME/` it has the backups of that server.
const BUCKET: &str = "trousseau-servers";

impl Node<'_> {
    /// The server stops only for the copy on its own disk.
    pub(super) fn back_up(&self, name: &str, keep: Option<&str>) -> Result<Done, String> {
        let keep = keep
            .map_or(Ok(NonZeroUsize::MAX), str::parse)
            .or(Err("--keep: expected a number from 1"))?;
        let server = self.find(name)?;
        let _ = ask(self.data, &["bucket", "create", BUCKET]); // it usually exists
        let (copy, s3) = (server.next(), OwnS3::open(self.data)?);
        let backups = self.backups(&s3, name, true)?;
        self.change.discard(&copy)?; // of a command that was interrupted
        drop(self.snapshot(&server)?);
        let time = iso8601(runtime::unix_ms());
        let added = backups.add(
            &time,
            json!(copy).to_string(),
            &[self.change.tree(&server), self.change.data(&copy)],
            keep.get(),
        );
        let bytes = self
            .change
            .discard(&copy)
            .and(added.map_err(String::from))?;
        let text = format!(
            "backup {time} of {name} is in the bucket {BUCKET}; {} MiB were new\n",
            bytes.div_ceil(1 << 20)
        );
        Ok((
            text,
            json!({"name": name, "backup": time, "written_bytes": bytes}),
        ))
    }

    /// The present data of the server stays on the disk.
    pub(super) fn restore(&self, name: &str, time: &str, words: &[&str]) -> Result<Done, String> {
        let until = start_of_time(time).ok_or(format!(
            "--at {time}: expected now, 2027-01-15 or 2027-01-15T03:00, in UTC"
        ))?;
        let s3 = OwnS3::open(self.data)?;
        let mut backups = self.backups(&s3, name, false)?;
        let (time, backup) = backups.at(&until)?;
        let saved = serde_json::from_str(&backup.note)
            .map_err(|error| format!("backup {time}: {error}"))?;
        let options = Options::restoring(name, saved, words, &self.servers)?;
        self.check_policy(&options.server)?;
        let (mut text, _) = self.replace(&options, READY_WITHIN, |server| {
            backups.restore(
                &backup,
                &[self.change.tree(server), self.change.data(server)],
            )?;
            servers::adopt(&self.change.tree(server), server).map(|()| None)
        })?;
        text += &format!("It has its files and data of {time}.\n");
        let former = self.former(name);
        if let Some(former) = former {
            self.change.remove_tree(former)?;
            text += &format!(
                "Its data until now stays in {}.\n",
                self.change.data(former).display()
            );
        }
        Ok((
            text,
            json!({"name": name, "backup": time, "former_data": former.map(|one| self.change.data(one).display().to_string())}),
        ))
    }

    fn backups(
        &self,
        s3: &OwnS3<'_>,
        name: &str,
        may_be_new: bool,
    ) -> Result<DirectoryBackups, String> {
        let bucket = ask(self.data, &["bucket", "info", BUCKET])
            .map_err(|why| format!("no backups: {why}"))?;
        if !field(&bucket, "owner").is_empty() {
            return Err(format!(
                "the bucket {BUCKET} belongs to a user, who could read and change the backups: delete it first"
            ));
        }
        Ok(DirectoryBackups::open(
            s3.bucket(&format!("{BUCKET}/{name}"))?,
            may_be_new,
        )?)
    }
}

/// The start of a time in ISO 8601, with at least its day; empty for `now`.
fn start_of_time(text: &str) -> Option<String> {
    if text == "now" {
        return Some(String::new());
    }
    let text = text.trim_end_matches('Z').replace(' ', "T");
    let rest = "T00:00:00.000Z".get(text.len().checked_sub("2027-01-15".len())?..)?;
    parse_iso8601(&format!("{text}{rest}")).map(|_| text)
}
