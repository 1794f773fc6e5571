//! `install` and `server`: installs a new system or servers on an appliance. debug-ssh sends files
//! in pieces, as text, because commands are its only way to reach init.

use crate::console::{Console, Supervisor};
use crate::report::{Answer, CommandError, Report};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use protocol::inspect::{InspectAnswer, InspectCall};
use serde_json::json;

const USAGE: &str = "usage, from another computer: ssh root@ADDRESS install < BOOTX64.EFI; `trousseau image --efi BOOTX64.EFI` makes the file";

pub(crate) async fn install(console: &Console, words: &[&str], input: Option<&str>) -> Answer {
    let wrong = || CommandError::Usage(USAGE.into());
    match (words, input) {
        (["piece", offset], Some(text)) => {
            let call = InspectCall::ReceiveSystem {
                offset: offset.parse().map_err(|_| wrong())?,
                bytes: BASE64_STANDARD.decode(text).map_err(|_| wrong())?,
            };
            console.order(Supervisor::Init, call).await?;
            Ok(Report::Lines(Vec::new()))
        }
        (["complete", hash], None) => {
            let hash = hash_in(hash).ok_or_else(wrong)?;
            let call = InspectCall::InstallSystem { hash };
            console.order(Supervisor::Init, call).await?;
            let sentence = "the system is installed; `upgrade` starts it, in a cluster on all nodes one after the other";
            Ok(Report::Done(sentence.into(), json!({"installed": true})))
        }
        _ => Err(wrong()),
    }
}

fn hash_in(word: &str) -> Option<[u8; 32]> {
    BASE64_STANDARD.decode(word).ok()?.try_into().ok()
}

/// All commands that begin with `server`.
pub(crate) async fn server(console: &Console, words: &[&str]) -> Answer {
    let wrong = || {
        CommandError::Usage("usage, by ssh: server upload < FILE | server install|withdraw|uninstall|backup|restore ... | server result".into())
    };
    let (call, sentence, is_running) = match words {
        ["upload", hash] => (
            InspectCall::KeepUpload {
                hash: hash_in(hash).ok_or_else(wrong)?,
            },
            "the file is there; `server install --name NAME ... --yes` installs it",
            false,
        ),
        ["result"] => (InspectCall::ServerResult, "the command still runs", true),
        [
            "install" | "withdraw" | "uninstall" | "backup" | "restore",
            _,
            ..,
        ] => (
            InspectCall::ServerCommand(words.iter().map(|word| (*word).into()).collect()),
            "the command has begun, and may restart the node; `server result` tells its end",
            true,
        ),
        _ => return Err(wrong()),
    };
    Ok(match console.order(Supervisor::Init, call).await? {
        InspectAnswer::Logs(lines) => {
            Report::Done(lines.join("\n"), json!({"running": false, "output": lines}))
        }
        _ => Report::Done(sentence.into(), json!({"running": is_running})),
    })
}
