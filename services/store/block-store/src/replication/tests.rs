//! Tests of replication: several stores in one process, each with its own directory, on a simulated
//! network that a test can cut and slow down.

mod backlog;
mod chains;
mod cost;
mod damage;
mod full;
mod garbage;
mod moves;
mod random;
mod reads;
mod slow_links;
mod writes;

use super::commit::REPLICATE_TIMEOUT;
use super::*;
use crate::disk::testing::TestDisk;
use crate::peers::{PeerAnswer, PeerError};
use crate::store::Store;
use crate::tests::{Node, files_below, flip_bit, get, put_file, put_small, test_bytes, usage};
use protocol::block::{BLOCK_BYTES_MAX, BlockCall, Blocks, Epoch};
use protocol::copies::{CopyAnswer, CopyCall, IDS_MAX};
use protocol::placement::{PARTITIONS, PlacedNode};
use runtime::Client;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::Instant;

/// A temporary directory, in memory if possible. These tests are about messages, and would spend
/// most of their time on the disk.
fn directory() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").unwrap_or_else(|_| tempfile::tempdir().unwrap())
}

/// The network between the stores.
#[derive(Default)]
struct Network {
    stores: RefCell<BTreeMap<String, Rc<Store<TestDisk>>>>,
    /// Pairs of nodes (from, to) between which all messages are dropped.
    cut: RefCell<BTreeSet<(String, String)>>,
    /// How long a node takes to respond.
    delays: RefCell<BTreeMap<String, Duration>>,
    /// How many bytes of an unfinished response each node sends per second.
    rates: RefCell<BTreeMap<String, u64>>,
    /// The time from which `rates` apply.
    start_time: Cell<Option<Instant>>,
    /// The emulated lines of nodes; the others have no limit.
    uplinks: RefCell<BTreeMap<String, Rc<slow_links::Line>>>,
    downlinks: RefCell<BTreeMap<String, Rc<slow_links::Line>>>,
    /// The bytes of blocks that have arrived, by sender and receiver.
    arrived: RefCell<BTreeMap<(String, String), u64>>,
    /// The encoded size of all calls that have arrived, and of their responses.
    message_bytes: Cell<usize>,
    /// Number of blocks that were sent.
    puts: Cell<u64>,
    /// Number of blocks that were requested.
    gets: Cell<u64>,
    /// Blocks that no shard refers to. Each node's simulated metadata reports them as unreferenced.
    deleted: RefCell<BTreeSet<BlockId>>,
    /// Garbage that only one node has, as reported to its metadata. The next sweep removes it.
    leftovers: RefCell<BTreeSet<(String, BlockId)>>,
}

impl Network {
    /// Answers the inquiries of a node's store as its metadata would, until the store exits.
    async fn answer_inquiries(self: Rc<Self>, node: String, inquiries: Rc<Inquiries>) {
        let metadata = crate::pins::Pins::default().begin_session();
        while Rc::strong_count(&inquiries) > 1 {
            let Some(inquiry) = inquiries.next(metadata).await else {
                continue;
            };
            let is_deleted = |block: &&BlockRef| self.deleted.borrow().contains(&block.id);
            let leftovers = inquiry.local_only.iter().filter(is_deleted);
            let leftovers = leftovers.map(|block| (node.clone(), block.id));
            self.leftovers.borrow_mut().extend(leftovers);
            let all = inquiry.shared.iter().chain(&inquiry.local_only);
            let unreferenced = all.filter(is_deleted).map(|block| block.id).collect();
            inquiries.answer_inquiry(inquiry.number, unreferenced);
        }
    }
}

struct PeerNetwork {
    from: String,
    network: Rc<Network>,
}

impl Peers for PeerNetwork {
    fn call<'a>(&'a self, node: &'a str, call: CopyCall) -> PeerAnswer<'a> {
        Box::pin(async move {
            let network = &self.network;
            if matches!(
                call,
                CopyCall::Get { .. } | CopyCall::GetPart { offset: 0, .. }
            ) {
                network.gets.set(network.gets.get() + 1);
            }
            let delay = network
                .delays
                .borrow()
                .get(node)
                .copied()
                .unwrap_or_default();
            tokio::time::sleep(delay).await;
            let is_cut = |from: &str, to: &str| {
                let cut = network.cut.borrow();
                cut.contains(&(from.to_owned(), to.to_owned()))
            };
            let store = network.stores.borrow().get(node).cloned();
            let lost = || PeerError::Unreachable("cut".into());
            let Some(store) = store.filter(|_| !is_cut(&self.from, node)) else {
                return Err(lost());
            };
            if let CopyCall::Put { bytes, .. } | CopyCall::PutPart { bytes, .. } = &call {
                network.transmit(&self.from, node, bytes.len()).await;
            } else if matches!(call, CopyCall::Assemble { .. }) {
                network.transmit(&self.from, node, 0).await;
            }
            if matches!(call, CopyCall::Put { .. } | CopyCall::Assemble { .. }) {
                network.puts.set(network.puts.get() + 1);
            }
            network.count_message(&call);
            let answer = store.replication.answer_peer(&self.from, call).await;
            network.count_message(&answer);
            if let Ok(CopyAnswer::Block { bytes, .. } | CopyAnswer::Part { bytes, .. }) = &answer {
                network.transmit(node, &self.from, bytes.len()).await;
            }
            // The response can be lost as well as the request.
            if is_cut(node, &self.from) {
                return Err(lost());
            }
            answer.map_err(PeerError::Refused)
        })
    }

    fn bytes_received(&self, node: &str) -> u64 {
        let rate = self.network.rates.borrow().get(node).copied();
        self.network.transmitted(node, &self.from)
            + rate.unwrap_or(0)
                * self
                    .network
                    .start_time
                    .get()
                    .map_or(0, |start_time| start_time.elapsed().as_secs())
    }
}

/// Nodes `n0`, `n1`, …, each in its own zone.
struct Cluster {
    network: Rc<Network>,
    directories: Vec<tempfile::TempDir>,
    nodes: Vec<Option<Node>>,
    /// Whether the nodes know that their peers run the current release.
    is_upgraded: bool,
    /// The blocks of stopped nodes, as of their crash.
    stopped: BTreeMap<usize, BTreeSet<BlockId>>,
}

fn name(node: usize) -> String {
    format!("n{node}")
}

impl Cluster {
    async fn of(nodes: usize) -> Self {
        Self::with_release(nodes, true).await
    }

    async fn with_release(nodes: usize, is_upgraded: bool) -> Self {
        let mut cluster = Self {
            is_upgraded,
            network: Rc::default(),
            directories: (0..nodes).map(|_| directory()).collect(),
            nodes: (0..nodes).map(|_| None).collect(),
            stopped: BTreeMap::new(),
        };
        for node in 0..nodes {
            cluster.start(node).await;
        }
        cluster
    }

    async fn start(&mut self, node: usize) {
        let peers = PeerNetwork {
            from: name(node),
            network: self.network.clone(),
        };
        let data = self.directories[node].path();
        let started = Node::start_with_peers(data, TestDisk::default(), Rc::new(peers)).await;
        let upgraded = (0..self.nodes.len()).filter(|_| self.is_upgraded).map(name);
        started
            .store
            .replication
            .upgraded_peers
            .replace(upgraded.collect());
        started.store.replication.all_run_0_4.set(self.is_upgraded);
        let stores = &self.network.stores;
        stores
            .borrow_mut()
            .insert(name(node), started.store.clone());
        let inquiries = started.store.replication.inquiries.clone();
        let answering = self.network.clone().answer_inquiries(name(node), inquiries);
        tokio::task::spawn_local(answering);
        self.nodes[node] = Some(started);
    }

    async fn crash(&mut self, node: usize) {
        self.network.stores.borrow_mut().remove(&name(node));
        if self.nodes[node].is_some() {
            self.stopped.insert(node, self.blocks(node));
        }
        if let Some(node) = self.nodes[node].take() {
            node.crash().await;
        }
    }

    fn replication(&self, node: usize) -> Rc<Replication<TestDisk>> {
        self.nodes[node].as_ref().unwrap().store.replication.clone()
    }

    fn client(&self, node: usize) -> Client<Blocks> {
        self.nodes[node].as_ref().unwrap().connect()
    }

    /// Sends the placement to every running node.
    async fn set_placement(&self, version: u64, now: &[&[u8]], next: Option<&[&[u8]]>) {
        for node in 0..self.nodes.len() {
            if self.nodes[node].is_some() {
                let placement = placement(self.nodes.len(), version, node, now, next);
                self.replication(node)
                    .set_placement(placement)
                    .await
                    .unwrap();
            }
        }
    }

    fn cut(&self, from: usize, to: usize) {
        self.network.cut.borrow_mut().insert((name(from), name(to)));
    }

    fn isolate(&self, node: usize) {
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            self.cut(node, other);
            self.cut(other, node);
        }
    }

    fn heal(&self) {
        self.network.cut.borrow_mut().clear();
    }

    fn file(&self, node: usize, block: &BlockRef) -> PathBuf {
        let hex = format!("{:?}", block.id);
        let (first, rest) = hex.split_at(2);
        self.directories[node]
            .path()
            .join(format!("files/{first}/{rest}"))
    }

    /// The ids on a node's disk.
    fn blocks(&self, node: usize) -> BTreeSet<BlockId> {
        if self.nodes[node].is_none() {
            return self.stopped[&node].clone();
        }
        let replication = self.replication(node);
        let partition_entries = |partition| replication.files.list_ids(partition).unwrap();
        (0..=u8::MAX).flat_map(partition_entries).collect()
    }

    /// The nodes that have the block.
    fn holders(&self, block: &BlockRef) -> Vec<usize> {
        let has = |node: &usize| match &self.nodes[*node] {
            Some(node) => node.store.files.length(&block.id).unwrap().is_some(),
            None => self.stopped[node].contains(&block.id),
        };
        (0..self.nodes.len()).filter(has).collect()
    }

    /// Corrupts one byte of the block on a running node. Returns whether the node has the block.
    fn damage(&self, node: usize, block: &BlockRef, byte: u32) -> bool {
        let files = &self.replication(node).files;
        if let Some(location) = files.packs.locate(&block.id).unwrap() {
            let path = self.directories[node]
                .path()
                .join(format!("named/{:08x}", location.pack));
            let offset = u64::from(location.page) * crate::pack_format::PAGE_BYTES as u64;
            let header = crate::pack_format::HEADER_BYTES as u64;
            flip_bit(&path, offset + header + u64::from(byte));
            return true;
        }
        let path = self.file(node, block);
        let is_file = path.exists();
        if is_file {
            flip_bit(&path, byte.into());
            // So that the next read checks the file again.
            files.shared.check_cache.borrow_mut().remove(&block.id);
        }
        is_file
    }
}

impl Replication<TestDisk> {
    /// Runs all steps of stray removal at once. No write may be in progress.
    async fn remove_strays_beyond(&self, bytes_max: u64) {
        let condemned = self.condemn_strays_beyond(bytes_max, self.session);
        self.drop_strays(self.session, condemned).await;
    }
}

/// Partition `p` is assigned to the nodes `now[p % now.len()]`. A node in no list is a gateway.
fn placement(
    nodes: usize,
    version: u64,
    own: usize,
    now: &[&[u8]],
    next: Option<&[&[u8]]>,
) -> Placement {
    let lists = |lists: &[&[u8]]| {
        (0..PARTITIONS)
            .map(|p| lists[p % lists.len()].to_vec())
            .collect()
    };
    let all: BTreeSet<u8> = now
        .iter()
        .chain(next.iter().copied().flatten())
        .flat_map(|list| list.iter().copied())
        .collect();
    let own = own as u8;
    Placement {
        version,
        copies: now[0].len() as u8,
        nodes: (0..nodes)
            .map(|node| PlacedNode {
                name: name(node),
                zone: format!("z{node}"),
            })
            .collect(),
        own: all.contains(&own).then_some(own),
        partitions: lists(now),
        next: next.map(lists),
    }
}

/// Runs a test with a simulated clock, which advances only during sleeps.
fn run(test: impl Future<Output = ()>) {
    let _shared = crate::tests::SUBPROCESS_LOCK.read();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .start_paused(true)
        .build()
        .unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, test);
}

const THREE: &[&[u8]] = &[&[0, 1, 2]];

#[test]
fn invalid_peer_calls_are_refused() {
    run(async {
        let cluster = Cluster::of(1).await;
        let replication = cluster.replication(0);
        let (id, key) = (BlockId([1; 32]), HashKey([2; 32]));
        let bytes = vec![3; 100];
        let repair = false;
        let put = CopyCall::Put {
            id,
            key,
            bytes,
            repair,
        };
        let put = replication.answer_peer("n1", put).await;
        assert_eq!(put, Err(BlockError::Damaged));
        let empty = CopyCall::Put {
            id,
            key,
            bytes: vec![],
            repair,
        };
        assert!(replication.answer_peer("n1", empty).await.is_err());
        let block = block_ref(id, 100);
        let found = replication.answer_peer("n1", CopyCall::Get { block }).await;
        assert_eq!(found, Err(BlockError::NoSuchBlock));
        let blocks = vec![id; IDS_MAX + 1];
        let many = replication
            .answer_peer("n1", CopyCall::Lacking { blocks })
            .await;
        std::assert_matches!(many, Err(BlockError::Refused(_)));
        let blocks = vec![id];
        let missing = replication
            .answer_peer(
                "n1",
                CopyCall::Lacking {
                    blocks: blocks.clone(),
                },
            )
            .await;
        let epoch = replication.shared.epochs.current();
        assert_eq!(missing, Ok(CopyAnswer::Lacking { blocks, epoch }));
    });
}

#[test]
fn damaged_copy_is_repaired_by_read_and_by_scrub() {
    run(async {
        let cluster = Cluster::of(3).await;
        cluster.set_placement(1, THREE, None).await;
        let bytes = test_bytes(1, 100_000);
        let block = put_file(&cluster.client(0), &bytes).await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        flip_bit(&cluster.file(1, &block), 50_000);
        assert_eq!(get(&cluster.client(1), block).await.unwrap(), bytes);
        flip_bit(&cluster.file(2, &block), 60_000);
        let store = cluster.nodes[2].as_ref().unwrap().store.clone();
        crate::store::scrub::scrub_all(&store, 0, &crate::check::Unthrottled)
            .await
            .unwrap();
        for node in [1, 2] {
            cluster.isolate(node);
            assert_eq!(get(&cluster.client(node), block).await.unwrap(), bytes);
        }
    });
}

#[test]
fn damaged_block_triggers_a_full_scrub() {
    run(async {
        let cluster = Cluster::of(3).await;
        cluster.set_placement(1, THREE, None).await;
        let mut blocks = Vec::new();
        for seed in 0..8 {
            let bytes = test_bytes(seed, 100_000);
            blocks.push((put_file(&cluster.client(0), &bytes).await.unwrap(), bytes));
        }
        let store = cluster.nodes[2].as_ref().unwrap().store.clone();
        tokio::task::spawn_local(store.run_scrub());
        // The first scrub ends, and the next one is a day away.
        tokio::time::sleep(Duration::from_secs(600)).await;
        for (block, _) in &blocks {
            flip_bit(&cluster.file(2, block), 50_000);
        }
        let (first, bytes) = &blocks[0];
        assert_eq!(get(&cluster.client(2), *first).await.unwrap(), *bytes);
        tokio::time::sleep(Duration::from_secs(60)).await;
        cluster.isolate(2);
        for (block, bytes) in &blocks {
            assert_eq!(get(&cluster.client(2), *block).await.unwrap(), *bytes);
        }
    });
}

#[test]
fn packed_blocks_are_copied_when_a_node_joins_a_cluster() {
    run(async {
        let cluster = Cluster::of(3).await;
        let bytes = test_bytes(1, 20_000);
        let block = put_small(&cluster.client(0), &bytes).await.unwrap();
        std::assert_matches!(block.place, BlockLocation::Packed { .. });
        cluster.set_placement(1, THREE, None).await;
        // The block is fetched from the node that has the record, before any audit.
        assert_eq!(get(&cluster.client(1), block).await.unwrap(), bytes);
        assert_eq!(cluster.replication(0).audit().await, Ok(0));
        cluster.isolate(0);
        for node in 0..3 {
            assert_eq!(get(&cluster.client(node), block).await.unwrap(), bytes);
        }
    });
}

#[test]
fn only_metadata_sets_valid_newer_placements() {
    run(async {
        let mut cluster = Cluster::of(3).await;
        let placement = placement(3, 5, 0, THREE, None);
        let place = || BlockCall::Place {
            placement: placement.clone(),
        };
        let frontend = cluster.nodes[0].as_ref().unwrap();
        let frontend = frontend.connect_with_scope("object-blocks");
        let refused = frontend.call(&place(), &[]).await;
        assert_eq!(
            refused.unwrap_err(),
            runtime::CallError::Lost,
            "connection closed"
        );
        let metadata = cluster.nodes[0]
            .as_ref()
            .unwrap()
            .connect_with_scope("upkeep");
        crate::tests::call(&metadata, place()).await.unwrap();
        let older = Placement {
            version: 4,
            partitions: vec![vec![1]; PARTITIONS],
            ..placement.clone()
        };
        cluster.replication(0).set_placement(older).await.unwrap();
        let invalid = Placement {
            version: 6,
            partitions: vec![],
            ..placement.clone()
        };
        assert!(cluster.replication(0).set_placement(invalid).await.is_err());
        assert_eq!(*cluster.replication(0).placement().unwrap(), placement);
        cluster.crash(0).await;
        cluster.start(0).await;
        assert_eq!(*cluster.replication(0).placement().unwrap(), placement);
        // A damaged file does not count as a missing placement: no block is stored until metadata
        // sends it again.
        cluster.crash(0).await;
        flip_bit(&cluster.directories[0].path().join("placement"), 20);
        cluster.start(0).await;
        let refused = put_small(&cluster.client(0), b"x").await;
        std::assert_matches!(refused, Err(BlockError::Refused(_)));
        cluster
            .replication(0)
            .set_placement(placement)
            .await
            .unwrap();
    });
}

#[test]
fn tallies_of_standalone_and_indexed_packs_match() {
    run(async {
        let cluster = Cluster::of(2).await;
        for seed in 0..5 {
            put_small(&cluster.client(0), &test_bytes(seed, 9_000))
                .await
                .unwrap();
        }
        cluster.set_placement(1, &[&[0, 1]], None).await;
        let store = |node: usize| cluster.nodes[node].as_ref().unwrap().store.clone();
        for node in [0, 1] {
            let store = store(node);
            for partition in 0..=u8::MAX {
                store.files.count_partition(partition).unwrap();
            }
        }
        assert!(store(0).replication.inventory().tallies.is_empty());
        store(0).replication.clone().count_packed_records().await;
        let tallies = |node: usize| store(node).replication.inventory().tallies;
        let count = |node: usize| tallies(node).iter().map(|one| one.blocks).sum::<u64>();
        assert_eq!((count(0), count(1)), (5, 0), "no copies yet");
        assert_eq!(store(0).replication.audit().await, Ok(0));
        assert_eq!(tallies(0), tallies(1));
        assert_eq!(count(1), 5);
        let received = store(1).replication.inventory().received;
        assert_eq!((received.blocks, received.bytes), (5, 45_000));
        put_file(&cluster.client(1), &test_bytes(9, 70_000))
            .await
            .unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!((tallies(0), count(0)), (tallies(1), 6));
    });
}
