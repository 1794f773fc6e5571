//! What the services that answer HTTP tell the console of their requests: counts since their start,
//! and the last requests. Calls change nothing, and are harmless to repeat.

use crate::wire::Conversation;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The upper ends of the classes of durations, in microseconds.
pub const DURATIONS_US: [u64; 12] = [
    500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 1_000_000, 5_000_000,
    30_000_000,
];

/// Marker of this conversation.
pub enum Traffic {}

impl Conversation for Traffic {
    type Call = TrafficCall;
    type Answer = TrafficAnswer;
    const NAME: &'static str = "traffic";
    const NUMBER: u8 = 31;
    const VERSION: u8 = 1;
}

/// A call of the console.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrafficCall {
    /// → [`TrafficAnswer::Counts`].
    Counts,
    /// → [`TrafficAnswer::Requests`].
    Requests(RequestFilter),
}

/// Chooses among the last requests.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestFilter {
    /// Only those to this bucket.
    pub bucket: Option<String>,
    /// Only the one with this id.
    pub id: Option<String>,
    /// The most requests.
    pub limit: usize,
}

/// An answer to the console.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrafficAnswer {
    /// See [`Counts`].
    Counts(Counts),
    /// The newest first, as many as fit into a message.
    Requests(Vec<LoggedRequest>),
}

/// The requests of one process.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    /// The start of the process, in milliseconds since 1970.
    pub since_ms: u64,
    /// The connections that are open now.
    pub connections: u64,
    /// By the name of the operation.
    pub operations: Vec<(String, OperationCounts)>,
}

/// The requests of one operation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperationCounts {
    /// Their number by HTTP status.
    pub statuses: BTreeMap<u16, u64>,
    /// Their number in each class of [`DURATIONS_US`]. Slower ones are in none.
    pub durations: [u64; DURATIONS_US.len()],
    /// The sum of their durations.
    pub duration_us: u64,
    /// The sum of [`LoggedRequest::received_bytes`].
    pub received_bytes: u64,
    /// The sum of [`LoggedRequest::sent_bytes`].
    pub sent_bytes: u64,
}

/// One answered request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoggedRequest {
    /// Its end, in milliseconds since 1970.
    pub at_ms: u64,
    /// As in the header `x-amz-request-id` of its answer.
    pub id: String,
    /// The name of the access key; `None` without a valid signature.
    pub caller: Option<String>,
    /// The address of the client.
    pub client: IpAddr,
    /// The name of the operation.
    pub operation: std::borrow::Cow<'static, str>,
    /// The bucket, as the request names it.
    pub bucket: Option<String>,
    /// The key of the object.
    pub object: Option<String>,
    /// The HTTP status.
    pub status: u16,
    /// The announced length of its body, if it has succeeded.
    pub received_bytes: u64,
    /// The bytes of the answer's body that were given to the connection.
    pub sent_bytes: u64,
    /// From its headers to the last piece of its answer.
    pub duration_us: u64,
}
