//! The requests that S3 and the web sites of this node have answered: `logs --requests`, and their
//! counts.

use console::report::{Answer, CommandError, Report, format_date};
use console::{Console, logs, no_answer, unexpected_answer};
use protocol::Conversation;
use protocol::inspect::LIST_MAX;
use protocol::traffic::{
    Counts, LoggedRequest, RequestFilter, Traffic, TrafficAnswer, TrafficCall,
};
use serde_json::json;
use std::time::Duration;
use tokio::time::timeout;

/// How long a service may take to report its counters.
pub(crate) const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// A log line is timestamped when it reaches init, at most this much later.
const LOG_DELAY_MS: u64 = 250;

fn services() -> &'static [&'static str] {
    match crate::publish::has_sites() {
        true => &["s3-frontend", "web"],
        false => &["s3-frontend"],
    }
}

async fn ask(
    console: &Console,
    service: &'static str,
    call: TrafficCall,
) -> Result<TrafficAnswer, CommandError> {
    let answered = console
        .link::<Traffic>(service, Traffic::NAME)
        .repeat(&call)
        .await;
    Ok(answered.map_err(|error| no_answer(service, &error))?.0)
}

/// The counts of the services that answer in time, by their names.
pub(crate) async fn counts(console: &Console) -> Vec<(&'static str, Counts)> {
    let mut all = Vec::new();
    for service in services() {
        let answer = timeout(ANSWER_WITHIN, ask(console, service, TrafficCall::Counts)).await;
        if let Ok(Ok(TrafficAnswer::Counts(counts))) = answer {
            all.push((*service, counts));
        }
    }
    all
}

/// The last requests of all services, the oldest first.
async fn find(
    console: &Console,
    filter: RequestFilter,
) -> Result<Vec<LoggedRequest>, CommandError> {
    let mut all = Vec::new();
    for service in services() {
        match ask(console, service, TrafficCall::Requests(filter.clone())).await? {
            TrafficAnswer::Requests(requests) => all.extend(requests.into_iter().rev()),
            TrafficAnswer::Counts(_) => return Err(unexpected_answer(service)),
        }
    }
    all.sort_by_key(|request| request.at_ms);
    Ok(all.split_off(all.len().saturating_sub(filter.limit)))
}

/// `logs --requests [--bucket B] [--lines N]`.
pub(crate) async fn last(console: &Console, options: &[&str]) -> Answer {
    let (count, mut options) = logs::count_in(options)?;
    options.retain(|option| *option != "--requests");
    let bucket = match options.as_slice() {
        [] => None,
        ["--bucket", name] => Some((*name).to_owned()),
        _ => {
            let usage = "usage: logs --requests [--bucket B] [--lines N] [--follow]";
            return Err(CommandError::Usage(usage.into()));
        }
    };
    let requests = find(
        console,
        RequestFilter {
            bucket,
            id: None,
            limit: count as usize,
        },
    )
    .await?;
    let lines = Report::Lines(requests.iter().map(line).collect());
    Ok(Report::Page(vec![lines], json!(requests)))
}

/// `logs --request ID`. Calls between processes carry no request id, so their lines are chosen by
/// the time of the request.
pub(crate) async fn one(console: &Console, id: &str) -> Answer {
    let filter = RequestFilter {
        bucket: None,
        id: Some(id.into()),
        limit: 1,
    };
    let request = find(console, filter).await?.pop();
    let during = request.as_ref().map(|request| {
        let began_ms = request
            .at_ms
            .saturating_sub(request.duration_us.div_ceil(1_000));
        format_date(began_ms)..format_date(request.at_ms + LOG_DELAY_MS)
    });
    let mut lines = logs::lines(console, None, LIST_MAX as u32).await?;
    lines.retain(|line| {
        line.split(' ').any(|word| word == id)
            || during.as_ref().is_some_and(|time| time.contains(line))
    });
    if request.is_none() && lines.is_empty() {
        return Err(CommandError::Failed(format!(
            "no request {id} is among the last ones of this node; in a cluster, ask the node that has answered it"
        )));
    }
    let facts = json!({"request": request, "lines": lines});
    lines.extend(request.as_ref().map(line));
    Ok(Report::Page(vec![Report::Lines(lines)], facts))
}

/// Client-supplied text is quoted, so that it cannot forge another field or line.
fn line(request: &LoggedRequest) -> String {
    let quoted =
        |text: &Option<String>| text.as_ref().map_or("-".into(), |text| format!("{text:?}"));
    format!(
        "{} {} {} {} {} {} {} {} {:.1}ms {}",
        format_date(request.at_ms),
        quoted(&request.caller),
        request.client,
        request.operation,
        quoted(&request.bucket),
        quoted(&request.object),
        request.status,
        request.received_bytes.saturating_add(request.sent_bytes),
        request.duration_us as f64 / 1e3,
        request.id,
    )
}
