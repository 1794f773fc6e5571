//! Several nodes in one process and in virtual time, over a network that delays, loses, repeats and
//! blocks messages. A seed determines all faults.
//!
//! Each node has its real database on disk, and tasks of its own. So a test can kill a node at any
//! point and start it again. Virtual time is paused during disk I/O.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::print_stdout,
    reason = "tests: a panic is the failure"
)]

mod bucket_creation;
mod catch_up;
mod clock;
mod disk_rollback;
mod duty_notes;
mod faults;
mod guarantees;
mod key_uses;
mod layout_changes;
mod leaders;
mod lifecycle;
mod linearizability;
mod many_buckets;
mod quotas;
mod read_leases;
mod recovery;
mod registry;
mod releases;
mod rights;
mod self_service;
mod series_of_changes;
mod sweeps;
mod traffic;
mod voters;

use crate::serving::peer_service::{Member, PeerService};
use crate::{Error, NodeContext, Parts};
use futures_util::future::LocalBoxFuture;
use metadata_raft::{LocalNode, PeerLinks, PeerTransport, raft_id_of};
pub(crate) use metadata_state::testing::TestRng;
use protocol::Channel;
use protocol::block::{BlockId, BlockLocation, BlockRef, HashKey};
use protocol::cluster::{ClusterId, GossipKey, NodeEntry, NodeKey, NodeStatus, Roster};
use protocol::metadata::{
    Answer, Attributes, BucketId, Call, Change, Content, EventKind, MetadataError, NewObject,
    Operation, Precondition, Reply, Request, Upload, request,
};
use protocol::peers::{Peers, PeersAnswer, PeersCall};
use protocol::release;
use protocol::wire::{self, MESSAGE_BYTES_MAX};
use runtime::{Bus, CallError};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::rc::{Rc, Weak};
use std::time::Duration;
use tempfile::TempDir;
use tokio::sync::watch;
use tokio::task::{AbortHandle, LocalSet};
use tokio::time::Instant;

const DISTANCE_MS: u64 = 40;

/// The network between the nodes.
pub(crate) struct Net {
    rng: RefCell<TestRng>,
    /// The minimum delay of a message, in milliseconds.
    from_ms: Cell<u64>,
    /// The maximum delay of a message, in milliseconds.
    to_ms: Cell<u64>,
    /// A node whose messages take [`DISTANCE_MS`] longer in both directions.
    distant: RefCell<Option<String>>,
    downlink: catch_up::Downlink,
    /// The rate of calls whose connection fails before or after delivery, per thousand.
    lost: Cell<u64>,
    /// The rate of idempotent calls that are delivered twice, per thousand.
    duplicated: Cell<u64>,
    /// The current error of each node's clock, in milliseconds.
    ahead_ms: RefCell<BTreeMap<String, i64>>,
    /// Blocked connections, from a sender to a receiver.
    cut: RefCell<BTreeSet<(String, String)>>,
    nodes: RefCell<BTreeMap<String, Rc<RunningNode>>>,
    /// Whether a killed node accepts connections and closes them, like one that keeps crashing.
    do_killed_nodes_accept: Cell<bool>,
    /// The number of calls between nodes.
    calls: Cell<u64>,
    /// The total size of the calls to each node.
    bytes_to: RefCell<BTreeMap<String, usize>>,
    /// The size of these calls and of their responses, in bytes.
    message_bytes: Cell<usize>,
    /// The number of clients' calls among them.
    forwarded_calls: Cell<u64>,
    /// The number of requests and revocations of read leases among them.
    lease_calls: Cell<u64>,
    /// The bytes of the sweep's queries for references, and of their answers.
    sweep_bytes: Cell<usize>,
    /// A planted bug: revocations of read leases are acknowledged, but not delivered.
    drops_revocations: Cell<bool>,
    /// How long all nodes have been suspended, in milliseconds.
    skipped_ms: Cell<u64>,
}

impl Net {
    fn roll(&self, sides: u64) -> u64 {
        self.rng.borrow_mut().roll(sides)
    }

    async fn transmit(&self, from: &str, to: &str) {
        let (from_ms, to_ms) = (self.from_ms.get(), self.to_ms.get());
        let is_distant = self
            .distant
            .borrow()
            .as_deref()
            .is_some_and(|one| [from, to].contains(&one));
        let ms = from_ms + self.roll(to_ms - from_ms + 1) + u64::from(is_distant) * DISTANCE_MS;
        tokio::time::sleep(Duration::from_millis(ms)).await;
        if self.cut.borrow().contains(&(from.into(), to.into())) {
            // The message is lost, and the sender gets no error.
            std::future::pending::<()>().await;
        }
    }
}

/// A node's access to the network.
struct Port {
    net: Rc<Net>,
    from: String,
}

impl PeerTransport for Port {
    fn ask<'a>(
        &'a self,
        node: &'a str,
        call: &'a PeersCall,
    ) -> LocalBoxFuture<'a, Result<PeersAnswer, CallError>> {
        Box::pin(async move {
            let net = &self.net;
            let bytes = wire::encode::<Peers>(call).map_err(|_| CallError::TooLong)?;
            assert!(bytes.len() <= MESSAGE_BYTES_MAX, "{} bytes", bytes.len());
            net.calls.set(net.calls.get() + 1);
            *net.bytes_to.borrow_mut().entry(node.into()).or_default() += bytes.len();
            match call {
                PeersCall::RevokeReadLease { .. } if net.drops_revocations.get() => {
                    return Ok(PeersAnswer::Done);
                }
                PeersCall::RequestReadLease { .. } | PeersCall::RevokeReadLease { .. } => {
                    net.lease_calls.update(|calls| calls + 1);
                }
                PeersCall::Ask { .. } | PeersCall::ReadInZone { .. } => {
                    net.forwarded_calls.update(|calls| calls + 1);
                }
                _ => {}
            }
            net.downlink.carry(node, bytes.len()).await;
            net.transmit(&self.from, node).await;
            let target = net.nodes.borrow().get(node).cloned();
            let target = target.ok_or(match net.do_killed_nodes_accept.get() {
                true => CallError::Lost,
                false => CallError::NotSent,
            })?;
            let once = matches!(
                call,
                PeersCall::Ask { .. } | PeersCall::Propose { .. } | PeersCall::Bring { .. }
            );
            let outcome = net.roll(1_000);
            if outcome < net.lost.get() / 2 {
                return Err(CallError::Lost);
            }
            let answer = target.deliver(&self.from, &bytes);
            // Only the network may have a lasting reference to a node.
            drop(target);
            if outcome < net.lost.get() {
                return Err(CallError::Lost);
            }
            if !once && net.roll(1_000) < net.duplicated.get() {
                net.transmit(&self.from, node).await;
                let target = net.nodes.borrow().get(node).cloned();
                drop(target.map(|target| target.deliver(&self.from, &bytes)));
            }
            let answer = answer.await?;
            net.message_bytes
                .update(|sum| sum + bytes.len() + answer.len());
            net.transmit(node, &self.from).await;
            if matches!(
                call,
                PeersCall::Referenced { .. } | PeersCall::Fingerprints { .. }
            ) {
                net.sweep_bytes
                    .update(|all| all + bytes.len() + answer.len());
            }
            Ok(wire::decode::<Peers, PeersAnswer>(&answer).unwrap())
        })
    }
}

/// A running node.
pub(crate) struct RunningNode {
    set: LocalSet,
    driver: RefCell<Option<AbortHandle>>,
    parts: Parts,
    peering: Rc<PeerService>,
}

impl RunningNode {
    /// Returns the encoded response once it is ready. The node continues even if the caller does
    /// not wait.
    fn deliver(
        &self,
        from: &str,
        bytes: &[u8],
    ) -> impl Future<Output = Result<Vec<u8>, CallError>> + use<> {
        let (peering, bytes) = (self.peering.clone(), bytes.to_vec());
        let member = Member {
            name: from.into(),
            raft_id: raft_id_of(&key_of(from)),
        };
        let task = self.set.spawn_local(async move {
            let call = wire::decode::<Peers, PeersCall>(&bytes).unwrap();
            let answer = peering.answer_to(&member, call).await;
            wire::encode::<Peers>(&answer).unwrap()
        });
        async move { task.await.map_err(|_| CallError::Lost) }
    }
}

fn key_of(name: &str) -> NodeKey {
    let mut key = [7; 32];
    let number: u8 = name.trim_start_matches('n').parse().unwrap();
    key[..8].copy_from_slice(&(u64::from(number) << 32).to_be_bytes());
    NodeKey(key)
}

/// The nodes of one cluster.
pub(crate) struct World {
    pub(crate) net: Rc<Net>,
    disks: RefCell<BTreeMap<String, TempDir>>,
    /// Killed nodes whose tasks may still exist: they are dropped a moment later.
    killed_nodes: RefCell<BTreeMap<String, Weak<RunningNode>>>,
    roster: watch::Sender<Option<Roster>>,
    began: Instant,
    shards: u32,
}

impl World {
    /// Runs `test` in virtual time.
    pub(crate) fn run<F: Future>(seed: u64, shards: u32, test: impl FnOnce(Rc<Self>) -> F) {
        metadata_raft::pause_time_during_disk_jobs();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .start_paused(true)
            .build()
            .unwrap();
        LocalSet::new().block_on(&runtime, async {
            let cluster = ClusterId([1; 16]);
            let roster = Roster {
                cluster,
                version: 0,
                nodes: Vec::new(),
            };
            let world = Rc::new(Self {
                net: Rc::new(Net {
                    rng: RefCell::new(TestRng(seed)),
                    from_ms: Cell::new(1),
                    to_ms: Cell::new(3),
                    distant: RefCell::default(),
                    downlink: Default::default(),
                    lost: Cell::new(0),
                    duplicated: Cell::new(0),
                    ahead_ms: RefCell::default(),
                    cut: RefCell::default(),
                    nodes: RefCell::default(),
                    do_killed_nodes_accept: Cell::new(false),
                    calls: Cell::new(0),
                    bytes_to: RefCell::default(),
                    message_bytes: Cell::new(0),
                    forwarded_calls: Cell::new(0),
                    lease_calls: Cell::new(0),
                    sweep_bytes: Cell::new(0),
                    drops_revocations: Cell::new(false),
                    skipped_ms: Cell::new(0),
                }),
                disks: RefCell::default(),
                killed_nodes: RefCell::default(),
                roster: watch::channel(Some(roster)).0,
                began: Instant::now(),
                shards,
            });
            test(world.clone()).await;
            let names: Vec<String> = world.net.nodes.borrow().keys().cloned().collect();
            for name in names {
                world.kill(&name);
            }
        });
    }

    /// Creates a cluster of nodes in distinct zones, and waits until every shard has its voters.
    pub(crate) async fn create_cluster(&self, nodes: u8) {
        for number in 1..=nodes {
            self.join(&format!("n{number}"), &format!("zone-{number}"), 1)
                .await;
        }
        let voters = usize::from(nodes.min(3));
        self.wait_until("every shard has its voters", || self.voters_are(voters))
            .await;
    }

    /// Sets the message delay to the latency between distant sites.
    pub(crate) fn use_wan_delays(&self) {
        self.net.from_ms.set(40);
        self.net.to_ms.set(60);
    }

    /// Admits a node and starts it.
    pub(crate) async fn join(&self, name: &str, zone: &str, capacity_bytes: u64) {
        self.roster.send_modify(|roster| {
            let roster = roster.as_mut().unwrap();
            roster.version += 1;
            roster.nodes.push(NodeEntry {
                key: key_of(name),

                name: name.into(),
                zone: zone.into(),
                capacity_bytes,
                ..node_entry(0)
            });
        });
        self.start(name).await;
    }

    /// Changes the entry of a node in the roster.
    pub(crate) fn edit(&self, name: &str, edit: impl FnOnce(&mut NodeEntry)) {
        self.roster.send_modify(|roster| {
            let roster = roster.as_mut().unwrap();
            roster.version += 1;
            edit(
                roster
                    .nodes
                    .iter_mut()
                    .find(|node| node.name == name)
                    .unwrap(),
            );
        });
    }

    pub(crate) async fn start(&self, name: &str) {
        let directory = {
            let mut disks = self.disks.borrow_mut();
            let directory = disks.entry(name.into());
            directory.or_insert_with(new_disk).path().to_owned()
        };
        let killed_nodes = self.killed_nodes.borrow_mut().remove(name);
        while killed_nodes
            .as_ref()
            .is_some_and(|killed_nodes| killed_nodes.strong_count() > 0)
        {
            // Yield instead of sleeping, because virtual time may be paused.
            tokio::task::yield_now().await;
        }
        let set = LocalSet::new();
        let mut attempts = 0;
        let (parts, requests) = loop {
            let (bus, _other) = Channel::pair().unwrap();
            let root = std::fs::File::open(&directory).unwrap().into();
            let bus = set.run_until(async { Bus::new(bus).unwrap() }).await;
            let context = NodeContext {
                initial_copies: None,
                key: key_of(name),
                local_node: LocalNode {
                    name: name.into(),
                    raft_id: Some(raft_id_of(&key_of(name))),
                    is_founder: name == "n1",
                    accept_loss_token: String::new(),
                    peer_links: Rc::new(PeerLinks::new(
                        MESSAGE_BYTES_MAX,
                        self.roster.subscribe(),
                        Port {
                            net: self.net.clone(),
                            from: name.into(),
                        },
                    )),
                },
            };
            let began = self.began;
            let (net, own) = (self.net.clone(), name.to_owned());
            let clock = move || {
                let since_boot_ms = began.elapsed().as_millis() as u64 + net.skipped_ms.get();
                let right = 1_800_000_000_000 + since_boot_ms;
                let ahead_ms = net.ahead_ms.borrow().get(&own).copied();
                crate::ClockReading {
                    unix_ms: right.saturating_add_signed(ahead_ms.unwrap_or(0)),
                    since_boot_ms,
                }
            };
            let opening = Parts::open(self.shards, context, &directory, Rc::new(clock), root, bus);
            match set.run_until(opening).await {
                Ok(opened) => break opened,
                // The threads of the killed node release the directory a moment later.
                Err(Error::Shards(metadata_raft::Error::Database(fjall::Error::Locked)))
                    if attempts < 60_000 =>
                {
                    attempts += 1;
                    std::thread::sleep(Duration::from_millis(1));
                }
                Err(error) => panic!("{name}: {error}"),
            }
        };
        parts
            .service
            .proposer
            .peer_links()
            .assume_release(release::CURRENT);
        set.run_until(async { parts.start_local_tasks(requests) })
            .await;
        let peering = Rc::new(PeerService {
            service: parts.service.clone(),
        });
        let running = Rc::new(RunningNode {
            set,
            driver: RefCell::new(None),
            parts,
            peering,
        });
        let driven = running.clone();
        let driver = tokio::task::spawn_local(async move {
            driven.set.run_until(std::future::pending::<()>()).await;
        });
        *running.driver.borrow_mut() = Some(driver.abort_handle());
        self.net.nodes.borrow_mut().insert(name.into(), running);
    }

    /// Ends a node at once. Data that it has not written is lost.
    pub(crate) fn kill(&self, name: &str) {
        let running = self.net.nodes.borrow_mut().remove(name).unwrap();
        running.parts.store.kill();
        let driver = running.driver.take().unwrap();
        driver.abort();
        let killed_nodes = Rc::downgrade(&running);
        self.killed_nodes
            .borrow_mut()
            .insert(name.into(), killed_nodes);
    }

    /// Copies the current disk of a node. No write may be in progress there.
    pub(crate) fn copy_of_disk(&self, name: &str) -> TempDir {
        let copy = new_disk();
        copy_directory(self.disks.borrow()[name].path(), copy.path());
        copy
    }

    /// Replaces the disk of a stopped node with an earlier copy.
    pub(crate) fn restore_disk(&self, name: &str, copy: &TempDir) {
        assert!(!self.names().contains(&name.to_owned()));
        let disk = new_disk();
        copy_directory(copy.path(), disk.path());
        self.disks.borrow_mut().insert(name.into(), disk);
    }

    /// Removes the database of a stopped node.
    pub(crate) fn delete_database(&self, name: &str) {
        assert!(!self.names().contains(&name.to_owned()));
        std::fs::remove_dir_all(self.disks.borrow()[name].path().join("db")).unwrap();
    }

    pub(crate) fn node(&self, name: &str) -> Rc<RunningNode> {
        self.net.nodes.borrow().get(name).cloned().expect(name)
    }

    pub(crate) fn names(&self) -> Vec<String> {
        self.net.nodes.borrow().keys().cloned().collect()
    }

    /// Sends a call to a node, as a service that was granted the operation. `None` if the node is
    /// killed meanwhile.
    pub(crate) async fn ask(
        &self,
        name: &str,
        revision: u64,
        operation: Operation,
    ) -> Option<Answer> {
        let asked = {
            let node = self.net.nodes.borrow().get(name).cloned()?;
            let service = node.parts.service.clone();
            let scope = operation.scopes().first().copied()?;
            let call = Call {
                revision,
                operation,
            };
            node.set
                .spawn_local(async move { service.answer_in(scope, call).await })
        };
        asked.await.ok()
    }

    pub(crate) async fn call(
        &self,
        name: &str,
        operation: impl Into<Operation>,
    ) -> Result<Reply, MetadataError> {
        let answer = self.ask(name, 0, operation.into()).await;
        answer.map_or(Err(MetadataError::Unavailable("killed".into())), |answer| {
            answer.result
        })
    }

    /// Sends a request that must succeed.
    async fn get<R: Request>(&self, name: &str, request: R) -> R::Reply {
        self.call(name, request).await.and_then(R::unpack).unwrap()
    }

    /// The number of a bucket's shard.
    fn shard_of(&self, bucket: BucketId) -> usize {
        crate::proposer::shard_of(bucket, self.shards as usize)
    }

    /// The first running node that is not `name`.
    fn other_than(&self, name: &str) -> String {
        self.names().into_iter().find(|one| one != name).unwrap()
    }

    /// Sets a node's clock offset from the true time. A negative value sets the clock back.
    pub(crate) fn set_clock(&self, name: &str, ahead_ms: i64) {
        self.net.ahead_ms.borrow_mut().insert(name.into(), ahead_ms);
    }

    /// Advances the clocks of all nodes but not their timers, as a suspension does.
    fn skip_time(&self, time: Duration) {
        self.net
            .skipped_ms
            .update(|ms| ms + time.as_millis() as u64);
    }

    /// The number of reads that the running nodes have answered under a lease.
    fn leased_reads(&self) -> u64 {
        let nodes = self.net.nodes.borrow();
        let reads = nodes
            .values()
            .map(|node| &node.parts.service.read_leases.reads);
        reads.map(Cell::get).sum()
    }

    /// Makes the leader of a shard, if there is one, begin a transfer to another voter.
    fn transfer(&self, shard: usize, to: &str) {
        let Some((leader, voters)) = self.voters(shard) else {
            return;
        };
        if leader != to && voters.iter().any(|voter| voter == to) {
            let (node, to) = (self.node(&leader), raft_id_of(&key_of(to)));
            let group = node.parts.store.groups()[shard].clone();
            node.set
                .spawn_local(async move { group.transfer(to).await });
        }
    }

    /// Blocks all messages from `from` to `to`.
    pub(crate) fn cut(&self, from: &str, to: &str) {
        self.net.cut.borrow_mut().insert((from.into(), to.into()));
    }

    /// Disconnects a node from all others, in both directions.
    pub(crate) fn isolate(&self, name: &str) {
        for number in 1..=9 {
            let other = format!("n{number}");
            if other != name {
                self.cut(name, &other);
                self.cut(&other, name);
            }
        }
    }

    pub(crate) fn heal(&self) {
        self.net.cut.borrow_mut().clear();
    }

    /// The leader of a shard and the names of the voters, if the shard has a leader.
    pub(crate) fn voters(&self, shard: usize) -> Option<(String, Vec<String>)> {
        let nodes = self.net.nodes.borrow().clone();
        nodes.iter().find_map(|(name, node)| {
            let group = &node.parts.store.groups()[shard];
            let members = group
                .members()
                .filter(|members| members.voters.len() == 1)?;
            let peers = group.peers();
            let voters = members.voters[0].iter();
            Some((
                name.clone(),
                voters.map(|id| peers[id].name.clone()).collect(),
            ))
        })
    }

    fn voters_are(&self, count: usize) -> bool {
        (0..self.shards as usize).all(|shard| {
            self.voters(shard)
                .is_some_and(|(_, voters)| voters.len() == count)
        })
    }

    pub(crate) fn leader(&self, shard: usize) -> Option<String> {
        self.voters(shard).map(|(leader, _)| leader)
    }

    /// Waits until a condition holds, for up to two minutes of virtual time. Returns the time that
    /// it took.
    pub(crate) async fn wait_until(
        &self,
        what: &str,
        mut condition: impl FnMut() -> bool,
    ) -> Duration {
        let began = Instant::now();
        while !condition() {
            assert!(
                began.elapsed() < Duration::from_secs(120),
                "timed out: {what}"
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        began.elapsed()
    }

    /// Creates a bucket.
    pub(crate) async fn bucket(&self, node: &str, name: &str) -> BucketId {
        let create = request::CreateBucket {
            name: name.into(),
            owner: String::new(),
            hash_key: HashKey([3; 32]),
            locked: false,
        };
        self.get(node, create).await.id
    }
}

/// A directory for the disk of a node. It is in memory if there is room: a killed node keeps its
/// page cache, so real disk syncs would only slow these tests down.
fn new_disk() -> TempDir {
    const MEMORY: &str = "/dev/shm";
    let has_room = rustix::fs::statvfs(MEMORY).is_ok_and(|fs| fs.f_bavail * fs.f_frsize > 8 << 30);
    let in_memory = has_room.then(|| tempfile::tempdir_in(MEMORY).ok());
    in_memory
        .flatten()
        .unwrap_or_else(|| tempfile::tempdir().unwrap())
}

/// Runs a simulation with each of these seeds, or only with the seed in the variable `SEED`.
pub(crate) fn for_seeds(seeds: std::ops::Range<u64>, run: fn(u64)) {
    if let Ok(seed) = std::env::var("SEED") {
        return run(seed.parse().unwrap());
    }
    for seed in seeds {
        if let Err(why) = std::panic::catch_unwind(|| run(seed)) {
            eprintln!("SEED={seed}");
            std::panic::resume_unwind(why);
        }
    }
}

/// The roster entry of the node `n{number}`.
pub(crate) fn node_entry(number: u8) -> NodeEntry {
    NodeEntry {
        key: NodeKey([number; 32]),
        gossip_key: GossipKey([number; 32]),
        name: format!("n{number}"),
        zone: "home".into(),
        capacity_bytes: 1,
        mesh: format!("127.0.0.{number}:4100"),
        gossip: format!("127.0.0.{number}:4101"),
        standing: NodeStatus::Member,
    }
}

/// The upload `u` of the key `k`.
pub(crate) fn new_upload() -> Upload {
    Upload {
        upload: "u".into(),
        key: "k".into(),
        headers: Vec::new(),
        checksum: None,
        attributes: Attributes::default(),
        encryption: None,
        initiated_ms: 0,
    }
}

fn block(number: u8) -> BlockRef {
    BlockRef {
        id: BlockId([number; 32]),
        length: 1 << 20,
        place: BlockLocation::File,
    }
}

/// An unconditional put of the value 1 with this content.
fn put_content(bucket: BucketId, key: &str, size: u64, content: Content) -> Change {
    let Operation::Change(mut change) = put(bucket, key, 1, Precondition::None) else {
        unreachable!()
    };
    if let Change::PutObject { object, .. } = &mut change {
        (object.size, object.content) = (size, content);
    }
    change
}

fn copy_directory(from: &Path, to: &Path) {
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            std::fs::create_dir(&to).unwrap();
            copy_directory(&entry.path(), &to);
        } else {
            std::fs::copy(entry.path(), to).unwrap();
        }
    }
}

pub(crate) fn put(
    bucket: BucketId,
    key: &str,
    value: u64,
    precondition: Precondition,
) -> Operation {
    let object = NewObject {
        size: 8,
        etag: format!("{value}"),
        headers: Vec::new(),
        checksum: None,
        attributes: Attributes::default(),
        encryption: None,
        content: Content::Inline(value.to_le_bytes().to_vec()),
    };
    Operation::Change(Change::PutObject {
        bucket,
        key: key.into(),
        object,
        precondition,
        copied: false,
        event: EventKind::Put,
    })
}

pub(crate) fn get(bucket: BucketId, key: &str) -> Operation {
    Operation::GetObject {
        bucket,
        key: key.into(),
        version: None,
    }
}

/// The value of an object.
pub(crate) fn value_of(reply: &Reply) -> u64 {
    match reply {
        Reply::Object(object) => object.etag.parse().unwrap(),
        other => panic!("{other:?}"),
    }
}
