//! Reads under a lease need no call to another zone, and never return outdated data.

use super::*;
use metadata_state::AnyChange;
use protocol::metadata::Versioning;
use tokio::time::sleep;

/// A round trip between distant zones takes at most this long.
const ROUND_TRIP: Duration = Duration::from_millis(125);

/// Three distant zones, and a bucket whose object `k` has the value 1.
struct Site {
    world: Rc<World>,
    bucket: BucketId,
    leader: String,
    followers: [String; 2],
}

impl Site {
    async fn create(world: Rc<World>) -> Self {
        world.create_cluster(3).await;
        world.use_wan_delays();
        let bucket = world.bucket("n1", "home").await;
        // Leaders are distributed in this time.
        sleep(Duration::from_secs(5)).await;
        let leader = world.leader(world.shard_of(bucket)).unwrap();
        let mut followers = world.names();
        followers.retain(|name| *name != leader);
        let site = Self {
            world,
            bucket,
            leader,
            followers: followers.try_into().unwrap(),
        };
        site.write(&site.leader, 1).await;
        site
    }

    /// Returns how long the write took.
    async fn write(&self, node: &str, value: u64) -> Duration {
        let (began, write) = (
            Instant::now(),
            put(self.bucket, "k", value, Precondition::None),
        );
        self.world.call(node, write).await.unwrap();
        began.elapsed()
    }

    async fn read(&self, node: &str) -> Option<u64> {
        let reply = self.world.call(node, get(self.bucket, "k")).await;
        reply.ok().as_ref().map(value_of)
    }

    async fn is_leased(&self, node: &str) -> bool {
        let before = self.world.leased_reads();
        self.read(node).await;
        self.world.leased_reads() > before
    }

    /// Loads a page of ten files through each follower, and waits for their leases.
    async fn lease(&self) {
        for node in &self.followers {
            futures_util::future::join_all((0..10).map(|_| self.read(node))).await;
        }
        sleep(Duration::from_secs(4)).await;
        for node in &self.followers {
            assert!(self.is_leased(node).await, "{node} has no lease");
        }
    }
}

fn run<F: Future>(seed: u64, test: impl FnOnce(Site) -> F) {
    World::run(seed, 2, |world| async {
        test(Site::create(world).await).await
    });
}

#[test]
fn leased_reads_need_no_call_and_leases_end_with_the_reads() {
    run(40, |site| async move {
        let (world, [node, _]) = (&site.world, &site.followers);
        assert_eq!(world.net.lease_calls.get(), 0);
        site.lease().await;
        let forwarded = world.net.forwarded_calls.get();
        for _ in 0..100 {
            sleep(Duration::from_millis(130)).await;
            let began = Instant::now();
            assert_eq!(site.read(node).await, Some(1));
            let missing = world.call(node, get(site.bucket, "missing")).await;
            assert_eq!(missing, Err(MetadataError::NoSuchKey));
            let list = Operation::ListObjects {
                bucket: site.bucket,
                prefix: String::new(),
                delimiter: String::new(),
                after: None,
                limit: 10,
            };
            world.call(node, list).await.unwrap();
            assert_eq!(began.elapsed(), Duration::ZERO);
        }
        assert_eq!(world.net.forwarded_calls.get(), forwarded);

        // The next visitor comes five minutes later.
        world.skip_time(Duration::from_secs(300));
        sleep(Duration::from_secs(2)).await;
        assert!(site.is_leased(node).await);

        world.skip_time(Duration::from_secs(600));
        sleep(Duration::from_secs(2)).await;
        let calls = world.net.lease_calls.get();
        sleep(Duration::from_secs(5)).await;
        assert!(site.write(&site.leader, 2).await < ROUND_TRIP);
        assert_eq!(world.net.lease_calls.get(), calls);
    });
}

#[test]
fn only_the_first_of_frequent_writes_waits_for_leases() {
    run(41, |site| async move {
        site.lease().await;
        assert!(site.write(&site.leader, 2).await < 2 * ROUND_TRIP);
        for value in 2..10 {
            for node in &site.followers {
                let reads = futures_util::future::join_all((0..10).map(|_| site.read(node)));
                assert_eq!(reads.await, [Some(value); 10]);
            }
            sleep(Duration::from_secs(1)).await;
            assert!(site.write(&site.leader, value + 1).await < ROUND_TRIP);
        }
        site.lease().await;
        assert_eq!(site.read(&site.followers[0]).await, Some(10));
    });
}

#[test]
fn internal_command_revokes_leases_on_its_own_bucket_only() {
    run(42, |site| async move {
        site.lease().await;
        let proposer = site.world.node(&site.leader).parts.service.proposer.clone();
        let group = proposer.shard(site.bucket);
        let enable = |bucket| AnyChange::PutVersioning {
            bucket,
            versioning: Versioning::Enabled,
        };
        let other = proposer.propose(group, enable(BucketId(99))).await;
        assert_eq!(other, Err(MetadataError::NoSuchBucket));
        assert!(site.is_leased(&site.followers[0]).await);
        proposer.propose(group, enable(site.bucket)).await.unwrap();
        assert!(!site.is_leased(&site.followers[0]).await);
    });
}

#[test]
fn lost_lease_holder_delays_one_write_by_two_seconds() {
    for is_one_way in [false, true] {
        run(43, |site| async move {
            site.lease().await;
            // Without the leader of shard 0, writes would also wait for the registry lease.
            let registry_leader = site.world.leader(0).unwrap();
            let holder = site.followers.iter().find(|one| **one != registry_leader);
            let holder = holder.unwrap();
            match is_one_way {
                true => site.world.cut(&site.leader, holder),
                false => site.world.isolate(holder),
            }
            assert!(site.is_leased(holder).await);
            let waited = site.write(&site.leader, 2).await;
            assert!(waited < Duration::from_secs(2) + ROUND_TRIP, "{waited:?}");
            assert_eq!(site.read(holder).await, None);
            for value in 3..6 {
                let waited = site.write(&site.leader, value).await;
                assert!(waited < ROUND_TRIP, "{is_one_way} {value}: {waited:?}");
                sleep(Duration::from_secs(4)).await;
            }
        });
    }
}

#[test]
fn lease_expires_while_its_holder_is_suspended() {
    run(44, |site| async move {
        site.lease().await;
        site.world.isolate(&site.followers[0]);
        site.world.skip_time(Duration::from_secs(2));
        assert_eq!(site.read(&site.followers[0]).await, None);
    });
}

#[test]
fn leadership_transfer_waits_for_an_unreachable_lease_holder() {
    run(45, |site| async move {
        site.lease().await;
        let (world, [holder, successor]) = (&site.world, &site.followers);
        let shard = world.shard_of(site.bucket);
        world.isolate(holder);
        world.transfer(shard, successor);
        let has_moved = || world.node(successor).parts.store.groups()[shard].is_leader();
        let waited = world.wait_until("the successor leads", has_moved).await;
        assert!(waited < Duration::from_secs(3), "{waited:?}");
        site.write(successor, 2).await;
        assert_eq!(site.read(holder).await, None);
    });
}

#[test]
fn new_leader_does_not_wait_for_leases() {
    run(46, |site| async move {
        site.lease().await;
        site.world.kill(&site.leader);
        let elapsed = site.write(&site.followers[0], 2).await;
        assert!(elapsed < Duration::from_secs(5), "{elapsed:?}");
        for node in &site.followers {
            assert_eq!(site.read(node).await, Some(2));
        }
    });
}

#[test]
fn node_without_a_replica_uses_the_lease_of_its_zone() {
    run(47, |site| async move {
        let (world, [neighbour, _]) = (&site.world, &site.followers);
        world.join("n4", &neighbour.replace('n', "zone-"), 0).await;
        sleep(Duration::from_secs(5)).await;
        for value in 2..4 {
            for _ in 0..10 {
                assert_eq!(site.read("n4").await, Some(value - 1));
            }
            sleep(Duration::from_secs(4)).await;
            assert!(site.is_leased("n4").await);
            site.write("n4", value).await;
        }
        world.isolate(neighbour);
        assert_eq!(site.read("n4").await, Some(3));
        let began = Instant::now();
        assert_eq!(site.read("n4").await, Some(3));
        assert!(began.elapsed() < ROUND_TRIP, "the neighbour is skipped");
    });
}

#[test]
fn no_lease_is_requested_while_a_member_runs_release_0_2() {
    run(48, |site| async move {
        let [node, _] = &site.followers;
        let proposer = site.world.node(node).parts.service.proposer.clone();
        proposer.peer_links().assume_release(release::V0_2);
        for _ in 0..50 {
            assert_eq!(site.read(node).await, Some(1));
        }
        assert_eq!(site.world.net.lease_calls.get(), 0);
    });
}
