//! `install` and `server`: install guests, or a new system on an appliance. debug-ssh sends files
//! in base64 chunks, because commands are its only way to reach init.

use crate::console::{Console, Supervisor};
use crate::node;
use crate::report::{Answer, CommandError, Report, done};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::{Args, Subcommand};
use command_syntax::{admin, admin_unaudited};
use protocol::inspect::{InspectAnswer, InspectCall, Machine};
use serde_json::json;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long `server apps` and `server exec` wait for their result.
const RESULT_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

const USAGE: &str = "usage, from another computer: ssh root@ADDRESS install < BOOTX64.EFI; `trousseau image --efi BOOTX64.EFI` creates the file";

/// What debug-ssh sends for `install`.
#[derive(Subcommand)]
pub(crate) enum Step {
    /// A file arrives in hundreds of pieces, so only the final command is audited.
    #[command(hide = true, add = admin_unaudited(""))]
    Piece { offset: u64 },
    #[command(hide = true)]
    Complete {
        #[arg(value_parser = hash)]
        hash: [u8; 32],
    },
}

pub(crate) async fn install(console: &Console, step: Option<Step>, input: Option<&str>) -> Answer {
    match (step, input.map(|text| BASE64_STANDARD.decode(text))) {
        (Some(Step::Piece { offset }), Some(Ok(bytes))) => {
            let call = InspectCall::ReceiveSystem { offset, bytes };
            console.call_once(Supervisor::Init, call).await?;
            Ok(Report::Lines(Vec::new()))
        }
        (Some(Step::Complete { hash }), None) => {
            let call = InspectCall::InstallSystem { hash };
            console.call_once(Supervisor::Init, call).await?;
            installed(node::node(console).await?.machine)
        }
        _ => Err(CommandError::Usage(USAGE.into())),
    }
}

fn installed(machine: Option<Machine>) -> Answer {
    let machine = machine.ok_or(CommandError::Mismatch("init"))?;
    let is_verified = !machine.upgrade_keys.is_empty();
    let signature = match machine.pending_system {
        _ if is_verified => "Its signature is valid, and its key is trusted.",
        Some(_) => {
            "This appliance trusts no signing key yet. Once this system runs, it requires the key that has signed it, or one in [upgrade]."
        }
        None => {
            "It is not signed. This appliance trusts no signing key, so it accepts any system; see docs/operations/upgrade.md#signed-systems."
        }
    };
    done(
        format!(
            "Installed the system. `upgrade` starts it, in a cluster on one node at a time.\n{signature}"
        ),
        json!({"installed": true, "verified": is_verified}),
    )
}

fn hash(word: &str) -> Result<[u8; 32], &'static str> {
    let bytes = BASE64_STANDARD.decode(word).unwrap_or_default();
    bytes.try_into().or(Err("expected 32 bytes in base64"))
}

#[derive(Subcommand)]
pub(crate) enum ServerCommand {
    /// Over ssh: receive the file for `server install` or `server run` from standard input.
    ///
    /// See docs/operations/servers.md#over-ssh.
    #[command(add = admin("server upload < wiki.tar"))]
    Upload {
        /// The file's hash, which debug-ssh sends after the last piece.
        #[arg(hide = true, value_parser = hash)]
        hash: Option<[u8; 32]>,
    },
    /// Over ssh: start `install` with the uploaded file, or with an image in a registry.
    #[command(add = admin("server install --name wiki --site wiki --yes\nserver install postgres:16 --yes"))]
    Install(Arguments),
    /// Over ssh: start `update`.
    #[command(add = admin("server update wiki"))]
    Update(Arguments),
    /// Over ssh: run `apps`.
    #[command(add = admin_unaudited("server apps"))]
    Apps,
    /// Over ssh: run `exec`, without input and for at most 10 minutes.
    #[command(add = admin("server exec cloud --service db -- ls /"))]
    Exec(Arguments),
    /// Over ssh: start `withdraw`.
    #[command(add = admin("server withdraw wiki --internet"))]
    Withdraw(Arguments),
    /// Over ssh: start `uninstall`.
    #[command(add = admin("server uninstall wiki"))]
    Uninstall(Arguments),
    /// Over ssh: start `volume replicate`, `volume grow` or `volume delete`.
    #[command(add = admin("server volume replicate wiki --yes"))]
    Volume(Arguments),
    /// Over ssh: start `backup --server`.
    #[command(add = admin("server backup --server wiki"))]
    Backup(Arguments),
    /// Over ssh: start `restore --at`.
    #[command(add = admin("server restore wiki --at now --yes"))]
    Restore(Arguments),
    /// Over ssh: start `run` with manifests in the uploaded tar archive.
    #[command(add = admin("server run hello/manifest.toml"))]
    Run(Arguments),
    /// Over ssh: start `stop`.
    #[command(add = admin("server stop hello"))]
    Stop(Arguments),
    /// Show the result of the last `server` command.
    #[command(add = admin_unaudited("server result"))]
    Result,
}

#[derive(Args)]
pub(crate) struct Arguments {
    /// The same arguments and options as for the command without `server`.
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    argument: Vec<String>,
}

impl Arguments {
    fn with_command(self, command: &str) -> Vec<String> {
        [vec![command.into()], self.argument].concat()
    }
}

impl ServerCommand {
    pub(crate) async fn run(self, console: &Console) -> Answer {
        let (name, arguments) = match self {
            Self::Upload { hash: None } => {
                let usage = "usage, from another computer: ssh root@ADDRESS server upload < FILE";
                return Err(CommandError::Usage(usage.into()));
            }
            Self::Upload { hash: Some(hash) } => {
                let message = "Uploaded. `server install --name NAME ... --yes` installs the file.";
                return send(console, InspectCall::KeepUpload { hash }, message).await;
            }
            Self::Result => {
                return send(
                    console,
                    InspectCall::ServerResult,
                    "The command is still running.",
                )
                .await;
            }
            Self::Install(arguments) => ("install", arguments),
            Self::Apps => return run_and_wait(console, vec!["apps".into()]).await,
            Self::Exec(arguments) => {
                return run_and_wait(console, arguments.with_command("exec")).await;
            }
            Self::Update(arguments) => ("update", arguments),
            Self::Withdraw(arguments) => ("withdraw", arguments),
            Self::Uninstall(arguments) => ("uninstall", arguments),
            Self::Volume(arguments) => ("volume", arguments),
            Self::Backup(arguments) => ("backup", arguments),
            Self::Restore(arguments) => ("restore", arguments),
            Self::Run(arguments) => ("run", arguments),
            Self::Stop(arguments) => ("stop", arguments),
        };
        let args = arguments.with_command(name);
        let message = "Started. `server result` shows the result.";
        send(console, InspectCall::ServerCommand(args), message).await
    }
}

/// Starts a command that usually finishes quickly, and waits for its result.
async fn run_and_wait(console: &Console, args: Vec<String>) -> Answer {
    console
        .call_once(Supervisor::Init, InspectCall::ServerCommand(args))
        .await?;
    let until = Instant::now() + RESULT_TIMEOUT;
    while Instant::now() < until
        && let Ok(InspectAnswer::Done) = console
            .call_once(Supervisor::Init, InspectCall::ServerResult)
            .await
    {
        sleep(POLL_INTERVAL).await;
    }
    let message = "The command is still running. `server result` shows its result.";
    send(console, InspectCall::ServerResult, message).await
}

async fn send(console: &Console, call: InspectCall, message: &str) -> Answer {
    let is_running = !matches!(call, InspectCall::KeepUpload { .. });
    Ok(match console.call_once(Supervisor::Init, call).await? {
        InspectAnswer::Logs(lines) => {
            Report::Done(lines.join("\n"), json!({"running": false, "output": lines}))
        }
        _ => Report::Done(message.into(), json!({"running": is_running})),
    })
}
