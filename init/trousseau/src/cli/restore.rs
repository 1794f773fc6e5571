//! `trousseau restore`.

use super::backup::{Passphrase, arguments, show_report};
use super::{SharedOptions, manage_guests};
use crate::control::connect_for_backup;
use crate::output::{Error, show_output};
use app_commands::{Command, RestoreOptions};
use backup_repository::Arguments;
use std::process::ExitCode;

/// The options that apply only to object store backups.
const STORE_OPTIONS: [&str; 5] = ["backup", "name", "with_keys", "dry_run", "passphrase_file"];

fn only_with_at(group: clap::ArgGroup) -> clap::ArgGroup {
    group.requires("at").conflicts_with_all(STORE_OPTIONS)
}

#[derive(clap::Args)]
#[allow(
    clippy::duplicated_attributes,
    reason = "one function applies to two groups"
)]
#[command(
    mut_group("server_options", only_with_at),
    mut_group("storage_options", only_with_at)
)]
pub(super) struct Options {
    /// A directory, or s3://BUCKET/PREFIX. With --at: the name of a server.
    target: String,
    /// Use the newest backup whose name has this prefix, such as 2027-01-15. The default is the
    /// newest.
    #[arg(long, value_name = "NAME")]
    backup: Option<String>,
    /// Restore only this bucket, without access keys. With --at: let the server use this bucket.
    #[arg(long = "bucket", value_name = "BUCKET")]
    buckets: Vec<String>,
    /// Restore a single --bucket under this name.
    #[arg(long = "as")]
    name: Option<String>,
    /// Also restore access keys, users, rights, roles and certificates, which is the default only
    /// on a new node. With --bucket: the keys and users with rights on it.
    #[arg(long)]
    with_keys: bool,
    /// List the changes without making them.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    passphrase: Passphrase,
    /// Run a server on this node as it was at this time: now, 2027-01-15 or 2027-01-15T03:00, in UTC.
    /// `latest` keeps the data of a replicated volume as it is. `previous` returns to the version and
    /// the data from before the last update.
    #[arg(long, value_name = "TIME", conflicts_with_all = STORE_OPTIONS)]
    at: Option<String>,
    #[command(
        flatten,
        next_help_heading = "With --at, the rights and limits of `install`"
    )]
    server: servers::Options,
    #[command(flatten)]
    storage: servers::StorageOptions,
}

impl Options {
    pub(super) fn run(self, shared: &SharedOptions) -> Result<ExitCode, Error> {
        if let Some(at) = self.at {
            let command = Command::Restore(Box::new(RestoreOptions {
                name: self.target,
                at,
                buckets: self.buckets,
                server: self.server,
                storage: self.storage,
            }));
            return Ok(show_output(
                manage_guests(&shared.data, command)?,
                shared.json,
            ));
        }
        let arguments = Arguments {
            backup: self.backup,
            name: self.name,
            with_keys: self.with_keys,
            is_dry_run: self.dry_run,
            ..arguments(self.target, self.passphrase, self.buckets)
        };
        if arguments.name.is_some() && arguments.buckets.len() != 1 {
            return Err(Error::Usage("--as needs exactly one --bucket".into()));
        }
        let report = backup_repository::restore_from(&arguments, &shared.data, connect_for_backup);
        Ok(show_report(report.map_err(String::from)?, shared.json))
    }
}
