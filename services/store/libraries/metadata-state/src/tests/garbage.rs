//! Tests garbage collection of blocks shared by several nodes: barrier unit tests and a cluster
//! simulation. The simulation uses the real state machine and models everything else. A seed
//! determines which messages are delayed, duplicated or lost. `SEED=n` runs only this seed,
//! `SEEDS=n` runs this number of seeds.

use super::*;
use crate::testing::TestRng;
use std::collections::{BTreeMap, BTreeSet};

fn epoch(store: u64, number: u64) -> Epoch {
    Epoch { store, number }
}

fn with_witness(change: Change, witness: &[Epoch]) -> AnyChange {
    let witness = witness.to_vec();
    AnyChange::Witnessed { change, witness }
}

#[test]
fn write_with_a_stale_witness_is_refused_and_changes_nothing() {
    let mut store = store_with_bucket();
    let write = |witness: &[Epoch]| with_witness(put("k", Content::Blocks(blocks(&[1]))), witness);
    run(&mut store, AnyChange::Barrier { since: epoch(7, 5) }).unwrap();
    let before = store.clone();
    for stale in [
        vec![epoch(7, 4)],
        vec![epoch(6, 9), epoch(7, 4)],
        vec![epoch(7, 0), epoch(8, 1)],
    ] {
        let refused = run(&mut store, write(&stale));
        let started = vec![epoch(7, 5)];
        assert_eq!(refused, Err(MetadataError::BlocksStale(started)));
        assert_eq!(store, before);
    }
    run(&mut store, write(&[epoch(6, 0), epoch(7, 5)])).unwrap();
    assert_eq!(counts(&store), [(1, 1)]);
}

#[test]
fn lower_barrier_is_refused_as_a_rolled_back_disk() {
    let mut store = store_with_bucket();
    for number in [5, 3, 5] {
        let since = epoch(7, number);
        let raised = run(&mut store, AnyChange::Barrier { since });
        match number {
            5 => assert_eq!(raised, Ok(Reply::Done)),
            _ => {
                let why = raised.unwrap_err().to_string();
                assert!(
                    why.contains("disk is older") && why.contains("node revoke"),
                    "{why}"
                );
            }
        }
        assert!(has_barrier(&store, &epoch(7, 5)).unwrap());
        assert!(!has_barrier(&store, &epoch(7, 6)).unwrap());
        assert!(!has_barrier(&store, &epoch(8, 1)).unwrap());
    }
}

#[test]
fn failed_conditional_write_makes_its_blocks_garbage() {
    let mut store = store_with_bucket();
    run(&mut store, put("k", inline("x"))).unwrap();
    let write = put_if("k", Content::Blocks(blocks(&[1])), Precondition::Absent);
    let refused = run(&mut store, with_witness(write, &[epoch(7, 1)]));
    assert_eq!(refused, Err(MetadataError::PreconditionFailed));
    assert_eq!(garbage_numbers(&store), [1]);
}

#[test]
fn packed_block_protects_its_copies_on_other_nodes() {
    let mut store = store_with_bucket();
    let record = BlockRef {
        place: BlockLocation::Packed { pack: 3, page: 9 },
        ..block(1)
    };
    run(&mut store, put("k", Content::Blocks(vec![record]))).unwrap();
    assert!(is_referenced(&store, &record).unwrap());
    assert!(is_referenced(&store, &block(1)).unwrap());
    assert!(!is_referenced(&store, &block(2)).unwrap());
    run(&mut store, put("l", Content::Blocks(blocks(&[2])))).unwrap();
    let another = BlockRef {
        id: block(2).id,
        ..record
    };
    assert!(
        !is_referenced(&store, &another).unwrap(),
        "a packed block must be referenced at its own location"
    );
}

const NODES: usize = 4;
const SHARDS: usize = 2;
const BLOCKS: u64 = 9;
const KEYS: u64 = 5;
const EVENTS: usize = 800;
/// The maximum number of sweeps at the same time.
const SWEEPS_MAX: usize = 4;
const SEEDS: u64 = 600;

/// The block-store of one node.
#[derive(Default)]
struct Disk {
    incarnation: u64,
    sweeps_started: u64,
    blocks: BTreeSet<u8>,
    /// The condemned blocks, each with the last sweep that condemned it.
    marks: BTreeMap<u8, u64>,
}

impl Disk {
    fn now(&self, node: usize) -> Epoch {
        epoch(node as u64, (self.incarnation << 32) + self.sweeps_started)
    }

    /// Confirms that the store has a block, which removes its mark.
    fn touch(&mut self, node: usize, block: u8) -> Epoch {
        self.marks.remove(&block);
        self.now(node)
    }
}

/// One shard: its log, the rows of the leader, and the rows of a replica that lags behind.
struct Shard {
    log: Vec<AnyChange>,
    rows: MemoryStore,
    copy: MemoryStore,
    copied: usize,
}

impl Shard {
    fn apply(&mut self, change: AnyChange) -> Outcome {
        self.log.push(change.clone());
        run(&mut self.rows, change)
    }

    fn catch_up(&mut self, entries: usize) {
        let upto = (self.copied + entries).min(self.log.len());
        for change in &self.log[self.copied..upto] {
            let _ = run(&mut self.copy, change.clone());
        }
        self.copied = upto;
    }
}

/// A client's write, until it is applied or abandoned.
#[derive(Clone)]
struct Write {
    shard: usize,
    key: String,
    blocks: Vec<u8>,
    seen: BTreeMap<u8, BTreeMap<usize, Epoch>>,
    is_proposed: bool,
}

struct Sweep {
    node: usize,
    incarnation: u64,
    since: Epoch,
    blocks: BTreeSet<u8>,
    scanned_shards: BTreeSet<usize>,
}

/// A message in transit. The seed determines when it arrives.
#[derive(Clone)]
enum Message {
    Put {
        write: u64,
        block: u8,
        to: usize,
    },
    Stored {
        write: u64,
        block: u8,
        from: usize,
        epoch: Epoch,
    },
    Propose {
        shard: usize,
        write: u64,
        change: Box<AnyChange>,
    },
    Stale {
        write: u64,
    },
    Copy {
        block: u8,
        to: usize,
    },
    Barrier {
        sweep: u64,
        shard: usize,
    },
    Delete {
        sweep: u64,
        blocks: BTreeSet<u8>,
    },
}

struct Cluster {
    rng: TestRng,
    disks: Vec<Disk>,
    shards: Vec<Shard>,
    writes: BTreeMap<u64, Write>,
    sweeps: BTreeMap<u64, Sweep>,
    net: Vec<Message>,
    next: u64,
    applied: u64,
    stale: u64,
    removed: u64,
}

fn placement(block: u8) -> [usize; 3] {
    [0, 1, 2].map(|place| (usize::from(block) + place) % NODES)
}

impl Cluster {
    fn new(seed: u64) -> Self {
        let shard = |number| {
            let mut rows = store_with_bucket();
            if number == 1 {
                set_versioning(&mut rows, Versioning::Enabled);
            }
            Shard {
                log: Vec::new(),
                copy: rows.clone(),
                rows,
                copied: 0,
            }
        };
        Self {
            rng: TestRng(seed),
            disks: (0..NODES).map(|_| Disk::default()).collect(),
            shards: (0..SHARDS).map(shard).collect(),
            writes: BTreeMap::new(),
            sweeps: BTreeMap::new(),
            net: Vec::new(),
            next: 0,
            applied: 0,
            stale: 0,
            removed: 0,
        }
    }

    fn roll(&mut self, sides: usize) -> usize {
        self.rng.roll(sides as u64) as usize
    }

    fn number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    fn begin_write(&mut self) {
        let count = 1 + self.roll(2);
        let blocks = (0..count).map(|_| self.rng.roll(BLOCKS) as u8).collect();
        let shard = self.roll(SHARDS);
        let key = self.rng.roll(KEYS).to_string();
        let write = Write {
            shard,
            key,
            blocks,
            seen: BTreeMap::new(),
            is_proposed: false,
        };
        let number = self.number();
        self.writes.insert(number, write);
        self.send_blocks(number);
    }

    /// Sends the blocks of a write to all nodes of their placement. Also used to confirm them
    /// again.
    fn send_blocks(&mut self, write: u64) {
        let Some(one) = self.writes.get_mut(&write) else {
            return;
        };
        one.seen.clear();
        one.is_proposed = false;
        for block in one.blocks.clone() {
            for to in placement(block) {
                self.net.push(Message::Put { write, block, to });
            }
        }
    }

    /// Proposes a write when a majority has each of its blocks. Sometimes it waits for one more
    /// reply.
    fn on_stored(&mut self, write: u64, block: u8, from: usize, at: Epoch) {
        let waits = self.roll(3) == 0;
        let Some(one) = self.writes.get_mut(&write) else {
            return;
        };
        one.seen.entry(block).or_default().insert(from, at);
        let enough = |block: &u8| one.seen.get(block).is_some_and(|seen| seen.len() >= 2);
        if waits || one.is_proposed || !one.blocks.iter().all(enough) {
            return;
        }
        one.is_proposed = true;
        let mut witness: BTreeMap<u64, u64> = BTreeMap::new();
        for seen in one.seen.values().flat_map(BTreeMap::values) {
            let known = witness.entry(seen.store).or_insert(seen.number);
            *known = seen.number.min(*known);
        }
        let witness = witness
            .into_iter()
            .map(|(store, number)| epoch(store, number));
        let change = put(&one.key, Content::Blocks(blocks(&one.blocks)));
        let change = AnyChange::Witnessed {
            change,
            witness: witness.collect(),
        };
        let shard = one.shard;
        self.net.push(Message::Propose {
            shard,
            write,
            change: Box::new(change),
        });
    }

    /// Proposes a change that references existing blocks again, or removes references.
    fn change(&mut self) {
        let (shard, key) = (self.roll(SHARDS), self.rng.roll(KEYS).to_string());
        let found = get(&self.shards[shard].rows, &key);
        let change = match (self.roll(3), found) {
            (0, Ok(Reply::Object(object))) => {
                let Change::PutObject {
                    bucket,
                    object,
                    precondition,
                    event,
                    ..
                } = put("", object.content)
                else {
                    unreachable!("a put")
                };
                let key = self.rng.roll(KEYS).to_string();
                let copied = true;
                Change::PutObject {
                    bucket,
                    key,
                    object,
                    precondition,
                    copied,
                    event,
                }
            }
            (1, Ok(Reply::Object(object))) => delete_version(&key, Some(object.version)),
            _ => delete(&key),
        };
        let change = AnyChange::Client(change);
        self.net.push(Message::Propose {
            shard,
            write: 0,
            change: Box::new(change),
        });
    }

    fn begin_sweep(&mut self) {
        let (node, sweep) = (self.roll(NODES), self.number());
        let subset = self.roll(3) > 0;
        let disk = &mut self.disks[node];
        let mut marked = disk.blocks.clone();
        if subset {
            let rng = &mut self.rng;
            marked.retain(|_| rng.roll(2) == 0);
        }
        for block in &marked {
            disk.marks.insert(*block, sweep);
        }
        disk.sweeps_started += 1;
        let started = Sweep {
            node,
            incarnation: disk.incarnation,
            since: disk.now(node),
            blocks: marked,
            scanned_shards: BTreeSet::new(),
        };
        self.sweeps.insert(sweep, started);
        for shard in 0..SHARDS {
            self.net.push(Message::Barrier { sweep, shard });
        }
    }

    /// Looks for references in the rows of one shard, provided that they contain the barrier. Reads
    /// either the leader or the lagging replica.
    fn scan_shard(&mut self, sweep: u64) {
        let (shard, lags) = (self.roll(SHARDS), self.roll(2) == 0);
        let Some(one) = self.sweeps.get_mut(&sweep) else {
            return;
        };
        let replicas = &self.shards[shard];
        let rows = if lags { &replicas.copy } else { &replicas.rows };
        // Only the rows matter. Whether the shard has answered is ignored.
        if !has_barrier(rows, &one.since).unwrap() || !one.scanned_shards.insert(shard) {
            return;
        }
        one.blocks
            .retain(|number| !is_referenced(rows, &block(*number)).unwrap());
        if one.scanned_shards.len() == SHARDS {
            let blocks = one.blocks.clone();
            self.net.push(Message::Delete { sweep, blocks });
        }
    }

    fn deliver(&mut self, message: Message) {
        match message {
            Message::Put { write, block, to } => {
                self.disks[to].blocks.insert(block);
                let epoch = self.disks[to].touch(to, block);
                self.net.push(Message::Stored {
                    write,
                    block,
                    from: to,
                    epoch,
                });
            }
            Message::Stored {
                write,
                block,
                from,
                epoch,
            } => self.on_stored(write, block, from, epoch),
            Message::Propose {
                shard,
                write,
                change,
            } => {
                let is_witnessed = matches!(*change, AnyChange::Witnessed { .. });
                match self.shards[shard].apply(*change) {
                    Err(MetadataError::BlocksStale(_)) => {
                        self.stale += 1;
                        self.net.push(Message::Stale { write });
                    }
                    Ok(_) if is_witnessed => {
                        self.applied += 1;
                        self.writes.remove(&write);
                    }
                    _ => {}
                }
            }
            Message::Stale { write } => self.send_blocks(write),
            Message::Copy { block, to } => {
                self.disks[to].blocks.insert(block);
                self.disks[to].touch(to, block);
            }
            Message::Barrier { sweep, shard } => {
                if let Some(since) = self.sweeps.get(&sweep).map(|sweep| sweep.since) {
                    // Refused if a later barrier of the same node has overtaken it, which has the
                    // same effect.
                    let _ = self.shards[shard].apply(AnyChange::Barrier { since });
                }
            }
            Message::Delete { sweep, blocks } => {
                let Some(Sweep {
                    node, incarnation, ..
                }) = self.sweeps.remove(&sweep)
                else {
                    return;
                };
                let disk = &mut self.disks[node];
                for block in blocks {
                    if disk.incarnation == incarnation && disk.marks.get(&block) == Some(&sweep) {
                        disk.marks.remove(&block);
                        self.removed += u64::from(disk.blocks.remove(&block));
                    }
                }
            }
        }
    }

    fn event(&mut self) {
        match self.roll(40) {
            0..=1 => self.begin_write(),
            2 | 3 => self.change(),
            4 if self.sweeps.len() < SWEEPS_MAX => self.begin_sweep(),
            5..=8 => {
                let sweeps: Vec<u64> = self.sweeps.keys().copied().collect();
                if !sweeps.is_empty() {
                    let at = self.roll(sweeps.len());
                    self.scan_shard(sweeps[at]);
                }
            }
            9 if self.roll(4) == 0 => {
                let node = self.roll(NODES);
                let disk = &mut self.disks[node];
                (disk.incarnation, disk.sweeps_started) = (disk.incarnation + 1, 0);
                disk.marks.clear();
            }
            10 => {
                // Replica repair sends a block from one node to another node in its placement, even
                // if the block is garbage.
                let block = self.rng.roll(BLOCKS) as u8;
                let to = placement(block)[self.roll(3)];
                if self.disks.iter().any(|disk| disk.blocks.contains(&block)) {
                    self.net.push(Message::Copy { block, to });
                }
            }
            11 => {
                let (shard, entries) = (self.roll(SHARDS), self.roll(8));
                self.shards[shard].catch_up(entries);
            }
            12 if self.roll(3) == 0 => {
                // A client disconnects. Its messages may still arrive.
                self.writes.pop_first();
            }
            _ if !self.net.is_empty() => {
                let at = self.roll(self.net.len());
                let message = match self.roll(12) {
                    // Duplicated: the other copy arrives at any later time.
                    0 => self.net[at].clone(),
                    1 => return drop(self.net.swap_remove(at)),
                    _ => self.net.swap_remove(at),
                };
                self.deliver(message);
            }
            _ => {}
        }
    }

    fn referenced(&self, number: u8) -> bool {
        let refers = |shard: &Shard| is_referenced(&shard.rows, &block(number)).unwrap();
        self.shards.iter().any(refers)
    }

    fn check_copies(&self, event: usize) {
        for number in (0..BLOCKS as u8).filter(|number| self.referenced(*number)) {
            let has = |node: &usize| self.disks[*node].blocks.contains(&number);
            let holders = placement(number).into_iter().filter(has).count();
            assert!(
                holders >= 2,
                "event {event}: block {number} is on {holders} disks"
            );
        }
    }

    /// Stops all activity. Then one sweep on each node must remove all garbage.
    fn finish(&mut self) {
        self.net.clear();
        self.writes.clear();
        self.sweeps.clear();
        for node in 0..NODES {
            let sweep = self.number();
            let disk = &mut self.disks[node];
            disk.marks = disk.blocks.iter().map(|block| (*block, sweep)).collect();
            disk.sweeps_started += 1;
            let since = disk.now(node);
            let mut blocks = disk.blocks.clone();
            for shard in &mut self.shards {
                shard.apply(AnyChange::Barrier { since }).unwrap();
                blocks.retain(|number| !is_referenced(&shard.rows, &block(*number)).unwrap());
            }
            disk.blocks.retain(|block| !blocks.contains(block));
        }
        for disk in &self.disks {
            assert!(disk.blocks.iter().all(|block| self.referenced(*block)));
        }
        for shard in &mut self.shards {
            shard.catch_up(usize::MAX / 2);
            assert_eq!(shard.copy, shard.rows);
        }
    }
}

#[test]
fn late_messages_never_remove_a_block_that_a_write_relies_on() {
    let from_environment = |name: &str| std::env::var(name).ok().map(|text| text.parse().unwrap());
    let one: Option<u64> = from_environment("SEED");
    let many = from_environment("SEEDS").unwrap_or(SEEDS);
    let (mut applied, mut stale, mut removed) = (0, 0, 0);
    for seed in one.map_or(0..many, |seed| seed..seed + 1) {
        let result = std::panic::catch_unwind(|| {
            let mut cluster = Cluster::new(seed);
            for event in 0..EVENTS {
                cluster.event();
                cluster.check_copies(event);
            }
            cluster.finish();
            (cluster.applied, cluster.stale, cluster.removed)
        });
        let Ok(counts) = result else {
            panic!("reproduce with SEED={seed}");
        };
        applied += counts.0;
        stale += counts.1;
        removed += counts.2;
    }
    eprintln!("{applied} writes took effect, {stale} came too late, {removed} copies were removed");
    assert!(one.is_some() || (applied > 0 && stale > 0 && removed > 0));
}
