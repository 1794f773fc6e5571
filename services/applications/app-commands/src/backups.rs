//! The commands that back up and restore one application.

use serde::{Deserialize, Serialize};
use std::num::NonZeroUsize;

/// The options of `app restore`.
#[derive(clap::Args, Serialize, Deserialize, Default)]
pub struct AppRestoreOptions {
    /// The application.
    pub name: String,
    /// A directory, or s3://BUCKET/PREFIX. The default is the target in `[backup]` of node.toml.
    #[arg(long, value_name = "TARGET")]
    pub from: Option<String>,
    /// Use the newest backup whose name has this prefix, such as 2027-01-15. The default is the
    /// newest that has the application.
    #[arg(long, value_name = "NAME")]
    pub backup: Option<String>,
    /// Use a backup that has lost parts of the volume. Reading them fails.
    #[arg(long)]
    pub accept_damage: bool,
    /// The first line of FILE is the passphrase that encrypts the target. The first backup sets it.
    #[arg(long, value_name = "FILE", requires = "from")]
    pub passphrase_file: Option<String>,
    /// The passphrase, if the command line has read it already.
    #[arg(skip)]
    #[serde(skip)]
    pub passphrase: Option<String>,
    /// Its rights, limits and start settings.
    #[command(flatten, next_help_heading = "The rights and limits of `app install`")]
    pub server: servers::Options,
    /// Where its data is stored.
    #[command(flatten)]
    pub storage: servers::StorageOptions,
}

/// The options of `backup --server`.
#[derive(clap::Args, Serialize, Deserialize)]
pub struct BackupOptions {
    /// The application.
    #[arg(long, value_name = "NAME")]
    pub server: String,
    /// Keep N of the backups that this node has made.
    #[arg(long, value_name = "N")]
    pub keep: Option<NonZeroUsize>,
    /// Also count and remove the backups of former members.
    #[arg(long, requires = "keep")]
    pub former_nodes: bool,
}

/// The options of `restore --at`.
#[derive(clap::Args, Serialize, Deserialize)]
pub struct RestoreOptions {
    /// The application.
    pub name: String,
    /// now, 2027-01-15 or 2027-01-15T03:00, in UTC. `latest` keeps the data of a replicated volume
    /// as it is. `previous` returns to the program, the settings and the data from before the last
    /// update.
    #[arg(long, value_name = "TIME", default_value = "previous")]
    pub at: String,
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
