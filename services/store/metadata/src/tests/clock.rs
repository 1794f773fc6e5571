//! A clock jump deletes nothing, and expiry resumes once the time is known.

use super::*;
use protocol::bucket_settings::{Expiration, Lifecycle, LifecycleRule, SettingKind};
use protocol::metadata::{
    ClockReport, ObjectLock, RetentionMode, RetentionPeriod, VersionId, Versioning,
};

const DAY: i64 = 24 * 3_600_000;
const YEAR: i64 = 365 * DAY;
/// Sets a clock to 2010.
const TO_2010: i64 = -17 * YEAR;

/// An object, an upload, a retention and a snapshot, each of which expires after a week.
struct ExpiringItems {
    bucket: BucketId,
    locked: BucketId,
    version: Option<VersionId>,
}

impl ExpiringItems {
    async fn store(world: &World, node: &str) -> Self {
        let bucket = world.bucket(node, "expiring").await;
        let locked = world.bucket(node, "locked").await;
        let rule = LifecycleRule {
            enabled: true,
            expiration: Some(Expiration::Days(7)),
            abort_uploads_days: Some(7),
            ..LifecycleRule::default()
        };
        let lifecycle = Lifecycle {
            rules: vec![rule],
            ..Lifecycle::default()
        };
        let upload = new_upload();
        let default = Some((RetentionMode::Compliance, RetentionPeriod::Days(7)));
        let operations: [Operation; 6] = [
            Change::SetBucketSetting {
                name: "expiring".into(),
                bucket,
                kind: SettingKind::Lifecycle,
                document: Some(lifecycle.to_bytes()),
            }
            .into(),
            put(bucket, "k", 1, Precondition::None),
            Change::CreateUpload { bucket, upload }.into(),
            Change::TakeSnapshot {
                bucket,
                name: "week".into(),
                until_ms: Some(clock_of(world, node).await.clock_ms + 7 * DAY as u64),
            }
            .into(),
            Operation::PutVersioning {
                name: "locked".into(),
                versioning: Versioning::Enabled,
            },
            Change::PutObjectLock {
                bucket: locked,
                lock: ObjectLock { default },
            }
            .into(),
        ];
        for operation in operations {
            world.call(node, operation).await.unwrap();
        }
        let written = world.call(node, put(locked, "k", 1, Precondition::None));
        let Ok(Reply::Written { version, .. }) = written.await else {
            panic!("not written");
        };
        Self {
            bucket,
            locked,
            version,
        }
    }

    /// Tries to remove all four, and returns how many are left.
    async fn count_remaining(&self, world: &World) -> usize {
        let bucket = self.bucket;
        for node in world.names() {
            world.call(&node, Operation::RunLifecycle).await.unwrap();
            // The sweep expires snapshots first, and then fails because there is no block-store.
            let _ = world.call(&node, Operation::Sweep { grace_ms: 0 }).await;
        }
        let delete = Change::DeleteObject {
            bucket: self.locked,
            key: "k".into(),
            version: self.version,
            precondition: Precondition::None,
            bypass: false,
        };
        let upload = Operation::GetUpload {
            bucket,
            key: "k".into(),
            upload: "u".into(),
        };
        let snapshots = world.call("n1", Operation::Snapshots { bucket }).await;
        let left = [
            world.call("n1", get(bucket, "k")).await.is_ok(),
            world.call("n1", upload).await.is_ok(),
            world.call("n1", delete).await == Err(MetadataError::Locked),
            snapshots != Ok(Reply::Snapshots(Vec::new())),
        ];
        left.iter().filter(|is_left| **is_left).count()
    }
}

async fn clock_of(world: &World, node: &str) -> ClockReport {
    world.get(node, request::Clocks).await.remove(0).1
}

async fn accept(world: &World, node: &str, is_downtime: bool) -> Result<Reply, MetadataError> {
    world
        .call(node, Operation::AcceptClock { is_downtime })
        .await
}

/// Lets the nodes store and compare their times.
async fn settle() {
    tokio::time::sleep(Duration::from_secs(40)).await;
}

/// Restarts all nodes with their clocks ahead by this much.
async fn restart(world: &World, ahead_ms: i64) {
    settle().await;
    let names = world.names();
    for name in &names {
        world.kill(name);
    }
    for name in &names {
        world.set_clock(name, ahead_ms);
        world.start(name).await;
    }
    settle().await;
}

#[test]
fn jump_into_the_future_and_back_deletes_nothing() {
    World::run(1, 1, |world| async move {
        world.create_cluster(1).await;
        let stored = ExpiringItems::store(&world, "n1").await;
        world.set_clock("n1", 70 * YEAR);
        assert_eq!(stored.count_remaining(&world).await, 4);
        restart(&world, 70 * YEAR).await;
        assert_eq!(stored.count_remaining(&world).await, 4);
        assert!(!clock_of(&world, "n1").await.is_steady());

        world.set_clock("n1", 0);
        let clock = clock_of(&world, "n1").await;
        assert!(clock.is_steady() && clock.wrong_until_ms.is_some());
        let written = world.call("n1", put(stored.bucket, "new", 1, Precondition::None));
        let Ok(Reply::Written { modified_ms, .. }) = written.await else {
            panic!("not written");
        };
        assert!(modified_ms.abs_diff(clock.clock_ms) < 60_000);
        assert_eq!(stored.count_remaining(&world).await, 4);
    });
}

#[test]
fn objects_dated_2010_start_ageing_when_the_clock_is_fixed() {
    World::run(2, 1, |world| async move {
        world.set_clock("n1", TO_2010);
        world.create_cluster(1).await;
        assert!(!clock_of(&world, "n1").await.is_steady());
        assert!(accept(&world, "n1", false).await.is_err());
        let stored = ExpiringItems::store(&world, "n1").await;
        restart(&world, 0).await;
        assert_eq!(stored.count_remaining(&world).await, 4);
        // They survive even if the operator wrongly declares the jump to be downtime.
        accept(&world, "n1", true).await.unwrap();
        assert_eq!(stored.count_remaining(&world).await, 4);
        restart(&world, 9 * DAY).await;
        accept(&world, "n1", true).await.unwrap();
        assert_eq!(stored.count_remaining(&world).await, 0);
    });
}

#[test]
fn timestamps_are_never_earlier_than_the_stored_time() {
    World::run(3, 1, |world| async move {
        world.create_cluster(1).await;
        let before_ms = clock_of(&world, "n1").await.clock_ms;
        // A month without power, and a dead clock battery.
        restart(&world, TO_2010).await;
        let stored = ExpiringItems::store(&world, "n1").await;
        let Ok(Reply::Object(object)) = world.call("n1", get(stored.bucket, "k")).await else {
            panic!("no object");
        };
        assert!(object.modified_ms >= before_ms);
        world.set_clock("n1", 30 * DAY);
        accept(&world, "n1", false).await.unwrap();
        assert_eq!(stored.count_remaining(&world).await, 4);
    });
}

#[test]
fn short_downtimes_need_no_operator() {
    World::run(4, 1, |world| async move {
        world.create_cluster(1).await;
        let stored = ExpiringItems::store(&world, "n1").await;
        for nights in 1..=9 {
            restart(&world, nights * (DAY - 3_600_000)).await;
            assert!(clock_of(&world, "n1").await.is_steady());
        }
        assert_eq!(stored.count_remaining(&world).await, 0);
    });
}

#[test]
fn one_command_accepts_a_month_of_downtime_on_all_nodes() {
    World::run(5, 1, |world| async move {
        world.create_cluster(3).await;
        let stored = ExpiringItems::store(&world, "n1").await;
        restart(&world, 30 * DAY).await;
        assert_eq!(stored.count_remaining(&world).await, 4);
        assert!(clock_of(&world, "n2").await.may_be_downtime);
        accept(&world, "n2", true).await.unwrap();
        settle().await;
        for name in world.names() {
            assert!(clock_of(&world, &name).await.is_steady(), "{name}");
        }
        assert_eq!(stored.count_remaining(&world).await, 0);
    });
}

#[test]
fn leader_with_a_wrong_clock_uses_the_time_of_the_others() {
    for ahead_ms in [TO_2010, 70 * YEAR] {
        World::run(6, 1, |world| async move {
            // The founder has never had the right time.
            world.set_clock("n1", ahead_ms);
            world.create_cluster(3).await;
            settle().await;
            let stored = ExpiringItems::store(&world, "n1").await;
            let (wrong, right) = (clock_of(&world, "n1").await, clock_of(&world, "n2").await);
            assert!(wrong.is_confirmed && !wrong.is_steady(), "{wrong:?}");
            assert!(wrong.expected_ms.abs_diff(right.clock_ms) < 60_000);
            assert!(accept(&world, "n1", true).await.is_err());
            assert_eq!(stored.count_remaining(&world).await, 4);

            let leader = world.leader(0).unwrap();
            world.set_clock("n1", 0);
            world.set_clock(&leader, YEAR);
            assert_eq!(stored.count_remaining(&world).await, 4);
        });
    }
}
