//! Extends the pins of a full node to the sweeps and repairs of other nodes, which would otherwise
//! treat the blocks of its unfinished uploads as garbage.
//!
//! The full node announces that it has such pins, and the others ask it about their blocks. A lost
//! message can only fail an upload or delay a copy: [`confirm`](super::confirm) protects
//! acknowledged writes, and [`unreferenced`](super::unreferenced) resumes their repair.

use super::Replication;
use super::transfers::QUERY_TIMEOUT;
use crate::disk::Disk;
use crate::limits::check_list;
use crate::pins::LocalId;
use futures_util::future::join_all;
use protocol::block::{BlockError, BlockId, BlockRef};
use protocol::copies::{CopyAnswer, CopyCall};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::{Rc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// The pause between two announcements.
const ANNOUNCEMENT_INTERVAL: Duration = Duration::from_secs(10);
/// How long a node is asked after its last announcement.
const ANNOUNCEMENT_TTL: Duration = Duration::from_secs(60);

/// The announcements of this node and of others.
#[derive(Default)]
pub(super) struct Announcements {
    is_sending: Cell<bool>,
    /// The time of each member's last announcement.
    received: RefCell<BTreeMap<String, Instant>>,
}

impl Announcements {
    /// See [`CopyCall::AnnouncePins`].
    pub(super) fn record(&self, node: &str) {
        self.received
            .borrow_mut()
            .insert(node.into(), Instant::now());
    }

    fn current_nodes(&self) -> Vec<String> {
        let mut received = self.received.borrow_mut();
        received.retain(|_, time| time.elapsed() < ANNOUNCEMENT_TTL);
        received.keys().cloned().collect()
    }
}

impl<D: Disk> Replication<D> {
    /// Protects a block on all other nodes for as long as it is pinned here.
    pub(super) fn extend_pin(self: &Rc<Self>, id: BlockId) {
        self.shared
            .pins
            .borrow_mut()
            .set_delegated(LocalId::ById(id));
        if !self.announcements.is_sending.replace(true) {
            tokio::task::spawn_local(Self::run_announcements(Rc::downgrade(self)));
        }
    }

    async fn run_announcements(this: Weak<Self>) {
        while let Some(replication) = this.upgrade() {
            if replication.shared.pins.borrow().delegated().is_empty() {
                replication.announcements.is_sending.set(false);
                return;
            }
            replication.announce_pins().await;
            tokio::time::sleep(ANNOUNCEMENT_INTERVAL).await;
        }
    }

    async fn announce_pins(self: Rc<Self>) {
        let Some(placement) = self.placement().filter(|_| self.all_run_0_4.get()) else {
            return;
        };
        let calls = (0..)
            .zip(&placement.nodes)
            .filter(|(number, _)| Some(*number) != placement.own)
            .map(|(_, node)| self.call_peer(&node.name, CopyCall::AnnouncePins, QUERY_TIMEOUT));
        join_all(calls).await;
    }

    /// See [`CopyCall::FindPinned`].
    pub(super) fn answer_find_pinned(
        &self,
        mut blocks: Vec<BlockId>,
    ) -> Result<CopyAnswer, BlockError> {
        check_list(&blocks)?;
        let pins = self.shared.pins.borrow();
        blocks.retain(|id| pins.delegated().contains(&LocalId::ById(*id)));
        Ok(CopyAnswer::Pinned(blocks))
    }

    /// Unmarks the blocks that a full node pins, and removes them from `marked`. A block that it
    /// pins later loses its mark when its copy arrives.
    pub(crate) async fn unmark_remote_pins(&self, marked: &mut Vec<BlockRef>) {
        let pinned = self.find_remote_pins(marked).await;
        for block in marked.extract_if(.., |block| pinned.contains(&block.id)) {
            self.shared.pins.borrow_mut().unmark(LocalId::from(&block));
        }
    }

    /// Those of `blocks` (at most [`protocol::copies::IDS_MAX`]) that a full node pins.
    pub(super) async fn find_remote_pins(&self, blocks: &[BlockRef]) -> BTreeSet<BlockId> {
        let nodes = self.announcements.current_nodes();
        if nodes.is_empty() || blocks.is_empty() {
            return BTreeSet::new();
        }
        let ids = Vec::from_iter(blocks.iter().map(|block| block.id));
        let answers = join_all(nodes.iter().map(|node| self.find_pinned(node, ids.clone()))).await;
        answers.into_iter().flatten().collect()
    }

    async fn find_pinned(&self, node: &str, blocks: Vec<BlockId>) -> Vec<BlockId> {
        let call = CopyCall::FindPinned { blocks };
        if let Ok(CopyAnswer::Pinned(blocks)) = self.call_peer(node, call, QUERY_TIMEOUT).await {
            return blocks;
        }
        // An offline node causes only one delay.
        self.announcements.received.borrow_mut().remove(node);
        Vec::new()
    }
}
