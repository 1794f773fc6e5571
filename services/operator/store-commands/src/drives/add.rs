//! `disk add DRIVE` on an appliance, and waiting for a removed disk to be released.

use super::{call_and_wait, refreshed};
use crate::disks;
use console::Console;
use console::report::{Answer, CommandError, done};
use protocol::drives::{APPLIANCE_ONLY, BACKUP_MOUNT_POINT, Drive, DriveCall, Drives};
use serde_json::json;
use std::time::Duration;

/// How long a command waits for formatting or unmounting.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);

/// The options of `disk add` for an appliance.
#[derive(clap::Args)]
pub(crate) struct DriveOptions {
    /// On an appliance: erase the drive. Run the command without this option to see the drive's
    /// contents and its code.
    #[arg(long, value_name = "CODE")]
    erase: Option<String>,
    /// On an appliance: use the drive for scheduled backups instead of blocks.
    #[arg(long)]
    backup: bool,
}

impl DriveOptions {
    /// Whether one of these options is given.
    pub(crate) fn is_set(&self) -> bool {
        self.erase.is_some() || self.backup
    }
}

/// The drive with this name, which may start with `/dev/`.
pub(crate) fn find<'a>(drives: &'a Drives, name: &str) -> Option<&'a Drive> {
    let name = name.trim_prefix("/dev/");
    drives.all.iter().find(|drive| drive.name == name)
}

/// `disk add DRIVE`.
pub(crate) async fn add(console: &Console, name: &str, options: DriveOptions) -> Answer {
    let missing = || format!("no drive is named {name:?}; see `trousseau disk list`");
    let drives = refreshed(console).await?;
    if !drives.is_appliance {
        return Err(CommandError::Failed(APPLIANCE_ONLY.into()));
    }
    let drive = find(&drives, name).ok_or_else(|| CommandError::Failed(missing()))?;
    check(drive, &options).map_err(CommandError::Failed)?;
    let name = &drive.name;
    let call = DriveCall::Add {
        name: name.clone(),
        erase: options.erase,
        is_for_backups: options.backup,
    };
    let is_pending = |drive: &Drive| drive.name == *name && drive.is_changing;
    let drives = call_and_wait(console, call, CHANGE_TIMEOUT, is_pending).await?;
    let drive = find(&drives, name).ok_or_else(|| CommandError::Failed(missing()))?;
    let message = match (&drive.error, drive.paths.first()) {
        _ if drive.is_changing => format!(
            "{name} is still being prepared, which takes minutes for a large hard disk. `trousseau disk list` shows the result."
        ),
        (Some(error), _) => return Err(CommandError::Failed(error.clone())),
        (None, _) if options.backup => format!(
            "{name} is ready for backups. They are written to it if backup.target is {BACKUP_MOUNT_POINT}, and encrypted only if backup.passphrase is set; see `trousseau config set --help`."
        ),
        (None, Some(path)) => {
            return disks::report_added(console, disks::id_of(console, path).await?).await;
        }
        (None, None) => {
            let error = format!("{name} was not added; see `trousseau logs init`");
            return Err(CommandError::Failed(error));
        }
    };
    let fields = json!({"drive": name, "path": drive.paths.first(), "running": drive.is_changing});
    done(message, fields)
}

/// Refuses a drive that is in use, or whose contents the operator has not agreed to erase.
fn check(drive: &Drive, options: &DriveOptions) -> Result<(), String> {
    let name = &drive.name;
    if drive.is_changing {
        return Err(format!("{name} is being prepared or released"));
    }
    if let Some(path) = drive.paths.first() {
        return Err(format!("{name} is in use, as {path}"));
    }
    let Some(contents) = &drive.contents else {
        let pending = || format!("{name} is in use or does not respond; try again");
        return Err(drive.error.clone().unwrap_or_else(pending));
    };
    let refusal = match &options.erase {
        Some(code) if *code == contents.fingerprint => return Ok(()),
        Some(_) => "the code does not match this drive and its contents, so nothing was changed",
        None if contents.is_former_disk && !options.backup => return Ok(()),
        None => "adding a drive erases everything on it, so nothing was changed yet",
    };
    let purpose = if options.backup { " --backup" } else { "" };
    Err(format!(
        "{refusal}.\n  drive:     {name}: {}\n  contents:  {}\n  health:    {}\nTo erase it, run `trousseau disk add {name}{purpose} --erase {}`",
        drive.description,
        contents.summary,
        super::health_text(drive),
        contents.fingerprint
    ))
}

/// After `disk remove`: waits until an appliance has unmounted the drive. Returns what the operator
/// can do with it.
pub(crate) async fn wait_for_release(console: &Console) -> Result<&'static str, CommandError> {
    let is_pending = |drive: &Drive| drive.is_changing;
    let drives = call_and_wait(console, DriveCall::Refresh, CHANGE_TIMEOUT, is_pending).await?;
    Ok(
        match (drives.is_appliance, drives.all.iter().any(is_pending)) {
            (false, _) => "It can be unmounted.",
            (true, false) => "It can be disconnected.",
            (true, true) => "Disconnect it when `trousseau disk list` shows that it is unused.",
        },
    )
}
