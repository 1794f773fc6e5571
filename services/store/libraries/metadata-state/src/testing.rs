//! Support for the tests of all crates that store a shard's rows: a check of the invariants of all
//! rows, and a reproducible random number generator.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a panic is how a test fails"
)]

use super::objects::is_small;
use crate::MemoryStore;
use crate::rows::{self, BucketRow, ObjectHead, OlderVersion, PartHead, Queue};
use protocol::block::BlockRef;
use protocol::metadata::{BucketId, BucketUsage, Content, Footprint, Notification};
use std::collections::{BTreeMap, BTreeSet};

/// A small random number generator (SplitMix64). It is part of this crate, so that a seed always
/// gives the same sequence.
pub struct TestRng(pub u64);

impl TestRng {
    /// Returns a number from 0 up to but not including `sides`.
    pub fn roll(&mut self, sides: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        (z ^ (z >> 31)) % sides
    }
}

/// The versions of a key, as described by its rows.
#[derive(Default)]
struct KeyRows {
    current: Option<rows::Version>,
    /// The older versions, in row order.
    older: Vec<OlderVersion>,
    older_null: Option<u64>,
}

impl KeyRows {
    fn check(&self, key: &str) {
        let orders: Vec<u64> = self
            .older
            .iter()
            .map(|older| older.version().order)
            .collect();
        assert!(
            orders.is_sorted_by(|one, next| one > next),
            "{key:?}: {orders:?}"
        );
        match (self.current, self.older.first()) {
            (Some(current), Some(older)) => {
                assert!(
                    current.order > older.version().order,
                    "{key:?}: the current version must be the newest"
                );
            }
            (None, Some(newest)) => {
                assert!(
                    matches!(newest, OlderVersion::Marker { .. }),
                    "{key:?}: without an object, the newest version must be a marker"
                );
            }
            (_, None) => {}
        }
        let nulls: Vec<u64> = self
            .older
            .iter()
            .filter(|older| older.version().null)
            .map(|older| older.version().order)
            .collect();
        assert_eq!(
            self.older_null.into_iter().collect::<Vec<_>>(),
            nulls,
            "{key:?}"
        );
        assert!(
            nulls.is_empty() || self.current.is_none_or(|current| !current.null),
            "{key:?}: only one version may be null"
        );
    }
}

/// Reads every row, and compares all counts with the rows that they count.
pub fn check_invariants(store: &MemoryStore) {
    let mut references: BTreeMap<BlockRef, u64> = BTreeMap::new();
    let mut counted: BTreeMap<BlockRef, u64> = BTreeMap::new();
    let mut usage: BTreeMap<BucketId, BucketUsage> = BTreeMap::new();
    let mut usage_counted: BTreeMap<BucketId, BucketUsage> = BTreeMap::new();
    let (mut heads_without_content, mut contents) = (BTreeSet::new(), BTreeSet::new());
    let mut keys: BTreeMap<String, KeyRows> = BTreeMap::new();
    let (mut parts_without_blocks, mut part_blocks) = (BTreeSet::new(), BTreeSet::new());
    let (mut events, mut events_waiting) = (BTreeSet::new(), BTreeSet::new());
    let mut add_references = |blocks: &[BlockRef]| {
        for block in blocks {
            *references.entry(*block).or_default() += 1;
        }
    };
    for (key, value) in &store.rows {
        let bucket = || rows::bucket_of(key).unwrap();
        match key[0] {
            b'o' | b'v' => {
                let (name, head) = match key[0] {
                    b'o' => {
                        let name = String::from_utf8(key[9..].to_vec()).unwrap();
                        let head: ObjectHead = rows::decode(value, "object").unwrap();
                        keys.entry(name.clone()).or_default().current = Some(head.version);
                        (name, Some(head))
                    }
                    _ => {
                        let name = rows::key_of_older(key).unwrap();
                        let older: OlderVersion = rows::decode(value, "version").unwrap();
                        let order = older.version().order;
                        assert_eq!(*key, rows::older_version(bucket(), &name, order));
                        keys.entry(name.clone())
                            .or_default()
                            .older
                            .push(older.clone());
                        match older {
                            OlderVersion::Object(head) => (name, Some(head)),
                            OlderVersion::Marker { .. } => (name, None),
                        }
                    }
                };
                let Some(head) = head else { continue };
                let usage = usage.entry(bucket()).or_default();
                usage.objects += 1;
                usage.bytes += head.size;
                let content = rows::content(bucket(), &name, head.version);
                match head.content {
                    None if is_small(head.size) => {
                        let separate = rows::decode(&store.rows[&content], "content");
                        assert!(matches!(separate, Ok(Content::Inline(_))), "{name}");
                        heads_without_content.insert(content);
                    }
                    None => drop(heads_without_content.insert(content)),
                    Some(Content::Blocks(blocks)) => add_references(&blocks),
                    Some(_) => {}
                }
            }
            b'n' => {
                let order = rows::decode(value, "null version").unwrap();
                // In a `v` row, ten bytes follow the escaped key: the terminator and the order.
                let row = [key.as_slice(), &[0; 10]].concat();
                let name = rows::key_of_older(&row).unwrap();
                keys.entry(name).or_default().older_null = Some(order);
            }
            b'c' => {
                contents.insert(key.clone());
                if let Content::Blocks(blocks) = rows::decode(value, "content").unwrap() {
                    add_references(&blocks);
                }
            }
            b'p' => match rows::decode::<PartHead>(value, "part").unwrap().blocks {
                Some(blocks) => add_references(&blocks),
                None => drop(parts_without_blocks.insert(key[1..].to_vec())),
            },
            b'q' => {
                part_blocks.insert(key[1..].to_vec());
                add_references(&rows::decode::<Vec<BlockRef>>(value, "blocks").unwrap());
            }
            b'h' => {
                assert!(store.rows.contains_key(&rows::snapshots(bucket())));
                if let Some(value) = rows::original_value(value) {
                    add_references(&rows::blocks_in(&rows::original(key), value).unwrap());
                }
            }
            b'r' => {
                let block = rows::block_of_reference_row(key).unwrap();
                counted.insert(block, rows::decode(value, "count").unwrap());
            }
            b'b' => {
                let row: BucketRow = rows::decode(value, "bucket").unwrap();
                if row.usage != BucketUsage::default() {
                    usage_counted.insert(bucket(), row.usage);
                }
                let rules = store.rows.get(&rows::notification(bucket()));
                assert_eq!(
                    row.notifies,
                    rules.is_some(),
                    "a bucket must have the flag if and only if it has rules"
                );
            }
            b'e' => {
                let notification: Notification = rows::decode(value, "notification").unwrap();
                assert!(store.rows.contains_key(&rows::bucket(bucket())));
                for rule in notification.rules {
                    assert!(store.rows.contains_key(&rows::queue(&rule.webhook)));
                }
            }
            b'W' if key.len() > 1 => {
                let queue: Queue = rows::decode(value, "event queue").unwrap();
                let webhook = rows::webhook_of_queue(key).unwrap();
                events.extend((queue.first..queue.next).map(|one| rows::event(webhook, one)));
            }
            b'y' => {
                let row: rows::UploadBytes = rows::decode(value, "size of uploads").unwrap();
                let (_, bytes) = crate::upload_quota::scan(store, bucket()).unwrap();
                assert_eq!(row.bytes, bytes, "the cached size must match the parts");
            }
            b'z' => {
                let stored = rows::decode::<Footprint>(value, "overhead").unwrap();
                let scanned = crate::footprints::scan_overhead(store, bucket()).unwrap();
                assert_eq!(stored, scanned, "the stored overhead must match the rows");
            }
            b'w' => drop(events_waiting.insert(key.clone())),
            _ => {}
        }
    }
    assert_eq!(
        counted, references,
        "each block's count must be the number of its references"
    );
    assert_eq!(
        usage_counted, usage,
        "each bucket's usage must match its objects"
    );
    assert_eq!(
        heads_without_content, contents,
        "each content row must belong to a head without content"
    );
    for (key, rows) in &keys {
        rows.check(key);
    }
    assert_eq!(
        parts_without_blocks, part_blocks,
        "each row of blocks must belong to a part without blocks"
    );
    assert_eq!(events, events_waiting, "each queue must match its events");
}
