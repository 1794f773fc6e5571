//! The conversation with `monitor`, which assesses the node for alerts and for Prometheus.

use crate::message::Message;
use crate::wire::Conversation;
use serde::{Deserialize, Serialize};

/// The name of the service.
pub const SERVICE: &str = "_monitor";

/// Reports on the node and its cluster.
pub enum Reports {}

impl Conversation for Reports {
    type Call = ReportCall;
    type Answer = ReportAnswer;
    const NAME: &'static str = "reports";
    const NUMBER: u8 = 121;
    const VERSION: u8 = 1;
}

/// A call to `monitor`. Each is harmless to repeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReportCall {
    /// → [`ReportAnswer::Findings`].
    Findings,
    /// Collects the metrics → [`ReportAnswer::Metrics`].
    Metrics {
        /// If false, reads use [`crate::metadata::Call::LAST_COPY`], and wait for no leader.
        has_quorum: bool,
    },
    /// The next lines that this connection has collected → [`ReportAnswer::Metrics`].
    NextMetrics,
}

/// A response from `monitor`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReportAnswer {
    /// See [`Findings`].
    Findings(Findings),
    /// A part of the metrics.
    Metrics {
        /// In the text format of Prometheus.
        lines: Vec<String>,
        /// Whether another part follows.
        more: bool,
    },
    /// The state is unknown, with a message for the operator.
    Failed(Message),
}

/// The findings of `status` that trigger alerts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Findings {
    /// The name of this node.
    pub node: String,
    /// The state of the stored data. It says nothing about other findings.
    pub summary: String,
    /// Sorted by severity, most serious first.
    pub findings: Vec<Finding>,
    /// A check has timed out, so the absence of a finding does not mean that it is resolved.
    pub is_incomplete: bool,
}

/// A finding, as an alert shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// Its severity.
    pub level: String,
    /// The problem.
    pub what: String,
    /// The remedy; empty if there is none.
    #[serde(rename = "do")]
    pub todo: String,
    /// Identifies the finding while its text changes.
    pub subject: String,
}
