//! The commands that manage applications and custom services, and the [`Event`]s that report on
//! them. The command line and the `console` service parse a [`Command`], and `apps` runs it.
//!
//! Parsing opens no file.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod backups;
mod events;
mod exec;
mod install;
mod volume;

pub use backups::{AppCommand, AppRestoreOptions, BackupOptions, RestoreOptions};
pub use events::{Event, Progress, State};
pub use exec::ExecOptions;
pub use install::{InstallOptions, Right, UpdateOptions, WithdrawOptions};
pub use volume::{Part, VolumeCommand};

use clap::{FromArgMatches, Subcommand};
use command_syntax::{Rejection, local};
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
    /// Copy a server with its data into the store, or take a snapshot of its replicated volume.
    #[command(add = local("backup --server wiki"))]
    Backup(BackupOptions),
    /// Run a server on this node as it was at an earlier time.
    #[command(add = local("restore wiki --at now"))]
    Restore(Box<RestoreOptions>),
    /// Fails with this usage error, so that `server result` does not show an earlier success.
    #[command(skip)]
    Invalid(String),
}

/// The commands for installed applications.
#[derive(Subcommand, Serialize, Deserialize)]
pub enum ApplicationCommand {
    /// Run or update an unmodified server from a Compose file, an image, Debian packages or tar archives.
    ///
    /// See docs/operations/containers.md and docs/operations/servers.md.
    #[command(add = local("install compose.yaml --site cloud\ninstall wiki.tar --name wiki --site wiki --use db"))]
    Install(Box<InstallOptions>),
    /// Install a server again from its sources, and roll back if the new version fails.
    #[command(add = local("update wiki"))]
    Update(UpdateOptions),
    /// List the installed servers of this node: state, node, addresses, health, memory and version.
    #[command(add = local("apps"))]
    Apps,
    /// Restore an application from a backup.
    #[command(subcommand)]
    App(Box<AppCommand>),
    /// Run a command in a container of an application. The exit status is the command's.
    #[command(add = local("exec cloud --service db -- psql"))]
    Exec(ExecOptions),
    /// Revoke one right of a server.
    #[command(add = local("withdraw wiki --internet"))]
    Withdraw(WithdrawOptions),
    /// Stop a server, and remove its files and rights. Its data is kept.
    #[command(add = local("uninstall wiki"))]
    Uninstall {
        /// The server.
        name: String,
    },
    /// Convert, copy and delete the replicated volumes of applications.
    ///
    /// See docs/operations/failover.md.
    #[command(subcommand)]
    Volume(VolumeCommand),
}

/// The commands for custom services.
#[derive(Subcommand, Serialize, Deserialize)]
pub enum ServiceCommand {
    /// Run services of your own on this node, now and at each start.
    #[command(add = local("run hello/manifest.toml"))]
    Run {
        /// Their manifests. See docs/reference/manifest.md.
        #[arg(required = true, value_name = "MANIFEST")]
        manifests: Vec<PathBuf>,
    },
    /// Stop services of your own, and remove them from the node. Their data is kept.
    #[command(add = local("stop hello"))]
    Stop {
        /// The services.
        #[arg(required = true, value_name = "SERVICE")]
        names: Vec<String>,
    },
}

impl Command {
    /// The rights and limits that it gives a server.
    pub fn server_options(&mut self) -> Option<&mut servers::Options> {
        match self {
            Self::Application(ApplicationCommand::Install(options)) => Some(&mut options.server),
            Self::Application(ApplicationCommand::App(command)) => {
                let AppCommand::Restore(options) = &mut **command;
                Some(&mut options.server)
            }
            Self::Restore(options) => Some(&mut options.server),
            _ => None,
        }
    }

    /// Parses the words after `server`. `install` without a source installs the uploaded file.
    pub fn parse_remote(mut words: Vec<String>) -> Self {
        let mut options = words.iter().take_while(|word| *word != "--");
        if options.any(|word| word.starts_with("--passphrase-file")) {
            return Self::Invalid("--passphrase-file does not apply to servers".into());
        }
        let takes_upload = matches!(&words[..], [first, second, ..] if first == "install" && second.starts_with('-'));
        if takes_upload {
            words.insert(1, "UPLOAD".into()); // The parser requires a source.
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
