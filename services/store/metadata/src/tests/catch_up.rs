//! What it costs a node to catch up, from the log and with a snapshot.

use super::voters::{AMPLE, EXHAUSTED, set_free};
use super::*;
use metadata_raft::Group;
use metadata_state::Rows;
use protocol::backlog::ReplicaProgress;
use std::ops::{ControlFlow, Range};
use tokio::time::sleep;

/// The line to `n3`.
#[derive(Default)]
pub(super) struct Downlink {
    /// 0 for no limit.
    bytes_per_ms: Cell<u64>,
    busy_until: Cell<Option<Instant>>,
    bytes: Cell<u64>,
}

impl Downlink {
    pub(super) async fn carry(&self, to: &str, bytes: usize) {
        let rate = self.bytes_per_ms.get();
        if to == "n3" && rate > 0 {
            self.bytes.update(|sum| sum + bytes as u64);
            let now = Instant::now();
            let start = self.busy_until.get().unwrap_or(now).max(now);
            let end = start + Duration::from_micros(bytes as u64 * 1_000 / rate);
            self.busy_until.set(Some(end));
            tokio::time::sleep_until(end).await;
        }
    }
}

fn group(world: &World, node: &str) -> Rc<Group> {
    world.node(node).parts.store.groups()[0].clone()
}

fn progress(world: &World, node: &str) -> ReplicaProgress {
    group(world, node).replica_progress()
}

fn rows(world: &World, node: &str) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut rows = Vec::new();
    let mut visit = |key: &[u8], value: &[u8]| {
        rows.push((key.to_vec(), value.to_vec()));
        ControlFlow::Continue(())
    };
    group(world, node)
        .rows()
        .scan(&[], &[255], &mut visit)
        .unwrap();
    rows
}

fn sized_put(bucket: BucketId, number: u64, bytes: usize) -> Change {
    let content = Content::Inline(vec![7; bytes]);
    put_content(bucket, &format!("key-{number:05}"), bytes as u64, content)
}

async fn load(world: &World, bucket: BucketId, numbers: Range<u64>, bytes: usize) {
    for batch in Vec::from_iter(numbers).chunks(50) {
        let puts = batch
            .iter()
            .map(|one| world.call("n1", sized_put(bucket, *one, bytes)));
        futures_util::future::try_join_all(puts).await.unwrap();
    }
}

/// Three nodes with this many objects of 8 KB. `n3` is offline.
async fn cluster_without_n3(world: &World, objects: u64) -> BucketId {
    world.create_cluster(3).await;
    let bucket = world.bucket("n1", "home").await;
    load(world, bucket, 0..objects, 8_000).await;
    wait_for_same_rows(world, "n1").await;
    world.kill("n3");
    sleep(Duration::from_secs(10)).await;
    bucket
}

async fn start_n3(world: &World, bytes_per_ms: u64) {
    world.use_wan_delays();
    world.net.downlink.bytes_per_ms.set(bytes_per_ms);
    world.start("n3").await;
}

async fn wait_for_same_rows(world: &World, other: &str) {
    let is_current = || progress(world, "n3").applied == progress(world, other).applied;
    world.wait_until("n3 has caught up", is_current).await;
    assert!(rows(world, "n3") == rows(world, other));
}

/// Kills the leader, and returns the node that will succeed it.
fn kill_leader(world: &World) -> String {
    world.kill(&world.leader(0).unwrap());
    world.other_than("n3")
}

#[test]
fn missed_writes_come_from_the_log_of_a_new_leader() {
    World::run(1, 1, |world| async move {
        let bucket = cluster_without_n3(&world, 300).await;
        load(&world, bucket, 1_000..3_500, 100).await;
        let (leader, began) = (kill_leader(&world), Instant::now());
        start_n3(&world, 125).await;
        let has_estimate = || progress(&world, "n3").seconds_left.is_some();
        world.wait_until("n3 reports its lag", has_estimate).await;
        let early = progress(&world, "n3");
        assert!(
            early.behind > 1_000 && early.received_bytes.is_none(),
            "{early:?}"
        );
        while world.call(&leader, sized_put(bucket, 0, 1)).await.is_err() {
            assert!(began.elapsed() < Duration::from_secs(30));
        }
        wait_for_same_rows(&world, &leader).await;
        let (bytes, time) = (world.net.downlink.bytes.get(), began.elapsed());
        println!("{bytes} bytes in {time:?}");
        assert!(bytes < 600_000 && time < Duration::from_secs(30));
    });
}

#[test]
fn beyond_the_log_only_changed_objects_are_sent() {
    World::run(2, 1, |world| async move {
        let bucket = cluster_without_n3(&world, 300).await;
        for _ in 0..30 {
            load(&world, bucket, 100..120, 8_000).await;
        }
        start_n3(&world, 1_250).await;
        wait_for_same_rows(&world, "n1").await;
        let bytes = world.net.downlink.bytes.get();
        assert!(bytes < 220_000, "{bytes}");
    });
}

#[test]
fn snapshot_resumes_and_converges_under_steady_writes() {
    World::run(3, 1, |world| async move {
        let bucket = cluster_without_n3(&world, 50).await;
        load(&world, bucket, 50..650, 8_000).await;
        world.net.duplicated.set(100);
        start_n3(&world, 250).await;
        let writer = world.clone();
        let writer = tokio::task::spawn_local(async move {
            // These keys are sent early, and change afterwards.
            for number in (0..150).cycle() {
                let _ = writer.call("n1", sized_put(bucket, number, 100)).await;
                sleep(Duration::from_millis(300)).await;
            }
        });
        let receive = async |bytes| {
            let has_received = || progress(&world, "n3").received_bytes > Some(bytes);
            world.wait_until("n3 receives rows", has_received).await;
        };
        receive(1_200_000).await;
        let seconds_left = progress(&world, "n3").seconds_left.unwrap();
        assert!((15..45).contains(&seconds_left), "{seconds_left}");
        world.transfer(0, &world.other_than(&world.leader(0).unwrap()));
        receive(2_400_000).await;
        world.isolate("n3");
        sleep(Duration::from_secs(25)).await;
        world.heal();
        let follows = || progress(&world, "n3").applied + 5 > progress(&world, "n1").applied;
        world.wait_until("n3 follows the log", follows).await;
        writer.abort();
        wait_for_same_rows(&world, "n1").await;
        let bytes = world.net.downlink.bytes.get();
        println!("{bytes} bytes");
        assert!(bytes < 5_400_000);
    });
}

#[test]
fn snapshot_that_fills_the_disk_is_discarded() {
    World::run(6, 1, |world| async move {
        let bucket = cluster_without_n3(&world, 50).await;
        load(&world, bucket, 50..650, 8_000).await;
        start_n3(&world, 250).await;
        let has_received = || progress(&world, "n3").received_bytes > Some(500_000);
        world.wait_until("n3 receives rows", has_received).await;
        set_free(&world, "n3", EXHAUSTED).await;
        let is_discarded = || group(&world, "n3").is_discarded();
        world.wait_until("n3 has made room", is_discarded).await;
        set_free(&world, "n3", AMPLE).await;
        world.wait_until("n3 votes", || world.voters_are(3)).await;
        wait_for_same_rows(&world, "n1").await;
    });
}

#[test]
fn log_is_held_for_a_slow_follower() {
    World::run(4, 1, |world| async move {
        world.create_cluster(3).await;
        let bucket = world.bucket("n1", "home").await;
        world.net.downlink.bytes_per_ms.set(1_250);
        load(&world, bucket, 0..600, 8_000).await;
        assert!(progress(&world, "n3").applied < 150);
        let is_current = || {
            assert_eq!(progress(&world, "n3").received_bytes, None);
            progress(&world, "n3").applied > 600
        };
        world.wait_until("n3 has caught up", is_current).await;
    });
}

#[test]
fn nodes_of_release_0_3_get_all_rows() {
    World::run(5, 1, |world| async move {
        world.join("n1", "zone-1", 1).await;
        let bucket = world.bucket("n1", "home").await;
        load(&world, bucket, 0..300, 1_000).await;
        world
            .node("n1")
            .parts
            .service
            .proposer
            .peer_links()
            .assume_release(release::V0_3);
        world.join("n2", "zone-2", 1).await;
        world.join("n3", "zone-3", 1).await;
        wait_for_same_rows(&world, "n1").await;
    });
}
