//! The roster: creation of the cluster, admission by invitation, and nodes that leave or are
//! revoked.

use super::*;
use proptest::prelude::*;
use protocol::cluster::{
    AdmissionError, ClusterId, NODES_MAX, NodeEntry, NodeKey, NodeStatus, Roster,
};
use std::collections::BTreeMap;

const CLUSTER: ClusterId = ClusterId([7; 16]);
const HOUR_MS: u64 = 3_600_000;

fn at(store: &mut MemoryStore, at_ms: u64, change: ClusterChange) -> Result<Roster, MetadataError> {
    match run_at(store, at_ms, AnyChange::Cluster(change))? {
        Reply::Roster(Some(roster)) => Ok(roster),
        other => panic!("{other:?}"),
    }
}

fn with_cluster() -> MemoryStore {
    let mut store = MemoryStore::default();
    let found = ClusterChange::Found {
        cluster: CLUSTER,
        version: 1,
        node: node(1),
    };
    at(&mut store, 0, found).unwrap();
    store
}

fn invite(store: &mut MemoryStore, secret: u8) {
    let invite = ClusterChange::Invite {
        secret_hash: [secret; 32],
        expires_ms: HOUR_MS,
    };
    at(store, 0, invite).unwrap();
}

fn admit(secret: u8, node: NodeEntry) -> ClusterChange {
    ClusterChange::Admit {
        cluster: CLUSTER,
        secret_hash: [secret; 32],
        node,
    }
}

fn set_status(number: u8, standing: NodeStatus) -> ClusterChange {
    let key = NodeKey([number; 32]);
    ClusterChange::SetStanding { key, standing }
}

fn not_admitted<T>(error: AdmissionError) -> Result<T, MetadataError> {
    Err(MetadataError::NotAdmitted(error))
}

fn current_roster(store: &MemoryStore) -> Roster {
    super::super::roster(store).unwrap().unwrap()
}

#[test]
fn cluster_is_created_only_once() {
    let mut store = MemoryStore::default();
    let early = at(&mut store, 0, admit(1, node(2)));
    std::assert_matches!(early, Err(MetadataError::Unavailable(_)));
    assert_eq!(query(&store, Operation::Roster), Ok(Reply::Roster(None)));
    let mut store = with_cluster();
    let repeated = ClusterChange::Found {
        cluster: ClusterId([8; 16]),
        version: 9,
        node: node(2),
    };
    let roster = at(&mut store, 0, repeated).unwrap();
    assert_eq!((roster.cluster, roster.version), (CLUSTER, 1));
    assert_eq!(roster.nodes, [node(1)]);
    assert_eq!(
        query(&store, Operation::Roster),
        Ok(Reply::Roster(Some(roster)))
    );
}

#[test]
fn invitation_admits_one_key_and_can_be_retried() {
    let mut store = with_cluster();
    invite(&mut store, 1);
    let admitted = at(&mut store, 5, admit(1, node(2))).unwrap();
    assert_eq!((admitted.version, admitted.nodes.len()), (2, 2));
    assert_eq!(at(&mut store, 6, admit(1, node(2))), Ok(admitted.clone()));
    // This also works after the expiry, because the node may not have received the first reply.
    assert_eq!(at(&mut store, 2 * HOUR_MS, admit(1, node(2))), Ok(admitted));
    let before = store.clone();
    for (change, at_ms, error) in [
        (admit(1, node(3)), 5, AdmissionError::UsedToken),
        (admit(2, node(3)), 5, AdmissionError::UnknownToken),
    ] {
        assert_eq!(at(&mut store, at_ms, change), not_admitted(error));
    }
    assert_eq!(store, before, "a refused change must change nothing");
}

#[test]
fn refused_node_receives_the_reason() {
    let mut store = with_cluster();
    invite(&mut store, 1);
    let mut same_name = node(2);
    same_name.name = "node-1".into();
    let mut same_start = node(2);
    same_start.key.0[..8].copy_from_slice(&[1; 8]);
    let mut no_address = node(2);
    no_address.mesh = String::new();
    let mut invalid_name = node(2);
    invalid_name.name = "NODE\u{7}".into();
    let mut other_cluster = admit(1, node(2));
    if let ClusterChange::Admit { cluster, .. } = &mut other_cluster {
        *cluster = ClusterId([9; 16]);
    }
    let check = |store: &mut MemoryStore, at_ms, change, expected: &str| {
        let before = store.clone();
        match at(store, at_ms, change) {
            Err(MetadataError::NotAdmitted(error)) => {
                let message = error.to_string();
                assert!(message.contains(expected), "{message}");
            }
            other => panic!("{expected}: {other:?}"),
        }
        assert_eq!(*store, before);
    };
    check(&mut store, 5, other_cluster, "another cluster");
    check(
        &mut store,
        5,
        admit(1, same_name),
        "named node-1 already exists",
    );
    check(
        &mut store,
        5,
        admit(1, same_start),
        "same prefix as another",
    );
    check(&mut store, 5, admit(1, no_address), "no address");
    check(&mut store, 5, admit(1, invalid_name), "name must");
    check(&mut store, HOUR_MS, admit(1, node(2)), "expired");
    at(&mut store, HOUR_MS - 1, admit(1, node(2))).unwrap();
}

#[test]
fn node_that_left_can_return_by_invitation_but_revoked_cannot() {
    let mut store = with_cluster();
    for secret in 1..=4 {
        invite(&mut store, secret);
    }
    at(&mut store, 5, admit(1, node(2))).unwrap();
    at(&mut store, 5, set_status(2, NodeStatus::Left)).unwrap();
    let repeated = at(&mut store, 5, admit(1, node(2)));
    assert_eq!(repeated, not_admitted(AdmissionError::UsedToken));
    // Its name can be used by another node in the meantime.
    let mut duplicate_name = node(3);
    duplicate_name.name = "node-2".into();
    at(&mut store, 5, admit(2, duplicate_name)).unwrap();
    let taken = at(&mut store, 5, admit(3, node(2)));
    let error = AdmissionError::NameTaken("node-2".into());
    assert_eq!(taken, not_admitted(error));
    let mut moved = node(2);
    (moved.name, moved.zone) = ("back".into(), "lille".into());
    let roster = at(&mut store, 5, admit(3, moved.clone())).unwrap();
    assert_eq!(roster.nodes[1], moved, "the node keeps its position");
    at(&mut store, 5, set_status(2, NodeStatus::Revoked)).unwrap();
    let revoked = at(&mut store, 5, admit(4, moved));
    assert_eq!(revoked, not_admitted(AdmissionError::Revoked));
    let left = at(&mut store, 5, set_status(2, NodeStatus::Left));
    assert!(matches!(left, Err(MetadataError::Refused(_))), "{left:?}");
}

#[test]
fn last_member_cannot_leave_and_removal_is_idempotent() {
    let mut store = with_cluster();
    for change in [
        set_status(1, NodeStatus::Left),
        set_status(1, NodeStatus::Revoked),
    ] {
        let last = at(&mut store, 5, change);
        assert!(matches!(last, Err(MetadataError::Refused(_))), "{last:?}");
    }
    let nobody = at(&mut store, 5, set_status(9, NodeStatus::Revoked));
    assert_eq!(nobody, Err(MetadataError::NoSuchNode));
    invite(&mut store, 1);
    at(&mut store, 5, admit(1, node(2))).unwrap();
    let out = at(&mut store, 5, set_status(1, NodeStatus::Revoked)).unwrap();
    assert_eq!(out.version, 3);
    assert_eq!(
        at(&mut store, 5, set_status(1, NodeStatus::Revoked)),
        Ok(out)
    );
    let back = at(&mut store, 5, set_status(1, NodeStatus::Member));
    assert!(matches!(back, Err(MetadataError::Refused(_))), "{back:?}");
}

#[test]
fn node_can_update_its_entry_idempotently() {
    let mut store = with_cluster();
    invite(&mut store, 1);
    at(&mut store, 5, admit(1, node(2))).unwrap();
    let set = |node: &NodeEntry| ClusterChange::SetNode { node: node.clone() };
    assert_eq!(at(&mut store, 5, set(&node(2))).unwrap().version, 2);
    let mut moved = node(2);
    (moved.zone, moved.capacity_bytes, moved.mesh) =
        ("lille".into(), 0, "[2001:db8::2]:3901".into());
    // A node cannot change its own status.
    moved.standing = NodeStatus::Left;
    let roster = at(&mut store, 5, set(&moved)).unwrap();
    moved.standing = NodeStatus::Member;
    assert_eq!((roster.version, &roster.nodes[1]), (3, &moved));
    moved.name = "node-1".into();
    let taken = at(&mut store, 5, set(&moved));
    assert_eq!(
        taken,
        not_admitted(AdmissionError::NameTaken("node-1".into()))
    );
    at(&mut store, 5, set_status(2, NodeStatus::Left)).unwrap();
    let gone = at(&mut store, 5, set(&node(2)));
    assert_eq!(gone, Err(MetadataError::NoSuchNode));
    moved.gossip = "nowhere".into();
    let invalid = at(&mut store, 5, set(&moved));
    assert!(
        matches!(invalid, Err(MetadataError::Refused(_))),
        "{invalid:?}"
    );
}

fn join(store: &mut MemoryStore, secret: u8, node: NodeEntry) -> Result<Roster, MetadataError> {
    invite(store, secret);
    let change = ClusterChange::AdmitAndPrune {
        cluster: CLUSTER,
        secret_hash: [secret; 32],
        node,
    };
    at(store, 5, change)
}

#[test]
fn only_members_count_and_revoked_nodes_stay_revoked() {
    let mut store = with_cluster();
    for number in 2..=180 {
        let roster = join(&mut store, number, node(number)).unwrap();
        assert_eq!(roster.validation_error(), None);
        let standing = if number == 2 {
            NodeStatus::Left
        } else {
            NodeStatus::Revoked
        };
        at(&mut store, 5, set_status(number, standing)).unwrap();
    }
    for number in 3..=180 {
        let again = join(&mut store, 181, node(number));
        assert_eq!(again, not_admitted(AdmissionError::Revoked), "{number}");
    }
    let mut same_raft_id = node(3);
    same_raft_id.key.0[31] = 0;
    assert!(join(&mut store, 181, same_raft_id).is_err());
    join(&mut store, 181, node(2)).unwrap();
    for number in 182..244 {
        join(&mut store, number, node(number)).unwrap();
    }
    assert_eq!(current_roster(&store).members().count(), NODES_MAX);
    assert_eq!(
        join(&mut store, 244, node(244)),
        not_admitted(AdmissionError::Full)
    );
}

#[test]
fn roster_keeps_recent_revocations_and_nodes_of_the_layout() {
    let mut store = with_cluster();
    let role = protocol::metadata::Role {
        key: node(1).key,
        zone: "z".into(),
        capacity_bytes: 1,
    };
    run_at(
        &mut store,
        0,
        AnyChange::Layout(crate::LayoutChange::Begin { role }),
    )
    .unwrap();
    for number in 2..=70 {
        join(&mut store, number, node(number)).unwrap();
        // Node 2 is an early member, and the last one to be revoked.
        if number != 3 {
            at(&mut store, 5, set_status(number - 1, NodeStatus::Revoked)).unwrap();
        }
    }
    at(&mut store, 5, set_status(2, NodeStatus::Revoked)).unwrap();
    let roster = join(&mut store, 71, node(71)).unwrap();
    let dropped = (1..=71).filter(|number| roster.entry(&node(*number).key).is_none());
    assert_eq!(Vec::from_iter(dropped), [3, 4, 5, 6, 7, 8, 9]);
}

#[test]
fn numbers_of_nodes_and_invitations_are_bounded() {
    let mut store = with_cluster();
    for number in 2..=NODES_MAX as u8 {
        invite(&mut store, number);
        at(&mut store, 5, admit(number, node(number))).unwrap();
    }
    let one_more = NODES_MAX as u8 + 1;
    invite(&mut store, one_more);
    let full = at(&mut store, 5, admit(one_more, node(one_more)));
    assert_eq!(full, not_admitted(AdmissionError::Full));

    let mut store = with_cluster();
    let invitation = |number: u16| {
        let mut secret_hash = [0; 32];
        secret_hash[..2].copy_from_slice(&number.to_be_bytes());
        ClusterChange::Invite {
            secret_hash,
            expires_ms: HOUR_MS,
        }
    };
    for number in 0..256 {
        at(&mut store, 0, invitation(number)).unwrap();
    }
    let too_many = at(&mut store, 0, invitation(256));
    assert!(
        matches!(too_many, Err(MetadataError::Refused(_))),
        "{too_many:?}"
    );
    at(&mut store, 0, invitation(0)).unwrap();
    // Invitations that expired at least a week ago are removed.
    let rows = store.rows.len();
    let later = HOUR_MS + 7 * 24 * HOUR_MS;
    at(&mut store, later, invitation(256)).unwrap();
    assert_eq!(store.rows.len(), rows - 255);
}

fn any_change() -> impl Strategy<Value = (u64, ClusterChange)> {
    let number = 1_u8..8;
    let entry = (number.clone(), 1_u8..8, any::<bool>()).prop_map(|(number, name, bare)| {
        let mut entry = node(number);
        entry.name = format!("node-{name}");
        if bare {
            entry.gossip = String::new();
        }
        entry
    });
    let standing = prop_oneof![
        Just(NodeStatus::Member),
        Just(NodeStatus::Left),
        Just(NodeStatus::Revoked)
    ];
    let change = prop_oneof![
        entry.clone().prop_map(|node| ClusterChange::Found {
            cluster: CLUSTER,
            version: 1,
            node
        }),
        (number.clone(), 0..3 * HOUR_MS).prop_map(|(secret, expires_ms)| ClusterChange::Invite {
            secret_hash: [secret; 32],
            expires_ms
        }),
        (number.clone(), entry.clone()).prop_map(|(secret, node)| admit(secret, node)),
        (number.clone(), entry.clone()).prop_map(|(secret, node)| admit(secret, node)),
        entry.prop_map(|node| ClusterChange::SetNode { node }),
        (number, standing).prop_map(|(number, standing)| set_status(number, standing)),
    ];
    (0..3 * HOUR_MS, change)
}

proptest! {
    #[test]
    fn every_sequence_of_changes_keeps_the_roster_valid(
        changes in proptest::collection::vec(any_change(), 0..60),
    ) {
        let mut store = MemoryStore::default();
        let mut used: BTreeMap<[u8; 32], NodeKey> = BTreeMap::new();
        for (at_ms, change) in changes {
            let before = store.clone();
            let old = super::super::roster(&store).unwrap();
            let outcome = at(&mut store, at_ms, change.clone());
            let Ok(now) = outcome else {
                prop_assert_eq!(&store, &before);
                continue;
            };
            prop_assert_eq!(&current_roster(&store), &now);
            prop_assert_eq!(now.validation_error(), None);
            prop_assert!(now.members().count() > 0, "the cluster must have a member");
            // Repeating the change has no effect.
            let same = store.clone();
            prop_assert_eq!(at(&mut store, at_ms, change.clone()), Ok(now.clone()));
            prop_assert_eq!(&store, &same);
            if let ClusterChange::Admit { secret_hash, node, .. } = &change {
                let user = used.entry(*secret_hash).or_insert(node.key);
                prop_assert_eq!(*user, node.key, "an invitation admits one key");
            }
            let Some(old) = old else { continue };
            prop_assert_eq!(now.version, old.version + u64::from(now != old));
            for (old, now) in old.nodes.iter().zip(&now.nodes) {
                prop_assert_eq!(old.key, now.key, "no node may be removed from the roster");
                prop_assert!(old.standing != NodeStatus::Revoked || now == old);
            }
        }
    }
}
