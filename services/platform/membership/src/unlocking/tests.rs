#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a panic is how a test fails"
)]

use super::*;
use crate::datagram_cipher::MESSAGE_BYTES_MAX;
use crate::tests::{entry, roster};
use proptest::prelude::*;
use protocol::cluster::NODES_MAX;

/// Nodes 0, 1 and 2, each in its own zone and with its own copy of the roster.
struct Cluster {
    nodes: Vec<(Unlocking, Roster)>,
    offline: Option<usize>,
    /// The member that runs release 0.2.
    old: Option<NodeKey>,
    now: Instant,
}

fn key(number: usize) -> NodeKey {
    entry(number as u8).key
}

impl Cluster {
    fn new() -> Self {
        let now = Instant::now();
        let roster = roster((0..3).map(|number| NodeEntry {
            zone: format!("z{number}"),
            ..entry(number)
        }));
        let node = |number: u8| {
            let (key, random) = (entry(number).key, [number + 100; 32]);
            let node = Unlocking::new(key, [number; 32], random, Vec::new(), now);
            (node, roster.clone())
        };
        Self {
            nodes: (0..3).map(node).collect(),
            offline: None,
            old: None,
            now,
        }
    }

    /// Returns the share that unlocks `node`.
    fn lock(&mut self, node: usize, helper: u8) -> Share {
        let (challenge, share) = enrol(&key(node), &entry(helper), [77; 32]).unwrap();
        self.nodes[node].0.challenges.push(challenge);
        share
    }

    fn run(&mut self, seconds: u32) {
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            for from in 0..self.nodes.len() {
                let (node, roster) = &mut self.nodes[from];
                node.tick(roster, |member| self.old == Some(*member), self.now);
                for (to, message) in std::mem::take(&mut node.outgoing) {
                    let to = usize::from(to.0[0]);
                    if self.offline != Some(from) && self.offline != Some(to) {
                        let message = Message::decode(&message.encode()).unwrap();
                        let (node, roster) = &mut self.nodes[to];
                        node.receive(key(from), message, roster, self.now);
                    }
                }
            }
        }
    }

    /// Changes the status of node 0 in the roster of `node`.
    fn tell(&mut self, node: usize, status: NodeStatus) {
        let roster = &mut self.nodes[node].1;
        (roster.nodes[0].standing, roster.version) = (status, roster.version + 1);
    }

    fn share(&self, node: usize) -> Option<Share> {
        self.nodes[node].0.shares.first().copied()
    }
}

#[test]
fn two_locked_nodes_unlock_each_other() {
    let mut cluster = Cluster::new();
    let shares = [cluster.lock(0, 1), cluster.lock(1, 0)];
    cluster.run(4);
    assert_eq!([cluster.share(0), cluster.share(1)], shares.map(Some));
}

#[test]
fn helper_waits_for_an_offline_member_only_briefly() {
    let mut cluster = Cluster::new();
    cluster.offline = Some(2);
    let share = cluster.lock(0, 1);
    cluster.run(29);
    assert_eq!(cluster.share(0), None);
    cluster.run(2);
    assert_eq!(cluster.share(0), Some(share));
}

#[test]
fn helper_without_links_waits_from_the_first_request() {
    let mut cluster = Cluster::new();
    cluster.offline = Some(2);
    cluster.run(100);
    let share = cluster.lock(0, 1);
    cluster.run(29);
    assert_eq!(cluster.share(0), None);
    cluster.run(2);
    assert_eq!(cluster.share(0), Some(share));
}

#[test]
fn locked_helper_refuses_while_a_member_runs_an_old_release() {
    let mut cluster = Cluster::new();
    (cluster.offline, cluster.old) = (Some(2), Some(key(2)));
    let share = cluster.lock(0, 1);
    cluster.lock(1, 2);
    cluster.run(60);
    assert_eq!(cluster.share(0), None);
    cluster.nodes[1].0.challenges.clear();
    cluster.run(35);
    assert_eq!(cluster.share(0), Some(share));
}

#[test]
fn former_member_gets_no_share_if_any_member_knows() {
    for status in [NodeStatus::Revoked, NodeStatus::Left] {
        for informed in [1, 2] {
            let mut cluster = Cluster::new();
            cluster.tell(informed, status);
            cluster.lock(0, 1);
            cluster.run(5);
            cluster.offline = Some(2);
            cluster.run(60);
            assert_eq!(cluster.share(0), None, "{status:?} {informed}");
        }
    }
}

#[test]
fn outdated_report_does_not_block_a_node_that_rejoined() {
    let mut cluster = Cluster::new();
    cluster.tell(2, NodeStatus::Left);
    cluster.tell(1, NodeStatus::Left);
    cluster.tell(1, NodeStatus::Member);
    let share = cluster.lock(0, 1);
    cluster.run(4);
    assert_eq!(cluster.share(0), Some(share));
}

#[test]
fn member_of_the_same_zone_does_not_help() {
    let mut cluster = Cluster::new();
    cluster.nodes[1].1.nodes[0].zone = "z1".into();
    cluster.lock(0, 1);
    cluster.run(60);
    assert_eq!(cluster.share(0), None);
}

#[test]
fn challenge_of_another_node_gives_another_share() {
    let mut cluster = Cluster::new();
    let share = cluster.lock(0, 1);
    cluster.nodes[2].0.challenges = cluster.nodes[0].0.challenges.clone();
    cluster.run(4);
    assert_eq!(cluster.share(0), Some(share));
    assert_ne!(cluster.share(2).unwrap(), share);
}

#[test]
fn revocation_is_unconfirmed_until_the_member_reports_it() {
    let mut cluster = Cluster::new();
    for (informed, expected) in [(1, vec![key(2)]), (2, vec![])] {
        cluster.tell(informed, NodeStatus::Revoked);
        cluster.run(3);
        let (node, roster) = &cluster.nodes[1];
        assert_eq!(node.unconfirmed(roster, None), expected);
    }
}

#[test]
fn largest_report_fits_a_datagram() {
    let report = Report {
        stamp: Stamp {
            process: [1; 32],
            uptime: Duration::MAX,
        },
        version: u64::MAX,
        former: vec![([1; SENDER_BYTES], NodeStatus::Revoked); NODES_MAX],
    };
    assert!(Message::Report(report).encode().len() <= MESSAGE_BYTES_MAX);
}

proptest! {
    #[test]
    fn no_message_makes_a_node_panic(kind in 0_u8..5, bytes in prop::collection::vec(0_u8..3, 0..100)) {
        let mut cluster = Cluster::new();
        if let Some(message) = Message::decode(&[PREFIX, &[kind], &bytes].concat()) {
            let (node, roster) = &mut cluster.nodes[1];
            node.receive(key(0), message, roster, cluster.now);
            cluster.run(3);
        }
        prop_assert_eq!(cluster.share(1), None);
    }
}
