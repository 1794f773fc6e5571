use super::*;
use proptest::prelude::*;
use protocol::block::BlockId;

const TB: u64 = 1_000_000_000_000;

fn key(number: u8) -> NodeKey {
    NodeKey([number; 32])
}

/// Nodes `(zone, capacity)` with keys 1, 2, …
fn nodes_of(specs: &[(&str, u64)]) -> Vec<StorageNode> {
    let node = |(index, (zone, capacity_bytes)): (usize, &(&str, u64))| StorageNode {
        key: key(index as u8 + 1),
        zone: (*zone).to_owned(),
        capacity_bytes: *capacity_bytes,
    };
    specs.iter().enumerate().map(node).collect()
}

fn counts(all_nodes: &[StorageNode], assignment: &Assignment) -> Vec<usize> {
    let count = |node: &StorageNode| assignment.partitions(&node.key).count();
    all_nodes.iter().map(count).collect()
}

/// The maximum number of copies of one partition in one zone. Checks that each partition has its
/// copies on different nodes.
fn copies_per_zone_max(
    all_nodes: &[StorageNode],
    copies: usize,
    partitions: usize,
    found: &Assignment,
) -> usize {
    let zone_of = |key: &NodeKey| &all_nodes.iter().find(|node| node.key == *key).unwrap().zone;
    let most = |partition: usize| {
        let nodes = found.nodes(partition);
        let different: BTreeSet<_> = nodes.iter().collect();
        assert_eq!((nodes.len(), different.len()), (copies, copies));
        let in_zone = |node: &NodeKey| {
            let same = nodes.iter().filter(|other| zone_of(other) == zone_of(node));
            same.count()
        };
        nodes.iter().map(in_zone).max().unwrap()
    };
    (0..partitions).map(most).max().unwrap()
}

#[test]
fn three_equal_nodes_store_one_copy_each() {
    let all_nodes = nodes_of(&[("Lille", TB), ("Nantes", TB), ("Brest", TB)]);
    let found = assign(&all_nodes, 3, None).unwrap();
    assert_eq!(counts(&all_nodes, &found.assignment), [PARTITIONS; 3]);
    assert_eq!(found.usable_bytes, TB / 256 * 256);
    assert_eq!((found.copies_per_zone, found.moves.len()), (1, 0));
}

#[test]
fn nodes_of_a_zone_are_filled_by_capacity() {
    let all_nodes = nodes_of(&[("a", TB), ("a", 3 * TB), ("b", TB), ("c", 2 * TB), ("c", 0)]);
    let found = assign(&all_nodes, 3, None).unwrap();
    assert_eq!(
        counts(&all_nodes, &found.assignment),
        [64, 192, 256, 256, 0]
    );
    assert_eq!(found.usable_bytes, TB / 256 * 256);
}

#[test]
fn too_few_zones_are_reported() {
    let all_nodes = nodes_of(&[("a", TB), ("a", TB), ("b", TB)]);
    let found = assign(&all_nodes, 3, None).unwrap();
    assert_eq!(found.copies_per_zone, 2);
    assert_eq!(counts(&all_nodes, &found.assignment), [PARTITIONS; 3]);
}

#[test]
fn impossible_layouts_are_refused() {
    let check = |specs: &[(&str, u64)], copies: usize, expected: Error| {
        assert_eq!(assign(&nodes_of(specs), copies, None), Err(expected));
    };
    let too_few = |needed, found| Error::TooFewNodes { needed, found };
    check(&[("a", TB)], 4, Error::Replication(4));
    check(&[("a", TB), ("b", TB), ("c", 0)], 3, too_few(3, 2));
    check(&[], 1, too_few(1, 0));
    check(&[("a", 100)], 1, Error::TooSmall);
    let mut twice = nodes_of(&[("a", TB), ("b", TB)]);
    twice[1].key = key(1);
    assert_eq!(assign(&twice, 1, None), Err(Error::DuplicateNode(key(1))));
}

#[test]
fn only_copies_for_a_new_node_move() {
    let three = nodes_of(&[("a", TB), ("b", TB), ("c", TB)]);
    let before = assign(&three, 3, None).unwrap().assignment;
    let four = nodes_of(&[("a", TB), ("b", TB), ("c", TB), ("d", TB)]);
    let after = assign(&four, 3, Some(&before)).unwrap();
    assert_eq!(counts(&four, &after.assignment), [192; 4]);
    assert_eq!(after.moves.len(), 192);
    assert!(after.moves.iter().all(|copy| copy.to == key(4)));
    assert_eq!(after.usable_bytes / 1_000_000_000, 1_333);
}

#[test]
fn only_copies_of_a_removed_node_move() {
    let four = nodes_of(&[("a", TB), ("b", TB), ("c", TB), ("c", TB)]);
    let before = assign(&four, 3, None).unwrap().assignment;
    let removed: Vec<usize> = before.partitions(&key(4)).collect();
    let three = &four[..3];
    let after = assign(three, 3, Some(&before)).unwrap();
    let moved: Vec<usize> = after.moves.iter().map(|copy| copy.partition).collect();
    assert_eq!(moved, removed);
}

#[test]
fn an_unchanged_layout_moves_nothing() {
    let all_nodes = nodes_of(&[
        ("a", 3 * TB),
        ("a", TB),
        ("b", 2 * TB),
        ("c", 7 * TB),
        ("d", TB),
    ]);
    let before = assign(&all_nodes, 3, None).unwrap().assignment;
    let after = assign(&all_nodes, 3, Some(&before)).unwrap();
    assert_eq!((after.moves, after.assignment), (vec![], before));
}

#[test]
fn a_block_stays_in_its_partition() {
    let mut id = BlockId([9; 32]);
    id.0[0] = 255;
    assert_eq!(id.partition(), 255);
}

/// Up to eight nodes in up to four zones.
fn any_nodes() -> impl Strategy<Value = Vec<StorageNode>> {
    let capacity = prop_oneof![1 => Just(0), 6 => 1..20_u64, 3 => Just(10)];
    proptest::collection::vec((0..4_u8, capacity), 1..9).prop_map(|specs| {
        let node = |(index, (zone, tenths)): (usize, (u8, u64))| StorageNode {
            key: key(index as u8 + 1),
            zone: zone.to_string(),
            capacity_bytes: tenths * TB / 10,
        };
        specs.into_iter().enumerate().map(node).collect()
    })
}

/// Visits every valid assignment of `partitions` partitions, each as a set of nodes.
fn every_assignment(
    all_nodes: &[StorageNode],
    copies: usize,
    copies_per_zone: usize,
    partitions: usize,
    visit: &mut dyn FnMut(&[Vec<usize>]),
) {
    fn extend(
        sets: &[Vec<usize>],
        left: usize,
        chosen: &mut Vec<Vec<usize>>,
        visit: &mut dyn FnMut(&[Vec<usize>]),
    ) {
        if left == 0 {
            return visit(chosen);
        }
        for set in sets {
            chosen.push(set.clone());
            extend(sets, left - 1, chosen, visit);
            chosen.pop();
        }
    }
    let fits = |set: &Vec<usize>| {
        let zones: Vec<&str> = set
            .iter()
            .map(|index| all_nodes[*index].zone.as_str())
            .collect();
        let in_zone = |zone: &str| zones.iter().filter(|other| **other == zone).count();
        set.len() == copies
            && set.iter().all(|index| all_nodes[*index].capacity_bytes > 0)
            && zones.iter().all(|zone| in_zone(zone) <= copies_per_zone)
    };
    let sets: Vec<Vec<usize>> = (0_usize..1 << all_nodes.len())
        .map(|bits| {
            (0..all_nodes.len())
                .filter(|index| bits >> index & 1 == 1)
                .collect()
        })
        .filter(fits)
        .collect();
    extend(&sets, partitions, &mut Vec::new(), visit);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn assignments_respect_zones_and_capacities(all_nodes in any_nodes(), copies in prop_oneof![Just(1), Just(2), Just(3), Just(5)]) {
        let with_capacity: Vec<&StorageNode> = all_nodes.iter().filter(|node| node.capacity_bytes > 0).collect();
        let found = match assign(&all_nodes, copies, None) {
            Ok(found) => found,
            Err(error) => {
                prop_assert_eq!(error, Error::TooFewNodes { needed: copies, found: with_capacity.len() });
                prop_assert!(with_capacity.len() < copies);
                return Ok(());
            }
        };
        prop_assert!(copies_per_zone_max(&all_nodes, copies, PARTITIONS, &found.assignment) <= found.copies_per_zone);
        let zones: BTreeSet<&str> = with_capacity.iter().map(|node| node.zone.as_str()).collect();
        prop_assert!(zones.len() < copies || found.copies_per_zone == 1);
        // No node stores more than its capacity.
        let partition_bytes = found.usable_bytes / PARTITIONS as u64;
        for (node, count) in all_nodes.iter().zip(counts(&all_nodes, &found.assignment)) {
            prop_assert!(count as u64 * partition_bytes <= node.capacity_bytes);
        }
    }

    #[test]
    fn a_new_node_causes_few_moves(all_nodes in any_nodes(), more in 1..20_u64) {
        let copies = 2;
        let Ok(before) = assign(&all_nodes, copies, None) else { return Ok(()) };
        let mut later = all_nodes.clone();
        later.push(StorageNode { key: key(99), zone: "new".into(), capacity_bytes: more * TB / 10 });
        let after = assign(&later, copies, Some(&before.assignment)).unwrap();
        let (old, new) = (counts(&all_nodes, &before.assignment), counts(&later, &after.assignment));
        // Every partition that a node gains needs a move; any further moves are due to zone limits.
        let gained: usize = new.iter().zip(old.iter().chain([&0])).map(|(new, old)| new.saturating_sub(*old)).sum();
        prop_assert!(after.moves.len() >= gained);
        if before.copies_per_zone == after.copies_per_zone {
            prop_assert!(after.moves.len() <= gained + gained / 2, "{} moves for a gain of {gained}", after.moves.len());
        }
    }

    #[test]
    fn capacity_and_moves_are_optimal(
        zones in proptest::collection::vec(0..3_u8, 3..5),
        capacities in proptest::collection::vec(1..7_u64, 5),
        changed in 1..7_u64,
    ) {
        let (copies, partitions) = (2, 3);
        let node = |index: usize| StorageNode {
            key: key(index as u8 + 1),
            zone: zones[index].to_string(),
            capacity_bytes: capacities[index],
        };
        let mut all_nodes: Vec<StorageNode> = (0..zones.len()).map(node).collect();
        let before = assign_partitions(&all_nodes, partitions, copies, None);
        all_nodes[0].capacity_bytes = changed;
        let before = before.ok().map(|found| found.assignment);
        let Ok(found) = assign_partitions(&all_nodes, partitions, copies, before.as_ref()) else { return Ok(()) };
        let counts = counts(&all_nodes, &found.assignment);
        let (mut best_bytes, mut fewest) = (0, usize::MAX);
        every_assignment(&all_nodes, copies, found.copies_per_zone, partitions, &mut |chosen| {
            let mut count = vec![0_u64; all_nodes.len()];
            chosen.iter().flatten().for_each(|index| count[*index] += 1);
            let fits = count.iter().zip(&all_nodes).filter(|(count, _)| **count > 0);
            let bytes = fits.map(|(count, node)| node.capacity_bytes / count).min().unwrap();
            best_bytes = best_bytes.max(bytes);
            if count.iter().zip(&counts).all(|(a, b)| *a == *b as u64) {
                let is_new = |(partition, index): (usize, usize)| {
                    !before.as_ref().is_some_and(|before| before.nodes(partition).contains(&all_nodes[index].key))
                };
                let pairs = chosen.iter().enumerate().flat_map(|(partition, set)| set.iter().map(move |index| (partition, *index)));
                fewest = fewest.min(pairs.filter(|pair| is_new(*pair)).count());
            }
        });
        prop_assert_eq!(found.usable_bytes / partitions as u64, best_bytes);
        if before.is_some() {
            prop_assert_eq!(found.moves.len(), fewest);
        }
    }
}
