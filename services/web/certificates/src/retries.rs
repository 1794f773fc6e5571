//! The orders that this node has left unfinished. It repeats them on time, although a scan of all
//! certificates can take minutes.

use std::collections::BTreeMap;

/// The time of the next attempt for each host. After a restart, the scan finds these hosts.
#[derive(Default)]
pub(crate) struct Retries(BTreeMap<String, u64>);

impl Retries {
    /// Replaces the time of a host's next attempt; `None` cancels it.
    pub(crate) fn set(&mut self, host: &str, due_ms: Option<u64>) {
        match due_ms {
            Some(due_ms) => self.0.insert(host.into(), due_ms),
            None => self.0.remove(host),
        };
    }

    /// Removes and returns the hosts that are due.
    pub(crate) fn take_due(&mut self, now_ms: u64) -> Vec<String> {
        let due = self.0.extract_if(.., |_, due_ms| *due_ms <= now_ms);
        due.map(|(host, _)| host).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_is_due_once_at_its_latest_time() {
        let mut retries = Retries::default();
        for host in ["claimed", "failed", "ordered"] {
            retries.set(host, Some(10));
        }
        retries.set("failed", Some(15));
        retries.set("ordered", None);
        assert!(retries.take_due(9).is_empty());
        assert_eq!(retries.take_due(10), ["claimed"]);
        assert_eq!(retries.take_due(20), ["failed"]);
    }
}
