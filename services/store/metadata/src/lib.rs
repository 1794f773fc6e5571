//! metadata: keys, buckets, objects and uploads, strongly consistent and on disk.
//!
//! Given: `door`, `bus`, its data directory as its whole file system. Serves: `protocol::metadata`,
//! `protocol::peers` to metadata on other nodes, `protocol::cluster::Admission` to nodes that are
//! not members yet. Calls: block-store, for garbage collection and the placement of blocks;
//! membership, which keeps the roster; the orchestrator, which runs the services of this node;
//! metadata on other nodes.
//!
//! `serving/service.rs` receives a call, checks its revision, and turns it into a read of a shard's
//! rows or into a command for the shard. A shard is a Raft group (the crate `metadata-raft`) around
//! a pure state machine (the crate `metadata-state`).
//!
//! The `mod.rs` of each folder says what each of its files covers:
//! - `serving`: calls of this node's services and of other nodes
//! - `cluster`: members, voters, the placement of blocks and services, the state of all nodes
//! - `clock`: timestamps, and protection against clock jumps
//! - `garbage`: removal of unreferenced blocks and expired objects
//!
//! `proposer.rs` gives all of them access to the shards, on this node or through the node that
//! leads a shard.
//!
//! Deliberately absent: the data of objects larger than 8 KiB, and any decision about permissions
//! beyond the check of a call's revision.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod block_store;
mod clock;
mod cluster;
mod error;
mod garbage;
mod proposer;
mod releases;
mod serving;
mod state_file;

#[cfg(test)]
mod tests;

pub use clock::{Clock, ClockReading};
pub use error::Error;

use cluster::block_layout::BlockLayout;
use cluster::damage::DamageSearch;
use cluster::disk_rollback::RollbackDetector;
use cluster::duties::Duties;
use cluster::node_space::NodeSpace;
use cluster::recovery::Exclusions;
use cluster::roster::Cluster;
use cluster::service_schedule::{AppSpawner, ServiceSchedule};
use cluster::{former_replicas, health, voter_changes};
use garbage::space::Space;
use garbage::{lifecycle, sweep};
use metadata_raft::PeerLinks;
use proposer::Proposer;
use protocol::Channel;
use protocol::block::scope::UPKEEP;
use protocol::cluster::{Admission, NodeKey, Roster};
use protocol::membership::Member;
use protocol::membership::scope::ROSTER;
use protocol::metadata::Metadata;
use protocol::peers::Peers;
use protocol::stream::FRAME_BYTES_MAX;
use runtime::{Bus, Conversations, Given, Link, Supervisor};
use serde::{Deserialize, Serialize};
use serving::buckets::Buckets;
use serving::key_uses::KeyUses;
use serving::keyring::Keyring;
use serving::peer_service::PeerService;
use serving::read_leases::ReadLeases;
use serving::registry_lease::RegistryLease;
use serving::service::Service;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::rc::Rc;
use tokio::sync::{mpsc, watch};

/// The service's manifest.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// The data directory, which is the service's whole file system. It has the files of
/// [`metadata_raft::Store`] and the master keys of [`Keyring`].
const DATA_DIR: &str = "/";

/// The node settings that this service uses.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    /// The node's name.
    pub node: String,
    /// Its public key.
    pub node_key: NodeKey,
    /// Whether the node creates a cluster at its first start. Otherwise it waits for admission.
    pub is_founder: bool,
    /// The number of shards.
    pub shards: u32,
    /// The number of copies in a cluster that this node creates.
    pub copies: Option<u8>,
    /// The operator's confirmation that the node may continue despite data loss.
    pub accept_loss: Option<String>,
}

/// Takes the descriptors, opens the database, and serves until the supervisor stops the service.
pub fn run(given: Given, settings: Settings) -> Result<(), Error> {
    runtime::heap::keep_freed(runtime::heap::USUAL_KIB);
    let clock = || ClockReading {
        unix_ms: runtime::unix_ms(),
        since_boot_ms: runtime::since_boot_ms(),
    };
    run_in(given, settings, Path::new(DATA_DIR), Rc::new(clock))
}

/// Like [`run`], but with a given data directory and clock, for tests.
pub fn run_in(
    mut given: Given,
    settings: Settings,
    data_dir: &Path,
    clock: Clock,
) -> Result<(), Error> {
    let bus = given.channel("bus")?;
    let (door, root) = (given.channel("door")?, given.root()?);
    let supervisor = given.finish()?;
    runtime::run(bus, async |bus| {
        serve(settings, door, root, bus, supervisor, data_dir, clock).await
    })
}

/// Like [`run_in`], on the caller's event loop. `root` is a descriptor of `data_dir`.
pub async fn serve(
    settings: Settings,
    door: Channel,
    root: OwnedFd,
    bus: Bus,
    supervisor: Supervisor,
    data_dir: &Path,
    clock: Clock,
) -> Result<(), Error> {
    let (roster_sender, roster) = watch::channel(None);
    let context = NodeContext {
        local_node: metadata_raft::LocalNode {
            name: settings.node,
            raft_id: Some(metadata_raft::raft_id_of(&settings.node_key)),
            is_founder: settings.is_founder,
            peer_links: Rc::new(PeerLinks::new(
                FRAME_BYTES_MAX,
                roster,
                metadata_raft::BusTransport::new(bus.clone()),
            )),
            accept_loss_token: settings.accept_loss.unwrap_or_default(),
        },
        key: settings.node_key,
        initial_copies: settings.copies,
    };
    let opened = Parts::open(settings.shards, context, data_dir, clock, root, bus).await;
    let (parts, requests) = match opened {
        Ok(opened) => opened,
        Err(error) if error.is_permanent() => {
            // A restart would fail in the same way.
            supervisor.failed(&error)?;
            return Err(error);
        }
        Err(error) => return Err(error),
    };
    supervisor.ready(format!("{} shards", settings.shards))?;
    parts.start_local_tasks(requests);
    parts.start_cluster_tasks(roster_sender);
    let store = parts.store.clone();
    let conversations = parts.conversations();
    // In its own task, because the event loop polls its main future at every wake-up.
    let serving = tokio::task::spawn_local(async move {
        tokio::select! {
            served = runtime::serve_all(door, supervisor, conversations) => served.map_err(Error::Given),
            error = store.failure() => Err(error.into()),
        }
    });
    match serving.await {
        Ok(served) => served?,
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
    parts.service.key_uses.save().await;
    parts.store.close().await;
    Ok(())
}

/// The identity of this node in the cluster.
pub(crate) struct NodeContext {
    /// This node as a member of the Raft groups.
    pub(crate) local_node: metadata_raft::LocalNode,
    /// Its public key.
    pub(crate) key: NodeKey,
    /// The initial replication factor for blocks and shards, if this node creates the cluster.
    pub(crate) initial_copies: Option<u8>,
}

/// The parts of the service.
struct Parts {
    store: Rc<metadata_raft::Store>,
    service: Rc<Service>,
}

impl Parts {
    /// Opens the database in `data_dir` and builds the service. Also returns the receiver for sweep
    /// requests.
    async fn open(
        shards: u32,
        context: NodeContext,
        data_dir: &Path,
        clock: Clock,
        root: OwnedFd,
        bus: Bus,
    ) -> Result<(Self, mpsc::Receiver<sweep::PassRequest>), Error> {
        let NodeContext {
            local_node,
            key,
            initial_copies,
        } = context;
        let is_founder = local_node.is_founder;
        let peer_links = local_node.peer_links.clone();
        let store = metadata_raft::Store::open(data_dir, shards, local_node).await?;
        let roster = metadata_state::roster(store.registry().rows());
        let keyring = match roster {
            Ok(Some(roster)) if roster.members().count() > 1 => Keyring::open_shared(data_dir)?,
            _ => Keyring::open(data_dir)?,
        };
        let store = Rc::new(store);
        let proposer = Rc::new(Proposer::new(store.clone(), data_dir, clock, peer_links));
        let registry_lease = Rc::new(RegistryLease::new(proposer.clone()));
        let blocks = || Link::in_scope(bus.clone(), "block-store", UPKEEP);
        let membership = Link::in_scope(bus.clone(), "membership", ROSTER);
        let cluster = Cluster::new(proposer.clone(), membership, key, is_founder);
        let orchestrator = Link::new(bus.clone(), "orchestrator");
        let service_schedule = ServiceSchedule::new(
            proposer.clone(),
            orchestrator,
            AppSpawner::new(bus.clone()),
            blocks(),
        )?;
        let initial_copies = initial_copies.filter(|_| is_founder);
        let block_layout = BlockLayout::new(proposer.clone(), blocks(), key, initial_copies);
        let space = Rc::new(Space::of(root));
        let sweep = sweep::Sweep::new(proposer.clone(), space.clone(), blocks(), data_dir);
        let sweep = Rc::new(sweep);
        let rollback = RollbackDetector::new(proposer.clone(), blocks(), sweep.clone());
        let rollback = Rc::new(rollback);
        let health = health::HealthMonitor::new(
            proposer.clone(),
            blocks(),
            sweep.clone(),
            rollback.clone(),
            bus.clone(),
            DamageSearch::new(proposer.clone(), blocks(), sweep.clone()),
        );
        let (pass_requests, requests) = sweep::pass_requests();
        let service = Rc::new(Service {
            lifecycle: lifecycle::Worker::new(proposer.clone(), registry_lease.clone(), data_dir),
            buckets: Buckets::new(proposer.clone()),
            duties: Duties::new(proposer.clone()),
            read_leases: ReadLeases::new(proposer.clone()),
            node_space: NodeSpace::new(proposer.clone(), space.clone()),
            neighbours: Default::default(),
            proposer,
            keyring,
            key_uses: KeyUses::open(data_dir),
            sweep,
            pass_requests,
            space,
            registry_lease,
            cluster,
            block_layout,
            service_schedule,
            health,
            rollback,
            exclusions: Exclusions::default(),
            last_changes: Default::default(),
            hung_nodes: Default::default(),
        });
        Ok((Self { store, service }, requests))
    }

    /// The protocols that the service accepts at its door.
    fn conversations(&self) -> Conversations {
        let service = self.service.clone();
        Conversations::of::<Metadata, _>(service.clone())
            .and::<Admission, _>(service.clone())
            .and::<Peers, _>(Rc::new(PeerService { service }))
    }

    /// Starts the tasks that connect this node with the cluster. They publish the newest roster.
    fn start_cluster_tasks(&self, roster_sender: watch::Sender<Option<Roster>>) {
        self.spawn(async move |service| service.cluster.run(roster_sender).await);
        self.spawn(async |service| {
            let observe = |members: &[Member]| {
                service.health.record_gossip(members);
                service.node_space.record_gossip(members);
            };
            service.cluster.follow_gossip(observe).await;
        });
        self.spawn(async |service| cluster::recovery::accepted_loss::run(&service).await);
        self.spawn(async |service| service.block_layout.run().await);
        self.spawn(async |service| cluster::volume_reserve::run(&service).await);
        self.spawn(async |service| service.service_schedule.run().await);
        self.spawn(async |service| {
            let app_spawner = &service.service_schedule.app_spawner;
            app_spawner.connect(&service.proposer).await;
        });
        self.spawn(async |service| service.health.run().await);
        self.spawn(async |service| service.health.damage.run().await);
        self.spawn(async |service| service.sweep.clone().answer_inquiries().await);
    }

    /// Starts the other background tasks.
    fn start_local_tasks(&self, requests: mpsc::Receiver<sweep::PassRequest>) {
        self.spawn(async |service| service.rollback.run().await);
        self.spawn(async |service| service.space.run(&service.proposer).await);
        self.spawn(async |service| service.proposer.clock().run(&service.proposer).await);
        self.spawn(async |service| service.lifecycle.run().await);
        self.spawn(async |service| service.key_uses.run(&service.proposer).await);
        self.spawn(async |service| service.buckets.run_repairs(&service).await);
        self.spawn(async move |service| service.sweep.run(requests).await);
        self.spawn(async |service| service.registry_lease.run().await);
        self.spawn(async |service| service.read_leases.run().await);
        self.spawn(async |service| service.node_space.run().await);
        self.spawn(async |service| service.duties.run(&service.node_space).await);
        self.spawn(async |service| former_replicas::run(&service).await);
        self.spawn(async |service| voter_changes::Executor { service }.run().await);
    }

    fn spawn(&self, task: impl AsyncFnOnce(Rc<Service>) + 'static) {
        let service = self.service.clone();
        tokio::task::spawn_local(async move { task(service).await });
    }
}
