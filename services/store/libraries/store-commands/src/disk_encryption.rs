//! The findings about the encryption of an appliance's disk.

use crate::safety::{Finding, Level};
use protocol::encryption::DiskEncryption;

const SUBJECT: &str = "disk encryption";

pub(crate) fn finding(encryption: &DiskEncryption) -> Option<Finding> {
    if let DiskEncryption::On { errors, .. } = encryption
        && !errors.is_empty()
    {
        return Some(Finding {
            level: Level::Note,
            subject: SUBJECT.into(),
            message: format!("The disk is not fully protected: {}.", errors.join("; ")),
            remedy: "Check the disk: see docs/operations/disk-encryption.md.".into(),
        });
    }
    let (message, remedy) = match encryption {
        DiskEncryption::Ignored => (
            "The disk is not encrypted: `encrypt` in [disk] applies only when the data partition is created.",
            "To encrypt it, install the appliance again: see docs/operations/disk-encryption.md.",
        ),
        DiskEncryption::On {
            is_locked: false,
            helpers,
            ..
        } if helpers.is_empty() => (
            "Only the recovery key can unlock the disk. After a reboot or a power cut, this node waits until someone enters it.",
            "Add a member in another zone. If you do not have the key, run `trousseau recovery-key replace` now.",
        ),
        _ => return None,
    };
    Some(Finding {
        level: Level::Note,
        subject: SUBJECT.into(),
        message: message.into(),
        remedy: remedy.into(),
    })
}
