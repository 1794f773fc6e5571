//! `trousseau disk add` on the node's host: resolves the directory, and proves to init that the
//! command comes from the owner of the data directory.

use super::SharedOptions;
use crate::control;
use crate::output::Error;
use clap::ArgMatches;
use protocol::disks::DiskCall;
use protocol::text::os_error;
use std::fs;
use std::process::ExitCode;

/// The arguments of `disk add`; `None` for any other command.
pub(super) fn add_options(matches: &ArgMatches) -> Option<(&String, bool)> {
    let add = matches
        .subcommand_matches("disk")?
        .subcommand_matches("add")?;
    // The node explains that these are for appliances.
    if add.contains_id("erase") || add.get_flag("backup") {
        return None;
    }
    Some((add.get_one("directory")?, add.get_flag("force")))
}

pub(super) fn add(shared: &SharedOptions, directory: &str, force: bool) -> Result<ExitCode, Error> {
    let path = fs::canonicalize(directory);
    let path = path.map_err(|error| format!("{directory}: {}", os_error(&error)))?;
    let path = path.to_string_lossy().into_owned();
    let mut args = vec!["disk".into(), "add".into(), path.clone()];
    args.extend(force.then(|| "--force".into()));
    let call = DiskCall::Add { path, force };
    let approval = shared.data.join(init::disks::approval_file(&call));
    // If this fails, connecting to the node or the node itself reports why.
    let _ = fs::write(&approval, "");
    let status = control::run(&shared.data, &args, shared.json);
    let _ = fs::remove_file(approval);
    Ok(status?)
}
