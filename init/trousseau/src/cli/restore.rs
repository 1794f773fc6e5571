//! `trousseau backup restore`, and `restore`, which with `--at` is `app rollback`.

use super::backup::{Passphrase, arguments, show_report};
use super::{SharedOptions, manage_guests};
use crate::control::connect_for_backup;
use crate::output::{Error, show_output, warn};
use crate::running_node::field;
use app_commands::{AppCommand, AppRestoreOptions, ApplicationCommand, Command, RestoreOptions};
use backup_repository::{Arguments, Node, Prepared, Report};
use serde_json::Value;
use std::io::IsTerminal;
use std::path::Path;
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
    #[command(flatten)]
    store: StoreOptions,
    /// Roll back the application named TARGET to this time; see `app rollback`.
    #[arg(long, value_name = "TIME", conflicts_with_all = STORE_OPTIONS)]
    at: Option<String>,
    #[command(
        flatten,
        next_help_heading = "With --at, the rights and limits of `app install`"
    )]
    server: servers::Options,
    #[command(flatten)]
    storage: servers::StorageOptions,
}

#[derive(clap::Args)]
pub(super) struct StoreOptions {
    /// A directory, or s3://BUCKET/PREFIX.
    target: String,
    /// Use the newest backup whose name has this prefix, such as 2027-01-15. The default is the
    /// newest.
    #[arg(long, value_name = "NAME")]
    backup: Option<String>,
    /// Restore only this bucket, without access keys.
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
}

impl Options {
    pub(super) fn run(self, shared: &SharedOptions) -> Result<ExitCode, Error> {
        if let Some(at) = self.at {
            let command = Command::Restore(Box::new(RestoreOptions {
                name: self.store.target,
                at,
                buckets: self.store.buckets,
                server: self.server,
                storage: self.storage,
            }));
            return Ok(show_output(
                manage_guests(&shared.data, command)?,
                shared.json,
            ));
        }
        self.store.run(shared)
    }
}

impl StoreOptions {
    pub(super) fn run(self, shared: &SharedOptions) -> Result<ExitCode, Error> {
        let arguments = Arguments {
            backup: self.backup,
            name: self.name,
            with_keys: self.with_keys,
            is_dry_run: self.dry_run,
            is_terminal: std::io::stdout().is_terminal(),
            ..arguments(self.target, self.passphrase, self.buckets)
        };
        if arguments.name.is_some() && arguments.buckets.len() != 1 {
            return Err(Error::Usage("--as needs exactly one --bucket".into()));
        }
        let report = node_client::context::with_progress(|| {
            backup_repository::restore_from(&arguments, &shared.data, connect_for_backup)
        });
        let mut report = report.map_err(String::from)?;
        if !arguments.is_dry_run {
            announce_volumes(&shared.data, &report);
            restore_applications(&shared.data, &arguments, &mut report);
        }
        Ok(show_report(report, shared.json))
    }
}

/// Makes the sites of restored applications answer 503 until these start.
fn announce_volumes(data: &Path, report: &Report) {
    let buckets = report.facts.get("buckets").and_then(Value::as_array);
    let mut names = buckets.into_iter().flatten().filter_map(Value::as_str);
    if names.any(|name| protocol::volumes::application_of(name).is_some()) {
        // Any later change of an application does this, too.
        let _ = manage_guests(data, Command::Sync);
    }
}

/// Completes the restore of a cluster that `apply` has prepared. If it is interrupted, the
/// next restore starts over with the applications.
fn restore_applications(data: &Path, arguments: &Arguments, report: &mut Report) {
    let Some(Value::Array(names)) = report.facts.get("applications") else {
        return;
    };
    let (backup, mut has_failed) = (field(&report.facts, "backup"), false);
    let mut started = Vec::new();
    for name in names.iter().filter_map(Value::as_str) {
        let mut options = AppRestoreOptions {
            name: name.into(),
            from: Some(arguments.target.clone()),
            backup: Some(backup.into()),
            passphrase: arguments.passphrase.clone(),
            ..AppRestoreOptions::default()
        };
        options.server.yes = !std::io::stdin().is_terminal();
        let command = ApplicationCommand::App(Box::new(AppCommand::Restore(options)));
        match manage_guests(data, Command::Application(command)) {
            Ok((text, _)) => {
                report.lines.push(text.trim_end().into());
                started.push(name.to_owned());
            }
            Err(Error::Failed(why) | Error::Usage(why)) => {
                warn(&format!("{name}: {why}"));
                report.lines.push(format!(
                    "The application {name} was not restored; see `trousseau app restore --help`."
                ));
                (report.is_success, has_failed) = (false, true);
            }
        }
    }
    if has_failed {
        report.lines.push(format!("The backup is unchanged. If the directory lacks an application's volume_key, set up an empty cluster, and run `trousseau backup restore TARGET --backup {backup}` there before `trousseau apply DIR --secrets FILE`."));
    }
    report.lines.push("The backup may have brought back earlier secrets and rights. To check: `trousseau plan DIR --secrets FILE`".into());
    let finish = |socket| Node::run(socket, Prepared::finish).map_err(String::from);
    if let Err(why) = connect_for_backup(data).and_then(finish) {
        report.lines.push(format!("Run this command again before the applications are used, because the end of the restore was not recorded: {why}"));
        report.is_success = false;
    }
    cluster_directory::spread(data, manage_guests, &started);
}
