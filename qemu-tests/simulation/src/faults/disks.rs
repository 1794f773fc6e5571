//! Faults of disks. Only one node of a run, the *victim*, loses synced data, so with two or more
//! copies everything that was acknowledged survives on another node.

use super::{let_fault_last, wait_until_healthy};
use crate::disk::RESERVE_BYTES;
use crate::event;
use crate::knowledge::StoredBlock;
use crate::node::Node;
use crate::random::{self, index, number, pick};
use crate::world::world;
use std::fs;
use std::io::{Seek, SeekFrom, Write};

fn victim() -> &'static Node {
    let node = world().nodes()[world().shape.victim];
    world().knowledge.record_disk_fault(node);
    node
}

pub(super) async fn hang() {
    let node = world().any_node();
    event!("the disk of {node} hangs");
    node.disk.hangs.send_modify(|hangs| *hangs += 1);
    let_fault_last().await;
    node.disk.hangs.send_modify(|hangs| *hangs -= 1);
}

pub(super) async fn fill() {
    let node = world().any_node();
    event!("the disk of {node} is full");
    node.disk.fills.update(|fills| fills + 1);
    let_fault_last().await;
    node.disk.fills.update(|fills| fills - 1);
}

/// The space for metadata shrinks in steps, from just above its reserve to a part of it. That often
/// lasts until the node has given up its replicas.
pub(super) async fn fill_metadata() {
    let node = world().any_node();
    let free_bytes = &node.disk.metadata_free_bytes;
    if free_bytes.get().is_some() {
        return;
    }
    for percent in [101, 75, 45, 10].into_iter().take(2 + index(3)) {
        event!("metadata on {node} has {percent} % of its reserve");
        free_bytes.set(Some(RESERVE_BYTES * percent / 100));
        random::sleep(10..=2_000).await;
    }
    random::sleep(1_000..=pick(&[5_000, 25_000])).await;
    free_bytes.set(None);
}

pub(super) async fn fail_syncs() {
    let node = world().any_node();
    event!("syncs fail on {node}");
    world().knowledge.record_disk_fault(node);
    node.disk.sync_failures.update(|failures| failures + 1);
    random::sleep(100..=3_000).await;
    node.disk.sync_failures.update(|failures| failures - 1);
}

/// Damages a few blocks while the store runs. With one copy, they may be lost.
pub(super) async fn damage_blocks() {
    let node = victim();
    let mut blocks = world().knowledge.stored_blocks(node);
    for _ in 0..blocks.len().min(1 + index(4)) {
        let block = blocks.swap_remove(index(blocks.len()));
        event!("damaging {block:?}");
        world().knowledge.record_damage(node, block.id);
        damage(node, &block).expect("damaging a block");
    }
}

fn damage(node: &Node, block: &StoredBlock) -> std::io::Result<()> {
    let (path, at) = (&block.path, block.offset + index(block.length));
    let mut bytes = fs::read(path)?;
    bytes[at] ^= 1 << index(8);
    if block.offset > 0 {
        let mut pack = fs::File::options().write(true).open(path)?;
        pack.seek(SeekFrom::Start(at as u64))?;
        return pack.write_all(&bytes[at..=at]);
    }
    // A new file, because the store does not promise to notice a change during a response.
    fs::remove_file(path)?;
    if let Some(length) = pick(&[None, Some(at), Some(bytes.len())]) {
        fs::write(path, &bytes[..length])?;
        node.disk.make_durable(path);
    }
    path.parent()
        .inspect(|directory| node.disk.make_durable(directory));
    Ok(())
}

/// The victim restarts without its blocks, its Raft log or its tables.
pub(super) async fn lose_files() {
    let node = victim();
    let metadata = node.disk.metadata();
    let path = pick(&[
        node.disk.blocks(),
        metadata.join("log"),
        metadata.join("db"),
    ]);
    node.cut_power();
    node.disk.apply_power_cut();
    event!("{} is emptied", path.display());
    let mut image = node.disk.image();
    image.clear(&path);
    node.disk.restore(&image);
    random::sleep(10..=2_000).await;
    node.boot();
}

/// The victim restarts from an old copy of its disk. The cluster notices that only if the copy is
/// more than two seconds old and the other nodes respond (`docs/internals/raft.md`), so this fault
/// is exclusive.
pub(super) async fn roll_back() {
    let node = victim();
    event!("the disk of {node} is copied");
    let copy = node.disk.image();
    random::sleep(4_000..=4_000 + number(0..=8_000)).await;
    node.cut_power();
    event!("the disk of {node} is rolled back");
    node.disk.restore(&copy);
    random::sleep(10..=2_000).await;
    node.boot();
    random::sleep(3_000..=4_000).await;
    wait_until_healthy().await;
}
