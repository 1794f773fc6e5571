//! Tests of sweeps in a cluster: individual properties, and a randomized simulation that combines
//! them. Metadata is simulated by a model: shards that refuse outdated writes, and sweeps whose
//! steps are delayed at random.

use super::*;
use crate::tests::{call, condemn, delete, id_of};
use protocol::block::BlockAnswer;
use protocol::inventory::Tally;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::HashMap;

impl Cluster {
    fn metadata(&self, node: usize) -> Client<Blocks> {
        self.nodes[node]
            .as_ref()
            .unwrap()
            .connect_with_scope("upkeep")
    }
}

async fn confirm(
    client: &Client<Blocks>,
    blocks: &[BlockRef],
    recheck: Option<&[Epoch]>,
) -> Result<Vec<Epoch>, BlockError> {
    let (blocks, recheck) = (blocks.to_vec(), recheck.map(<[Epoch]>::to_vec));
    match call(client, BlockCall::Confirm { blocks, recheck }).await? {
        (BlockAnswer::Confirmed(epochs), _) => Ok(epochs),
        other => panic!("{other:?}"),
    }
}

#[test]
fn upload_that_spans_a_move_reaches_the_new_replicas() {
    run(async {
        let cluster = Cluster::of(3).await;
        cluster.set_placement(1, &[&[0]], None).await;
        let gateway = cluster.client(2);
        let large = put_file(&gateway, &test_bytes(1, 70_000)).await.unwrap();
        let small = put_small(&gateway, &test_bytes(2, 9_000)).await.unwrap();
        cluster.set_placement(2, &[&[0]], Some(&[&[1]])).await;
        cluster.set_placement(3, &[&[1]], None).await;
        assert!(cluster.blocks(1).is_empty());
        let metadata = cluster.metadata(2);
        confirm(&metadata, &[large, small], None).await.unwrap();
        assert_eq!(cluster.blocks(1), [large.id, small.id].into());
    });
}

/// Condemns a block. Returns whether it was marked, and the sweep's epoch.
async fn condemn_one(client: &Client<Blocks>, block: &BlockRef) -> (bool, Epoch) {
    let blocks = vec![*block];
    match call(client, BlockCall::Condemn { blocks }).await.unwrap() {
        (BlockAnswer::Condemned { blocks, since, .. }, _) => (!blocks.is_empty(), since.unwrap()),
        other => panic!("{other:?}"),
    }
}

fn number_at(epochs: &[Epoch], since: Epoch) -> Option<u64> {
    let of_store = epochs.iter().find(|epoch| epoch.store == since.store);
    of_store.map(|epoch| epoch.number)
}

#[test]
fn confirmation_before_a_sweep_has_an_earlier_epoch() {
    run(async {
        let cluster = Cluster::of(3).await;
        cluster.set_placement(1, THREE, None).await;
        let (client, metadata) = (cluster.client(0), cluster.metadata(0));
        let block = put_file(&client, &test_bytes(1, 50_000)).await.unwrap();
        let before = confirm(&metadata, &[block], None).await.unwrap();
        assert!(before.len() >= 2);
        tokio::time::sleep(Duration::from_secs(5)).await;
        let sweep = cluster.metadata(1);
        let (marked, since) = condemn_one(&sweep, &block).await;
        assert!(marked);
        assert!(number_at(&before, since).is_none_or(|number| number < since.number));
        // The same answer as before, without asking other nodes.
        let still = confirm(&metadata, &[block], None).await.unwrap();
        assert!(number_at(&still, since).is_none_or(|number| number < since.number));
        let after = confirm(&metadata, &[block], Some(&[])).await.unwrap();
        assert!(number_at(&after, since).is_none_or(|number| number >= since.number));
        if number_at(&after, since).is_some() {
            assert_eq!(delete(&sweep, &[block]).await, [], "its mark was cleared");
        }
    });
}

#[test]
fn write_notices_the_sweep_of_a_copy_that_came_after_the_quorum() {
    for is_from_audit in [false, true] {
        run(async {
            let cluster = Cluster::of(3).await;
            cluster.set_placement(1, THREE, None).await;
            let delay = Duration::from_millis(500);
            cluster.network.delays.borrow_mut().insert(name(2), delay);
            if is_from_audit {
                cluster.cut(0, 2);
            }
            let (client, writer) = (cluster.client(0), cluster.replication(0));
            let block = put_small(&client, &test_bytes(1, 9_000)).await.unwrap();
            let pending = || writer.backlog().unwrap().by_node[2].amount.blocks;
            assert_eq!((cluster.holders(&block), pending()), (vec![0, 1], 1));
            tokio::time::sleep(2 * delay).await;
            if is_from_audit {
                cluster.heal();
                tokio::time::sleep(Duration::from_secs(20)).await;
                writer.audit().await.unwrap();
            }
            assert_eq!(pending(), 0);
            let sweep = cluster.metadata(2);
            let (_, since) = condemn_one(&sweep, &block).await;
            assert_eq!(delete(&sweep, &[block]).await, [block]);
            let witness = confirm(&cluster.metadata(0), &[block], None).await.unwrap();
            assert!(number_at(&witness, since).is_some_and(|number| number < since.number));
        });
    }
}

#[test]
fn copy_that_arrives_during_the_commit_counts_after_a_comparison() {
    for is_swept in [false, true] {
        run(async {
            let cluster = Cluster::of(3).await;
            cluster.set_placement(1, THREE, None).await;
            let delay = Duration::from_millis(500);
            cluster.network.delays.borrow_mut().insert(name(2), delay);
            let (client, writer) = (cluster.client(0), cluster.replication(0));
            let block = put_small(&client, &test_bytes(1, 9_000)).await.unwrap();
            let witness = confirm(&cluster.metadata(0), &[block], None).await.unwrap();
            tokio::time::sleep(2 * delay).await;
            assert_eq!((witness.len(), cluster.holders(&block).len()), (2, 3));
            let backlog = writer.backlog().unwrap();
            assert!(matches!(backlog.by_holders[..], [(0b011, _)]));
            assert_eq!(backlog.by_node[2].stalled_ms, 0, "nothing waits for it");
            if is_swept {
                let sweep = cluster.metadata(2);
                condemn_one(&sweep, &block).await;
                assert_eq!(delete(&sweep, &[block]).await, [block]);
            }
            drop(client);
            tokio::time::sleep(delay).await;
            writer.copy_pending().await;
            // A tombstone delays the repair.
            let backlog = writer.backlog().unwrap();
            let pending = (backlog.by_holders.len(), backlog.by_node[2].amount.blocks);
            assert_eq!(pending, (is_swept.into(), is_swept.into()));
        });
    }
}

/// The files whose names record the store's incarnation. Restoring a disk brings back old ones.
fn incarnations(cluster: &Cluster, node: usize) -> Vec<PathBuf> {
    files_below(&cluster.directories[node].path().join("lives"))
}

#[test]
fn restored_disk_does_not_count_for_confirmations() {
    run(async {
        let mut cluster = Cluster::of(3).await;
        cluster.set_placement(1, THREE, None).await;
        let before = incarnations(&cluster, 1);
        for _ in 0..3 {
            cluster.crash(1).await;
            cluster.start(1).await;
        }
        let block = put_file(&cluster.client(0), &test_bytes(1, 50_000))
            .await
            .unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        let (_, since) = condemn_one(&cluster.metadata(1), &block).await;
        cluster.crash(1).await;
        std::fs::rename(&incarnations(&cluster, 1)[0], &before[0]).unwrap();
        cluster.start(1).await;
        assert!(cluster.replication(1).shared.epochs.current().number < since.number);

        // The restored disk goes undetected until a write hits the barrier.
        let undetected = confirm(&cluster.metadata(0), &[block], Some(&[]))
            .await
            .unwrap();
        cluster.cut(0, 2);
        let counted = confirm(&cluster.metadata(0), &[block], Some(&[]))
            .await
            .unwrap();
        assert!(undetected.len() >= 2 && number_at(&counted, since).is_some());
        let refused = confirm(&cluster.metadata(0), &[block], Some(&[since])).await;
        let reason = refused.unwrap_err().to_string();
        assert!(reason.contains("n1: its disk is older"), "{reason}");
        cluster.heal();
        for node in [0, 2] {
            let epochs = confirm(&cluster.metadata(node), &[block], Some(&[since]))
                .await
                .unwrap();
            assert_eq!(
                (epochs.len(), number_at(&epochs, since)),
                (2, None),
                "without the restored node"
            );
        }
        assert_eq!(cluster.replication(0).rolled_back_stores.borrow().len(), 1);
        // For a write through the restored node itself, the other two nodes form a quorum. With
        // only one of them, the error names this node.
        let epochs = confirm(&cluster.metadata(1), &[block], Some(&[since]))
            .await
            .unwrap();
        assert_eq!((epochs.len(), number_at(&epochs, since)), (2, None));
        cluster.cut(1, 2);
        let refused = confirm(&cluster.metadata(1), &[block], Some(&[since])).await;
        let reason = refused.unwrap_err().to_string();
        assert!(reason.contains("this node: its disk is older"), "{reason}");
    });
}

#[test]
fn pinned_block_is_copied_again_after_remote_sweeps() {
    run(async {
        let cluster = Cluster::of(3).await;
        cluster.set_placement(1, THREE, None).await;
        let client = cluster.client(0);
        let block = put_file(&client, &test_bytes(1, 50_000)).await.unwrap();
        tokio::time::sleep(Duration::from_secs(5)).await;
        for node in [1, 2] {
            let sweep = cluster.metadata(node);
            condemn(&sweep, &[block]).await;
            assert_eq!(delete(&sweep, &[block]).await, [block]);
        }
        assert_eq!(cluster.holders(&block), [0]);
        confirm(&cluster.metadata(0), &[block], Some(&[]))
            .await
            .unwrap();
        assert!(cluster.holders(&block).len() >= 2);
        // The block is pinned on this node.
        assert!(!condemn_one(&cluster.metadata(0), &block).await.0);
    });
}

#[test]
fn confirm_fails_for_missing_blocks_and_unreachable_nodes() {
    run(async {
        let cluster = Cluster::of(3).await;
        cluster.set_placement(1, THREE, None).await;
        let block = put_file(&cluster.client(0), &test_bytes(1, 50_000))
            .await
            .unwrap();
        tokio::time::sleep(Duration::from_secs(5)).await;
        for node in 0..3 {
            let sweep = cluster.metadata(node);
            condemn(&sweep, &[block]).await;
            assert_eq!(delete(&sweep, &[block]).await, [block]);
        }
        let metadata = cluster.metadata(0);
        let gone = confirm(&metadata, &[block], None).await;
        assert_eq!(gone, Err(BlockError::NoSuchBlock));
        cluster.isolate(0);
        let inconclusive = confirm(&metadata, &[block], None).await;
        assert!(
            matches!(inconclusive, Err(BlockError::TooFewCopies(_))),
            "{inconclusive:?}"
        );
        let node = cluster.nodes[0].as_ref().unwrap();
        let frontend = node.connect_with_scope("object-blocks");
        let refused = frontend.call(&BlockCall::CondemnStrays, &[]).await;
        assert_eq!(
            refused.unwrap_err(),
            runtime::CallError::Lost,
            "connection closed"
        );
    });
}

#[test]
fn reporting_a_block_clears_its_sweep_mark() {
    run(async {
        let cluster = Cluster::of(3).await;
        cluster.set_placement(1, THREE, None).await;
        cluster.isolate(2);
        let client = cluster.client(0);
        let block = put_file(&client, &test_bytes(1, 50_000)).await.unwrap();
        cluster.heal();
        drop(client);
        tokio::time::sleep(Duration::from_millis(1)).await;
        cluster.replication(1).audit().await.unwrap();
        assert_eq!(cluster.holders(&block), [0, 1, 2]);
        let sweep = cluster.metadata(2);
        assert!(condemn_one(&sweep, &block).await.0);
        // n0 has recorded a pending copy for n2, which answers that it has the block.
        cluster.replication(0).copy_pending().await;
        assert_eq!(usage(&cluster.client(0)).await.behind, 0);
        assert_eq!(delete(&sweep, &[block]).await, []);
    });
}

fn tally(cluster: &Cluster, node: usize, block: &BlockRef) -> Tally {
    let tallies = cluster.replication(node).inventory().tallies;
    tallies[usize::from(block.id.partition())]
}

/// Three nodes, of which the first two have an unreferenced block, and leave it out of their tallies.
async fn after_an_interrupted_upload() -> (Cluster, BlockRef) {
    let cluster = Cluster::of(3).await;
    cluster.set_placement(1, THREE, None).await;
    for node in &cluster.nodes {
        let files = &node.as_ref().unwrap().store.files;
        for partition in 0..=u8::MAX {
            files.count_partition(partition).unwrap();
        }
    }
    cluster.isolate(2);
    let client = cluster.client(0);
    let block = put_file(&client, &test_bytes(1, 50_000)).await.unwrap();
    drop(client);
    cluster.network.deleted.borrow_mut().insert(block.id);
    cluster.heal();
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_ne!(tally(&cluster, 0, &block), tally(&cluster, 2, &block));
    for node in 0..2 {
        assert_eq!(cluster.replication(node).audit().await, Ok(0));
    }
    assert_eq!(cluster.holders(&block), [0, 1]);
    for node in 0..2 {
        assert_eq!(
            tally(&cluster, node, &block),
            tally(&cluster, 2, &block),
            "n{node}"
        );
    }
    (cluster, block)
}

#[test]
fn garbage_that_reaches_all_replicas_counts_on_all() {
    run(async {
        let (cluster, block) = after_an_interrupted_upload().await;
        // As if only the second node had no response from metadata, and repaired everything.
        let deleted = cluster.network.deleted.take();
        cluster.replication(1).review_unreferenced().await;
        assert_eq!(cluster.replication(1).audit().await, Ok(0));
        cluster.network.deleted.replace(deleted);
        assert_eq!(cluster.holders(&block), [0, 1, 2]);
        assert_ne!(tally(&cluster, 0, &block), tally(&cluster, 2, &block));

        assert_eq!(cluster.replication(0).audit().await, Ok(0));
        cluster.replication(0).review_unreferenced().await;
        for node in 0..2 {
            assert_eq!(
                tally(&cluster, node, &block),
                tally(&cluster, 2, &block),
                "n{node}"
            );
        }
    });
}

#[test]
fn pending_copy_of_former_garbage_is_as_old_as_its_new_reference() {
    run(async {
        let (cluster, block) = after_an_interrupted_upload().await;
        let replica = cluster.replication(1);
        tokio::time::sleep(Duration::from_secs(7_200)).await;
        cluster.isolate(2);
        cluster.network.deleted.borrow_mut().clear();
        replica.review_unreferenced().await;
        replica.copy_pending().await;
        let owed = &replica.backlog().unwrap().by_node[2];
        assert_eq!(owed.amount.bytes, u64::from(block.length));
        assert!(!owed.amount.predates_start, "{owed:?}");
        assert!((30_000..90_000).contains(&owed.amount.age_ms), "{owed:?}");
    });
}

#[test]
fn interrupted_upload_does_not_make_tallies_differ() {
    run(async {
        let (cluster, block) = after_an_interrupted_upload().await;
        cluster.replication(0).copy_pending().await;
        assert_eq!(cluster.replication(0).pending_count(), 0);

        // A later write refers to the block.
        cluster.network.deleted.borrow_mut().clear();
        for node in 0..2 {
            cluster.replication(node).review_unreferenced().await;
            assert_ne!(
                tally(&cluster, node, &block),
                tally(&cluster, 2, &block),
                "n{node}"
            );
        }
        assert_eq!(cluster.replication(0).pending_count(), 1);
        cluster.replication(0).copy_pending().await;
        assert_eq!(cluster.replication(0).pending_count(), 0);
        assert_eq!(cluster.holders(&block), [0, 1, 2]);
        assert_eq!(cluster.replication(0).audit().await, Ok(0));
        assert_eq!(tally(&cluster, 0, &block), tally(&cluster, 2, &block));
        // The answer arrives after a sweep has removed the block.
        let mut removed = block;
        removed.id.0[8] ^= 1;
        let unreferenced = BTreeSet::from([removed.id]);
        for place in [
            BlockLocation::File,
            BlockLocation::Packed { pack: 0, page: 1 },
        ] {
            removed.place = place;
            cluster
                .replication(0)
                .record_unreferenced(&[removed], &unreferenced);
            assert_eq!(
                tally(&cluster, 0, &block),
                tally(&cluster, 2, &block),
                "{place:?}"
            );
        }
    });
}

#[test]
fn returning_node_does_not_restore_deleted_blocks() {
    run(async {
        let mut cluster = Cluster::of(3).await;
        cluster.set_placement(1, THREE, None).await;
        let client = cluster.client(0);
        let deleted = put_file(&client, &test_bytes(1, 50_000)).await.unwrap();
        // A large block, which is a file.
        let lost = put_file(&client, &test_bytes(2, 100_000)).await.unwrap();
        drop(client);
        tokio::time::sleep(Duration::from_secs(5)).await;
        cluster.crash(2).await;
        for node in [0, 1] {
            let sweep = cluster.metadata(node);
            condemn(&sweep, &[deleted]).await;
            assert_eq!(delete(&sweep, &[deleted]).await, [deleted]);
        }
        cluster.network.deleted.borrow_mut().insert(deleted.id);
        // A disk has lost a block that is still referenced.
        std::fs::remove_file(cluster.file(1, &lost)).unwrap();
        // Wait until the tombstones on the other two nodes have expired.
        tokio::time::sleep(Duration::from_secs(24 * 3_600)).await;
        cluster.start(2).await;
        assert_eq!(
            cluster.replication(2).audit().await,
            Ok(0),
            "no copies are missing"
        );
        assert_eq!(cluster.holders(&deleted), [2]);
        assert_eq!(cluster.holders(&lost), [0, 1, 2]);
        let leftovers = cluster.network.leftovers.take();
        assert_eq!(leftovers, BTreeSet::from([(name(2), deleted.id)]));
        // A pending copy does not bring it back either.
        let replication = cluster.replication(2);
        replication.mark_pending(&deleted, []).await.unwrap();
        replication.copy_pending().await;
        assert_eq!(
            (replication.pending_count(), cluster.holders(&deleted)),
            (0, vec![2])
        );
    });
}

#[test]
fn joining_a_cluster_removes_all_marks() {
    run(async {
        let cluster = Cluster::of(3).await;
        let block = put_file(&cluster.client(0), &test_bytes(1, 100_000))
            .await
            .unwrap();
        tokio::time::sleep(Duration::from_millis(1)).await;
        let sweep = cluster.metadata(0);
        assert_eq!(condemn(&sweep, &[block]).await, [block]);
        cluster.set_placement(1, THREE, None).await;
        assert_eq!(delete(&sweep, &[block]).await, []);
        let next = BlockCall::CondemnNext {
            after: None,
            limit: 10,
        };
        let (shown, _) = call(&sweep, next).await.unwrap();
        std::assert_matches!(shown, BlockAnswer::Condemned { blocks, .. } if blocks == [block]);
        assert_eq!(
            delete(&sweep, &[block]).await,
            [],
            "it was listed but not marked"
        );
    });
}

#[test]
fn packed_record_is_confirmed_after_joining_a_cluster() {
    run(async {
        let cluster = Cluster::of(3).await;
        let client = cluster.client(0);
        let block = put_small(&client, &test_bytes(1, 5_000)).await.unwrap();
        cluster.set_placement(1, THREE, None).await;
        let epochs = confirm(&cluster.metadata(0), &[block], None).await.unwrap();
        assert!(epochs.len() >= 2 && cluster.holders(&block).len() >= 2);
    });
}

#[test]
fn confirm_uses_one_placement_throughout() {
    run(async {
        let cluster = Cluster::of(3).await;
        let client = cluster.client(0);
        let record = put_small(&client, &test_bytes(1, 5_000)).await.unwrap();
        let file = put_file(&client, &test_bytes(2, 100_000)).await.unwrap();
        cluster.set_placement(1, THREE, None).await;
        let replication = cluster.replication(0);
        let disk = replication.files.disk.clone();
        disk.0.hold_syncs.set(true);
        let confirming = {
            let replication = replication.clone();
            tokio::task::spawn_local(async move {
                replication
                    .confirm(vec![record, file], Some(Vec::new()))
                    .await
            })
        };
        // The record is being stored again, and the other block was not checked yet.
        while disk.0.waiting_syncs.get() == 0 {
            tokio::task::yield_now().await;
        }
        // The same nodes have other numbers in this placement.
        let mut renumbered = placement(6, 2, 3, &[&[3, 4, 5]], None);
        for (node, at) in renumbered.nodes.iter_mut().zip([3, 4, 5, 0, 1, 2]) {
            node.name = name(at);
        }
        assert!(renumbered.is_valid());
        *replication.placement_state.borrow_mut() = PlacementState::Current(Rc::new(renumbered));
        disk.release();
        let epochs = confirming.await.unwrap().unwrap();
        assert!(epochs.len() >= 2, "{epochs:?}");
    });
}

const NODES: usize = 4;
const STEPS: usize = 160;
const SEEDS: u64 = 20;
const SHARDS: usize = 2;
/// Few enough that the same contents are written repeatedly.
const CONTENTS: u64 = 6;
const KEYS: u64 = 8;
const FROM: &[&[u8]] = &[&[0, 1, 2], &[1, 2, 3], &[2, 3, 0], &[3, 0, 1]];
const TO: &[&[u8]] = &[&[1, 2, 3], &[2, 3, 0], &[3, 0, 1], &[0, 1, 2]];

/// The metadata of one shard.
#[derive(Default)]
struct Shard {
    barriers: BTreeMap<u64, u64>,
    objects: BTreeMap<u64, BlockRef>,
}

/// A write that has not reached its shard yet.
struct Write {
    key: u64,
    block: BlockRef,
    witness: Vec<Epoch>,
    node: usize,
    /// The connection that pins the block; `None` if it has ended.
    writer: Option<Client<Blocks>>,
}

/// The state of one node's sweep between simulation steps.
struct Sweep {
    client: Client<Blocks>,
    blocks: Vec<BlockRef>,
    since: Epoch,
    /// The shards that have the barrier. `checked` lists those whose references were checked.
    fenced: BTreeSet<usize>,
    checked: BTreeSet<usize>,
    strays: bool,
}

struct Simulation {
    cluster: Cluster,
    shards: Vec<Shard>,
    writes: Rc<RefCell<Vec<Write>>>,
    sweeps: HashMap<usize, Sweep>,
    version: u64,
    lists: (&'static [&'static [u8]], Option<&'static [&'static [u8]]>),
    random: StdRng,
    applied: u64,
    stale: u64,
    removed: u64,
}

/// Like [`call`], but tolerates a store that crashes during the call.
async fn try_call(client: &Client<Blocks>, call: BlockCall) -> Option<BlockAnswer> {
    client.call(&call, &[]).await.ok()?.0.ok()
}

impl Simulation {
    async fn of(seed: u64) -> Self {
        let cluster = Cluster::of(NODES).await;
        cluster.set_placement(1, FROM, None).await;
        Self {
            cluster,
            shards: (0..SHARDS).map(|_| Shard::default()).collect(),
            writes: Rc::default(),
            sweeps: HashMap::new(),
            version: 1,
            lists: (FROM, None),
            random: StdRng::seed_from_u64(seed),
            applied: 0,
            stale: 0,
            removed: 0,
        }
    }

    fn roll(&mut self, sides: usize) -> usize {
        self.random.random_range(0..sides)
    }

    /// A frontend stores a block, and its metadata requests a confirmation. This continues in the
    /// background.
    fn write(&mut self, node: usize) {
        let bytes = test_bytes(self.random.random_range(0..CONTENTS), 400);
        let key = self.random.random_range(0..KEYS);
        let (writer, metadata) = (self.cluster.client(node), self.cluster.metadata(node));
        let (writes, recheck) = (self.writes.clone(), (self.roll(4) == 0).then(Vec::new));
        let stays_connected = self.roll(3) > 0;
        tokio::task::spawn_local(async move {
            let id = id_of(&bytes);
            let hash_key = crate::tests::KEY;
            let store = BlockCall::Store {
                id,
                key: hash_key,
                bytes,
            };
            let Some(BlockAnswer::Stored(block)) = try_call(&writer, store).await else {
                return;
            };
            let blocks = vec![block];
            let confirm = BlockCall::Confirm { blocks, recheck };
            if let Some(BlockAnswer::Confirmed(witness)) = try_call(&metadata, confirm).await {
                let writer = stays_connected.then_some(writer);
                writes.borrow_mut().push(Write {
                    key,
                    block,
                    witness,
                    node,
                    writer,
                });
            }
        });
    }

    /// A write reaches its shard. If it is refused, its node requests another confirmation.
    fn apply(&mut self) {
        let count = self.writes.borrow().len();
        if count == 0 {
            return;
        }
        let at = self.roll(count);
        let mut write = self.writes.borrow_mut().swap_remove(at);
        let shard = &mut self.shards[write.key as usize % SHARDS];
        let later_barrier = |epoch: &Epoch| {
            let number = *shard.barriers.get(&epoch.store)?;
            let store = epoch.store;
            (epoch.number < number).then_some(Epoch { store, number })
        };
        let barriers: Vec<Epoch> = write.witness.iter().filter_map(later_barrier).collect();
        if barriers.is_empty() {
            shard.objects.insert(write.key, write.block);
            self.applied += 1;
            return;
        }
        self.stale += 1;
        if self.cluster.nodes[write.node].is_none() {
            return;
        }
        let (metadata, writes) = (self.cluster.metadata(write.node), self.writes.clone());
        tokio::task::spawn_local(async move {
            let blocks = vec![write.block];
            let recheck = Some(barriers);
            let confirm = BlockCall::Confirm { blocks, recheck };
            if let Some(BlockAnswer::Confirmed(witness)) = try_call(&metadata, confirm).await {
                write.witness = witness;
                writes.borrow_mut().push(write);
            }
        });
    }

    async fn begin_sweep(&mut self, node: usize, strays: bool) {
        let client = self.cluster.metadata(node);
        let condemn = match strays {
            true => BlockCall::CondemnStrays,
            false => {
                let next = BlockCall::CondemnNext {
                    after: None,
                    limit: 100,
                };
                let Some(BlockAnswer::Condemned { blocks, .. }) = try_call(&client, next).await
                else {
                    return;
                };
                BlockCall::Condemn { blocks }
            }
        };
        // Keep no strays as a read cache.
        let condemned = match strays {
            true => {
                let replication = self.cluster.replication(node);
                let blocks = replication.condemn_strays_beyond(0, replication.session);
                let since = replication.shared.epochs.advance();
                Some((blocks, since))
            }
            false => match try_call(&client, condemn).await {
                Some(BlockAnswer::Condemned { blocks, since, .. }) => {
                    Some((blocks, since.unwrap()))
                }
                _ => None,
            },
        };
        let Some((blocks, since)) = condemned else {
            return;
        };
        let sweep = Sweep {
            client,
            blocks,
            since,
            fenced: BTreeSet::new(),
            checked: BTreeSet::new(),
            strays,
        };
        self.sweeps.insert(node, sweep);
    }

    /// The next step of a node's sweep, on a random shard.
    async fn advance_sweep(&mut self, node: usize) {
        let shard = self.roll(SHARDS);
        let Some(sweep) = self.sweeps.get_mut(&node) else {
            return;
        };
        if sweep.checked.len() < SHARDS {
            if sweep.fenced.insert(shard) {
                let barriers = &mut self.shards[shard].barriers;
                let barrier = barriers.entry(sweep.since.store).or_default();
                *barrier = sweep.since.number.max(*barrier);
            } else if sweep.checked.insert(shard) && !sweep.strays {
                let objects = &self.shards[shard].objects;
                let is_referenced =
                    |block: &BlockRef| objects.values().any(|one| one.id == block.id);
                sweep.blocks.retain(|block| !is_referenced(block));
            }
            return;
        }
        let sweep = self.sweeps.remove(&node).unwrap();
        if self.cluster.nodes[node].is_none() {
            return;
        }
        let blocks = sweep.blocks;
        if sweep.strays {
            let replication = self.cluster.replication(node);
            self.removed += replication
                .drop_strays(replication.session, blocks)
                .await
                .len() as u64;
        } else if let Some(BlockAnswer::Deleted(gone)) =
            try_call(&sweep.client, BlockCall::Delete { blocks }).await
        {
            self.removed += gone.len() as u64;
        }
    }

    async fn set_placement(&mut self) {
        for node in (0..NODES).filter(|node| self.cluster.nodes[*node].is_some()) {
            let (now, next) = self.lists;
            let placement = placement(NODES, self.version, node, now, next);
            self.cluster
                .replication(node)
                .set_placement(placement)
                .await
                .unwrap();
        }
    }

    /// Begins or completes a change of the placement.
    async fn advance_placement(&mut self) {
        match self.lists {
            (now, None) => {
                let next = if now == FROM { TO } else { FROM };
                self.lists = (now, Some(next));
            }
            (_, Some(next)) => {
                for node in 0..NODES {
                    if self.cluster.nodes[node].is_none()
                        || self.cluster.replication(node).audit().await != Ok(0)
                    {
                        return;
                    }
                }
                self.lists = (next, None);
            }
        }
        self.version += 1;
        self.set_placement().await;
    }

    async fn start(&mut self, node: usize) {
        self.cluster.start(node).await;
        self.set_placement().await;
    }

    /// Updates the set of blocks that the simulated metadata reports as unreferenced.
    fn publish_deleted(&self) {
        let referenced = self.referenced();
        let all = (0..CONTENTS).map(|content| id_of(&test_bytes(content, 400)));
        let deleted = all.filter(|id| !referenced.contains_key(id)).collect();
        *self.cluster.network.deleted.borrow_mut() = deleted;
    }

    async fn step(&mut self) {
        self.publish_deleted();
        let node = self.roll(NODES);
        let up = self.cluster.nodes[node].is_some();
        match self.roll(24) {
            0..=4 if up => self.write(node),
            5..=8 => self.apply(),
            9 | 10 => {
                let key = self.random.random_range(0..KEYS);
                self.shards[key as usize % SHARDS].objects.remove(&key);
            }
            11 | 12 if up && !self.sweeps.contains_key(&node) => {
                let strays = self.roll(4) == 0;
                self.begin_sweep(node, strays).await;
            }
            11..=16 => self.advance_sweep(node).await,
            17 => {
                let other = self.roll(NODES);
                self.cluster.cut(node, other);
            }
            18 => self.cluster.heal(),
            19 if up => {
                self.sweeps.remove(&node);
                self.cluster.crash(node).await;
            }
            19 | 20 if !up => self.start(node).await,
            20 => {
                let replication = self.cluster.replication(node);
                let audit = self.roll(3) == 0;
                tokio::task::spawn_local(async move {
                    replication.copy_pending().await;
                    if audit {
                        let _ = replication.audit().await;
                    }
                });
            }
            21 => {
                let delay = Duration::from_millis(self.random.random_range(0..2_000));
                self.cluster
                    .network
                    .delays
                    .borrow_mut()
                    .insert(name(node), delay);
            }
            22 if self.roll(4) == 0 => self.advance_placement().await,
            _ => {
                // A writer disconnects, which removes its pins.
                if let Some(write) = self.writes.borrow_mut().first_mut() {
                    write.writer = None;
                }
            }
        }
        let pause = Duration::from_millis(self.random.random_range(0..500));
        tokio::time::sleep(pause).await;
    }

    fn referenced(&self) -> BTreeMap<BlockId, BlockRef> {
        let objects = self.shards.iter().flat_map(|shard| shard.objects.values());
        objects.map(|block| (block.id, *block)).collect()
    }

    /// Every referenced block is on at least two of its three replicas.
    fn check_invariants(&self, when: &str) {
        for block in self.referenced().values() {
            let holders = self.cluster.holders(block);
            assert!(holders.len() >= 2, "{when}: {:?} on {holders:?}", block.id);
        }
        for node in (0..NODES).filter(|node| self.cluster.nodes[*node].is_some()) {
            let rolled_back = self.cluster.replication(node);
            let rolled_back = rolled_back.rolled_back_stores.borrow();
            assert!(
                rolled_back.is_empty(),
                "{when}: no disk was restored: {rolled_back:?}"
            );
        }
    }

    /// Without further faults, exactly the referenced blocks remain, each on its replicas.
    async fn end(mut self) -> (u64, u64, u64) {
        self.cluster.heal();
        self.cluster.network.delays.borrow_mut().clear();
        for node in 0..NODES {
            if self.cluster.nodes[node].is_none() {
                self.start(node).await;
            }
        }
        tokio::time::sleep(Duration::from_secs(300)).await;
        self.writes.borrow_mut().clear();
        self.sweeps.clear();
        self.publish_deleted();
        tokio::time::sleep(Duration::from_secs(300)).await;
        if self.lists.1.is_some() {
            self.advance_placement().await;
        }
        for node in 0..NODES {
            self.cluster.replication(node).copy_pending().await;
            assert_eq!(self.cluster.replication(node).audit().await, Ok(0));
            assert_eq!(self.cluster.replication(node).pending_count(), 0);
        }
        for strays in [true, false] {
            for node in 0..NODES {
                self.begin_sweep(node, strays).await;
                while self.sweeps.contains_key(&node) {
                    self.advance_sweep(node).await;
                }
            }
        }
        let referenced = self.referenced();
        for node in 0..NODES {
            let (now, next) = self.lists;
            assert_eq!(next, None);
            let here = |block: &&BlockRef| {
                now[usize::from(block.id.0[0]) % now.len()].contains(&(node as u8))
            };
            let expected: BTreeSet<BlockId> = referenced
                .values()
                .filter(here)
                .map(|block| block.id)
                .collect();
            assert_eq!(self.cluster.blocks(node), expected, "n{node}");
        }
        (self.applied, self.stale, self.removed)
    }
}

#[test]
fn random_sweeps_remove_all_garbage_and_nothing_else() {
    let one: Option<u64> = std::env::var("SEED")
        .ok()
        .and_then(|seed| seed.parse().ok());
    let many = std::env::var("SEEDS")
        .ok()
        .and_then(|seeds| seeds.parse().ok());
    let seeds = one.map_or(0..many.unwrap_or(SEEDS), |seed| seed..seed + 1);
    let totals = Rc::new(Cell::new((0, 0, 0)));
    for seed in seeds {
        eprintln!("seed {seed} (SEED={seed} repeats it)");
        let totals = totals.clone();
        run(async move {
            let mut simulation = Simulation::of(seed).await;
            for step in 0..STEPS {
                simulation.step().await;
                simulation.check_invariants(&format!("step {step}"));
            }
            let (applied, stale, removed) = simulation.end().await;
            let (a, s, r) = totals.get();
            totals.set((a + applied, s + stale, r + removed));
        });
    }
    let (applied, stale, removed) = totals.get();
    eprintln!(
        "{applied} writes succeeded, {stale} were refused as outdated, {removed} copies were removed"
    );
    if one.is_none() {
        assert!(applied > 0 && stale > 0 && removed > 0);
    }
}
