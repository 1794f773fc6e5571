//! The registry changes all the time, as during a restore, while clients use other buckets.

use super::rights::{authorize, drop_key, new_key};
use super::*;
use futures_util::future::join_all;
use protocol::metadata::Rights;
use protocol::metadata::request::{CreateBucket, SetRights};
use tokio::time::sleep;

/// Three storage nodes and the gateway `n4`, 100 ms apart, with the key `k` and the bucket `home`.
async fn distant_cluster(world: &World) -> BucketId {
    world.create_cluster(3).await;
    world.join("n4", "zone-4", 0).await;
    world.use_wan_delays();
    world.call("n1", new_key("k")).await.unwrap();
    world.bucket("n1", "other").await;
    let bucket = world.bucket("n1", "home").await;
    sleep(Duration::from_secs(10)).await;
    bucket
}

fn revoke(bucket: &str) -> SetRights {
    SetRights {
        access_key: "k".into(),
        bucket: bucket.into(),
        rights: Rights::default(),
    }
}

/// Runs `test` while eight clients of the leader keep changing the bucket `other`.
async fn during_changes(world: &World, test: impl Future<Output = ()>) {
    let leader = &world.leader(0).unwrap();
    let clients = (0..8).map(async |number| {
        sleep(Duration::from_millis(number * 25)).await;
        loop {
            // A test may have cut a node off.
            let _ = world.call(leader, revoke("other")).await;
            sleep(Duration::from_millis(1)).await;
        }
    });
    let changes = async {
        let _: Vec<()> = join_all(clients).await;
    };
    tokio::select! {
        () = changes => {}
        () = test => {}
    }
}

fn has_lease(world: &World, node: &str) -> bool {
    world.node(node).parts.service.registry_lease.is_held()
}

/// Writes as a frontend does that has just looked up its key.
async fn write_through(
    world: &World,
    node: &str,
    bucket: BucketId,
) -> Result<Reply, MetadataError> {
    let revision = world.ask(node, 0, authorize("k")).await.unwrap().revision;
    let write = put(bucket, node, 1, Precondition::None);
    let answer = world.ask(node, revision | Call::ONE_BUCKET, write).await;
    answer.unwrap().result
}

/// Moves all nodes close together, except a follower of the registry. Returns that node.
fn keep_one_distant(world: &World) -> String {
    let node = world.other_than(&world.leader(0).unwrap());
    world.net.from_ms.set(1);
    world.net.to_ms.set(3);
    world.net.distant.replace(Some(node.clone()));
    node
}

#[test]
fn leases_and_writes_survive_a_series_of_changes() {
    World::run(50, 2, async |world| {
        let bucket = distant_cluster(&world).await;
        keep_one_distant(&world);
        let revision = || world.node("n1").parts.service.revision();
        let (before, began) = (revision(), Instant::now());
        let test = async {
            while began.elapsed() < Duration::from_secs(10) {
                for node in world.names() {
                    assert!(node == "n4" || has_lease(&world, &node), "{node}");
                    write_through(&world, &node, bucket).await.unwrap();
                }
            }
        };
        during_changes(&world, test).await;
        assert!(revision() > before + 100, "{before} {}", revision());
    });
}

#[test]
fn node_regains_its_lease_during_a_series_of_changes() {
    World::run(51, 1, async |world| {
        distant_cluster(&world).await;
        let (leader, node) = (world.leader(0).unwrap(), keep_one_distant(&world));
        world.isolate(&node);
        world.call(&leader, drop_key("k")).await.unwrap();
        assert!(!has_lease(&world, &node));
        let test = async {
            sleep(Duration::from_secs(2)).await;
            world.heal();
            let waited = world
                .wait_until("a lease", || has_lease(&world, &node))
                .await;
            assert!(waited < Duration::from_secs(10), "{waited:?}");
            let found = world.call(&node, authorize("k")).await;
            assert_eq!(found, Err(MetadataError::NoSuchAccessKey));
        };
        during_changes(&world, test).await;
    });
}

#[test]
fn lagging_node_gets_no_lease_without_its_confirmation() {
    World::run(52, 1, async |world| {
        distant_cluster(&world).await;
        let leader = world.leader(0).unwrap();
        let (node, running) = (world.other_than(&leader), world.node(&leader));
        world.isolate(&node);
        for _ in 0..3 {
            let (service, name) = (running.parts.service.clone(), node.clone());
            let previous = service.revision();
            world.call(&leader, revoke("home")).await.unwrap();
            let request = async move {
                let id = raft_id_of(&key_of(&name));
                service.registry_lease.lease(id, Some(name), previous).await
            };
            let answer = running.set.spawn_local(request).await.unwrap();
            assert!(matches!(answer, PeersAnswer::Behind { .. }), "{answer:?}");
        }
    });
}

#[test]
fn revocation_applies_at_once_during_a_series_of_changes() {
    World::run(55, 2, async |world| {
        let bucket = distant_cluster(&world).await;
        let test = async {
            for change in [revoke("home").into(), drop_key("k")] {
                let old = world.ask("n1", 0, authorize("k")).await.unwrap().revision;
                world.call("n2", change).await.unwrap();
                for node in world.names() {
                    for call in [put(bucket, "x", 1, Precondition::None), get(bucket, "x")] {
                        let answer = world.ask(&node, old | Call::ONE_BUCKET, call).await;
                        assert_eq!(answer.unwrap().result, Err(MetadataError::Stale), "{node}");
                    }
                }
            }
        };
        during_changes(&world, test).await;
    });
}

#[test]
fn node_of_release_0_3_gets_the_plain_revision() {
    World::run(56, 2, async |world| {
        let bucket = distant_cluster(&world).await;
        let old = world.ask("n4", 0, authorize("k")).await.unwrap().revision;
        world.call("n1", revoke("other")).await.unwrap();
        let read = async |release| {
            let gateway = world.node("n4");
            gateway
                .parts
                .service
                .proposer
                .peer_links()
                .assume_release(release);
            let answer = world
                .ask("n4", old | Call::ONE_BUCKET, get(bucket, "x"))
                .await;
            answer.unwrap().result
        };
        assert_eq!(read(release::V0_4).await, Err(MetadataError::NoSuchKey));
        assert_eq!(read(release::V0_3).await, Err(MetadataError::Stale));
    });
}

#[test]
fn concurrent_creations_share_their_round_trips() {
    World::run(57, 4, async |world| {
        distant_cluster(&world).await;
        let began = Instant::now();
        let creations = (0..200).map(|number| {
            let create = CreateBucket {
                name: format!("site-{}", number / 2 * 2),
                owner: String::new(),
                hash_key: HashKey([3; 32]),
                locked: false,
            };
            world.call("n4", create)
        });
        let mut ids = BTreeSet::new();
        for outcome in join_all(creations).await {
            match outcome {
                Ok(Reply::Bucket(bucket)) => assert!(ids.insert(bucket.id)),
                other => std::assert_matches!(other, Err(MetadataError::BucketExists { .. })),
            }
        }
        assert_eq!(ids.len(), 100);
        // One at a time, they take over 20 s.
        assert!(
            began.elapsed() < Duration::from_secs(4),
            "{:?}",
            began.elapsed()
        );
    });
}
