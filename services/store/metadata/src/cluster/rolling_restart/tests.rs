//! The order of a rolling restart, and the reasons to wait.
#![allow(clippy::unwrap_used, reason = "tests: a panic is the failure")]

use super::*;
use crate::tests::node_entry;
use protocol::schedule::LocalServices;

/// Three nodes in three zones. The first node leads all shards.
struct World {
    entries: Vec<NodeEntry>,
    reports: Vec<Option<Report>>,
    schedule: Schedule,
}

fn world() -> World {
    let entry = |number: u8| NodeEntry {
        // Zones sort in the reverse order of the node names.
        zone: format!("z{}", 9 - number),
        ..node_entry(number)
    };
    let entries: Vec<NodeEntry> = (1..=3).map(entry).collect();
    let voters: Vec<u64> = entries.iter().map(|one| raft_id_of(&one.key)).collect();
    let led = |shard| LedShard {
        shard,
        term: 1,
        voters: voters.clone(),
        caught_up: voters.clone(),
        settled: true,
    };
    let report = |leads: Vec<LedShard>| Report {
        life: 1,
        number: 1,
        here: LocalServices::default(),
        leads,
        behind: 0,
    };
    let reports = [
        report((0..2).map(led).collect()),
        report(vec![]),
        report(vec![]),
    ];
    World {
        entries,
        reports: reports.map(Some).to_vec(),
        schedule: Schedule {
            restarts: 5,
            ..Schedule::default()
        },
    }
}

impl World {
    fn cluster_view(&self) -> ClusterView<'_> {
        let members = self.entries.iter().zip(&self.reports);
        ClusterView {
            schedule: &self.schedule,
            members: members
                .map(|(entry, report)| Member {
                    entry,
                    report: report.as_ref(),
                })
                .collect(),
            shards: 2,
        }
    }

    fn next(&self, rolling: &RollingRestart) -> Step {
        self.cluster_view().next(rolling)
    }

    /// Checks that the restart waits, for a reason that contains `expected`.
    fn assert_waits(&self, rolling: &RollingRestart, expected: &str) {
        match self.next(rolling) {
            Step::Wait(why) => assert!(why.contains(expected), "{why}"),
            other => panic!("{other:?} instead of waiting because {expected}"),
        }
    }

    fn report(&mut self, number: usize) -> &mut Report {
        self.reports.get_mut(number - 1).unwrap().as_mut().unwrap()
    }

    fn make_lagging(&mut self, number: usize) {
        let behind = raft_id_of(&self.entries.get(number - 1).unwrap().key);
        for led in self
            .reports
            .iter_mut()
            .flatten()
            .flat_map(|one| &mut one.leads)
        {
            led.caught_up.retain(|one| *one != behind);
        }
    }
}

fn restart_at(number: u8, is_ordered: bool, done: &[u8]) -> RollingRestart {
    RollingRestart {
        done: done.iter().map(|one| NodeKey([*one; 32])).collect(),
        now: Some(NodeKey([number; 32])),
        is_ordered,
    }
}

#[test]
fn nodes_restart_one_by_one_in_the_order_of_zones() {
    let mut world = world();
    let Step::Advance(first) = world.next(&RollingRestart::default()) else {
        panic!("the restart did not begin");
    };
    assert_eq!(first, restart_at(3, false, &[]), "by zone, not by name");
    assert_eq!(world.next(&first), Step::Advance(restart_at(3, true, &[])));
    world.assert_waits(&restart_at(3, true, &[]), "n3 are being restarted");
    world.report(3).here.restarted = 5;
    let between = RollingRestart {
        now: None,
        ..restart_at(3, false, &[3])
    };
    assert_eq!(
        world.next(&restart_at(3, true, &[])),
        Step::Advance(between.clone())
    );
    assert_eq!(
        world.next(&between),
        Step::Advance(restart_at(2, false, &[3]))
    );
    let all = RollingRestart {
        now: None,
        ..restart_at(1, false, &[1, 2, 3])
    };
    assert_eq!(world.next(&all), Step::Finish);
}

#[test]
fn node_hands_over_leadership_before_its_restart() {
    let mut world = world();
    world.assert_waits(
        &restart_at(1, false, &[2, 3]),
        "n1 is handing over leadership of 2 shards",
    );
    let leads = std::mem::take(&mut world.report(1).leads);
    world.report(2).leads = leads;
    assert_eq!(
        world.next(&restart_at(1, false, &[2, 3])),
        Step::Advance(restart_at(1, true, &[2, 3]))
    );
}

#[test]
fn node_that_a_majority_needs_is_not_restarted() {
    let mut world = world();
    world.make_lagging(2);
    world.assert_waits(&RollingRestart::default(), "no majority without n3");
    world.assert_waits(&restart_at(3, false, &[]), "no majority without n3");
    world.report(1).leads.pop();
    world.assert_waits(&RollingRestart::default(), "no majority without n3");
    world.report(1).leads.clear();
    world.assert_waits(&RollingRestart::default(), "shard 0 has no leader");
}

#[test]
fn next_node_waits_until_logs_and_copies_are_complete() {
    let mut world = world();
    world.report(3).here.restarted = 5;
    world.report(2).behind = 65;
    world.assert_waits(&restart_at(3, true, &[]), "65 blocks of n2");
    world.report(2).behind = 64;
    std::assert_matches!(world.next(&restart_at(3, true, &[])), Step::Advance(_));
    world.report(3).behind = u64::MAX;
    world.assert_waits(
        &restart_at(3, true, &[]),
        "block-store of n3 is not responding",
    );
    world.make_lagging(3);
    world.assert_waits(&restart_at(3, true, &[]), "n3 has not caught up in shard 0");
    world.reports.pop();
    world.reports.push(None);
    world.assert_waits(&restart_at(3, true, &[]), "n3 is not responding");
    // The node has left the cluster permanently.
    world.entries.pop();
    std::assert_matches!(
        world.next(&restart_at(3, true, &[])),
        Step::Advance(RollingRestart { now: None, .. })
    );
}

#[test]
fn restart_waits_while_the_newest_leader_changes_voters() {
    let mut world = world();
    let mut newer = world.report(1).leads.clone();
    newer.iter_mut().for_each(|led| {
        led.term = 2;
        led.settled = false;
    });
    world.report(2).leads = newer;
    world.assert_waits(
        &RollingRestart::default(),
        "voters of shard 0 are being changed",
    );
}
