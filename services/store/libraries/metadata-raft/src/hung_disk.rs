//! Keeps the shards from relying on this node while its disk hangs.
//!
//! A leader with a hung disk still sends heartbeats, so its followers hold no election, but its
//! shards stop as soon as one of their steps needs the disk. So it hands over the leadership, which
//! needs no disk access on this node. A follower stops acknowledging heartbeats, so that its
//! leaders treat it as unreachable.

use super::disk::Disk;
use super::group::Group;
use super::peer_links::PeerLinks;
use super::store::OtherMembers;
use crate::Error;
use openraft::async_runtime::WatchReceiver;
use std::rc::Rc;
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The disk counts as hung if a log write is still incomplete after this many further checks.
/// Counting checks instead of time ignores periods in which the whole process did not run.
const CHECKS_MAX: u32 = 4;

/// Watches the disk until the task is aborted.
pub(crate) async fn watch(
    disk: &Disk,
    groups: &[Rc<Group>],
    others: &OtherMembers,
    links: &PeerLinks,
) {
    others.wait().await;
    let (mut oldest, mut checks) = (None, 0_u32);
    loop {
        links.tick(CHECK_INTERVAL).await;
        let previous = std::mem::replace(&mut oldest, disk.oldest_awaited_job());
        checks = match oldest.is_some() && oldest == previous {
            true => checks.saturating_add(1),
            false => 0,
        };
        if checks >= CHECKS_MAX {
            disk.overdue_job.set(oldest);
            // Concurrently, because each group may have to revoke read leases first.
            futures_util::future::join_all(groups.iter().map(|group| group.resign())).await;
        } else {
            for group in groups {
                group.successor.take();
            }
        }
    }
}

impl Group {
    /// Transfers the leadership, if this node leads and the other voters form a majority without
    /// it.
    async fn resign(&self) {
        let Some((raft_id, name)) = self.choose_successor().filter(|_| self.is_leader()) else {
            return;
        };
        let shard = self.number();
        runtime::warn!("shard {shard}: the disk does not respond; {name} becomes the leader");
        self.successor.replace(Some(name));
        // An error means that the group has stopped.
        let _ = self.transfer(raft_id).await;
    }

    /// The voter with the longest log, provided that a majority without this node is reachable and
    /// has stored everything that this node has stored.
    fn choose_successor(&self) -> Option<(u64, String)> {
        let members = self.members()?;
        let metrics = self.raft.metrics();
        let stored = metrics.borrow_watched().replication.clone()?;
        let stored = |raft_id: &u64| stored.get(raft_id).copied().flatten();
        let is_healthy = |raft_id: &&u64| {
            **raft_id != self.node
                && members.reachable.contains(raft_id)
                && stored(raft_id) >= self.shard.stored.get()
        };
        let mut configurations = members.voters.iter();
        if !configurations.all(|voters| voters.iter().filter(is_healthy).count() > voters.len() / 2)
        {
            return None;
        }
        let voters = members.voters.last()?.iter().filter(is_healthy);
        let raft_id = *voters.max_by_key(|raft_id| stored(raft_id))?;
        let peer = self.peers().remove(&raft_id)?;
        Some((raft_id, self.peer_links.name(raft_id, &peer.name)))
    }

    /// Fails while the disk hangs. openraft would acknowledge a heartbeat, because it needs no write.
    pub(super) fn ensure_disk_responds(&self) -> Result<(), Error> {
        let disk = &self.shard.disk;
        match disk.overdue_job.get() {
            Some(job) if disk.oldest_awaited_job() == Some(job) => {
                Err(Error::Raft("the disk does not respond".into()))
            }
            _ => Ok(()),
        }
    }

    /// Fails after this node has resigned, until its disk responds again. openraft cannot redirect
    /// callers during that time, because it is waiting for the disk to store the successor's vote.
    pub(super) fn ensure_not_resigned(&self) -> Result<(), Error> {
        match self.successor.borrow().clone() {
            None => Ok(()),
            leader => Err(Error::NotLeader { leader }),
        }
    }
}
