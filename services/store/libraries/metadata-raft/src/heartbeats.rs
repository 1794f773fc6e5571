//! One timer for the heartbeats of all groups, so that they share packets.
//!
//! openraft's own timer wakes each group ten times per second, which would be most of an idle
//! cluster's CPU time. It runs only in groups that may need an election.

use super::group::{Group, HEARTBEAT_INTERVAL_MS};
use super::store::OtherMembers;
use futures_util::FutureExt;
use std::rc::Rc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(HEARTBEAT_INTERVAL_MS);
/// A follower starts its election timer at the first check after this much silence. That is long
/// before the leader's lease expires.
const SILENCE_MAX: Duration = Duration::from_millis(HEARTBEAT_INTERVAL_MS * 3 / 2);

/// Runs until the task is aborted.
pub(crate) async fn run(groups: &[Rc<Group>], others: &OtherMembers) {
    others.wait().await;
    loop {
        tokio::time::sleep(INTERVAL).await;
        for group in groups.iter().filter(|group| !group.is_alone()) {
            let leads = group.raft.is_leader();
            if leads {
                // A group whose queue is full must not delay the others.
                let _ = group.raft.trigger().heartbeat().now_or_never();
            }
            let last_accepted = group.last_accepted.get();
            let follows = last_accepted.is_some_and(|time| time.elapsed() < SILENCE_MAX);
            group.raft.runtime_config().tick(!leads && !follows);
        }
    }
}
