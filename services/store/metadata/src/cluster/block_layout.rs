//! The block layout: converts the layout stored in shard 0 into an assignment, sends the placement
//! to this node's block-store, and carries out the operator's changes.

pub(crate) mod recovery;
mod version;

use crate::block_store;
use crate::error::refused;
use crate::proposer::{Failure, Proposer};
use layout::{Assignment, Proposal, StorageNode};
use std::error::Error;

use metadata_state::{AnyChange, Arrangement, Layout, LayoutChange, Outcome};
use protocol::block::{BlockAnswer, BlockCall, Blocks};
use protocol::cluster::{NODES_MAX, NodeKey, Roster};
use protocol::metadata::{
    ArrangementReport, LayoutEdit, LayoutReport, MetadataError, MovingReport, NodeShare, Reply,
    Role, StagedReport, request,
};
use protocol::placement::{PlacedNode, Placement};
use runtime::{Client, Link};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::watch;

/// The interval at which this node checks the applied layout.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long a client waits until the block-store has the placement.
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(8);

/// The maximum number of attempts to apply a layout. A move can overtake one attempt for each of
/// its old and new nodes.
const APPLY_ATTEMPTS_MAX: usize = 2 * NODES_MAX + 1;

/// This node's handle on the block layout.
pub(crate) struct BlockLayout {
    proposer: Rc<Proposer>,
    pub(super) blocks: Link<Blocks>,
    key: NodeKey,
    /// The version of the placement that the block-store has. `None` until it is known whether the
    /// block-store needs one.
    sent_version: watch::Sender<Option<u64>>,
    /// The last version for which this node has reported that it has settled.
    settled_version: Cell<Option<u64>>,
    /// Whether blocks are shared with other nodes. Set before the block-store is notified. `None`
    /// until first read.
    shared: Cell<Option<bool>>,
    /// The configured number of copies for the first layout, until it is stored in shard 0.
    initial_copies: Cell<Option<u8>>,
    /// Whether the roster has ever had more than one member. From then on, the block-store needs
    /// the placement.
    is_clustered: Cell<bool>,
}

impl BlockLayout {
    pub(crate) fn new(
        proposer: Rc<Proposer>,
        blocks: Link<Blocks>,
        key: NodeKey,
        initial_copies: Option<u8>,
    ) -> Self {
        Self {
            proposer,
            blocks,
            key,
            initial_copies: Cell::new(initial_copies),
            sent_version: watch::Sender::new(None),
            settled_version: Cell::new(None),
            shared: Cell::new(None),
            is_clustered: Cell::new(false),
        }
    }

    /// Whether the block-store has the placement, or this node is alone. Waits up to
    /// [`PLACEMENT_TIMEOUT`] for it. Clients are not served until then, because a block-store in
    /// standalone mode would write a block to one disk only.
    pub(crate) async fn has_placement(&self) -> bool {
        if self.sent_version.borrow().is_some() {
            return true;
        }
        let mut sent_version = self.sent_version.subscribe();
        tokio::time::timeout(PLACEMENT_TIMEOUT, sent_version.wait_for(Option::is_some))
            .await
            .is_ok()
    }

    /// Whether other nodes may have blocks, too. Becomes true before the block-store is told, and
    /// never reverts.
    pub(crate) fn is_shared(&self) -> bool {
        let has_layout = || self.proposer.may_have_layout();
        let shared = self.shared.get().unwrap_or_else(has_layout);
        self.shared.set(Some(shared));
        shared
    }

    /// Keeps the placement in the block-store up to date, until the service ends.
    pub(crate) async fn run(&self) {
        let (mut has_warned, mut last_report) = (false, None);
        loop {
            self.report_upgraded_peers(&mut last_report).await;
            match self.sync().await {
                Ok(()) => has_warned = false,
                Err(why) if !has_warned => {
                    runtime::warn!("cannot send the layout to the block-store: {why}");
                    has_warned = true;
                }
                Err(_) => {}
            }
            self.proposer.tick(POLL_INTERVAL).await;
        }
    }

    /// Tells the block-store which nodes support its newer messages, unless that was the `last`
    /// report and the store has not restarted since.
    async fn report_upgraded_peers(
        &self,
        last: &mut Option<(Client<Blocks>, (Vec<String>, bool))>,
    ) {
        if self.shared.get() == Some(true) {
            let nodes = self.proposer.peers_supporting(protocol::release::V0_3);
            let all_run_0_4 = self.proposer.all_support(protocol::release::V0_4);
            let report = (nodes.clone(), all_run_0_4);
            let call = BlockCall::UpgradedPeers { nodes, all_run_0_4 };
            last.take_if(|(client, sent)| client.ended() || *sent != report);
            // After a failure, the next call follows within the poll interval.
            if last.is_none()
                && let Ok(client) = self.blocks.client().await
                && let Ok((Ok(_), _)) = client.call(&call, &[]).await
            {
                *last = Some((client, report));
            }
        }
    }

    async fn sync(&self) -> Result<(), Box<dyn Error>> {
        let rows = self.proposer.registry().rows();
        let Some(roster) = metadata_state::roster(rows)? else {
            return match self.proposer.is_alone() {
                true => Ok(()),
                false => self.fetch_placement().await,
            };
        };
        self.record_initial_copies().await?;
        let others = roster.members().any(|node| node.key != self.key);
        self.is_clustered.set(self.is_clustered.get() || others);
        let Some(layout) = metadata_state::layout(rows)? else {
            if !self.is_clustered.get() {
                self.sent_version.send_replace(Some(0));
                return Ok(());
            }
            return self.ensure_layout(&roster).await;
        };
        let version = version_of(&layout, &roster).ok_or("too many changes")?;
        if *self.sent_version.borrow() != Some(version) {
            let placement = placement(&layout, &roster, &self.key).ok_or("too many nodes")?;
            self.send_placement(placement).await?;
        }
        if layout.awaits(&self.key) {
            self.settle(layout.placed, version).await?;
        }
        Ok(())
    }

    /// On a node without a replica (a gateway), fetches the placement from the leader of shard 0.
    async fn fetch_placement(&self) -> Result<(), Box<dyn Error>> {
        let ask = request::PlacementOf { key: self.key };
        let Some(placement) = self.proposer.ask_registry(ask).await?.flatten() else {
            return Ok(());
        };
        // A move waits for every node with a role, also for a gateway.
        let is_awaited = placement.own.is_some() && placement.next.is_some();
        let version = placement.version;
        self.send_placement(placement).await?;
        if is_awaited && self.settled_version.get() != Some(version) {
            // The inverse of `version_of`. If the roster has changed since, the result is too low,
            // and shard 0 ignores the report. Then the placement has a new version, too.
            let roster = self.proposer.ask_registry(request::Roster).await?.flatten();
            if let Some(placed) = roster.and_then(|roster| version.checked_sub(roster.version)) {
                self.settle(placed, version).await?;
            }
        }
        Ok(())
    }

    async fn send_placement(&self, placement: Placement) -> Result<(), Box<dyn Error>> {
        let version = placement.version;
        if *self.sent_version.borrow() == Some(version) {
            return Ok(());
        }
        self.shared.set(Some(true));
        match block_store::ask(&self.blocks, &BlockCall::Place { placement }).await? {
            BlockAnswer::Done => {
                self.sent_version.send_replace(Some(version));
                Ok(())
            }
            _ => Err(block_store::UNEXPECTED_RESPONSE.into()),
        }
    }

    /// See [`protocol::metadata::Operation::PlacementOf`].
    pub(crate) async fn placement_of(&self, key: &NodeKey) -> Result<Reply, Failure> {
        let rows = self.proposer.read(self.proposer.registry()).await?;
        let both = metadata_state::roster(rows)?.zip(metadata_state::layout(rows)?);
        let placement = both.and_then(|(roster, layout)| placement(&layout, &roster, key));
        Ok(Reply::Placement(placement))
    }

    /// Records the founder's configured number of copies, once. After the first layout, the
    /// operator changes the number with `layout copies`.
    async fn record_initial_copies(&self) -> Result<(), Box<dyn Error>> {
        let Some(copies) = self.initial_copies.get() else {
            return Ok(());
        };
        let rows = self.proposer.registry().rows();
        // Read first, because the founder passes this setting at every start.
        let stored = metadata_state::initial_copies(rows)?;
        if metadata_state::layout(rows)?.is_none() && stored != Some(copies) {
            self.change(LayoutChange::SetInitialCopies { copies })
                .await?;
        }
        self.initial_copies.set(None);
        Ok(())
    }

    /// Creates the default layout, which puts all blocks on the first node, unless a layout exists.
    pub(super) async fn ensure_layout(&self, roster: &Roster) -> Result<(), Box<dyn Error>> {
        if self.proposer.may_have_layout() {
            return Ok(());
        }
        self.record_initial_copies().await?;
        let first = roster.members().next().ok_or("the roster is empty")?;
        let role = Role {
            key: first.key,
            zone: first.zone.clone(),
            capacity_bytes: first.capacity_bytes.max(1),
        };
        self.change(LayoutChange::Begin { role }).await?;
        Ok(())
    }

    /// Reports this node as settled once the block-store has confirmed that every local block
    /// exists on all of its assigned nodes.
    async fn settle(&self, placed: u64, version: u64) -> Result<(), Box<dyn Error>> {
        if block_store::usage(&self.blocks).await?.settled < version {
            return Ok(());
        }
        let key = self.key;
        self.change(LayoutChange::Settled { key, placed }).await?;
        self.settled_version.set(Some(version));
        Ok(())
    }

    async fn change(&self, change: LayoutChange) -> Outcome {
        let registry = self.proposer.registry();
        let change = AnyChange::Layout(change);
        self.proposer.propose(registry, change).await
    }

    async fn current(&self) -> Result<Layout, Failure> {
        let read = self.proposer.read(self.proposer.registry()).await;
        metadata_state::layout(read?)?.ok_or_else(|| {
            let why = "a single node has no layout; add nodes with `trousseau node invite`";
            refused(why).into()
        })
    }

    /// See [`protocol::metadata::Operation::EditLayout`].
    pub(crate) async fn edit(&self, edit: LayoutEdit) -> Result<Reply, Failure> {
        self.current().await?;
        self.change(LayoutChange::Stage(edit)).await?;
        self.report_after_change().await
    }

    /// See [`protocol::metadata::Operation::ApplyLayout`].
    pub(crate) async fn apply(&self, version: u64) -> Result<Reply, Failure> {
        for _ in 0..APPLY_ATTEMPTS_MAX {
            let layout = self.current().await?;
            if !version::is_current(&layout, version) {
                break;
            }
            let (version, to) = (layout.version, self.staged_arrangement(&layout)?);
            match self.change(LayoutChange::Apply { version, to }).await {
                // The next attempt tells the progress of a move from an operator's change.
                Err(MetadataError::LayoutChanged) => {}
                Err(error) => return Err(error.into()),
                Ok(_) => return self.report_after_change().await,
            }
        }
        Err(MetadataError::LayoutChanged.into())
    }

    /// The result of the staged changes, if they can be applied.
    fn staged_arrangement(&self, layout: &Layout) -> Result<Arrangement, Failure> {
        if !layout.has_staged() {
            return Err(refused("no changes are staged").into());
        }
        let (roles, copies) = layout.with_staged();
        let roster = metadata_state::roster(self.proposer.registry().rows());
        if let Some(roster) = roster?
            && let Some(key) = dropped_sole_holder(layout, &roster, &roles)
        {
            return Err(refused(format!(
                "{} may have the only copies of some blocks: remove it after the current move is complete",
                roster.name_of(&key)
            )).into());
        }
        let proposal = propose(layout, &roles, copies).map_err(refused)?;
        Ok(arrangement(roles, copies, &proposal.assignment))
    }

    /// See [`protocol::metadata::Operation::Layout`].
    pub(crate) async fn report(&self) -> Result<Reply, Failure> {
        Ok(Reply::Layout(report(&self.current().await?)))
    }

    /// Never returns [`Failure::NotLeader`], which would make the caller repeat the change.
    async fn report_after_change(&self) -> Result<Reply, Failure> {
        let report = self.report().await;
        report.map_err(|failure| Failure::Failed(failure.into()))
    }
}

/// The version of the placement. The layout and the roster can change independently, and neither
/// version ever decreases.
fn version_of(layout: &Layout, roster: &Roster) -> Option<u64> {
    layout.placed.checked_add(roster.version)
}

/// The placement for the block-store of the node `own`.
fn placement(layout: &Layout, roster: &Roster, own: &NodeKey) -> Option<Placement> {
    let mut numbers: BTreeMap<NodeKey, u8> = BTreeMap::new();
    let mut nodes = Vec::new();
    for role in layout.arrangements().flat_map(|one| &one.roles) {
        if numbers.contains_key(&role.key) {
            continue;
        }
        numbers.insert(role.key, u8::try_from(nodes.len()).ok()?);
        // A node that has left keeps its name here, so that it can be reported as missing.

        nodes.push(PlacedNode {
            name: roster.name_of(&role.key),
            zone: role.zone.clone(),
        });
    }
    let number = |arrangement: &Arrangement, index: &u8| {
        let role = arrangement.roles.get(usize::from(*index))?;
        numbers.get(&role.key).copied()
    };
    let lists = |arrangement: &Arrangement| {
        let list = |nodes: &Vec<u8>| {
            // Writes do not wait for nodes that have left the cluster. If no member remains, the
            // former ones stay listed, so that they can be reported as missing.
            let is_in_roster = |index: &&u8| {
                let role = arrangement.roles.get(usize::from(**index));
                role.is_some_and(|role| roster.member(&role.key).is_some())
            };
            let remaining: Vec<&u8> = nodes.iter().filter(is_in_roster).collect();
            let remaining = match remaining.is_empty() {
                true => nodes.iter().collect(),
                false => remaining,
            };
            remaining
                .into_iter()
                .map(|index| number(arrangement, index))
                .collect()
        };
        let lists = arrangement.partitions.iter().map(list);
        lists.collect::<Option<Vec<Vec<u8>>>>()
    };
    let mut partitions = lists(&layout.present)?;
    let next = match &layout.moving {
        Some(moving) => Some(lists(&moving.to)?),
        None => None,
    };
    // If all current nodes of a partition have left, writes wait only for its target nodes.
    let is_member = |number: &u8| {
        let mut known = numbers.iter();
        known.any(|(key, known)| known == number && roster.member(key).is_some())
    };
    for (present, future) in partitions.iter_mut().zip(next.iter().flatten()) {
        if !present.iter().any(is_member) {
            present.clone_from(future);
        }
    }
    Some(Placement {
        version: version_of(layout, roster)?,
        copies: layout.present.copies,
        own: numbers.get(own).copied(),
        partitions,
        next,
        nodes,
    })
}

/// A member that may have the only copies of some blocks, and that a move to `roles` would not wait
/// for. If all present nodes of a partition have left, its blocks are only on the targets of the move
/// in progress. A new move forgets these targets.
fn dropped_sole_holder(layout: &Layout, roster: &Roster, roles: &[Role]) -> Option<NodeKey> {
    let present = &layout.present;
    let is_member = |role: &Role| roster.member(&role.key).is_some();
    let has_member = |nodes: &Vec<u8>| {
        let role = |index: &u8| present.roles.get(usize::from(*index));
        nodes.iter().filter_map(role).any(is_member)
    };
    if present.partitions.iter().all(has_member) {
        return None;
    }
    let is_awaited = |key: NodeKey| present.roles.iter().chain(roles).any(|one| one.key == key);
    let mut targets = layout.newest().roles.iter();
    let dropped = targets.find(|role| is_member(role) && !is_awaited(role.key))?;
    Some(dropped.key)
}

/// Why the staged changes cannot be applied. `None` if there are none, or if they are valid.
pub(crate) fn validation_error(layout: &Layout) -> Option<String> {
    let (roles, copies) = layout.with_staged();
    let nodes: Vec<StorageNode> = roles.iter().map(storage_node).collect();
    let checked = layout
        .has_staged()
        .then(|| layout::check(&nodes, usize::from(copies)))?;
    checked.err().map(|error| error.to_string())
}

fn storage_node(role: &Role) -> StorageNode {
    StorageNode {
        key: role.key,
        zone: role.zone.clone(),
        capacity_bytes: role.capacity_bytes,
    }
}

fn propose(layout: &Layout, roles: &[Role], copies: u8) -> Result<Proposal, layout::Error> {
    let nodes: Vec<StorageNode> = roles.iter().map(storage_node).collect();
    let before = assignment(layout.newest());
    layout::assign(&nodes, usize::from(copies), Some(&before))
}

/// The arrangement as an assignment, with keys instead of indexes.
fn assignment(arrangement: &Arrangement) -> Assignment {
    let key = |index: &u8| Some(arrangement.roles.get(usize::from(*index))?.key);
    let partitions = arrangement.partitions.iter();
    let keys = partitions.map(|nodes| nodes.iter().filter_map(key).collect());
    Assignment::new(keys.collect())
}

/// The assignment as an arrangement, with indexes instead of keys.
fn arrangement(roles: Vec<Role>, copies: u8, assignment: &Assignment) -> Arrangement {
    let number = |key: &NodeKey| {
        let index = roles.iter().position(|role| role.key == *key)?;
        u8::try_from(index).ok()
    };
    let partitions = (0..layout::PARTITIONS).map(|partition| assignment.nodes(partition));
    let partitions = partitions.map(|nodes| nodes.iter().filter_map(number).collect());
    let partitions = partitions.collect();
    Arrangement {
        copies,
        partitions,
        roles,
    }
}

fn report(layout: &Layout) -> LayoutReport {
    let staged = layout.has_staged().then(|| {
        let (roles, copies) = layout.with_staged();
        let edits = layout.staged_roles.len() + usize::from(layout.staged_copies.is_some());
        let proposal = propose(layout, &roles, copies);
        let mut moves: BTreeMap<NodeKey, u16> = BTreeMap::new();
        for one in proposal.iter().flat_map(|proposal| &proposal.moves) {
            *moves.entry(one.to).or_default() += 1;
        }
        StagedReport {
            edits: u16::try_from(edits).unwrap_or(u16::MAX),
            to: proposal
                .map(|proposal| describe(&arrangement(roles, copies, &proposal.assignment)))
                .map_err(|error| error.to_string()),
            moves: moves.into_iter().collect(),
        }
    });
    LayoutReport {
        version: version::shown(layout),
        present: describe(&layout.present),
        moving: layout.moving.as_ref().map(|moving| MovingReport {
            to: describe(&moving.to),
            settled: moving.settled.clone(),
            begun_ms: moving.begun_ms,
        }),
        staged,
    }
}

fn describe(arrangement: &Arrangement) -> ArrangementReport {
    let partition_count = |index: usize| {
        let includes_node = |nodes: &&Vec<u8>| nodes.iter().any(|node| usize::from(*node) == index);
        arrangement.partitions.iter().filter(includes_node).count()
    };
    let shares: Vec<NodeShare> = arrangement
        .roles
        .iter()
        .enumerate()
        .map(|(index, role)| NodeShare {
            role: role.clone(),
            partitions: u16::try_from(partition_count(index)).unwrap_or(u16::MAX),
        })
        .collect();
    let full = shares.iter().filter(|share| share.partitions > 0);
    let partition_bytes = full.map(|share| share.role.capacity_bytes / u64::from(share.partitions));
    let in_one_zone = |nodes: &Vec<u8>| {
        let zone = |node: &u8| Some(&arrangement.roles.get(usize::from(*node))?.zone);
        let in_its_zone = |node: &u8| nodes.iter().filter(|one| zone(one) == zone(node)).count();
        nodes.iter().map(in_its_zone).max().unwrap_or(0)
    };
    let copies_per_zone = arrangement.partitions.iter().map(in_one_zone).max();
    let partition_bytes = partition_bytes.min().unwrap_or(0);
    ArrangementReport {
        copies: arrangement.copies,
        copies_per_zone: u8::try_from(copies_per_zone.unwrap_or(0)).unwrap_or(u8::MAX),
        usable_bytes: partition_bytes.saturating_mul(layout::PARTITIONS as u64),
        nodes: shares,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;
    use metadata_raft::{LocalNode, Store};
    use protocol::Channel;
    use runtime::Bus;

    #[test]
    fn second_move_keeps_a_target_that_has_the_only_copies() {
        let role = |number: u8| Role {
            key: NodeKey([number; 32]),
            zone: "home".into(),
            capacity_bytes: 1,
        };
        let only = |number: u8| Arrangement {
            copies: 1,
            roles: vec![role(number)],
            partitions: vec![vec![0]; layout::PARTITIONS],
        };
        let layout = Layout {
            version: 2,
            placed: 2,
            present: only(1),
            moving: Some(metadata_state::Moving {
                to: only(2),
                settled: Vec::new(),
                begun_ms: 0,
            }),
            staged_roles: Vec::new(),
            staged_copies: None,
        };
        let dropped = |members: [u8; 2], target: u8| {
            let roster = Roster {
                cluster: protocol::cluster::ClusterId([1; 16]),
                version: 1,
                nodes: members.map(crate::tests::node_entry).into(),
            };
            dropped_sole_holder(&layout, &roster, &[role(target)])
        };
        assert_eq!(dropped([2, 3], 3), Some(role(2).key));
        assert_eq!(dropped([2, 3], 2), None, "it stays");
        assert_eq!(dropped([1, 2], 1), None, "node 1 has all blocks");
        assert_eq!(dropped([3, 4], 3), None, "it has left");
    }

    #[test]
    fn founder_records_the_wanted_copies_only_once() {
        let directory = tempfile::tempdir().unwrap();
        let tokio = runtime::event_loop().unwrap();
        tokio::task::LocalSet::new().block_on(&tokio, async {
            let local_node = LocalNode::alone("node-1");
            let peer_links = local_node.peer_links.clone();
            let store = Store::open(directory.path(), 1, local_node).await.unwrap();
            // Each command reads the clock once.
            let commands = Rc::new(Cell::new(0));
            let counted = commands.clone();
            let clock = Rc::new(move || {
                counted.set(counted.get() + 1);
                crate::ClockReading::STOPPED
            });
            let proposer = Proposer::new(Rc::new(store), directory.path(), clock, peer_links);
            let proposer = Rc::new(proposer);
            commands.set(0);
            let (bus, _other) = Channel::pair().unwrap();
            let bus = Bus::new(bus).unwrap();
            let key = NodeKey([1; 32]);
            let start = |copies: Option<u8>| {
                let blocks = Link::new(bus.clone(), "block-store");
                BlockLayout::new(proposer.clone(), blocks, key, copies)
            };
            let check = async |copies: Option<u8>, expected: u64| {
                let block_layout = start(copies);
                block_layout.record_initial_copies().await.unwrap();
                block_layout.record_initial_copies().await.unwrap();
                assert_eq!(commands.get(), expected, "{copies:?}");
            };
            check(None, 0).await;
            check(Some(3), 1).await;
            check(Some(3), 1).await;
            check(Some(5), 2).await;
            let role = Role {
                key,
                zone: "home".into(),
                capacity_bytes: 1,
            };
            let begin = LayoutChange::Begin { role };
            start(None).change(begin).await.unwrap();
            check(Some(3), 3).await;
        });
    }
}
