//! Tests of blocks that leave their zone once, and are forwarded.

use super::slow_links::{BLOCK, Line};
use super::*;
use futures_util::stream::{StreamExt, iter};
use protocol::copies::ForwardRequest;
use std::ops::Range;

const KBIT: u32 = 20_000;
const MEDIUM: usize = 1_000_000;

/// What an upload through `n0` has cost.
#[derive(Debug)]
struct Cost {
    seconds: f64,
    /// Its rate as a share of [`KBIT`].
    share: f64,
    /// The bytes that `n0` has sent per byte.
    copies: f64,
    /// The seconds from the last acknowledgement to the last copy.
    lag: f64,
}

async fn homes(nodes: usize, now: &[&[u8]], next: Option<&[&[u8]]>) -> Cluster {
    let cluster = Cluster::of(nodes).await;
    cluster.set_placement(1, now, next).await;
    cluster.slow_down(KBIT).await;
    cluster
}

impl Cluster {
    /// Writes up to ten blocks at a time, and waits until the transfers have ended. All replicas
    /// except `absent` must then have the blocks.
    async fn upload(&self, seeds: Range<u64>, length: usize, absent: Option<u8>) -> Cost {
        let (client, writer, start) = (self.client(0), self.replication(0), Instant::now());
        let sent_to = |node| self.network.transmitted("n0", &name(node));
        let sent = || (0..self.nodes.len()).map(sent_to).sum::<u64>();
        let before = sent();
        let write = async |seed| {
            let bytes = test_bytes(seed, 1_009).repeat(length / 1_000);
            put_file(&client, &bytes[..length]).await.unwrap()
        };
        let blocks: Vec<_> = iter(seeds).map(write).buffer_unordered(10).collect().await;
        let seconds = start.elapsed().as_secs_f64();
        for block in &blocks {
            let others = writer.replicas(&block.id).unwrap().others().into_iter();
            for node in others.filter(|node| Some(*node) != absent).map(usize::from) {
                let queue = writer.transfer_queue(&name(node));
                while queue.transfers.get(&block.id).is_some() {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                assert!(self.holders(block).contains(&node));
            }
        }
        let bytes = (blocks.len() * length) as f64;
        let cost = Cost {
            seconds,
            share: bytes / seconds / f64::from(KBIT * 125),
            copies: (sent() - before) as f64 / bytes,
            lag: start.elapsed().as_secs_f64() - seconds,
        };
        eprintln!("{} blocks of {length} bytes: {cost:.2?}", blocks.len()); // shown on failure
        cost
    }

    /// The blocks that `n0` reports as missing on other nodes.
    fn reported_missing(&self) -> u64 {
        let nodes = self.replication(0).backlog().unwrap().by_node;
        nodes.iter().map(|node| node.amount.blocks).sum()
    }
}

#[test]
fn one_copy_leaves_the_zone_and_is_forwarded_on_arrival() {
    for (count, length) in [(1, BLOCK), (6, BLOCK), (40, 300_000), (120, 100_000)] {
        run(async {
            let cluster = homes(3, THREE, None).await;
            let cost = cluster.upload(0..count, length, None).await;
            assert!(cost.share > 0.9 && cost.copies < 1.07 && cost.lag < 0.5);
            assert_eq!(cluster.reported_missing(), 0);
        });
    }
}

#[test]
fn gateways_five_homes_and_moves_send_one_copy() {
    let five: &[&[u8]] = &[&[0, 1, 2], &[1, 2, 3], &[2, 3, 4], &[3, 4, 0], &[4, 0, 1]];
    let others: &[&[u8]] = &[&[1, 3, 4]];
    for (now, next) in [(others, None), (five, None), (THREE, Some(others))] {
        run(async {
            let cost = homes(5, now, next).await.upload(0..12, MEDIUM, None).await;
            assert!(cost.share > 0.85 && cost.copies == 1.0);
        });
    }
}

#[test]
fn block_enters_each_zone_once() {
    run(async {
        let (cluster, zones) = (Cluster::of(5).await, ["a", "b", "c", "b", "a"]);
        for node in 0..5 {
            let mut placement = placement(5, 1, node, THREE, Some(&[&[2, 3, 4]]));
            for (node, zone) in placement.nodes.iter_mut().zip(zones) {
                node.zone = zone.into();
            }
            cluster
                .replication(node)
                .set_placement(placement)
                .await
                .unwrap();
        }
        cluster.slow_down(KBIT).await;
        cluster.upload(0..6, MEDIUM, None).await;
        let pairs = (0..5).flat_map(|from| (0..5).map(move |to| (from, to)));
        let crossing = pairs.filter(|(from, to)| zones[*from] != zones[*to]);
        let bytes = crossing.map(|(from, to)| cluster.network.transmitted(&name(from), &name(to)));
        assert_eq!(bytes.sum::<u64>(), 2 * 6 * MEDIUM as u64);
    });
}

#[test]
fn short_writes_older_releases_and_fast_lines_use_no_chain() {
    run(async {
        let cluster = homes(3, THREE, None).await;
        assert_eq!(cluster.upload(0..1, 70_000, None).await.copies, 2.0);
        cluster.replication(0).all_run_0_4.set(false);
        assert_eq!(cluster.upload(1..2, MEDIUM, None).await.copies, 2.0);
        cluster.replication(0).all_run_0_4.set(true);
        cluster.network.delays.take();
        cluster.network.uplinks.take();
        cluster.upload(2..8, 300_000, None).await;
        assert_eq!(cluster.upload(8..12, MEDIUM, None).await.copies, 2.0);
    });
}

#[test]
fn upload_continues_when_a_forwarder_fails() {
    let faults: [fn(&Cluster); 4] = [
        |cluster| cluster.isolate(1),
        |cluster| cluster.replication(1).files.disk.0.hold_syncs.set(true),
        |cluster| {
            cluster
                .network
                .delays
                .borrow_mut()
                .extend([(name(1), 100 * REPLICATE_TIMEOUT)])
        },
        |cluster| {
            cluster
                .network
                .downlinks
                .borrow_mut()
                .extend([(name(1), Line::new(500))])
        },
    ];
    for fault in faults {
        run(async {
            let cluster = homes(3, THREE, None).await;
            let fail = async {
                tokio::time::sleep(Duration::from_millis(300)).await;
                fault(&cluster);
            };
            let (cost, ()) = tokio::join!(cluster.upload(0..8, MEDIUM, Some(1)), fail);
            // The uplink needs 3.2 s for one copy.
            assert!(cost.seconds < 8.0);
            assert_eq!(cluster.reported_missing(), 8);
        });
    }
}

#[test]
fn writer_sends_what_the_other_zones_cannot_forward() {
    run(async {
        let cluster = homes(3, THREE, None).await;
        cluster.cut(1, 2);
        assert_eq!(cluster.upload(0..4, MEDIUM, None).await.copies, 2.0);
        cluster.heal();
        tokio::time::sleep(Duration::from_secs(31)).await;
        assert_eq!(cluster.upload(4..8, MEDIUM, None).await.copies, 1.0);
        let slow = [1, 2].map(|node| (name(node), Line::new(500)));
        cluster.network.uplinks.borrow_mut().extend(slow);
        // Forwarding would take 32 s.
        let cost = cluster.upload(8..12, MEDIUM, None).await;
        assert!(cost.share > 0.85 && cost.lag < 6.0);
    });
}

#[test]
fn forwarded_copy_counts_only_when_its_target_has_synced_it() {
    run(async {
        let cluster = homes(3, &[&[1, 2]], None).await;
        let (client, bytes) = (cluster.client(0), test_bytes(1, MEDIUM));
        // This makes n2 the last node.
        let queue = cluster.replication(0).transfer_queue("n2");
        queue.last_forward_failure.set(Some(Instant::now()));
        let disk = cluster.replication(2).files.disk.clone();
        disk.0.hold_syncs.set(true);
        let mut put = std::pin::pin!(put_file(&client, &bytes));
        assert!(
            tokio::time::timeout(Duration::from_secs(5), &mut put)
                .await
                .is_err()
        );
        disk.release();
        let block = put.await.unwrap();
        assert_eq!(cluster.network.transmitted("n0", "n2"), 0);
        let epochs = [1, 2].map(|node| cluster.replication(node).shared.epochs.current());
        let witness = cluster.replication(0).confirm(vec![block], None).await;
        assert_eq!(witness, Ok(Epoch::earliest(epochs.to_vec())));
    });
}

#[test]
fn cut_of_any_link_leaves_a_majority_and_a_true_backlog() {
    let links = (0..4).flat_map(|from| (from + 1..4).map(move |to| (from, to)));
    for ((from, to), delay_ms) in links.flat_map(|link| [(link, 100), (link, 350)]) {
        run(async {
            let cluster = homes(4, &[&[1, 2, 3]], None).await;
            let (client, bytes) = (cluster.client(0), test_bytes(1, 1_009).repeat(700));
            let cut = async {
                tokio::time::sleep(Duration::from_millis(delay_ms)).await;
                cluster.cut(from, to);
            };
            let write = async {
                let block = put_file(&client, &bytes).await.unwrap();
                // The gateway has the block, too.
                let missing = 4 - cluster.holders(&block).len() as u64;
                assert!(missing <= 1 && cluster.reported_missing() >= missing);
                block
            };
            let (block, ()) = tokio::join!(write, cut);
            drop(client);
            tokio::time::sleep(Duration::from_secs(20)).await;
            cluster.heal();
            cluster.replication(0).measure_peers().await;
            cluster.replication(0).copy_pending().await;
            assert_eq!(cluster.holders(&block), [0, 1, 2, 3]);
            assert_eq!(cluster.reported_missing(), 0);
        });
    }
}

#[test]
fn forwards_are_checked_limited_and_expire() {
    run(async {
        let cluster = homes(3, THREE, None).await;
        let stored = put_file(&cluster.client(1), &test_bytes(1, 200_000))
            .await
            .unwrap();
        let (node, unknown) = (cluster.replication(1), BlockId([1; 32]));
        let accepts = async |id, length, target: &str| {
            let (transfer, target) = (node.next_transfer(), target.into());
            let call = CopyCall::Forward(ForwardRequest {
                transfer,
                id,
                length,
                target,
            });
            node.answer_peer("n0", call).await.is_ok()
        };
        for (length, target) in [
            (0, "n2"),
            (u32::MAX, "n2"),
            (300_000, "n2"),
            (200_000, "n9"),
        ] {
            assert!(!accepts(stored.id, length, target).await);
        }
        for _ in 0..2 {
            tokio::time::sleep(Duration::from_secs(11)).await;
            let requests = (0..200).map(|_| accepts(unknown, 200_000, "n2"));
            let answers = futures_util::future::join_all(requests).await;
            assert_eq!(answers.into_iter().filter(|is_ok| *is_ok).count(), 128);
        }
    });
}
