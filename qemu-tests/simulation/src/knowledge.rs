//! The actual state of the cluster, independent of what any node reports. Checks compare with this.
//!
//! [`crate::history`] has the clients' side: the values, and which writes were acknowledged.

use crate::disk::BLOCK_BYTES;
use crate::node::Node;
use crate::services::STORE_SERVICES;
use crate::world::{now, world};
use metadata_raft::raft_id_of;
use metadata_raft::simulation::{Replica, replica};
use protocol::block::{BLOCK_BYTES_MAX, BlockId};
use rustix::fs::{AtFlags, SeekFrom, seek, statat};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fs::File;
use std::future::poll_fn;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;
use tokio::sync::Notify;

// The formats of `footer.rs` and `pack_format.rs` in block-store. The simulator reads them itself,
// so that its knowledge does not depend on the code under test.
const FOOTER_BYTES: usize = 64;
const RECORD_MAGIC: &[u8] = b"trsREC1\n";
const RECORD_HEADER_BYTES: usize = 112;
/// The size of an empty directory in tmpfs. Each entry adds 20.
const EMPTY_DIRECTORY_BYTES: i64 = 40;

/// One injected fault.
#[derive(Debug, Clone)]
pub struct FaultRecord {
    /// See [`crate::faults::Fault::name`].
    pub name: &'static str,
    /// When it began.
    pub from: Duration,
    /// When it ended; `None` while it lasts.
    pub to: Option<Duration>,
}

/// An intact copy of a block on a disk.
#[derive(Debug, Clone)]
pub struct StoredBlock {
    /// Its name, which matches its bytes.
    pub id: BlockId,
    /// Its own file, or its pack.
    pub path: PathBuf,
    /// The position of its bytes in the file; 0 unless it is packed.
    pub offset: usize,
    /// Its length.
    pub length: usize,
}

/// The simulator's knowledge.
#[derive(Default)]
pub struct Knowledge {
    faults: RefCell<Vec<FaultRecord>>,
    faulty_disks: RefCell<BTreeSet<usize>>,
    damaged_copies: RefCell<BTreeSet<(usize, BlockId)>>,
    damage_count: Cell<usize>,
    changed: Notify,
}

impl Knowledge {
    /// Whether all of the store's services run on the node, and none is paused.
    pub fn is_running(&self, node: &Node) -> bool {
        let runs = |name: &&str| {
            node.process(name)
                .is_some_and(|process| !process.is_paused())
        };
        STORE_SERVICES.iter().all(runs)
    }

    /// Whether both machines have power, and the line between them works in both directions.
    pub fn has_route(&self, one: &Node, other: &Node) -> bool {
        let works = |from: &Node, to| {
            from.powered_since().is_some() && world().network.line(from, to).cuts.get() == 0
        };
        works(one, other) && works(other, one)
    }

    /// Whether both nodes are up and have a route.
    pub fn can_talk(&self, one: &Node, other: &Node) -> bool {
        one.is_up() && other.is_up() && self.has_route(one, other)
    }

    /// Whether the roster that `node` has stored lists `other` as a member.
    pub fn trusts(&self, node: &Node, other: &Node) -> bool {
        node.roster
            .borrow()
            .as_ref()
            .is_some_and(|roster| roster.member(&other.key).is_some())
    }

    /// The running member that leads the shard in the highest term.
    pub fn leader(&self, shard: usize) -> Option<&'static Node> {
        let running = world()
            .members()
            .into_iter()
            .filter(|node| self.is_running(node));
        let replicas =
            running.filter_map(|node| Some((node, replica(raft_id_of(&node.key), shard)?)));
        Some(latest_leader(replicas)?.0)
    }

    /// All faults so far, in the order in which they began.
    pub fn faults(&self) -> Vec<FaultRecord> {
        self.faults.borrow().clone()
    }

    /// Whether a fault with this name has begun.
    pub fn has_occurred(&self, name: &str) -> bool {
        self.faults.borrow().iter().any(|fault| fault.name == name)
    }

    /// Records the time during which `fault` runs.
    pub async fn record_fault(&self, name: &'static str, fault: impl Future<Output = ()>) {
        let index = self.faults.borrow().len();
        self.faults.borrow_mut().push(FaultRecord {
            name,
            from: now(),
            to: None,
        });
        let mut fault = pin!(fault);
        poll_fn(|context| {
            self.record_change();
            fault.as_mut().poll(context)
        })
        .await;
        self.faults.borrow_mut()[index].to = Some(now());
    }

    /// Records that a node or a line may have changed, perhaps only briefly.
    pub fn record_change(&self) {
        self.changed.notify_one();
    }

    /// Waits for [`Self::record_change`]. Only one task may wait.
    pub async fn wait_for_change(&self) {
        self.changed.notified().await;
    }

    /// Records that a node's disk returns errors or has lost data. Its services may then exit.
    pub fn record_disk_fault(&self, node: &Node) {
        self.faulty_disks.borrow_mut().insert(node.index);
    }

    /// See [`Self::record_disk_fault`].
    pub fn has_had_disk_fault(&self, node: &Node) -> bool {
        self.faulty_disks.borrow().contains(&node.index)
    }

    /// Records that the simulator has damaged a copy behind the store's back.
    pub fn record_damage(&self, node: &Node, block: BlockId) {
        self.damaged_copies.borrow_mut().insert((node.index, block));
        self.damage_count.update(|count| count + 1);
    }

    /// The number of calls of [`Self::record_damage`].
    pub fn damage_count(&self) -> usize {
        self.damage_count.get()
    }

    /// See [`Self::record_damage`]. The copy may have been repaired since.
    pub fn was_damaged(&self, node: &Node, block: BlockId) -> bool {
        self.damaged_copies.borrow().contains(&(node.index, block))
    }

    /// The blocks for which [`Self::was_damaged`] is true.
    pub fn damaged_blocks(&self, node: &Node) -> BTreeSet<BlockId> {
        let damaged = self.damaged_copies.borrow();
        let here = damaged.iter().filter(|(index, _)| *index == node.index);
        here.map(|(_, block)| *block).collect()
    }

    /// Whether the simulator has damaged what may have been the only copy of a block.
    pub fn may_be_lost(&self, block: BlockId) -> bool {
        let damaged = self.damaged_copies.borrow();
        world().shape.copies == 1 && damaged.iter().any(|(_, damaged)| *damaged == block)
    }

    /// Reads a node's disk, and returns the copies whose bytes match their names. They need not be
    /// synced.
    pub fn stored_blocks(&self, node: &Node) -> Vec<StoredBlock> {
        node.disk.apply_power_cut();
        let (root, mut blocks) = (node.disk.blocks(), Vec::new());
        for partition in used_partitions(&root.join("files")) {
            blocks.extend(
                list(&partition)
                    .iter()
                    .filter_map(|path| read_block_file(path)),
            );
        }
        for pack in [list(&root.join("packs")), list(&root.join("named"))].concat() {
            blocks.extend(read_pack(&pack).into_iter().flatten());
        }
        blocks.sort_by_key(|block| (block.id, block.path.clone(), block.offset));
        blocks
    }

    /// The names of [`Self::stored_blocks`].
    pub fn intact_blocks(&self, node: &Node) -> BTreeSet<BlockId> {
        self.stored_blocks(node)
            .iter()
            .map(|block| block.id)
            .collect()
    }
}

fn list(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).collect()
}

/// The directories of block files that are not empty. Most are, and listing them all is slow.
fn used_partitions(files: &Path) -> Vec<PathBuf> {
    let Ok(directory) = File::open(files) else {
        return Vec::new();
    };
    let is_used = |name: &String| {
        let stat = statat(&directory, name, AtFlags::empty());
        stat.is_ok_and(|stat| stat.st_size != EMPTY_DIRECTORY_BYTES)
    };
    let names = (0..=u8::MAX).map(|partition| hex::encode([partition]));
    names.filter(is_used).map(|name| files.join(name)).collect()
}

fn hash(key: &[u8], data: &[u8]) -> Option<BlockId> {
    Some(BlockId(
        *blake3::keyed_hash(key.try_into().ok()?, data).as_bytes(),
    ))
}

fn read_block_file(path: &Path) -> Option<StoredBlock> {
    let bytes = std::fs::read(path).ok()?;
    let (data, footer) = bytes.split_last_chunk::<FOOTER_BYTES>()?;
    let id = hash(&footer[16..48], data)?;
    let name = hex::encode(id.0);
    let is_intact = path.ends_with(format!("{}/{}", &name[..2], &name[2..]));
    is_intact.then(|| StoredBlock {
        id,
        path: path.into(),
        offset: 0,
        length: data.len(),
    })
}

/// Skips the holes, which make up most of a pack.
fn read_pack(path: &Path) -> Option<Vec<StoredBlock>> {
    let pack = File::open(path).ok()?;
    let (mut blocks, mut end) = (Vec::new(), 0);
    while let Ok(mut at) = seek(&pack, SeekFrom::Data(end)) {
        end = seek(&pack, SeekFrom::Hole(at)).expect("the end of the data");
        while at < end {
            let block = read_record(path, &pack, at);
            let bytes = RECORD_HEADER_BYTES + block.as_ref().map_or(0, |block| block.length);
            at += (bytes as u64).next_multiple_of(BLOCK_BYTES);
            blocks.extend(block);
        }
    }
    Some(blocks)
}

fn read_record(path: &Path, pack: &File, at: u64) -> Option<StoredBlock> {
    let mut header = [0; RECORD_HEADER_BYTES];
    pack.read_exact_at(&mut header, at).ok()?;
    let length = u32::from_le_bytes(header[24..28].try_into().ok()?) as usize;
    if !header.starts_with(RECORD_MAGIC) || length as u64 > BLOCK_BYTES_MAX {
        return None;
    }
    let (offset, mut data) = (at as usize + RECORD_HEADER_BYTES, vec![0; length]);
    pack.read_exact_at(&mut data, offset as u64).ok()?;
    let id = hash(&header[64..96], &data)?;
    (id.0 == header[32..64]).then(|| StoredBlock {
        id,
        path: path.into(),
        offset,
        length,
    })
}

/// The latest leader among the replicas of a shard. Within a term, a higher ID succeeds a lower one.
pub fn latest_leader<R: std::borrow::Borrow<Replica>>(
    replicas: impl Iterator<Item = (&'static Node, R)>,
) -> Option<(&'static Node, R)> {
    let leaders = replicas.filter(|(_, replica)| replica.borrow().leads);
    leaders.max_by_key(|(node, replica)| (replica.borrow().term, raft_id_of(&node.key)))
}
