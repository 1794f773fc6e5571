//! `install` and `server`: install guests, or a new system on an appliance. debug-ssh and browsers
//! send files in base64 chunks, because commands are their only way to reach `apps`.

use crate::console::{Console, Supervisor};
use crate::report::{Answer, CommandError, Report, done};
use crate::upload::{self, FileHash};
use crate::{apps, node, sessions};
use app_commands::{Command, Progress, State};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::{Args, Subcommand};
use command_syntax::{admin, admin_unaudited};
use protocol::apps::{Kind, Request};
use protocol::inspect::{InspectCall, Machine};
use protocol::message;
use protocol::message::Message;
use serde_json::json;
use std::time::Duration;

/// How long `server apps`, `server exec` and a dry run wait for their result.
const RESULT_TIMEOUT: Duration = Duration::from_secs(20);

const USAGE: &str = "usage, from another computer: ssh root@ADDRESS node install < BOOTX64.EFI; `trousseau node image --efi BOOTX64.EFI` creates the file";
const NO_FILE: &str =
    "this command reads a file from standard input: ssh root@ADDRESS COMMAND < FILE";

/// What debug-ssh sends for `install`.
#[derive(Subcommand)]
pub(crate) enum Step {
    /// A file arrives in hundreds of pieces, so only the final command is audited.
    #[command(hide = true, add = admin_unaudited(""))]
    Piece { offset: u64 },
    #[command(hide = true)]
    Complete {
        #[arg(value_parser = FileHash::parse)]
        hash: FileHash,
    },
}

pub(crate) async fn install(console: &Console, step: Option<Step>, input: Option<&str>) -> Answer {
    match (step, input.map(|text| BASE64_STANDARD.decode(text))) {
        (Some(Step::Piece { offset }), Some(Ok(bytes))) => {
            upload::send_piece(console, offset, bytes).await?;
            Ok(Report::Lines(Vec::new()))
        }
        (Some(Step::Complete { hash }), None) => {
            let hash = hash.for_init(console)?;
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
            "Installed the system. `cluster upgrade` starts it, in a cluster on one node at a time.\n{signature}"
        ),
        json!({"installed": true, "verified": is_verified}),
    )
}

#[derive(Subcommand)]
pub(crate) enum ServerCommand {
    /// Over ssh: receive the file for `server install` or `server run` from standard input.
    ///
    /// See docs/reference/applications.md#over-ssh.
    #[command(hide = true, add = admin("server upload < wiki.tar"))]
    Upload {
        /// The file's hash, which debug-ssh sends after the last piece.
        #[arg(hide = true, value_parser = FileHash::parse)]
        hash: Option<FileHash>,
    },
    /// Over ssh: start `install` with the uploaded file, or with an image in a registry.
    #[command(add = admin("server install --name wiki --site wiki --yes\nserver install postgres:16 --yes"))]
    Install(Arguments),
    /// Over ssh: start `update`.
    #[command(add = admin("server update wiki"))]
    Update(Arguments),
    /// Over ssh: run `apps`.
    #[command(add = admin_unaudited("server apps"))]
    Apps {
        /// Print only the list, as the command line does.
        #[arg(long, hide = true)]
        plain: bool,
    },
    /// Over ssh: run `exec`, without input and for at most 10 minutes.
    #[command(add = admin("server exec cloud --service db -- ls /"))]
    Exec(Arguments),
    /// Over ssh: start `withdraw`.
    #[command(add = admin("server withdraw wiki --internet"))]
    Withdraw(Arguments),
    /// Over ssh: start `uninstall`.
    #[command(add = admin("server uninstall wiki"))]
    Uninstall(Arguments),
    /// Over ssh: start `volume replicate`, `volume grow`, `volume files` or `volume delete`.
    #[command(add = admin("server volume replicate wiki --yes"))]
    Volume(Arguments),
    /// Over ssh: start `backup --server`.
    #[command(add = admin("server backup --server wiki"))]
    Backup(Arguments),
    /// Over ssh: start `restore --at`.
    #[command(add = admin("server restore wiki --at now --yes"))]
    Restore(Arguments),
    /// Over ssh: start `app restore`, `app stop` and the other commands of `app`.
    #[command(add = admin("server app restore wiki --yes"))]
    App(Arguments),
    /// Over ssh: start `run` with manifests in the uploaded tar archive.
    #[command(add = admin("server run hello/manifest.toml"))]
    Run(Arguments),
    /// Over ssh: start `stop`.
    #[command(add = admin("server stop hello"))]
    Stop(Arguments),
    /// Over ssh: start `service install`, `uninstall`, `restore` or `status`.
    #[command(add = admin("server service uninstall hello"))]
    Service(Arguments),
    /// Show the result of the last `app` or `service` command that was started over ssh.
    #[command(add = admin_unaudited("app result"))]
    Result,
    /// Start a job for the command line that waits at this socket. The job audits its changes.
    #[command(hide = true, add = admin_unaudited(""))]
    Attach { socket: u64 },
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
    /// With `waits`, the command lasts as long as its job, and `input` is the hash of the file that
    /// debug-ssh has just sent. Otherwise `input` is a Compose file for `server install`.
    pub(crate) async fn run(self, console: &Console, input: Option<&str>, waits: bool) -> Answer {
        let (name, arguments) = match self {
            Self::Upload { hash: None } => {
                let usage = "usage, from another computer: ssh root@ADDRESS server upload < FILE";
                return Err(CommandError::Usage(usage.into()));
            }
            Self::Upload { hash: Some(hash) } => {
                keep_upload(console, hash).await?;
                let message = "Uploaded. `server install --name NAME ... --yes` installs the file.";
                return done(message, json!({"running": false}));
            }
            Self::Result => return describe(apps::progress(console, Kind::Command).await?),
            Self::Attach { socket } => {
                let call = InspectCall::StartApps(Request::Owner(socket));
                console.call_init(call).await?;
                return done("Started.", json!({"running": true}));
            }
            Self::Apps { plain } => {
                // The listing is a job of its own, which `server result` does not show.
                let progress = apps::run(console, Request::List, RESULT_TIMEOUT).await?;
                if progress.state == State::Running {
                    let why = "the applications are not listed yet; try again";
                    return Err(CommandError::Failed(why.into()));
                }
                return match progress.state {
                    State::Succeeded(rows) if plain => done(progress.output.trim_end(), rows),
                    _ => describe(progress),
                };
            }
            Self::Install(arguments) => ("install", arguments),
            Self::Exec(arguments) => ("exec", arguments),
            Self::Update(arguments) => ("update", arguments),
            Self::Withdraw(arguments) => ("withdraw", arguments),
            Self::Uninstall(arguments) => ("uninstall", arguments),
            Self::Volume(arguments) => ("volume", arguments),
            Self::Backup(arguments) => ("backup", arguments),
            Self::Restore(arguments) => ("restore", arguments),
            Self::App(arguments) => ("app", arguments),
            Self::Run(arguments) => ("run", arguments),
            Self::Stop(arguments) => ("stop", arguments),
            Self::Service(arguments) => ("service", arguments),
        };
        match waits {
            true => run_to_end(console, arguments.with_command(name), input).await,
            false => start(console, name, arguments, input).await,
        }
    }
}

async fn run_to_end(console: &Console, args: Vec<String>, hash: Option<&str>) -> Answer {
    let needs_all_output = prints_output(&args);
    let (is_quick, command) = (is_quick(&args), Command::parse_remote(args));
    let hash = hash.and_then(|word| FileHash::parse(word).ok());
    if let Command::Invalid(why) = command {
        return Err(CommandError::Usage(why));
    }
    if command.takes_upload() && hash.is_none() {
        return Err(CommandError::Usage(NO_FILE.into()));
    }
    let reserved = apps::reserve(console).await?;
    if let Some(hash) = hash {
        keep_upload(console, hash).await?;
    }
    let request = Request::Command(json!(command).to_string());
    console.call_init(InspectCall::StartApps(request)).await?;
    if !is_quick {
        let text = "Started. It continues if you disconnect; `app result` then shows the result.\n";
        sessions::show(text, true).await;
    }
    apps::follow(console, reserved, needs_all_output).await
}

async fn start(console: &Console, name: &str, arguments: Arguments, input: Option<&str>) -> Answer {
    let _reserved = apps::reserve(console).await?;
    if let ("install", Some(text)) = (name, input) {
        upload_compose_file(console, &arguments, text).await?;
    }
    let args = arguments.with_command(name);
    let is_quick = is_quick(&args);
    let request = Request::Command(json!(Command::parse_remote(args)).to_string());
    if is_quick {
        return describe(apps::run(console, request, RESULT_TIMEOUT).await?);
    }
    console.call_init(InspectCall::StartApps(request)).await?;
    done(
        "Started. `app result` shows the result.",
        json!({"running": true}),
    )
}

fn is_quick(args: &[String]) -> bool {
    prints_output(args)
        || args == ["service", "status"]
        || matches!(args, [noun, verb, ..] if noun == "app" && (verb == "recipe" || verb == "show"))
        || args.iter().any(|word| word == "--dry-run")
}

/// Whether the command's result is the output of a container.
fn prints_output(args: &[String]) -> bool {
    let words = Vec::from_iter(args.iter().map(String::as_str));
    matches!(words[..], ["exec", ..] | ["app", "run" | "logs", ..])
}

async fn upload_compose_file(
    console: &Console,
    arguments: &Arguments,
    text: &str,
) -> Result<(), CommandError> {
    if !arguments
        .argument
        .iter()
        .take(1)
        .all(|word| word.starts_with('-'))
    {
        let usage = "give either a Compose file or the name of an image";
        return Err(CommandError::Usage(usage.into()));
    }
    if text.trim().is_empty() {
        let why = message!("compose-file-empty", "the Compose file is empty");
        return Err(CommandError::Job(2, why));
    }
    upload::send_piece(console, 0, text.into()).await?;
    let hash = FileHash::Blake3(blake3::hash(text.as_bytes()).into());
    keep_upload(console, hash).await
}

async fn keep_upload(console: &Console, hash: FileHash) -> Result<(), CommandError> {
    let hash = hash.for_init(console)?;
    console.call_init(InspectCall::KeepUpload { hash }).await?;
    Ok(())
}

fn describe(progress: Progress) -> Answer {
    let Progress {
        mut output,
        warnings,
        state,
    } = progress;
    let failed = |why: Message| {
        let heading = message!(
            "app-command-failed",
            "the command failed or was interrupted:"
        );
        Err(CommandError::Coded(heading + "\n" + &output + why + "\n"))
    };
    let result = match state {
        State::Running => None,
        State::Succeeded(result) => Some(result),
        State::Failed(_, why) => return failed(Message::from("trousseau: ") + why),
        State::Interrupted => return failed(apps::NO_RESULT.into()),
    };
    let text = match result {
        None => "The command is still running. `app result` shows its result.".into(),
        Some(_) => {
            output += "Done.";
            Vec::from_iter(output.lines()).join("\n")
        }
    };
    let facts = json!({
        "running": result.is_none(), "output": Vec::from_iter(output.lines()),
        "warnings": warnings, "result": result,
    });
    Ok(Report::Done(text, facts))
}
