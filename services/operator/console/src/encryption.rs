//! The commands and the status of an appliance's encrypted disk.

use crate::console::{Console, ReadOnlyConsole, optional_with_timeout, response};
use crate::report::{Answer, CommandError, done};
use clap::Subcommand;
use command_syntax::admin;
use protocol::cluster::NodeKey;
use protocol::encryption::{DiskEncryption, TpmUnlock};
use protocol::inspect::{InspectAnswer, InspectCall};
use protocol::membership::{Member, MemberState, MembershipAnswer, MembershipCall};
use protocol::release;
use serde_json::json;
use std::time::Duration;

/// `node revoke` waits this many times [`CONFIRMATION_INTERVAL`] for the members that are online.
const CONFIRMATION_ATTEMPTS: u32 = 15;
const CONFIRMATION_INTERVAL: Duration = Duration::from_millis(200);

/// The commands that begin with `recovery-key`.
#[derive(Subcommand)]
pub(crate) enum RecoveryKeyCommand {
    /// Show a new recovery key, which becomes valid when you confirm it.
    #[command(add = admin("disk recovery-key replace"))]
    Replace,
    /// Over ssh: make the new recovery key from standard input valid, and invalidate the old one.
    #[command(add = admin("disk recovery-key confirm < recovery-key.txt"))]
    Confirm,
}

impl RecoveryKeyCommand {
    pub(crate) async fn run(self, console: &Console, input: Option<&str>) -> Answer {
        match self {
            Self::Replace => replace(console).await,
            Self::Confirm => confirm(console, input).await,
        }
    }
}

async fn replace(console: &Console) -> Answer {
    let call = InspectCall::ReplaceRecoveryKey;
    let InspectAnswer::RecoveryKey(key) = console.call_init(call).await? else {
        return Err(CommandError::Mismatch("init"));
    };
    let message = format!(
        "{key}\nThis new recovery key is not valid yet. Store it away from the machine, then send it back: ssh root@HOST disk recovery-key confirm < FILE"
    );
    done(message, json!({"recovery_key": key}))
}

async fn confirm(console: &Console, key: Option<&str>) -> Answer {
    let call = InspectCall::ConfirmRecoveryKey(required_key(key, "recovery-key confirm")?);
    console.call_init(call).await?;
    done(
        "The new recovery key is valid, and the old one no longer works.",
        json!({"confirmed": true}),
    )
}

fn required_key(input: Option<&str>, command: &str) -> Result<String, CommandError> {
    let usage = format!("send the recovery key on standard input: ssh root@HOST {command} < FILE");
    input.map(str::to_owned).ok_or(CommandError::Failed(usage))
}

/// `unlock`.
pub(crate) async fn unlock(console: &Console, key: Option<&str>) -> Answer {
    let call = InspectCall::Unlock(required_key(key, "unlock")?);
    console.call_init(call).await?;
    done(
        "Unlocked the disk. The node is starting.",
        json!({"unlocked": true}),
    )
}

/// Removes the helpers that cannot help before they are upgraded, and returns them.
pub(crate) fn take_old_helpers(encryption: &mut DiskEncryption, members: &[Member]) -> Vec<String> {
    let is_old = |member: &&Member| {
        !member.version.is_empty() && release::of_version(&member.version) < release::V0_3
    };
    let DiskEncryption::On { helpers, .. } = encryption else {
        return Vec::new();
    };
    let names = members.iter().filter(is_old).map(|one| one.name.clone());
    let old = Vec::from_iter(names.filter(|name| helpers.contains(name)));
    helpers.retain(|name| !old.contains(name));
    old
}

/// The fields of `status`.
pub(crate) fn fields(encryption: &DiskEncryption) -> Vec<(&'static str, serde_json::Value)> {
    let DiskEncryption::On {
        is_locked,
        helpers,
        tpm,
        ..
    } = encryption
    else {
        return vec![("disk_encryption", "off".into())];
    };
    let state = if *is_locked { "locked" } else { "on" };
    let method = match tpm {
        TpmUnlock::Sealed { .. } => "tpm",
        _ if helpers.is_empty() => "recovery key",
        _ => "helpers",
    };
    let mut fields = vec![
        ("disk_encryption", state.into()),
        ("unlock_method", method.into()),
        ("unlock_helpers", helpers.clone().into()),
    ];
    if let TpmUnlock::Failed(why) = tpm {
        fields.push(("tpm_error", why.as_str().into()));
    }
    fields
}

/// See [`MembershipCall::Unconfirmed`]; `None` if membership does not respond.
pub(crate) async fn unconfirmed(
    console: &ReadOnlyConsole,
    also: Option<NodeKey>,
) -> Option<Vec<Member>> {
    let call = MembershipCall::Unconfirmed { also };
    let answer = async { response("membership", console.membership.repeat(&call).await) };
    match optional_with_timeout(crate::status::MEMBERSHIP_TIMEOUT, answer).await? {
        MembershipAnswer::Members(members) => Some(members),
        _ => None,
    }
}

/// Waits briefly until the members know that `key` is revoked. Returns the names of the others;
/// `None` if membership does not respond.
pub(crate) async fn await_confirmations(console: &Console, key: NodeKey) -> Option<Vec<String>> {
    let mut members = None;
    for _ in 0..CONFIRMATION_ATTEMPTS {
        if let Some(current) = unconfirmed(console, Some(key)).await {
            let is_final = current.iter().all(|one| one.state != MemberState::Alive);
            members = Some(current);
            if is_final {
                break;
            }
        }
        tokio::time::sleep(CONFIRMATION_INTERVAL).await;
    }
    Some(members?.into_iter().map(|member| member.name).collect())
}
