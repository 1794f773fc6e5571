//! `trousseau backup`.

use super::{SharedOptions, manage_guests, restore};
use crate::control::{self, connect_for_backup};
use crate::output::{Error, show, show_output, warn};
use crate::running_node::has_backup_schedule;
use app_commands::BackupOptions;
use backup_repository::{Arguments, Report, read_passphrase};
use clap::{Args, Subcommand};
use command_syntax::{admin_unaudited, local};
use node_client::context;
use protocol::roles::Role;
use protocol::volumes::bucket_of;
use servers::{Server, State};
use std::num::NonZeroUsize;
use std::path::Path;
use std::process::ExitCode;

#[derive(Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(super) struct Options {
    #[command(subcommand)]
    command: Option<Command>,
    /// A directory, or s3://BUCKET/PREFIX.
    #[arg(required_unless_present = "server")]
    target: Option<String>,
    #[command(flatten)]
    create: CreateOptions,
    /// Instead of a TARGET: copy this installed server with its data into the store, or take a
    /// snapshot of its replicated volume.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["target", "buckets", "new", "passphrase_file"])]
    server: Option<String>,
    /// With --server and --keep: also count and remove the backups of former members.
    #[arg(long, requires = "keep", conflicts_with = "target")]
    former_nodes: bool,
}

#[derive(Args)]
struct CreateOptions {
    /// Back up only this bucket. The default is all buckets and the access keys.
    #[arg(long = "bucket", value_name = "BUCKET")]
    buckets: Vec<String>,
    /// Keep N backups, and remove this cluster's older backups that have the same --bucket options.
    #[arg(long, value_name = "N", value_parser = count)]
    keep: Option<NonZeroUsize>,
    /// Accept a target whose earlier backups are gone.
    #[arg(long)]
    new: bool,
    #[command(flatten)]
    passphrase: Passphrase,
}

#[derive(Subcommand)]
enum Command {
    /// Make an incremental backup to a directory or another S3 store.
    ///
    /// The exit status is 1 if the node cannot read an object. For s3://, set AWS_ENDPOINT_URL,
    /// AWS_REGION, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and AWS_CA_BUNDLE for a private
    /// certificate authority. See docs/operations/backup.md.
    #[command(add = local("backup create /mnt/usb/trousseau --keep 30"))]
    Create {
        /// A directory, or s3://BUCKET/PREFIX.
        target: String,
        #[command(flatten)]
        options: CreateOptions,
    },
    /// Restore missing data from a backup.
    ///
    /// The exit status is 1 if it finds damage or cannot restore an object. See
    /// docs/operations/backup.md.
    #[command(add = local("backup restore /mnt/usb/trousseau --bucket photos --as photos-copy"))]
    Restore(restore::StoreOptions),
    #[command(flatten)]
    Scheduled(store_commands::BackupCommand),
    /// List the backups, oldest first.
    #[command(add = admin_unaudited("backup list\nbackup list /mnt/usb/trousseau"))]
    #[command(mut_arg("passphrase_file", |option| option.requires("target")))]
    List {
        /// On the command line: a directory, or s3://BUCKET/PREFIX. Without it, the node lists the
        /// newest backups in the target of `[backup]`.
        target: Option<String>,
        #[command(flatten)]
        passphrase: Passphrase,
    },
    /// Read all backups, and report what is damaged or missing.
    ///
    /// The exit status is 1 if there is any damage.
    #[command(add = local("backup check s3://offsite/trousseau"))]
    Check(Target),
    /// Remove a backup, and the data that no other backup needs.
    #[command(add = local("backup delete /mnt/usb/trousseau --backup 2027-01-15T03-00-00Z"))]
    Delete {
        #[command(flatten)]
        target: Target,
        /// The backup's exact name.
        #[arg(long, value_name = "NAME")]
        backup: String,
    },
}

#[derive(Args)]
struct Target {
    /// A directory, or s3://BUCKET/PREFIX.
    target: String,
    #[command(flatten)]
    passphrase: Passphrase,
}

#[derive(Args)]
pub(super) struct Passphrase {
    /// The first line of FILE is the passphrase that encrypts the target. The first backup sets it.
    #[arg(id = "passphrase_file", long = "passphrase-file", value_name = "FILE")]
    #[arg(value_parser = |file: &str| read_passphrase(file).map_err(|why| format!("{file}: {why}")))]
    text: Option<String>,
}

impl Options {
    pub(super) fn run(
        self,
        shared: &SharedOptions,
        send_to_node: impl FnOnce() -> Result<ExitCode, Error>,
    ) -> Result<ExitCode, Error> {
        if let Some(server) = self.server {
            let command = app_commands::Command::Backup(BackupOptions {
                server,
                keep: self.create.keep,
                former_nodes: self.former_nodes,
            });
            return Ok(show_output(
                manage_guests(&shared.data, command)?,
                shared.json,
            ));
        }
        let to_arguments = |target: Target| arguments(target.target, target.passphrase, Vec::new());
        let report = match self.command {
            Some(Command::Scheduled(_)) => return send_to_node(),
            Some(Command::Create { target, options }) => return options.run(target, shared),
            Some(Command::Restore(options)) => return options.run(shared),
            Some(Command::List { target: None, .. }) => {
                let args = ["backups", "list"].map(String::from);
                return Ok(control::run(&shared.data, &args, shared.json)?);
            }
            Some(Command::List {
                target: Some(target),
                passphrase,
            }) => backup_repository::list(&arguments(target, passphrase, Vec::new())),
            Some(Command::Check(target)) => backup_repository::check(&to_arguments(target)),
            Some(Command::Delete { target, backup }) => {
                backup_repository::delete(&to_arguments(target), &backup)
            }
            None => {
                let target = self.target.unwrap_or_default();
                check_not_mistyped(&target, &shared.data)?;
                return self.create.run(target, shared);
            }
        };
        Ok(show_report(report.map_err(String::from)?, shared.json))
    }
}

impl CreateOptions {
    fn run(self, target: String, shared: &SharedOptions) -> Result<ExitCode, Error> {
        let mut arguments = Arguments {
            keep: self.keep.map(NonZeroUsize::get),
            is_new: self.new,
            is_remote: context::is_selected(),
            ..arguments(target, self.passphrase, self.buckets)
        };
        let is_flushed = prepare_applications(&shared.data, &arguments.buckets);
        // A backup of a failing file system must not displace a good one.
        if !is_flushed && arguments.keep.take().is_some() {
            warn("all older backups are kept, because a volume was not flushed");
        }
        let report = context::with_progress(|| {
            backup_repository::back_up(&arguments, &shared.data, connect_for_backup)
        });
        Ok(show_report(report.map_err(String::from)?, shared.json))
    }
}

/// Flushes the replicated volumes among `buckets`, and warns of data that is on this node only.
/// Returns whether all volumes were flushed.
fn prepare_applications(data: &Path, buckets: &[String]) -> bool {
    let mut replicated = Vec::new();
    let installed = apps::installed(data).unwrap_or_default().into_iter();
    for Server {
        name,
        volume,
        runtime,
        ..
    } in installed.filter(|one| one.state != State::Stopped)
    {
        match volume {
            Some(_) if buckets.is_empty() || buckets.contains(&bucket_of(&name)) => {
                replicated.push(name)
            }
            None if buckets.is_empty() && runtime.is_none() => warn(&format!(
                "the data of {name} is on this node only; this backup has only the copies that `trousseau app backup {name}` has made"
            )),
            _ => {}
        }
    }
    if replicated.is_empty() {
        return true;
    }
    match manage_guests(data, app_commands::Command::Flush(replicated)) {
        Ok((_, is_flushed)) => is_flushed == true,
        Err(Error::Failed(why) | Error::Usage(why)) => {
            warn(&format!(
                "the applications' volumes were not flushed: {why}"
            ));
            false
        }
    }
}

/// In release 0.3, `backup create` backed up to the directory `create`. It still does if that
/// directory exists and no target follows.
pub(super) fn with_old_target(
    definitions: &clap::Command,
    args: Vec<String>,
    is_directory: fn(&Path) -> bool,
) -> Vec<String> {
    if let [command, word, rest @ ..] = args.as_slice()
        && command == "backup"
        && ["create", "restore", "result", "show"].contains(&word.as_str())
        && is_directory(Path::new(word))
    {
        let old = [&[command.clone(), format!("./{word}")], rest].concat();
        if command_syntax::parse(definitions, &old, Role::Admin).is_ok() {
            return old;
        }
    }
    args
}

/// On a node with `[backup]`, a word such as `nwo` is a mistyped command rather than a new
/// directory, which would get an unencrypted copy of the store.
fn check_not_mistyped(target: &str, data: &Path) -> Result<(), String> {
    let has_schedule = || has_backup_schedule(data).unwrap_or(false);
    match !target.contains('/') && !Path::new(target).exists() && has_schedule() {
        true => Err(format!(
            "{target:?} is not a command of `backup`; write a new directory as ./{target}"
        )),
        false => Ok(()),
    }
}

pub(super) fn arguments(
    target: String,
    passphrase: Passphrase,
    mut buckets: Vec<String>,
) -> Arguments {
    buckets.sort_unstable();
    buckets.dedup();
    Arguments {
        target,
        buckets,
        passphrase: passphrase.text,
        ..Arguments::default()
    }
}

pub(super) fn show_report(report: Report, json: bool) -> ExitCode {
    let text = match json {
        true => report.facts.to_string(),
        false => report.lines.join("\n"),
    };
    show(u8::from(!report.is_success), &format!("{text}\n"))
}

fn count(text: &str) -> Result<NonZeroUsize, String> {
    text.parse()
        .map_err(|_| format!("{text:?}: expected a positive number"))
}
