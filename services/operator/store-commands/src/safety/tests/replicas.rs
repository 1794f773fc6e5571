//! Replicas of shards that are catching up.

use super::*;

/// `n1` is offline, and `n3` receives a snapshot of shard 2, which waits for it.
fn finding(kind: &str, edit: fn(&mut ReplicaProgress)) -> Option<Finding> {
    let mut safety = Safety::from(cluster(&["a", "b", "c"]));
    take_offline(&mut safety.health, 1);
    safety.health.shards[2].leader = None;
    safety.backlog.nodes.push(NodeLag {
        key: NodeKey([3; 32]),
        owed: Amount::default(),
        stalled_ms: 600_000,
        is_capped: false,
    });
    let mut replica = ReplicaProgress {
        node: 3,
        shard: 2,
        behind: 2_500,
        received_bytes: Some(3 << 20),
        seconds_left: Some(20),
        voters: vec![vec![1, 2, 3]],
        ..ReplicaProgress::default()
    };
    edit(&mut replica);
    let findings = assess_with(&safety, &"data".into(), None, &[], &[replica]).findings;
    findings
        .into_iter()
        .find(|one| one.kind.fields()[0].1 == kind)
}

#[test]
fn snapshot_shows_its_progress_and_is_no_stall() {
    assert_eq!(
        finding("metadata-behind", |_| ()).unwrap().message,
        "n3 has yet to apply 2500 changes of metadata. It has received 3 MiB so far. The rest takes about 20 s."
    );
    assert_eq!(finding("node-stalled", |_| ()), None);
    assert!(finding("node-stalled", |one| one.received_bytes = None).is_some());
}

#[test]
fn recovery_is_advised_only_if_waiting_cannot_help() {
    let advises = |edit: fn(&mut ReplicaProgress)| {
        finding("no-quorum", edit)
            .unwrap()
            .remedy
            .contains("cluster recover")
    };
    assert!(!advises(|_| ()));
    assert!(advises(|one| one.has_lost_state = true));
    assert!(advises(|one| one.voters.push(vec![1, 2])));
}
