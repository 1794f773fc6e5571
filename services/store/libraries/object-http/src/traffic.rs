//! Counts the requests of this process and keeps the most recent ones, across all threads.

use crate::limits::LOGGED_BYTES_MAX;
use crate::response::Response;
use http::HeaderMap;
use http::header::CONTENT_LENGTH;
use protocol::bucket_settings::{SettingKind, SettingKinds};
use protocol::traffic::{Counts, DURATIONS_US, LoggedRequest, OperationCounts, RequestFilter};
use protocol::wire::MESSAGE_BYTES_MAX;
use s3_wire::names::Resource;
use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

/// The operation name for a request without a valid operation.
pub const INVALID: &str = "Invalid";

/// A handler's record of a request that it has served.
pub struct RequestRecord {
    /// The name of its operation, or [`INVALID`].
    pub operation: &'static str,
    /// The address of the client.
    pub client: IpAddr,
    /// The name of the access key that signed the request.
    pub caller: Option<String>,
    /// Bucket and key.
    pub resource: Resource,
    /// The settings configured on the bucket.
    pub settings: SettingKinds,
    /// See [`announced_bytes`].
    pub body_bytes: u64,
}

impl RequestRecord {
    /// A request that could not be parsed.
    pub fn invalid(client: IpAddr) -> Self {
        Self {
            operation: INVALID,
            client,
            caller: None,
            resource: Resource {
                bucket: None,
                key: None,
            },
            settings: SettingKinds::default(),
            body_bytes: 0,
        }
    }
}

/// The request body length that the headers declare.
pub fn announced_bytes(headers: &HeaderMap) -> u64 {
    let length = headers.get("x-amz-decoded-content-length");
    let length = length.or_else(|| headers.get(CONTENT_LENGTH));
    length
        .and_then(|length| length.to_str().ok()?.parse().ok())
        .unwrap_or(0)
}

/// The request counters and the log of recent requests.
#[derive(Clone)]
pub struct TrafficLog(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    since_ms: u64,
    operations: BTreeMap<Cow<'static, str>, OperationCounts>,
    requests: VecDeque<LoggedRequest>,
    /// The memory used by `requests`.
    bytes: usize,
}

impl Default for TrafficLog {
    fn default() -> Self {
        let since_ms = runtime::unix_ms();
        Self(Arc::new(Mutex::new(State {
            since_ms,
            ..State::default()
        })))
    }
}

impl TrafficLog {
    fn lock(&self) -> MutexGuard<'_, State> {
        // Poisoning is harmless, because a panic aborts the process.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Logs a request once its response is sent or aborted.
    pub fn add(
        &self,
        record: RequestRecord,
        id: &str,
        started_at: Instant,
        response: &mut Response,
    ) {
        let (log, id, status) = (self.clone(), id.to_owned(), response.status());
        response.body_mut().on_sent(move |sent_bytes| {
            let request = LoggedRequest {
                at_ms: runtime::unix_ms(),
                id,
                caller: record.caller,
                client: record.client,
                operation: record.operation.into(),
                bucket: record.resource.bucket,
                object: record.resource.key,
                status: status.as_u16(),
                received_bytes: if status.is_success() {
                    record.body_bytes
                } else {
                    0
                },
                sent_bytes,
                duration_us: u64::try_from(started_at.elapsed().as_micros()).unwrap_or(u64::MAX),
            };
            let mut state = log.lock();
            state.count(&request);
            if !record.settings.has(SettingKind::Unlogged) {
                state.keep(request);
            }
        });
    }

    pub(crate) fn counts(&self, connections: u64) -> Counts {
        let state = self.lock();
        let operations = state.operations.iter();
        Counts {
            since_ms: state.since_ms,
            connections,
            operations: operations
                .map(|(name, counts)| (name.to_string(), counts.clone()))
                .collect(),
        }
    }

    /// The matching requests, newest first, as many as fit into a message.
    pub(crate) fn requests(&self, filter: &RequestFilter) -> Vec<LoggedRequest> {
        let matches_filter = |request: &&LoggedRequest| {
            filter
                .id
                .as_ref()
                .is_none_or(|id| id.eq_ignore_ascii_case(&request.id))
                && (filter.bucket.is_none() || filter.bucket == request.bucket)
        };
        let mut bytes = 0;
        let fits = |request: &&LoggedRequest| {
            bytes += memory_bytes(request);
            bytes < MESSAGE_BYTES_MAX
        };
        let state = self.lock();
        let matching = state.requests.iter().rev().filter(matches_filter);
        matching
            .take(filter.limit)
            .take_while(fits)
            .cloned()
            .collect()
    }
}

impl State {
    fn count(&mut self, request: &LoggedRequest) {
        let counts = self
            .operations
            .entry(request.operation.clone())
            .or_default();
        *counts.statuses.entry(request.status).or_default() += 1;
        let class = DURATIONS_US.partition_point(|end| *end < request.duration_us);
        if let Some(count) = counts.durations.get_mut(class) {
            *count += 1;
        }
        counts.duration_us += request.duration_us;
        counts.received_bytes = counts.received_bytes.saturating_add(request.received_bytes);
        counts.sent_bytes += request.sent_bytes;
    }

    fn keep(&mut self, request: LoggedRequest) {
        self.bytes += memory_bytes(&request);
        self.requests.push_back(request);
        while self.bytes > LOGGED_BYTES_MAX
            && let Some(oldest) = self.requests.pop_front()
        {
            self.bytes -= memory_bytes(&oldest);
        }
    }
}

/// The memory that a logged request uses, in bytes. Also an upper bound on its encoded size.
fn memory_bytes(request: &LoggedRequest) -> usize {
    let texts = [&request.caller, &request.bucket, &request.object];
    let texts: usize = texts.into_iter().flatten().map(String::len).sum();
    size_of::<LoggedRequest>() + request.id.len() + texts
}

#[cfg(test)]
mod tests {
    use super::*;
    use protocol::traffic::{Traffic, TrafficAnswer};

    #[test]
    fn all_requests_are_counted_and_the_newest_fit_in_a_message() {
        let log = TrafficLog::default();
        for number in 0..5_000 {
            let mut record = RequestRecord::invalid([10, 0, 0, 1].into());
            record.resource.key = Some("k".repeat(1_024));
            let mut response = crate::response::empty(http::StatusCode::FORBIDDEN);
            log.add(record, &number.to_string(), Instant::now(), &mut response);
        }
        assert_eq!(log.counts(0).operations[0].1.statuses[&403], 5_000);
        assert!(log.lock().requests.len() < LOGGED_BYTES_MAX / 1_024);
        let last = log.requests(&RequestFilter {
            limit: 1_000,
            ..RequestFilter::default()
        });
        assert_eq!(last[0].id, "4999");
        protocol::wire::encode::<Traffic>(&TrafficAnswer::Requests(last)).unwrap();
    }
}
