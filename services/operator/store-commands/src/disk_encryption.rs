//! The findings about the encryption of an appliance's disk.

use crate::safety::{Finding, Kind, Level};
use protocol::encryption::{DiskEncryption, TpmUnlock};
use protocol::message;
use protocol::message::Message;

const SUBJECT: &str = "disk encryption";

pub(crate) fn finding(encryption: &DiskEncryption) -> Option<Finding> {
    if let DiskEncryption::On { errors, .. } = encryption
        && !errors.is_empty()
    {
        return Some(Finding {
            kind: Kind::new("disk-encryption"),
            level: Level::Note,
            subject: SUBJECT.into(),
            message: message!(
                "encryption-incomplete",
                "The disk is not fully protected: {errors}.",
                errors = errors.join("; ")
            ),
            remedy: message!(
                "encryption-incomplete-advice",
                "Check the disk: see docs/operations/disk-encryption.md."
            ),
        });
    }
    let (message, remedy) = match encryption {
        DiskEncryption::Ignored => (
            message!(
                "encryption-ignored",
                "The disk is not encrypted: `encrypt` in [disk] applies only when the data partition is created."
            ),
            message!(
                "encryption-ignored-advice",
                "To encrypt it, install the appliance again: see docs/operations/disk-encryption.md."
            ),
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
        remedy,
    })
}

/// The message and the remedy for a disk that no member can unlock.
fn without_helpers(tpm: &TpmUnlock) -> Option<(Message, Message)> {
    Some(match tpm {
        TpmUnlock::Sealed {
            has_secure_boot: true,
        } => return None,
        TpmUnlock::Sealed { .. } => (
            message!(
                "secure-boot-off",
                "Secure Boot is off, so the TPM unlocks the disk for any system. A thief of the whole machine can read it."
            ),
            message!(
                "secure-boot-off-advice",
                "Enable Secure Boot: see docs/operations/secure-boot.md."
            ),
        ),
        TpmUnlock::Off => (
            needs_key(),
            message!(
                "tpm-off-advice",
                "Add a member in another zone; a single node can use its TPM instead (`disk.tpm`). If you do not have the key, run `trousseau disk recovery-key replace` now."
            ),
        ),
        TpmUnlock::NotAlone => (
            message!(
                "tpm-not-alone",
                "{needs_key} The TPM is not used, because the cluster has other members.",
                needs_key = needs_key()
            ),
            message!(
                "tpm-not-alone-advice",
                "Add a member in another zone. If you do not have the key, run `trousseau disk recovery-key replace` now."
            ),
        ),
        TpmUnlock::Failed(why) => (
            message!(
                "tpm-failed",
                "{needs_key} The TPM cannot be used: {why}.",
                needs_key = needs_key(),
                why
            ),
            message!(
                "tpm-failed-advice",
                "Correct that, and reboot. If you do not have the key, run `trousseau disk recovery-key replace` first."
            ),
        ),
    })
}

fn needs_key() -> Message {
    message!(
        "needs-recovery-key",
        "Only the recovery key can unlock the disk. After a reboot or a power cut, this node waits until someone enters it."
    )
}
