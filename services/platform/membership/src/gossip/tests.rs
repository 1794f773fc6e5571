//! Simulated clusters: messages are lost, members stop, restart, move or are removed, and some send
//! forged updates. Every seed is printed.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::print_stdout,
    reason = "a panic is how a test fails"
)]

use super::*;
use crate::local_node::with_addresses;
use crate::tests::{entry, roster};
use foca::Member as Update;
use proptest::prelude::*;
use protocol::cluster::NodeStatus;
use rand::RngExt;
use std::hash::{DefaultHasher, Hash, Hasher};

/// Nodes whose messages arrive at the next tick, unless they are lost.
struct Simulation {
    nodes: Vec<(Gossip, bool)>,
    roster: Roster,
    starts: u64,
    now: Instant,
    /// The percentage of lost messages.
    loss_percent: u32,
    /// The pairs of nodes between which all messages are lost.
    cut: Vec<[NodeKey; 2]>,
    random: StdRng,
    /// All messages that were ever sent.
    sent: DefaultHasher,
}

/// The address of the node with this number, counted from 0, before or after it has moved.
fn address(number: usize, moved: bool) -> SocketAddr {
    let port = if moved { 2_000 } else { 1_001 };
    SocketAddr::from(([127, 0, 0, 1], port + number as u16))
}

fn key(number: usize) -> NodeKey {
    entry(number as u8 + 1).key
}

fn node_id(number: usize, starts: u64) -> NodeId {
    NodeId::new(key(number), starts, "0.1.0", "metadata block-store")
}

impl Simulation {
    fn of(count: usize, seed: u64) -> Self {
        println!("seed {seed}");
        let mut simulation = Self {
            nodes: Vec::new(),
            roster: roster((0..count).map(|number| entry(number as u8 + 1))),
            starts: 0,
            now: Instant::now(),
            loss_percent: 0,
            cut: Vec::new(),
            random: StdRng::seed_from_u64(seed),
            sent: DefaultHasher::new(),
        };
        for number in 0..count {
            let node = simulation.start(number, false);
            simulation.nodes.push((node, true));
        }
        simulation
    }

    /// A process that has just started with its saved roster.
    fn start(&mut self, number: usize, moved: bool) -> Gossip {
        self.starts += 1;
        let id = node_id(number, self.starts);
        let mut gossip = Gossip::new(id, self.random.random(), self.now);
        gossip.update_roster(&self.roster);
        gossip.set_addresses(Some(address(number, moved)), None);
        gossip
    }

    fn run_for(&mut self, seconds: u64) {
        let end = self.now + Duration::from_secs(seconds);
        while self.now < end {
            self.now += Duration::from_millis(100);
            let mut outbox = Vec::new();
            for (gossip, alive) in &mut self.nodes {
                if *alive {
                    gossip.tick(self.now);
                    let from = gossip.own().key;
                    let sent = std::iter::from_fn(|| gossip.take_message());
                    outbox.extend(sent.map(|(to, at, message)| (from, to, at, message)));
                }
            }
            for (from, to, at, message) in outbox {
                (to, &message).hash(&mut self.sent);
                let number = usize::from(to.0[0]) - 1;
                let (gossip, alive) = &mut self.nodes[number];
                let lost = self.random.random_range(0..100) < self.loss_percent
                    || self.cut.contains(&[from, to])
                    || self.cut.contains(&[to, from]);
                // The message arrives only at the node's current address.
                if *alive && !lost && at == gossip.own().gossip {
                    gossip.receive(from, &message);
                }
            }
        }
    }

    fn state(&self, of: usize, seen_by: usize) -> Option<State> {
        let accepted = self.nodes[seen_by].0.state_of(&key(of));
        accepted.map(|(_, state, _)| state)
    }

    fn all_see_all_alive(&self) -> bool {
        let all = 0..self.nodes.len();
        all.clone().all(|seen_by| {
            all.clone()
                .filter(|of| *of != seen_by)
                .all(|of| self.state(of, seen_by) == Some(State::Alive))
        })
    }
}

#[test]
fn members_that_start_together_find_each_other() {
    let mut cluster = Simulation::of(5, 6);
    cluster.run_for(3);
    assert!(cluster.all_see_all_alive());
    let (id, ..) = cluster.nodes[0].0.state_of(&key(4)).unwrap();
    assert_eq!(id.services, "metadata block-store");
}

#[test]
fn unresponsive_member_is_declared_dead_and_can_return() {
    let mut cluster = Simulation::of(3, 7);
    cluster.run_for(60);
    assert!(cluster.all_see_all_alive());

    cluster.nodes[2].1 = false;
    cluster.run_for(30);
    assert_eq!(cluster.state(2, 0), Some(State::Down));
    assert_eq!(cluster.state(2, 1), Some(State::Down));
    assert_eq!(cluster.state(1, 0), Some(State::Alive));

    cluster.nodes[2].1 = true;
    cluster.run_for(120);
    assert!(cluster.all_see_all_alive());
}

#[test]
fn nobody_stays_suspect_after_a_short_outage() {
    for count in [2, 5] {
        for outage_seconds in [4, 7, 10, 13, 16] {
            let mut cluster = Simulation::of(count, outage_seconds);
            cluster.run_for(6);
            cluster.cut = Vec::from_iter((1..count).map(|other| [key(0), key(other)]));
            cluster.run_for(outage_seconds);
            cluster.cut.clear();
            // As when the bus reports a new path.
            cluster.nodes[0].0.restart_announcements();
            cluster.run_for(3);
            for second in 0..20 {
                cluster.run_for(1);
                let case = format!("{count} nodes, {outage_seconds} s, {second} s later");
                assert!(cluster.all_see_all_alive(), "{case}");
            }
        }
    }
}

#[test]
fn restarted_member_is_recognized() {
    // Restarts the node several times, both immediately and after it is declared dead, so that some
    // of its earlier generations are renewals.
    let mut cluster = Simulation::of(3, 8);
    cluster.run_for(60);
    for offline_seconds in [0, 120, 0, 0, 120, 120, 1] {
        cluster.nodes[2].1 = false;
        cluster.run_for(offline_seconds);
        cluster.nodes[2] = (cluster.start(2, false), true);
        cluster.run_for(60);
        assert!(cluster.all_see_all_alive(), "after {offline_seconds} s");
    }
}

#[test]
fn moved_member_is_found_at_its_new_address() {
    let mut cluster = Simulation::of(3, 9);
    cluster.run_for(60);
    cluster.nodes[2].1 = false;
    cluster.nodes[2] = (cluster.start(2, true), true);
    cluster.run_for(60);
    assert!(cluster.all_see_all_alive());
    for seen_by in [0, 1] {
        let now = with_addresses(&cluster.roster, &cluster.nodes[seen_by].0);
        assert_eq!(now.nodes[2].gossip, address(2, true).to_string());
        assert_eq!(now.nodes[1 - seen_by], cluster.roster.nodes[1 - seen_by]);
    }
}

#[test]
fn removed_member_is_forgotten_and_ignored() {
    for standing in [NodeStatus::Left, NodeStatus::Revoked] {
        let mut cluster = Simulation::of(4, 10);
        cluster.run_for(30);
        let mut now = cluster.roster.clone();
        now.nodes[3].standing = standing;
        now.version += 1;
        // The removed node does not know of its removal and continues. In this test, only the codec
        // keeps it out.
        for (gossip, _) in &mut cluster.nodes[..3] {
            gossip.update_roster(&now);
        }
        cluster.run_for(60);
        for seen_by in 0..3 {
            assert_ne!(cluster.state(3, seen_by), Some(State::Alive));
            for of in (0..3).filter(|of| *of != seen_by) {
                assert_eq!(cluster.state(of, seen_by), Some(State::Alive));
            }
        }
    }
}

#[test]
fn member_unknown_to_some_is_neither_suspected_nor_lost() {
    let mut cluster = Simulation::of(4, 12);
    let mut before = cluster.roster.clone();
    before.nodes.pop();
    // The first two nodes know the fourth already, the third does not.
    cluster.nodes[2].0.update_roster(&before);
    cluster.run_for(60);
    assert_eq!(cluster.state(3, 0), Some(State::Alive));
    assert_eq!(cluster.state(3, 1), Some(State::Alive));
    assert_eq!(cluster.state(3, 2), None, "it learns of no other node");
    let all = cluster.roster.clone();
    cluster.nodes[2].0.update_roster(&all);
    cluster.run_for(30);
    assert!(cluster.all_see_all_alive());
}

#[test]
fn one_node_reconnects_a_cluster_that_has_moved() {
    let mut cluster = Simulation::of(5, 8);
    for number in 0..5 {
        cluster.nodes[number].0 = cluster.start(number, true);
    }
    cluster.run_for(100);
    assert_eq!(cluster.state(1, 0), None);
    for number in 1..5 {
        let first = &mut cluster.nodes[0].0;
        first.contact(key(number), address(number, true));
    }
    cluster.run_for(10);
    assert!(cluster.all_see_all_alive());
    let known = with_addresses(&cluster.roster, &cluster.nodes[4].0);
    assert_eq!(known.nodes[1].gossip, address(1, true).to_string());
}

#[test]
fn non_member_sends_nothing() {
    let now = Instant::now();
    let mut alone = Gossip::new(node_id(5, 1), 1, now);
    alone.set_addresses(Some(address(5, false)), None);
    alone.update_roster(&roster([entry(1), entry(2)]));
    for seconds in 0..100 {
        alone.tick(now + Duration::from_secs(seconds));
        assert_eq!(alone.take_message(), None);
    }
    assert_eq!(alone.deadline(), None, "no timer is set");
}

#[test]
fn forgotten_suspicion_is_resolved() {
    // In this test, the suspected member cannot be notified, and the member that would
    // have declared it dead has started a new generation.
    let mut cluster = Simulation::of(5, 12);
    cluster.run_for(30);
    cluster.cut = vec![[key(0), key(4)]];
    let suspicion = Update::new(cluster.nodes[4].0.own().clone(), 0, State::Suspect);
    let Gossip { foca, runtime, .. } = &mut cluster.nodes[0].0;
    foca.apply_many([suspicion].into_iter(), false, runtime)
        .unwrap();
    cluster.run_for(15);
    assert_eq!(cluster.state(4, 0), Some(State::Suspect));
    cluster.run_for(180);
    assert!(cluster.all_see_all_alive());
}

#[test]
fn same_seed_gives_the_same_behaviour() {
    let run = |seed| {
        let mut cluster = Simulation::of(4, seed);
        cluster.loss_percent = 30;
        cluster.run_for(60);
        cluster.sent.finish()
    };
    assert_eq!(run(5), run(5));
    assert_ne!(run(5), run(6));
}

#[test]
fn updates_about_unknown_nodes_are_ignored() {
    let now = Instant::now();
    let mut victim = Simulation::of(3, 1).nodes.remove(0).0;
    let mut attacker = Gossip::new(node_id(1, 1), 1, now);
    attacker.update_roster(&roster((1..=200).map(|number| {
        let mut invented = entry(number);
        invented.gossip = "127.0.0.1:9".into();
        invented
    })));
    attacker.set_addresses(Some(address(1, false)), None);
    // The invented nodes are marked dead, so that the attacker contacts only the victim.
    let invented = (3..200).map(|number| Update::down(node_id(number, 1)));
    let all = invented.chain([Update::alive(victim.own().clone())]);
    attacker
        .foca
        .apply_many(all, true, &mut attacker.runtime)
        .unwrap();
    for _ in 0..100 {
        attacker.foca.gossip(&mut attacker.runtime).unwrap();
    }
    let mut accepted = 0;
    while let Some((to, _, message)) = attacker.take_message() {
        if to != key(0) {
            continue;
        }
        accepted += usize::from(victim.receive(key(1), &message));
        assert!(
            !victim.receive(key(2), &message),
            "the sender does not match the header"
        );
        victim.tick(now);
        while let Some((to, ..)) = victim.take_message() {
            assert!(usize::from(to.0[0]) <= 3, "it contacts only members");
        }
    }
    assert!(accepted > 10, "{accepted} messages were accepted");
    assert_eq!(victim.foca.iter_membership_state().len(), 1, "the attacker");
}

/// Valid messages, captured from a simulated cluster.
fn real_messages() -> Vec<Vec<u8>> {
    let mut cluster = Simulation::of(4, 3);
    let mut all = Vec::new();
    for _ in 0..200 {
        cluster.run_for(1);
        for (gossip, _) in &mut cluster.nodes {
            let _ = gossip.foca.gossip(&mut gossip.runtime);
            let peer = NodeId::for_announcement(key(0), address(0, false));
            let _ = gossip.foca.announce(peer, &mut gossip.runtime);
            let sent = std::iter::from_fn(|| gossip.take_message());
            all.extend(sent.map(|(_, _, message)| message));
        }
    }
    all.retain(|message| message.len() > 20);
    all
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn message_loss_never_splits_a_cluster_permanently(seed: u64, loss_percent in 0_u32..40) {
        let mut cluster = Simulation::of(5, seed);
        cluster.loss_percent = loss_percent;
        cluster.run_for(300);
        cluster.loss_percent = 0;
        cluster.run_for(300);
        prop_assert!(cluster.all_see_all_alive());
    }

    #[test]
    fn bytes_from_a_member_neither_panic_nor_add_nodes(
        messages in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..100), 0..200),
        mutations in proptest::collection::vec((any::<prop::sample::Index>(), any::<prop::sample::Index>(), any::<u8>(), any::<bool>()), 0..400),
    ) {
        let mut now = Instant::now();
        let mut gossip = Gossip::new(node_id(0, 1), 11, now);
        gossip.set_addresses(Some(address(0, false)), None);
        gossip.update_roster(&roster((1..=4).map(entry)));
        for message in &messages {
            gossip.receive(key(1), message);
        }
        prop_assert!(!gossip.receive(key(1), &[0; MESSAGE_BYTES_MAX + 1]));
        let real = real_messages();
        for (which, at, byte, cut) in mutations {
            let mut message = real[which.index(real.len())].clone();
            let at = at.index(message.len());
            message[at] = byte;
            if cut {
                message.truncate(at);
            }
            gossip.receive(key(1), &message);
            now += Duration::from_millis(300);
            gossip.tick(now);
            while gossip.take_message().is_some() {}
        }
        let mut known = gossip.foca.iter_membership_state();
        prop_assert!(known.all(|member| (1..=4).any(|number| member.id().key == entry(number).key)));
    }
}
