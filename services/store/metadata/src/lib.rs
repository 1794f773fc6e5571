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
//! The `mod.rs` of each folder lists its files and the questions that they answer:
//! - `serving`: calls of this node's services and of other nodes
//! - `cluster`: members, voters, the placement of blocks and services, the state of all nodes
//! - `clock`: timestamps, and the protection against jumps of the clock
//! - `garbage`: removal of unreferenced blocks and expired objects
//!
//! `proposer.rs` gives all of them access to the shards, on this node or through the node that
//! leads a shard.
//!
//! Absent on purpose: any byte of an object that is longer than 8 KiB, and any decision about
//! permissions beyond the check of a call's revision.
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
pub use metadata_raft::{Connect, PeerLinks, PeerTransport};
pub use serving::peer_service::Peering;

use cluster::block_layout::BlockLayout;
use cluster::damage::DamageSearch;
use cluster::disk_rollback::RollbackDetector;
use cluster::duties::Duties;
use cluster::recovery::Exclusions;
use cluster::roster::{Cluster, Part};
use cluster::service_schedule::ServiceSchedule;
use cluster::{health, voter_changes};
use garbage::fence::Fence;
use garbage::space::Space;
use garbage::{lifecycle, sweep};
use proposer::Proposer;
use protocol::Channel;
use protocol::block::scope::UPKEEP;
use protocol::cluster::{Admission, NodeKey, Roster};
use protocol::membership::scope::ROSTER;
use protocol::metadata::Metadata;
use protocol::peers::Peers;
use protocol::stream::FRAME_BYTES_MAX;
use runtime::{Bus, Conversations, Given, Link, Supervisor};
use serving::buckets::Buckets;
use serving::keyring::Keyring;
use serving::registry_lease::RegistryLease;
use serving::service::Service;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::rc::Rc;
use tokio::sync::{mpsc, watch};

/// The data directory, which is the service's whole file system. It has the files of
/// [`metadata_raft::Store`] and the master keys of [`Keyring`].
const HOME: &str = "/";

/// Takes the descriptors, opens the database, and serves until the supervisor stops the service.
pub fn run(given: Given) -> Result<(), Error> {
    runtime::heap::keep_freed(runtime::heap::USUAL_KIB);
    let clock = || ClockReading {
        unix_ms: runtime::unix_ms(),
        since_boot_ms: runtime::since_boot_ms(),
    };
    run_in(given, Path::new(HOME), Rc::new(clock))
}

/// As [`run`], with the data directory `home` and the time of `clock`, for tests.
pub fn run_in(mut given: Given, home: &Path, clock: Clock) -> Result<(), Error> {
    let bus = given.channel("bus")?;
    let setup = Setup {
        door: given.channel("door")?,
        root: given.root()?,
        node: given.setting("node")?,
        shards: given.parsed("shards")?,
        key: key(&mut given)?,
        part: part(&mut given)?,
        copies: copies(&mut given)?,
        accepted: given.setting("accept_loss")?,
    };
    let supervisor = given.finish()?;
    runtime::run(bus, async |bus| {
        serve(setup, bus, supervisor, home, clock).await
    })
}

/// The grants and settings of the service.
struct Setup {
    door: Channel,
    root: OwnedFd,
    node: String,
    shards: u32,
    key: NodeKey,
    part: Part,
    copies: Option<u8>,
    accepted: String,
}

/// This node's public key, 64 hexadecimal digits.
fn key(given: &mut Given) -> Result<NodeKey, runtime::Error> {
    let text = given.setting("node_key")?;
    text.parse()
        .map_err(|()| runtime::Error::Setting("node_key".into(), text))
}

/// Whether this node founds a cluster or joins one.
fn part(given: &mut Given) -> Result<Part, runtime::Error> {
    let text = given.setting("founder")?;
    match text.as_str() {
        "yes" => Ok(Part::Founder),
        "no" => Ok(Part::Joiner),
        _ => Err(runtime::Error::Setting("founder".into(), text)),
    }
}

/// The wanted number of copies in a cluster that this node founds. `None` if the setting is empty.
fn copies(given: &mut Given) -> Result<Option<u8>, runtime::Error> {
    let text = given.setting("copies")?;
    let known = |copies: &u8| ::layout::REPLICATIONS.contains(&usize::from(*copies));
    match text.as_str() {
        "" => Ok(None),
        text => match text.parse().ok().filter(known) {
            Some(copies) => Ok(Some(copies)),
            None => Err(runtime::Error::Setting("copies".into(), text.into())),
        },
    }
}

async fn serve(
    setup: Setup,
    bus: Bus,
    supervisor: Supervisor,
    home: &Path,
    clock: Clock,
) -> Result<(), Error> {
    let (told, roster) = watch::channel(None);
    let company = NodeContext {
        me: metadata_raft::Me {
            name: setup.node,
            number: Some(metadata_raft::number_of(&setup.key)),
            founding: setup.part == Part::Founder,
            peer_links: Rc::new(PeerLinks::new(
                FRAME_BYTES_MAX,
                roster,
                metadata_raft::BusTransport::new(bus.clone()),
            )),
            accepted: setup.accepted,
        },
        key: setup.key,
        part: setup.part,
        wished_copies: setup.copies,
    };
    let opened = Parts::open(setup.shards, company, home, clock, setup.root, bus).await;
    let (parts, ordered) = match opened {
        Ok(opened) => opened,
        Err(error) if error.is_lasting() => {
            // A restart would fail in the same way.
            supervisor.failed(&error)?;
            return Err(error);
        }
        Err(error) => return Err(error),
    };
    supervisor.ready(format!("{} shards", setup.shards))?;
    parts.begin(ordered);
    parts.meet(told);
    let store = parts.store.clone();
    let conversations = parts.conversations();
    let served = tokio::select! {
        served = runtime::serve_all(setup.door, supervisor, conversations) => served.map_err(Error::Given),
        error = store.failure() => Err(error.into()),
    };
    if served.is_ok() {
        store.close().await;
    }
    served
}

/// The identity of this node in the cluster.
pub(crate) struct NodeContext {
    /// This node as a member of the Raft groups.
    pub(crate) me: metadata_raft::Me,
    /// Its public key.
    pub(crate) key: NodeKey,
    /// Whether it founds the cluster or joins one.
    pub(crate) part: Part,
    /// The number of copies of blocks and shards from the first applied layout on, if this node
    /// founds the cluster.
    pub(crate) wished_copies: Option<u8>,
}

/// The parts of the service.
struct Parts {
    store: Rc<metadata_raft::Store>,
    service: Rc<Service>,
    buckets: Rc<Buckets>,
    sweep: Rc<sweep::Sweep>,
}

impl Parts {
    /// Opens the database in `home` and builds the service. Also returns the receiver of requested
    /// sweeps.
    async fn open(
        shards: u32,
        company: NodeContext,
        home: &Path,
        clock: Clock,
        root: OwnedFd,
        bus: Bus,
    ) -> Result<(Self, mpsc::Receiver<sweep::Order>), Error> {
        let NodeContext {
            me,
            key,
            part,
            wished_copies,
        } = company;
        let peer_links = me.peer_links.clone();
        let store = metadata_raft::Store::open(home, shards, me).await?;
        let keyring = Keyring::open(home)?;
        let store = Rc::new(store);
        let proposer = Rc::new(Proposer::new(store.clone(), home, clock, peer_links));
        let registry_lease = Rc::new(RegistryLease::new(proposer.clone()));
        let fence = Rc::new(Fence::default());
        let blocks = || Link::in_scope(bus.clone(), "block-store", UPKEEP);
        let membership = Link::in_scope(bus.clone(), "membership", ROSTER);
        let cluster = Cluster::new(proposer.clone(), membership, key, part);
        let orchestrator = Link::new(bus.clone(), "orchestrator");
        let service_schedule = ServiceSchedule::new(proposer.clone(), orchestrator, blocks())?;
        let wished = wished_copies.filter(|_| part == Part::Founder);
        let block_layout = BlockLayout::new(proposer.clone(), blocks(), key, wished);
        let space = Rc::new(Space::of(root));
        let sweep = sweep::Sweep::new(proposer.clone(), fence.clone(), space.clone(), blocks());
        let sweep = Rc::new(sweep);
        let rollback = RollbackDetector::new(proposer.clone(), blocks(), sweep.clone());
        let rollback = Rc::new(rollback);
        let health = health::Watch::new(
            proposer.clone(),
            blocks(),
            sweep.clone(),
            rollback.clone(),
            bus.clone(),
            DamageSearch::new(proposer.clone(), blocks(), sweep.clone()),
        );
        let buckets = Rc::new(Buckets::new(proposer.clone()));
        let duties = Duties::new(proposer.clone());
        let (orders, ordered) = sweep::orders();
        let lifecycle = lifecycle::Worker::new(proposer.clone(), registry_lease.clone());
        let service = Rc::new(Service {
            lifecycle: Rc::new(lifecycle),
            proposer,
            buckets: buckets.clone(),
            fence,
            keyring,
            sweep: sweep.clone(),
            orders,
            space,
            registry_lease,
            cluster: Rc::new(cluster),
            block_layout: Rc::new(block_layout),
            service_schedule: Rc::new(service_schedule),
            duties,
            health: Rc::new(health),
            rollback,
            exclusions: Exclusions::default(),
        });
        let parts = Self {
            store,
            service,
            buckets,
            sweep,
        };
        Ok((parts, ordered))
    }

    /// The conversations that the service answers at its door.
    fn conversations(&self) -> Conversations {
        let service = self.service.clone();
        Conversations::of::<Metadata, _>(service.clone())
            .and::<Admission, _>(service.clone())
            .and::<Peers, _>(Rc::new(Peering { service }))
    }

    /// Starts the tasks that connect this node with the cluster. `told` receives the newest roster.
    fn meet(&self, told: watch::Sender<Option<Roster>>) {
        let (cluster, block_layout) = (
            self.service.cluster.clone(),
            self.service.block_layout.clone(),
        );
        let follower = cluster.clone();
        tokio::task::spawn_local(async move { cluster.tend(told).await });
        tokio::task::spawn_local(async move { follower.follow_releases().await });
        tokio::task::spawn_local(async move { block_layout.tend().await });
        let service_schedule = self.service.service_schedule.clone();
        tokio::task::spawn_local(async move { service_schedule.tend().await });
        let health = self.service.health.clone();
        tokio::task::spawn_local(async move { tokio::join!(health.tend(), health.damage.run()) });
        tokio::task::spawn_local(self.sweep.clone().answer_inquiries());
    }

    /// Starts the other background tasks.
    fn begin(&self, ordered: mpsc::Receiver<sweep::Order>) {
        let service = &self.service;
        let rollback = service.rollback.clone();
        tokio::task::spawn_local(async move { rollback.run().await });
        let (space, proposer) = (service.space.clone(), service.proposer.clone());
        tokio::task::spawn_local(space.tend(proposer));
        let proposer = service.proposer.clone();
        tokio::task::spawn_local(async move { proposer.clock().run(&proposer).await });
        let lifecycle = service.lifecycle.clone();
        tokio::task::spawn_local(async move { lifecycle.run().await });
        let buckets = self.buckets.clone();
        tokio::task::spawn_local(async move { buckets.look_after().await });
        let sweep = self.sweep.clone();
        tokio::task::spawn_local(async move { sweep.run(ordered).await });
        let registry_lease = service.registry_lease.clone();
        tokio::task::spawn_local(async move { registry_lease.keep().await });
        let members = voter_changes::Executor {
            service: service.clone(),
        };
        tokio::task::spawn_local(members.run());
    }
}
