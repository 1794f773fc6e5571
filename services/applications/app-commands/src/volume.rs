//! `trousseau volume`.

use command_syntax::{admin, local, mebibytes};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The subcommands of `volume`.
#[derive(clap::Subcommand, Serialize, Deserialize)]
pub enum VolumeCommand {
    /// Move the data of an application from this node's disk to a replicated volume.
    ///
    /// The application is stopped during the copy. If it then fails to start, nothing changes.
    #[command(add = admin("app volume replicate wiki"))]
    Replicate {
        /// The application.
        name: String,
        /// The size of the volume. The default is the application's limit on disk space.
        #[arg(long, value_name = "SIZE", value_parser = mebibytes(1..=u32::MAX))]
        disk: Option<u32>,
        /// Skip the confirmation prompt.
        #[arg(long)]
        yes: bool,
    },
    /// Grow an application's volume while it runs.
    ///
    /// A node without CAP_SYS_RESOURCE restarts the application for this. A volume cannot shrink.
    #[command(add = admin("app volume grow db --disk 20480"))]
    Grow {
        /// The application.
        name: String,
        /// The new size of the volume, such as 20GB.
        #[arg(long, value_name = "SIZE", value_parser = mebibytes(1..=u32::MAX))]
        disk: u32,
    },
    /// Replace an application's data, or a part of it, with a copy of a directory.
    ///
    /// The application is stopped during the copy. If it then fails to start, nothing changes.
    #[command(add = local("app volume import cloud /var/lib/docker/volumes/cloud_db/_data --path db"))]
    Import {
        /// The application.
        name: String,
        /// The directory to copy.
        directory: PathBuf,
        /// The part of the data.
        #[command(flatten)]
        part: Part,
        /// Skip the confirmation prompt.
        #[arg(long)]
        yes: bool,
    },
    /// List a directory of a replicated volume or of one of its snapshots, while the application
    /// runs.
    #[command(add = admin("app volume files cloud --path files/alice --at 2027-01-15"))]
    Files {
        /// The application.
        name: String,
        /// The directory or the file. It begins with the name of a Compose volume, with the path of
        /// an image's volume, or below /data.
        #[arg(long)]
        path: Option<PathBuf>,
        /// Read the last snapshot up to this time (UTC), or `now`. The default is `latest`: the
        /// current data.
        #[arg(long, value_name = "TIME")]
        at: Option<String>,
    },
    /// Copy an application's data to a new directory.
    ///
    /// Without --at, the application is stopped during the copy. With --at, it keeps running, and
    /// --path can be a single file. Unreadable files are then named and skipped, and the exit status
    /// is 1.
    #[command(add = local("app volume export cloud ./cloud-data\napp volume export cloud ./cv.odt --path files/alice/cv.odt --at now"))]
    Export {
        /// The application.
        name: String,
        /// The directory to create.
        directory: PathBuf,
        /// The part of the data.
        #[command(flatten)]
        part: Part,
        /// Copy from the last snapshot up to this time (UTC), or `now`. `latest` is the current data.
        #[arg(long, value_name = "TIME")]
        #[serde(default)]
        at: Option<String>,
    },
    /// Delete the data and the snapshots of an uninstalled application, on all nodes.
    #[command(add = admin("app volume delete wiki"))]
    Delete {
        /// The application.
        name: String,
        /// Skip the confirmation prompt.
        #[arg(long)]
        yes: bool,
    },
}

/// A part of an application's data.
#[derive(clap::Args, Serialize, Deserialize)]
pub struct Part {
    /// Copy only this directory: the name of a Compose volume, the path of an image's volume, or a
    /// directory below /data.
    #[arg(long)]
    pub path: Option<PathBuf>,
}
