//! `trousseau volume`.

use crate::installer::Installer;
use crate::output::{Error, Output};
use clap::Subcommand;
use command_syntax::{local, number};
use std::path::{Path, PathBuf};

#[derive(Subcommand)]
pub(super) enum Command {
    /// Move the data of a server from this node's disk to a replicated volume.
    ///
    /// The server is stopped during the copy. If it then fails to start, nothing changes.
    #[command(add = local("volume replicate wiki"))]
    Replicate {
        /// The server.
        name: String,
        /// The size of the volume. The default is the server's limit on disk space.
        #[arg(long, value_name = "MIB", value_parser = number(1..=u32::MAX))]
        disk: Option<u32>,
        /// Skip the confirmation prompt.
        #[arg(long)]
        yes: bool,
    },
    /// Grow an application's volume while it runs.
    ///
    /// A node without CAP_SYS_RESOURCE restarts the application for this. A volume cannot shrink.
    #[command(add = local("volume grow db --disk 20480"))]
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
    #[command(add = local("volume import cloud /var/lib/docker/volumes/cloud_db/_data --path db"))]
    Import {
        /// The application.
        name: String,
        /// The directory to copy.
        directory: PathBuf,
        #[command(flatten)]
        part: Part,
        /// Skip the confirmation prompt.
        #[arg(long)]
        yes: bool,
    },
    /// Copy an application's data to a new directory. The application is stopped during the copy.
    #[command(add = local("volume export cloud ./cloud-data"))]
    Export {
        /// The application.
        name: String,
        /// The directory to create.
        directory: PathBuf,
        #[command(flatten)]
        part: Part,
    },
    /// Delete the data and the snapshots of an uninstalled application, on all nodes.
    #[command(add = local("volume delete wiki"))]
    Delete {
        /// The application.
        name: String,
        /// Skip the confirmation prompt.
        #[arg(long)]
        yes: bool,
    },
}

#[derive(clap::Args)]
pub(super) struct Part {
    /// Copy only this directory: the name of a Compose volume, the path of an image's volume, or a
    /// directory below /data.
    #[arg(long)]
    path: Option<PathBuf>,
}

impl Command {
    /// Whether it reads or writes a directory of the host.
    pub(super) fn uses_host_files(&self) -> bool {
        matches!(self, Self::Import { .. } | Self::Export { .. })
    }

    pub(super) fn run(self, data: &Path) -> Result<Output, Error> {
        let installer = Installer::open(data)?;
        Ok(match self {
            Self::Replicate { name, disk, yes } => {
                let mut options = servers::Options::default();
                (options.disk, options.yes) = (disk, yes);
                installer.replicate(&name, options)
            }
            Self::Grow { name, disk } => installer.grow_volume(&name, disk),
            Self::Import {
                name,
                directory,
                part,
                yes,
            } => installer.import(&name, &directory, &part.path.unwrap_or_default(), yes),
            Self::Export {
                name,
                directory,
                part,
            } => installer.export(&name, &part.path.unwrap_or_default(), &directory),
            Self::Delete { name, yes } => installer.delete_volume(&name, yes),
        }?)
    }
}
