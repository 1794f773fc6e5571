//! The commands that manage applications and custom services, and the [`Event`]s that report on
//! them. The command line and the `console` service parse a [`Command`], and `apps` runs it.
//!
//! Parsing opens no file.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod backups;
mod cluster_services;
mod events;
mod exec;
mod install;
mod operation;
pub mod option_table;
pub mod recipe;
mod volume;

pub use backups::{AppRestoreOptions, BackupOptions, RestoreOptions};
pub use cluster_services::{ClusterServiceCommand, ServiceRestoreOptions};
pub use events::{Event, Progress, State};
pub use exec::{ExecOptions, RunOptions};
pub use install::{InstallOptions, Right, UpdateOptions, WithdrawOptions};
pub use operation::{AppCommand, LogsOptions, SetOptions, Target};
pub use volume::{Part, VolumeCommand};

use clap::{FromArgMatches, Subcommand};
use command_syntax::{Rejection, admin, admin_unaudited};
use protocol::roles::Role;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// Everything that an operator can ask of `apps`.
#[derive(Subcommand, Serialize, Deserialize)]
pub enum Command {
    /// See [`ApplicationCommand`].
    #[command(flatten)]
    Application(ApplicationCommand),
    /// See [`ServiceCommand`].
    #[command(flatten)]
    Service(ServiceCommand),
    /// Copy an application with its data into the store, or take a snapshot of its replicated
    /// volume.
    ///
    /// `app rollback` returns to it.
    #[command(add = admin("app backup wiki"))]
    Backup(BackupOptions),
    /// Undo an application's last update, or with --at return to an earlier time.
    ///
    /// It uses the copies and snapshots inside the cluster, such as those of `app backup`. `app
    /// restore` reads a backup of the store instead.
    #[command(add = admin("app rollback wiki\napp rollback wiki --at now"))]
    Restore(Box<RestoreOptions>),
    /// Fails with this usage error, so that `server result` does not show an earlier success.
    #[command(skip)]
    Invalid(String),
    /// Returns a list with the [`Description`] of each application, or the full one of this one.
    #[command(skip)]
    Describe(Option<String>),
    /// Flushes the replicated volumes of these applications, before a backup of the store. Returns
    /// whether all were flushed.
    #[command(skip)]
    Flush(Vec<String>),
    /// Returns the [`recipe::Recipe`] for this value of `--recipe`.
    #[command(skip)]
    ReadRecipe(String),
    /// Like [`Self::Describe`] for all. It adds those of these applications that `backup restore`
    /// has brought back, and that have not started yet.
    #[command(skip)]
    DescribeWithRestored(Vec<String>),
    /// Reads the cluster's definitions after a restore, because a standalone node does not poll them.
    #[command(skip)]
    Sync,
}

/// An application, for `export` and `plan`. It has secrets.
#[derive(Serialize, Deserialize)]
pub struct Description {
    /// Its definition, also after `app uninstall`.
    pub server: servers::Server,
    /// Only a full description has the content of all files.
    pub files: servers::ProjectFiles,
    /// In a full description: the key of its replicated volume.
    pub volume_key: Option<[u8; 32]>,
    /// In a full description: its copy of its recipe.
    pub recipe: Option<recipe::Recipe>,
    /// Whether it is from a backup, and waits for `app rollback --at latest`.
    #[serde(default)]
    pub is_unstarted: bool,
}

/// The commands for installed applications.
#[derive(Subcommand, Serialize, Deserialize)]
pub enum ApplicationCommand {
    /// Run or update an unmodified application from a recipe, a Compose file, an image, Debian
    /// packages or tar archives.
    ///
    /// Over ssh, name an image before the options, or send one file on standard input.
    /// See docs/operations/applications.md and docs/reference/applications.md.
    #[command(add = admin("app install --recipe git\napp install compose.yaml --site cloud\napp install wiki.tar --name wiki --site wiki --use db"))]
    Install(Box<InstallOptions>),
    /// Install an application again from its sources, and roll back if the new version fails.
    #[command(add = admin("app update wiki"))]
    Update(UpdateOptions),
    /// List the installed applications of this node: state, node, addresses, health, memory and
    /// version.
    #[command(add = admin_unaudited("app list"))]
    Apps,
    /// Operate an application, or restore it from a backup.
    #[command(subcommand)]
    App(Box<AppCommand>),
    /// Run a command in a container of an application. The exit status is the command's.
    ///
    /// Over ssh, it has no input, and runs for at most 10 minutes.
    #[command(add = admin("app exec cloud --container db -- psql"))]
    Exec(ExecOptions),
    /// Revoke one right of an application.
    #[command(add = admin("app withdraw wiki --internet"))]
    Withdraw(WithdrawOptions),
    /// Stop an application, and remove its files and rights. Its data is kept.
    #[command(add = admin("app uninstall wiki"))]
    Uninstall {
        /// The application.
        name: String,
    },
    /// Convert, copy and delete the replicated volumes of applications.
    ///
    /// See docs/operations/applications.md#failover.
    #[command(subcommand)]
    Volume(VolumeCommand),
}

/// The commands for custom services.
#[derive(Subcommand, Serialize, Deserialize)]
pub enum ServiceCommand {
    /// Run services of your own on this node, now and at each start.
    ///
    /// Over ssh, the manifests are in a tar archive on standard input.
    #[command(add = admin("service run hello/manifest.toml"))]
    Run {
        /// Their manifests. See docs/reference/manifest.md.
        #[arg(required = true, value_name = "MANIFEST")]
        manifests: Vec<PathBuf>,
    },
    /// Stop services of your own, and remove them from the node. Their data is kept.
    #[command(add = admin("service stop hello"))]
    Stop {
        /// The services.
        #[arg(required = true, value_name = "SERVICE")]
        names: Vec<String>,
    },
    /// Manage services of your own for the whole cluster.
    #[command(subcommand)]
    Service(ClusterServiceCommand),
}

impl ServiceCommand {
    /// The manifest files that it reads.
    pub fn manifests(&self) -> &[PathBuf] {
        match self {
            Self::Run { manifests }
            | Self::Service(ClusterServiceCommand::Install { manifests }) => manifests,
            _ => &[],
        }
    }
}

impl Command {
    /// The rights and limits that it gives a server.
    pub fn server_options(&mut self) -> Option<&mut servers::Options> {
        match self {
            Self::Application(ApplicationCommand::Install(options)) => Some(&mut options.server),
            Self::Application(ApplicationCommand::App(command)) => match &mut **command {
                AppCommand::Restore(options) => Some(&mut options.server),
                AppCommand::Set(options) => Some(&mut options.server),
                _ => None,
            },
            Self::Restore(options) => Some(&mut options.server),
            _ => None,
        }
    }

    /// Whether it reads the uploaded file, unless it comes from the command line.
    pub fn takes_upload(&self) -> bool {
        match self {
            Self::Application(ApplicationCommand::Install(options)) => options.takes_upload,
            Self::Service(command) => !command.manifests().is_empty(),
            _ => false,
        }
    }

    /// Adds the commands as ssh offers them: the uploaded file can replace the source of `install`.
    pub fn remote_definitions(root: clap::Command) -> clap::Command {
        Self::augment_subcommands(root).mut_subcommand("install", |install| {
            install.mut_args(|one| match one.get_id() == "sources" {
                true => one.required_unless_present(clap::builder::Resettable::Reset),
                false => one,
            })
        })
    }

    /// Parses the words after `server`. The uploaded file can replace the source of `install`.
    pub fn parse_remote(mut words: Vec<String>) -> Self {
        let mut options = words.iter().take_while(|word| *word != "--");
        if options.any(|word| word.starts_with("--passphrase-file")) {
            return Self::Invalid("--passphrase-file does not apply to applications".into());
        }
        let takes_upload = words.split_first().is_some_and(|(first, arguments)| {
            first == "install" && command_syntax::install_takes_upload(arguments)
        });
        if takes_upload && words.get(1).is_some_and(|word| word != "-") {
            words.insert(1, "-".into()); // The parser requires a source.
        }
        let definitions = Self::augment_subcommands(clap::Command::new("trousseau"));
        let mut command = match command_syntax::parse(&definitions, &words, Role::Admin) {
            Ok(parsed) => Self::from_arg_matches(&parsed.matches)
                .unwrap_or_else(|error| Self::Invalid(error.to_string())),
            Err(Rejection::Help(text) | Rejection::Usage(text)) => Self::Invalid(text),
        };
        if takes_upload
            && let Self::Application(ApplicationCommand::Install(options)) = &mut command
        {
            options.sources.remove(0);
            options.takes_upload = true;
        }
        command
    }
}
