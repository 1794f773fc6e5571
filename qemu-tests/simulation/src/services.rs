//! The services of each node: the store's production code, and stand-ins for membership and the
//! orchestrator.

use crate::disk::SimulatedRing;
use crate::node::Node;
use crate::process::{Grants, Main};
use crate::world::world;
use protocol::bus::Accept;
use protocol::cluster::{NodeEntry, NodeStatus, Roster};
use protocol::membership::{Member, MemberState, Membership, MembershipAnswer, MembershipCall};
use protocol::schedule::{LocalServices, Schedule, ScheduleAnswer, ScheduleCall};
use runtime::{Conversations, Serve};
use std::collections::BTreeMap;
use std::fs::File;
use std::os::fd::OwnedFd;
use std::rc::Rc;

/// The services that run production code.
pub const STORE_SERVICES: [&str; 3] = ["block-store", "metadata", "s3-frontend"];
/// The S3 region.
pub const REGION: &str = "simulated";

/// Converts an async function for [`Node::install`].
pub fn main_of<F>(main: impl Fn(Grants) -> F + 'static) -> Main
where
    F: Future<Output = Result<(), String>> + 'static,
{
    Rc::new(move |grants| Box::pin(main(grants)))
}

pub(crate) fn built_in() -> BTreeMap<&'static str, Main> {
    BTreeMap::from([
        ("block-store", main_of(run_block_store)),
        ("metadata", main_of(run_metadata)),
        ("s3-frontend", main_of(run_frontend)),
        ("membership", main_of(run_stand_in::<Membership>)),
        ("orchestrator", main_of(run_stand_in::<Schedule>)),
    ])
}

async fn run_block_store(grants: Grants) -> Result<(), String> {
    let Grants {
        node,
        bus,
        door,
        supervisor,
    } = grants;
    let settings = block_store::Settings {
        capacity_bytes: None,
        repair_bytes_per_second: None,
        disks: Vec::new(),
    };
    let root = File::open(node.disk.blocks())
        .expect("the directory of blocks")
        .into();
    let ring = SimulatedRing(&node.disk);
    let served = block_store::serve(settings, root, Vec::new(), ring, door, bus, supervisor);
    served.await.map_err(|error| error.to_string())
}

async fn run_metadata(grants: Grants) -> Result<(), String> {
    let Grants {
        node,
        bus,
        door,
        supervisor,
    } = grants;
    let settings = metadata::Settings {
        node: node.name.clone(),
        node_key: node.key,
        is_founder: node.index == 0,
        shards: world().shape.shards,
        copies: None,
        accept_loss: None,
    };
    let clock = Rc::new(|| metadata::ClockReading {
        unix_ms: runtime::unix_ms(),
        since_boot_ms: runtime::since_boot_ms(),
    });
    let directory = node.disk.metadata();
    // The previous process never closes its descriptor, and so still holds the database's lock.
    let lock = directory.join("db/lock");
    if lock.exists() {
        std::fs::remove_file(&lock).expect("removing the lock");
        File::create(&lock).expect("creating the lock");
    }
    let root = File::open(&directory)
        .expect("the directory of metadata")
        .into();
    let served = metadata::serve(settings, door, root, bus, supervisor, &directory, clock);
    served.await.map_err(|error| error.to_string())
}

async fn run_frontend(grants: Grants) -> Result<(), String> {
    let settings = s3_frontend::Settings {
        region: REGION.into(),
        other_regions: Vec::new(),
        hosts: Vec::new(),
        trusted_proxies: Vec::new(),
        ownership: None,
        webhooks: Vec::new(),
        has_identity_provider: false,
        console: None,
        site_addresses: Default::default(),
    };
    let (listener, sockets) = tokio::sync::mpsc::unbounded_channel();
    grants.node.s3_listener.replace(Some(listener));
    let served = s3_frontend::serve_simulated(settings, grants.bus, sockets);
    served.await.map_err(|error| error.to_string())
}

async fn run_stand_in<C: protocol::Conversation>(grants: Grants) -> Result<(), String>
where
    StandIn: Serve<C>,
{
    let conversations = Conversations::of::<C, _>(Rc::new(StandIn(grants.node)));
    let Err(error) = runtime::answer_door(grants.door, conversations).await;
    Err(error.to_string())
}

/// The platform services of a node.
struct StandIn(&'static Node);

impl StandIn {
    /// The members as a perfect failure detector sees them. Like gossip, it also probes through
    /// other members.
    fn members(&self) -> Vec<Member> {
        let (own, nodes) = (self.0, world().nodes());
        let knowledge = &world().knowledge;
        let mut helpers = world().members();
        helpers.retain(|helper| knowledge.can_talk(own, helper));
        let is_reached = |node: &Node| {
            knowledge.can_talk(own, node)
                || helpers
                    .iter()
                    .any(|helper| knowledge.can_talk(helper, node))
        };
        let member = |entry: NodeEntry| {
            let node = nodes.iter().find(|node| node.key == entry.key);
            let is_alive = node.is_some_and(|node| is_reached(node));
            Member {
                key: entry.key,
                name: entry.name,
                zone: entry.zone,
                address: entry.gossip,
                mesh: entry.mesh,
                capacity_bytes: entry.capacity_bytes,
                state: match entry.standing {
                    NodeStatus::Member if is_alive => MemberState::Alive,
                    NodeStatus::Member => MemberState::Gone,
                    NodeStatus::Left | NodeStatus::Revoked => MemberState::Left,
                },
                incarnation: 0,
                version: if is_alive {
                    env!("CARGO_PKG_VERSION")
                } else {
                    ""
                }
                .into(),
                services: String::new(),
            }
        };
        let roster = own.roster.borrow();
        let entries = roster.iter().flat_map(|roster| &roster.nodes);
        let others = entries.filter(|entry| entry.key != own.key).cloned();
        std::iter::once(own.entry())
            .chain(others)
            .map(member)
            .collect()
    }

    /// Stores a newer roster. Revocations are final.
    fn learn(&self, mut roster: Roster) -> MembershipAnswer {
        let mut stored = self.0.roster.borrow_mut();
        if let Some(stored) = stored.as_ref() {
            if stored.cluster != roster.cluster {
                return MembershipAnswer::Refused;
            }
            if stored.version > roster.version {
                return MembershipAnswer::Stored;
            }
            for entry in &mut roster.nodes {
                if stored
                    .entry(&entry.key)
                    .is_some_and(|old| old.standing == NodeStatus::Revoked)
                {
                    entry.standing = NodeStatus::Revoked;
                }
            }
        }
        *stored = Some(roster);
        world().network.notify();
        MembershipAnswer::Stored
    }
}

impl Serve<Membership> for StandIn {
    type Session = ();

    fn connected(&self, _: Accept) {}

    async fn answer(
        &self,
        (): &(),
        call: MembershipCall,
        _: Vec<OwnedFd>,
    ) -> (MembershipAnswer, Vec<OwnedFd>) {
        let stored = || self.0.roster.borrow().clone();
        let answer = match call {
            MembershipCall::Own => MembershipAnswer::Own(self.0.entry()),
            MembershipCall::Members => MembershipAnswer::Members(self.members()),
            MembershipCall::Roster { newer_than } => {
                MembershipAnswer::Roster(stored().filter(|roster| roster.version > newer_than))
            }
            MembershipCall::Learn { roster } => self.learn(roster),
            MembershipCall::Exclude { keys } if !keys.contains(&self.0.key) => {
                stored().map_or(MembershipAnswer::Refused, |mut roster| {
                    let excluded = roster
                        .nodes
                        .iter_mut()
                        .filter(|entry| keys.contains(&entry.key));
                    excluded.for_each(|entry| entry.standing = NodeStatus::Revoked);
                    self.learn(roster)
                })
            }
            _ => MembershipAnswer::Refused,
        };
        (answer, Vec::new())
    }
}

/// An orchestrator without placed services.
impl Serve<Schedule> for StandIn {
    type Session = ();

    fn connected(&self, _: Accept) {}

    async fn answer(
        &self,
        (): &(),
        _: ScheduleCall,
        _: Vec<OwnedFd>,
    ) -> (ScheduleAnswer, Vec<OwnedFd>) {
        (ScheduleAnswer::Here(LocalServices::default()), Vec::new())
    }
}
