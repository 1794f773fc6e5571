//! Tests of transfers over slow uplinks.

use super::*;
use futures_util::future::join_all;
use std::num::NonZeroU64;

pub(super) const BLOCK: usize = BLOCK_BYTES_MAX as usize;

/// A router that sends the bytes of one node in order, at a fixed rate.
pub(super) struct Line {
    bytes_per_second: u32,
    free: Cell<Instant>,
    /// The longest time from entering the queue to leaving it.
    delay_max: Cell<Duration>,
}

impl Line {
    pub(super) fn new(kbit_per_second: u32) -> Rc<Self> {
        Rc::new(Self {
            bytes_per_second: kbit_per_second * 125,
            free: Cell::new(Instant::now()),
            delay_max: Cell::default(),
        })
    }

    async fn send(&self, bytes: usize) {
        let time = Duration::from_secs(1) * bytes as u32 / self.bytes_per_second;
        let end = self.free.get().max(Instant::now()) + time;
        self.free.set(end);
        self.delay_max
            .set(self.delay_max.get().max(end - Instant::now()));
        tokio::time::sleep_until(end).await;
    }
}

impl Network {
    pub(super) async fn transmit(&self, from: &str, to: &str, bytes: usize) {
        let uplink = self.uplinks.borrow().get(from).cloned();
        let downlink = self.downlinks.borrow().get(to).cloned();
        for line in uplink.into_iter().chain(downlink) {
            line.send(bytes).await;
        }
        let mut arrived = self.arrived.borrow_mut();
        *arrived.entry((from.into(), to.into())).or_default() += bytes as u64;
    }

    pub(super) fn transmitted(&self, from: &str, to: &str) -> u64 {
        let arrived = self.arrived.borrow();
        arrived.get(&(from.into(), to.into())).copied().unwrap_or(0)
    }
}

impl Cluster {
    /// Gives every node an uplink of this rate, and a round trip time of 20 ms.
    pub(super) async fn slow_down(&self, kbit_per_second: u32) {
        for node in (0..self.nodes.len()).map(name) {
            let mut delays = self.network.delays.borrow_mut();
            delays
                .entry(node.clone())
                .or_insert(Duration::from_millis(20));
            self.network
                .uplinks
                .borrow_mut()
                .insert(node, Line::new(kbit_per_second));
        }
        for node in 0..self.nodes.len() {
            self.replication(node).measure_peers().await;
        }
    }

    /// Writes blocks concurrently through `n0`.
    async fn write_blocks(&self, count: u64, length: usize) -> Vec<BlockRef> {
        let client = self.client(0);
        let write = async |seed| put_file(&client, &test_bytes(seed, length)).await.unwrap();
        join_all((0..count).map(write)).await
    }

    /// The bytes that each node has sent to `node`.
    fn received_by(&self, node: usize) -> Vec<u64> {
        let sent = |from| self.network.transmitted(&name(from), &name(node));
        (0..self.nodes.len()).map(sent).collect()
    }

    /// Runs the audits of the first three nodes at the same time.
    async fn audit_together(&self) {
        let audits = (0..3).map(async |node| self.replication(node).audit().await);
        assert_eq!(join_all(audits).await, [Ok(0), Ok(0), Ok(0)]);
    }
}

/// Stores blocks on three nodes, then starts a move that copies each block to the fourth node.
async fn begin_move(is_upgraded: bool, count: u64, length: usize) -> Cluster {
    let cluster = Cluster::with_release(4, is_upgraded).await;
    cluster.set_placement(1, THREE, None).await;
    cluster.write_blocks(count, length).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    cluster.set_placement(2, THREE, Some(&[&[0, 1, 3]])).await;
    cluster
}

#[test]
fn small_writes_overtake_an_upload_that_takes_minutes() {
    run(async {
        let cluster = Cluster::of(3).await;
        cluster.set_placement(1, THREE, None).await;
        cluster.slow_down(2_000).await;
        let start = Instant::now();
        let others = async {
            let client = cluster.client(0);
            for (length, seconds_max) in [(30_000, 1), (1_000_000, 25)] {
                tokio::time::sleep(Duration::from_secs(10)).await;
                let uplink = cluster.network.uplinks.borrow()[&name(0)].clone();
                uplink.delay_max.take();
                let start = Instant::now();
                put_file(&client, &test_bytes(99, length)).await.unwrap();
                assert!(
                    start.elapsed().as_secs() < seconds_max,
                    "{:?}",
                    start.elapsed()
                );
                assert!(uplink.delay_max.get() < Duration::from_millis(700));
            }
        };
        tokio::join!(cluster.write_blocks(4, BLOCK), others);
        // The link needs 72 s for one copy of everything.
        assert!(
            (67..80).contains(&start.elapsed().as_secs()),
            "{:?}",
            start.elapsed()
        );
    });
}

#[test]
fn write_fails_when_bytes_stop_moving() {
    run(async {
        let cluster = Cluster::of(3).await;
        cluster.set_placement(1, THREE, None).await;
        cluster.slow_down(500).await;
        let stall = async {
            tokio::time::sleep(Duration::from_secs(50)).await;
            let mut delays = cluster.network.delays.borrow_mut();
            delays
                .values_mut()
                .for_each(|delay| *delay = Duration::from_secs(36_000));
            Instant::now()
        };
        let (client, bytes) = (cluster.client(0), test_bytes(1, BLOCK));
        let (written, stalled) = tokio::join!(put_file(&client, &bytes), stall);
        std::assert_matches!(written, Err(BlockError::TooFewCopies(_)));
        assert!((44..50).contains(&stalled.elapsed().as_secs()));
    });
}

#[test]
fn reads_that_take_minutes_fetch_each_block_once() {
    run(async {
        let cluster = Cluster::of(2).await;
        cluster.set_placement(1, &[&[0]], None).await;
        let blocks = cluster.write_blocks(3, BLOCK).await;
        cluster.slow_down(1_000).await;
        let client = cluster.client(1);
        let read = join_all(blocks.iter().map(|block| get(&client, *block))).await;
        for (seed, bytes) in (0..).zip(read) {
            assert!(bytes.unwrap() == test_bytes(seed, BLOCK));
        }
        assert_eq!(cluster.received_by(1), [3 * BLOCK as u64, 0]);
    });
}

#[test]
fn move_sends_each_block_once_from_the_nearest_node() {
    run(async {
        let cluster = begin_move(true, 6, 1_000_000).await;
        let near = Duration::from_millis(2);
        cluster.network.delays.borrow_mut().insert(name(1), near);
        cluster.slow_down(1_000).await;
        cluster.audit_together().await;
        assert_eq!(cluster.received_by(3), [0, 6_000_000, 0, 0]);
        assert_eq!(cluster.blocks(3), cluster.blocks(0));
    });
}

#[test]
fn block_is_sent_if_the_receiver_cannot_fetch_it() {
    run(async {
        for is_upgraded in [true, false] {
            let cluster = Cluster::with_release(2, is_upgraded).await;
            cluster.set_placement(1, &[&[0]], None).await;
            cluster.write_blocks(2, 300_000).await;
            // n0 is no longer a replica, so n1 does not ask it.
            cluster.set_placement(2, &[&[1]], None).await;
            cluster.slow_down(1_000).await;
            assert_eq!(cluster.replication(0).audit().await, Ok(0));
            assert_eq!(cluster.received_by(1), [600_000, 0]);
            assert_eq!(cluster.blocks(1), cluster.blocks(0));
        }
    });
}

#[test]
fn repairs_respect_the_rate_limit_of_the_zone() {
    run(async {
        for is_upgraded in [true, false] {
            let cluster = begin_move(is_upgraded, 20, 100_000).await;
            let near = Duration::from_millis(2);
            cluster.network.delays.borrow_mut().insert(name(0), near);
            cluster.slow_down(100_000).await;
            let rate = &cluster.replication(0).repair_rate;
            rate.bytes_per_second.set(NonZeroU64::new(20_000));
            let start = Instant::now();
            assert_eq!(cluster.replication(0).audit().await, Ok(0));
            assert!(
                (94..110).contains(&start.elapsed().as_secs()),
                "{:?}",
                start.elapsed()
            );
            let start = Instant::now();
            cluster.write_blocks(1, BLOCK).await;
            assert!(
                start.elapsed() < Duration::from_secs(5),
                "writes have no limit"
            );
        }
    });
}
