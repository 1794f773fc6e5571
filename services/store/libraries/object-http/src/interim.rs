//! Interim responses, which keep a client waiting while blocks are replicated over a slow link.
//!
//! aws-cli and boto3 send ten parts at a time, and give up if a response does not begin within 60
//! s. On a home uplink, replicating these parts takes longer. Not reading the body does not help,
//! because a whole part fits into the sockets' buffers. Each `100 Continue` restarts the timeout.

use crate::activity::Activity;
use http::header::{FORWARDED, USER_AGENT, VIA};
use http::{Request, Version};
use std::time::Duration;

/// One interim response.
pub(crate) const RESPONSE: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";
/// The interval between interim responses.
const INTERVAL: Duration = Duration::from_secs(30);
/// The maximum number per request, so that a client eventually gives up on a node that hangs.
const RESPONSES_MAX: u32 = 60;

/// Whether the client is known to skip any number of interim responses. RFC 9110, section 15.2,
/// requires this of all clients, but some clients and proxies fail instead.
pub(crate) fn is_supported<B>(request: &Request<B>) -> bool {
    let headers = request.headers();
    let agent = headers.get(USER_AGENT).map(|agent| agent.as_bytes());
    let products = [&b"aws-cli/"[..], b"Boto3/", b"Botocore/"];
    agent.is_some_and(|agent| products.iter().any(|name| agent.starts_with(name)))
        && request.version() == Version::HTTP_11
        && !headers.contains_key("x-forwarded-for")
        && !headers.contains_key(FORWARDED)
        && !headers.contains_key(VIA)
}

/// Waits for `response`, and requests interim responses meanwhile. Must be polled by hyper, which
/// then flushes the socket.
pub(crate) async fn send_until<T>(
    activity: &Activity,
    mut response: impl Future<Output = T> + Unpin,
) -> T {
    for _ in 0..RESPONSES_MAX {
        match tokio::time::timeout(INTERVAL, &mut response).await {
            Ok(response) => {
                // A pending interim response must not be written in the middle of the final
                // response.
                activity.is_interim_due.set(false);
                return response;
            }
            Err(_) => activity.is_interim_due.set(true),
        }
    }
    let response = response.await;
    activity.is_interim_due.set(false);
    response
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;

    #[test]
    fn only_known_direct_clients_get_interim_responses() {
        let check = |agent: &str, header: &str, version, expected: bool| {
            let request = Request::builder().version(version);
            let request = request.header(USER_AGENT, agent).header(header, "x");
            assert_eq!(is_supported(&request.body(()).unwrap()), expected);
        };
        check("aws-cli/2.17.0", "host", Version::HTTP_11, true);
        check("Boto3/1.35.0", "host", Version::HTTP_11, true);
        check("Boto3/1.35.0", "host", Version::HTTP_10, false);
        check("Boto3/1.35.0", "x-forwarded-for", Version::HTTP_11, false);
        check("rclone/v1.60.1", "host", Version::HTTP_11, false);
    }
}
