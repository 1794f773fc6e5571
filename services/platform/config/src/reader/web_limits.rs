//! The changes that the web console may make. An access key must not be enough to add an ssh key, or
//! a server that the node connects to.

use super::Task;
use crate::Error;
use node_config::{Change, Document, NodeConfig, Platform, WebAccess};
use protocol::config::{Edit, Permission};
use protocol::drives::BACKUP_MOUNT_POINT;

/// Refuses a whole new file if the console does not show the comments that it would replace.
pub(crate) fn check_edit(edit: &Edit, allowed: &[Permission]) -> Result<(), Error> {
    match edit {
        Edit::Set(_) | Edit::Unset(_) => Ok(()),
        Edit::Replace(_) | Edit::Reread => require(Permission::Host, allowed, "`config apply`"),
    }
}

pub(crate) fn check_changes(
    changes: &[Change],
    allowed: &[Permission],
    platform: Platform,
) -> Result<(), Error> {
    // A first backup to the appliance's own drive sends nothing away, and replaces no backup.
    let starts_local_backup = platform == Platform::Appliance
        && changes.iter().any(|change| {
            change.name == "backup.target"
                && change.is_addition()
                && change.new_text() == Some(BACKUP_MOUNT_POINT)
        });
    for Change { name, .. } in changes {
        match (WebAccess::of(name), name.as_str()) {
            (WebAccess::Always, _) => {}
            (_, "backup.target" | "backup.keep" | "backup.passphrase") if starts_local_backup => {}
            (WebAccess::With(permission), _) => require(permission, allowed, name)?,
            (WebAccess::Never, _) => {
                return Err(Error::NotInWebConsole(name.clone()));
            }
        }
    }
    Ok(())
}

/// An access key must not be enough to open the console to the internet.
pub(crate) fn check_exposure(running: &NodeConfig, next: &NodeConfig) -> Result<(), Error> {
    match next.public_console() {
        Some(url) if running.public_console() != Some(url) => {
            require(Permission::Host, &running.console.allow, "console.url")
        }
        _ => Ok(()),
    }
}

/// The web console may confirm or roll back only a change of keys that it may change.
pub(crate) fn check_trial(task: &Task) -> Result<(), Error> {
    let [saved, running] =
        [&task.saved, &task.layers.text].map(|text| Document::parse(text).unwrap_or_default());
    check_changes(
        &saved.changes_to(&running),
        &task.running.console.allow,
        task.layers.platform,
    )
}

pub(super) fn require(
    needs: Permission,
    allowed: &[Permission],
    subject: &str,
) -> Result<(), Error> {
    let subject = subject.into();
    match needs.is_in(allowed) {
        true => Ok(()),
        false => Err(Error::Locked { subject, needs }),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;
    use Permission::{Applications, Destinations, Host};

    #[test]
    fn each_key_needs_its_permission() {
        let drive = "backup.target = '/disks/backup'";
        let encrypted = "backup = { target = '/disks/backup', passphrase = 'x' }";
        let cases: [(&str, &str, &[Permission], bool); 10] = [
            ("", "https.domains = ['a.org']", &[], true),
            ("", "webhooks.a = 'http://10.0.0.1'", &[Applications], false),
            ("", "webhooks.a = 'http://10.0.0.1'", &[Destinations], true),
            ("", "ssh.admin = ['key']", &[Destinations], false),
            ("", "ssh.admin = ['key']", &[Host], true),
            ("", "unknown = 1", &[Applications, Destinations], false),
            ("", "console.allow = ['host']", &[Host], false),
            ("", encrypted, &[], true),
            (drive, encrypted, &[], false),
            ("backup.target = 's3://a'", drive, &[], false),
        ];
        for (old, new, allowed, is_accepted) in cases {
            let [from, to] = [old, new].map(|text| Document::parse(text).unwrap());
            let checked = check_changes(&from.changes_to(&to), allowed, Platform::Appliance);
            assert_eq!(checked.is_ok(), is_accepted, "{new} {allowed:?}");
        }
    }
}
