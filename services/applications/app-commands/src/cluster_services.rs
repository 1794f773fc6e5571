//! The commands that manage custom services for the whole cluster.

use command_syntax::admin;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The commands that are declared below `service`.
#[derive(clap::Subcommand, Serialize, Deserialize)]
pub enum ClusterServiceCommand {
    /// Install or update services of your own on all nodes, and include them in backups.
    ///
    /// They must start on this node first. Over ssh, the manifests are in a tar archive on standard
    /// input. See docs/operations/services.md.
    #[command(add = admin("service install hello/manifest.toml"))]
    Install {
        /// Their manifests. See docs/reference/manifest.md.
        #[arg(required = true, value_name = "MANIFEST")]
        manifests: Vec<PathBuf>,
    },
    /// Remove installed services from all nodes. Their data is kept.
    #[command(add = admin("service uninstall hello"))]
    Uninstall {
        /// The services.
        #[arg(required = true, value_name = "SERVICE")]
        names: Vec<String>,
    },
    /// Show which nodes have each installed service, and why the others do not.
    #[command(add = admin("service status"))]
    Status,
    /// Install the programs and manifests of services from a backup.
    #[command(add = admin("service restore hello --from /mnt/usb/trousseau"))]
    Restore(ServiceRestoreOptions),
}

/// The options of `service restore`.
#[derive(clap::Args, Serialize, Deserialize)]
pub struct ServiceRestoreOptions {
    /// The services.
    #[arg(required = true, value_name = "SERVICE")]
    pub names: Vec<String>,
    /// A directory, or s3://BUCKET/PREFIX. The default is the target in `[backup]` of node.toml.
    #[arg(long, value_name = "TARGET")]
    pub from: Option<String>,
    /// Use the newest backup whose name has this prefix, such as 2027-01-15. The default is the
    /// newest that has the service.
    #[arg(long, value_name = "NAME")]
    pub backup: Option<String>,
    /// The first line of FILE is the passphrase that encrypts the target.
    #[arg(long, value_name = "FILE", requires = "from")]
    pub passphrase_file: Option<String>,
    /// Accept the manifests without asking.
    #[arg(long)]
    pub yes: bool,
}
