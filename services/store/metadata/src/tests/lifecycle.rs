//! How many rows the periodic lifecycle passes read, and which uploads they abort.

use super::*;
use protocol::bucket_settings::{Expiration, Lifecycle, LifecycleRule, SettingKind};

/// Runs a periodic pass, and returns the rows that it has read and removed.
async fn hourly_pass(world: &World) -> (u64, u64) {
    let node = world.node("n1");
    let service = node.parts.service.clone();
    let pass = node
        .set
        .spawn_local(async move { service.lifecycle.pass(false).await });
    match pass.await.unwrap().unwrap() {
        Reply::Expired { looked, removed } => (looked, removed),
        other => panic!("{other:?}"),
    }
}

#[test]
fn lifecycle_reads_all_rows_once_a_day_and_resumes() {
    for objects in [28, 280] {
        World::run(41, 2, |world| async move {
            world.create_cluster(1).await;
            let bucket = world.bucket("n1", "logs").await;
            let rule = LifecycleRule {
                enabled: true,
                expiration: Some(Expiration::Days(1)),
                ..LifecycleRule::default()
            };
            let lifecycle = Lifecycle {
                rules: vec![rule],
                ..Lifecycle::default()
            };
            let setting = Change::SetBucketSetting {
                name: "logs".into(),
                bucket,
                kind: SettingKind::Lifecycle,
                document: Some(lifecycle.to_bytes()),
            };
            world.call("n1", setting).await.unwrap();
            for key in 0..objects {
                world
                    .call("n1", put(bucket, &key.to_string(), 1, Precondition::None))
                    .await
                    .unwrap();
            }
            assert_eq!(hourly_pass(&world).await, (objects, 0));
            assert_eq!(hourly_pass(&world).await, (16, 0));
            world.kill("n1");
            world.start("n1").await;
            world.call("n1", get(bucket, "0")).await.unwrap();
            assert_eq!(hourly_pass(&world).await, (16.min(objects - 16), 0));
            world.skip_time(Duration::from_secs(3 * 24 * 3_600));
            assert_eq!(hourly_pass(&world).await, (objects, objects));
        });
    }
}

#[test]
fn only_the_consoles_uploads_expire_without_a_rule() {
    World::run(43, 2, |world| async move {
        world.create_cluster(1).await;
        let bucket = world.bucket("n1", "films").await;
        let console = "x-amz-meta-trousseau-console";
        for (id, header) in [("a", console), ("b", "x-amz-meta-other"), ("c", console)] {
            let upload = protocol::metadata::Upload {
                upload: id.into(),
                key: "film".into(),
                headers: vec![(header.into(), "1".into())],
                checksum: None,
                attributes: protocol::metadata::Attributes::default(),
                encryption: None,
                initiated_ms: 0,
            };
            let create = Change::CreateUpload { bucket, upload };
            world.call("n1", create).await.unwrap();
        }
        // After 3, 6, 9 and 12 days.
        for removed in [0, 0, 2, 0] {
            world.skip_time(Duration::from_secs(3 * 24 * 3_600));
            assert_eq!(hourly_pass(&world).await.1, removed);
        }
    });
}

#[test]
fn node_that_leads_no_shard_does_not_read_the_registry() {
    World::run(42, 2, |world| async move {
        world.create_cluster(1).await;
        world.join("n2", "zone-2", 0).await;
        // A gateway has no copy, so a read would fail.
        let service = world.node("n2").parts.service.clone();
        let (looked, removed) = (0, 0);
        let nothing = Reply::Expired { looked, removed };
        assert_eq!(service.lifecycle.pass(false).await, Ok(nothing));
    });
}
