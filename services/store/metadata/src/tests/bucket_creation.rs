//! Changes of buckets that overlap, or come from a former leader.

use super::*;
use crate::proposer::Failure;
use crate::serving::service::BlockGuard;
use metadata_state::{AnyChange, Outcome};
use protocol::metadata::Versioning;

async fn open_late(world: &World, node: &str, id: BucketId) -> Outcome {
    let (name, locked) = ("late".into(), false);
    let open = AnyChange::OpenBucket { id, name, locked };
    let node = world.node(node);
    let proposer = node.parts.service.proposer.clone();
    let outcome = async move { proposer.propose(proposer.shard(id), open).await };
    node.set.spawn_local(outcome).await.unwrap()
}

/// The name of a bucket in its own shard, and whether it has versions.
fn stored_bucket(world: &World, id: BucketId) -> (String, bool) {
    let leader = world.node(&world.leader(world.shard_of(id)).unwrap());
    let rows = leader.parts.service.proposer.shard(id).rows();
    let mut all = Vec::new();
    metadata_state::buckets_in_shard(rows, |bucket| all.push(bucket)).unwrap();
    let bucket = all.into_iter().find(|bucket| bucket.id == id).unwrap();
    (bucket.name, bucket.versioned)
}

#[test]
fn late_opening_does_not_reset_an_empty_bucket() {
    World::run(43, 2, |world| async move {
        world.create_cluster(3).await;
        let id = world.bucket("n1", "photos").await;
        let (name, versioning) = ("photos".into(), Versioning::Enabled);
        let enable = Operation::PutVersioning { name, versioning };
        world.call("n1", enable).await.unwrap();
        for node in world.names() {
            let outcome = open_late(&world, &node, id).await;
            assert_eq!(stored_bucket(&world, id), ("photos".into(), true));
            assert!(outcome.is_err());
        }
    });
}

#[test]
fn creation_skips_the_id_of_an_interrupted_one() {
    World::run(44, 2, |world| async move {
        world.create_cluster(3).await;
        let taken = BucketId(world.bucket("n1", "first").await.0 + 1);
        open_late(&world, "n2", taken).await.unwrap();
        let id = world.bucket("n1", "second").await;
        assert!(id > taken && world.shard_of(id) == world.shard_of(taken));
        assert_eq!(stored_bucket(&world, id), ("second".into(), false));
    });
}

#[test]
fn node_that_does_not_lead_redirects_bucket_changes() {
    World::run(45, 2, |world| async move {
        world.create_cluster(3).await;
        world.bucket("n1", "photos").await;
        let node = world.node(&world.other_than(&world.leader(0).unwrap()));
        for operation in [
            Operation::CreateBucket {
                name: "videos".into(),
                owner: String::new(),
                hash_key: HashKey([3; 32]),
                locked: false,
            },
            Operation::PutVersioning {
                name: "photos".into(),
                versioning: Versioning::Enabled,
            },
            Operation::DeleteBucket {
                name: "photos".into(),
            },
        ] {
            let (service, scope) = (node.parts.service.clone(), operation.scopes()[0]);
            let (call, guard) = (operation.into(), BlockGuard::Unwitnessed);
            let done = async move { service.execute(scope, call, guard).await };
            let done = node.set.spawn_local(done).await.unwrap();
            assert!(matches!(done, Err(Failure::NotLeader(_))), "{done:?}");
        }
    });
}

#[test]
fn concurrent_changes_of_versioning_all_succeed() {
    World::run(58, 4, |world| async move {
        world.create_cluster(3).await;
        world.use_wan_delays();
        let id = world.bucket("n1", "photos").await;
        let (nodes, states) = (world.names(), [Versioning::Enabled, Versioning::Suspended]);
        let changes = nodes.iter().flat_map(|node| {
            states.map(|versioning| {
                let name = "photos".into();
                world.call(node, Operation::PutVersioning { name, versioning })
            })
        });
        for outcome in futures_util::future::join_all(changes).await {
            assert_eq!(outcome, Ok(Reply::Done));
        }
        assert_eq!(stored_bucket(&world, id), ("photos".into(), true));
        for node in &nodes {
            let node = world.node(node);
            let registry = node.parts.service.proposer.registry().rows();
            let registered = metadata_state::find_bucket(registry, "photos").unwrap();
            assert!(registered.unwrap().versioned);
        }
    });
}
