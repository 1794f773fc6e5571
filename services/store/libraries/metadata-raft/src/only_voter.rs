//! Records the shards of which this node is the only voter, so that a repair does not remove their
//! only copy. The log and the tables cannot tell once they are damaged.

use super::data_dir::DataDir;
use super::group::Group;
use super::store::OtherMembers;
use futures_util::future::join_all;
use openraft::async_runtime::WatchReceiver;
use std::rc::Rc;
use std::time::Duration;

/// The delay after a failed write, for example on a full disk.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Keeps the records up to date until the groups stop. A standalone node needs none.
pub(super) async fn run(data_dir: &DataDir, groups: &[Rc<Group>], others: &OtherMembers) {
    others.wait().await;
    join_all(groups.iter().map(|group| follow_voters(data_dir, group))).await;
}

async fn follow_voters(data_dir: &DataDir, group: &Group) {
    let (shard, mut metrics) = (group.number(), group.raft.server_metrics());
    loop {
        let members = metrics.borrow_watched().membership_config.clone();
        // A founder that rejoins replays the entries from the time when it was the only voter.
        let is_current = group.loss_reason().is_none() || group.is_loss_accepted();
        let is_only_voter = is_current && members.voter_ids().eq([group.node]);
        if let Err(error) = data_dir.set_only_voter(shard, is_only_voter) {
            runtime::warn!("shard {shard}: cannot record a change of the voters: {error}");
            tokio::time::sleep(RETRY_DELAY).await;
        } else if metrics.changed().await.is_err() {
            return;
        }
    }
}
