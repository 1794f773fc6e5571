//! Comparisons of nodes that differ in one partition.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a panic is how a test fails"
)]
use super::*;
use crate::tests::TestRng;
use protocol::health::Holder;

fn placement(nodes: u8, holders: &[u8]) -> BlockPlacement {
    let holder = |number: u8| Holder {
        key: NodeKey([number; 32]),
        zone: format!("z{number}"),
        stays: true,
    };
    BlockPlacement {
        copies: 3,
        holders: (0..nodes).map(holder).collect(),
        partitions: vec![holders.to_vec(); PARTITIONS],
        moving_since_ms: None,
        staged: false,
    }
}

fn set(names: &[u64]) -> BTreeSet<u64> {
    names.iter().copied().collect()
}

/// Each node's tallies: the given blocks are in partition 0, and all other partitions are empty.
/// `None`: the node does not respond.
fn tallies(nodes: &[Option<&BTreeSet<u64>>]) -> Vec<Vec<Tally>> {
    let of = |blocks: &BTreeSet<u64>| {
        let mut tallies = vec![Tally::default(); PARTITIONS];
        let mix = |name: &u64| name.wrapping_mul(0x9E37_79B9_7F4A_7C15);
        tallies[0] = Tally {
            blocks: blocks.len() as u64,
            names: blocks.iter().map(mix).fold(0, |all, name| all ^ name),
        };
        tallies
    };
    nodes
        .iter()
        .map(|node| node.map_or(Vec::new(), of))
        .collect()
}

/// Holders with these tallies, and without pending copies.
fn states_of(tallies: &[Vec<Tally>]) -> Vec<HolderState<'_>> {
    Vec::from_iter(tallies.iter().map(|tallies| HolderState {
        tallies,
        ..HolderState::default()
    }))
}

/// One comparison: the complete nodes, the undecided nodes, and the numbers of missing blocks.
fn compare(
    history: &mut History,
    at: Instant,
    placement: &BlockPlacement,
    nodes: &[Option<&BTreeSet<u64>>],
) -> (Vec<u8>, Vec<u8>, Vec<Option<u64>>) {
    compare_with(history, at, placement, nodes, |_| {})
}

/// Like [`compare`], but `change` modifies the state of the last node.
fn compare_with(
    history: &mut History,
    at: Instant,
    placement: &BlockPlacement,
    nodes: &[Option<&BTreeSet<u64>>],
    change: impl Fn(&mut HolderState<'_>),
) -> (Vec<u8>, Vec<u8>, Vec<Option<u64>>) {
    let tallies = tallies(nodes);
    let mut holder_states = states_of(&tallies);
    change(holder_states.last_mut().unwrap());
    let found = history.compare(at, placement, None, &holder_states);
    (
        found.complete[0].clone(),
        found.undecided[0].clone(),
        found.missing_blocks,
    )
}

#[test]
fn equal_majority_is_complete_and_others_are_decided_later() {
    let (whole, less, other) = (set(&[1, 2, 3]), set(&[1, 2]), set(&[1, 2, 4, 5]));
    let three = placement(3, &[0, 1, 2]);
    let two = placement(2, &[0, 1]);
    type Found<'a> = (&'a [u8], &'a [u8], &'a [Option<u64>]);
    let check = |placement: &BlockPlacement,
                 nodes: &[Option<&BTreeSet<u64>>],
                 first: Found,
                 late: Found| {
        let (mut history, now) = (History::default(), Instant::now());
        for (at, expected) in [(now, first), (now + SETTLE_TIME, late)] {
            let (complete, undecided, missing_blocks) = compare(&mut history, at, placement, nodes);
            let found: Found = (&complete, &undecided, &missing_blocks);
            assert_eq!(found, expected, "{nodes:?}");
        }
    };
    let (all, none) = ([0, 1, 2].as_slice(), [].as_slice());
    let same = (all, none, [Some(0); 3].as_slice());
    check(&three, &[Some(&whole); 3], same, same);
    // The third node has missed a block.
    let nodes = [Some(&whole), Some(&whole), Some(&less)];
    let missing_blocks = [Some(0), Some(0), Some(1)];
    check(
        &three,
        &nodes,
        (&[0, 1], &[2], &missing_blocks),
        (&[0, 1], none, &missing_blocks),
    );
    // The third node has blocks that may have been deleted while it was offline. If they stay, they
    // were not deleted.
    let nodes = [Some(&whole), Some(&whole), Some(&other)];
    let late = (&[2][..], none, &[Some(1), Some(1), Some(0)][..]);
    check(&three, &nodes, (none, all, &[Some(0); 3]), late);
    // One of two nodes has a block that the other lacks.
    let nodes = [Some(&whole), Some(&less)];
    let late = (&[0][..], none, &[Some(0), Some(1)][..]);
    check(&two, &nodes, (none, &[0, 1], &[Some(0); 2]), late);
    // The only reachable node has all blocks that any reachable node has.
    let nodes = [Some(&whole), None, None];
    let alone = [Some(0), None, None];
    check(&three, &nodes, (none, &[0], &alone), (&[0], none, &alone));
}

#[test]
fn agreement_before_a_move_proves_no_completeness() {
    let moving = |since_ms| BlockPlacement {
        moving_since_ms: Some(since_ms),
        ..placement(3, &[0, 1, 2])
    };
    let (old, new, now) = (set(&[1]), set(&[1, 2]), Instant::now());
    let at = |seconds| now + Duration::from_secs(seconds);
    let mut history = History::default();
    compare(&mut history, now, &moving(1), &[Some(&old); 3]);
    let nodes = [Some(&new), Some(&new), Some(&old)];
    // During the same move, the difference is a write in progress.
    let same_move = compare(&mut history, at(1), &moving(1), &nodes);
    assert_eq!(same_move.0, [0, 1, 2]);
    // Between two moves, the third node may not have had the partition.
    let next_move = compare(&mut history, at(2), &moving(2), &nodes);
    assert_eq!((next_move.0, next_move.1), (vec![0, 1], vec![2]));
}

#[test]
fn early_agreement_of_a_move_target_proves_no_completeness() {
    let moving = BlockPlacement {
        moving_since_ms: Some(1),
        ..placement(2, &[0, 1])
    };
    let current_replicas = vec![vec![0]; PARTITIONS];
    let (old, new, now) = (set(&[1]), set(&[1, 2]), Instant::now());
    let mut history = History::default();
    let mut complete = |after: Duration, source: &BTreeSet<u64>| {
        let tallies = tallies(&[Some(source), Some(&old)]);
        let states = states_of(&tallies);
        let found = history.compare(now + after, &moving, Some(&current_replicas), &states);
        found.complete[0].clone()
    };
    assert_eq!(complete(Duration::ZERO, &old), [0, 1]);
    assert_eq!(complete(Duration::from_secs(1), &new), [0]);
    assert_eq!(complete(PLACEMENT_DELAY, &old), [0, 1]);
    assert_eq!(complete(2 * PLACEMENT_DELAY, &new), [0, 1]);
}

#[test]
fn move_targets_that_match_each_other_are_undecided_without_their_source() {
    let moving = BlockPlacement {
        moving_since_ms: Some(1),
        ..placement(3, &[0, 1, 2])
    };
    let current_replicas = vec![vec![0]; PARTITIONS];
    let (copied, now) = (set(&[1]), Instant::now());
    let tallies = tallies(&[None, Some(&copied), Some(&copied)]);
    let states = states_of(&tallies);
    let mut history = History::default();
    for at in [now, now + SETTLE_TIME] {
        let found = history.compare(at, &moving, Some(&current_replicas), &states);
        assert!(found.complete[0].is_empty());
        assert_eq!(found.undecided[0], [1, 2]);
    }
}

#[test]
fn history_is_reset_after_downtime_or_lost_blocks() {
    let placement = placement(2, &[0, 1]);
    let (whole, less) = (set(&(0..100).collect::<Vec<u64>>()), set(&[1, 2]));
    let now = Instant::now();
    let at = |seconds| now + Duration::from_secs(seconds);
    let mut history = History::default();
    let both = compare(&mut history, now, &placement, &[Some(&whole), Some(&whole)]);
    assert_eq!(both.0, [0, 1]);
    // One node loses almost all its blocks between two comparisons.
    let emptied = compare(
        &mut history,
        at(1),
        &placement,
        &[Some(&whole), Some(&less)],
    );
    assert_eq!((emptied.0, emptied.1), (vec![0], vec![1]));

    let mut one_more = whole.clone();
    one_more.insert(1_000);
    for (offline_s, expected) in [(OFFLINE_TIMEOUT.as_secs(), vec![0]), (1, vec![0, 1])] {
        let mut history = History::default();
        compare(&mut history, now, &placement, &[Some(&whole), Some(&whole)]);
        compare(&mut history, at(1), &placement, &[Some(&whole), None]);
        let back = compare(
            &mut history,
            at(1 + offline_s),
            &placement,
            &[Some(&one_more), Some(&whole)],
        );
        assert_eq!(back.0, expected, "offline for {offline_s} s");
    }
}

#[test]
fn pending_copies_are_counted_immediately_and_indefinitely() {
    let (placement, now) = (placement(3, &[0, 1, 2]), Instant::now());
    let (old, new) = (set(&[1]), set(&[1, 2, 3]));
    let mut history = History::default();
    compare(&mut history, now, &placement, &[Some(&old); 3]);
    let nodes = [Some(&new), Some(&new), Some(&old)];
    let missing_blocks = vec![Some(0), Some(0), Some(2)];
    for at in [now + Duration::from_secs(1), now + 2 * SETTLE_TIME] {
        let found = compare_with(&mut history, at, &placement, &nodes, |last| {
            last.pending = vec![2]
        });
        assert_eq!(found, (vec![0, 1, 2], vec![], missing_blocks.clone()));
    }
    // The node is missing more blocks than its pending copies account for.
    let at = now + 4 * SETTLE_TIME;
    let found = compare_with(&mut history, at, &placement, &nodes, |last| {
        last.pending = vec![1]
    });
    assert_eq!(found, (vec![0, 1], vec![], missing_blocks));
}

#[test]
fn earlier_agreement_needs_all_reports_and_no_loss() {
    let (placement, now) = (placement(3, &[0, 1, 2]), Instant::now());
    let (old, new) = (set(&[1]), set(&[1, 2, 3]));
    let members = |count: u8| (0..count).map(|node| (NodeKey([node; 32]), 0)).collect();
    // The fourth member is a gateway.
    let check = |responding: u8, unreported: bool, generation: u64, undecided: &[u8]| {
        let mut history = History::default();
        history.record_members(now, members(4), false);
        compare(&mut history, now, &placement, &[Some(&old); 3]);
        let later = now + Duration::from_secs(1);
        history.record_members(later, members(responding), unreported);
        let nodes = [Some(&new), Some(&new), Some(&old)];
        let found = compare_with(&mut history, later, &placement, &nodes, |last| {
            last.generation = generation;
        });
        assert_eq!(found.1, undecided, "{responding} {unreported} {generation}");
    };
    check(4, false, 0, &[]);
    check(3, false, 0, &[2]);
    check(4, true, 0, &[2]);
    check(4, false, 1, &[2]);
}

/// Three nodes have agreed on 20 blocks. Compares them again, after the third has changed to
/// `generation`. Returns the complete and the undecided nodes.
fn compare_after_restart(
    nodes: [&[u64]; 3],
    generation: u64,
    pending_for_second: u64,
) -> (Vec<u8>, Vec<u8>) {
    let (placement, now) = (placement(3, &[0, 1, 2]), Instant::now());
    let mut history = History::default();
    let mut round = |at: Instant, nodes: [&[u64]; 3], generation: u64, pending: u64| {
        let sets = nodes.map(set);
        let tallies = tallies(&sets.each_ref().map(Some));
        let mut states = Vec::from_iter(tallies.iter().map(|tallies| HolderState {
            tallies,
            pending: Vec::new(),
            generation: 1,
        }));
        (states[1].pending, states[2].generation) = (vec![pending], generation);
        let members = placement.holders.iter().zip(&states);
        let members = members.map(|(holder, state)| (holder.key, state.generation));
        history.record_members(at, members.collect(), false);
        let found = history.compare(at, &placement, None, &states);
        (found.complete[0].clone(), found.undecided[0].clone())
    };
    let before = Vec::from_iter(1..=20);
    round(now, [before.as_slice(); 3], 1, 0);
    let later = now + Duration::from_secs(1);
    round(later, nodes, generation, pending_for_second)
}

/// Block 3 was acknowledged by the first and the third node, which has then lost it.
#[test]
fn last_copy_after_a_loss_of_blocks_is_not_taken_for_garbage() {
    let all = vec![0, 1, 2];
    let (unknown, complete) = ((vec![], all.clone()), (all, vec![]));
    // The third node has also lost the pending copy, and is as good as the second or worse.
    let same: [&[u64]; 3] = [&[1, 2, 3], &[1, 2], &[1, 2]];
    let emptied: [&[u64]; 3] = [&[1, 2, 3], &[1, 2], &[]];
    let later_write: [&[u64]; 3] = [&[1, 2, 3], &[1, 2, 4], &[1, 2, 4]];
    for nodes in [same, emptied, later_write] {
        assert_eq!(compare_after_restart(nodes, 2, 0), unknown, "{nodes:?}");
    }
    // The first node reports the pending copy, but has not noticed the loss.
    assert_eq!(compare_after_restart(same, 2, 1), (vec![0], vec![2, 1]));
    // Without a restart, the block is garbage or is being written.
    assert_eq!(compare_after_restart(same, 1, 0), complete);
    // A restart without a loss causes no doubt.
    let kept: [&[u64]; 3] = [&[1, 2, 3], &[1, 2], &[1, 2, 3]];
    assert_eq!(compare_after_restart(kept, 2, 1), complete);
    // Nor does a sweep that has emptied two nodes before the third.
    assert_eq!(compare_after_restart([&[1, 2], &[], &[]], 1, 0), complete);
}

/// The second node was offline during a write, and the third has lost it in a disk rollback.
#[test]
fn last_copy_counts_when_its_node_returns() {
    let placement = placement(3, &[0, 1, 2]);
    let (whole, less) = (set(&[1, 2, 3]), set(&[1, 2]));
    let (mut history, now) = (History::default(), Instant::now());
    let at = |seconds| now + Duration::from_secs(seconds);
    let restarted = |state: &mut HolderState<'_>| state.generation = 1;
    compare(&mut history, now, &placement, &[Some(&whole); 3]);
    // The copy for the second node was pending on the third, which has lost it.
    let nodes = [None, Some(&less), Some(&less)];
    let found = compare_with(&mut history, at(1), &placement, &nodes, restarted);
    assert_eq!(found.0, [1, 2]);
    let nodes = [Some(&whole), Some(&less), Some(&less)];
    let found = compare_with(&mut history, at(2), &placement, &nodes, restarted);
    assert_eq!((found.0, found.1), (vec![], vec![0, 1, 2]));
}

#[test]
fn write_lost_by_a_restored_disk_is_reported_missing() {
    let placement = placement(3, &[0, 1, 2]);
    let (before, after) = (set(&[1, 2]), set(&[1, 2, 3]));
    let (mut history, now) = (History::default(), Instant::now());
    let at = |seconds| now + Duration::from_secs(seconds);
    let same = compare(&mut history, now, &placement, &[Some(&before); 3]);
    assert_eq!(same.0, [0, 1, 2]);
    history.forget();
    let nodes = [Some(&after), Some(&before), Some(&before)];
    let found = compare(&mut history, at(30), &placement, &nodes);
    assert_eq!((found.0, found.1), (vec![], vec![0, 1, 2]));
    let copied = compare(&mut history, at(40), &placement, &[Some(&after); 3]);
    assert_eq!(copied.0, [0, 1, 2]);
}

/// Clients write and delete all the time. Each copy and each removal reaches each node at a
/// different time.
#[test]
fn busy_cluster_is_complete_and_a_lost_block_is_detected() {
    for seed in 0..20 {
        let (mut placement, mut rng) = (placement(3, &[0, 1, 2]), TestRng(seed));
        // All partitions but the first are empty, so one of them is enough.
        placement.partitions.truncate(2);
        let mut history = History::default();
        let mut nodes = [set(&[1]), set(&[1]), set(&[1])];
        // (time in seconds, node, block, whether the block is added rather than removed)
        let mut pending: Vec<(u64, usize, u64, bool)> = Vec::new();
        let began = Instant::now();
        for second in 0..1_000 {
            for _ in 0..rng.roll(3) {
                let name = 10 + second * 10 + rng.roll(10);
                for node in 0..3 {
                    let copied = second + rng.roll(4);
                    pending.push((copied, node, name, true));
                    // The nodes sweep within a few seconds of each other.
                    let swept = (second / 30 + 3) * 30 + rng.roll(12);
                    pending.push((swept, node, name, false));
                }
            }
            pending.retain(|(at, node, name, is_added)| {
                match (*at > second, is_added) {
                    (true, _) => {}
                    (false, true) => drop(nodes[*node].insert(*name)),
                    (false, false) => drop(nodes[*node].remove(name)),
                }
                *at > second
            });
            if second % 30 != 25 && rng.roll(5) > 0 {
                continue;
            }
            let at = began + Duration::from_secs(second);
            let [a, b, c] = &nodes;
            let (complete, undecided, missing_blocks) =
                compare(&mut history, at, &placement, &[Some(a), Some(b), Some(c)]);
            if second >= 120 {
                let found = (complete, undecided, missing_blocks);
                let expected = (vec![0, 1, 2], vec![], vec![Some(0); 3]);
                assert_eq!(found, expected, "seed {seed}, second {second}");
            }
        }
        // Then the clients stop, and one node has lost a block.
        nodes.iter_mut().for_each(|node| *node = set(&[1, 2, 3, 4]));
        let at = began + Duration::from_secs(2_000);
        let lost = set(&[1, 2, 3]);
        let found = compare(
            &mut history,
            at,
            &placement,
            &[Some(&nodes[0]), Some(&lost), Some(&nodes[2])],
        );
        assert_eq!(
            (found.0, found.2),
            (vec![0, 2], vec![Some(0), Some(1), Some(0)])
        );
    }
}
