//! The planner in a simulated cluster, with thousands of seeds. A seed that fails is printed, and
//! `SEED=n` runs only that seed.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "tests: a panic is the failure"
)]

use super::*;
use crate::tests::{TestRng, for_seeds};
use std::sync::LazyLock;

/// The real state of one shard of a cluster.
struct World {
    rng: TestRng,
    shard: u16,
    copies: usize,
    nodes: Vec<Node>,
    /// The nodes that run and are connected.
    up: BTreeSet<u64>,
    voters: BTreeSet<u64>,
    learners: BTreeSet<u64>,
    /// The nodes that have the log.
    stored: BTreeSet<u64>,
    presumed_lost: BTreeSet<u64>,
    leader: u64,
    next_raft_id: u64,
    /// The nodes that should not lead.
    avoided_leaders: BTreeSet<u64>,
    /// The number of calls that arrive through each node.
    demand: BTreeMap<u64, u64>,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut rng = TestRng(seed);
        let shard = u16::try_from(rng.roll(8)).unwrap();
        let copies = [1, 2, 3, 5][rng.roll(4) as usize];
        let founder = Node {
            raft_id: 1,
            zone: "zone-0".into(),
            has_capacity: true,
            may_vote: true,
            has_share: true,
        };
        Self {
            rng,
            shard,
            copies,
            nodes: vec![founder],
            up: BTreeSet::from([1]),
            voters: BTreeSet::from([1]),
            learners: BTreeSet::new(),
            stored: BTreeSet::from([1]),
            presumed_lost: BTreeSet::new(),
            leader: 1,
            next_raft_id: 2,
            avoided_leaders: (1..10)
                .filter(|raft_id| (seed >> raft_id) & 3 == 3)
                .collect(),
            demand: BTreeMap::new(),
        }
    }

    fn members(&self) -> Members {
        let members: BTreeSet<u64> = self.voters.union(&self.learners).copied().collect();
        let reachable: BTreeSet<u64> = members.intersection(&self.up).copied().collect();
        Members {
            voters: vec![self.voters.clone()],
            learners: self.learners.clone(),
            caught_up: reachable.intersection(&self.stored).copied().collect(),
            reachable,
            presumed_lost: self.presumed_lost.clone(),
        }
    }

    fn plan(&self) -> Option<Step> {
        next(&ShardView {
            shard: self.shard,
            leader: self.leader,
            nodes: &self.nodes,
            copies: self.copies,
            members: &self.members(),
            fitness: &Fitness::default(),
            avoided_leaders: &self.avoided_leaders,
            demand: &self.demand,
            is_demand_known: true,
        })
    }

    fn has_quorum(&self, voters: &BTreeSet<u64>) -> bool {
        voters.intersection(&self.up).count() > voters.len() / 2
    }

    /// Elects a leader if a majority is reachable, and returns whether there is one.
    fn elect(&mut self) -> bool {
        if !self.has_quorum(&self.voters) {
            return false;
        }
        if !self.voters.contains(&self.leader) || !self.up.contains(&self.leader) {
            let mut eligible = self.voters.intersection(&self.up).copied();
            self.leader = eligible.next().unwrap();
        }
        true
    }

    /// Takes the next step of the leader, and checks that the step is safe.
    fn step(&mut self) -> Option<Step> {
        if !self.elect() {
            return None;
        }
        let step = self.plan()?;
        match &step {
            Step::AddLearner(raft_id) => {
                assert!(self.nodes.iter().any(|node| node.raft_id == *raft_id));
                assert!(!self.voters.contains(raft_id), "{step:?}");
                assert!(self.learners.insert(*raft_id), "twice: {step:?}");
            }
            Step::RemoveLearner(raft_id) => {
                assert!(self.learners.remove(raft_id), "{step:?}");
                self.stored.remove(raft_id);
            }
            Step::SetVoters(voters) => {
                assert!(!voters.is_empty());
                assert!(
                    self.has_quorum(&self.voters) && self.has_quorum(voters),
                    "{step:?}"
                );
                let new: Vec<u64> = voters.difference(&self.voters).copied().collect();
                for raft_id in &new {
                    assert!(self.learners.contains(raft_id) && self.stored.contains(raft_id));
                    let node = self.nodes.iter().find(|node| node.raft_id == *raft_id);
                    let node = node.unwrap();
                    assert!(
                        node.has_capacity && node.may_vote,
                        "{node:?} gets a vote: {step:?}"
                    );
                }
                if !new.is_empty() {
                    self.check_zones(voters);
                }
                for raft_id in self.voters.difference(voters) {
                    self.learners.insert(*raft_id);
                }
                self.learners = self.learners.difference(voters).copied().collect();
                self.voters = voters.clone();
            }
            Step::Transfer(raft_id) => {
                assert!(self.voters.contains(raft_id) && self.up.contains(raft_id));
                self.leader = *raft_id;
            }
        }
        Some(step)
    }

    /// If there are enough zones, no two voters with capacity are in the same one.
    fn check_zones(&self, voters: &BTreeSet<u64>) {
        let zone = |raft_id: &u64| {
            let node = self.nodes.iter().find(|node| node.raft_id == *raft_id)?;
            (node.has_capacity && node.may_vote).then_some(node.zone.as_str())
        };
        let zones: Vec<&str> = voters.iter().filter_map(zone).collect();
        let distinct: BTreeSet<&str> = zones.iter().copied().collect();
        let available_zones: BTreeSet<&str> = eligible_voters(&self.nodes)
            .map(|node| node.zone.as_str())
            .collect();
        if available_zones.len() >= self.copies {
            assert_eq!(distinct.len(), zones.len(), "{voters:?} in {zones:?}");
        }
    }

    /// Injects a random fault or configuration change.
    fn inject_fault(&mut self) {
        let any = self.rng.roll(self.nodes.len() as u64) as usize;
        let raft_id = self.nodes[any].raft_id;
        match self.rng.roll(12) {
            0..=2 if self.nodes.len() < 9 => {
                let zone = self.rng.roll(4);
                let has_capacity = self.rng.roll(6) > 0;
                self.nodes.push(Node {
                    raft_id: self.next_raft_id,
                    zone: format!("zone-{zone}"),
                    has_capacity,
                    may_vote: has_capacity && self.rng.roll(6) > 0,
                    has_share: true,
                });
                self.up.insert(self.next_raft_id);
                self.next_raft_id += 1;
            }
            // A node that leaves the cluster never returns.
            3 if self.nodes.len() > 2 && self.has_quorum_without(raft_id) => {
                self.nodes.remove(any);
                self.up.remove(&raft_id);
                self.stored.remove(&raft_id);
            }
            4 | 5 => {
                self.up.remove(&raft_id);
            }
            6..=8 => {
                self.up.insert(raft_id);
                self.presumed_lost.remove(&raft_id);
            }
            9 => {
                let unresponsive = self.voters.difference(&self.up).copied();
                self.presumed_lost = unresponsive.collect();
            }
            10 => match self.rng.roll(4) {
                0 => self.nodes[any].has_capacity ^= true,
                1 => self.nodes[any].may_vote ^= true,
                _ => {}
            },
            _ => {
                let learner = self.learners.iter().copied().nth(any);
                self.stored
                    .extend(learner.filter(|learner| self.up.contains(learner)));
            }
        }
    }

    fn has_quorum_without(&self, raft_id: u64) -> bool {
        let mut up = self.up.clone();
        up.remove(&raft_id);
        self.voters.intersection(&up).count() > self.voters.len() / 2
    }

    /// Makes all members reachable and lets learners catch up, then checks that the plan converges
    /// on the correct voters.
    fn settle(&mut self) {
        self.up = self.nodes.iter().map(|node| node.raft_id).collect();
        self.presumed_lost.clear();
        if !self.elect() {
            // Faults have removed a majority permanently.
            return;
        }
        let mut steps = Vec::new();
        loop {
            let step = self.step();
            let learners = self.learners.intersection(&self.up);
            let behind: Vec<u64> = learners
                .filter(|learner| !self.stored.contains(learner))
                .copied()
                .collect();
            if step.is_none() && behind.is_empty() {
                break;
            }
            self.stored.extend(behind);
            steps.extend(step);
            assert!(steps.len() < 60, "the plan does not converge: {steps:?}");
        }
        let eligible: BTreeSet<u64> = eligible_voters(&self.nodes)
            .map(|node| node.raft_id)
            .collect();
        if eligible.is_empty() {
            return;
        }
        assert_eq!(
            self.voters.len(),
            self.copies.min(eligible.len()),
            "{:?}",
            self.nodes
        );
        assert!(self.voters.is_subset(&eligible));
        self.check_zones(&self.voters);
        let rotation = usize::from(self.shard) % self.voters.len();
        let round_robin_leader = || {
            self.voters
                .iter()
                .cycle()
                .skip(rotation)
                .take(self.voters.len())
        };
        let mut here =
            round_robin_leader().filter(|raft_id| !self.avoided_leaders.contains(raft_id));
        let leader = here.next().or_else(|| round_robin_leader().next());
        assert_eq!(Some(&self.leader), leader);
        let learners: BTreeSet<u64> = match self.shard {
            0 => {
                let storing = self.nodes.iter().filter(|node| node.has_capacity);
                let storing = storing.map(|node| node.raft_id);
                let without = storing.filter(|raft_id| !self.voters.contains(raft_id));
                without.collect()
            }
            _ => BTreeSet::new(),
        };
        assert_eq!(self.learners, learners);
        // The state is stable: there is no further step.
        assert_eq!(self.step(), None);
    }
}

fn run(seed: u64) {
    let mut world = World::new(seed);
    for _ in 0..3 {
        for _ in 0..world.rng.roll(60) {
            world.inject_fault();
            if world.rng.roll(2) == 0 {
                world.step();
            }
        }
        world.settle();
    }
}

#[test]
fn steps_keep_every_majority_and_reach_the_right_voters() {
    for_seeds(0..20_000, run);
}

fn node(raft_id: u64, zone: &str) -> Node {
    Node {
        raft_id,
        zone: zone.into(),
        has_capacity: true,
        may_vote: true,
        has_share: true,
    }
}

fn set_of(raft_ids: &[u64]) -> BTreeSet<u64> {
    raft_ids.iter().copied().collect()
}

fn members(voters: &[u64], learners: &[u64], reachable: &[u64]) -> Members {
    Members {
        voters: vec![set_of(voters)],
        learners: set_of(learners),
        reachable: set_of(reachable),
        caught_up: set_of(reachable),
        presumed_lost: BTreeSet::new(),
    }
}

fn step(shard: u16, nodes: &[Node], members: &Members) -> Option<Step> {
    step_with(shard, nodes, members, &Fitness::default())
}

fn step_with(shard: u16, nodes: &[Node], members: &Members, fitness: &Fitness) -> Option<Step> {
    next(&ShardView {
        shard,
        leader: 1,
        nodes,
        copies: 3,
        members,
        fitness,
        avoided_leaders: &BTreeSet::new(),
        demand: &BTreeMap::new(),
        is_demand_known: true,
    })
}

#[test]
fn single_voter_becomes_three_in_one_change() {
    let nodes = [node(1, "a"), node(2, "b"), node(3, "c")];
    let mut now = members(&[1], &[], &[1]);
    assert_eq!(step(3, &nodes, &now), Some(Step::AddLearner(2)));
    now.learners.insert(2);
    assert_eq!(step(3, &nodes, &now), Some(Step::AddLearner(3)));
    now.learners.insert(3);
    // One of them is not ready, and two voters would be worse than one.
    now.reachable = set_of(&[1, 2, 3]);
    now.caught_up = set_of(&[1, 2]);
    assert_eq!(step(3, &nodes, &now), None);
    now.caught_up = set_of(&[1, 2, 3]);
    let all = Step::SetVoters(set_of(&[1, 2, 3]));
    assert_eq!(step(3, &nodes, &now), Some(all));
}

#[test]
fn unresponsive_voter_stays_until_it_is_presumed_lost() {
    let nodes = [node(1, "a"), node(2, "b"), node(3, "c"), node(4, "c")];
    let mut now = members(&[1, 2, 3], &[], &[1, 2]);
    assert_eq!(step(3, &nodes, &now), None);
    now.presumed_lost = set_of(&[3]);
    assert_eq!(step(3, &nodes, &now), Some(Step::AddLearner(4)));
    now.learners = set_of(&[4]);
    now.reachable.insert(4);
    now.caught_up.insert(4);
    let replaced = Step::SetVoters(set_of(&[1, 2, 4]));
    assert_eq!(step(3, &nodes, &now), Some(replaced));
}

#[test]
fn replacement_is_the_candidate_with_most_room() {
    use Room::*;
    let nodes = [1, 2, 3, 4, 5].map(|raft_id| node(raft_id, &format!("z{raft_id}")));
    let check = |rooms: [Room; 3], learners: &[u64], expected: Option<Step>| {
        let fitness = Fitness {
            rooms: (3..).zip(rooms).collect(),
            ..Fitness::default()
        };
        let mut now = members(&[1, 2, 3], learners, &[1, 2, 3]);
        now.reachable.extend(learners);
        for shard in [3, 6, 9, 12, 15] {
            assert_eq!(
                step_with(shard, &nodes, &now, &fitness),
                expected,
                "{rooms:?}"
            );
        }
    };
    check([Full, Enough, Ample], &[], Some(Step::AddLearner(5)));
    check([Full, Enough, Insufficient], &[], Some(Step::AddLearner(4)));
    check([Full, Full, Insufficient], &[], None);
    check([Full, Enough, Ample], &[4], None);
    check([Enough, Ample, Ample], &[], None);
}

#[test]
fn node_without_a_share_votes_only_if_no_other_can() {
    let mut nodes = [node(1, "a"), node(2, "b"), node(3, "c"), node(4, "d")];
    nodes[2].has_share = false;
    let now = members(&[1, 2, 3], &[], &[1, 2, 3]);
    assert_eq!(step(3, &nodes, &now), Some(Step::AddLearner(4)));
    let mut now = members(&[1, 2, 4], &[], &[1, 2]);
    assert_eq!(step(3, &nodes, &now), None);
    now.presumed_lost = set_of(&[4]);
    assert_eq!(step(3, &nodes, &now), Some(Step::AddLearner(3)));
}

#[test]
fn removed_node_loses_its_vote_at_once() {
    let nodes = [node(1, "a"), node(2, "b")];
    let now = members(&[1, 2, 3], &[], &[1, 2]);
    let rest = Step::SetVoters(set_of(&[1, 2]));
    assert_eq!(step(3, &nodes, &now), Some(rest));
    // The vote stays if the rest would have no reachable majority.
    let now = members(&[1, 2, 3], &[], &[1]);
    assert_eq!(step(3, &nodes, &now), None);
}

#[test]
fn interrupted_change_of_voters_is_finished_first() {
    let nodes = [node(1, "a"), node(2, "b"), node(3, "c")];
    let mut now = members(&[1], &[], &[1, 2, 3]);
    now.voters.push(set_of(&[1, 2, 3]));
    let last = Step::SetVoters(set_of(&[1, 2, 3]));
    assert_eq!(step(3, &nodes, &now), Some(last));
}

#[test]
fn nodes_with_capacity_get_registry_and_leaders_are_spread() {
    let nodes = [node(1, "a"), node(2, "b"), node(3, "c"), node(4, "c")];
    let now = members(&[1, 2, 3], &[], &[1, 2, 3]);
    assert_eq!(step(0, &nodes, &now), Some(Step::AddLearner(4)));
    let leaders: Vec<Option<Step>> = (6..9).map(|shard| step(shard, &nodes, &now)).collect();
    let expected = [None, Some(Step::Transfer(2)), Some(Step::Transfer(3))];
    assert_eq!(leaders, expected);
}

#[test]
fn there_are_as_many_voters_as_copies_if_nodes_suffice() {
    let mut nodes = [1, 2, 3, 4, 5].map(|raft_id| node(raft_id, &format!("z{raft_id}")));
    let check = |nodes: &[Node], copies: usize, expected: usize| {
        assert_eq!(wanted_count(nodes, copies), expected, "{copies}");
    };
    for copies in [1, 2, 3, 5] {
        check(&nodes, copies, copies);
    }
    check(&nodes[..2], 3, 2);
    check(&[], 3, 1);
    nodes[0].may_vote = false;
    nodes[1].has_capacity = false;
    check(&nodes, 5, 3);
}

#[test]
fn node_without_blocks_loses_its_vote_to_one_with_blocks() {
    let mut nodes = [node(1, "a"), node(2, "b"), node(3, "c"), node(4, "d")];
    nodes[0].may_vote = false;
    let now = members(&[1, 2, 3], &[4], &[1, 2, 3, 4]);
    assert_eq!(
        step(0, &nodes, &now),
        Some(Step::SetVoters(set_of(&[2, 3, 4])))
    );
    // But it keeps the registry.
    let then = members(&[2, 3, 4], &[1], &[1, 2, 3, 4]);
    assert_ne!(step(0, &nodes, &then), Some(Step::RemoveLearner(1)));
}

/// The leadership transfer, if any, that shard 0's leader plans. Nodes 1 to 3 are in distinct
/// zones.
fn leadership_step(leader: u64, calls: [u64; 3], is_demand_known: bool) -> Option<Step> {
    // Built once, because one test calls this function for thousands of seeds.
    static CLUSTER: LazyLock<([Node; 3], Members)> = LazyLock::new(|| {
        let nodes = [node(1, "a"), node(2, "b"), node(3, "c")];
        (nodes, members(&[1, 2, 3], &[], &[1, 2, 3]))
    });
    let demand = (1..=3).zip(calls).collect();
    next(&ShardView {
        shard: 0,
        leader,
        nodes: &CLUSTER.0,
        copies: 3,
        members: &CLUSTER.1,
        fitness: &Fitness::default(),
        avoided_leaders: &BTreeSet::new(),
        demand: &demand,
        is_demand_known,
    })
}

#[test]
fn leadership_moves_to_the_zone_with_most_calls() {
    let check = |leader: u64, calls: [u64; 3], expected: Option<u64>| {
        assert_eq!(
            leadership_step(leader, calls, true),
            expected.map(Step::Transfer),
            "{leader} {calls:?}"
        );
    };
    check(1, [0, 40, 0], Some(2));
    check(1, [10, 40, 0], Some(2));
    check(1, [0, 20, 0], None);
    check(2, [0, 20, 0], None);
    // Between a third and two thirds of the calls, the leadership does not move.
    check(2, [25, 20, 5], None);
    check(1, [25, 20, 5], None);
    check(2, [40, 10, 0], Some(1));
    // With almost no calls, the leadership is assigned round-robin.
    check(2, [1, 2, 0], Some(1));
    assert_eq!(
        leadership_step(2, [0, 0, 0], false),
        None,
        "a new leader does not know the demand yet"
    );
    assert_eq!(
        leadership_step(1, [0, 90, 0], false),
        Some(Step::Transfer(2))
    );
}

#[test]
fn varying_demand_does_not_move_leadership_repeatedly() {
    let seeds = match std::env::var("SEED") {
        Ok(seed) => seed.parse().unwrap()..=seed.parse().unwrap(),
        Err(_) => 0..=5_000,
    };
    for seed in seeds {
        let mut rng = TestRng(seed);
        let mut calls = [0; 3].map(|_: u64| rng.roll(100));
        let (mut leader, mut moves) = (1 + rng.roll(3), 0);
        // The planner is pure, and the rounds have few distinct inputs.
        let mut steps = BTreeMap::new();
        for _ in 0..100 {
            // Each call count varies by up to a tenth.
            let jitter = calls.map(|calls| calls + calls / 10 * rng.roll(2));
            let plan = || leadership_step(leader, jitter, true);
            if let Some(Step::Transfer(to)) = *steps.entry((leader, jitter)).or_insert_with(plan) {
                assert_ne!(to, leader, "SEED={seed}");
                (leader, moves) = (to, moves + 1);
            }
        }
        assert!(moves <= 2, "SEED={seed}: {moves} moves under {calls:?}");
        // Then one zone sends all calls.
        calls = [0, 0, 0];
        calls[rng.roll(3) as usize] = 100;
        for _ in 0..3 {
            if let Some(Step::Transfer(to)) = leadership_step(leader, calls, true) {
                leader = to;
            }
        }
        assert_eq!(calls[leader as usize - 1], 100, "SEED={seed}");
    }
}
