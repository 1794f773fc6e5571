//! The number and the size of the messages between nodes, when idle and for single writes.

use super::*;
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

#[test]
fn steady_writes_cost_one_call_to_each_follower() {
    World::run(3, 2, async |world| {
        settled_cluster(&world, 3).await;
        let bucket = world.bucket("n1", "first").await;
        assert_ne!(world.shard_of(bucket), 0);
        let leader = world.leader(world.shard_of(bucket)).unwrap();
        let writes = async {
            for value in 0..100 {
                let write = put(bucket, "key", value, Precondition::None);
                world.call(&leader, write).await.unwrap();
                sleep(Duration::from_millis(15)).await;
            }
        };
        let (calls, _) = traffic_during(&world, writes).await;
        // The rest are heartbeats, renewals and marks.
        assert!((200..260).contains(&calls), "{calls} calls");
    });
}
