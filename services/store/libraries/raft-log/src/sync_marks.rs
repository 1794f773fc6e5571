//! A small file beside the segments that stores the number of the last durable record. Without it,
//! damage at the very end of the log would look like an interrupted write.
//!
//! The file has two pages, written alternately: a checksum, the length of the rest, and a
//! [`SyncMark`]. If a page is damaged, the other one has an older mark, which is lower and still
//! valid.

use crate::files::{Directory, File};
use crate::record::ShardState;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use xxhash_rust::xxh3::xxh3_64;

pub(crate) const NAME: &str = "marks";
const PAGE_BYTES: usize = 4096;

/// The content of a page.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct SyncMark {
    writes: u64,
    /// The number of the last record that was durable at that time.
    pub(crate) synced: u64,
    /// [`ShardState::next`] and [`ShardState::truncations`] of each shard at that time; empty if
    /// there are too many shards for a page.
    pub(crate) ends: BTreeMap<u16, (u64, u64)>,
}

pub(crate) struct SyncMarks<F> {
    file: F,
    last: SyncMark,
}

impl<F: File> SyncMarks<F> {
    /// Creates an empty file.
    pub(crate) fn create<D: Directory<File = F>>(directory: &D) -> io::Result<Self> {
        Ok(Self {
            file: directory.create(NAME, 2 * PAGE_BYTES as u64)?,
            last: SyncMark::default(),
        })
    }

    /// Reads the file from the disk. A missing file is created again, which in itself loses
    /// nothing.
    pub(crate) fn open<D: Directory<File = F>>(directory: &D) -> io::Result<Self> {
        let file = match directory.open(NAME) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Self::create(directory);
            }
            file => file?,
        };
        let bytes = file.read_disk()?;
        let pages = bytes.chunks(PAGE_BYTES).take(2);
        let last = pages.filter_map(decode).max().unwrap_or_default();
        Ok(Self { file, last })
    }

    pub(crate) fn last(&self) -> &SyncMark {
        &self.last
    }

    /// Records that all records up to `synced` are durable.
    pub(crate) fn set(
        &mut self,
        synced: u64,
        shards: &BTreeMap<u16, ShardState>,
    ) -> io::Result<()> {
        if synced == self.last.synced {
            return Ok(());
        }
        let ends = shards.iter();
        let ends = ends.map(|(shard, state)| (*shard, (state.next, state.truncations)));
        let mut mark = SyncMark {
            writes: self.last.writes + 1,
            synced,
            ends: ends.collect(),
        };
        let mut page = encode(&mark)?;
        if page.len() > PAGE_BYTES {
            mark.ends.clear();
            page = encode(&mark)?;
        }
        self.file
            .write(&page, mark.writes % 2 * PAGE_BYTES as u64)?;
        self.file.sync()?;
        self.last = mark;
        Ok(())
    }
}

fn encode(mark: &SyncMark) -> io::Result<Vec<u8>> {
    let mark = postcard::to_vec(mark).map_err(io::Error::other)?;
    let length = u32::try_from(mark.len()).map_err(io::Error::other)?;
    let rest = [&length.to_le_bytes()[..], &mark].concat();
    Ok([&xxh3_64(&rest).to_le_bytes()[..], &rest].concat())
}

fn decode(page: &[u8]) -> Option<SyncMark> {
    let (checksum, rest) = page.split_first_chunk::<8>()?;
    let (length, _) = rest.split_first_chunk::<4>()?;
    let length = usize::try_from(u32::from_le_bytes(*length)).ok()?;
    let covered = rest.get(..length.checked_add(4)?)?;
    if xxh3_64(covered) != u64::from_le_bytes(*checksum) {
        return None;
    }
    postcard::from_bytes(covered.get(4..)?).ok()
}
