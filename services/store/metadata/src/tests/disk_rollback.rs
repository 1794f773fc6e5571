//! Tests that a node whose disk was rolled back, or that has just restarted, never helps to form a
//! majority that would lose a write or allow a stale read.

use super::*;
use metadata_raft::{Consensus, PromiseState};

const ALL: [&str; 3] = ["n1", "n2", "n3"];

/// Waits until no write to a disk is in progress.
async fn wait_until_idle() {
    tokio::time::sleep(Duration::from_secs(2)).await;
}

async fn write(world: &World, node: &str, bucket: BucketId, value: u64) {
    let put = put(bucket, "k", value, Precondition::None);
    world.call(node, put).await.unwrap();
}

/// The number of shards in which a node has its Raft state.
fn intact_shards(world: &World, name: &str) -> usize {
    let node = world.node(name);
    let groups = node.parts.store.groups().iter();
    let intact_shards = groups.filter(|group| {
        let is_intact = group.loss_reason().is_none();
        is_intact && group.promise_state() == PromiseState::Intact
    });
    intact_shards.count()
}

/// How many times the nodes have reset shards because they had lost their Raft state.
fn rejoin_count(world: &World) -> u32 {
    let rejoins = |name: &String| {
        let node = world.node(name);
        let groups = node.parts.store.groups().iter();
        groups
            .map(|group| group.current_mark().rejoins)
            .sum::<u32>()
    };
    world.names().iter().map(rejoins).sum()
}

/// Reads the value at a node, as soon as the node can answer.
async fn read_with_retries(world: &World, node: &str, bucket: BucketId) -> u64 {
    let began = Instant::now();
    loop {
        match world.call(node, get(bucket, "k")).await {
            Err(MetadataError::Unavailable(_)) if began.elapsed() < Duration::from_secs(60) => {}
            read => return value_of(&read.unwrap()),
        }
    }
}

/// Copies the disk of n3, and restores the copy after a write that only n1 and n3 have.
async fn restore_disk(world: &World, bucket: BucketId, is_running: bool, restarts: bool) {
    write(world, "n1", bucket, 1).await;
    wait_until_idle().await;
    if !is_running {
        world.kill("n3");
    }
    let copy = world.copy_of_disk("n3");
    if !is_running {
        world.start("n3").await;
    }
    if restarts {
        world.kill("n3");
        world.start("n3").await;
    }
    world
        .wait_until("all nodes are ready", || {
            world.voters_are(3) && intact_shards(world, "n3") == 4
        })
        .await;
    wait_until_idle().await;
    assert_eq!(rejoin_count(world), 0, "a restart forgets nothing");
    world.kill("n2");
    // Retry, because the killed node may have been the leader.
    while world
        .call("n1", put(bucket, "k", 2, Precondition::None))
        .await
        .is_err()
    {}
    wait_until_idle().await;
    world.kill("n3");
    world.restore_disk("n3", &copy);
    world.start("n3").await;
}

#[test]
fn restored_disk_loses_no_acknowledged_write() {
    for (seed, is_running, restarts) in [
        (1, true, false),
        (2, true, true),
        (3, false, false),
        (4, false, true),
    ] {
        println!("copied while it ran: {is_running}, restarts: {restarts}");
        World::run(seed, 4, |world| async move {
            world.create_cluster(3).await;
            let bucket = world.bucket("n1", "home").await;
            restore_disk(&world, bucket, is_running, restarts).await;
            tokio::time::sleep(Duration::from_secs(10)).await;
            assert!(intact_shards(&world, "n3") < 4);
            assert!(world.node("n3").parts.service.rollback.is_rolled_back());
            // The node that has the write stops, and the one without it starts.
            world.kill("n1");
            world.start("n2").await;
            tokio::time::sleep(Duration::from_secs(20)).await;
            let read = world.call("n2", get(bucket, "k")).await;
            assert!(
                matches!(read, Err(MetadataError::Unavailable(_))),
                "{read:?}"
            );
            // This state survives a restart.
            world.kill("n3");
            world.start("n3").await;
            tokio::time::sleep(Duration::from_secs(10)).await;
            assert!(intact_shards(&world, "n3") < 4);
            // The two intact nodes remove n3 as a voter, then resend all rows and promote it again.
            world.start("n1").await;
            world
                .wait_until("n3 has recovered", || {
                    intact_shards(&world, "n3") == 4 && world.voters_are(3)
                })
                .await;
            world
                .wait_until("n3 reports that it has recovered", || {
                    !world.node("n3").parts.service.rollback.is_rolled_back()
                })
                .await;
            for gone in ["n1", "n2"] {
                wait_until_idle().await;
                world.kill(gone);
                assert_eq!(read_with_retries(&world, "n3", bucket).await, 2);
                world.start(gone).await;
                world.wait_until("all voters", || world.voters_are(3)).await;
            }
        });
    }
}

/// The only node that can detect the rollback has restarted since; the others are offline.
#[test]
fn restarted_node_still_knows_the_progress_of_the_others() {
    World::run(10, 4, |world| async move {
        world.create_cluster(3).await;
        let bucket = world.bucket("n1", "home").await;
        write(&world, "n1", bucket, 1).await;
        wait_until_idle().await;
        let copy = world.copy_of_disk("n3");
        write(&world, "n1", bucket, 2).await;
        wait_until_idle().await;
        world.kill("n2");
        world.start("n2").await;
        world.kill("n2");
        while world
            .call("n1", put(bucket, "k", 3, Precondition::None))
            .await
            .is_err()
        {}
        wait_until_idle().await;
        world.kill("n1");
        world.kill("n3");
        world.restore_disk("n3", &copy);
        world.start("n3").await;
        world.start("n2").await;
        tokio::time::sleep(Duration::from_secs(20)).await;
        let read = world.call("n2", get(bucket, "k")).await;
        assert!(
            matches!(read, Err(MetadataError::Unavailable(_))),
            "{read:?}"
        );
        world.start("n1").await;
        world
            .wait_until("n3 has recovered", || {
                intact_shards(&world, "n3") == 4 && world.voters_are(3)
            })
            .await;
        assert_eq!(read_with_retries(&world, "n3", bucket).await, 3);
    });
}

#[test]
fn followers_know_the_latest_progress_of_their_leader() {
    World::run(9, 1, |world| async move {
        world.create_cluster(3).await;
        let bucket = world.bucket("n1", "home").await;
        write(&world, "n1", bucket, 1).await;
        wait_until_idle().await;
        let leader = world.leader(0).unwrap();
        let copy = world.copy_of_disk(&leader);
        world.kill(ALL.into_iter().find(|name| *name != leader).unwrap());
        write(&world, &leader, bucket, 2).await;
        // Far less than the time between two reports.
        tokio::time::sleep(Duration::from_millis(50)).await;
        world.kill(&leader);
        world.restore_disk(&leader, &copy);
        world.start(&leader).await;
        let is_detected = || {
            let node = world.node(&leader);
            node.parts.service.rollback.is_rolled_back()
        };
        world
            .wait_until("the rollback is detected", is_detected)
            .await;
    });
}

#[test]
fn rollback_is_no_longer_reported_when_another_node_has_taken_the_vote() {
    World::run(6, 4, |world| async move {
        world.create_cluster(4).await;
        let bucket = world.bucket("n1", "home").await;
        let shard = world.shard_of(bucket);
        // Shard 0 would readmit the node, because all storage nodes replicate it.
        assert_ne!(shard, 0);
        wait_until_idle().await;
        let (leader, voters) = world.voters(shard).unwrap();
        let victim = voters.into_iter().find(|name| *name != leader).unwrap();
        let copy = world.copy_of_disk(&victim);
        write(&world, &leader, bucket, 1).await;
        wait_until_idle().await;
        world.kill(&victim);
        world.restore_disk(&victim, &copy);
        world.start(&victim).await;
        let is_reported = || world.node(&victim).parts.service.rollback.is_rolled_back();
        world.wait_until("it is reported", is_reported).await;
        world.wait_until("it has ended", || !is_reported()).await;
        assert!(world.node(&victim).parts.store.groups()[shard].is_left_out());
    });
}

#[test]
fn founder_with_only_its_first_entries_on_disk_does_not_lead_alone() {
    World::run(8, 1, |world| async move {
        world.create_cluster(1).await;
        let bucket = world.bucket("n1", "home").await;
        for value in 0..20 {
            write(&world, "n1", bucket, value).await;
        }
        for name in ["n2", "n3"] {
            world.join(name, name, 1).await;
        }
        world.wait_until("all vote", || world.voters_are(3)).await;
        write(&world, "n2", bucket, 99).await;
        wait_until_idle().await;
        world.kill("n1");
        world.delete_database("n1");
        world.use_wan_delays();
        world.start("n1").await;
        let applied = |name| world.node(name).parts.store.registry().status().applied;
        let is_removed = || {
            let node = world.node("n1");
            node.parts.store.registry().promise_state() == PromiseState::Intact
        };
        world.wait_until("it rejoins", is_removed).await;
        let removal = applied("n2").max(applied("n3"));
        // After a short append, the leader sends the rest at once.
        let has_first_entries = || {
            let node = world.node("n1");
            let group = node.parts.store.registry();
            applied("n1") > 0 && group.durable_mark() == group.current_mark()
        };
        world.wait_until("it has begun", has_first_entries).await;
        assert!(applied("n1") < 20);
        assert!(world.node("n1").parts.store.registry().lacks_lost_entries());
        world.node("n1").parts.store.hang_log();
        let is_in_memory = || applied("n1") >= removal;
        world.wait_until("it has applied all", is_in_memory).await;
        tokio::time::sleep(Duration::from_secs(5)).await;
        world.kill("n1");
        world.start("n1").await;
        assert!(!world.node("n1").parts.store.is_alone());
        for name in ALL {
            assert_eq!(read_with_retries(&world, name, bucket).await, 99);
        }
    });
}

#[test]
fn restored_disk_does_not_lead_a_shard_in_which_it_was_alone() {
    World::run(9, 2, |world| async move {
        for name in ["n1", "n2"] {
            world.join(name, "home", 1).await;
        }
        let bucket = world.bucket("n1", "home").await;
        write(&world, "n1", bucket, 1).await;
        tokio::time::sleep(Duration::from_secs(10)).await;
        let is_alone = |shard: usize| world.node("n1").parts.store.groups()[shard].is_alone();
        assert!(!is_alone(0) && is_alone(world.shard_of(bucket)));
        let copy = world.copy_of_disk("n1");
        for name in ["n3", "n4"] {
            world.join(name, name, 1).await;
        }
        world.wait_until("all vote", || world.voters_are(3)).await;
        write(&world, "n1", bucket, 2).await;
        wait_until_idle().await;
        world.kill("n1");
        world.restore_disk("n1", &copy);
        // An election at each start would take its term beyond that of the current leader.
        for _ in 0..3 {
            world.start("n1").await;
            world.kill("n1");
        }
        world.start("n1").await;
        tokio::time::sleep(Duration::from_secs(60)).await;
        for name in world.names() {
            assert_eq!(read_with_retries(&world, &name, bucket).await, 2);
        }
    });
}

#[test]
fn node_without_its_log_does_not_elect_a_removed_voter() {
    World::run(10, 2, |world| async move {
        world.create_cluster(5).await;
        let bucket = world.bucket("n1", "home").await;
        let shard = world.shard_of(bucket);
        write(&world, "n1", bucket, 1).await;
        let (leader, mut followers) = world.voters(shard).unwrap();
        followers.retain(|name| *name != leader);
        let (removed, emptied) = (&followers[0], &followers[1]);
        world.kill(removed);
        tokio::time::sleep(Duration::from_secs(290)).await;
        let is_replaced = |name: &String| {
            let voters = world.voters(shard);
            voters.is_some_and(|(_, voters)| voters.len() == 3 && !voters.contains(name))
        };
        world
            .wait_until("one is replaced", || is_replaced(removed))
            .await;
        write(&world, &leader, bucket, 2).await;
        world.kill(emptied);
        world.delete_database(emptied);
        world.start(emptied).await;
        let is_left_out = || world.node(emptied).parts.store.groups()[shard].is_left_out();
        world.wait_until("both are replaced", is_left_out).await;
        world.start(removed).await;
        tokio::time::sleep(Duration::from_secs(30)).await;
        for name in world.names() {
            assert_eq!(read_with_retries(&world, &name, bucket).await, 2);
        }
    });
}

#[test]
fn up_to_date_copy_is_accepted() {
    World::run(5, 4, |world| async move {
        world.create_cluster(3).await;
        let bucket = world.bucket("n1", "home").await;
        write(&world, "n1", bucket, 1).await;
        wait_until_idle().await;
        world.kill("n3");
        let copy = world.copy_of_disk("n3");
        world.restore_disk("n3", &copy);
        world.start("n3").await;
        world
            .wait_until("n3 votes", || intact_shards(&world, "n3") == 4)
            .await;
    });
}

#[test]
fn restored_node_of_two_follows_the_other() {
    World::run(7, 4, |world| async move {
        world.join("n1", "zone-1", 1).await;
        world.join("n2", "zone-2", 1).await;
        world.wait_until("two voters", || world.voters_are(2)).await;
        let bucket = world.bucket("n1", "home").await;
        for (value, older) in [(1, "n1"), (2, "n2"), (3, "n1")] {
            wait_until_idle().await;
            let copy = world.copy_of_disk(older);
            write(&world, "n1", bucket, value).await;
            wait_until_idle().await;
            world.kill(older);
            world.restore_disk(older, &copy);
            world.start(older).await;
            for node in ["n1", "n2"] {
                assert_eq!(
                    read_with_retries(&world, node, bucket).await,
                    value,
                    "{older} forgot"
                );
            }
            world
                .wait_until("both nodes are intact", || {
                    intact_shards(&world, "n1") + intact_shards(&world, "n2") == 8
                })
                .await;
            world.wait_until("two voters", || world.voters_are(2)).await;
        }
        assert!(rejoin_count(&world) >= 3);
    });
}

#[test]
fn rejoining_node_of_two_elects_the_other_despite_a_longer_log() {
    World::run(1, 1, |world| async move {
        world.create_cluster(2).await;
        let bucket = world.bucket("n1", "home").await;
        write(&world, "n1", bucket, 1).await;
        wait_until_idle().await;
        let lost = world.leader(0).unwrap();
        let other = world.other_than(&lost);
        let group = world.node(&lost).parts.store.groups()[0].clone();
        // Both store the first entry, and only the leader the second. Neither is committed.
        for (from, to) in [(&other, &lost), (&lost, &other)] {
            world.cut(from, to);
            let commit = group.commit_blank_entry();
            let committed = tokio::time::timeout(Duration::from_millis(200), commit).await;
            assert!(committed.is_err());
        }
        wait_until_idle().await;
        group.record_loss("a test").unwrap();
        drop(group);
        world.kill(&lost);
        world.heal();
        world.start(&lost).await;

        assert_eq!(read_with_retries(&world, &other, bucket).await, 1);
        let has_rejoined = || intact_shards(&world, &lost) == 1;
        world.wait_until("it has rejoined", has_rejoined).await;
        write(&world, &lost, bucket, 2).await;
    });
}

#[test]
fn restored_node_of_two_rejoins_during_a_transfer_to_it() {
    World::run(11, 1, |world| async move {
        world.create_cluster(2).await;
        let bucket = world.bucket("n1", "home").await;
        tokio::time::sleep(Duration::from_secs(10)).await;
        let leader = world.leader(0).unwrap();
        let older = world.other_than(&leader);
        let copy = world.copy_of_disk(&older);
        write(&world, &leader, bucket, 1).await;
        wait_until_idle().await;
        world.kill(&older);
        world.transfer(0, &older);
        wait_until_idle().await;
        world.restore_disk(&older, &copy);
        world.start(&older).await;
        assert_eq!(read_with_retries(&world, &older, bucket).await, 1);
        let is_intact = || intact_shards(&world, &older) == 1;
        world.wait_until("it has rejoined", is_intact).await;
        assert_eq!(rejoin_count(&world), 1);
    });
}

#[test]
fn restored_node_of_two_rejoins_under_a_leader_without_a_vote() {
    World::run(11, 1, |world| async move {
        world.create_cluster(3).await;
        let bucket = world.bucket("n1", "home").await;
        tokio::time::sleep(Duration::from_secs(10)).await;
        let leader = world.leader(0).unwrap();
        let older = world.other_than(&leader);
        let copy = world.copy_of_disk(&older);
        write(&world, &leader, bucket, 1).await;
        wait_until_idle().await;
        world.edit(&leader, |node| node.capacity_bytes = 0);
        world.wait_until("two vote", || world.voters_are(2)).await;
        assert_eq!(world.leader(0), Some(leader));
        world.kill(&older);
        wait_until_idle().await;
        world.restore_disk(&older, &copy);
        world.start(&older).await;
        assert_eq!(read_with_retries(&world, &older, bucket).await, 1);
        write(&world, &older, bucket, 2).await;
        let is_intact = || intact_shards(&world, &older) == 1;
        world.wait_until("it has rejoined", is_intact).await;
        assert_eq!(rejoin_count(&world), 1);
    });
}

#[test]
fn node_that_lost_its_database_regains_its_rows_and_votes() {
    World::run(8, 4, |world| async move {
        world.create_cluster(3).await;
        let bucket = world.bucket("n1", "home").await;
        for (value, lost) in [(1, "n1"), (2, "n2")] {
            write(&world, "n1", bucket, value).await;
            wait_until_idle().await;
            world.kill(lost);
            world.delete_database(lost);
            world.start(lost).await;
            world
                .wait_until("the node is a voter", || {
                    world.voters_are(3) && intact_shards(&world, lost) == 4
                })
                .await;
            let other = if lost == "n1" { "n2" } else { "n1" };
            world.kill(other);
            assert_eq!(read_with_retries(&world, lost, bucket).await, value);
            world.start(other).await;
        }
    });
}

#[test]
fn leader_lease_survives_the_restart_of_a_voter() {
    World::run(6, 1, |world| async move {
        world.create_cluster(3).await;
        let bucket = world.bucket("n1", "home").await;
        let mut value = 0;
        let mut read = 0;
        for _ in 0..12 {
            // After the last round, the leadership may still be moving back.
            tokio::time::sleep(Duration::from_secs(10)).await;
            world.wait_until("all voters", || world.voters_are(3)).await;
            value += 1;
            write(&world, "n1", bucket, value).await;
            let leader = world.leader(0).unwrap();
            let mut others = ALL.into_iter().filter(|name| *name != leader);
            let (between, cut_off) = (others.next().unwrap(), others.next().unwrap());
            world.cut(&leader, cut_off);
            world.cut(cut_off, &leader);
            tokio::time::sleep(Duration::from_secs(4)).await;
            // From here on, the leader receives no message, but its lease stays valid briefly.
            world.kill(between);
            world.isolate(&leader);
            world.start(between).await;
            let until = Instant::now() + Duration::from_secs(3);
            let mut written = None;
            while Instant::now() < until {
                let put = put(bucket, "k", value + 1, Precondition::None);
                let writing = world.call(cut_off, put);
                if let Ok(Ok(_)) = tokio::time::timeout(Duration::from_millis(100), writing).await {
                    written = Some(value + 1);
                }
                let reading = world.call(&leader, get(bucket, "k"));
                if let Ok(Ok(reply)) =
                    tokio::time::timeout(Duration::from_millis(50), reading).await
                {
                    read += 1;
                    assert!(
                        written.is_none_or(|written| value_of(&reply) == written),
                        "a stale read"
                    );
                }
            }
            value += 1;
            world.heal();
        }
        assert!(read > 12, "the leader answers under its lease: {read}");
    });
}
