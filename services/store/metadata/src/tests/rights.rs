//! Once a revocation is confirmed, it applies on every node.

use super::*;
use protocol::metadata::scope::members::{APPLICATION_PREFIX, IDENTITY_KEYS};
use protocol::metadata::{AccessKey, ROLE_PREFIX, VaultEntry, VaultSecret};

pub(super) fn new_key(id: &str) -> Operation {
    Operation::Change(Change::CreateKey {
        key: AccessKey {
            access_key: id.into(),
            secret_key: "secret".into(),
            name: format!("name of {id}"),
            root: false,
            create_buckets: true,
            created_ms: 0,
        },
    })
}

pub(super) fn drop_key(id: &str) -> Operation {
    Operation::Change(Change::DeleteKey {
        access_key: id.into(),
    })
}

pub(super) fn authorize(id: &str) -> Operation {
    Operation::Authorize {
        access_key: Some(id.into()),
        bucket: None,
    }
}

#[test]
fn deleted_key_is_invalid_on_every_node_once_confirmed() {
    World::run(9, 2, |world| async move {
        world.create_cluster(3).await;
        world.use_wan_delays();
        tokio::time::sleep(Duration::from_secs(5)).await;
        let mut longest = Duration::ZERO;
        for round in 0..10 {
            let id = format!("key-{round}");
            let node = format!("n{}", round % 3 + 1);
            world.call(&node, new_key(&id)).await.unwrap();
            for name in world.names() {
                world.call(&name, authorize(&id)).await.unwrap();
            }
            let began = Instant::now();
            world.call(&node, drop_key(&id)).await.unwrap();
            longest = longest.max(began.elapsed());
            for name in world.names() {
                let calls = world.net.calls.get();
                let asked = world.call(&name, authorize(&id)).await;
                assert_eq!(asked, Err(MetadataError::NoSuchAccessKey), "{name}");
                let is_leader = world.leader(0).as_deref() == Some(&name);
                let renewals = 4; // Renewals may happen at the same moment.
                assert!(is_leader || world.net.calls.get() < calls + renewals);
            }
        }
        println!("confirmed within {longest:?}");
        assert!(longest < Duration::from_secs(1));
    });
}

#[test]
fn unreachable_node_loses_a_permission_when_its_lease_ends() {
    World::run(10, 2, |world| async move {
        world.create_cluster(3).await;
        tokio::time::sleep(Duration::from_secs(5)).await;
        let leader = world.leader(0).unwrap();
        let bucket = world.bucket(&leader, "home").await;
        world.call(&leader, new_key("k")).await.unwrap();
        let isolated = world.other_than(&leader);
        let known = world.ask(&isolated, 0, authorize("k")).await.unwrap();
        known.result.unwrap();
        world.isolate(&isolated);
        // Its lease is still valid, so it may answer from its copy.
        world.call(&isolated, authorize("k")).await.unwrap();
        let began = Instant::now();
        let revocation = {
            let (world, leader) = (world.clone(), leader.clone());
            tokio::task::spawn_local(async move { world.call(&leader, drop_key("k")).await })
        };
        // Every use of the old permission ends before its removal is confirmed.
        let mut last_use = began;
        while !revocation.is_finished() {
            if world.node(&isolated).parts.service.registry_lease.is_held() {
                last_use = Instant::now();
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        revocation.await.unwrap().unwrap();
        let (confirmed, used) = (began.elapsed(), last_use - began);
        println!("the last use was possible after {used:?}, confirmed after {confirmed:?}");
        assert!(used > Duration::from_millis(500) && used < confirmed);
        let asked = world.call(&isolated, authorize("k")).await;
        assert!(
            matches!(asked, Err(MetadataError::Unavailable(_))),
            "{asked:?}"
        );
        let write = put(bucket, "x", 1, Precondition::None);
        let written = world
            .ask(&isolated, known.revision, write)
            .await
            .unwrap()
            .result;
        assert!(
            matches!(written, Err(MetadataError::Unavailable(_))),
            "{written:?}"
        );
        world.heal();
        let knows = async {
            while world.call(&isolated, authorize("k")).await != Err(MetadataError::NoSuchAccessKey)
            {
            }
        };
        tokio::time::timeout(Duration::from_secs(60), knows)
            .await
            .unwrap();
    });
}

#[test]
fn write_with_deleted_key_has_no_effect_after_the_deletion() {
    for seed in 100..104 {
        World::run(seed, 4, |world| async move {
            world.create_cluster(3).await;
            world.use_wan_delays();
            let bucket = world.bucket("n1", "home").await;
            world.call("n1", new_key("k")).await.unwrap();
            let shard = world.shard_of(bucket);
            let two_leaders = || {
                let (registry, data) = (world.leader(0), world.leader(shard));
                registry.is_some() && data.is_some() && registry != data
            };
            assert_ne!(shard, 0, "the test needs a bucket outside of shard 0");
            world.wait_until("two nodes lead", two_leaders).await;
            tokio::time::sleep(Duration::from_secs(8)).await;
            let (registry, data) = (world.leader(0).unwrap(), world.leader(shard).unwrap());
            let known = world.ask(&data, 0, authorize("k")).await.unwrap();
            known.result.unwrap();
            // The write is admitted and is being replicated when its node is disconnected.
            let write = {
                let (world, data, revision) = (world.clone(), data.clone(), known.revision);
                tokio::task::spawn_local(async move {
                    world
                        .ask(&data, revision, put(bucket, "x", 1, Precondition::None))
                        .await
                })
            };
            tokio::time::sleep(Duration::from_millis(world.net.roll(120))).await;
            world.isolate(&data);
            let revocation = world.call(&registry, drop_key("k")).await;
            revocation.unwrap();
            // Check all nodes: a write that has taken effect is on at least one, even if the others
            // lag.
            let took_effect = world.names().iter().any(|name| {
                let group = world.node(name).parts.store.groups()[shard].clone();
                let read = metadata_state::read(group.rows(), &get(bucket, "x"));
                read.unwrap().unwrap().is_ok()
            });
            world.heal();
            let result = write.await.unwrap().unwrap().result;
            tokio::time::sleep(Duration::from_secs(15)).await;
            let later = world.call(&registry, get(bucket, "x")).await;
            assert!(took_effect || later.is_err(), "{result:?} {later:?}");
            assert!(result.is_err() || later.is_ok());
        });
    }
}

/// Creates a cluster with the key `k`. Returns its nodes, the leader first.
async fn cluster_with_key(world: &World) -> [String; 3] {
    world.create_cluster(3).await;
    world.use_wan_delays();
    world.call("n1", new_key("k")).await.unwrap();
    tokio::time::sleep(Duration::from_secs(10)).await;
    let (leader, mut names) = (world.leader(0).unwrap(), world.names());
    names.sort_by_key(|name| *name != leader);
    names.try_into().unwrap()
}

/// Deletes the key `k`, and transfers the leadership between the proposal and its commit.
async fn drop_key_during_transfer(world: &World, caller: &str, successor: &str) {
    let registry = world.node(successor).parts.store.registry().clone();
    let term = registry.term();
    let transfer = async {
        // Longer than one message takes, and shorter than a round trip.
        tokio::time::sleep(Duration::from_millis(70)).await;
        world.transfer(0, successor);
    };
    let (result, ()) = tokio::join!(world.call(caller, drop_key("k")), transfer);
    result.unwrap();
    assert!(registry.term() > term);
}

#[test]
fn change_succeeds_during_a_transfer_of_the_leadership() {
    for caller in 0..3 {
        World::run(11, 1, |world| async move {
            let nodes = cluster_with_key(&world).await;
            drop_key_during_transfer(&world, &nodes[caller], &nodes[1]).await;
            for name in &nodes {
                let asked = world.call(name, authorize("k")).await;
                assert_eq!(asked, Err(MetadataError::NoSuchAccessKey), "{name}");
            }
        });
    }
}

/// The calls attract the leadership. Like those of release 0.3, they wait for one second.
#[test]
fn planned_transfer_delays_no_acknowledgement() {
    World::run(14, 1, |world| async move {
        let [leader, caller, _] = cluster_with_key(&world).await;
        let proposer = world.node(&caller).parts.service.proposer.clone();
        let change_until_redirected = async |series: u64| {
            tokio::time::sleep(Duration::from_millis(70 * series)).await;
            for number in 0..200 {
                let ask = PeersCall::Ask {
                    client: protocol::metadata::scope::KEYS.into(),
                    call: new_key(&format!("k{series}-{number}")).into(),
                };
                let links = proposer.peer_links();
                match links.call(&leader, &ask, Duration::from_secs(1)).await {
                    Ok(PeersAnswer::Asked(answer)) => drop(answer.result.unwrap()),
                    Ok(PeersAnswer::NotLeader { .. }) => return,
                    other => panic!("{other:?}"),
                }
            }
            panic!("{leader} still leads");
        };
        futures_util::future::join_all([0, 1, 2, 3].map(&change_until_redirected)).await;
    });
}

#[test]
fn former_leader_outlasts_the_lease_of_an_unreachable_node() {
    World::run(12, 1, |world| async move {
        let [leader, successor, isolated] = cluster_with_key(&world).await;
        let is_held = || world.node(&isolated).parts.service.registry_lease.is_held();
        world.isolate(&isolated);
        assert!(is_held());
        drop_key_during_transfer(&world, &leader, &successor).await;
        assert!(!is_held());
    });
}

#[test]
fn only_a_call_with_a_revision_needs_the_lease() {
    World::run(13, 1, |world| async move {
        let [_, _, isolated] = cluster_with_key(&world).await;
        world.isolate(&isolated);
        tokio::time::sleep(Duration::from_secs(5)).await;
        let revision = world.node(&isolated).parts.service.revision();
        for operation in [Operation::Clocks, Operation::Shards] {
            let began = Instant::now();
            world.call(&isolated, operation.clone()).await.unwrap();
            assert!(began.elapsed() < Duration::from_millis(100));
            let answer = world.ask(&isolated, revision, operation).await.unwrap();
            std::assert_matches!(answer.result, Err(MetadataError::Unavailable(_)));
        }
    });
}

/// Each node writes entries to the vault. The node `distance` places after it reads them at once,
/// with the operation that `read` makes of the name.
fn assert_vault_changes_are_visible(
    prefix: &'static str,
    distance: u32,
    read: fn(String) -> Operation,
) {
    World::run(9, 1, |world| async move {
        world.create_cluster(3).await;
        world.use_wan_delays();
        tokio::time::sleep(Duration::from_secs(5)).await;
        for round in 0..12 {
            let node = |distance| format!("n{}", (round + distance) % 3 + 1);
            let name = format!("{prefix}{round}");
            let put = Change::PutVaultEntry(VaultEntry {
                name: name.clone(),
                revision: 0,
                value: vec![1],
                due_ms: None,
                secret: VaultSecret::Plain(Vec::new()),
            });
            world.call(&node(0), put).await.unwrap();
            let found = match world.call(&node(distance), read(name.clone())).await {
                Ok(Reply::VaultEntry(entry)) => Vec::from_iter(entry),
                Ok(Reply::VaultEntries { entries, .. }) => entries,
                other => panic!("{other:?}"),
            };
            assert!(found.iter().any(|entry| entry.name == name), "{name}");
            // The next round must not depend on this round's change.
            tokio::time::sleep(Duration::from_secs(5)).await;
        }
    });
}

#[test]
fn node_reads_its_own_change_of_the_vault() {
    assert_vault_changes_are_visible("entry-", 0, |name| Operation::VaultEntry { name });
}

#[test]
fn every_node_reads_the_current_definition_of_an_application() {
    assert_vault_changes_are_visible(protocol::volumes::RECORD_PREFIX, 1, |name| {
        Operation::VaultEntry { name }
    });
}

#[test]
fn every_node_reads_the_current_login_rights_and_token_keys() {
    for prefix in [APPLICATION_PREFIX, IDENTITY_KEYS] {
        assert_vault_changes_are_visible(prefix, 1, |name| Operation::VaultEntry { name });
    }
}

#[test]
fn every_node_lists_the_current_token_keys() {
    assert_vault_changes_are_visible(IDENTITY_KEYS, 1, |prefix| Operation::ListVault {
        prefix,
        after: None,
        due_ms: None,
    });
}

#[test]
fn every_node_lists_the_current_roles_of_keys() {
    assert_vault_changes_are_visible(ROLE_PREFIX, 1, |_| Operation::ListVault {
        prefix: ROLE_PREFIX.into(),
        after: None,
        due_ms: None,
    });
}
