//! `trousseau volume`.

use command_syntax::{admin, local, number};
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
        #[arg(long, value_name = "MIB", value_parser = number(1..=u32::MAX))]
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
        /// The new size of the volume.
        #[arg(long, value_name = "MIB", value_parser = number(1..=u32::MAX))]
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
    /// Copy an application's data to a new directory. The application is stopped during the copy.
    #[command(add = local("app volume export cloud ./cloud-data"))]
    Export {
        /// The application.
        name: String,
        /// The directory to create.
        directory: PathBuf,
        /// The part of the data.
        #[command(flatten)]
        part: Part,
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
