//! When each access key was last used, to the hour.
//!
//! The times are not in the registry: ordinary requests would then write Raft commands that earlier
//! releases cannot read, which would prevent a rollback. Instead, each node keeps a file. It sends
//! new uses to the other nodes once, and merges their times when the operator asks. So a use is
//! missed only while every node that knows it is unreachable.

use crate::error::refused;
use crate::proposer::Proposer;
use crate::state_file::{self, StateFile};
use metadata_state::Outcome;
use protocol::metadata::request::{GetKeyUses, NoteKeyUses};
use protocol::metadata::scope::KEYS;
use protocol::metadata::{KEY_USE_INTERVAL_MS, KEY_USES_PAGE_MAX, Operation, Reply, Request};
use protocol::peers::{PeersAnswer, PeersCall};
use protocol::release;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

const FILE: &str = "key-uses";
/// The maximum number of keys. Beyond it, new ones are ignored until deleted keys are removed.
const KEYS_MAX: usize = 100_000;
const FILE_BYTES_MAX: u64 = 16 << 20;
/// Deleted keys are removed each time this many keys have been added.
const PRUNE_KEYS: usize = 1_000;
/// The minimum time between two messages to a node, and between two writes of the file.
const INTERVAL: Duration = Duration::from_secs(5);
/// A write replaces the whole file, so a large one is written less often: every ten minutes with
/// 50,000 keys. After a crash, the other nodes still have the newer times.
const SAVE_DELAY_PER_KEY: Duration = Duration::from_millis(12);
/// The timeout for a call to another node.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// The last uses that this node knows.
pub(crate) struct KeyUses {
    file: StateFile,
    /// The first use in the last hour with one, in milliseconds since 1970, by access key.
    times: RefCell<BTreeMap<String, u64>>,
    /// The keys whose use on this node the others have not been told.
    unsent: RefCell<BTreeSet<String>>,
    is_saved: Cell<bool>,
    changed: Notify,
}

impl KeyUses {
    pub(crate) fn open(data_dir: &Path) -> Self {
        // A damaged file must not stop the node. The other nodes have the times, too.
        let bytes = state_file::read(&data_dir.join(FILE), FILE_BYTES_MAX);
        let bytes = bytes.ok().flatten().unwrap_or_default();
        Self {
            file: StateFile::new(data_dir, FILE),
            times: RefCell::new(serde_json::from_slice(&bytes).unwrap_or_default()),
            unsent: RefCell::default(),
            is_saved: Cell::new(true),
            changed: Notify::new(),
        }
    }

    /// Answers a call of this node's services about the uses of keys.
    pub(crate) async fn answer(&self, proposer: &Proposer, operation: &Operation) -> Outcome {
        metadata_state::check(operation)?;
        match operation {
            Operation::NoteKeyUses { access_keys } => {
                let new = access_keys.iter().filter(|key| self.note(key));
                self.unsent.borrow_mut().extend(new.cloned());
                Ok(Reply::Done)
            }
            Operation::GetKeyUses { access_keys } => {
                self.merge_from_peers(proposer, access_keys).await;
                Ok(self.times_of(access_keys))
            }
            _ => Err(refused("no such operation")),
        }
    }

    /// As [`Self::answer`], for another node. It involves no further node. `None` for other
    /// operations.
    pub(crate) fn answer_peer(&self, operation: &Operation) -> Option<Reply> {
        match operation {
            Operation::NoteKeyUses { access_keys } => {
                for key in access_keys {
                    self.note(key);
                }
                Some(Reply::Done)
            }
            Operation::GetKeyUses { access_keys } => Some(self.times_of(access_keys)),
            _ => None,
        }
    }

    /// Stores and sends new uses until the service ends.
    pub(crate) async fn run(&self, proposer: &Proposer) {
        let mut pruned_at = self.times.borrow().len().saturating_sub(PRUNE_KEYS);
        let mut save_at = Instant::now();
        loop {
            self.changed.notified().await;
            if self.times.borrow().len() >= KEYS_MAX.min(pruned_at + PRUNE_KEYS) {
                self.prune(proposer).await;
                pruned_at = self.times.borrow().len();
            }
            if Instant::now() < save_at {
                self.changed.notify_one();
            } else {
                self.save().await;
                let keys = u32::try_from(self.times.borrow().len()).unwrap_or(u32::MAX);
                save_at = Instant::now() + SAVE_DELAY_PER_KEY * keys;
            }
            let unsent = Vec::from_iter(self.unsent.take());
            for page in unsent.chunks(KEY_USES_PAGE_MAX) {
                let access_keys = page.to_vec();
                ask_peers(proposer, NoteKeyUses { access_keys }.into()).await;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Writes the file, if it is out of date. After a failure, the next change tries again.
    pub(crate) async fn save(&self) {
        if self.is_saved.get() {
            return;
        }
        let times = self.times.borrow().clone();
        let is_written = self.file.write(&times).await.is_ok();
        self.is_saved
            .set(is_written && *self.times.borrow() == times);
    }

    fn times_of(&self, access_keys: &[String]) -> Reply {
        let times_ms = access_keys.iter().map(|key| self.time_of(key)).collect();
        Reply::KeyUses { times_ms }
    }

    /// The last use of a key. A time in the future comes from a wrong clock, and is ignored.
    fn time_of(&self, access_key: &str) -> Option<u64> {
        let time_ms = self.times.borrow().get(access_key).copied();
        time_ms.filter(|time_ms| is_plausible(*time_ms))
    }

    /// Records a use. Returns whether it is the key's first in this hour.
    fn note(&self, access_key: &str) -> bool {
        let now_ms = runtime::unix_ms();
        let hour = |time_ms: u64| time_ms / KEY_USE_INTERVAL_MS;
        self.time_of(access_key).map(hour) != Some(hour(now_ms)) && self.set(access_key, now_ms)
    }

    /// Returns whether there was room for the key.
    fn set(&self, access_key: &str, time_ms: u64) -> bool {
        self.changed.notify_one();
        let mut times = self.times.borrow_mut();
        let has_room = times.len() < KEYS_MAX || times.contains_key(access_key);
        if has_room {
            times.insert(access_key.to_owned(), time_ms);
            self.is_saved.set(false);
        }
        has_room
    }

    async fn merge_from_peers(&self, proposer: &Proposer, access_keys: &[String]) {
        let request = GetKeyUses {
            access_keys: access_keys.to_vec(),
        };
        for reply in ask_peers(proposer, request.into()).await {
            let times_ms = GetKeyUses::unpack(reply).map(|uses| uses.times_ms);
            for (key, time_ms) in access_keys.iter().zip(times_ms.unwrap_or_default()) {
                if let Some(time_ms) = time_ms.filter(|time_ms| is_plausible(*time_ms))
                    && Some(time_ms) > self.time_of(key)
                {
                    self.set(key, time_ms);
                }
            }
        }
    }

    /// Removes the keys that are not in this node's copy of the registry. Recently used ones stay,
    /// because the copy may be behind.
    async fn prune(&self, proposer: &Proposer) {
        let before_ms = runtime::unix_ms().saturating_sub(KEY_USE_INTERVAL_MS);
        let old: Vec<String> = {
            let times = self.times.borrow();
            let old = times.iter().filter(|(_, time_ms)| **time_ms < before_ms);
            old.map(|(key, _)| key.clone()).collect()
        };
        let rows = proposer.registry().rows();
        let missing = rows.spawn_read(move |rows| metadata_state::missing_keys(rows, old));
        for key in missing.await.unwrap_or_default() {
            self.times.borrow_mut().remove(&key);
        }
    }
}

fn is_plausible(time_ms: u64) -> bool {
    time_ms <= runtime::unix_ms().saturating_add(KEY_USE_INTERVAL_MS)
}

/// The replies of the other nodes that know the operation and respond in time.
async fn ask_peers(proposer: &Proposer, operation: Operation) -> Vec<Reply> {
    let call = PeersCall::Ask {
        client: KEYS.into(),
        call: operation.into(),
    };
    let ask =
        async |name: String| match proposer.peer_links().call(&name, &call, CALL_TIMEOUT).await {
            Ok(PeersAnswer::Asked(answer)) => answer.result.ok(),
            _ => None,
        };
    let peers = proposer.peers_supporting(release::V0_3);
    let replies = futures_util::future::join_all(peers.into_iter().map(ask)).await;
    replies.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test that fails may panic")]
    use super::*;

    #[test]
    fn only_the_first_use_in_an_hour_is_a_change() {
        let directory = tempfile::tempdir().unwrap();
        let now_ms = runtime::unix_ms();
        let stored = format!(r#"{{"OLD":1000,"FUTURE":{}}}"#, 2 * now_ms);
        std::fs::write(directory.path().join(FILE), stored).unwrap();
        let uses = KeyUses::open(directory.path());
        assert_eq!(uses.time_of("OLD"), Some(1000));
        assert_eq!(uses.time_of("FUTURE"), None);
        for key in ["OLD", "FUTURE", "NEW"] {
            // The hour can end once during the test.
            let changes = (0..10).filter(|_| uses.note(key)).count();
            assert!((1..=2).contains(&changes), "{key}: {changes}");
            assert!(uses.time_of(key) >= Some(now_ms));
        }
    }

    #[test]
    fn damaged_file_counts_as_empty() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join(FILE), r#"{"OLD":10"#).unwrap();
        assert_eq!(KeyUses::open(directory.path()).time_of("OLD"), None);
    }
}
