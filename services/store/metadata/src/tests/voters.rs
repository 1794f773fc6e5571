//! Tests the replacement of voters that are dead, or whose disk hangs or is full.

use super::*;
use metadata_raft::{Consensus, Group};
use tokio::time::sleep;

/// Free space in MiB, with a reserve of 256 MiB.
pub(super) const AMPLE: u64 = 100_000;
const CRITICAL: u64 = 110;
pub(super) const EXHAUSTED: u64 = 50;

fn group(world: &World, node: &str, shard: usize) -> Rc<Group> {
    world.node(node).parts.store.groups()[shard].clone()
}

fn votes(world: &World, node: &str, shard: usize) -> bool {
    let voters = world.voters(shard);
    voters.is_some_and(|(_, voters)| voters.iter().any(|voter| voter == node))
}

pub(super) async fn set_free(world: &World, node: &str, mib: u64) {
    let space = world.node(node).parts.service.space.clone();
    space.simulated_free_bytes.set(Some(mib << 20));
    sleep(Duration::from_secs(8)).await;
}

async fn bucket_in(world: &World, shard: usize) -> BucketId {
    for number in 0..20 {
        let bucket = world.bucket("n1", &format!("home{number}")).await;
        if world.shard_of(bucket) == shard {
            return bucket;
        }
    }
    panic!("no bucket in shard {shard}");
}

/// Puts objects of 8,000 incompressible bytes.
async fn fill(world: &World, bucket: BucketId, keys: std::ops::Range<u64>) {
    for key in keys {
        let data = Vec::from_iter((0..40).flat_map(|_| runtime::random::<200>()));
        let put = put_content(bucket, &key.to_string(), 8_000, Content::Inline(data));
        let began = Instant::now();
        while let Err(error) = world.call("n1", Operation::Change(put.clone())).await {
            assert!(began.elapsed() < Duration::from_secs(40), "{error}");
            sleep(Duration::from_secs(1)).await;
        }
    }
}

async fn delete(world: &World, bucket: BucketId, key: u64) {
    let delete = Change::DeleteObject {
        bucket,
        key: key.to_string(),
        version: None,
        precondition: Precondition::None,
        bypass: false,
    };
    world.call("n1", Operation::Change(delete)).await.unwrap();
}

/// The number of objects in a node's own replica.
fn objects(world: &World, node: &str, shard: usize) -> u64 {
    let mut count = 0;
    let group = group(world, node, shard);
    metadata_state::buckets_in_shard(group.rows(), |row| count += row.usage.objects).unwrap();
    count
}

#[test]
fn voters_are_replaced_when_a_whole_home_is_off() {
    World::run(1, 4, |world| async move {
        world.create_cluster(3).await;
        world.join("n4", "zone-3", 1).await;
        world.join("n5", "zone-4", 1).await;
        sleep(Duration::from_secs(10)).await;
        for node in ["n3", "n4"] {
            world.isolate(node);
            world.kill(node);
        }
        sleep(Duration::from_secs(290)).await;
        assert!((0..4).all(|shard| votes(&world, "n3", shard)));
        let is_replaced = || (0..4).all(|shard| votes(&world, "n5", shard));
        let time = world.wait_until("n5 votes", is_replaced).await;
        assert!(time < Duration::from_secs(45), "{time:?}");
    });
}

#[test]
fn follower_with_a_hung_disk_is_unreachable_and_then_replaced() {
    World::run(1, 2, |world| async move {
        world.create_cluster(3).await;
        world.join("n4", "zone-4", 1).await;
        let bucket = bucket_in(&world, 1).await;
        sleep(Duration::from_secs(30)).await;
        let (leader, voters) = world.voters(1).unwrap();
        let leads_nothing = |node: &&String| (0..2).all(|one| world.leader(one).unwrap() != **node);
        let hung = voters.iter().find(leads_nothing).unwrap();
        let hung_id = world.node(hung).parts.store.raft_id();
        let (shard, term) = (group(&world, &leader, 1), group(&world, &leader, 1).term());
        let is_reachable = || shard.members().unwrap().reachable.contains(&hung_id);
        assert!(is_reachable());

        world.node(hung).parts.store.hang_log();
        let write = |value| world.call(&leader, put(bucket, "k", value, Precondition::None));
        write(1).await.unwrap();
        let time = world
            .wait_until("it is unreachable", || !is_reachable())
            .await;
        assert!(time < Duration::from_secs(8), "{time:?}");
        write(2).await.unwrap();
        assert_eq!(shard.term(), term);

        sleep(Duration::from_secs(280)).await;
        let is_replaced = || {
            let voters = world.voters(1);
            voters.is_some_and(|(_, voters)| voters.len() == 3 && !voters.contains(hung))
        };
        world.wait_until("it is replaced", is_replaced).await;
        write(3).await.unwrap();
    });
}

#[test]
fn full_voter_hands_over_discards_its_rows_and_can_return() {
    for count in [10, 200] {
        World::run(2, 2, |world| async move {
            world.create_cluster(3).await;
            world.join("n4", "zone-4", 1).await;
            let bucket = bucket_in(&world, 1).await;
            fill(&world, bucket, 0..count).await;
            set_free(&world, "n3", CRITICAL).await;
            let is_empty = || {
                let group = group(&world, "n3", 1);
                group.is_discarded() && group.unused_since().is_none()
            };
            world.wait_until("n3 has no replica", is_empty).await;
            assert!(votes(&world, "n4", 0) && votes(&world, "n4", 1));
            // The merge runs in real time.
            let began = std::time::Instant::now();
            while world.node("n3").parts.store.state_bytes() > 50_000 {
                assert!(began.elapsed() < Duration::from_secs(60), "the rows remain");
                sleep(Duration::from_millis(100)).await;
                std::thread::sleep(Duration::from_millis(10));
            }
            world.kill("n3");
            world.start("n3").await;
            sleep(Duration::from_secs(20)).await;
            assert_eq!(objects(&world, "n3", 1), 0);
            assert!(!votes(&world, "n3", 1), "free space alone moves no vote");
            set_free(&world, "n4", CRITICAL).await;
            world
                .wait_until("n3 votes", || votes(&world, "n3", 1))
                .await;
            assert_eq!(objects(&world, "n3", 1), count);
            assert_eq!(group(&world, "n3", 1).current_mark().rejoins, 0);
        });
    }
}

#[test]
fn new_node_replaces_a_full_voter_although_its_first_call_fails() {
    World::run(2, 2, |world| async move {
        world.create_cluster(3).await;
        set_free(&world, "n3", CRITICAL).await;
        world.join("n4", "zone-4", 1).await;
        world.kill("n4");
        sleep(Duration::from_secs(3)).await;
        assert!(!votes(&world, "n4", 1));
        world.start("n4").await;
        let is_replaced = || (0..2).all(|shard| votes(&world, "n4", shard));
        let time = world.wait_until("n4 votes", is_replaced).await;
        assert!(time < Duration::from_secs(15), "{time:?}");
    });
}

#[test]
fn paused_follower_costs_no_traffic_and_catches_up() {
    World::run(3, 2, |world| async move {
        world.create_cluster(3).await;
        let bucket = bucket_in(&world, 1).await;
        set_free(&world, "n3", CRITICAL).await;
        world.net.bytes_to.take();
        fill(&world, bucket, 0..100).await;
        sleep(Duration::from_secs(30)).await;
        let bytes = world.net.bytes_to.borrow()["n3"];
        assert!(bytes < 50_000, "{bytes}");
        assert_eq!(objects(&world, "n3", 1), 0);
        set_free(&world, "n3", AMPLE).await;
        assert_eq!(objects(&world, "n3", 1), 100);
    });
}

#[test]
fn paused_follower_starts_again_after_objects_are_deleted() {
    for shard in [0, 1] {
        World::run(4, 2, |world| async move {
            world.create_cluster(3).await;
            let bucket = bucket_in(&world, shard).await;
            fill(&world, bucket, 0..130).await;
            // A replica of less than 1 MiB is never discarded.
            let has_all = || objects(&world, "n3", shard) == 130;
            let lag = world.wait_until("n3 has all objects", has_all).await;
            assert!(lag < Duration::from_secs(1), "{lag:?}");
            set_free(&world, "n3", EXHAUSTED).await;
            fill(&world, bucket, 130..200).await;
            sleep(Duration::from_secs(40)).await;
            assert!(votes(&world, "n3", shard), "its copy is better than none");
            for key in 20..200 {
                delete(&world, bucket, key).await;
            }
            let is_discarded = || group(&world, "n3", shard).is_discarded();
            world.wait_until("n3 has made room", is_discarded).await;
            set_free(&world, "n3", 300).await;
            world
                .wait_until("n3 votes", || votes(&world, "n3", shard))
                .await;
            assert_eq!(objects(&world, "n3", shard), 20);
        });
    }
}

#[test]
fn full_majority_refuses_new_data_but_not_deletions() {
    World::run(5, 2, |world| async move {
        world.create_cluster(3).await;
        let bucket = bucket_in(&world, 1).await;
        fill(&world, bucket, 0..1).await;
        set_free(&world, "n2", CRITICAL).await;
        set_free(&world, "n3", CRITICAL).await;
        let put = put(bucket, "k", 1, Precondition::None);
        assert_eq!(world.call("n1", put).await, Err(MetadataError::Full));
        delete(&world, bucket, 0).await;
        set_free(&world, "n3", AMPLE).await;
        fill(&world, bucket, 0..1).await;
    });
}

#[test]
fn only_voter_reports_its_space_to_a_gateway() {
    World::run(5, 1, |world| async move {
        world.create_cluster(1).await;
        world.join("n2", "zone-2", 0).await;
        for (free, full_count) in [(CRITICAL, 1), (AMPLE, 0)] {
            set_free(&world, "n1", free).await;
            let full = world.node("n2").parts.service.node_space.full_nodes();
            assert_eq!(full.len(), full_count);
        }
    });
}

#[test]
fn read_does_not_wait_forever_for_a_leader_that_cannot_commit() {
    World::run(6, 1, |world| async move {
        world.create_cluster(2).await;
        let next = world.other_than(&world.leader(0).unwrap());
        for node in ["n1", "n2"] {
            let space = &world.node(node).parts.service.space;
            space.simulated_free_bytes.set(Some(EXHAUSTED << 20));
        }
        sleep(Duration::from_secs(8)).await;
        world.transfer(0, &next);
        let group = group(&world, &next, 0);
        world.wait_until("it leads", || group.is_leader()).await;
        let read = tokio::time::timeout(Duration::from_secs(60), group.read()).await;
        let error = read.unwrap().err().unwrap().to_string();
        assert!(error.contains("first commit"), "{error}");
    });
}

/// The victim fails at each stage of a change from two voters to three, and from three to two.
#[test]
fn one_of_two_voters_loses_its_log_while_the_voters_change() {
    for seed in 0..8 {
        let (grows, victim, stage) = (seed % 2 == 0, ["n1", "n2"][seed / 2 % 2], seed as u64 / 4);
        println!("grows: {grows}, victim: {victim}, stage: {stage}");
        World::run(seed as u64, 1, |world| async move {
            world.create_cluster(if grows { 2 } else { 3 }).await;
            let bucket = bucket_in(&world, 0).await;
            fill(&world, bucket, 0..3).await;
            world.use_wan_delays();
            match grows {
                true => world.join("n3", "zone-3", 1).await,
                false => world.edit("n3", |node| node.capacity_bytes = 0),
            }
            let is_joint = || group(&world, "n1", 0).voter_sets().len() > 1;
            world.wait_until("the change begins", is_joint).await;
            sleep(Duration::from_millis(70 * stage)).await;
            world.kill(victim);
            world.delete_database(victim);
            world.start(victim).await;
            let has_rejoined = || {
                group(&world, victim, 0).loss_reason().is_none()
                    && world.voters_are(if grows { 3 } else { 2 })
            };
            world.wait_until("it has rejoined", has_rejoined).await;
            assert_eq!(objects(&world, victim, 0), 3);
            fill(&world, bucket, 3..4).await;
        });
    }
}

#[test]
fn health_lists_a_revoked_voter_that_stores_no_blocks() {
    World::run(9, 1, async |world| {
        world.create_cluster(3).await;
        // Without a majority, the voters cannot be replaced.
        world.kill("n2");
        world.kill("n3");
        world.edit("n3", |node| node.standing = NodeStatus::Revoked);
        let Ok(Reply::Overview(health)) = world.call("n1", request::Health).await else {
            panic!("no report");
        };
        let mut holders = health.layout.iter().flat_map(|one| &one.placed.holders);
        assert!(holders.all(|holder| holder.key != key_of("n3")));
        let revoked = health.numbered(raft_id_of(&key_of("n3"))).unwrap();
        assert_eq!(revoked.silent.as_deref(), Some("it is no longer a member"));
    });
}

#[test]
fn full_leader_does_not_hand_over_to_a_voter_that_has_just_failed() {
    for index in 0..2 {
        World::run(10, 1, async |world| {
            world.create_cluster(3).await;
            let bucket = world.bucket("n1", "home").await;
            sleep(Duration::from_secs(40)).await;
            let (leader, mut followers) = world.voters(0).unwrap();
            followers.retain(|voter| *voter != leader);
            world.kill(&followers.remove(index));
            let read_steadily = async {
                loop {
                    let began = Instant::now();
                    let read = world.call(&leader, get(bucket, "k")).await;
                    assert_eq!(read, Err(MetadataError::NoSuchKey));
                    let time = began.elapsed();
                    assert!(time < Duration::from_millis(300), "{time:?}");
                    sleep(Duration::from_millis(100)).await;
                }
            };
            tokio::select! {
                () = set_free(&world, &leader, CRITICAL) => {}
                () = read_steadily => {}
            }
            assert!(group(&world, &followers[0], 0).is_leader());
        });
    }
}
