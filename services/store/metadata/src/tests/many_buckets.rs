//! Calls that concern several buckets: their usage, and a bucket with its programs.

use super::*;
use protocol::bucket_settings::SettingKind;
use protocol::functions::PROGRAMS_QUOTA;
use protocol::metadata::request::{
    AddAlias, CreateUpload, DeleteBucket, GetBucketStates, GetFootprint, GetLastChange, GetTotals,
    GetTriggerStates, ListBuckets, SetQuota, StartJournal,
};
use protocol::metadata::{BucketState, Footprint, Lookup, StateDetail, Totals};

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
        detail: StateDetail::None,
    };
    let states = world.get(node, request).await.into_iter();
    states.map(|state| state.unwrap().usage.objects).collect()
}

async fn states(
    world: &World,
    node: &str,
    buckets: &[BucketId],
    detail: StateDetail,
) -> Vec<BucketState> {
    let buckets = buckets.to_vec();
    let states = world.get(node, GetBucketStates { buckets, detail }).await;
    states.into_iter().map(Option::unwrap).collect()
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
fn gateway_reads_settings_in_bounded_batches() {
    World::run(1, 2, |world| async move {
        world.create_cluster(3).await;
        world.join("n4", "zone-4", 0).await;
        let (bucket, kind) = (world.bucket("n1", "blog").await, SettingKind::Tagging);
        let document = Some(vec![b'x'; 50_000]);
        let set = request::SetBucketSetting {
            name: "blog".into(),
            bucket,
            kind,
            document: document.clone(),
        };
        world.call("n1", set).await.unwrap();
        let read = async |lookup: Lookup| {
            let lookups = vec![lookup; 100];
            world.get("n4", request::LookUp { lookups }).await.replies
        };
        let service = world.node("n4").parts.service.clone();
        for (release, answered) in [(release::V0_4, 100), (release::V0_3, 16)] {
            service.proposer.peer_links().assume_release(release);
            let large = read(Lookup::GetBucketSetting { bucket, kind }).await;
            assert_eq!(large, vec![Some(Reply::Setting(document.clone())); 2]);
            let bucket = "missing".into();
            assert_eq!(
                read(Lookup::ListShares { bucket }).await,
                vec![None; answered]
            );
        }
        let logins = world.call("n4", request::ListSiteLogins { after: None });
        std::assert_matches!(logins.await, Err(MetadataError::Unavailable(_)));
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
        let triggers = GetTriggerStates {
            buckets: vec![bucket],
        };
        assert_eq!(world.get(&leader, triggers).await, None);
        let logins = request::ListSiteLogins { after: None };
        assert_eq!(
            world.get(&leader, logins).await.revision,
            service.revision()
        );
        let changed = states(&world, &leader, &[bucket], StateDetail::LastChange).await;
        assert!(changed[0].changed_ms.is_some());
        let (buckets, detail) = (vec![bucket], StateDetail::Footprint);
        let footprints = world
            .call(&leader, GetBucketStates { buckets, detail })
            .await;
        std::assert_matches!(footprints, Err(MetadataError::Refused(_)));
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

#[test]
fn long_alias_is_refused_beside_nodes_of_release_0_3() {
    World::run(2, 2, |world| async move {
        world.create_cluster(3).await;
        world.bucket("n1", "blog").await;
        let leader = world.leader(0).unwrap();
        let alias = |label: &str| AddAlias {
            name: "blog".into(),
            alias: format!("{label}.example.net"),
        };
        world.get(&leader, alias(&"a".repeat(63))).await;
        let service = world.node(&leader).parts.service.clone();
        service.proposer.peer_links().assume_release(release::V0_3);
        world.get(&leader, alias("www")).await;
        let refused = world.call(&leader, alias(&"b".repeat(63))).await;
        std::assert_matches!(refused, Err(MetadataError::Refused(why)) if why.contains("0.4"));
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
fn details_of_many_buckets_take_one_call_for_each_shard() {
    World::run(5, 2, |world| async move {
        world.create_cluster(1).await;
        world.join("n2", "zone-2", 0).await;
        let (mut sources, mut programs) = (Vec::new(), Vec::new());
        for number in 0..20 {
            let (source, bucket) = with_program(&world, &format!("site-{number}")).await;
            let schedule = put(bucket, "clock/job", 1, Precondition::None);
            world.call("n1", schedule).await.unwrap();
            sources.push(source);
            programs.push(bucket);
        }
        let (bucket, upload) = (sources[0], new_upload());
        world.get("n1", CreateUpload { bucket, upload }).await;
        let all = [sources.as_slice(), &programs].concat();
        // The first calls find the leaders.
        objects(&world, "n2").await;

        let before = world.net.forwarded_calls.get();
        let changed = states(&world, "n2", &all, StateDetail::LastChange).await;
        let charged = states(&world, "n2", &all, StateDetail::Footprint).await;
        let buckets = all.clone();
        let triggers = world.get("n2", GetTriggerStates { buckets }).await.unwrap();
        // Three calls to two shards. The gateway may also poll the registry meanwhile.
        let calls = world.net.forwarded_calls.get() - before;
        assert!((6..12).contains(&calls), "{calls}");

        assert_eq!(triggers.len(), programs.len());
        assert_eq!(
            charged[0].footprint,
            Some(Footprint {
                bytes: 0,
                objects: 1
            })
        );
        for (at, bucket) in all.into_iter().enumerate() {
            let change = world.get("n1", GetLastChange { bucket }).await;
            assert_eq!(changed[at].changed_ms, change.at_ms);
            let footprint = world
                .get(
                    "n1",
                    GetFootprint {
                        buckets: vec![bucket],
                    },
                )
                .await;
            assert_eq!(charged[at].footprint, Some(footprint));
            assert_eq!(charged[at].programs, programs.get(at).copied());
        }
    });
}

#[test]
fn trigger_state_follows_only_schedules_and_events() {
    World::run(6, 2, |world| async move {
        world.create_cluster(1).await;
        let (source, programs) = with_program(&world, "blog").await;
        let after_put = async |bucket, key: &str, value| {
            let write = put(bucket, key, value, Precondition::None);
            world.call("n1", write).await.unwrap();
            let buckets = vec![source, programs];
            world.get("n1", GetTriggerStates { buckets }).await.unwrap()
        };
        assert_eq!(after_put(source, "clock/job", 1).await, []);
        let first = after_put(programs, "clock/job", 1).await;
        assert_eq!((first[0].0, first[0].1.has_events), (programs, false));
        assert_eq!(after_put(programs, "logs/job/n1", 1).await, first);
        assert_ne!(after_put(programs, "clock/job", 2).await, first);
        assert!(after_put(programs, "events/job/1", 1).await[0].1.has_events);
    });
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
