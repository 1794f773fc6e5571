//! `trousseau app`.

use super::backup::{Passphrase, arguments};
use crate::installer::Installer;
use crate::output::{Error, Output};
use command_syntax::local;
use protocol::backup_writer::StageApplication;
use std::path::Path;

#[derive(clap::Subcommand)]
pub(super) enum Command {
    /// Replace an application's program and data with those in a backup of the store.
    ///
    /// It need not be installed. Its current data is kept, and if it fails to start, nothing
    /// changes. If it starts and then crashes, the data stays restored, and the command fails. See
    /// docs/operations/backup.md#one-application.
    #[command(add = local("app restore wiki --from /mnt/usb/trousseau\napp restore wiki --backup 2027-01-15"))]
    Restore(RestoreOptions),
}

#[derive(clap::Args)]
#[command(mut_arg("passphrase_file", |option| option.requires("from")))]
pub(super) struct RestoreOptions {
    /// The application.
    name: String,
    /// A directory, or s3://BUCKET/PREFIX. The default is the target in `[backup]` of node.toml.
    #[arg(long, value_name = "TARGET")]
    from: Option<String>,
    /// Use the newest backup whose name has this prefix, such as 2027-01-15. The default is the
    /// newest that has the application.
    #[arg(long, value_name = "NAME")]
    backup: Option<String>,
    /// Use a backup that has lost parts of the volume. They read as zeros.
    #[arg(long)]
    accept_damage: bool,
    #[command(flatten)]
    passphrase: Passphrase,
    #[command(flatten, next_help_heading = "The rights and limits of `install`")]
    server: servers::Options,
    #[command(flatten)]
    storage: servers::StorageOptions,
}

impl Command {
    /// Whether it names a directory of the host, or another store.
    pub(super) fn has_target(&self) -> bool {
        let Self::Restore(options) = self;
        options.from.is_some()
    }

    pub(super) fn run(self, data: &Path) -> Result<Output, Error> {
        let Self::Restore(mut options) = self;
        let wanted = StageApplication {
            name: options.name,
            backup: options.backup,
            is_local: options.storage.local,
            accepts_damage: options.accept_damage,
        };
        let target = options
            .from
            .map(|target| arguments(target, options.passphrase, Vec::new()));
        options.server.storage = options.storage;
        Ok(Installer::restore_application(
            data,
            wanted,
            target.as_ref(),
            options.server,
        )?)
    }
}
