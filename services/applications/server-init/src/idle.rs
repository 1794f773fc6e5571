//! Detects that a server is idle.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Open connections are checked this many times per idle timeout.
const CHECKS: u32 = 10;
/// The TCP socket table of this network namespace (proc(5)).
const SOCKETS: &str = "/proc/self/net/tcp";
/// The inode number of an orphaned socket.
const NO_INODE: &str = "0";

/// Tracks the client activity of a server.
pub(crate) struct Activity {
    last_client: Cell<Instant>,
    /// The source address and target port of sockets passed to other processes. They are tracked
    /// because this process cannot see those sockets close. The set is cleared once all are closed.
    passed_sources: Cell<BTreeSet<(Ipv4Addr, u16)>>,
    is_stopping: Cell<bool>,
}

impl Activity {
    pub(crate) fn new() -> Self {
        Self {
            last_client: Instant::now().into(),
            passed_sources: Cell::default(),
            is_stopping: false.into(),
        }
    }

    /// Records that a client has connected.
    pub(crate) fn record(&self) {
        self.last_client.set(Instant::now());
    }

    /// Records that a socket connected from `source` to `port` was passed to another process.
    pub(crate) fn record_passed(&self, source: IpAddr, port: u16) {
        if let IpAddr::V4(source) = source {
            let mut sources = self.passed_sources.take();
            sources.insert((source, port));
            self.passed_sources.set(sources);
        }
    }

    /// Whether [`Activity::wait_idle`] has returned, so new clients must wait for the next process.
    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.get()
    }

    /// Returns after `time` without a client. `is_busy`: whether this process is serving a client.
    pub(crate) async fn wait_idle(&self, time: Duration, is_busy: impl Fn() -> bool) {
        self.record();
        while self.last_client.get().elapsed() < time {
            sleep(time / CHECKS).await;
            if is_busy() || self.has_passed_sockets() {
                self.record();
            }
        }
        self.is_stopping.set(true);
    }

    fn has_passed_sockets(&self) -> bool {
        let sources = self.passed_sources.take();
        let is_open = |table: io::Result<String>| match table {
            Ok(table) => has_connection(&table, &sources),
            Err(_) => true,
        };
        let has_any = !sources.is_empty() && is_open(std::fs::read_to_string(SOCKETS));
        if has_any {
            self.passed_sources.set(sources);
        }
        has_any
    }
}

/// Whether the socket table has a connection from one of `sources` to its port that the client has
/// not closed, even if it is half-closed.
fn has_connection(table: &str, sources: &BTreeSet<(Ipv4Addr, u16)>) -> bool {
    let in_hex = |source: &Ipv4Addr| format!("{:08X}:", u32::from_ne_bytes(source.octets()));
    let sources = Vec::from_iter(
        sources
            .iter()
            .map(|(source, port)| (in_hex(source), format!(":{port:04X}"))),
    );
    table.lines().any(|row| {
        let mut columns = row.split_whitespace().skip(1);
        let mut next = || columns.next().unwrap_or_default();
        let (local, remote) = (next(), next());
        sources
            .iter()
            .any(|(source, port)| local.starts_with(source) && remote.ends_with(port))
            && columns.nth(6).is_some_and(|inode| inode != NO_INODE)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn only_an_open_connection_from_a_source_counts() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = listener.local_addr().unwrap();
        let is_open = |source: Ipv4Addr| {
            let table = std::fs::read_to_string(SOCKETS).unwrap();
            has_connection(&table, &[(source, address.port())].into())
        };
        assert!(!is_open(Ipv4Addr::LOCALHOST));
        let client = TcpStream::connect(address).unwrap();
        assert!(is_open(Ipv4Addr::LOCALHOST) && !is_open([240, 0, 0, 2].into()));
        client.shutdown(std::net::Shutdown::Write).unwrap();
        assert!(is_open(Ipv4Addr::LOCALHOST), "it waits for the response");
        drop(client);
        assert!(!is_open(Ipv4Addr::LOCALHOST));
    }
}
