//! Tests that calls reach a shard's leader, and that the leader keeps its majority.

use super::*;

#[test]
fn former_voter_finds_the_next_leader() {
    World::run(1, 4, |world| async move {
        world.create_cluster(4).await;
        let bucket = world.bucket("n1", "home").await;
        let shard = world.shard_of(bucket);
        tokio::time::sleep(Duration::from_secs(10)).await;
        let (leader, voters) = world.voters(shard).unwrap();
        let former = voters.into_iter().find(|name| *name != leader).unwrap();
        let group = |name: &str| world.node(name).parts.store.groups()[shard].clone();
        world.edit(&former, |node| node.capacity_bytes = 0);
        let is_removed = || !group(&former).has_recent_contact();
        world.wait_until("it has left the group", is_removed).await;

        let known = group(&former).leader().unwrap();
        world.kill(&known);
        let has_leader = || world.leader(shard).is_some() && world.leader(0).is_some();
        world.wait_until("another node leads", has_leader).await;
        tokio::time::sleep(Duration::from_secs(5)).await;
        let put = put(bucket, "k", 1, Precondition::None);
        world.call(&former, put).await.unwrap();
        assert_eq!(group(&former).leader(), Some(known));
    });
}
