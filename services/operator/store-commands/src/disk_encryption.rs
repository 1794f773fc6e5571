//! The findings about the encryption of an appliance's disk.

use crate::safety::{Finding, Kind, Level};
use protocol::encryption::{DiskEncryption, TpmUnlock};

const SUBJECT: &str = "disk encryption";
const NEEDS_KEY: &str = "Only the recovery key can unlock the disk. After a reboot or a power cut, this node waits until someone enters it.";

pub(crate) fn finding(encryption: &DiskEncryption) -> Option<Finding> {
    if let DiskEncryption::On { errors, .. } = encryption
        && !errors.is_empty()
    {
        return Some(Finding {
            kind: Kind::new("disk-encryption"),
            level: Level::Note,
            subject: SUBJECT.into(),
            message: format!("The disk is not fully protected: {}.", errors.join("; ")),
            remedy: "Check the disk: see docs/operations/disk-encryption.md.".into(),
        });
    }
    let (message, remedy) = match encryption {
        DiskEncryption::Ignored => (
            "The disk is not encrypted: `encrypt` in [disk] applies only when the data partition is created.".into(),
            "To encrypt it, install the appliance again: see docs/operations/disk-encryption.md.",
        ),
        DiskEncryption::On {
            is_locked: false,
            helpers,
            tpm,
            ..
        } if helpers.is_empty() => without_helpers(tpm)?,
        _ => return None,
    };
    Some(Finding {
        kind: Kind::new("disk-encryption"),
        level: Level::Note,
        subject: SUBJECT.into(),
        message,
        remedy: remedy.into(),
    })
}

/// The message and the remedy for a disk that no member can unlock.
fn without_helpers(tpm: &TpmUnlock) -> Option<(String, &'static str)> {
    Some(match tpm {
        TpmUnlock::Sealed { has_secure_boot: true } => return None,
        TpmUnlock::Sealed { .. } => (
            "Secure Boot is off, so the TPM unlocks the disk for any system. A thief of the whole machine can read it.".into(),
            "Enable Secure Boot: see docs/operations/secure-boot.md.",
        ),
        TpmUnlock::Off => (
            NEEDS_KEY.into(),
            "Add a member in another zone; a single node can use its TPM instead (`disk.tpm`). If you do not have the key, run `trousseau recovery-key replace` now.",
        ),
        TpmUnlock::NotAlone => (
            format!("{NEEDS_KEY} The TPM is not used, because the cluster has other members."),
            "Add a member in another zone. If you do not have the key, run `trousseau recovery-key replace` now.",
        ),
        TpmUnlock::Failed(why) => (
            format!("{NEEDS_KEY} The TPM cannot be used: {why}."),
            "Correct that, and reboot. If you do not have the key, run `trousseau recovery-key replace` first.",
        ),
    })
}
