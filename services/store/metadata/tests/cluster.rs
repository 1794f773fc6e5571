//! End-to-end tests of the roster: a founder creates its cluster once, and sends every
//! change to membership.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    missing_docs,
    unreachable_pub,
    reason = "tests: a panic is the failure"
)]

#[allow(dead_code, reason = "the harness serves other tests, too")]
mod harness;

use harness::membership::{FakeMembership, key, node};
use harness::{FakeBlocks, TestNode};
use protocol::cluster::{ClusterId, NodeEntry, NodeStatus, Roster};
use protocol::metadata::{MetadataError, Operation, Reply, request};
use protocol::token::Token;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

fn start(directory: &Path, members: &Arc<FakeMembership>, founder: bool) -> TestNode {
    let blocks = Arc::new(FakeBlocks::default());
    TestNode::start_as(directory, blocks, members.clone(), founder)
}

fn roster(test_node: &TestNode) -> Option<Roster> {
    test_node
        .connect_in("cluster")
        .get(request::Roster)
        .unwrap()
}

#[test]
fn founder_creates_its_cluster_once_and_updates_its_entry() {
    let directory = tempfile::tempdir().unwrap();
    let members = FakeMembership::of(node(1), None);
    let test_node = start(directory.path(), &members, true);
    let first = members.wait_until(|roster| roster.version == 1);
    assert_eq!(first.nodes, [node(1)]);
    assert_eq!(roster(&test_node), Some(first.clone()));
    test_node.stop();

    // After a restart the cluster is the same. Membership gets the roster again, even if its disk
    // has lost it.
    let members = FakeMembership::of(node(1), None);
    let test_node = start(directory.path(), &members, true);
    assert_eq!(members.wait_until(|_| true), first);
    test_node.stop();

    let moved = NodeEntry {
        zone: "lille".into(),
        mesh: "[2001:db8::1]:4100".into(),
        ..node(1)
    };
    let members = FakeMembership::of(moved.clone(), Some(first.clone()));
    let test_node = start(directory.path(), &members, true);
    let now = members.wait_until(|roster| roster.version == 2);
    assert_eq!((now.cluster, &now.nodes[..]), (first.cluster, &[moved][..]));
    test_node.stop();
}

#[test]
fn joining_node_or_node_with_lost_rows_creates_no_cluster() {
    let remembered = Roster {
        cluster: ClusterId([7; 16]),
        version: 4,
        nodes: vec![node(1), node(2)],
    };
    let alone = Roster {
        nodes: vec![node(1)],
        ..remembered.clone()
    };
    for (founder, kept, expected) in [
        (false, None, None),
        (true, Some(remembered.clone()), Some(remembered)),
        (false, Some(alone.clone()), Some(alone.clone())),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let members = FakeMembership::of(node(1), kept);
        let test_node = start(directory.path(), &members, founder);
        std::thread::sleep(Duration::from_millis(1_500));
        let answer = test_node.connect_in("cluster").call(Operation::Roster);
        assert!(
            matches!(
                answer,
                Ok(Reply::Roster(None)) | Err(MetadataError::Unavailable(_))
            ),
            "there is no cluster here: {answer:?}"
        );
        assert_eq!(members.roster(), expected);
        test_node.stop();
    }
    // A single-node cluster keeps its cluster ID.
    let directory = tempfile::tempdir().unwrap();
    let members = FakeMembership::of(node(1), Some(alone.clone()));
    let test_node = start(directory.path(), &members, true);
    let now = members.wait_until(|roster| roster.version == 5);
    assert_eq!((now.cluster, now.nodes), (alone.cluster, alone.nodes));
    test_node.stop();
}

#[test]
fn only_the_operator_creates_invitations_to_this_node() {
    let directory = tempfile::tempdir().unwrap();
    let members = FakeMembership::of(node(1), None);
    let test_node = start(directory.path(), &members, true);
    let cluster = members.wait_until(|_| true).cluster;
    let invite = |for_ms| Operation::Invite { for_ms };
    let hour_ms = 3_600_000;
    let made = test_node.connect_in("cluster").call(invite(hour_ms));
    let Ok(Reply::Invited { token, expires_ms }) = made else {
        panic!("{made:?}");
    };
    let token: Token = token.parse().unwrap();
    assert_eq!((token.cluster, token.key), (cluster, key(1)));
    assert_eq!(token.mesh.to_string(), node(1).mesh);
    assert_eq!(expires_ms, 1_800_000_000_000 + hour_ms);
    for for_ms in [1, u64::MAX] {
        let refused = test_node.connect_in("cluster").call(invite(for_ms));
        assert!(
            matches!(refused, Err(MetadataError::Refused(_))),
            "{for_ms}"
        );
    }
    for granted in ["objects", "keys", "buckets", "events"] {
        let hung_up = test_node
            .connect_in(granted)
            .disconnects_on(invite(hour_ms));
        assert!(hung_up, "{granted}");
    }
    // No manifest can grant this scope, so the service does not wait for a call.
    assert!(test_node.connect_in("node").is_disconnected());
    let last = test_node
        .connect_in("cluster")
        .call(Operation::SetStanding {
            key: key(1),
            standing: NodeStatus::Revoked,
        });
    assert!(matches!(last, Err(MetadataError::Refused(_))), "{last:?}");
    test_node.stop();
}

#[test]
fn layout_exists_when_the_second_node_is_admitted() {
    let directory = tempfile::tempdir().unwrap();
    let members = FakeMembership::of(node(1), None);
    let test_node = start(directory.path(), &members, true);
    members.wait_until(|_| true);
    let mut operator = test_node.connect_in("cluster");
    operator.get(request::Layout).unwrap_err();
    let made = operator.call(Operation::Invite { for_ms: 3_600_000 });
    let Ok(Reply::Invited { token, .. }) = made else {
        panic!("{made:?}");
    };
    test_node.join(&token.parse().unwrap(), node(2)).unwrap();
    operator.get(request::Layout).unwrap();
    test_node.stop();
}

#[test]
fn unreachable_node_creates_no_invitation() {
    let directory = tempfile::tempdir().unwrap();
    let alone = NodeEntry {
        mesh: String::new(),
        ..node(1)
    };
    let members = FakeMembership::of(alone, None);
    let test_node = start(directory.path(), &members, true);
    members.wait_until(|_| true);
    let invite = Operation::Invite { for_ms: 3_600_000 };
    match test_node.connect_in("cluster").call(invite) {
        Err(MetadataError::Refused(why)) => assert!(why.contains("--mesh"), "{why}"),
        other => panic!("{other:?}"),
    }
    test_node.stop();
}
