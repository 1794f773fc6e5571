//! Barriers between sweeps and writes, where several nodes lead shards.

use super::registry::role;
use super::*;
use metadata_state::{AnyChange, LayoutChange};
use protocol::block::Epoch;

fn witnessed_put(bucket: BucketId, key: &str, blocks: &[BlockRef], witness: &[Epoch]) -> AnyChange {
    let change = put_content(bucket, key, 1 << 20, Content::Blocks(blocks.to_vec()));
    let witness = witness.to_vec();
    AnyChange::Witnessed { change, witness }
}

async fn propose(
    world: &World,
    node: &str,
    bucket: BucketId,
    change: AnyChange,
) -> Result<Reply, MetadataError> {
    let node = world.node(node);
    let proposer = node.parts.service.proposer.clone();
    let proposed = async move { proposer.propose(proposer.shard(bucket), change).await };
    node.set.spawn_local(proposed).await.unwrap()
}

async fn raise(world: &World, node: &str, since: Epoch) -> Result<(), MetadataError> {
    let node = world.node(node);
    let sweep = node.parts.service.sweep.clone();
    let raised = async move { sweep.raise_barriers(since).await };
    node.set.spawn_local(raised).await.unwrap()
}

async fn unreferenced(
    world: &World,
    node: &str,
    blocks: Vec<BlockRef>,
    since: Epoch,
) -> Result<Vec<BlockRef>, MetadataError> {
    let node = world.node(node);
    let sweep = node.parts.service.sweep.clone();
    let task = async move { sweep.unreferenced(blocks, Some(since)).await };
    node.set.spawn_local(task).await.unwrap()
}

const STORE: u64 = 77;

fn epoch(number: u64) -> Epoch {
    let store = STORE;
    Epoch { store, number }
}

#[test]
fn barrier_refuses_writes_with_an_earlier_epoch() {
    World::run(31, 4, |world| async move {
        world.create_cluster(3).await;
        let bucket = world.bucket("n1", "home").await;
        let early = witnessed_put(bucket, "a", &[block(1)], &[epoch(1)]);
        propose(&world, "n2", bucket, early.clone()).await.unwrap();
        raise(&world, "n3", epoch(2)).await.unwrap();
        let all = vec![block(1), block(2)];
        for node in ["n1", "n2", "n3"] {
            let found = unreferenced(&world, node, all.clone(), epoch(2)).await;
            assert_eq!(found, Ok(vec![block(2)]), "{node}");
        }
        let late = witnessed_put(bucket, "b", &[block(2)], &[epoch(1)]);
        // The same applies after another node has become the leader of every shard.
        for round in 0..2 {
            for node in world.names() {
                let refused = propose(&world, &node, bucket, late.clone()).await;
                let begun = vec![epoch(2)];
                assert_eq!(
                    refused,
                    Err(MetadataError::BlocksStale(begun)),
                    "{node} {round}"
                );
            }
            if round == 0 {
                let leader = world.leader(0).unwrap();
                world.kill(&leader);
                tokio::time::sleep(Duration::from_secs(20)).await;
            }
        }
        let node = world.names().pop().unwrap();
        let again = witnessed_put(bucket, "b", &[block(2)], &[epoch(2)]);
        propose(&world, &node, bucket, again).await.unwrap();
    });
}

#[test]
fn reference_check_requires_a_committed_barrier() {
    World::run(32, 4, |world| async move {
        world.create_cluster(3).await;
        world.bucket("n1", "home").await;
        let early = unreferenced(&world, "n1", vec![block(1)], epoch(5)).await;
        assert!(
            matches!(early, Err(MetadataError::Unavailable(_))),
            "{early:?}"
        );
        world.isolate("n2");
        tokio::time::sleep(Duration::from_secs(3)).await;
        let raised = raise(&world, "n2", epoch(5)).await.unwrap_err().to_string();
        assert!(raised.contains("collection is postponed"), "{raised}");
        world.heal();
        tokio::time::sleep(Duration::from_secs(10)).await;
        raise(&world, "n2", epoch(5)).await.unwrap();
        let found = unreferenced(&world, "n2", vec![block(1)], epoch(5)).await;
        assert_eq!(found, Ok(vec![block(1)]));
        // An older epoch means a restored disk, so the node would delete blocks based on stale
        // data.
        let late = raise(&world, "n2", epoch(4)).await.unwrap_err().to_string();
        assert!(
            late.contains("collection is postponed") && late.contains("disk is older"),
            "{late}"
        );
        let is_rolled_back = |node: &str| world.node(node).parts.service.sweep.is_rolled_back();
        assert!(is_rolled_back("n2") && !is_rolled_back("n1"));
    });
}

#[test]
fn store_without_a_placement_is_swept_only_while_its_node_is_standalone() {
    async fn is_postponed(world: &World, node: &str) -> bool {
        let node = world.node(node);
        let sweep = node.parts.service.sweep.clone();
        let task = async move { sweep.delete_fenced(vec![block(1)], None).await };
        // There is no block-store here, so a deletion fails as well.
        let error = node.set.spawn_local(task).await.unwrap().unwrap_err();
        error.to_string().contains("has the layout")
    }
    World::run(34, 2, |world| async move {
        world.create_cluster(1).await;
        assert!(!is_postponed(&world, "n1").await);
        world.store_member(0).await;
        let begin = LayoutChange::Begin { role: role(1, 1) };
        world.change_layout(begin).await;
        assert!(is_postponed(&world, "n1").await);
    });
    World::run(34, 2, |world| async move {
        world.create_cluster(2).await;
        assert!(is_postponed(&world, "n2").await);
    });
}

#[test]
fn forwarded_write_with_blocks_needs_a_witness() {
    World::run(33, 2, |world| async move {
        world.create_cluster(3).await;
        let bucket = world.bucket("n1", "home").await;
        let AnyChange::Witnessed { change, .. } = witnessed_put(bucket, "k", &[block(1)], &[])
        else {
            unreachable!("a write with blocks")
        };
        let node = world.node("n1");
        let service = node.parts.service.clone();
        let asked = async move {
            let mut answers = Vec::new();
            for group in service.proposer.groups() {
                if group.is_leader() {
                    let call = Call {
                        revision: 0,
                        operation: change.clone().into(),
                    };
                    let guard = crate::serving::service::BlockGuard::Unwitnessed;
                    answers.push(
                        service
                            .answer_forwarded(2, "s3-frontend", call, guard)
                            .await,
                    );
                }
            }
            answers
        };
        for answer in node.set.spawn_local(asked).await.unwrap() {
            let taken = matches!(&answer, PeersAnswer::Asked(answer) if answer.result.is_ok());
            assert!(!taken, "{answer:?}");
        }
        std::assert_matches!(
            world.call("n1", get(bucket, "k")).await,
            Err(MetadataError::NoSuchKey)
        );
    });
}

#[test]
fn full_pass_costs_a_few_bytes_per_referenced_block() {
    World::run(34, 4, |world| async move {
        world.create_cluster(3).await;
        world.join("n4", "zone-4", 0).await;
        let bucket = world.bucket("n1", "home").await;
        for (partition, count) in [(1, 100_u16), (2, 1_000)] {
            let numbered = |number: u16| {
                let mut block = block(partition);
                block.id.0[1..3].copy_from_slice(&number.to_be_bytes());
                block
            };
            let page: Vec<BlockRef> = (0..count).map(numbered).collect();
            let mut referenced = page.clone();
            let orphan = referenced.remove(50);
            for (at, blocks) in referenced.chunks(250).enumerate() {
                let (key, size) = (format!("{count}-{at}"), (blocks.len() as u64) << 20);
                let change = put_content(bucket, &key, size, Content::Blocks(blocks.to_vec()));
                let put = AnyChange::Witnessed {
                    change,
                    witness: vec![epoch(1)],
                };
                propose(&world, "n1", bucket, put).await.unwrap();
            }
            let strays = vec![numbered(0), numbered(count - 1)];
            for (blocks, left) in [(page, vec![orphan]), (strays.clone(), strays)] {
                let (node, bytes_max) = (world.node("n4"), 250 + 5 * blocks.len());
                let sweep = node.parts.service.sweep.clone();
                let filtered = async move { sweep.filter_referenced(blocks, None).await };
                assert_eq!(node.set.spawn_local(filtered).await.unwrap(), Ok(left));
                let bytes = world.net.sweep_bytes.take();
                assert!((1..bytes_max).contains(&bytes), "{count}: {bytes}");
            }
        }
    });
}
