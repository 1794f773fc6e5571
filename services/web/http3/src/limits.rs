//! The limits of this service. Together they keep it below its memory limit.

use std::time::Duration;

/// The maximum number of connections, including those in their handshake.
pub(crate) const CONNECTIONS_MAX: usize = 500;
/// While this many handshakes are in progress, a client must first validate its address (RFC 9000,
/// 8.1.2), so that spoofed packets cannot exhaust the connections.
pub(crate) const UNVALIDATED_MAX: usize = 50;
/// The time limit for a handshake, and for the head of a request.
pub(crate) const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection without packets ends after this time, or after the client's own shorter limit.
pub(crate) const IDLE_TIMEOUT_MS: u32 = 120_000;
/// The time that clients have to receive their responses after `web` has closed the connection.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of requests at a time on a connection, as in `web`.
pub(crate) const STREAMS_MAX: u32 = 100;
/// HTTP/3 needs three unidirectional streams, and browsers open some of unknown types.
pub(crate) const UNI_STREAMS_MAX: u32 = 8;
/// A connection is closed after this many requests have failed. QUIC keeps some state for each.
pub(crate) const FAILURES_MAX: usize = 1_000;
/// The maximum size of a request's headers, as in `web`, and of any other frame except DATA.
pub(crate) const HEAD_BYTES_MAX: usize = 32 * 1024;
/// Memory for the incomplete frames of one connection.
pub(crate) const INCOMPLETE_BYTES_MAX: usize = 8 * HEAD_BYTES_MAX;
/// The bytes that a client may send before they are read. One stream may use half.
pub(crate) const RECEIVE_WINDOW_BYTES: u32 = 512 * 1024;
/// The bytes in flight to a client: 20 MB/s at a round trip of 50 ms.
pub(crate) const SEND_WINDOW_BYTES: u32 = 1024 * 1024;
/// The response bytes, across all streams, that `web` may send ahead of the client.
pub(crate) const WEB_WINDOW_BYTES: u32 = 1024 * 1024;
/// A request body is read in chunks of at most this size.
pub(crate) const CHUNK_BYTES_MAX: usize = 4 * 1024;
/// The receive buffer that all clients share. The kernel reduces it to `net.core.rmem_max`.
pub(crate) const SOCKET_BUFFER_BYTES: usize = 4 << 20;
/// The number of recent Initial packets that are kept to find the hosts of their clients.
pub(crate) const INITIALS_MAX: usize = 1_024;
/// The bytes of one client's packets that are buffered until its certificate is found.
pub(crate) const EARLY_BYTES_MAX: u64 = 64 * 1024;

/// The memory of a connection, excluding its windows: the state of QUIC, HTTP/2 and all streams.
const CONNECTION_BYTES: usize = 512 * 1024;
/// Memory of the process without connections, with its certificates and recorded packets.
const BASE_BYTES: usize = 48 << 20;
/// `memory_mb` in the manifest.
const MEMORY_MIB: usize = 2304;
const _: () = assert!(
    CONNECTIONS_MAX
        * (CONNECTION_BYTES
            + INCOMPLETE_BYTES_MAX
            + STREAMS_MAX as usize * 2 * CHUNK_BYTES_MAX
            + (RECEIVE_WINDOW_BYTES + SEND_WINDOW_BYTES + WEB_WINDOW_BYTES) as usize)
        + BASE_BYTES
        <= MEMORY_MIB << 20,
    "memory covers the windows of all connections"
);

#[cfg(test)]
mod tests {
    #[test]
    fn manifest_matches_the_limits() {
        assert!(crate::MANIFEST.contains(&format!("memory_mb = {} ", super::MEMORY_MIB)));
    }
}
