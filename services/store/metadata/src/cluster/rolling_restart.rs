//! The next step of a rolling restart: zone by zone, node by node, and only while every shard keeps
//! its majority. Pure.
//!
//! Each node is restarted in three steps:
//! 1. The node hands over the leadership of its shards.
//! 2. Its services restart, metadata last.
//! 3. The node catches up in every shard, and the blocks that were written meanwhile are
//!    replicated.
//!
//! Then the next node follows.

use metadata_raft::raft_id_of;
use metadata_state::{RollingRestart, Schedule};
use protocol::cluster::{NodeEntry, NodeKey};
use protocol::schedule::{LedShard, Report};
use protocol::text::count;
use std::collections::BTreeSet;

/// The maximum number of under-replicated blocks per node before the next node restarts. While
/// clients write, some copies are always in progress.
const BEHIND_MAX: u64 = 64;

/// A member of the cluster.
#[derive(Debug, Clone)]
pub(crate) struct Member<'a> {
    pub(crate) entry: &'a NodeEntry,
    /// Its latest report. `None` if it has not reported recently.
    pub(crate) report: Option<&'a Report>,
}

/// The cluster state as the leader of shard 0 sees it.
#[derive(Debug, Clone)]
pub(crate) struct ClusterView<'a> {
    pub(crate) schedule: &'a Schedule,
    pub(crate) members: Vec<Member<'a>>,
    /// The number of shards.
    pub(crate) shards: u16,
}

/// The next step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// Waits. Contains the reason.
    Wait(String),
    /// Records this progress.
    Advance(RollingRestart),
    /// Ends the restart, because all nodes are back.
    Finish,
}

impl<'a> ClusterView<'a> {
    /// Computes the next step from the restart's current progress.
    pub(crate) fn next(&self, rolling: &RollingRestart) -> Step {
        match rolling.now.map(|key| self.member(&key)) {
            // The node has left the cluster, so the restart continues without it.
            Some(None) => Step::Advance(RollingRestart {
                now: None,
                is_ordered: false,
                ..rolling.clone()
            }),
            Some(Some(member)) => self
                .next_node_step(rolling, member)
                .unwrap_or_else(Step::Wait),
            None => self.begin_next_node(rolling).unwrap_or_else(Step::Wait),
        }
    }

    /// The remaining nodes, in order.
    pub(crate) fn remaining(&self, rolling: &RollingRestart) -> Vec<&NodeEntry> {
        let entries = self.members.iter().map(|member| member.entry);
        let mut left: Vec<&NodeEntry> = entries
            .filter(|entry| !rolling.done.contains(&entry.key) && rolling.now != Some(entry.key))
            .collect();
        left.sort_by_key(|entry| (&entry.zone, &entry.name));
        left
    }

    fn member(&self, key: &NodeKey) -> Option<&Member<'a>> {
        self.members.iter().find(|member| member.entry.key == *key)
    }

    /// Begins to restart the next node, or returns the reason to wait.
    fn begin_next_node(&self, rolling: &RollingRestart) -> Result<Step, String> {
        let Some(next) = self.remaining(rolling).first().copied() else {
            return Ok(Step::Finish);
        };
        self.check_quorum_without(next)?;
        Ok(Step::Advance(RollingRestart {
            now: Some(next.key),
            is_ordered: false,
            done: rolling.done.clone(),
        }))
    }

    /// The next step in the restart of `member`, or the reason to wait.
    fn next_node_step(
        &self,
        rolling: &RollingRestart,
        member: &Member<'_>,
    ) -> Result<Step, String> {
        let name = &member.entry.name;
        let report = member
            .report
            .ok_or_else(|| format!("{name} is not responding"))?;
        let mut next = rolling.clone();
        if report.here.restarted >= self.schedule.restarts {
            self.check_caught_up(member.entry, report)?;
            next.done.insert(member.entry.key);
            (next.now, next.is_ordered) = (None, false);
            return Ok(Step::Advance(next));
        }
        if rolling.is_ordered {
            return Err(format!("the services of {name} are being restarted"));
        }
        // Another node may have failed meanwhile.
        self.check_quorum_without(member.entry)?;
        if let leads @ 1.. = report.leads.len() {
            let shards = count(leads, "shard");
            return Err(format!("{name} is handing over leadership of {shards}"));
        }
        next.is_ordered = true;
        Ok(Step::Advance(next))
    }

    /// Checks that every shard has a majority without this node. The error names the shard that has
    /// none.
    pub(crate) fn check_quorum_without(&self, node: &NodeEntry) -> Result<(), String> {
        let (name, raft_id) = (&node.name, raft_id_of(&node.key));
        self.shards().try_for_each(|(shard, led)| {
            let led = led?;
            let voters: BTreeSet<u64> = led.voters.iter().copied().collect();
            let others = led.caught_up.iter().filter(|voter| **voter != raft_id);
            let others = others.filter(|voter| voters.contains(voter)).count();
            match others > voters.len() / 2 {
                true => Ok(()),
                false => Err(format!(
                    "shard {shard} would have no majority without {name}: up-to-date voters without it: {others} of {}",
                    voters.len()
                )),
            }
        })
    }

    /// Checks that the node has caught up wherever it votes, and that blocks are fully replicated.
    /// The error says what is still pending.
    fn check_caught_up(&self, node: &NodeEntry, report: &Report) -> Result<(), String> {
        let (name, raft_id) = (&node.name, raft_id_of(&node.key));
        self.shards().try_for_each(|(shard, led)| {
            let led = led?;
            match led.voters.contains(&raft_id) && !led.caught_up.contains(&raft_id) {
                true => Err(format!("{name} has not caught up in shard {shard} yet")),
                false => Ok(()),
            }
        })?;
        if report.behind == u64::MAX {
            return Err(format!("the block-store of {name} is not responding yet"));
        }
        // The other nodes still have to send it the blocks that were written meanwhile.
        self.members.iter().try_for_each(|member| {
            let behind = member.report.map_or(0, |report| report.behind);
            match (BEHIND_MAX + 1..u64::MAX).contains(&behind) {
                true => Err(format!(
                    "{behind} blocks of {} are missing copies",
                    member.entry.name
                )),
                false => Ok(()),
            }
        })
    }

    /// Each shard's status, as reported by its leader.
    fn shards(&self) -> impl Iterator<Item = (u16, Result<&'a LedShard, String>)> + '_ {
        (0..self.shards).map(|shard| {
            let reports = self.members.iter().filter_map(|member| member.report);
            let leads = reports.flat_map(|report| &report.leads);
            let led = leads
                .filter(|led| led.shard == shard)
                .max_by_key(|led| led.term);
            let led = match led {
                None => Err(format!("shard {shard} has no leader")),
                Some(led) if !led.settled => {
                    Err(format!("the voters of shard {shard} are being changed"))
                }
                Some(led) => Ok(led),
            };
            (shard, led)
        })
    }
}

#[cfg(test)]
mod tests;
