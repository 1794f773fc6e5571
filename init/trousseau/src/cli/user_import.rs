//! `trousseau user import`: reads LDIF, and sends it to the node in batches.

use super::key_import::read_export;
use super::shared_options::SharedOptions;
use crate::output::{Error, print};
use crate::running_node::query_with;
use members::import::{Import, Ldif, RESUME_HINT};
use std::path::Path;
use std::process::ExitCode;

const FILE_BYTES_MAX: u64 = 256 << 20;
const MEMORY_BYTES_MAX: usize = 256 << 20;

pub(super) fn run(
    path: &Path,
    shared: &SharedOptions,
    cli_args: &[String],
) -> Result<ExitCode, Error> {
    let mut import = read(path).map_err(|why| format!("{}: {why}", path.display()))?;
    while let Some(batch) = import.next_batch() {
        let response = query_with(&shared.data, cli_args, Some(batch));
        let response = response.map_err(|why| format!("{why}\n{RESUME_HINT}"))?;
        import.record(&response.to_string())?;
    }
    Ok(print(&import.report(shared.json)))
}

fn read(path: &Path) -> Result<Import, String> {
    let mut ldif = Ldif::new(MEMORY_BYTES_MAX);
    ldif.push(&read_export(path, FILE_BYTES_MAX)?)?;
    Import::new(ldif, runtime::unix_ms())
}
