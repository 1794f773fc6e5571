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
        // The node answers, which needs only the role `inspect`.
        if node_client::context::is_selected() && self.manifests.is_empty() {
            return None;
        }
        let built_in = &crate::roles::manifests();
        let read = extra_services::read(built_in, &self.manifests)
            .map_err(|error| Error::Failed(error.into()));
        Some(read.and_then(|(mut services, mut policy)| {
            let stored = StoredServices::fetch(&shared.data).map_err(|error| error.to_string())?;
            StoredServices::merge(stored, built_in, &mut services, &mut policy);
            let (status, text) = console::can(&policy, from, to, shared.json);
            Ok(show(status, &text))
        }))
    }
}
