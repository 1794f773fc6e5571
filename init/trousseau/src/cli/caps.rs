//! `trousseau caps --can`, which needs only manifests and no running node.

use super::SharedOptions;
use crate::extra_services;
use crate::output::{Error, show};
use crate::stored_services::StoredServices;
use std::path::PathBuf;
use std::process::ExitCode;

#[derive(clap::Args)]
pub(super) struct Options {
    #[command(flatten)]
    of_node: console::CapsOptions,
    /// With --can: include the service of this manifest. Not over ssh.
    #[arg(long = "service", value_name = "MANIFEST", requires = "can")]
    manifests: Vec<PathBuf>,
}

impl Options {
    /// Answers `--can` locally. Returns `None` without `--can`: the command must then be sent to
    /// the node.
    pub(super) fn answer(&self, shared: &SharedOptions) -> Option<Result<ExitCode, Error>> {
        let (from, to) = self.of_node.question()?;
        let read = extra_services::read(&crate::roles::manifests(), &self.manifests)
            .map_err(|error| Error::Failed(error.into()));
        Some(read.map(|(mut services, mut policy)| {
            StoredServices::of(&shared.data).merge_into(
                &crate::roles::manifests(),
                &mut services,
                &mut policy,
            );
            let (status, text) = console::can(&policy, from, to, shared.json);
            show(status, &text)
        }))
    }
}
