//! The commit index that a start finds after a crash.

use super::*;
use crate::types::Proposal;
use openraft::EntryPayload;
use std::sync::Arc;

/// Logs entries of 3 kB from 0 to `last`, saves the `commits`, and crashes.
fn commit_after_crash(last: u64, commits: &[u64]) -> Option<u64> {
    let directory = tempfile::tempdir().unwrap();
    on_one_thread(async {
        let disk = open_disk(directory.path());
        let shard = Rc::new(Shard::open(&disk, 0).unwrap());
        let command = Proposal(Arc::new(put(0, Precondition::None)));
        let entry = |index| Entry::new(log_id(index), EntryPayload::Normal(command.clone()));
        shard.append((0..=last).map(entry), || {}).unwrap();
        disk.log_and_wait(0, Vec::new()).await.unwrap();
        for commit in commits {
            shard.save_committed(Some(log_id(*commit))).unwrap();
            // The writer takes the due records of the log before these rows, or together with them.
            disk.write_and_wait(Vec::new()).await.unwrap();
        }
        disk.abandon();
        disk.close();
    });
    on_one_thread(async {
        let disk = open_disk(directory.path());
        let committed = Shard::open(&disk, 0).unwrap().raft_state().committed;
        disk.close();
        committed.map(|id| id.index)
    })
}

#[test]
fn first_commit_of_a_leader_is_written_without_further_entries() {
    assert_eq!(commit_after_crash(4, &[4]), Some(4));
}

#[test]
fn last_commit_of_a_large_burst_is_written_without_further_entries() {
    assert_eq!(commit_after_crash(100, &[0, 50, 100]), Some(100));
}

#[test]
fn other_commits_cost_no_sync() {
    assert_eq!(commit_after_crash(50, &[0, 50]), Some(0));
    assert_eq!(commit_after_crash(200, &[0, 100]), Some(0));
}
