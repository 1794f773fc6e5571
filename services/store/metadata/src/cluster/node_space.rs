//! Tracks which nodes can store more metadata: those that are up, and whose disk has space.
//!
//! A node sends its [`SpaceReport`] to the others when it changes. The answer is the other node's
//! report, so a restarted node learns all of them. A node without a report is assumed to have space.

use crate::garbage::space::{self, Level, Space};
use crate::proposer::Proposer;
use futures_util::future::join_all;
use metadata_raft::{Group, raft_id_of};
use protocol::cluster::Roster;
use protocol::membership::{Member, MemberState};
use protocol::peers::{PeersAnswer, PeersCall, SpaceReport, UNFINISHED_SNAPSHOT_BYTES};
use protocol::release;
use std::cell::{Ref, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// The interval at which this node checks its disk while nothing is written.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// An unchanged report is repeated at this interval, in case an older one has overtaken it.
const REPEAT_INTERVAL: Duration = Duration::from_secs(10 * 60);
/// The timeout for another node's response.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The free space is reported again when it has changed by 1/N.
const CHANGE_DIVISOR: u64 = 8;
/// How long the sizes of the shards are cached. An estimate reads one row for each bucket.
const ESTIMATE_INTERVAL: Duration = Duration::from_secs(30);

/// The state of all nodes' metadata disks, as this node knows it.
pub(crate) struct NodeSpace {
    proposer: Rc<Proposer>,
    space: Rc<Space>,
    /// The latest report of each node, including this one, by Raft ID.
    reports: RefCell<BTreeMap<u64, SpaceReport>>,
    /// The nodes that gossip has declared dead, and since when.
    down_since: RefCell<BTreeMap<u64, Instant>>,
    shard_bytes: RefCell<Option<(Instant, Vec<u64>)>>,
}

impl NodeSpace {
    pub(crate) fn new(proposer: Rc<Proposer>, space: Rc<Space>) -> Self {
        Self {
            proposer,
            space,
            reports: RefCell::default(),
            down_since: RefCell::default(),
            shard_bytes: RefCell::default(),
        }
    }

    pub(crate) fn reports(&self) -> Ref<'_, BTreeMap<u64, SpaceReport>> {
        self.reports.borrow()
    }

    pub(crate) fn down_since(&self) -> Ref<'_, BTreeMap<u64, Instant>> {
        self.down_since.borrow()
    }

    /// Records which members are down, according to gossip.
    pub(crate) fn record_gossip(&self, members: &[Member]) {
        let before = self.down_since.take();
        let down = members.iter().filter(|one| one.state == MemberState::Gone);
        let down = down.map(|member| raft_id_of(&member.key));
        let with_time = |id| (id, before.get(&id).copied().unwrap_or_else(Instant::now));
        self.down_since.replace(down.map(with_time).collect());
    }

    /// Sends this node's report to the others, until the service ends.
    pub(crate) async fn run(&self) {
        // Gateways need the report, too, but are in no group.
        let mut roster = self.proposer.roster().clone();
        let has_others = |roster: &Roster| roster.members().count() > 1;
        tokio::select! {
            () = self.proposer.store().wait_for_other_members() => {}
            Ok(_) = roster.wait_for(|roster| roster.as_ref().is_some_and(has_others)) => {}
        }
        let own = self.proposer.store().raft_id();
        let mut informed_at = BTreeMap::<u64, Instant>::new();
        loop {
            let report = self.measure().await;
            if self
                .reports()
                .get(&own)
                .is_none_or(|old| differs(old, &report))
            {
                self.reports.borrow_mut().insert(own, report.clone());
                informed_at.clear();
            }
            informed_at.retain(|_, at| at.elapsed() < REPEAT_INTERVAL);
            let mut others = BTreeMap::from_iter(self.proposer.other_members());
            self.reports
                .borrow_mut()
                .retain(|id, _| *id == own || others.contains_key(id));
            others.retain(|id, _| {
                !informed_at.contains_key(id)
                    && !self.down_since().contains_key(id)
                    && self.proposer.peer_supports(*id, release::V0_4)
            });
            self.forget_downgraded_nodes();
            let call = PeersCall::Space(report);
            let sent = join_all(others.iter().map(|(id, name)| self.send(*id, name, &call))).await;
            informed_at.extend(sent.into_iter().flatten().map(|id| (id, Instant::now())));
            let next = self.proposer.tick(CHECK_INTERVAL).deadline();
            let _ = timeout_at(next, self.space.level_changed.notified()).await;
        }
    }

    /// A node that has returned to release 0.3 would never withdraw its last report.
    fn forget_downgraded_nodes(&self) {
        let own = self.proposer.store().raft_id();
        let links = self.proposer.peer_links();
        self.reports.borrow_mut().retain(|id, _| {
            let is_old = *id != own
                && links
                    .reported_release(*id)
                    .is_some_and(|one| one < release::V0_4);
            for group in self.proposer.groups().iter().filter(|_| is_old) {
                group.set_paused(*id, false);
            }
            !is_old
        });
    }

    async fn measure(&self) -> SpaceReport {
        let mut report = SpaceReport {
            spare_bytes: self.space.spare_bytes(),
            volume_reserve_bytes: self.space.volume_reserve_bytes(),
            ..SpaceReport::default()
        };
        for group in self.proposer.groups() {
            self.update_pause(group, 0);
            if group.is_paused() {
                let bytes = match group.has_unfinished_snapshot() {
                    true => UNFINISHED_SNAPSHOT_BYTES,
                    false => self.shard_bytes(group).await,
                };
                report.paused.push((group.number(), bytes));
            }
            if group.is_discarded() {
                report.discarded.push(group.number());
            }
        }
        report
    }

    /// Returns `node` if it has received the report.
    async fn send(&self, node: u64, name: &str, call: &PeersCall) -> Option<u64> {
        let answer = self
            .proposer
            .peer_links()
            .call(name, call, CALL_TIMEOUT)
            .await;
        let Ok(PeersAnswer::Space(report)) = answer else {
            return None;
        };
        // A report that the node has sent in a call may be newer.
        if !self.reports().contains_key(&node) {
            self.record(node, report);
        }
        Some(node)
    }

    /// Answers [`PeersCall::Space`].
    pub(crate) fn exchange(&self, node: u64, report: SpaceReport) -> PeersAnswer {
        self.record(node, report);
        let own = self
            .reports()
            .get(&self.proposer.store().raft_id())
            .cloned();
        own.map_or(PeersAnswer::Done, PeersAnswer::Space)
    }

    fn record(&self, node: u64, mut report: SpaceReport) {
        let groups = self.proposer.groups();
        report.paused.truncate(groups.len());
        report.discarded.truncate(groups.len());
        for group in groups {
            let mut paused = report.paused.iter();
            group.set_paused(node, paused.any(|(shard, _)| *shard == group.number()));
        }
        self.reports.borrow_mut().insert(node, report);
    }

    /// Pauses or resumes this node's replica, before a message of this size is stored. The registry
    /// and the shards that need this voter continue longer, so that clients can delete objects.
    pub(crate) fn update_pause(&self, group: &Group, bytes: usize) {
        let (own, shard) = (self.proposer.store().raft_id(), group.number());
        let is_paused = match self.space.level_before_write(bytes) {
            Level::Normal | Level::VolumesOnly | Level::Full => false,
            Level::Critical => shard != 0 && !self.needs_full_voter(group),
            Level::Exhausted => true,
        };
        let is_paused = is_paused || group.lacks_space_for_snapshot();
        match (group.is_paused(), is_paused) {
            (false, true) => runtime::warn!(
                "shard {shard}: the disk of the data directory is full; replication is paused"
            ),
            (true, false) => runtime::info!("shard {shard}: replication continues"),
            _ => return,
        }
        group.set_paused(own, is_paused);
    }

    /// The nodes that have reported a full disk.
    pub(crate) fn full_nodes(&self) -> BTreeSet<u64> {
        let reports = self.reports();
        let full = reports.iter().filter(|(_, report)| report.spare_bytes == 0);
        full.map(|(id, _)| *id).collect()
    }

    /// Whether the shard can commit only with a voter whose disk is full.
    pub(crate) fn needs_full_voter(&self, group: &Group) -> bool {
        self.needs_voter_among(group, self.full_nodes())
    }

    /// Whether this node and a majority of shard 0 can log a small command, if need be in their
    /// reserve.
    pub(crate) fn can_commit_to_registry(&self) -> bool {
        let reports = self.reports();
        let is_paused = |report: &SpaceReport| report.paused.iter().any(|(shard, _)| *shard == 0);
        let paused = reports.iter().filter(|(_, report)| is_paused(report));
        let paused = paused.map(|(id, _)| *id).collect();
        self.space.level_before_write(0) < Level::Exhausted
            && !self.needs_voter_among(self.proposer.registry(), paused)
    }

    /// The nodes whose data directory has no space beyond the volumes' reserve.
    pub(crate) fn nodes_in_volume_reserve(&self) -> BTreeSet<u64> {
        let (reports, own) = (self.reports(), self.proposer.store().raft_id());
        let others = reports
            .iter()
            .filter(|(id, report)| **id != own && is_in_volume_reserve(report));
        // A standalone node makes no report.
        let is_short =
            self.space.has_volumes.get() && self.space.level_before_write(0) >= Level::VolumesOnly;
        others
            .map(|(id, _)| *id)
            .chain(is_short.then_some(own))
            .collect()
    }

    /// Whether the shard can commit only with one of the `full` nodes.
    pub(crate) fn needs_voter_among(&self, group: &Group, mut full: BTreeSet<u64>) -> bool {
        let down = self.down_since();
        full.retain(|id| !down.contains_key(id));
        let has_space = |id: &&u64| !full.contains(*id) && !down.contains_key(*id);
        let needs_one = |voters: &BTreeSet<u64>| {
            !voters.is_disjoint(&full)
                && voters.iter().filter(has_space).count() <= voters.len() / 2
        };
        !full.is_empty() && group.voter_sets().iter().any(needs_one)
    }

    /// The estimated size of this node's replica.
    pub(crate) async fn shard_bytes(&self, group: &Group) -> u64 {
        let is_fresh = |(at, _): &(Instant, _)| at.elapsed() < ESTIMATE_INTERVAL;
        if !self.shard_bytes.borrow().as_ref().is_some_and(is_fresh)
            && let Ok(sizes) = space::shard_bytes(&self.proposer).await
        {
            self.shard_bytes.replace(Some((Instant::now(), sizes)));
        }
        let sizes = self.shard_bytes.borrow();
        let size = sizes
            .as_ref()
            .and_then(|(_, sizes)| sizes.get(usize::from(group.number())));
        size.copied()
            .unwrap_or_else(|| self.proposer.store().state_bytes())
    }
}

/// Whether the other nodes should learn of a change.
fn differs(old: &SpaceReport, new: &SpaceReport) -> bool {
    old.spare_bytes.abs_diff(new.spare_bytes) > old.spare_bytes / CHANGE_DIVISOR
        || (&old.paused, &old.discarded) != (&new.paused, &new.discarded)
        || (old.volume_reserve_bytes == 0) != (new.volume_reserve_bytes == 0)
        || is_in_volume_reserve(old) != is_in_volume_reserve(new)
}

fn is_in_volume_reserve(report: &SpaceReport) -> bool {
    report.spare_bytes < report.volume_reserve_bytes
}
