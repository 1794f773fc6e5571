//! `config … --cluster`: stores the settings that `config` has signed, and waits for the nodes.

use super::{confirmation_request, describe, dry_run_message, show, wait_until_ready};
use crate::cluster_settings::nodes::{Reports, Row, State};
use crate::cluster_settings::{Stored, restart_in_turn, sync};
use crate::report::{Answer, CommandError, Report, insert};
use crate::{Console, is_interrupted, node, optional_with_timeout, show_progress};
use protocol::cluster_settings::{ClusterCall, ClusterReport, NodeProgress, SignedSettings, Stage};
use protocol::config::{ConfigCall, ConfigReport};
use protocol::inspect::{InspectAnswer, InspectCall};
use serde_json::json;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const CONFIRM: &str = "config confirm --cluster";
/// How long a command waits for the other nodes. Its client waits for two minutes.
const WAIT_MS_MAX: u64 = 90_000;
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Other nodes sign the same settings again when the members change.
const STORE_ATTEMPTS: usize = 3;

const NO_QUORUM: &str =
    "the cluster's settings cannot be changed without a quorum; see `trousseau status`";
const CONFLICT: &str =
    "another command has changed the cluster's settings; check them, and try again";

pub(super) async fn run(console: &Console, call: ClusterCall) -> Answer {
    let stored = Stored::read(console).await;
    let synced = sync(console, stored.as_ref(), false).await?;
    let command = call.call.clone();
    let InspectAnswer::ClusterConfig(answer) =
        console.call_init(InspectCall::ClusterConfig(call)).await?
    else {
        return Err(CommandError::Mismatch("config"));
    };
    let ClusterReport {
        mut report,
        cluster,
        proposal,
    } = *answer;
    let header = proposal.as_ref().map_or(synced.header, |new| new.header);
    let (mut rows, own) = match (stored, &proposal) {
        (None, _) if command == ConfigCall::Show => {
            report
                .notes
                .push("There is no quorum, so this is the node's last copy.".into());
            (Vec::new(), synced.progress)
        }
        (None, _) => return Err(CommandError::Failed(NO_QUORUM.into())),
        (Some(stored), None) => (
            stored.reports.rows(console, stored.serial()).await,
            synced.progress,
        ),
        (Some(stored), Some(new)) => {
            let result = roll_out(console, stored, new, &mut report).await;
            console.settings.request_sync();
            report.confirm_within_ms = header
                .confirm_by_ms
                .map(|ms| ms.saturating_sub(runtime::unix_ms()));
            result?
        }
    };
    if let Some(row) = rows.first_mut() {
        *row = Row::of_progress(row.node.clone(), own);
    }
    let shows_keys =
        command == ConfigCall::Show || report.changes.iter().any(|one| one.starts_with("ssh."));
    let is_dry_run = matches!(
        command,
        ConfigCall::Change {
            is_dry_run: true,
            ..
        }
    );
    if header.serial > 0 && !is_dry_run || rows.iter().any(|row| row.problem.is_some()) {
        report
            .notes
            .extend(rows.iter().map(|row| describe_node(row, shows_keys)));
    }
    let mut page = match command {
        ConfigCall::Show => show(report, CONFIRM),
        _ if is_dry_run => describe(&report, "dry-run", dry_run_message(&report, CONFIRM)),
        _ => conclude(&command, &report, &rows)?,
    };
    if let Report::Page(_, facts) = &mut page {
        insert(facts, "serial", header.serial);
        insert(facts, "cluster_id", cluster);
        insert(facts, "nodes", json!(rows));
    }
    Ok(page)
}

/// This node applies the change last, because that can end the operator's connection.
async fn roll_out(
    console: &Console,
    stored: Stored,
    new: &SignedSettings,
    report: &mut ConfigReport,
) -> Result<(Vec<Row>, NodeProgress), CommandError> {
    let _pause = console.settings.pause.clone();
    store(console, stored, new).await?;
    let wait_ms = report
        .confirm_within_ms
        .map_or(WAIT_MS_MAX, |ms| WAIT_MS_MAX.min(ms / 2));
    let rows = wait_for_others(console, new.header.serial, Duration::from_millis(wait_ms)).await;
    let before = node::supervised(console).await.unwrap_or_default();
    let stored = Stored::read(console).await;
    let mut own = sync(console, stored.as_ref(), false).await?.progress;
    match own.stage {
        _ if stored.is_none() => own.stage = Stage::Busy,
        // The change is saved, and the follower tries again.
        Stage::NeedsRestart => drop(restart_in_turn(console).await),
        Stage::Done if own.problems.is_empty() => {
            report
                .notes
                .extend(wait_until_ready(console, &before, &report.restarts).await);
        }
        Stage::Done | Stage::Busy => {}
    }
    Ok((rows, own))
}

async fn store(
    console: &Console,
    mut stored: Stored,
    new: &SignedSettings,
) -> Result<(), CommandError> {
    for _ in 0..STORE_ATTEMPTS {
        if stored.replace(console, new).await? {
            return Ok(());
        }
        match Stored::read(console).await {
            Some(now) if now.signed() == new.bytes => return Ok(()),
            Some(now) if now.serial() == stored.serial() => stored = now,
            _ => break,
        }
    }
    Err(CommandError::Failed(CONFLICT.into()))
}

async fn wait_for_others(console: &Console, serial: u64, time: Duration) -> Vec<Row> {
    let (until, mut reports, mut is_announced) = (Instant::now() + time, Reports::default(), false);
    loop {
        let rows = reports.rows(console, serial).await;
        let has = |state| rows.iter().skip(1).any(|row| row.state == state);
        let left = until.saturating_duration_since(Instant::now());
        // There are no rows while membership does not respond.
        let is_pending = rows.is_empty() || has(State::Pending) || has(State::Restarting);
        if !is_pending || left.is_zero() || is_interrupted() {
            return rows;
        }
        if has(State::Restarting) && !std::mem::replace(&mut is_announced, true) {
            show_progress("The nodes restart one at a time.\n").await;
        }
        sleep(POLL_INTERVAL).await;
        reports = optional_with_timeout(left, Reports::read(console))
            .await
            .unwrap_or(reports);
    }
}

fn conclude(command: &ConfigCall, report: &ConfigReport, rows: &[Row]) -> Answer {
    let restarts = rows
        .first()
        .is_some_and(|own| own.state == State::Restarting);
    let (state, message) = match (command, report.confirm_within_ms) {
        (ConfigCall::Confirm, _) => ("saved", "Confirmed.".into()),
        (ConfigCall::RollBack, _) => ("rolled-back", "Rolled back.".into()),
        (_, Some(ms)) => ("unconfirmed", confirmation_request(ms, CONFIRM)),
        _ if restarts => (
            "restarting",
            "Saved for the cluster. This node restarts next.".into(),
        ),
        _ if report.changes.is_empty() => ("unchanged", "No setting has changed.".into()),
        _ => ("saved", "Saved for the cluster.".into()),
    };
    let page = describe(report, state, message);
    let failed = Vec::from_iter(
        rows.iter()
            .filter(|row| row.problem.is_some())
            .map(|row| row.node.as_str()),
    );
    match failed.is_empty() {
        true => Ok(page),
        false => Err(CommandError::Failed(format!(
            "not all settings are in effect on {}\n{}",
            failed.join(", "),
            page.render(false).trim_end()
        ))),
    }
}

fn describe_node(row: &Row, shows_keys: bool) -> String {
    let state = match row.state {
        State::Applied => "applied",
        State::Pending => "not applied yet",
        State::Restarting => "restarting",
        State::Failed => "failed",
        State::Offline => "offline; it applies the settings when it returns",
        State::NeedsUpgrade => "its release ignores the cluster's settings; upgrade it",
    };
    let mut line = format!("Node {}: {state}", row.node);
    line.extend(row.problem.iter().map(|why| format!(": {why}")));
    if !row.overrides.is_empty() {
        line += &format!("; it overrides {}", row.overrides.join(", "));
    }
    if shows_keys && !row.local_admins.is_empty() {
        line += &format!(
            "; it also accepts its own admin keys: {}",
            row.local_admins.join(", ")
        );
    }
    line
}
