//! `config`: shows and changes `node.toml`, or the cluster's settings. The service `config` applies
//! each change; this module has the syntax and the output.

mod cluster;

use crate::console::{Console, Entrance};
use crate::node;
use crate::report::{Answer, CommandError, Report, format_duration};
use clap::{Args, Subcommand};
use command_syntax::{admin, admin_unaudited};
use protocol::cluster_settings::ClusterCall;
use protocol::config::{ConfigCall, ConfigReport, Edit, Restarts};
use protocol::inspect::{InspectAnswer, InspectCall, Service, WORDS_MAX};
use serde_json::{Value, json};
use std::ops::RangeInclusive;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The file name that stands for standard input.
pub const STANDARD_INPUT: &str = "-";

/// Begins the comments that `config show` adds, and that `config apply` removes again.
const NOTE: &str = "# trousseau: ";
const CONFIRM: &str = "config confirm";
/// The limits of `--confirm-within`.
const CONFIRM_MS: RangeInclusive<u64> = 5_000..=3_600_000;
/// How long a command waits for the services that it has restarted.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The response must leave before these daemons restart, so a command does not wait for them.
const CARRY_THE_RESPONSE: [&str; 2] = ["debug-ssh", "network"];

/// The commands that begin with `config`.
#[derive(Subcommand)]
pub enum Command {
    /// Print node.toml, with `<hidden>` in place of each secret.
    #[command(add = admin_unaudited("config show"))]
    Show(Scope),
    /// Change settings in node.toml, and apply them.
    ///
    /// Only the affected processes restart. See docs/operations/configuration.md.
    #[command(add = admin("config set --cluster https.domains+=example.org\nconfig set webhooks.phone=@url.txt alerts=phone"))]
    Set {
        /// KEY=VALUE sets a key, with commas between the items of a list. KEY+=ITEM adds an item,
        /// and KEY-=ITEM removes one. On the node's host, @FILE reads the value from a file.
        #[arg(required = true, value_name = "KEY=VALUE")]
        settings: Vec<String>,
        /// How to apply the change.
        #[command(flatten)]
        options: Options,
    },
    /// Remove settings or sections from node.toml, so that their defaults apply.
    #[command(add = admin("config unset network"))]
    Unset {
        /// KEY, SECTION.KEY or SECTION.
        #[arg(required = true, value_name = "KEY")]
        keys: Vec<String>,
        /// How to apply the change.
        #[command(flatten)]
        options: Options,
    },
    /// Apply node.toml after you have edited it, or replace it with another file.
    #[command(add = admin("config apply\nconfig apply - < node.toml"))]
    Apply {
        /// The new file, or - for standard input. A value `<hidden>` keeps the current secret.
        file: Option<String>,
        /// How to apply the change.
        #[command(flatten)]
        options: Options,
    },
    /// Keep a change that would otherwise roll back.
    #[command(add = admin("config confirm"))]
    Confirm(Scope),
    /// Roll back an unconfirmed change now.
    #[command(add = admin("config rollback"))]
    Rollback(Scope),
}

/// Which settings a command refers to.
#[derive(Args)]
pub struct Scope {
    /// Use the settings that all nodes share, instead of this node's node.toml.
    #[arg(long)]
    cluster: bool,
}

/// The options of the commands that change settings.
#[derive(Args)]
pub struct Options {
    #[command(flatten)]
    scope: Scope,
    /// Only validate the change, and show what it would change and restart.
    #[arg(long)]
    dry_run: bool,
    /// Roll back unless `config confirm` follows within this time, from 5s to 1h. Over ssh, the
    /// default for changes in [network] and [ssh] is 2m.
    #[arg(long, value_name = "DURATION", value_parser = confirm_ms)]
    confirm_within: Option<u64>,
    /// Sign the cluster's ssh keys with this key of an administrator. The default is the context's
    /// key, or else your default ssh key.
    #[arg(long, value_name = "FILE", requires = "cluster")]
    pub sign_with: Option<String>,
    /// The signature that the command line has made.
    #[arg(long, hide = true, requires = "cluster")]
    signature: Option<String>,
}

fn confirm_ms(text: &str) -> Result<u64, String> {
    let ms = match text.strip_suffix('s').map(str::parse::<u32>) {
        Some(Ok(seconds)) => Some(u64::from(seconds) * 1_000),
        _ => protocol::units::duration_ms(text),
    };
    let ms = ms.filter(|ms| CONFIRM_MS.contains(ms));
    ms.ok_or_else(|| format!("{text:?}: expected a duration from 5s to 1h"))
}

impl Command {
    /// The file whose content the command needs as its input.
    pub fn file(&self) -> Option<&str> {
        match self {
            Self::Apply { file, .. } => file.as_deref(),
            _ => None,
        }
    }

    /// Its options, if it changes settings.
    pub fn options(&self) -> Option<&Options> {
        match self {
            Self::Set { options, .. }
            | Self::Unset { options, .. }
            | Self::Apply { options, .. } => Some(options),
            _ => None,
        }
    }

    fn is_for_cluster(&self) -> bool {
        match self {
            Self::Show(scope) | Self::Confirm(scope) | Self::Rollback(scope) => scope.cluster,
            _ => self.options().is_some_and(|options| options.scope.cluster),
        }
    }

    /// The call to that service from a terminal. `input` is the content of [`Command::file`].
    ///
    /// # Errors
    /// A usage error.
    pub fn to_call(&self, input: Option<&str>) -> Result<InspectCall, String> {
        Ok(self.in_scope(self.config_call(input)?, Entrance::Terminal))
    }

    fn in_scope(&self, call: ConfigCall, entrance: Entrance) -> InspectCall {
        match entrance {
            _ if self.is_for_cluster() => InspectCall::ClusterConfig(ClusterCall {
                call,
                signature: self.options().and_then(|options| options.signature.clone()),
                is_from_web: entrance == Entrance::WebConsole,
            }),
            Entrance::Terminal => InspectCall::Config(call),
            Entrance::WebConsole => InspectCall::WebConfig(call),
        }
    }

    fn config_call(&self, input: Option<&str>) -> Result<ConfigCall, String> {
        let (edit, options) = match self {
            Self::Show(_) => return Ok(ConfigCall::Show),
            Self::Confirm(_) => return Ok(ConfigCall::Confirm),
            Self::Rollback(_) => return Ok(ConfigCall::RollBack),
            Self::Set { settings, options } => {
                let mut values = settings.iter().filter_map(|one| one.split_once('='));
                if values.any(|(_, value)| value.starts_with('@')) {
                    return Err("@FILE works only on the node's host; put a value that begins with @ in TOML quotes".into());
                }
                (Edit::Set(settings.clone()), options)
            }
            Self::Unset { keys, options } => (Edit::Unset(keys.clone()), options),
            Self::Apply { file, options } => match (file, input) {
                (None, _) => (Edit::Reread, options),
                (Some(_), None) => {
                    return Err("usage over ssh: ssh root@ADDRESS config apply - < FILE".into());
                }
                (Some(_), Some(text)) => {
                    let lines = text.split_inclusive('\n');
                    let text = lines.filter(|line| !line.starts_with(NOTE)).collect();
                    (Edit::Replace(text), options)
                }
            },
        };
        Ok(ConfigCall::Change {
            edit,
            is_dry_run: options.dry_run,
            confirm_within_ms: options.confirm_within,
        })
    }

    pub(crate) async fn run(
        self,
        console: &Console,
        entrance: Entrance,
        input: Option<&str>,
    ) -> Answer {
        let call = self.config_call(input).map_err(CommandError::Usage)?;
        let is_dry_run = matches!(call, ConfigCall::Change { is_dry_run, .. } if is_dry_run);
        if self
            .options()
            .is_some_and(|one| one.sign_with.is_some() && one.signature.is_none() && !is_dry_run)
        {
            return Err(CommandError::Usage(
                "--sign-with works only on a host or with a context".into(),
            ));
        }
        let call = match self.in_scope(call, entrance) {
            InspectCall::ClusterConfig(call) => return Box::pin(cluster::run(console, call)).await,
            call => call,
        };
        let before = node::supervised(console).await.unwrap_or_default();
        let InspectAnswer::Config(mut report) = console.call_init(call).await? else {
            return Err(CommandError::Mismatch("init"));
        };
        let file = &report.file;
        let (state, message) = match (self, report.confirm_within_ms) {
            (Self::Show(_), _) => return Ok(show(report, CONFIRM)),
            (Self::Confirm(_), _) => ("saved", format!("Confirmed, and saved in {file}.")),
            (Self::Rollback(_), _) => ("rolled-back", "Rolled back.".into()),
            _ if is_dry_run => ("dry-run", dry_run_message(&report, CONFIRM)),
            (_, Some(ms)) => ("unconfirmed", confirmation_request(ms, CONFIRM)),
            (Self::Apply { file: None, .. }, _) if report.restarts.whole_node => {
                ("restarting", format!("Restarting the node with {file}."))
            }
            _ if report.restarts.whole_node => (
                "restarting",
                format!(
                    "The change is saved in {file} when the node is ready again, and rolls back if the node does not start."
                ),
            ),
            _ if report.changes.is_empty() => ("unchanged", "No setting has changed.".into()),
            _ => ("saved", format!("Applied, and saved in {file}.")),
        };
        if !is_dry_run {
            let late = wait_until_ready(console, &before, &report.restarts).await;
            report.notes.extend(late);
            // The change can override a setting of the cluster, or make way for one.
            console.settings.request_sync();
        }
        Ok(describe(&report, state, message))
    }
}

/// The changes of a command for the audit log, in place of its arguments, which can be secret.
pub(crate) fn audited_changes(answer: &Answer) -> Vec<&str> {
    let Ok(Report::Page(_, facts)) = answer else {
        return Vec::new();
    };
    let state = facts.get("state");
    let changes = facts.get("changes").and_then(Value::as_array);
    let all = state.into_iter().chain(changes.into_iter().flatten());
    all.filter_map(Value::as_str).take(WORDS_MAX).collect()
}

fn dry_run_message(report: &ConfigReport, confirm: &str) -> String {
    match report.confirm_within_ms {
        Some(_) => format!("Dry run: nothing was changed. The change would need `{confirm}`."),
        None => "Dry run: nothing was changed.".into(),
    }
}

fn confirmation_request(ms: u64, confirm: &str) -> String {
    format!(
        "Not saved yet: run `{confirm}` within {}, or the change rolls back.",
        format_duration(ms)
    )
}

/// The notes go to the end as comments, so that the output is a valid file.
fn show(report: ConfigReport, confirm: &str) -> Report {
    let lines = report.text.lines().map(|line| line.replace('\t', " "));
    let pending = report
        .confirm_within_ms
        .map(|ms| confirmation_request(ms, confirm));
    let notes = report.notes.iter().chain(&pending);
    let lines = lines
        .chain(notes.map(|note| format!("{NOTE}{note}")))
        .collect();
    let facts = json!({
        "file": report.file, "text": report.text, "notes": report.notes,
        "settings": serde_json::from_str::<Value>(&report.settings).ok(),
        "cluster": serde_json::from_str::<Value>(&report.inherited).ok(),
        "confirm_within_ms": report.confirm_within_ms,
    });
    Report::Page(vec![Report::Lines(lines)], facts)
}

fn describe(report: &ConfigReport, state: &str, message: String) -> Report {
    let restarts = &report.restarts;
    let mut lines = report.changes.clone();
    if restarts.whole_node {
        lines.push("Restarts: the whole node".into());
    }
    for (label, names) in [
        ("Restarts", &restarts.restarted),
        ("Starts", &restarts.started),
        ("Stops", &restarts.stopped),
    ] {
        lines.extend((!names.is_empty()).then(|| format!("{label}: {}", names.join(", "))));
    }
    lines.extend(report.notes.iter().cloned().chain([message]));
    let facts = json!({
        "state": state, "file": report.file, "changes": report.changes, "notes": report.notes,
        "restarts_node": restarts.whole_node, "restarts": restarts.restarted,
        "starts": restarts.started, "stops": restarts.stopped,
        "confirm_within_ms": report.confirm_within_ms,
    });
    Report::Page(vec![Report::Lines(lines)], facts)
}

/// Waits until new processes have replaced those in `before`. Returns a warning for each service
/// that is not ready in time.
async fn wait_until_ready(
    console: &Console,
    before: &[Service],
    restarts: &Restarts,
) -> Vec<String> {
    let mut waiting = [restarts.restarted.as_slice(), &restarts.started].concat();
    if waiting
        .iter()
        .any(|name| CARRY_THE_RESPONSE.contains(&name.as_str()))
    {
        return Vec::new();
    }
    if !restarts.whole_node {
        // A supervisor answers only after it has passed the new settings on to the services that
        // keep running, this one included. Without this, the next command could see the old ones.
        let _ = node::supervised(console).await;
    }
    let until = Instant::now() + READY_TIMEOUT;
    while !waiting.is_empty() && Instant::now() < until {
        sleep(POLL_INTERVAL).await;
        for service in node::supervised(console).await.unwrap_or_default() {
            let is_old = service.pid != 0 && before.iter().any(|old| old.pid == service.pid);
            if !is_old && node::is_healthy(&service.state) {
                waiting.retain(|name| *name != service.name);
            }
        }
    }
    let warning = |name| format!("Warning: {name} is not ready; see `trousseau logs {name}`.");
    waiting.iter().map(warning).collect()
}
