//! `trousseau export`, `plan` and `apply`.

use super::{SharedOptions, config, manage_guests};
use crate::output::{Error, show_output};
use cluster_directory::{Command, Node};
use std::process::ExitCode;

pub(super) fn run(command: Command, shared: &SharedOptions) -> Result<ExitCode, Error> {
    let node = Node {
        data: &shared.data,
        built_in: &crate::roles::manifests(),
        manage: manage_guests,
        configure: config::call,
    };
    let result = command.run(node);
    let (output, is_success) =
        result.map_err(|why| console::report::printable(&why.to_string()))?;
    let shown = show_output(output, shared.json);
    Ok(if is_success { shown } else { ExitCode::FAILURE })
}
