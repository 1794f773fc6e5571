//! The guarantees of a cluster, with one test for each.

use super::rights::new_key;
use super::*;
use crate::serving::service::BlockGuard;
use metadata_raft::Consensus;

fn padded_put(bucket: BucketId, key: &str, bytes: usize) -> Operation {
    put_content(bucket, key, bytes as u64, Content::Inline(vec![7; bytes])).into()
}

/// Writes until a write succeeds, and returns the time that it took.
async fn time_to_recover(world: &World, node: &str, bucket: BucketId) -> Duration {
    let began = Instant::now();
    for attempt in 0.. {
        let put = put(bucket, &format!("after-{attempt}"), 1, Precondition::None);
        if world.call(node, put).await.is_ok() {
            break;
        }
        if began.elapsed() > Duration::from_secs(60) {
            for name in world.names() {
                for group in world.node(&name).parts.store.groups() {
                    println!("{name}: {}", group.debug());
                }
            }
            panic!("no node serves");
        }
    }
    began.elapsed()
}

#[test]
fn standalone_node_needs_no_other_node() {
    World::run(1, 4, |world| async move {
        world.join("n1", "zone-1", 1).await;
        let bucket = world.bucket("n1", "home").await;
        let began = Instant::now();
        for number in 0..100 {
            let key = format!("key-{number}");
            world
                .call("n1", put(bucket, &key, number, Precondition::Absent))
                .await
                .unwrap();
            world.call("n1", new_key(&key)).await.unwrap();
            let read = world.call("n1", get(bucket, &key)).await.unwrap();
            assert_eq!(value_of(&read), number);
        }
        assert!(world.node("n1").parts.store.is_alone());
        assert!(began.elapsed() < Duration::from_secs(10));
        assert_eq!(world.net.calls.get(), 0);
    });
}

#[test]
fn only_cluster_members_are_answered() {
    use protocol::bus::{Accept, Origin};
    use runtime::Serve;
    World::run(17, 1, |world| async move {
        world.join("n1", "zone-1", 1).await;
        let key = key_of("n2");
        for (origin, answered) in [
            (Origin::Here, false),
            (Origin::Stranger { key }, false),
            (
                Origin::Member {
                    name: "n2".into(),
                    key,
                },
                true,
            ),
        ] {
            let peering = world.node("n1").peering.clone();
            let session = peering.connected(Accept {
                client: "metadata".into(),
                conversation: "peers".into(),
                origin,
            });
            let call = PeersCall::Renew { revision: 1 };
            let (answer, _) = peering.answer(&session, call, Vec::new()).await;
            assert_eq!(
                !matches!(answer, PeersAnswer::Refused(_)),
                answered,
                "{answer:?}"
            );
        }
    });
}

#[test]
fn polling_gateway_does_not_attract_the_leadership() {
    World::run(34, 1, |world| async move {
        world.join("n1", "zone-1", 1).await;
        let gateway = raft_id_of(&key_of("n4"));
        let node = world.node("n1");
        let service = node.parts.service.clone();
        let bucket = BucketId(1);
        let check = async |operation: Operation, counted: u64| {
            let call = Call {
                revision: 0,
                operation: operation.clone(),
            };
            let scope = operation.scopes().last().unwrap();
            service.proposer.registry().take_demand();
            let _ = service
                .answer_forwarded(gateway, scope, call, BlockGuard::Unwitnessed)
                .await;
            let demand = service.proposer.registry().take_demand();
            let found = demand.get(&gateway).copied().unwrap_or(0);
            assert_eq!(found, counted, "{operation:?}");
        };
        check(Operation::Roster, 0).await;
        check(Operation::PlacementOf { key: key_of("n4") }, 0).await;
        check(get(bucket, "k"), 1).await;
        check(put(bucket, "k", 1, Precondition::None), 1).await;
    });
}

#[test]
fn handover_requires_another_voter_that_can_lead() {
    World::run(35, 1, |world| async move {
        let can_hand_over = || {
            let node = world.node("n1");
            let service = &node.parts.service;
            service
                .health
                .can_hand_over(service.proposer.registry(), &service.full_nodes())
        };
        world.join("n1", "zone-1", 1).await;
        assert!(!can_hand_over(), "no other node");
        // One zone needs only one voter. A node without a vote cannot lead, even if it has space.
        world.join("n2", "zone-1", 1).await;
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert!(world.voters_are(1));
        assert!(!can_hand_over(), "one voter");
        world.join("n3", "zone-3", 1).await;
        world.join("n4", "zone-4", 1).await;
        world
            .wait_until("three voters", || world.voters_are(3))
            .await;
        let led_here = || world.leader(0).as_deref() == Some("n1");
        world.wait_until("n1 leads", led_here).await;
        world
            .wait_until("another voter can lead", can_hand_over)
            .await;
    });
}

#[test]
fn renamed_node_is_still_found() {
    World::run(18, 2, |world| async move {
        world.create_cluster(3).await;
        let bucket = world.bucket("n2", "home").await;
        let leader = world.leader(1).unwrap();
        // The simulated network routes only by the original node names, so calls to the new name
        // are lost.
        world.edit(&leader, |node| node.name = "attic".into());
        tokio::time::sleep(Duration::from_secs(2)).await;
        for name in world.names() {
            let group = world.node(&name).parts.store.groups()[1].clone();
            assert!(
                group.status().voters.contains(&"attic".to_owned()),
                "{name}"
            );
        }
        world.edit("attic", |node| node.name = leader.clone());
        tokio::time::sleep(Duration::from_secs(8)).await;
        world
            .call("n1", put(bucket, "k", 1, Precondition::None))
            .await
            .unwrap();
    });
}

#[test]
fn interrupted_snapshot_is_resent_and_duplicates_are_ignored() {
    World::run(19, 1, |world| async move {
        world.join("n1", "zone-1", 1).await;
        world.use_wan_delays();
        let bucket = world.bucket("n1", "home").await;
        for number in 0..300 {
            world
                .call("n1", padded_put(bucket, &format!("key-{number:03}"), 8_000))
                .await
                .unwrap();
        }
        world.net.duplicated.set(300);
        world.join("n2", "zone-2", 1).await;
        world.join("n3", "zone-3", 1).await;
        for _ in 0..4 {
            tokio::time::sleep(Duration::from_millis(1_700)).await;
            world.isolate("n2");
            tokio::time::sleep(Duration::from_millis(900)).await;
            world.heal();
        }
        world.kill("n3");
        world.start("n3").await;
        world
            .wait_until("three voters", || world.voters_are(3))
            .await;
        world.kill("n1");
        time_to_recover(&world, "n2", bucket).await;
        for number in 0..300 {
            let read = world
                .call("n3", get(bucket, &format!("key-{number:03}")))
                .await;
            std::assert_matches!(read, Ok(Reply::Object(object)) if object.size == 8_000);
        }
    });
}

#[test]
fn new_nodes_get_all_rows_votes_and_a_share_of_leaderships() {
    World::run(2, 4, |world| async move {
        world.join("n1", "zone-1", 1).await;
        let bucket = world.bucket("n1", "home").await;
        // More than a standalone node keeps in its log, and more than one part of a snapshot.
        for number in 0..400 {
            let key = format!("key-{number:03}");
            world
                .call("n1", padded_put(bucket, &key, 3_000))
                .await
                .unwrap();
        }
        let known = world
            .ask("n1", 0, get(bucket, "key-000"))
            .await
            .unwrap()
            .revision;
        let began = Instant::now();
        world.join("n2", "zone-2", 1).await;
        world.join("n3", "zone-3", 1).await;
        // The founder's clients see no errors.
        for number in 0_u64.. {
            if world.voters_are(3) {
                break;
            }
            let write = put(
                bucket,
                &format!("meanwhile-{number}"),
                number,
                Precondition::Absent,
            );
            let written = world.ask("n1", known, write).await.unwrap().result;
            assert!(written.is_ok(), "{number}: {written:?}");
            tokio::time::sleep(Duration::from_millis(7)).await;
        }
        let joined = began.elapsed();
        // The leadership of the bucket's shard stays where the shard is used. The other shards'
        // leaders are distributed evenly.
        let spread = || {
            let leaders = (0..4).filter_map(|shard| world.leader(shard));
            leaders.eq(["n1", "n2", "n1", "n1"])
        };
        let shared = world.wait_until("leaders are balanced", spread).await;
        println!("three voters after {joined:?}, leaders balanced after {shared:?} more");
        let own = world.node("n1").parts.service.keyring.lines();
        for node in ["n1", "n2", "n3"] {
            for number in 0..400 {
                let read = world
                    .call(node, get(bucket, &format!("key-{number:03}")))
                    .await;
                assert!(
                    matches!(read, Ok(Reply::Object(_))),
                    "{node} {number} {read:?}"
                );
            }
            let keys = world.node(node).parts.service.keyring.lines();
            assert!(
                keys.0.ends_with(&own.0),
                "{node} cannot read what n1 encrypted"
            );
        }
    });
}

#[test]
fn exactly_one_of_racing_conditional_puts_succeeds() {
    World::run(3, 4, |world| async move {
        world.create_cluster(3).await;
        world.use_wan_delays();
        let bucket = world.bucket("n2", "home").await;
        for round in 0..5 {
            let racing = (0..32_u64).map(|number| {
                let (world, key) = (world.clone(), format!("race-{round}"));
                async move {
                    let node = format!("n{}", number % 3 + 1);
                    world
                        .call(&node, put(bucket, &key, number, Precondition::Absent))
                        .await
                }
            });
            let outcomes = futures_util::future::join_all(racing).await;
            let winners: Vec<usize> = (0..32).filter(|one| outcomes[*one].is_ok()).collect();
            assert_eq!(winners.len(), 1, "{outcomes:?}");
            let lost = outcomes
                .iter()
                .filter(|one| **one == Err(MetadataError::PreconditionFailed));
            assert_eq!(lost.count(), 31);
            for node in ["n1", "n2", "n3"] {
                let read = world
                    .call(node, get(bucket, &format!("race-{round}")))
                    .await
                    .unwrap();
                assert_eq!(value_of(&read), winners[0] as u64);
            }
        }
    });
}

#[test]
fn killed_leader_is_replaced_within_five_seconds() {
    World::run(4, 2, |world| async move {
        world.create_cluster(3).await;
        world.use_wan_delays();
        let bucket = world.bucket("n1", "home").await;
        let mut elapsed = Vec::new();
        for round in 0..4 {
            world.wait_until("all voters", || world.voters_are(3)).await;
            tokio::time::sleep(Duration::from_secs(10)).await;
            let shard = world.shard_of(bucket);
            let leader = world.leader(shard).unwrap();
            let other = world.other_than(&leader);
            let key = format!("key-{round}");
            world
                .call(&leader, put(bucket, &key, round, Precondition::None))
                .await
                .unwrap();
            world.kill(&leader);
            elapsed.push(time_to_recover(&world, &other, bucket).await);
            let read = world.call(&other, get(bucket, &key)).await.unwrap();
            assert_eq!(value_of(&read), round, "an acknowledged write was lost");
            world.start(&leader).await;
        }
        println!("service back after {elapsed:?}");
        assert!(
            elapsed
                .iter()
                .all(|elapsed| *elapsed < Duration::from_secs(5)),
            "{elapsed:?}"
        );
    });
}

#[test]
fn clients_do_not_wait_for_a_disconnected_former_leader() {
    World::run(12, 2, |world| async move {
        world.create_cluster(3).await;
        world.use_wan_delays();
        let bucket = world.bucket("n1", "home").await;
        world.wait_until("all voters", || world.voters_are(3)).await;
        tokio::time::sleep(Duration::from_secs(10)).await;
        let leader = world.leader(world.shard_of(bucket)).unwrap();
        let other = world.other_than(&leader);
        // No error shows that the leader is disconnected. Calls to it simply get no answer.
        world.isolate(&leader);
        let elapsed = time_to_recover(&world, &other, bucket).await;
        println!("service back after {elapsed:?}");
        assert!(elapsed < Duration::from_secs(6), "{elapsed:?}");
    });
}

#[test]
fn cluster_keeps_all_data_when_all_nodes_are_killed() {
    World::run(5, 2, |world| async move {
        world.create_cluster(3).await;
        let bucket = world.bucket("n3", "home").await;
        for number in 0..50 {
            let key = format!("key-{number}");
            world
                .call("n2", put(bucket, &key, number, Precondition::None))
                .await
                .unwrap();
        }
        for name in ["n1", "n2", "n3"] {
            world.kill(name);
        }
        for name in ["n3", "n1", "n2"] {
            world.start(name).await;
        }
        println!(
            "service back after {:?}",
            time_to_recover(&world, "n1", bucket).await
        );
        for number in 0..50 {
            let read = world
                .call("n1", get(bucket, &format!("key-{number}")))
                .await
                .unwrap();
            assert_eq!(value_of(&read), number);
        }
    });
}

#[test]
fn disconnected_leader_refuses_reads_and_writes() {
    World::run(6, 2, |world| async move {
        world.create_cluster(3).await;
        let bucket = world.bucket("n1", "home").await;
        world
            .call("n1", put(bucket, "k", 1, Precondition::None))
            .await
            .unwrap();
        let shard = world.shard_of(bucket);
        let leader = world.leader(shard).unwrap();
        let other = world.other_than(&leader);
        world.isolate(&leader);
        time_to_recover(&world, &other, bucket).await;
        world
            .call(&other, put(bucket, "k", 2, Precondition::None))
            .await
            .unwrap();
        let read = world.call(&leader, get(bucket, "k")).await;
        assert!(
            matches!(read, Err(MetadataError::Unavailable(_))),
            "{read:?}"
        );
        let written = world
            .call(&leader, put(bucket, "k", 3, Precondition::None))
            .await;
        assert!(
            matches!(written, Err(MetadataError::Unavailable(_))),
            "{written:?}"
        );
        world.heal();
        let is_back = || world.voters_are(3);
        world.wait_until("all nodes agree", is_back).await;
        tokio::time::sleep(Duration::from_secs(5)).await;
        let read = world.call(&leader, get(bucket, "k")).await.unwrap();
        assert_eq!(value_of(&read), 2);
    });
}

#[test]
fn voter_is_replaced_without_interruption() {
    World::run(7, 2, |world| async move {
        world.create_cluster(3).await;
        world.join("n4", "zone-3", 1).await;
        let bucket = world.bucket("n1", "home").await;
        let done = Rc::new(Cell::new(false));
        let clients = ["n1", "n2", "n4"].map(|node| {
            let (world, done) = (world.clone(), done.clone());
            tokio::task::spawn_local(async move {
                let (mut written, mut failed) = (Vec::new(), 0);
                for number in 0_u64.. {
                    if done.get() {
                        break;
                    }
                    let key = format!("{node}-{number}");
                    match world
                        .call(node, put(bucket, &key, number, Precondition::Absent))
                        .await
                    {
                        Ok(_) => written.push((key, number)),
                        Err(MetadataError::Unavailable(_)) => failed += 1,
                        Err(error) => panic!("{error:?}"),
                    }
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
                (written, failed)
            })
        });
        tokio::time::sleep(Duration::from_secs(2)).await;
        world.edit("n3", |node| node.standing = NodeStatus::Revoked);
        world.isolate("n3");
        let replaced = || {
            (0..2).all(|shard| {
                world.voters(shard).is_some_and(|(_, voters)| {
                    voters.len() == 3
                        && voters.contains(&"n4".into())
                        && !voters.contains(&"n3".into())
                })
            })
        };
        println!(
            "replaced after {:?}",
            world.wait_until("n4 replaces n3", replaced).await
        );
        done.set(true);
        for client in clients {
            let (written, failed) = client.await.unwrap();
            assert!(
                written.len() > 20,
                "{} written, {failed} failed",
                written.len()
            );
            for (key, number) in written {
                let read = world.call("n4", get(bucket, &key)).await.unwrap();
                assert_eq!(value_of(&read), number);
            }
        }
    });
}

#[test]
fn node_without_capacity_loses_its_votes_and_still_serves() {
    World::run(8, 2, |world| async move {
        world.create_cluster(3).await;
        world.join("n4", "zone-3", 1).await;
        world.join("n5", "zone-1", 0).await;
        let bucket = world.bucket("n5", "home").await;
        world.edit("n3", |node| node.capacity_bytes = 0);
        let drained = || {
            (0..2).all(|shard| {
                let voters = world.voters(shard);
                voters.is_some_and(|(_, voters)| voters == ["n1", "n2", "n4"])
            }) && world
                .node("n3")
                .parts
                .store
                .groups()
                .iter()
                .all(|group| !group.is_leader())
        };
        world.wait_until("n4 has the votes of n3", drained).await;
        for (number, node) in (0..).zip(["n3", "n5"]) {
            let key = format!("key-{number}");
            world
                .call(node, put(bucket, &key, number, Precondition::Absent))
                .await
                .unwrap();
            let read = world.call("n1", get(bucket, &key)).await.unwrap();
            assert_eq!(value_of(&read), number);
            let list = Operation::ListBuckets {
                access_key: None,
                after: None,
                limit: 10,
            };
            let listed = world.call(node, list).await;
            std::assert_matches!(listed, Ok(Reply::Buckets { buckets, .. }) if buckets.len() == 1);
        }
    });
}

#[test]
fn block_is_unreferenced_only_if_every_shard_confirms_it() {
    World::run(16, 4, |world| async move {
        world.create_cluster(3).await;
        let bucket = world.bucket("n1", "home").await;
        let change = put_content(bucket, "k", 1 << 20, Content::Blocks(vec![block(1)]));
        let proposer = world.node("n2").parts.service.proposer.clone();
        let witness = Vec::new();
        let witnessed_put = metadata_state::AnyChange::Witnessed { change, witness };
        let shard = proposer.shard(bucket);
        proposer.propose(shard, witnessed_put).await.unwrap();
        let ask = |node: &str| {
            let node = world.node(node);
            let sweep = node.parts.service.sweep.clone();
            let asked = async move { sweep.unreferenced(vec![block(1), block(2)], None).await };
            node.set.spawn_local(asked)
        };
        for node in ["n1", "n2", "n3"] {
            assert_eq!(ask(node).await.unwrap(), Ok(vec![block(2)]), "{node}");
        }
        world.isolate("n2");
        tokio::time::sleep(Duration::from_secs(3)).await;
        let asked = ask("n2").await.unwrap();
        assert!(
            matches!(asked, Err(MetadataError::Unavailable(_))),
            "{asked:?}"
        );
    });
}

#[test]
fn next_leader_removes_half_created_buckets() {
    World::run(20, 4, |world| async move {
        world.create_cluster(3).await;
        // Each shard gets a bucket without a name, as if a leader had died while it created the
        // bucket.
        let store = world.node("n1").parts.store.clone();
        for (number, group) in (1_000..).zip(store.groups()) {
            let change = metadata_state::AnyChange::OpenBucket {
                id: BucketId(number),
                name: "half".into(),
                locked: false,
            };
            let proposer = world.node("n1").parts.service.proposer.clone();
            let group = group.clone();
            let done = async move { proposer.propose(&group, change).await };
            world
                .node("n1")
                .set
                .spawn_local(done)
                .await
                .unwrap()
                .unwrap();
        }
        let bucket = world.bucket("n2", "whole").await;
        let leader = world.leader(0).unwrap();
        drop(store);
        world.kill(&leader);
        let other = world.names()[0].clone();
        time_to_recover(&world, &other, bucket).await;
        let left = || {
            let places = world.names().into_iter().flat_map(|name| {
                let store = world.node(&name).parts.store.clone();
                let mut places = Vec::new();
                for group in store.groups() {
                    metadata_state::buckets_in_shard(group.rows(), |row| places.push(row.name))
                        .unwrap();
                }
                places
            });
            places.filter(|name| name == "half").count()
        };
        world.wait_until("nothing is left", || left() == 0).await;
        world
            .call(&other, put(bucket, "k", 1, Precondition::None))
            .await
            .unwrap();
    });
}
