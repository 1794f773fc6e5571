//! Tests that calls reach a shard's leader, and that the leader keeps its majority.

use super::registry::role;
use super::*;
use metadata_state::LayoutChange;
use protocol::metadata::{Destination, EventPattern, LayoutEdit, Notification, NotificationRule};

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

#[test]
fn former_leader_steps_down_although_its_successor_never_reaches_it() {
    World::run(1, 1, |world| async move {
        world.create_cluster(3).await;
        let bucket = world.bucket("n1", "home").await;
        tokio::time::sleep(Duration::from_secs(10)).await;
        let former = world.leader(0).unwrap();
        let next = world.other_than(&former);
        let group = |name: &str| world.node(name).parts.store.groups()[0].clone();
        for name in world.names() {
            world.cut(&name, &former);
        }
        world.transfer(0, &next);
        let has_taken_over = || group(&next).is_leader();
        world.wait_until("the next leads", has_taken_over).await;
        world.edit(&former, |node| node.capacity_bytes = 0);
        let is_removed = || group(&next).peers().len() == 2;
        world.wait_until("it has left the group", is_removed).await;

        world.heal();
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert!(!group(&former).is_leader());
        let put = put(bucket, "k", 1, Precondition::None);
        world.call(&former, put).await.unwrap();
    });
}

#[test]
fn writes_from_outside_the_group_avoid_silent_nodes() {
    for_seeds(0..2, |seed| {
        World::run(seed, 4, |world| async move {
            world.create_cluster(4).await;
            world.join("n5", "zone-5", 0).await;
            world.join("n6", "zone-6", 0).await;
            let bucket = world.bucket("n1", "home").await;
            let shard = world.shard_of(bucket);
            tokio::time::sleep(Duration::from_secs(10)).await;
            let write = |node| world.call(node, put(bucket, "k", 1, Precondition::None));
            write("n5").await.unwrap();

            let lost = world.leader(shard).unwrap();
            world.isolate(&lost);
            world.isolate("n6");
            tokio::time::sleep(Duration::from_secs(20)).await;
            let nodes = ["n1", "n2", "n3", "n4", "n5"];
            for node in nodes.into_iter().filter(|node| *node != lost) {
                for result in futures_util::future::join_all([node; 6].map(write)).await {
                    result.unwrap();
                }
                let start = Instant::now();
                for _ in 0..6 {
                    write(node).await.unwrap();
                }
                assert!(
                    start.elapsed() < Duration::from_secs(2),
                    "{node} searches again"
                );
            }
        });
    });
}

#[test]
fn second_write_waits_for_the_successor_of_a_crashing_leader() {
    World::run(1, 1, |world| async move {
        world.create_cluster(3).await;
        let bucket = world.bucket("n1", "home").await;
        tokio::time::sleep(Duration::from_secs(10)).await;
        let leader = world.leader(0).unwrap();
        let follower = world.other_than(&leader);
        world.net.do_killed_nodes_accept.set(true);
        world.kill(&leader);
        let write = || world.call(&follower, put(bucket, "k", 1, Precondition::None));
        write().await.unwrap_err();
        write().await.unwrap();
    });
}

#[test]
fn new_node_gets_no_shard_before_the_first_layout() {
    World::run(1, 2, |world| async move {
        world.create_cluster(1).await;
        world.store_member(0).await;
        world.join("n2", "zone-2", 1).await;
        world.store_member(1).await;
        let first = world.node("n1");
        let has_others = |shard: usize| first.parts.store.groups()[shard].peers().len() > 1;
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert!(!has_others(1));

        let begin = LayoutChange::Begin { role: role(1, 1) };
        world.change_layout(begin).await;
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert!(has_others(0) && !has_others(1) && world.voters_are(1));
    });
}

#[test]
fn outdated_roster_costs_no_voter() {
    World::run(1, 1, |world| async move {
        world.create_cluster(2).await;
        world.store_member(0).await;
        world.store_member(1).await;
        for change in [
            LayoutChange::Begin { role: role(1, 1) },
            LayoutChange::Stage(LayoutEdit::Assign(role(2, 1))),
            LayoutChange::Stage(LayoutEdit::Copies(2)),
        ] {
            world.change_layout(change).await;
        }
        let service = world.node("n1").parts.service.clone();
        let shown = request::Layout::unpack(service.block_layout.report().await.unwrap());
        let applied = service.block_layout.apply(shown.unwrap().version).await;
        applied.unwrap();
        tokio::time::sleep(Duration::from_secs(5)).await;
        // Changes only the published roster, whose version is below that of the registry.
        world.edit("n2", |node| node.capacity_bytes = 0);
        tokio::time::sleep(Duration::from_secs(30)).await;
        assert!(world.voters_are(2));
    });
}

#[test]
fn heartbeats_of_an_outdated_leader_prevent_no_election() {
    World::run(3, 1, |world| async move {
        world.create_cluster(3).await;
        tokio::time::sleep(Duration::from_secs(10)).await;
        let (outdated, mut others) = world.voters(0).unwrap();
        others.retain(|name| *name != outdated);
        let leader = || {
            let leads = |name: &&String| world.node(name).parts.store.registry().is_leader();
            others.iter().find(leads)
        };
        world.isolate(&outdated);
        world
            .wait_until("a second leader", || leader().is_some())
            .await;
        // The first leader reaches the others again, but gets no response.
        world.heal();
        others.iter().for_each(|name| world.cut(name, &outdated));
        tokio::time::sleep(Duration::from_secs(10)).await;

        let second = leader().unwrap();
        world.kill(second);
        world.start(second).await;
        assert_eq!(leader(), None);
        world
            .wait_until("a third leader", || leader().is_some())
            .await;
        assert!(world.node(&outdated).parts.store.registry().is_leader());
    });
}

/// Creates three voters, the gateway `n4`, and a bucket with an event for each of `keys`.
async fn create_events(world: &World, keys: &[&str]) -> BucketId {
    world.create_cluster(3).await;
    world.join("n4", "zone-4", 0).await;
    let bucket = world.bucket("n1", "home").await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    let rule = NotificationRule {
        id: "all".into(),
        destination: Destination::Queue,
        webhook: "hook".into(),
        events: vec![EventPattern::Family(EventKind::Put)],
        prefix: None,
        suffix: None,
    };
    let change = Change::PutNotification {
        bucket,
        notification: Notification { rules: vec![rule] },
    };
    world.call("n1", change).await.unwrap();
    for key in keys {
        let put = put(bucket, key, 1, Precondition::None);
        world.call("n1", put).await.unwrap();
    }
    bucket
}

/// The keys in the next page of events.
async fn event_keys(world: &World, node: &str) -> Vec<String> {
    let webhook = "hook".into();
    let page = world.get(node, request::NextEvents { webhook }).await;
    Vec::from_iter(page.events.into_iter().map(|(_, event)| event.key))
}

#[test]
fn node_outside_a_group_gets_its_events() {
    World::run(2, 4, |world| async move {
        create_events(&world, &["k"]).await;
        for node in world.names() {
            assert_eq!(event_keys(&world, &node).await, ["k"], "{node}");
        }
    });
}

#[test]
fn hung_member_delays_one_page_and_loses_no_event() {
    World::run(2, 1, |world| async move {
        let bucket = create_events(&world, &["a", "b"]).await;
        let leader = world.leader(world.shard_of(bucket)).unwrap();
        world.cut("n4", &world.other_than(&leader));
        for is_delayed in [true, false] {
            let began = Instant::now();
            assert_eq!(event_keys(&world, "n4").await, ["a", "b"]);
            assert_eq!(began.elapsed() >= Duration::from_secs(2), is_delayed);
        }
        world.cut("n4", &leader);
        assert!(event_keys(&world, "n4").await.is_empty());
        world.heal();
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!(event_keys(&world, "n4").await, ["a", "b"]);
    });
}

#[test]
fn applications_are_not_reported_to_a_node_of_unknown_release() {
    World::run(4, 1, |world| async move {
        world.create_cluster(2).await;
        tokio::time::sleep(Duration::from_secs(10)).await;
        let follower = world.other_than(&world.leader(0).unwrap());
        let proposer = world.node(&follower).parts.service.proposer.clone();
        let report = protocol::schedule::Report {
            life: 1,
            number: 1,
            here: Default::default(),
            leads: Vec::new(),
            behind: 0,
        };
        let call = PeersCall::ReportApplications(report, Default::default());
        for (assumed, is_sent) in [(release::FIRST, false), (release::CURRENT, true)] {
            proposer.peer_links().assume_release(assumed);
            let until = Instant::now() + Duration::from_secs(1);
            let asked = proposer.ask_leader(proposer.registry(), &call, true, until);
            assert_eq!(asked.await.is_ok(), is_sent);
        }
    });
}

#[test]
fn new_majority_never_needs_a_voter_that_has_just_failed() {
    World::run(3, 1, |world| async move {
        world.create_cluster(3).await;
        let bucket = world.bucket("n1", "home").await;
        tokio::time::sleep(Duration::from_secs(10)).await;
        let leader = world.leader(0).unwrap();
        let failed = world.other_than(&leader);
        world.kill(&failed);
        let voters = [&leader, &failed].map(|name| raft_id_of(&key_of(name)));
        let node = world.node(&leader);
        let group = node.parts.store.registry().clone();
        let change = async move { group.set_voters(voters.into()).await };
        assert!(node.set.spawn_local(change).await.unwrap().is_err());
        let put = put(bucket, "k", 1, Precondition::None);
        world.call(&leader, put).await.unwrap();
        assert!(world.voters_are(3));
    });
}
