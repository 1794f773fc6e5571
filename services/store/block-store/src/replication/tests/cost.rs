//! The traffic, disk reads and memory of background work, each at two sizes.

use super::*;
use crate::replication::pending::TRACKED_MAX;
use crate::tests::id_of;
use protocol::block::BlockAnswer;
use tokio::time::sleep;

impl Network {
    pub(super) fn count_message(&self, message: &impl serde::Serialize) {
        let bytes = protocol::wire::encode::<protocol::copies::Copies>(message).unwrap();
        self.message_bytes.update(|all| all + bytes.len());
    }
}

impl Cluster {
    /// Three replicas and the gateway n3, which have counted their blocks as at a start.
    async fn counted() -> Self {
        let cluster = Self::of(4).await;
        cluster.set_placement(1, THREE, None).await;
        for node in 0..4 {
            for partition in 0..=u8::MAX {
                cluster
                    .replication(node)
                    .files
                    .count_partition(partition)
                    .unwrap();
            }
        }
        cluster
    }

    async fn write_all(&self, node: usize, blocks: impl Iterator<Item = [u8; 4]>) {
        let client = self.client(node);
        for bytes in blocks {
            put_small(&client, &bytes).await.unwrap();
        }
        drop(client);
        sleep(Duration::from_secs(1)).await;
    }

    fn markers(&self, node: usize) -> usize {
        files_below(&self.directories[node].path().join("owed")).len()
    }

    /// The blocks and bytes that a node reports as pending for n2, which must be all of them.
    fn owed_by(&self, node: usize) -> (u64, u64) {
        let backlog = self.replication(node).backlog().unwrap();
        assert_eq!(
            (backlog.unchecked_blocks, backlog.by_node[1].amount.blocks),
            (0, 0)
        );
        let amount = backlog.by_node[2].amount;
        (amount.blocks, amount.bytes)
    }

    /// The bytes between the nodes during some work.
    async fn traffic(&self, work: impl Future) -> usize {
        self.network.message_bytes.set(0);
        work.await;
        self.network.message_bytes.get()
    }
}

/// The contents of blocks in only four partitions, so that few blocks make these large.
fn contents() -> impl Iterator<Item = [u8; 4]> {
    (0..)
        .map(u32::to_le_bytes)
        .filter(|bytes| id_of(bytes).partition() < 4)
}

#[test]
fn backlog_for_an_absent_node_costs_no_traffic() {
    for (writer, blocks) in [(0, 60), (0, 600), (3, 100)] {
        run(async {
            let mut cluster = Cluster::counted().await;
            cluster.isolate(2);
            cluster.write_all(writer, contents().take(blocks)).await;
            let owed = (blocks as u64, 4 * blocks as u64);
            assert_eq!(cluster.owed_by(writer), owed);
            assert!(cluster.markers(writer) <= TRACKED_MAX + 4);
            assert_eq!(
                cluster
                    .traffic(cluster.replication(writer).copy_pending())
                    .await,
                0
            );
            assert!(cluster.markers(writer) <= 60);
            assert!(cluster.traffic(cluster.replication(writer).audit()).await < 400);

            cluster.crash(writer).await;
            cluster.start(writer).await;
            let replication = cluster.replication(writer);
            assert_eq!(replication.backlog().unwrap().unchecked_blocks, owed.0);
            tokio::task::spawn_local(replication.clone().run_pending_copies());
            tokio::task::spawn_local(replication.clone().run_audits());
            sleep(Duration::from_secs(60)).await;
            assert_eq!(cluster.traffic(sleep(Duration::from_secs(600))).await, 0);
            assert_eq!(
                cluster.traffic(replication.remove_strays_beyond(0)).await,
                0
            );
            assert_eq!(cluster.owed_by(writer), owed);

            cluster.heal();
            sleep(Duration::from_secs(60)).await;
            assert_eq!(cluster.blocks(2).len(), blocks);
            assert_eq!(
                (replication.pending_count(), cluster.markers(writer)),
                (0, 0)
            );
        });
    }
}

#[test]
fn copies_complete_while_an_earlier_holder_is_absent() {
    run(async {
        let cluster = Cluster::counted().await;
        cluster.isolate(2);
        cluster.write_all(0, contents().take(5)).await;
        cluster.heal();
        cluster.isolate(1);
        cluster.replication(0).copy_pending().await;
        assert_eq!((cluster.blocks(2).len(), cluster.markers(0)), (5, 0));
    });
}

#[test]
fn summary_drops_a_holder_that_has_lost_its_copies() {
    run(async {
        let cluster = Cluster::counted().await;
        cluster.isolate(2);
        cluster.write_all(0, contents().take(100)).await;
        let (writer, holder) = (cluster.replication(0), cluster.replication(1));
        writer.copy_pending().await;
        assert!(cluster.markers(0) <= 4);
        for id in cluster.blocks(1) {
            assert!(holder.files.remove(&id));
            // So that it refuses the repair.
            holder.record_swept(&id);
        }
        writer.audit().await.unwrap();
        assert_eq!(writer.backlog().unwrap().by_node[1].amount.blocks, 100);
    });
}

#[test]
fn start_reads_a_bounded_number_of_markers() {
    run(async {
        let mut cluster = Cluster::counted().await;
        cluster.isolate(2);
        cluster.write_all(0, contents().take(50)).await;
        cluster.crash(0).await;
        for number in 0..4 * TRACKED_MAX {
            let name = format!("owed/{:?}", id_of(&number.to_le_bytes()));
            std::fs::write(cluster.directories[0].path().join(name), []).unwrap();
        }
        cluster.start(0).await;
        let replication = cluster.replication(0);
        cluster.write_all(0, contents().skip(50).take(10)).await;
        assert_eq!(replication.pending.blocks.borrow().len(), TRACKED_MAX);
        replication.copy_pending().await;
        assert!(replication.backlog().unwrap().unchecked_blocks > 0);
        replication.load_unread_markers().await;
        replication.audit().await.unwrap();
        assert_eq!(cluster.owed_by(0), (60, 240));
        assert!(
            cluster.markers(0) <= 54,
            "only those of stored blocks remain"
        );
        cluster.heal();
        assert_eq!(replication.audit().await, Ok(0));
        replication.copy_pending().await;
        assert_eq!((cluster.blocks(2).len(), cluster.markers(0)), (60, 0));
    });
}

#[test]
fn audit_cost_follows_the_differences() {
    run(async {
        let (cluster, mut contents, mut costs) = (Cluster::counted().await, contents(), Vec::new());
        for blocks in [100, 900] {
            cluster.write_all(0, contents.by_ref().take(blocks)).await;
            cluster.isolate(2);
            cluster.write_all(0, contents.by_ref().take(8)).await;
            cluster.heal();
            costs.push(cluster.traffic(cluster.replication(0).audit()).await);
            assert_eq!(cluster.blocks(2), cluster.blocks(0));
        }
        assert!(costs[1] < 2 * costs[0], "{costs:?}");
        // Equal partitions are not listed: without the directories, that would fail.
        for directory in &cluster.directories {
            std::fs::remove_dir_all(directory.path().join("files")).unwrap();
        }
        assert_eq!(cluster.replication(0).audit().await, Ok(0));
    });
}

#[test]
fn audit_compares_cached_strays_once_unless_all_replicas_lose_them() {
    run(async {
        let mut cluster = Cluster::counted().await;
        let audit_bytes = async |cluster: &Cluster| {
            let gateway = cluster.replication(3);
            let audit = async { assert_eq!(gateway.audit().await, Ok(0)) };
            cluster.traffic(audit).await
        };
        cluster.write_all(3, contents().take(200)).await;
        // So that the sums of the replicas differ from those of the gateway.
        cluster.write_all(0, contents().skip(200).take(40)).await;
        let names_bytes = 3 * 200 * size_of::<BlockId>();
        assert!(audit_bytes(&cluster).await < names_bytes / 10);

        cluster.crash(3).await;
        cluster.start(3).await;
        assert!(audit_bytes(&cluster).await > names_bytes);
        assert!(audit_bytes(&cluster).await < names_bytes / 10);
        cluster.set_placement(2, THREE, None).await;
        assert!(audit_bytes(&cluster).await > names_bytes);

        for node in 0..3 {
            for id in cluster.blocks(node) {
                assert!(cluster.replication(node).files.remove(&id));
            }
        }
        audit_bytes(&cluster).await;
        assert!((0..3).all(|node| cluster.blocks(node).len() == 200));
    });
}

#[test]
fn hourly_sweep_lists_only_new_copies() {
    run(async {
        let (cluster, mut contents) = (Cluster::counted().await, contents());
        let store = &cluster.nodes[1].as_ref().unwrap().store;
        for new in [20, 5, 200, 5, 0] {
            cluster.write_all(0, contents.by_ref().take(new)).await;
            for (position, count) in [(0, new), (1, 0)] {
                let page = store
                    .next_unchecked(store.replication.session, position)
                    .await;
                std::assert_matches!(page, Ok(BlockAnswer::Unchecked { blocks, .. }) if blocks.len() == count);
            }
        }
    });
}

#[test]
fn repairs_pause_after_many_refusals_of_a_full_node() {
    run(async {
        let cluster = Cluster::counted().await;
        cluster.isolate(2);
        cluster.write_all(0, contents().take(5)).await;
        cluster.heal();
        let replication = cluster.replication(0);
        (0..1_000).for_each(|_| replication.record_full("n2"));
        assert!(!replication.copy_pending().await);
        sleep(Duration::from_secs(100)).await;
        replication.copy_pending().await;
        assert_eq!(cluster.blocks(2).len(), 5);
    });
}

#[test]
fn invalid_ranges_are_refused() {
    run(async {
        let replication = Cluster::of(1).await.replication(0);
        for (digits, prefixes) in [(8, vec![0]), (0, vec![0, 0]), (3, (0..257).collect())] {
            let answer = replication.answer_range_sums(0, digits, &prefixes);
            assert_eq!(answer, Err(BlockError::Refused("invalid ranges".into())));
        }
    });
}

#[test]
fn scrub_covers_all_blocks_in_30_days_of_daily_restarts() {
    for blocks in [30, 300] {
        run(async {
            let mut cluster = Cluster::of(1).await;
            cluster.write_all(0, (0..3).map(u32::to_le_bytes)).await;
            cluster.set_placement(1, &[&[0]], None).await;
            cluster
                .write_all(0, (3..blocks).map(u32::to_le_bytes))
                .await;
            let mut daily = Vec::new();
            // The node stays off at weekends.
            for day in (0..30).filter(|day| day % 7 < 5) {
                cluster.crash(0).await;
                cluster.start(0).await;
                let store = &cluster.nodes[0].as_ref().unwrap().store;
                if store.shared.scrubbed_ms.get() == 0 {
                    let now_ms = || (20_000 + day) * 24 * 3_600_000;
                    let mut schedule = store.load_scrub_schedule(now_ms()).await;
                    let session = crate::store::scrub::Session::new(store, 0);
                    daily.push(session.run(&mut schedule, 0, now_ms).await.unwrap());
                }
            }
            let blocks = u64::from(blocks);
            assert_ne!(cluster.replication(0).inventory().scrubbed_ms, 0);
            assert!(
                (blocks..blocks * 3 / 2).contains(&daily.iter().sum()),
                "{daily:?}"
            );
            assert!(
                daily.iter().all(|today| *today <= 5 + blocks / 5),
                "{daily:?}"
            );
        });
    }
}
