//! The `disk` commands on the node's host. They resolve directories, and `disk add` proves to
//! `disks` that it comes from the owner of the data directory.

use super::SharedOptions;
use crate::control;
use crate::output::Error;
use clap::ArgMatches;
use protocol::disks::DiskCall;
use protocol::text::os_error;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The arguments of `disk add`; `None` if the node must run it.
pub(super) fn add_options(add: &ArgMatches) -> Option<(&String, bool)> {
    // The node explains that these are for appliances, and that a directory needs its owner.
    if node_client::context::is_selected() || add.contains_id("erase") || add.get_flag("backup") {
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
    let approval = shared.data.join(node_data::approval_file(
        &protocol::inspect::InspectCall::Disks(call.clone()),
    ));
    // If this fails, connecting to the node or the node itself reports why.
    let _ = fs::write(&approval, "");
    let status = control::run(&shared.data, &args, shared.json);
    let _ = fs::remove_file(approval);
    Ok(status?)
}

/// The arguments of `disk drain` or `disk remove` with the disk's id in place of its path, because
/// the node knows neither this working directory nor its links. `None` if nothing is replaced.
pub(super) fn with_disk_id(
    command: &ArgMatches,
    data: &Path,
    args: &[String],
) -> Option<Vec<String>> {
    let name: &String = command.get_one("disk")?;
    let disks = node_data::disks::list(data).ok()?;
    // An exact name needs no access to the disk, which may hang.
    if disks
        .iter()
        .any(|disk| disk.id.to_string() == *name || disk.path == *name)
    {
        return None;
    }
    let path = resolve(Path::new(name))?;
    let disk = disks.iter().find(|disk| Path::new(&disk.path) == path)?;
    let mut args = args.to_vec();
    *args.iter_mut().rfind(|arg| arg.as_str() == name)? = disk.id.to_string();
    Some(args)
}

/// The canonical path. The mount point of a dead disk may be unreadable or gone.
fn resolve(path: &Path) -> Option<PathBuf> {
    path.canonicalize().ok().or_else(|| {
        let path = std::path::absolute(path).ok()?;
        Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?))
    })
}
