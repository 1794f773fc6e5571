//! All shards of this node.

use super::data_dir::{DataDir, NodeConfig};
use super::disk::Disk;
use super::group::Group;
use super::queue::Record;
use super::{heartbeats, hung_disk, only_voter, retention, transfer};
use crate::Error;
use crate::peer_links::PeerLinks;
use futures_util::future::try_join_all;
use protocol::cluster::NodeKey;
use std::cell::Cell;
use std::path::Path;
use std::rc::Rc;
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;
use tokio::time::Instant;

/// This node's identity and settings in its groups.
#[derive(Clone)]
pub struct LocalNode {
    /// Its name in the cluster.
    pub name: String,
    /// Its Raft ID in every group (derived from its key by [`raft_id_of`]). `None` for a node that
    /// will never have other members in its groups: it uses the ID in the directory or a random
    /// one.
    pub raft_id: Option<u64>,
    /// Whether this node creates a cluster. If so, and the directory is empty, each group starts
    /// with this node as its only voter. Otherwise the groups wait until a leader adds this node.
    pub is_founder: bool,
    /// The connections to the other nodes.
    pub peer_links: Rc<PeerLinks>,
    /// The operator's token for accepting data loss. Each token is valid once. Empty if there is
    /// none.
    pub accept_loss_token: String,
}

impl LocalNode {
    /// Returns a node that will never have other members in its groups.
    pub fn alone(name: &str) -> Self {
        Self {
            name: name.into(),
            raft_id: None,
            is_founder: true,
            peer_links: Rc::new(PeerLinks::none()),
            accept_loss_token: String::new(),
        }
    }
}

/// Returns the Raft node ID for this key. It is the same in every group.
pub fn raft_id_of(key: &NodeKey) -> u64 {
    key.0
        .first_chunk::<8>()
        .map_or(0, |first| u64::from_be_bytes(*first))
}

/// Whether other nodes are members of any group of this node. Once true, it stays true until the
/// next start.
#[derive(Default)]
pub(crate) struct OtherMembers {
    exist: Cell<bool>,
    added: Notify,
    /// When the first peer was added, if that happened after startup. Before that, only this node
    /// can have changed anything.
    added_at: Cell<Option<Instant>>,
}

impl OtherMembers {
    /// Records that a group has other members, according to its log.
    pub(crate) fn set_present(&self) {
        self.exist.set(true);
    }

    /// Waits until there are other members.
    pub(crate) async fn wait(&self) {
        let added = self.added.notified();
        if !self.exist.get() {
            added.await;
        }
    }

    /// Records that the first other member is about to be added.
    pub(crate) fn announce_first(&self) {
        if !self.exist.replace(true) {
            self.added_at.set(Some(Instant::now()));
            self.added.notify_waiters();
        }
    }
}

/// All shards of this node.
pub struct Store {
    disk: Rc<Disk>,
    /// The groups, ordered by shard number. The first one is the registry.
    groups: Vec<Rc<Group>>,
    registry: Rc<Group>,
    name: String,
    raft_id: u64,
    others: Rc<OtherMembers>,
    /// A fatal error that comes from neither the disk nor a Raft group.
    end: watch::Sender<Option<Error>>,
    timers: AbortHandle,
}

impl Drop for Store {
    fn drop(&mut self) {
        self.timers.abort();
    }
}

async fn run_timers(
    data_dir: DataDir,
    disk: Rc<Disk>,
    groups: Vec<Rc<Group>>,
    others: Rc<OtherMembers>,
) {
    let Some(links) = groups.first().map(|group| &group.peer_links) else {
        return;
    };
    tokio::join!(
        heartbeats::run(&groups, &others, links),
        hung_disk::watch(&disk, &groups, &others, links),
        only_voter::run(&data_dir, &groups, &others),
        retention::run(&disk, &groups),
        transfer::receiver::remove_abandoned(&disk, &groups)
    );
}

impl Store {
    /// Opens the service's own directory `data_dir`, or creates its contents. On return, a
    /// standalone node leads each group and has applied its whole log. In a cluster, the groups
    /// find their leaders later. Must run where `spawn_local` is allowed.
    pub async fn open(data_dir: &Path, shards: u32, local_node: LocalNode) -> Result<Self, Error> {
        let data_dir = DataDir::new(data_dir);
        let superblock = Rc::new(data_dir.superblock()?);
        let config = NodeConfig {
            shards,
            node: local_node.raft_id,
            accept_loss_token: local_node.accept_loss_token.clone(),
        };
        let opened = data_dir.open(&superblock, &config)?;
        let disk = Disk::start(opened, superblock.clone())?;
        let raft_id = superblock.contents().unwrap_or_default().node;
        let others = Rc::new(OtherMembers::default());
        let opened = async {
            let starts = (0..shards).map(|number| {
                let number = u16::try_from(number).map_err(|_| Error::Damaged("number of shards"));
                let (disk, superblock) = (disk.clone(), superblock.clone());
                let (local_node, others) = (local_node.clone(), others.clone());
                async move {
                    Group::start(&disk, superblock, number?, raft_id, &local_node, others).await
                }
            });
            // The groups start concurrently, so that they share syncs.
            let groups = try_join_all(starts).await?;
            if !others.exist.get() {
                try_join_all(groups.iter().map(|group| group.lead_alone())).await?;
            }
            superblock.change(|contents| contents.has_peers = others.exist.get())?;
            Ok::<_, Error>(groups)
        };
        let groups = tokio::select! {
            groups = opened => groups.map_err(|error| disk.check_damage(error))?,
            error = disk.failure() => return Err(error),
        };
        let registry = groups
            .first()
            .cloned()
            .ok_or(Error::Damaged("number of shards, which is 0"))?;
        crate::simulation::register(raft_id, &groups);
        let timers = run_timers(data_dir, disk.clone(), groups.clone(), others.clone());
        Ok(Self {
            timers: tokio::task::spawn_local(timers).abort_handle(),
            disk,
            groups,
            registry,
            name: local_node.name,
            raft_id,
            others,
            end: watch::Sender::new(None),
        })
    }

    /// Returns the groups, ordered by shard number.
    pub fn groups(&self) -> &[Rc<Group>] {
        &self.groups
    }

    /// The group of shard 0, which contains the registry.
    pub fn registry(&self) -> &Rc<Group> {
        &self.registry
    }

    /// This node's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// This node's Raft ID in every group.
    pub fn raft_id(&self) -> u64 {
        self.raft_id
    }

    /// Whether this node is the only member of every group. If so, no other node stores or changes
    /// the groups' data.
    pub fn is_alone(&self) -> bool {
        !self.others.exist.get()
    }

    /// When this node stopped being standalone, if that happened after startup.
    pub fn standalone_until(&self) -> Option<Instant> {
        self.others.added_at.get()
    }

    /// Waits until this node is not the only member.
    pub async fn wait_for_other_members(&self) {
        self.others.wait().await;
    }

    /// Saves a note, which replaces the previous one. Durable on return.
    pub async fn save_note(&self, bytes: Vec<u8>) -> Result<(), Error> {
        self.disk
            .log_and_wait(0, vec![Record::Note(bytes.into())])
            .await
    }

    /// The last note saved before startup.
    pub fn last_note(&self) -> &[u8] {
        self.disk.latest_note()
    }

    /// Makes [`Self::failure`] return this error, so that the process exits.
    pub fn abort(&self, why: Error) {
        self.end.send_replace(Some(why));
    }

    /// The size of the state on the disk, in bytes.
    pub fn state_bytes(&self) -> u64 {
        self.disk.state_bytes()
    }

    /// Requests a merge, which frees the space of removed rows. Until it finishes, it needs
    /// additional space for all remaining rows. Without that space the database fails, so the
    /// caller must check first.
    pub fn merge(&self) {
        self.disk.merge();
    }

    /// Whether tombstones slow down reads so much that a merge that writes `bytes` bytes is
    /// worthwhile. Returning true resets the measurement.
    pub fn wants_merge(&self, bytes: u64) -> bool {
        self.disk.wants_merge(bytes)
    }

    /// Returns only after the disk has failed, a group has stopped or [`Self::abort`] was called.
    /// Then the process must exit. Supports only one caller.
    pub async fn failure(&self) -> Error {
        let ended = self
            .groups
            .iter()
            .map(|group| Box::pin(group.wait_for_exit()));
        let mut end = self.end.subscribe();
        // The result of `wait_for` holds the channel's read lock, so it must be dropped first.
        let aborted = async { drop(end.wait_for(Option::is_some).await) };
        tokio::select! {
            error = self.disk.failure() => error,
            () = aborted => self.end.send_replace(None).unwrap_or(Error::PromisesLost),
            (error, ..) = futures_util::future::select_all(ended) => error,
        }
    }

    /// Stops all groups and closes the database.
    pub async fn close(&self) {
        self.timers.abort();
        for group in &self.groups {
            group.close().await;
        }
        self.disk.close();
    }

    /// Makes all further writes of the log hang.
    #[cfg(any(test, feature = "testing"))]
    pub fn hang_log(&self) {
        self.disk.is_log_hung.set(true);
    }

    /// Stops this store as if the process were killed: all queued writes are lost.
    #[cfg(any(test, feature = "testing"))]
    pub fn kill(&self) {
        self.timers.abort();
        self.disk.abandon();
        self.disk.close();
    }
}
