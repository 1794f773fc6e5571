//! All limits of the HTTP services. Together they keep a process below its memory limit and its
//! descriptor limit.

use std::time::Duration;

/// The connection limits of a process or of one of its threads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionLimits {
    /// All connections.
    pub connections: usize,
    /// Connections with an active slot.
    pub active_max: usize,
}

impl ConnectionLimits {
    /// The limits that the manifests' `open_files` value allows.
    pub const FULL: Self = Self {
        connections: CONNECTIONS_MAX,
        active_max: ACTIVE_MAX,
    };

    /// The limits of `web` on a host that allows its `open_files_max`.
    pub const EXTENDED: Self = Self {
        connections: CONNECTIONS_MAX + PROXY_FILES_MAX - FILES,
        active_max: ACTIVE_MAX,
    };

    /// The limits that `files` descriptors allow. An ordinary user on a host may have fewer than
    /// the manifest requests; in that case half of the descriptors are reserved for block files.
    pub fn within(files: u64) -> Self {
        let files = usize::try_from(files).unwrap_or(usize::MAX);
        let client_files = files.saturating_sub(FILES_SPARE.min(files / 4));
        let active_max = ACTIVE_MAX.min(client_files / 2 / FILES_PER_CONNECTION);
        let connections = client_files.saturating_sub(active_max * FILES_PER_CONNECTION);
        Self {
            connections: Self::EXTENDED.connections.min(connections),
            active_max,
        }
    }

    /// The maximum number of connections that are proxied to installed servers. Each counts as two
    /// connections. One connection per active slot is held back for other requests.
    pub const fn proxied_max(self) -> usize {
        self.connections.saturating_sub(self.active_max) / 2
    }

    /// The limits of one of `threads` threads.
    pub fn share(self, threads: usize) -> Self {
        Self {
            connections: (self.connections / threads).max(1),
            active_max: (self.active_max / threads).max(1),
        }
    }
}

/// The maximum number of serving threads. Home servers rarely have more than eight cores.
pub const WORKERS_MAX: usize = 8;
/// The maximum number of client connections in the process. At the limit, the longest-idle
/// connection is closed; if none is idle, the new connection is closed.
pub const CONNECTIONS_MAX: usize = 12_000;
/// The maximum number of connections with an active slot and buffers; see [`crate::connections`].
/// Further requests wait until one of them is idle.
pub const ACTIVE_MAX: usize = 2_000;
/// Memory of a parked connection in KiB. Most of it is the kernel's socket, which counts towards
/// the cgroup's limit too.
const PARKED_KIB: usize = 6;
/// Memory of an active connection in KiB: hyper's buffers and the parsed request headers. Excludes
/// what [`BUDGET_KIB`] counts.
const ACTIVE_KIB: usize = 48;
/// Seconds without a request after which a connection parks: it releases everything but its socket.
pub const PARK_DELAY_S: u64 = 1;
/// After this many connections of a thread have parked, the allocator returns free memory to the
/// kernel, at most once per [`TRIM_INTERVAL_S`].
pub const TRIM_PARKED: usize = 256;
/// The minimum time between two heap trims, in seconds. After a trim, requests must reallocate the
/// memory.
pub const TRIM_INTERVAL_S: u64 = 10;
/// Additional memory in KiB for an active connection with userspace TLS: one record of 16 KiB in
/// each direction.
const TLS_KIB: usize = 33;
/// Descriptors per active connection: the block file that is being sent or written, the next one,
/// and one that is being opened.
pub const FILES_PER_CONNECTION: usize = 3;
/// The capacity of each thread's queue of accepted sockets.
pub const ACCEPT_QUEUE_MAX: usize = 128;
/// The maximum combined request and response body size of a *small* request. Up to this size,
/// metadata and the block-store do much of the work.
pub const SMALL_BYTES_MAX: u64 = protocol::block::PACKED_BYTES_MAX as u64;
/// A thread lends a connection to its partner after this many small requests in a row.
pub const LENDING_THRESHOLD: u8 = 8;
/// The maximum number of connections that a thread lends. It lends none while it has more than this
/// many active connections.
pub const LENT_MAX: usize = 16;
const _: () = assert!(
    2 * LENT_MAX * UPLOAD_KIB as usize <= BUDGET_KIB as usize / WORKERS_MAX,
    "one thread has memory for an upload on each lent connection, and on as many of its own"
);
/// Descriptors that do not belong to connections: event loops, channels to other services, sockets
/// that are being handed over or closed, cached block files.
pub const FILES_SPARE: usize = 2_000;
const _: () = assert!(WORKERS_MAX * (ACCEPT_QUEUE_MAX + CACHED_FILES_MAX + 32) <= FILES_SPARE);
/// `open_files` in the manifests.
const FILES: usize = 20_000;
/// `open_files_max` in the manifest of `web`.
const PROXY_FILES_MAX: usize = 34_000;
const _: () = assert!(
    CONNECTIONS_MAX + ACTIVE_MAX * FILES_PER_CONNECTION + FILES_SPARE <= FILES,
    "every connection that is kept has its descriptors"
);

/// Maximum size of a request's headers. AWS allows 8 KiB of headers; a presigned URL with a long
/// key needs more.
pub const HEAD_BYTES_MAX: usize = 32 * 1024;
/// The maximum number of access keys whose use a thread remembers to have reported.
pub const USED_KEYS_MAX: usize = 4_096;
/// Maximum number of header lines in a request.
pub const HEADERS_MAX: usize = 128;
/// Bytes of a body that hyper reads at a time, and bytes of a response that it buffers before it
/// waits for the client.
pub const BUFFER_BYTES_MAX: usize = 32 * 1024;
/// The buffer size of the first [`LARGE_BUFFERS_MAX`] active connections. Saves system calls.
pub const LARGE_BUFFER_BYTES: usize = 128 * 1024;
/// The number of connections that get large buffers. Each holds up to three.
pub const LARGE_BUFFERS_MAX: usize = 32;
/// A block's file is hashed and written in multiples of this. Aligned writes fill the vector lanes
/// of BLAKE3, and get large pages in the page cache.
pub const WRITE_BYTES: usize = 128 * 1024;

/// Memory of one upload: hyper's buffer, the received data, a chunk that is being encrypted, and a
/// block that is too small for a file, or [`WRITE_BYTES`].
pub const UPLOAD_KIB: u32 = 256;
/// Memory of an upload chunk queued for MD5 hashing, which may retain a whole hyper buffer.
pub const BACKLOG_CHUNK_KIB: u32 = (LARGE_BUFFER_BYTES / 1024) as u32;
/// The maximum number of chunks per upload queued for MD5 hashing.
pub const BACKLOG_CHUNKS_MAX: usize = 16;
/// Memory of one response with packed blocks: one that is being sent and one that is queued,
/// [`protocol::block::PACKED_BYTES_MAX`] each.
pub const PACKED_KIB: u32 = 64;
const _: () = assert!(protocol::block::PACKED_BYTES_MAX <= PACKED_KIB as usize * 1024);
/// Memory for all requests in KiB, without the buffers of their connections. The threads share it
/// evenly; see [`crate::budget`].
pub const BUDGET_KIB: u32 = 76 * 1024;
/// Memory for cached packed blocks in KiB. The threads share it evenly; see [`crate::blocks`].
pub const CACHED_KIB: usize = 4 * 1024;
/// Freed memory in KiB that is kept for the next requests. The threads share it evenly; see
/// [`runtime::heap`].
pub const FREED_KIB: usize = 2 * runtime::heap::USUAL_KIB;
/// Block files that one thread keeps in its cache.
pub const CACHED_FILES_MAX: usize = 64;
/// Blocks that the cache of one thread tracks.
pub const TRACKED_BLOCKS_MAX: usize = 1_024;
/// How long a block stays in the cache, in seconds from when it was first opened.
pub const CACHE_TTL_S: u64 = 5;
/// Memory for the log of recent requests, in bytes; see [`crate::traffic`].
pub const LOGGED_BYTES_MAX: usize = 1_536 * 1024;
/// Memory of the process without connections, with its cache of keys and policies.
const BASE_KIB: usize = 10 * 1024;
/// `memory_mb` in the manifest of `s3-frontend`, excluding the 320 MB for web site archives.
const MEMORY_KIB: usize = 344 * 1024;
const _: () = assert!(
    CONNECTIONS_MAX * PARKED_KIB
        + ACTIVE_MAX * (ACTIVE_KIB + TLS_KIB)
        + BUDGET_KIB as usize
        + LARGE_BUFFERS_MAX * 3 * LARGE_BUFFER_BYTES / 1024
        + CACHED_KIB
        + FREED_KIB
        + 2 * LOGGED_BYTES_MAX / 1024
        + BASE_KIB
        <= MEMORY_KIB,
    "memory covers all connections, all active slots and the budget of requests"
);
/// Memory in KiB for the buffers of a connection to an installed server. A body that its
/// receiver does not read can take more.
const UPSTREAM_KIB: usize = 48;
/// While this many HTTP/2 connections are open, `https` offers new clients only HTTP/1.1.
pub const HTTP2_OFFERED_MAX: usize = 2_000;
/// The maximum number of HTTP/2 connections. The margin covers the handshakes in progress and the
/// clients of `http3`.
pub const HTTP2_CONNECTIONS_MAX: usize = HTTP2_OFFERED_MAX + 2_000;
/// Memory of an HTTP/2 connection in KiB, without its window: the buffers for frames and TLS, a
/// batch before and after encryption, the tables of HPACK, and an incomplete head.
const HTTP2_KIB: usize = 256;
/// The number of bytes of frames that an HTTP/2 connection batches into one write.
pub const BATCH_BYTES: usize = 64 * 1024;
/// The bytes of request bodies that an HTTP/2 connection accepts before they are read.
pub const WINDOW_BYTES: u32 = 128 * 1024;
/// The window of the first [`LARGE_WINDOWS_MAX`] connections. It allows an upload of 10 MB/s at a
/// round trip of 50 ms.
pub const LARGE_WINDOW_BYTES: u32 = 1024 * 1024;
/// The number of connections that get large windows.
pub const LARGE_WINDOWS_MAX: usize = 256;
/// The maximum number of open streams on a connection; RFC 9113, 6.5.2, recommends at least this.
pub const STREAMS_MAX: u32 = 100;
/// The maximum number of streams that a connection serves concurrently, excluding long-running
/// ones.
pub const TURNS_MAX: usize = 16;
/// A stream whose response has not begun after this time no longer counts towards [`TURNS_MAX`].
pub const TURN_WAIT_MAX: Duration = Duration::from_secs(1);
/// Memory for the streams of one connection that wait to be served, in bytes.
pub const QUEUED_BYTES_MAX: usize = 1024 * 1024;
/// Memory for the waiting streams of all connections, in bytes.
pub const QUEUED_TOTAL_BYTES_MAX: usize = 128 * QUEUED_BYTES_MAX;
/// A stream reads a file in chunks of this size. It holds two chunks, instead of the HTTP/1.1
/// buffers.
pub const STREAM_CHUNK_BYTES: usize = 64 * 1024;
/// A connection is closed when its cancelled streams outnumber its completed ones by this many
/// (rapid reset, CVE-2023-44487).
pub const CANCELLED_MAX: usize = 5 * STREAMS_MAX as usize;
/// `memory_mb` in the manifest of `web`.
const PROXY_MEMORY_KIB: usize = 4224 * 1024;
const _: () = assert!(
    MEMORY_KIB
        + (PROXY_FILES_MAX - FILES) * PARKED_KIB
        + ConnectionLimits::EXTENDED.proxied_max() * (ACTIVE_KIB + TLS_KIB + UPSTREAM_KIB)
        + HTTP2_CONNECTIONS_MAX * (HTTP2_KIB + WINDOW_BYTES as usize / 1024)
        + LARGE_WINDOWS_MAX * LARGE_WINDOW_BYTES as usize / 1024
        + QUEUED_TOTAL_BYTES_MAX / 1024
        + ACTIVE_MAX * 2 * STREAM_CHUNK_BYTES / 1024
        <= PROXY_MEMORY_KIB,
    "memory also covers the additional slot of each proxied request, and HTTP/2"
);
/// How long a request waits for its share of [`BUDGET_KIB`] before it gets `SlowDown`.
pub const BUDGET_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum size of an object in one PUT, and of a part (S3: 5 GiB).
pub const PUT_BYTES_MAX: u64 = 5 << 30;
/// Blocks of one upload that may be written to disk while the next one arrives.
pub const COMMITS_MAX: usize = 2;
/// An upload that has waited this long for a block accepts one more block, so that the client's
/// write does not time out during replication over a slow link.
pub const COMMIT_WAIT_MAX: Duration = Duration::from_secs(20);
/// Replaces [`COMMITS_MAX`] for such a slow upload.
pub const SLOW_COMMITS_MAX: usize = 16;
/// Block files that one thread writes at a time; below block-store's own limit of
/// [`protocol::block::WRITERS_MAX`] per connection.
pub const WRITERS_MAX: usize = 200;
const _: () = assert!(WRITERS_MAX < protocol::block::WRITERS_MAX);

/// Entries in the credentials cache of one thread.
pub const CREDENTIALS_MAX: usize = 1_024;
/// Bytes of policy text in the cache of one thread.
pub const POLICIES_BYTES_MAX: usize = 512 * 1024;
/// How many times a call is retried because keys, buckets or the source of a copy have changed.
pub const STALE_RETRIES_MAX: u32 = 8;
/// Concurrent changes of one bucket's settings outdate each other's checks, so one of them can lose
/// many times in a row. A single call is retried this often, within [`CONTENTION_TIMEOUT`].
pub(crate) const CONTENDED_RETRIES_MAX: u32 = 100;
/// After this time, only [`STALE_RETRIES_MAX`] applies.
pub(crate) const CONTENTION_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a read is retried while metadata has no leader: as long as the bus waits for a service
/// that restarts.
pub const UNAVAILABLE_TIMEOUT: Duration = Duration::from_millis(protocol::bus::RESTART_TIMEOUT_MS);

/// Request headers must arrive within this many seconds (slowloris protection).
pub const HEAD_TIMEOUT_S: u64 = 15;
/// The header timeout while another connection waits for an active slot. It is much shorter, so
/// that a slow sender frees its slot before the waiting request times out.
pub const BUSY_HEAD_TIMEOUT_S: u64 = 3;
const _: () = assert!(BUSY_HEAD_TIMEOUT_S < HEAD_TIMEOUT_S);
/// Maximum idle time between two requests, in seconds.
pub const IDLE_TIMEOUT_S: u64 = 120;
/// How long a write to a client may stall, in seconds.
pub const WRITE_TIMEOUT_S: u64 = 60;
/// The write timeout of a connection that is proxied to an installed server, and the maximum idle
/// time of an upgraded connection after one direction has ended. The kernel reports progress only
/// when a third of the send buffer is free, which takes minutes for a slow client.
pub const PROXIED_TIMEOUT_S: u64 = 3_600;
/// Maximum wait for the next chunk of a body.
pub const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// The minimum body transfer rate, after a grace period of [`BODY_TIMEOUT`].
pub const BODY_BYTES_PER_S_MIN: u64 = 1_024;
/// Bytes of a body that are discarded after an error, so that the connection can continue.
pub const DRAIN_BYTES_MAX: u64 = 64 * 1024;
/// The time limit for draining a body.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// Bytes that are discarded before the connection closes after an error, so that the client
/// receives the response and not a reset.
pub const LINGER_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The time limit for a lingering close.
pub const LINGER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long current requests may continue after the supervisor requests a stop; it kills the
/// process after five seconds.
pub const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(4);
/// A thread is considered dead if its event loop has not run for this many seconds.
pub const WATCHDOG_TIMEOUT_S: u64 = 5;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifests_match_the_limits() {
        for (manifest, memory_kib) in [
            (
                include_str!("../../../s3-frontend/manifest.toml"),
                MEMORY_KIB + 320 * 1024,
            ),
            (
                include_str!("../../../../web/web/manifest.toml"),
                PROXY_MEMORY_KIB,
            ),
        ] {
            for limit in [
                format!("open_files = {FILES} "),
                format!("memory_mb = {}\n", memory_kib / 1024),
            ] {
                assert!(manifest.contains(&limit), "{limit}");
            }
        }
        assert_eq!(
            ConnectionLimits::within(FILES as u64),
            ConnectionLimits::FULL
        );
        let web = include_str!("../../../../web/web/manifest.toml");
        assert!(web.contains(&format!("open_files_max = {PROXY_FILES_MAX} ")));
        assert_eq!(
            ConnectionLimits::within(PROXY_FILES_MAX as u64),
            ConnectionLimits::EXTENDED
        );
    }

    #[test]
    fn connection_limits_leave_descriptors_for_files() {
        for files in [16, 64, 1_024, 4_096, 10_000, 20_000, 1_000_000, u64::MAX] {
            let limits = ConnectionLimits::within(files);
            let used = limits.connections + limits.active_max * FILES_PER_CONNECTION;
            assert!((used as u64) < files, "{files}: {limits:?}");
            assert!(limits.active_max >= 1 && limits.connections > limits.active_max);
        }
        let limits = ConnectionLimits::within(1_024);
        assert_eq!((limits.connections, limits.active_max), (384, 128));
    }
}
