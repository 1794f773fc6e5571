//! Calls that concern several buckets: their usage, and a bucket with its programs.

use super::*;
use protocol::functions::PROGRAMS_QUOTA;
use protocol::metadata::Totals;
use protocol::metadata::request::{
    DeleteBucket, GetBucketStates, GetTotals, ListBuckets, SetQuota, StartJournal,
};

const LIST: ListBuckets = ListBuckets {
    access_key: None,
    after: None,
    limit: 1_000,
};

/// Lists all buckets as `bucket list` does. Returns the number of objects in each.
async fn objects(world: &World, node: &str) -> Vec<u64> {
    let listed = world.get(node, LIST).await.buckets;
    let request = GetBucketStates {
        buckets: listed.iter().map(|(one, _)| one.id).collect(),
        for_backup: false,
    };
    let states = world.get(node, request).await.into_iter();
    states.map(|state| state.unwrap().usage.objects).collect()
}

#[test]
fn usage_of_all_buckets_takes_one_round_trip() {
    World::run(1, 4, |world| async move {
        world.create_cluster(3).await;
        world.join("n4", "zone-4", 0).await;
        world.net.from_ms.set(15);
        world.net.to_ms.set(15);
        let mut expected = Vec::new();
        for count in [4, 40] {
            for number in expected.len() as u64..count {
                let bucket = world.bucket("n1", &format!("site-{number:02}")).await;
                for key in 0..number % 3 {
                    let write = put(bucket, &key.to_string(), 1, Precondition::None);
                    world.call("n1", write).await.unwrap();
                }
                expected.push(number % 3);
            }
            // The first calls find the leaders.
            objects(&world, "n4").await;
            let began = Instant::now();
            assert_eq!(objects(&world, "n4").await, expected);
            let objects = expected.iter().sum();
            let totals = Totals {
                buckets: count,
                objects,
                bytes: 8 * objects,
            };
            assert_eq!(
                world.get("n4", GetTotals { shard: None }).await,
                Some(totals)
            );
            // Three calls, and each leader may confirm its leadership.
            assert!(
                began.elapsed() < Duration::from_millis(7 * 30),
                "{:?}",
                began.elapsed()
            );
        }
    });
}

#[test]
fn usage_is_listed_beside_nodes_of_release_0_3() {
    World::run(2, 2, |world| async move {
        world.create_cluster(3).await;
        world.bucket("n1", "empty").await;
        let bucket = world.bucket("n1", "used").await;
        world
            .call("n1", put(bucket, "k", 1, Precondition::None))
            .await
            .unwrap();
        let leader = world.leader(0).unwrap();
        let service = world.node(&leader).parts.service.clone();
        service.proposer.peer_links().assume_release(release::V0_3);
        assert_eq!(objects(&world, &leader).await, [0, 1]);
        assert_eq!(world.get(&leader, GetTotals { shard: None }).await, None);
        assert_eq!(world.get(&leader, StartJournal { bucket }).await, None);

        let ask = PeersCall::Ask {
            client: protocol::metadata::scope::BUCKETS.into(),
            call: LIST.into(),
        };
        let port = Port {
            net: world.net.clone(),
            from: world.other_than(&leader),
        };
        let Ok(PeersAnswer::Asked(answer)) = port.ask(&leader, &ask).await else {
            panic!("no list")
        };
        let listed = answer.result.and_then(ListBuckets::unpack).unwrap();
        assert_eq!(listed.buckets[1].1.objects, 1);
    });
}

/// Creates a bucket with one program. Returns it, and the bucket of its programs.
async fn with_program(world: &World, name: &str) -> (BucketId, BucketId) {
    let source = world.bucket("n1", name).await;
    let bucket = world.bucket("n1", &format!("functions-{name}")).await;
    let quota = PROGRAMS_QUOTA;
    world.get("n1", SetQuota { bucket, quota }).await;
    world
        .call("n1", put(bucket, "program", 1, Precondition::None))
        .await
        .unwrap();
    (source, bucket)
}

#[test]
fn functions_are_deleted_only_with_their_bucket() {
    World::run(3, 2, |world| async move {
        world.create_cluster(3).await;
        let mut outcomes = BTreeSet::new();
        for delay_ms in [0, 5, 10, 15, 20, 30, 500] {
            let name = format!("site-{delay_ms}");
            let (source, programs) = with_program(&world, &name).await;
            let after = async |ms, operation: Operation| {
                tokio::time::sleep(Duration::from_millis(ms)).await;
                world.call("n1", operation).await.is_ok()
            };
            let (is_deleted, is_written) = tokio::join!(
                after(8, DeleteBucket { name }.into()),
                after(delay_ms, put(source, "k", 1, Precondition::None)),
            );
            let has_program = world.call("n1", get(programs, "program")).await.is_ok();
            assert_eq!((is_written, has_program), (!is_deleted, !is_deleted));
            outcomes.insert(is_deleted);
        }
        assert_eq!(outcomes.len(), 2);
    });
}

#[test]
fn next_leader_deletes_the_functions_of_a_closed_bucket() {
    World::run(4, 2, |world| async move {
        world.create_cluster(3).await;
        let (id, _) = with_program(&world, "blog").await;
        let leader = world.leader(0).unwrap();
        let other = world.other_than(&leader);
        let proposer = world.node(&other).parts.service.proposer.clone();
        let close = metadata_state::AnyChange::CloseBucket { id };
        proposer.propose(proposer.shard(id), close).await.unwrap();
        world.kill(&leader);
        let is_gone = |name| {
            metadata_state::find_bucket(proposer.registry().rows(), name)
                .unwrap()
                .is_none()
        };
        world.wait_until("the repair", || is_gone("blog")).await;
        assert!(is_gone("functions-blog"));
    });
}
