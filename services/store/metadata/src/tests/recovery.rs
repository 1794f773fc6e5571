//! Disaster recovery of the shards. The exclusion and the layout need membership and block-stores,
//! so `qemu-tests/cluster/test_recovery.py` tests them.

use super::{World, get, key_of, put, value_of};
use crate::cluster::recovery::Coordinator;
use crate::serving::service::Service;
use metadata_raft::{Mark, Peer, raft_id_of};
use protocol::cluster::{NodeEntry, NodeStatus};
use protocol::metadata::{BucketId, MetadataError, Operation, Precondition, Reply};
use protocol::recovery::Ballot;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

impl World {
    /// Runs `work` as a task of a node.
    async fn run_on_node<T: 'static>(
        &self,
        name: &str,
        work: impl AsyncFnOnce(Rc<Service>) -> T + 'static,
    ) -> T {
        let task = {
            let node = self.node(name);
            let service = node.parts.service.clone();
            node.set.spawn_local(async move { work(service).await })
        };
        task.await.unwrap()
    }

    /// Gives every shard a quorum among the running nodes, with `coordinator` as the coordinator.
    async fn restore_quorums(&self, coordinator: &str) -> Result<(), String> {
        let roster = self.roster.borrow().clone().unwrap();
        let names = self.names();
        let entry = |name: &String| roster.named(name).unwrap().clone();
        let survivors: Vec<NodeEntry> = names.iter().map(entry).collect();
        for shard in 0..self.shards as usize {
            let mut replicas = Vec::new();
            for name in &names {
                let replica = self.run_on_node(name, async move |service| {
                    service.proposer.groups()[shard].replica().await.unwrap()
                });
                replicas.push(replica.await);
            }
            let survivors = survivors.clone();
            let restored = self.run_on_node(coordinator, async move |service| {
                let coordinator = Coordinator {
                    service: &service,
                    survivors,
                    lost: Vec::new(),
                };
                coordinator.restore_quorum(shard as u16, &replicas).await
            });
            restored.await?;
        }
        Ok(())
    }

    /// Revokes the nodes that are not running, and waits until all others vote in every shard.
    async fn finish_recovery(&self) {
        let (names, roster) = (self.names(), self.roster.borrow().clone().unwrap());
        for lost in roster.members().filter(|node| !names.contains(&node.name)) {
            self.edit(&lost.name, |node| node.standing = NodeStatus::Revoked);
        }
        let all_vote = || self.voters_are(names.len());
        self.wait_until("all survivors vote", all_vote).await;
        // The leadership moves to the voter that round-robin assignment selects.
        sleep(Duration::from_secs(5)).await;
        let leader = self.leader(0).unwrap();
        let matched = self.run_on_node(&leader, async |service| {
            service.buckets.reconcile_with_registry().await
        });
        matched.await.unwrap();
    }

    async fn store(&self, name: &str, bucket: BucketId, value: u64) {
        let put = put(bucket, "key", value, Precondition::None);
        self.call(name, put).await.unwrap();
    }

    async fn load(&self, name: &str, bucket: BucketId) -> Result<u64, MetadataError> {
        let found = self.call(name, get(bucket, "key")).await;
        found.map(|reply| value_of(&reply))
    }
}

#[test]
fn survivors_continue_from_the_most_advanced_replica() {
    for lagging in 0..2 {
        World::run(lagging as u64, 1, async |world| {
            world.create_cluster(5).await;
            let bucket = world.bucket("n1", "home").await;
            world.store("n1", bucket, 1).await;
            sleep(Duration::from_secs(10)).await;
            let (_, voters) = world.voters(0).unwrap();
            let mut survivors = world.names();
            survivors.retain(|name| !voters.contains(name));
            world.isolate(&survivors[lagging]);
            world.store(&voters[0], bucket, 2).await;
            sleep(Duration::from_secs(1)).await;
            voters.iter().for_each(|name| world.kill(name));
            world.heal();
            assert!(world.load(&survivors[0], bucket).await.is_err());

            // Two recoveries run concurrently. One of them may fail and ask for a retry.
            let both = survivors.iter().map(|name| world.restore_quorums(name));
            let results = futures_util::future::join_all(both).await;
            assert!(results.iter().any(Result::is_ok), "{results:?}");
            world.finish_recovery().await;
            for name in &survivors {
                assert_eq!(world.load(name, bucket).await, Ok(2));
            }
            world.store(&survivors[lagging], bucket, 3).await;
            assert_eq!(world.load(&survivors[1 - lagging], bucket).await, Ok(3));
        });
    }
}

#[test]
fn interrupted_recovery_is_overridden_by_the_next() {
    World::run(3, 2, async |world| {
        world.create_cluster(3).await;
        let bucket = world.bucket("n1", "home").await;
        world.store("n1", bucket, 1).await;
        sleep(Duration::from_secs(1)).await;
        world.kill("n1");
        world.kill("n2");
        let ballot = |number| Ballot { term: 50, number };
        let promoted = world.run_on_node("n3", async move |service| {
            let group = service.proposer.registry();
            group.fence(ballot(1)).await.unwrap();
            group.fence(ballot(2)).await.unwrap();
            assert!(group.fence(ballot(1)).await.is_err());
            let own = (service.proposer.store().raft_id(), Peer::default());
            let members = BTreeMap::from([own]);
            group.promote(ballot(1), members, Mark::default()).await
        });
        assert!(promoted.await.is_err());
        for _ in 0..2 {
            world.kill("n3");
            world.start("n3").await;
            world.restore_quorums("n3").await.unwrap();
        }
        world.finish_recovery().await;
        assert_eq!(world.load("n3", bucket).await, Ok(1));
        world.store("n3", bucket, 2).await;
    });
}

#[test]
fn interrupted_change_of_voters_is_reported_and_recovered() {
    // From two voters to one, and from three to two. Both changes need the lost node.
    for nodes in [2, 3] {
        World::run(6, 1, async |world| {
            world.create_cluster(nodes).await;
            let bucket = world.bucket("n1", "home").await;
            world.store("n1", bucket, 1).await;
            world.use_wan_delays();
            sleep(Duration::from_secs(10)).await;
            let leader = world.leader(0).unwrap();
            let lost = world.other_than(&leader);
            let raft_id = |name: &String| raft_id_of(&key_of(name));
            let old = Vec::from_iter(world.names().iter().map(raft_id));
            let new = [&leader, &lost].into_iter().take(old.len() - 1);
            let new = new.map(raft_id).collect();
            let group = world.node(&leader).parts.store.registry().clone();
            let changing = group.clone();
            let change = async move { changing.set_voters(new).await };
            world.node(&leader).set.spawn_local(change);
            let has_begun = || group.members().is_none();
            world.wait_until("the change begins", has_begun).await;
            world.kill(&lost);
            let health = group.health();
            assert_eq!(
                (&health.voters, health.current.as_ref()),
                (&old, Some(&old))
            );

            sleep(Duration::from_secs(20)).await;
            let health = group.health();
            assert_eq!((health.voters, health.current), (old, None));

            world.restore_quorums(&leader).await.unwrap();
            world.finish_recovery().await;
            assert_eq!(world.load(&leader, bucket).await, Ok(1));
            world.store(&leader, bucket, 2).await;
        });
    }
}

#[test]
fn survivor_on_an_earlier_copy_of_its_disk_can_continue() {
    World::run(4, 1, async |world| {
        world.create_cluster(3).await;
        let bucket = world.bucket("n1", "home").await;
        world.store("n1", bucket, 1).await;
        sleep(Duration::from_secs(5)).await;
        let copy = world.copy_of_disk("n3");
        world.store("n1", bucket, 2).await;
        sleep(Duration::from_secs(5)).await;
        world.kill("n3");
        world.kill("n2");
        world.restore_disk("n3", &copy);
        world.start("n3").await;
        sleep(Duration::from_secs(5)).await;
        let registry = || world.node("n3").parts.store.registry().clone();
        assert!(registry().loss_reason().is_some());
        world.kill("n1");
        world.restore_quorums("n3").await.unwrap();
        world.finish_recovery().await;
        assert_eq!(world.load("n3", bucket).await, Ok(1));
        assert_eq!(registry().loss_reason(), None);
    });
}

#[test]
fn buckets_match_after_shards_continue_from_different_times() {
    World::run(5, 1, async |world| {
        world.create_cluster(1).await;
        let emptied = world.bucket("n1", "emptied").await;
        let unregistered = BucketId(emptied.0 + 1);
        let diverge = world.run_on_node("n1", async move |service| {
            use metadata_state::AnyChange::{CloseBucket, ForgetBucket, OpenBucket};
            let open = OpenBucket {
                id: unregistered,
                name: "emptied".into(),
                locked: false,
            };
            for change in [
                CloseBucket { id: emptied },
                ForgetBucket { id: emptied },
                open,
            ] {
                let group = service.proposer.registry();
                service.proposer.propose(group, change).await.unwrap();
            }
        });
        diverge.await;
        world.store("n1", unregistered, 7).await;
        for _ in 0..2 {
            world.finish_recovery().await;
        }
        world.store("n1", emptied, 1).await;
        let find = Operation::Authorize {
            access_key: None,
            bucket: Some(format!("recovered-{}", unregistered.0)),
        };
        let Ok(Reply::Authorized { bucket, .. }) = world.call("n1", find).await else {
            panic!("no answer");
        };
        assert_eq!(world.load("n1", bucket.unwrap().id).await, Ok(7));
        assert_eq!(world.bucket("n1", "next").await.0, unregistered.0 + 1);
    });
}

#[test]
fn shard_starts_empty_if_only_discarded_replicas_survive() {
    World::run(7, 2, async |world| {
        world.create_cluster(5).await;
        let bucket = world.bucket("n1", "home").await;
        assert_eq!(world.shard_of(bucket), 1);
        world.store("n1", bucket, 1).await;
        let (_, voters) = world.voters(1).unwrap();
        let survivors = &voters[..2];
        let set_free = |name: &str, bytes| {
            world
                .node(name)
                .parts
                .service
                .space
                .simulated_free_bytes
                .set(bytes);
        };
        for name in survivors {
            set_free(name, Some(200 << 20));
            let is_discarded = || world.node(name).parts.store.groups()[1].is_discarded();
            world.wait_until("it has discarded", is_discarded).await;
        }
        for name in world.names() {
            match survivors.contains(&name) {
                true => set_free(&name, None),
                false => world.kill(&name),
            }
        }
        sleep(Duration::from_secs(10)).await;
        world.restore_quorums(&survivors[0]).await.unwrap();
        world.finish_recovery().await;
        assert!(world.load(&survivors[0], bucket).await.is_err());
        world.store(&survivors[0], bucket, 2).await;
        assert_eq!(world.load(&survivors[1], bucket).await, Ok(2));
    });
}
