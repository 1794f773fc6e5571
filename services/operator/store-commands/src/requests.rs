//! This node's S3 and web site request log (`logs --requests`) and request counters.

use console::report::{Answer, CommandError, Report, format_date};
use console::{Console, ReadOnlyConsole, logs, optional_with_timeout};
use protocol::inspect::LIST_MAX;
use protocol::traffic::{
    Counts, LoggedRequest, RequestFilter, Traffic, TrafficAnswer, TrafficCall,
};
use serde_json::json;
use std::time::Duration;

/// How long a service may take to report its counters.
pub(crate) const METRICS_TIMEOUT: Duration = Duration::from_secs(2);
/// A log line is timestamped when it reaches init. On a busy node, that can be this much later.
const LOG_DELAY_MS: u64 = 3_000;

fn services() -> &'static [&'static str] {
    match crate::publish::has_sites() {
        true => &["s3-frontend", "web"],
        false => &["s3-frontend"],
    }
}

async fn query(
    console: &ReadOnlyConsole,
    service: &'static str,
    call: TrafficCall,
) -> Result<TrafficAnswer, CommandError> {
    console.query::<Traffic>(service, &call).await
}

/// The request counters of each service that responds in time, by service name.
pub(crate) async fn counts(console: &ReadOnlyConsole) -> Vec<(&'static str, Counts)> {
    let mut all = Vec::new();
    for service in services() {
        let answer = optional_with_timeout(
            METRICS_TIMEOUT,
            query(console, service, TrafficCall::Counts),
        )
        .await;
        if let Some(TrafficAnswer::Counts(counts)) = answer {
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
        match query(console, service, TrafficCall::Requests(filter.clone())).await? {
            TrafficAnswer::Requests(requests) => all.extend(requests.into_iter().rev()),
            TrafficAnswer::Counts(_) => return Err(CommandError::Mismatch(service)),
        }
    }
    all.sort_by_key(|request| request.at_ms);
    Ok(all.split_off(all.len().saturating_sub(filter.limit)))
}

#[derive(clap::Args)]
pub(crate) struct LogsOptions {
    #[command(flatten)]
    platform: logs::Options,
    /// Show the last requests to S3 and web sites.
    #[arg(long, group = "source")]
    requests: bool,
    /// With --requests: only those to this bucket.
    #[arg(long, requires = "requests", conflicts_with_all = ["name", "service", "audit", "request"])]
    bucket: Option<String>,
    /// Show one request, and what the processes logged meanwhile.
    #[arg(long, value_name = "ID", group = "source", conflicts_with_all = ["lines", "follow"])]
    request: Option<String>,
}

/// `logs`.
pub(crate) async fn logs(console: &Console, options: LogsOptions) -> Answer {
    match options.request {
        Some(id) => show_request(console, &id).await,
        None if options.requests => {
            list_requests(console, options.bucket, options.platform.count()?).await
        }
        None => logs::logs(console, options.platform).await,
    }
}

/// `logs --requests`.
async fn list_requests(console: &Console, bucket: Option<String>, count: u32) -> Answer {
    let (id, limit) = (None, count as usize);
    let requests = find(console, RequestFilter { bucket, id, limit }).await?;
    let lines = Report::Lines(requests.iter().map(line).collect());
    Ok(Report::Page(vec![lines], json!(requests)))
}

/// `logs --request ID`. Calls between processes carry no request id, so log lines are selected by
/// the request's time span.
async fn show_request(console: &Console, id: &str) -> Answer {
    let filter = RequestFilter {
        bucket: None,
        id: Some(id.into()),
        limit: 1,
    };
    let request = find(console, filter).await?.pop();
    let time_range = request.as_ref().map(|request| {
        let duration_ms = request.duration_us.div_ceil(1_000);
        let began_ms = request.at_ms.saturating_sub(duration_ms);
        format_date(began_ms)..format_date(request.at_ms + LOG_DELAY_MS)
    });
    let mut lines = logs::lines(console, None, LIST_MAX as u32).await?;
    lines.retain(|line| {
        line.split(' ').any(|word| word == id)
            || time_range.as_ref().is_some_and(|time| time.contains(line))
    });
    if request.is_none() && lines.is_empty() {
        return Err(CommandError::Failed(format!(
            "request {id} is not in this node's recent log; in a cluster, ask the node that served it"
        )));
    }
    let fields = json!({"request": request, "lines": lines});
    lines.extend(request.as_ref().map(line));
    Ok(Report::Page(vec![Report::Lines(lines)], fields))
}

/// Formats a request as a log line. Client-supplied text is quoted, so that it cannot forge another
/// field or line.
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
