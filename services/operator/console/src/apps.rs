//! Has `apps` run an installer, and follows its progress.

use crate::console::{Console, inspect_response};
use crate::report::{Answer, CommandError, Report, done};
use crate::sessions::show;
use app_commands::{Event, Progress, State};
use protocol::apps::{self, Kind, Request};
use protocol::inspect::{InspectAnswer, InspectCall};
use protocol::message;
use std::time::Duration;
use tokio::sync::MutexGuard;
use tokio::time::{Instant, sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a command waits for the previous one, whose job has ended, to read its result.
const RESERVE_TIMEOUT: Duration = Duration::from_secs(10);

const INCOMPLETE: &str =
    "the command has run, but its output is incomplete; write it to a file in the container";
pub(crate) const NO_RESULT: &str =
    "`apps` has ended without a result; see `trousseau logs installer`.";

/// The progress of the last request of this kind.
pub(crate) async fn progress(console: &Console, kind: Kind) -> Result<Progress, CommandError> {
    match console.call_init(InspectCall::AppsReport(kind)).await? {
        InspectAnswer::Apps(report) => Ok(report.into()),
        _ => Err(CommandError::Mismatch("init")),
    }
}

/// Starts a request, and waits until it has ended or `timeout` has passed.
pub(crate) async fn run(
    console: &Console,
    request: Request,
    timeout: Duration,
) -> Result<Progress, CommandError> {
    let (kind, begin) = (request.kind(), Instant::now());
    console.call_init(InspectCall::StartApps(request)).await?;
    loop {
        sleep(POLL_INTERVAL).await;
        let progress = progress(console, kind).await?;
        if progress.state != State::Running || begin.elapsed() >= timeout {
            return Ok(progress);
        }
    }
}

/// Fails if an administrator's command is running. No other can start until the guard is dropped,
/// because it would replace the upload and the events.
pub(crate) async fn reserve(console: &Console) -> Result<MutexGuard<'_, ()>, CommandError> {
    let is_running = async || {
        let last = progress(console, Kind::Command).await;
        last.is_ok_and(|job| job.state == State::Running)
    };
    let guard = match console.app_command.try_lock() {
        Ok(guard) => Some(guard),
        Err(_) if is_running().await => None,
        Err(_) => timeout(RESERVE_TIMEOUT, console.app_command.lock())
            .await
            .ok(),
    };
    match guard {
        Some(guard) if !is_running().await => Ok(guard),
        _ => Err(CommandError::Coded(message!(
            "app-command-running",
            "another command is still running; see `app result`"
        ))),
    }
}

/// Shows the client the events of the command that has just started, and returns its result. This
/// continues without the client, so that the audit log gets the result.
pub(crate) async fn follow(
    console: &Console,
    reserved: MutexGuard<'_, ()>,
    needs_all_output: bool,
) -> Answer {
    let call = InspectCall::AppsReport(Kind::Command);
    let (link, mut follower) = (console.system_service(&call), Follower::default());
    let last = loop {
        sleep(POLL_INTERVAL).await;
        match inspect_response(call.scope(), link.repeat(&call).await)? {
            InspectAnswer::Apps(report) if !report.is_running => break report,
            // A client that does not read must not block the next command.
            InspectAnswer::Apps(report) => _ = timeout(POLL_INTERVAL, follower.show(&report)).await,
            _ => return Err(CommandError::Mismatch("init")),
        }
    };
    drop((reserved, link));
    follower.show(&last).await;
    match (Progress::from(last).state, follower.summary.trim_end()) {
        (State::Succeeded(_), _) if needs_all_output && follower.has_dropped => {
            Err(CommandError::Failed(INCOMPLETE.into()))
        }
        (State::Succeeded(result), "") => Ok(Report::Page(Vec::new(), result)),
        (State::Succeeded(result), text) => done(text, result),
        (State::Failed(status, why), _) => Err(CommandError::Job(status, why)),
        (State::Running | State::Interrupted, _) => Err(CommandError::Failed(NO_RESULT.into())),
    }
}

#[derive(Default)]
struct Follower {
    /// The number of the first event that the client has not seen.
    next: u64,
    summary: String,
    has_dropped: bool,
}

impl Follower {
    /// If this is cancelled, the next call continues at the same event.
    async fn show(&mut self, report: &apps::Report) {
        let first = self.next;
        for (number, event) in Event::all_in(report).filter(|(number, _)| *number >= first) {
            if number > self.next {
                show("trousseau: a part of the output was dropped\n", true).await;
                (self.next, self.has_dropped) = (number, true);
            }
            match event {
                Event::Output(text) => show(&text, true).await,
                Event::Warning(text) => show(&format!("trousseau: {text}\n"), true).await,
                Event::Printed(text) => show(&text, false).await,
                Event::Summary(text) => self.summary += &text,
                Event::Succeeded(_) | Event::Failed(..) => {}
            }
            self.next = number.saturating_add(1);
        }
    }
}

/// Installs the cluster's replicated applications on this node. Returns why some are not installed.
pub async fn sync(console: &Console) -> Result<Option<String>, CommandError> {
    Ok(
        match run(console, Request::Sync, Duration::MAX).await?.state {
            State::Succeeded(_) => None,
            State::Failed(_, why) => Some(why.replace('\n', " ")),
            State::Running | State::Interrupted => Some(NO_RESULT.into()),
        },
    )
}
