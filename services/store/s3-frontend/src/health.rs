//! The health check endpoints, for proxies and container runtimes. They need no key.
//!
//! `_health` is not a valid bucket name. `minio` is a valid one, so MinIO's health paths are
//! recognised only in unsigned requests.

use http::{Method, StatusCode};
use object_http::parsed_request::ParsedRequest;
use object_http::response::{self, Response};
use std::time::Duration;

/// A node whose metadata takes longer to reply is not ready.
const READY_TIMEOUT: Duration = Duration::from_secs(2);

/// The kind of health check.
#[derive(Clone, Copy)]
pub(crate) enum Probe {
    /// Whether the S3 service is running.
    Live,
    /// Whether it can authorize requests. In a cluster, this needs a majority of the voters.
    Ready,
    /// Whether this node can be stopped safely. Only `trousseau status` reports that.
    Maintenance,
}

impl Probe {
    /// The kind of probe, or `None` if the request is not a health check.
    pub(crate) fn of(parsed: &ParsedRequest) -> Option<Self> {
        let head = &parsed.head;
        let probe = match head.uri.path() {
            "/_health"
            | "/minio/health/ready"
            | "/minio/health/cluster"
            | "/minio/health/cluster/read" => Self::Ready,
            "/minio/health/live" => Self::Live,
            _ => return None,
        };
        let is_probe = matches!(head.method, Method::GET | Method::HEAD)
            && parsed.host_bucket.is_none()
            && parsed.signature().is_none();
        match parsed.query().contains("maintenance=true") {
            true => is_probe.then_some(Self::Maintenance),
            false => is_probe.then_some(probe),
        }
    }

    /// The response, which reveals nothing but its status.
    pub(crate) async fn respond(self, parsed: &ParsedRequest) -> Response {
        let status = match self {
            Self::Live => StatusCode::OK,
            Self::Maintenance => StatusCode::PRECONDITION_FAILED,
            Self::Ready => {
                match tokio::time::timeout(READY_TIMEOUT, parsed.worker.authorize(None, None)).await
                {
                    Ok(Ok(_)) => StatusCode::OK,
                    _ => StatusCode::SERVICE_UNAVAILABLE,
                }
            }
        };
        let mut response = response::empty(status);
        response::set(&mut response, "cache-control", "no-store");
        response
    }
}
