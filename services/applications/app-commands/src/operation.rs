//! The commands that operate an installed application.

use crate::recipe::RecipeCommand;
use crate::{AppRestoreOptions, RunOptions};
use command_syntax::{admin, number};
use serde::{Deserialize, Serialize};

/// The subcommands of `app`.
#[derive(clap::Subcommand, Serialize, Deserialize)]
pub enum AppCommand {
    /// Show the state, containers, sources and rights of an application.
    #[command(add = admin("app show wiki"))]
    Show {
        /// The application.
        name: String,
    },
    /// Replace an application's program and data with those in a backup of the store.
    ///
    /// It need not be installed. Its current data is kept, and if it fails to start, nothing
    /// changes. If it starts and then crashes, the data stays restored, and the command fails. See
    /// docs/operations/backup.md#one-application. For the copies of `app backup`, use `app
    /// rollback`.
    #[command(add = admin("app restore wiki --from /mnt/usb/trousseau\napp restore wiki --backup 2027-01-15"))]
    Restore(AppRestoreOptions),
    /// Stop an application, or one of its containers, until `app start`.
    ///
    /// It stays stopped after a reboot or a failover, and keeps its data, rights and addresses.
    #[command(add = admin("app stop cloud\napp stop cloud --container cron"))]
    Stop(Target),
    /// Start a stopped application, or one container with its dependencies.
    #[command(add = admin("app start cloud"))]
    Start(Target),
    /// Restart an application, or one of its containers, and wait until it is ready.
    #[command(add = admin("app restart cloud --container web"))]
    Restart(Target),
    /// Run a command in a temporary copy of a container, with its image, variables and volumes.
    ///
    /// The application can be stopped; the container's dependencies then run meanwhile. The exit
    /// status is the command's. Over ssh, it has no input, and runs for at most 10 minutes.
    #[command(add = admin("app run chat --container synapse -- generate"))]
    Run(RunOptions),
    /// Show the log of an application, including that of earlier starts and other nodes.
    #[command(add = admin("app logs cloud --container db --lines 20"))]
    Logs(LogsOptions),
    /// Change the rights, limits and variables of an application, and restart it.
    ///
    /// It keeps its images, and needs no source. If it then fails, nothing changes. `app withdraw`
    /// revokes a right.
    #[command(add = admin("app set cloud --memory 2048 --env SMTP_HOST=mail.example.org"))]
    Set(SetOptions),
    /// List, customise and add the recipes for `app install --recipe`.
    ///
    /// See docs/operations/recipes.md.
    #[command(subcommand)]
    Recipe(RecipeCommand),
}

/// The options of `app stop`, `app start` and `app restart`.
#[derive(clap::Args, Serialize, Deserialize)]
pub struct Target {
    /// The application.
    pub name: String,
    /// Only this container.
    #[arg(long = "container", visible_alias = "service", value_name = "NAME")]
    pub service: Option<String>,
    /// How long to wait for the result.
    #[arg(long, value_name = "SECONDS", default_value = "300", value_parser = number(1..=u32::MAX))]
    pub wait: u32,
}

/// The options of `app logs`.
#[derive(clap::Args, Serialize, Deserialize)]
pub struct LogsOptions {
    /// The application.
    pub name: String,
    /// Only this container.
    #[arg(long = "container", visible_alias = "service", value_name = "NAME")]
    pub service: Option<String>,
    /// The number of lines.
    #[arg(long, value_name = "N", default_value = "100", value_parser = number(1..=u32::MAX))]
    pub lines: u32,
    /// Keep printing new lines. Not over ssh.
    #[arg(long)]
    pub follow: bool,
}

/// The options of `app set`.
#[derive(clap::Args, Serialize, Deserialize)]
pub struct SetOptions {
    /// The application.
    pub name: String,
    /// Let it use this bucket.
    #[arg(long = "bucket", value_name = "BUCKET")]
    pub buckets: Vec<String>,
    /// Its rights, limits and start settings.
    #[command(flatten)]
    pub server: servers::Options,
    /// Where its data is stored.
    #[command(flatten)]
    pub storage: servers::StorageOptions,
}
