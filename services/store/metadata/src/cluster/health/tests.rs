//! Tests of merging several nodes' reports.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a panic is how a test fails"
)]

use super::*;
use protocol::health::Holder;

#[test]
fn leader_needs_a_majority_and_the_newest_term() {
    let report = |term: u64, current: Option<&[u64]>| ShardHealth {
        shard: 4,
        term,
        applied: term,
        voters: vec![1, 2, 3],
        current: current.map(<[u64]>::to_vec),
    };
    let check = |parts: &[(u64, ShardHealth)], leader: Option<u64>, current: &[u64]| {
        let parts: Vec<(u64, &[ShardHealth])> = parts
            .iter()
            .map(|(node, one)| (*node, std::slice::from_ref(one)))
            .collect();
        let found = shards::combine(&parts, 3);
        assert_eq!(found.len(), 1);
        assert_eq!(
            (found[0].leader, found[0].current.as_slice()),
            (leader, current)
        );
        assert_eq!(found[0].voters, [1, 2, 3]);
    };
    check(
        &[
            (1, report(5, Some(&[1, 2, 3]))),
            (2, report(5, None)),
            (3, report(5, None)),
        ],
        Some(1),
        &[1, 2, 3],
    );
    // The leader has not noticed yet that the third voter has gone.
    check(
        &[(1, report(5, Some(&[1, 2, 3]))), (2, report(5, None))],
        Some(1),
        &[1, 2],
    );
    check(
        &[
            (1, report(5, Some(&[1, 2]))),
            (2, report(6, Some(&[2, 3]))),
            (3, report(6, None)),
        ],
        Some(2),
        &[2, 3],
    );
    // Nor that a node with a higher ID has replaced it in the same term.
    check(
        &[
            (3, report(5, Some(&[2, 3]))),
            (2, report(5, None)),
            (1, report(5, Some(&[1, 2]))),
        ],
        Some(3),
        &[2, 3],
    );
    // Nor that the third voter has lost its log.
    check(
        &[
            (1, report(5, Some(&[1, 2, 3]))),
            (2, report(5, None)),
            (3, report(0, None)),
        ],
        Some(1),
        &[1, 2],
    );
    check(&[(1, report(5, Some(&[1])))], None, &[1]);
    check(&[(2, report(5, None)), (4, report(5, None))], None, &[2]);
}

#[test]
fn full_leader_is_replaced_by_current_voter_with_space() {
    let set = |numbers: &[u64]| numbers.iter().copied().collect::<BTreeSet<u64>>();
    let check = |voters: &[&[u64]], caught_up: &[u64], full: &[u64], expected: bool| {
        let members = Members {
            voters: voters.iter().map(|voters| set(voters)).collect(),
            learners: set(&[4]),
            reachable: set(&[1, 2, 3, 4]),
            caught_up: set(caught_up),
            ..Members::default()
        };
        let found = has_successor(&members, 1, &set(full));
        assert_eq!(found, expected, "{voters:?} {caught_up:?} {full:?}");
    };
    check(&[&[1]], &[1, 4], &[], false);
    check(&[&[1, 2, 3]], &[1, 2, 3], &[], true);
    check(&[&[1, 2, 3]], &[1, 2, 3], &[2], true);
    check(&[&[1, 2, 3]], &[1, 2, 3], &[2, 3], false);
    check(&[&[1, 2, 3]], &[1, 3], &[3], false);
    check(&[&[1, 2, 3]], &[1, 4], &[], false);
    check(&[&[1], &[1, 2]], &[1, 2], &[], true);
}

#[test]
fn missing_bytes_are_estimated_from_received_copies() {
    let received = |blocks, bytes| Received {
        blocks,
        bytes,
        ..Received::default()
    };
    assert_eq!(
        estimate_bytes(10, &[received(1, 100), received(3, 300)]),
        Some(1_000)
    );
    assert_eq!(estimate_bytes(10, &[received(0, 0)]), None);
    assert_eq!(estimate_bytes(10, &[]), None);
}

#[test]
fn reports_of_other_nodes_are_bounded() {
    let good = NodeHealth {
        blocks: Err("none".into()),
        shards: vec![ShardHealth {
            shard: 0,
            term: 1,
            applied: 1,
            voters: vec![1],
            current: None,
        }],
        sealing: None,
        older_disk: false,
        layout: None,
    };
    assert!(is_bounded(&good, 1));
    assert!(!is_bounded(&good, 0), "more shards than exist");
    let check = |change: &dyn Fn(&mut NodeHealth)| {
        let mut health = good.clone();
        change(&mut health);
        assert!(!is_bounded(&health, 1), "{health:?}");
    };
    check(&|health| health.blocks = Err("x".repeat(REASON_BYTES_MAX + 1)));
    check(&|health| health.shards[0].voters = vec![1; NODES_MAX + 1]);
    check(&|health| health.shards[0].current = Some(vec![1; NODES_MAX + 1]));
    let block_placement = |holders, node| BlockPlacement {
        copies: 1,
        holders,
        partitions: vec![vec![node]; PARTITIONS],
        moving_since_ms: None,
        staged: false,
    };
    check(&|health| health.layout = Some(block_placement(Vec::new(), 0)));
    let holder = Holder {
        key: NodeKey([1; 32]),
        zone: "z".into(),
        stays: true,
    };
    check(&|health| health.layout = Some(block_placement(vec![holder.clone()], 1)));
    let mut whole = good.clone();
    whole.layout = Some(block_placement(vec![holder.clone()], 0));
    assert!(is_bounded(&whole, 1));
}
