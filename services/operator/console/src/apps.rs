//! Has `apps` run an installer, and follows its progress.

use crate::console::Console;
use crate::report::CommandError;
use app_commands::{Progress, State};
use protocol::apps::{Kind, Request};
use protocol::inspect::{InspectAnswer, InspectCall};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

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
