//! Bucket access logs: one line per request to a bucket that has logging enabled.
//!
//! Lines are buffered in memory, shared by all threads, and written as objects to the target bucket
//! every five minutes and when the process stops. As with AWS, delivery is best-effort: if the
//! process is killed, these lines are lost.

use crate::operations::{Deletions, deliver_log};
use crate::request::S3;
use futures_util::{StreamExt, stream};
use http::header::{CONTENT_LENGTH, CONTENT_RANGE, HeaderMap, REFERER, USER_AGENT};
use hyper::body::Body;
use object_http::credentials::{LOGGING, Logging};
use object_http::parsed_request::ParsedRequest;
use object_http::response::Response;
use object_http::worker::Worker;
use protocol::bucket_settings::SettingKind;
use protocol::text::count;
use s3_wire::access_log::{BATCH_DELETE, LogEntry, operation_name};
use s3_wire::dates::DAY_S;
use s3_wire::error::ErrorCode;
use s3_wire::headers::ACCOUNT_ID;
use s3_wire::routing::Operation;
use s3_wire::settings::LogSource;
use s3_wire::sts::Identity;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The maximum time for which a line is buffered.
const DELIVERY_DELAY: Duration = Duration::from_secs(300);
/// A log that reaches this size, in bytes, is delivered at once.
const OBJECT_BYTES: usize = 1 << 20;
/// The maximum number of buffered bytes across all logs. Further lines are lost, and counted.
const BUFFER_BYTES_MAX: usize = 8 << 20;
/// The number of logs that are written at a time. Each may need a round trip to another home.
const DELIVERIES_MAX: usize = 16;

/// The buffered lines.
#[derive(Default)]
pub(crate) struct AccessLog(Mutex<LogBuffer>);

#[derive(Default)]
struct LogBuffer {
    logs: BTreeMap<Destination, Log>,
    bytes: usize,
    /// The number of lines dropped because the buffer was full.
    lost: u64,
}

/// Identifies a log object: requests with the same destination are logged together.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Destination {
    /// The source bucket's name.
    bucket: String,
    logging: Logging,
    /// The day of the requests, in seconds since 1970.
    day_s: u64,
}

struct Log {
    text: String,
    since: Instant,
    /// The key of a delivery that failed. The object may have been written anyway, so the next
    /// attempt replaces it instead of storing its lines a second time.
    attempted_key: Option<String>,
}

impl AccessLog {
    fn lock(&self) -> MutexGuard<'_, LogBuffer> {
        // A panic ends the process.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn add(&self, destination: Destination, lines: &str, attempted_key: Option<String>) {
        let mut waiting = self.lock();
        if waiting.bytes.saturating_add(lines.len()) > BUFFER_BYTES_MAX {
            waiting.lost = waiting.lost.saturating_add(1);
            return;
        }
        waiting.bytes += lines.len();
        let log = waiting.logs.entry(destination).or_insert_with(|| Log {
            text: String::new(),
            since: Instant::now(),
            attempted_key: None,
        });
        log.text.push_str(lines);
        log.attempted_key = log.attempted_key.take().or(attempted_key);
    }

    /// Takes the logs that are due, or all of them.
    fn take(&self, all: bool) -> Vec<(Destination, Log)> {
        let mut waiting = self.lock();
        let lost = std::mem::take(&mut waiting.lost);
        if lost > 0 {
            runtime::error!("access log buffer full; dropped {}", count(lost, "line"));
        }
        let is_due = |_: &Destination, log: &mut Log| {
            all || log.text.len() >= OBJECT_BYTES || log.since.elapsed() >= DELIVERY_DELAY
        };
        let due: Vec<_> = waiting.logs.extract_if(.., is_due).collect();
        let bytes: usize = due.iter().map(|(_, log)| log.text.len()).sum();
        waiting.bytes = waiting.bytes.saturating_sub(bytes);
        due
    }

    /// Starts a background task that delivers the logs that are due.
    pub(crate) fn tick(&'static self, worker: &Rc<Worker>) {
        let due = self.take(false);
        if !due.is_empty() {
            let worker = worker.clone();
            tokio::task::spawn_local(async move { self.deliver(&worker, due).await });
        }
    }

    /// Delivers all logs.
    pub(crate) async fn finish(&self, worker: &Rc<Worker>) {
        self.deliver(worker, self.take(true)).await;
    }

    async fn deliver(&self, worker: &Rc<Worker>, logs: Vec<(Destination, Log)>) {
        let write = |(destination, log)| self.write(worker, destination, log);
        stream::iter(logs)
            .for_each_concurrent(DELIVERIES_MAX, write)
            .await;
    }

    async fn write(&self, worker: &Rc<Worker>, destination: Destination, log: Log) {
        let (text, attempted_key) = (log.text, log.attempted_key);
        let Destination {
            bucket,
            logging,
            day_s,
        } = &destination;
        let source = LogSource {
            owner: ACCOUNT_ID,
            region: &worker.region,
            bucket,
        };
        let (now_s, id) = (worker.now_s(), worker.request_id());
        let key = attempted_key.unwrap_or_else(|| logging.target.key(source, *day_s, now_s, &id));
        let Err(error) = deliver_log(worker, logging, &key, &text).await else {
            return;
        };
        let target = &logging.target.target_bucket;
        if error.status() >= 500 {
            runtime::warn!(
                "cannot write the access log of {bucket} to {target}: {error}; retrying"
            );
            self.add(destination.clone(), &text, Some(key));
        } else {
            let lines = count(text.lines().count(), "line");
            runtime::error!(
                "cannot write the access log of {bucket} to {target}: {error}; dropped {lines}"
            );
        }
    }
}

/// Adds a request to the log of its bucket, if the bucket has one. The line is complete when the
/// response is sent.
pub(crate) async fn add(
    s3: S3,
    parsed: &ParsedRequest,
    response: &mut Response,
    request_id: &str,
    started_at: Instant,
) {
    if !parsed.settings.get().has(SettingKind::Logging) {
        return;
    }
    let (Some(name), Some(operation)) = (&parsed.resource.bucket, parsed.operation()) else {
        return;
    };
    let worker = &parsed.worker;
    let found = worker.setting(name, false, &LOGGING).await;
    let Ok((authorized, Some(logging))) = found else {
        return;
    };
    let bucket = authorized.bucket.as_ref().map(|bucket| bucket.name.clone());
    let bucket = bucket.unwrap_or_else(|| name.clone());
    let deletions = response.extensions_mut().remove::<Deletions>();
    let deletions = deletions.map_or_else(Vec::new, |Deletions(all)| all);
    let head = &parsed.head;
    let header = |name| head.headers.get(name).map(|value| value.as_bytes());
    let version = response.headers().get("x-amz-version-id");
    let requester = parsed.caller.borrow().as_ref().map(Identity::arn);
    let is_upload = head.headers.contains_key(CONTENT_LENGTH);
    let request_line = format!("{} {} {:?}", head.method, head.uri, head.version);
    let error = response.extensions().get::<ErrorCode>();
    let at_s = worker.now_s();
    let creator = authorized
        .bucket
        .as_ref()
        .map(|bucket| bucket.owner.as_str());
    let entry = LogEntry {
        owner: creator.filter(|id| !id.is_empty()).unwrap_or(ACCOUNT_ID),
        bucket: &bucket,
        at_s,
        client: parsed.client.address,
        requester: requester.as_deref(),
        request_id,
        operation: &operation_name(operation, head.method.as_str()),
        key: parsed.resource.key.as_deref(),
        request_line: &request_line,
        status: response.status().as_u16(),
        error: error.map(|code| code.as_str()),
        object_bytes: object_bytes(operation, response, &head.headers),
        // Omitted for uploads, where it would include the client's transfer time.
        turn_around_ms: (!is_upload).then(|| elapsed_ms(started_at)),
        referer: header(REFERER),
        user_agent: header(USER_AGENT),
        version: version.and_then(|value| value.to_str().ok()),
        signature: parsed.signature(),
        host: parsed.host(),
    };
    let line = entry.begin();
    let deleted: String = deletions
        .iter()
        .map(|(key, version, error)| {
            let entry = LogEntry {
                operation: BATCH_DELETE,
                key: Some(key),
                status: error.map_or(204, ErrorCode::status),
                error: error.map(ErrorCode::as_str),
                version: version.as_deref(),
                object_bytes: None,
                ..entry
            };
            entry.begin().finish(0, elapsed_ms(started_at))
        })
        .collect();
    let destination = Destination {
        bucket,
        logging: (*logging).clone(),
        day_s: at_s / DAY_S * DAY_S,
    };
    response.body_mut().on_sent(move |bytes| {
        let line = line.finish(bytes, elapsed_ms(started_at));
        s3.access_log.add(destination, &(line + &deleted), None);
    });
}

fn elapsed_ms(started_at: Instant) -> u64 {
    u64::try_from(started_at.elapsed().as_millis()).unwrap_or(u64::MAX)
}

/// The size of the object that was read or written.
fn object_bytes(operation: Operation, response: &Response, request: &HeaderMap) -> Option<u64> {
    use Operation as O;
    let number = |headers: &HeaderMap, name: &str| {
        let value = headers.get(name)?.to_str().ok()?;
        // A range is `bytes 0-4/10`.
        value.rsplit('/').next()?.parse().ok()
    };
    match operation {
        _ if !response.status().is_success() => None,
        O::GetObject | O::HeadObject => {
            let headers = response.headers();
            let part = number(headers, CONTENT_RANGE.as_str());
            let whole = || number(headers, CONTENT_LENGTH.as_str());
            part.or_else(whole).or(response.body().size_hint().exact())
        }
        O::PutObject | O::UploadPart => {
            let decoded = number(request, "x-amz-decoded-content-length");
            decoded.or_else(|| number(request, CONTENT_LENGTH.as_str()))
        }
        _ => None,
    }
}
