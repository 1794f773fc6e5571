//! Layout tests: staging changes, applying them at a given version, and finishing a move once all
//! nodes have settled.

use super::*;
use protocol::cluster::{ClusterId, NodeKey, NodeStatus};
use protocol::metadata::{LayoutEdit, Role};
use protocol::placement::PARTITIONS;

fn role(number: u8) -> Role {
    Role {
        key: NodeKey([number; 32]),
        zone: format!("z{number}"),
        capacity_bytes: 1 << 40,
    }
}

fn edit(store: &mut MemoryStore, edit: LayoutEdit) -> Outcome {
    run(store, AnyChange::Layout(LayoutChange::Stage(edit)))
}

fn apply_to(store: &mut MemoryStore, version: u64, to: Arrangement) -> Outcome {
    run(
        store,
        AnyChange::Layout(LayoutChange::Apply { version, to }),
    )
}

fn settle(store: &mut MemoryStore, number: u8, placed: u64) {
    let key = NodeKey([number; 32]);
    let change = LayoutChange::Settled { key, placed };
    run(store, AnyChange::Layout(change)).unwrap();
}

fn current_layout(store: &MemoryStore) -> Layout {
    layout(store).unwrap().unwrap()
}

fn with_layout() -> MemoryStore {
    let mut store = MemoryStore::default();
    for number in [1, 2] {
        let role = role(number);
        run(&mut store, AnyChange::Layout(LayoutChange::Begin { role })).unwrap();
    }
    store
}

/// An arrangement with every partition on all of these nodes.
fn arrangement_on(numbers: &[u8]) -> Arrangement {
    Arrangement {
        copies: numbers.len() as u8,
        roles: numbers.iter().map(|number| role(*number)).collect(),
        partitions: vec![(0..numbers.len() as u8).collect(); PARTITIONS],
    }
}

#[test]
fn layout_is_created_once_with_all_blocks_on_one_node() {
    let layout = current_layout(&with_layout());
    assert_eq!((layout.version, layout.placed), (1, 1));
    assert_eq!(layout.present, arrangement_on(&[1]));
    let mut store = MemoryStore::default();
    let early = edit(&mut store, LayoutEdit::Revert);
    assert_eq!(early, Err(MetadataError::LayoutChanged));
}

#[test]
fn staged_changes_have_no_effect_and_are_unique_per_node() {
    let mut store = with_layout();
    edit(&mut store, LayoutEdit::Assign(role(2))).unwrap();
    edit(&mut store, LayoutEdit::Assign(role(2))).unwrap();
    edit(&mut store, LayoutEdit::Copies(2)).unwrap();
    let layout = current_layout(&store);
    assert_eq!(
        (layout.version, layout.placed),
        (3, 1),
        "repeating an edit must change nothing"
    );
    assert_eq!(layout.with_staged(), (vec![role(1), role(2)], 2));
    edit(&mut store, LayoutEdit::Remove(role(2).key)).unwrap();
    assert_eq!(current_layout(&store).with_staged(), (vec![role(1)], 2));
    edit(&mut store, LayoutEdit::Revert).unwrap();
    assert!(!current_layout(&store).has_staged());
    for invalid in [
        LayoutEdit::Copies(4),
        LayoutEdit::Assign(Role {
            zone: String::new(),
            ..role(3)
        }),
        LayoutEdit::Assign(Role {
            zone: "z".repeat(65),
            ..role(3)
        }),
    ] {
        let refused = edit(&mut store, invalid);
        std::assert_matches!(refused, Err(MetadataError::Refused(_)));
    }
}

#[test]
fn second_of_two_concurrent_applies_is_refused() {
    let mut store = with_layout();
    edit(&mut store, LayoutEdit::Assign(role(2))).unwrap();
    let version = current_layout(&store).version;
    apply_to(&mut store, version, arrangement_on(&[1, 2])).unwrap();
    let second = apply_to(&mut store, version, arrangement_on(&[2]));
    assert_eq!(second, Err(MetadataError::LayoutChanged));
    let layout = current_layout(&store);
    assert_eq!(layout.present, arrangement_on(&[1]));
    assert_eq!(layout.moving.unwrap().to, arrangement_on(&[1, 2]));
}

#[test]
fn invalid_arrangement_is_refused() {
    let mut store = with_layout();
    let version = current_layout(&store).version;
    let check = |store: &mut MemoryStore, change: &dyn Fn(&mut Arrangement)| {
        let mut to = arrangement_on(&[1, 2]);
        change(&mut to);
        let refused = apply_to(store, version, to);
        assert_eq!(refused, Err(MetadataError::LayoutChanged));
    };
    check(&mut store, &|to| to.partitions.truncate(255));
    check(&mut store, &|to| to.partitions[7] = vec![0]);
    check(&mut store, &|to| to.partitions[7] = vec![1, 1]);
    check(&mut store, &|to| to.partitions[7] = vec![0, 2]);
    check(&mut store, &|to| to.roles[1] = role(1));
    check(&mut store, &|to| to.copies = 0);
}

#[test]
fn move_ends_when_every_holder_has_settled() {
    let mut store = with_layout();
    let version = current_layout(&store).version;
    apply_to(&mut store, version, arrangement_on(&[2, 3])).unwrap();
    let placed = current_layout(&store).placed;
    for (number, placed) in [
        (1, placed),
        (2, placed),
        (2, placed),
        (3, placed - 1),
        (9, placed),
    ] {
        settle(&mut store, number, placed);
    }
    assert!(current_layout(&store).moving.is_some());
    assert!(
        current_layout(&store).awaits(&role(3).key) && !current_layout(&store).awaits(&role(1).key)
    );
    assert!(
        !current_layout(&store).awaits(&role(8).key),
        "a node without a role has no blocks to send"
    );
    settle(&mut store, 3, placed);
    let layout = current_layout(&store);
    assert_eq!(
        (layout.present, layout.moving),
        (arrangement_on(&[2, 3]), None)
    );
    assert_eq!(layout.placed, placed + 1);
}

#[test]
fn new_move_ignores_late_reports_on_the_previous_one() {
    let mut store = with_layout();
    let version = current_layout(&store).version;
    apply_to(&mut store, version, arrangement_on(&[1, 2])).unwrap();
    let first = current_layout(&store).placed;
    settle(&mut store, 1, first);
    let version = current_layout(&store).version;
    apply_to(&mut store, version, arrangement_on(&[1, 3])).unwrap();
    for number in [1, 2, 3] {
        settle(&mut store, number, first);
    }
    let layout = current_layout(&store);
    assert_eq!(layout.present, arrangement_on(&[1]));
    assert_eq!(layout.moving.unwrap().settled, []);
}

#[test]
fn initial_copies_apply_only_to_a_new_layout() {
    let set_initial_copies = |store: &mut MemoryStore, copies| {
        run(
            store,
            AnyChange::Layout(LayoutChange::SetInitialCopies { copies }),
        )
    };
    let mut store = MemoryStore::default();
    assert!(set_initial_copies(&mut store, 4).is_err());
    set_initial_copies(&mut store, 3).unwrap();
    set_initial_copies(&mut store, 2).unwrap();
    let role = role(1);
    run(&mut store, AnyChange::Layout(LayoutChange::Begin { role })).unwrap();
    assert_eq!(current_layout(&store).staged_copies, Some(2));
    assert_eq!(
        current_layout(&store).present.copies,
        1,
        "one node stores one copy"
    );
    set_initial_copies(&mut store, 5).unwrap();
    assert_eq!(
        (
            current_layout(&store).staged_copies,
            current_layout(&store).version
        ),
        (Some(2), 1)
    );
    let mut one = MemoryStore::default();
    set_initial_copies(&mut one, 1).unwrap();
    let role = super::layout::role(1);
    run(&mut one, AnyChange::Layout(LayoutChange::Begin { role })).unwrap();
    assert!(!current_layout(&one).has_staged());
}

#[test]
fn move_does_not_wait_for_a_revoked_node() {
    let cluster = ClusterId([1; 16]);
    let moving_cluster = || {
        let mut store = with_layout();
        let found = ClusterChange::Found {
            cluster,
            version: 1,
            node: node(1),
        };
        run(&mut store, AnyChange::Cluster(found)).unwrap();
        for number in [2, 3] {
            let (secret_hash, expires_ms) = ([number; 32], u64::MAX);
            let invite = ClusterChange::Invite {
                secret_hash,
                expires_ms,
            };
            run(&mut store, AnyChange::Cluster(invite)).unwrap();

            let admit = ClusterChange::Admit {
                cluster,
                secret_hash,
                node: node(number),
            };
            run(&mut store, AnyChange::Cluster(admit)).unwrap();
        }
        let version = current_layout(&store).version;
        apply_to(&mut store, version, arrangement_on(&[1, 2, 3])).unwrap();
        store
    };
    let revoke = |store: &mut MemoryStore| {
        let (key, standing) = (NodeKey([3; 32]), NodeStatus::Revoked);
        let change = ClusterChange::SetStanding { key, standing };
        run(store, AnyChange::Cluster(change)).unwrap();
    };
    // In the first case, the node is revoked before all others have settled. In the second, after.
    let mut store = moving_cluster();
    let placed = current_layout(&store).placed;
    settle(&mut store, 1, placed);
    revoke(&mut store);
    assert!(current_layout(&store).moving.is_some());
    settle(&mut store, 2, placed);
    assert_eq!(
        (
            current_layout(&store).moving,
            current_layout(&store).present
        ),
        (None, arrangement_on(&[1, 2, 3]))
    );
    let mut store = moving_cluster();
    settle(&mut store, 1, placed);
    settle(&mut store, 2, placed);
    assert!(current_layout(&store).moving.is_some());
    revoke(&mut store);
    assert_eq!(current_layout(&store).moving, None);
    assert_eq!(current_layout(&store).placed, placed + 1);
}
