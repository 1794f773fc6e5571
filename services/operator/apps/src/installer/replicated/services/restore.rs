//! `service restore`: installs custom services from a backup as new versions, which this node signs.

use super::Definition;
use crate::extra_services::Service;
use crate::installer::Installer;
use crate::installer::from_backup::stage;
use crate::installer::replicated::records::SignedRecord;
use crate::installer::replicated::restored::warn_unsigned;
use crate::progress::{ask_yes_no, notice};
use crate::{Context, Error, Result};
use app_commands::ServiceRestoreOptions;
use backup_repository::{SERVICE_FILES_PREFIX, SERVICE_RECORD_PREFIX, Staged};
use protocol::backup_writer::StageApplication;
use protocol::volumes::{Header, SERVERS_BUCKET, STAGED_PREFIX};

pub(super) fn run(
    context: Context<'_>,
    options: &ServiceRestoreOptions,
) -> Result<Vec<Definition>> {
    let mut staged = Vec::new();
    for name in &options.names {
        let wanted = StageApplication {
            name: format!("{SERVICE_FILES_PREFIX}{name}"),
            backup: options.backup.clone(),
            is_local: true,
            accepts_damage: false,
        };
        staged.push((name, stage(context, &wanted, options.from.is_some())?));
    }
    Installer::open_local(context)?.with_scratch(|installer| {
        let fetch = |(name, one): (&String, _)| installer.staged_service(name, one);
        let services: Result<Vec<_>> = staged.into_iter().map(fetch).collect();
        for name in &options.names {
            let prefix = format!("{STAGED_PREFIX}{SERVICE_FILES_PREFIX}{name}/");
            installer.delete_objects(SERVERS_BUCKET, &prefix, |_| true)?;
        }
        let services = services?;
        match options.yes || ask_yes_no("Install on all nodes?") {
            true => installer.install_services(&services),
            false => Err(Error::Declined),
        }
    })
}

impl Installer<'_> {
    /// Fetches the program, and shows the manifest.
    fn staged_service(&self, name: &str, staged: Staged) -> Result<Service> {
        let Staged {
            backup, service, ..
        } = staged;
        let stored =
            SignedRecord::from_backup(SERVICE_RECORD_PREFIX, name, Header::default(), service);
        let definition = Definition::parse(name, &stored)?;
        let service = self.expected_service(&definition)?;
        self.download_service(&definition, STAGED_PREFIX)?;
        notice(&format!(
            "The manifest of {name} in backup {backup}:\n\n{}\n",
            definition.manifest
        ));
        if !stored.is_signed_by(&self.records().exchange_trust()?) {
            warn_unsigned(name);
        }
        Ok(service)
    }
}
