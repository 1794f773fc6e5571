//! The number and the size of the messages between nodes, when idle and for single writes.

use super::*;
use protocol::metadata::request::{HeadObject, PutVaultEntry, SumApplicationRevisions};
use protocol::metadata::{VaultEntry, VaultSecret};
use tokio::time::sleep;

/// Creates a cluster, and waits until its leaders are distributed.
async fn settled_cluster(world: &World, nodes: u8) {
    world.create_cluster(nodes).await;
    sleep(Duration::from_secs(30)).await;
}

/// The calls and their bytes while `work` runs.
async fn traffic_during(world: &World, work: impl Future) -> (u64, usize) {
    world.net.calls.set(0);
    world.net.message_bytes.set(0);
    work.await;
    (world.net.calls.get(), world.net.message_bytes.get())
}

/// The number of pairs of nodes in which the first sends heartbeats or renewals to the second.
fn active_pairs(world: &World) -> u64 {
    let mut pairs = BTreeSet::new();
    for shard in 0..world.shards as usize {
        let leader = world.leader(shard).unwrap();
        let peers = world.node(&leader).parts.store.groups()[shard].peers();
        for peer in peers.into_values().filter(|peer| peer.name != leader) {
            if shard == 0 {
                pairs.insert((peer.name.clone(), leader.clone()));
            }
            pairs.insert((leader.clone(), peer.name));
        }
    }
    pairs.len() as u64
}

#[test]
fn idle_node_sends_a_peer_one_short_message_per_second() {
    for (nodes, shards) in [(3, 8), (5, 2)] {
        World::run(1, shards, async |world| {
            settled_cluster(&world, nodes).await;
            world.use_wan_delays();
            let (calls, bytes) = traffic_during(&world, sleep(Duration::from_secs(20))).await;
            // Clocks are compared, and buckets are checked, at most once in this time.
            let rare = u64::from(nodes) * u64::from(nodes - 1) + u64::from(shards);
            let periodic = 20 * active_pairs(&world);
            println!("{nodes} nodes: {calls} calls, {periodic} of them periodic, {bytes} bytes");
            assert!(calls <= periodic + rare);
            assert!(bytes as u64 <= 30 * calls);
        });
    }
}

#[test]
fn renewal_of_read_leases_does_not_grow_with_the_buckets() {
    World::run(6, 1, async |world| {
        settled_cluster(&world, 3).await;
        let leader = world.leader(0).unwrap();
        let follower = if leader == "n2" { "n3" } else { "n2" };
        let mut buckets = Vec::new();
        for number in 0..100 {
            buckets.push(world.bucket("n1", &format!("site-{number}")).await);
        }
        // Reads through only one node would make it the leader.
        for bucket in buckets.repeat(5) {
            for node in world.names() {
                let reply = world.call(&node, get(bucket, "k")).await;
                assert_eq!(reply, Err(MetadataError::NoSuchKey));
            }
        }
        sleep(Duration::from_secs(5)).await;
        let (calls, bytes) = traffic_during(&world, sleep(Duration::from_secs(20))).await;
        println!("{calls} calls, {bytes} bytes");
        assert!(bytes as u64 <= 35 * calls);

        assert_eq!(world.leader(0).unwrap(), leader);
        let read = async |bucket| world.call(follower, get(bucket, "k")).await;
        for bucket in buckets.into_iter().step_by(20) {
            let before = world.leased_reads();
            assert_eq!(read(bucket).await, Err(MetadataError::NoSuchKey));
            assert_eq!(world.leased_reads(), before + 1);
            let write = put(bucket, "k", 7, Precondition::None);
            world.call(&leader, write).await.unwrap();
            assert_eq!(value_of(&read(bucket).await.unwrap()), 7);
            sleep(Duration::from_secs(3)).await;
        }
    });
}

#[test]
fn gateway_detects_changes_of_applications_in_few_bytes() {
    World::run(7, 1, async |world| {
        settled_cluster(&world, 3).await;
        world.join("n4", "zone-4", 0).await;
        let put = async |name: String, revision| {
            let entry = VaultEntry {
                name,
                revision,
                value: vec![0; 100],
                due_ms: None,
                secret: VaultSecret::Plain(Vec::new()),
            };
            world.get("n1", PutVaultEntry(entry)).await;
        };
        let sum = async |node| world.get(node, SumApplicationRevisions).await.sum;
        for number in 0..100 {
            put(format!("applications/records/{number}"), 0).await;
        }
        put("other".into(), 0).await;
        sleep(Duration::from_secs(30)).await;
        assert_eq!(sum("n4").await, Some(100));
        let (_, bytes) = traffic_during(&world, sum("n4")).await;
        assert!((1..1_000).contains(&bytes), "{bytes} bytes");

        put("applications/records/7".into(), 1).await;
        assert_eq!((sum("n1").await, sum("n4").await), (Some(101), Some(101)));
        let links = world.node("n4").parts.service.proposer.peer_links().clone();
        links.assume_release(release::V0_3);
        assert_eq!(sum("n4").await, None);
    });
}

#[test]
fn head_of_an_object_travels_without_its_content() {
    World::run(8, 1, async |world| {
        settled_cluster(&world, 3).await;
        world.join("n4", "zone-4", 0).await;
        let bucket = world.bucket("n1", "photos").await;
        let change = put_content(bucket, "k", 4_000, Content::Inline(vec![7; 4_000]));
        world.call("n1", Operation::Change(change)).await.unwrap();
        sleep(Duration::from_secs(1)).await; // The spare follower gets the write later.
        let head = async || {
            let (key, version) = ("k".into(), None);
            let request = HeadObject {
                bucket,
                key,
                version,
            };
            assert_eq!(world.get("n4", request).await.size, 4_000);
        };
        let (_, bytes) = traffic_during(&world, head()).await;
        assert!((1..1_000).contains(&bytes), "{bytes} bytes");

        let links = world.node("n4").parts.service.proposer.peer_links().clone();
        links.assume_release(release::V0_3);
        let (_, bytes) = traffic_during(&world, head()).await;
        assert!(bytes > 4_000, "release 0.3 knows only GetObject");
    });
}

#[test]
fn node_of_release_0_3_gets_only_full_calls() {
    World::run(2, 2, async |world| {
        settled_cluster(&world, 2).await;
        let links = world.node("n1").parts.service.proposer.peer_links().clone();
        let ask = async |release| {
            links.assume_release(release);
            let call = PeersCall::Safety { layout: false };
            let send = async || {
                links
                    .call("n2", &call, Duration::from_secs(9))
                    .await
                    .unwrap()
            };
            let full_bytes = wire::encode::<Peers>(&send().await).unwrap().len();
            traffic_during(&world, send()).await.1 >= full_bytes
        };
        links.tick(Duration::from_secs(1)).await;
        sleep(Duration::from_millis(333)).await;
        assert!(ask(release::V0_3).await);
        assert!(!ask(release::V0_4).await);
    });
}

/// Writes to a bucket through its leader, with short pauses. Returns the duration of each write.
async fn write_steadily(world: &World, bucket: BucketId, count: u64) -> Vec<Duration> {
    let leader = world.leader(world.shard_of(bucket)).unwrap();
    let mut durations = Vec::new();
    for value in 0..count {
        let (write, start) = (
            put(bucket, "key", value, Precondition::None),
            Instant::now(),
        );
        world.call(&leader, write).await.unwrap();
        durations.push(start.elapsed());
        sleep(Duration::from_millis(5)).await;
    }
    durations
}

#[test]
fn steady_writes_cost_one_call_to_the_needed_follower() {
    World::run(3, 2, async |world| {
        settled_cluster(&world, 3).await;
        let bucket = world.bucket("n1", "first").await;
        assert_ne!(world.shard_of(bucket), 0);
        let (calls, _) = traffic_during(&world, write_steadily(&world, bucket, 100)).await;
        // The rest are batches for the other follower, heartbeats, renewals and marks.
        assert!((100..160).contains(&calls), "{calls} calls");
    });
}

#[test]
fn loss_of_either_follower_delays_at_most_two_writes() {
    World::run(4, 2, async |world| {
        settled_cluster(&world, 3).await;
        let bucket = world.bucket("n1", "first").await;
        let (leader, voters) = world.voters(world.shard_of(bucket)).unwrap();
        let followers = Vec::from_iter(voters.iter().filter(|voter| **voter != leader));
        let mut delayed = 0;
        // Either follower can be the spare in each round.
        for follower in followers.iter().cycle().take(10) {
            let usual = write_steadily(&world, bucket, 20).await.into_iter().max();
            let limit = 2 * usual.unwrap();
            world.cut(&leader, follower);
            let mut durations = write_steadily(&world, bucket, 20).await;
            durations.retain(|duration| *duration > limit);
            let delay_max = limit + Duration::from_millis(50);
            assert!(durations.len() <= 2, "{durations:?}");
            assert!(
                durations.iter().all(|one| *one < delay_max),
                "{durations:?}"
            );
            delayed += durations.len();
            world.heal();
            sleep(Duration::from_secs(5)).await;
        }
        assert!(delayed > 0, "only the spare was cut off");
    });
}

#[test]
fn large_cluster_puts_no_new_bucket_into_shard_0() {
    for (nodes, shards, expected) in [(3, 4, 0..4), (5, 4, 1..4), (5, 1, 0..1)] {
        World::run(5, shards, async |world| {
            settled_cluster(&world, nodes).await;
            let mut used = BTreeSet::new();
            for number in 0..8 {
                used.insert(world.shard_of(world.bucket("n1", &format!("site-{number}")).await));
            }
            assert_eq!(used, expected.collect());
        });
    }
}
