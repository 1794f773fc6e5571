//! Tests recovery decisions on replica states that are hard to reproduce in a running cluster.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a panic is how a test fails"
)]

use super::*;
use crate::tests::node_entry as node;
use protocol::cluster::{ClusterId, NodeStatus};
use protocol::recovery::Position;

/// A voter's replica. Entries are given as term and index.
fn replica(voters: &[&[u8]], committed: (u64, u64), uncommitted: &[(u64, u64)]) -> Replica {
    let position = |&(term, index): &(u64, u64)| Position {
        leader: (term, 0),
        index,
    };
    let numbers = |set: &&[u8]| set.iter().map(|one| raft_id_of(&node(*one).key)).collect();
    Replica {
        committed: Some(position(&committed)),
        uncommitted: uncommitted.iter().map(position).collect(),
        voters: voters.iter().map(numbers).collect(),
        is_voter: true,
        ..Replica::default()
    }
}

/// The choice among the replicas of n1 and n2.
fn choice(replicas: [Replica; 2]) -> String {
    match choose(&[node(1), node(2)], &replicas) {
        Choice::Replica(node, _) => node.name.clone(),
        Choice::Empty(_) => "empty".into(),
        other => format!("{other:?}"),
    }
}

const FIVE: &[&[u8]] = &[&[1, 2, 3, 4, 5]];

#[test]
fn most_advanced_replica_wins() {
    for (better, worse) in [
        (replica(FIVE, (1, 9), &[]), replica(FIVE, (1, 8), &[])),
        (replica(FIVE, (1, 1), &[]), Replica::default()),
        // An acknowledged entry that neither node knows to be committed.
        (replica(FIVE, (1, 7), &[(1, 9)]), replica(FIVE, (1, 8), &[])),
        // A longer log of a deposed leader.
        (
            replica(FIVE, (1, 5), &[(2, 6)]),
            replica(FIVE, (1, 5), &[(1, 50)]),
        ),
        // The log with the later term lacks a committed entry.
        (replica(FIVE, (2, 2), &[]), replica(FIVE, (1, 1), &[(3, 2)])),
        // The log with the later term contains the committed entry.
        (
            replica(FIVE, (1, 1), &[(2, 2), (3, 3)]),
            replica(FIVE, (2, 2), &[]),
        ),
    ] {
        assert_eq!(choice([better.clone(), worse.clone()]), "n1", "{better:?}");
        assert_eq!(choice([worse, better.clone()]), "n2", "{better:?}");
    }
    assert_eq!(choice(Default::default()), "empty");
}

#[test]
fn discarded_replica_wins_only_by_its_committed_entry() {
    let discarded = |committed: u64, last: u64| Replica {
        has_forgotten: true,
        ..replica(&[], (1, committed), &[(1, last)])
    };
    assert_eq!(choice([discarded(7, 9), replica(FIVE, (1, 7), &[])]), "n2");
    assert_eq!(
        choice([discarded(7, 9), replica(FIVE, (1, 6), &[])]),
        "empty"
    );
    let (nodes, replicas) = ([node(1), node(2)], [discarded(7, 8), discarded(6, 9)]);
    assert_eq!(choose(&nodes, &replicas), Choice::Empty(&nodes[0]));
}

#[test]
fn shard_that_can_elect_a_leader_is_left_alone() {
    let both = |voters: &[&[u8]]| [replica(voters, (1, 9), &[]), replica(voters, (1, 8), &[])];
    assert_eq!(choice(both(&[&[1, 2, 3]])), "Quorum");
    assert_eq!(choice(both(&[&[1]])), "Quorum");
    assert_eq!(choice(both(&[&[1, 2, 3, 4]])), "n1");
    assert_eq!(choice(both(&[&[1, 2, 3], &[1, 3, 4]])), "n1");
    let mut lost_state = both(&[&[1, 2, 3]]);
    lost_state[1].has_forgotten = true;
    assert_eq!(choice(lost_state), "n1");
    // n1 has a quorum by its old membership, but n2 has a longer log and refuses the vote.
    let old = replica(&[&[1, 2, 3]], (1, 5), &[]);
    assert_eq!(choice([old, replica(&[&[2, 3, 4]], (1, 9), &[])]), "n2");
}

#[test]
fn recovery_is_refused_unless_it_is_needed_and_safe() {
    let roster = Roster {
        cluster: ClusterId([1; 16]),
        version: 5,
        nodes: (1..=5).map(node).collect(),
    };
    let named = [3, 4, 5].map(|number| node(number).key);
    let refusal = |edit: &dyn Fn(&mut Survey)| {
        let survey = Survey {
            roster: roster.clone(),
            responding: Vec::new(),
            replicas: vec![replica(FIVE, (1, 9), &[])],
        };
        let mut surveys = [survey.clone(), survey];
        edit(&mut surveys[1]);
        let checked = check(&roster, &named, &[node(1), node(2)], &surveys);
        checked.err().map(|error| error.to_string())
    };
    let refuses = |edit: &dyn Fn(&mut Survey), expected: &str| {
        let found = refusal(edit).unwrap();
        assert!(found.contains(expected), "{found}");
    };
    let respond = |survey: &mut Survey| survey.responding = vec![node(4).key];
    let elect = |survey: &mut Survey| survey.replicas = vec![replica(&[&[2]], (2, 10), &[])];
    assert_eq!(refusal(&|_| {}), None);
    refuses(&respond, "n4 still responds to n2");
    refuses(&elect, "`trousseau node revoke n3`");
    refuses(&|one| one.roster.nodes.push(node(6)), "n2 has a newer list");
    let revoke_first = |one: &mut Survey| one.roster.nodes[0].standing = NodeStatus::Revoked;
    refuses(&revoke_first, "n2 has a newer list");
    let gateway =
        |one: &mut Survey| (one.replicas[0], one.roster.version) = (Replica::default(), 6);
    refuses(&gateway, "n2 stores no metadata");
    let interrupted = |survey: &mut Survey| {
        respond(survey);
        elect(survey);
        for node in &mut survey.roster.nodes[2..] {
            node.standing = NodeStatus::Revoked;
        }
    };
    assert_eq!(refusal(&interrupted), None);
}
