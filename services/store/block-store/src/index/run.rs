//! One file of the index: entries sorted by id, in pages with a checksum each.
//!
//! A file is written once and never changed. Ids are keyed hashes and so evenly distributed. A
//! lookup therefore uses interpolation search, and reads two or three pages to find one of a
//! million entries.

use crate::data_dir::RunRange;
use crate::disk::{DiskFile, SyncMode};
use crate::pack_format::checksum;
use protocol::block::BlockId;
use protocol::text::os_error;
use rustix::io::Errno;
use std::cell::RefCell;
use std::cmp::Ordering;
use std::collections::BTreeSet;

const MAGIC: &[u8; 8] = b"trsNAM1\n";
const PAGE_BYTES: usize = 4_096;
const CHECKSUM_BYTES: usize = 16;
const ENTRY_BYTES: usize = 44;
const ENTRIES_PER_PAGE: usize = (PAGE_BYTES - CHECKSUM_BYTES) / ENTRY_BYTES;
/// Pages per I/O operation when reading or writing a file sequentially.
const PAGES_PER_IO: usize = 64;
/// After this many interpolation steps the search continues by bisection, which bounds it for any
/// distribution of ids.
const INTERPOLATION_STEPS_MAX: u32 = 8;

/// The location of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Location {
    /// The pack's number.
    pub(crate) pack: u32,
    /// The page of the record's header.
    pub(crate) page: u32,
    /// Length of the block in bytes.
    pub(crate) length: u32,
}

/// An id and its location. `None` means removed, and overrides older files.
pub(crate) type Entry = (BlockId, Option<Location>);

/// A position in the packs, in the order of writing: pack and page.
pub(crate) type PackPosition = (u32, u32);

/// Why a file is unusable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RunError {
    /// Reading it failed.
    #[error("{}", os_error(.0))]
    Unreadable(Errno),
    /// A checksum does not match.
    #[error("invalid contents")]
    Corrupt,
}

/// Whether a page's checksum is verified, which costs more than reading it from the page cache.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verify {
    Yes,
    No,
}

/// One file.
pub(crate) struct Run<F> {
    pub(crate) range: RunRange,
    file: F,
    /// Number of entries, removals included.
    pub(crate) count: u64,
    /// All records before this position had been indexed when the file was written.
    pub(crate) indexed_to: PackPosition,
    /// The partitions that are known to have no entries. Each sweep and each audit asks for all
    /// partitions, and would otherwise read the only page of a small file 256 times.
    empty_partitions: RefCell<BTreeSet<u8>>,
}

impl<F: DiskFile> Run<F> {
    /// Opens the file, and reads its first page.
    pub(crate) fn open(file: F, range: RunRange) -> Result<Self, RunError> {
        let mut page = [0; PAGE_BYTES];
        read_page(&file, range, 0, Verify::Yes, &mut page)?;
        let (count, indexed_to) = decode_head(&page).ok_or(RunError::Corrupt)?;
        Ok(Self {
            range,
            file,
            count,
            indexed_to,
            empty_partitions: RefCell::default(),
        })
    }

    fn pages(&self) -> u64 {
        self.count.div_ceil(ENTRIES_PER_PAGE as u64)
    }

    /// The encoded entries of a page.
    fn page<'a>(
        &self,
        page: u64,
        verify: Verify,
        buffer: &'a mut [u8; PAGE_BYTES],
    ) -> Result<&'a [u8], RunError> {
        read_page(&self.file, self.range, page + 1, verify, buffer)?;
        buffer
            .get(..self.entry_count(page) * ENTRY_BYTES)
            .ok_or(RunError::Corrupt)
    }

    fn entry_count(&self, page: u64) -> usize {
        let remaining = self.count.saturating_sub(page * ENTRIES_PER_PAGE as u64);
        usize::try_from(remaining).map_or(ENTRIES_PER_PAGE, |remaining| {
            remaining.min(ENTRIES_PER_PAGE)
        })
    }

    /// The file's entry for this id; `None` if it has none.
    pub(crate) fn find(&self, id: &BlockId) -> Result<Option<Option<Location>>, RunError> {
        let mut buffer = [0; PAGE_BYTES];
        // An intact page whose range includes the id decides, however the search has found it.
        let page = match self.seek(id, Verify::No, &mut buffer)? {
            Some(page) if is_valid(self.range, page + 1, &buffer) => Some(page),
            _ => self.seek(id, Verify::Yes, &mut buffer)?,
        };
        let entries = match page {
            Some(page) => buffer.get(..self.entry_count(page) * ENTRY_BYTES),
            None => None,
        };
        let (entries, _) = entries.unwrap_or_default().as_chunks::<ENTRY_BYTES>();
        let found = entries.binary_search_by(|entry| compare(entry, id));
        Ok(found.ok().and_then(|at| Some(decode(entries.get(at)?).1)))
    }

    /// The page that would contain the id, read into `buffer`; `None` for an id between two pages.
    fn seek(
        &self,
        id: &BlockId,
        verify: Verify,
        buffer: &mut [u8; PAGE_BYTES],
    ) -> Result<Option<u64>, RunError> {
        let target = prefix(&id.0);
        let (mut low, mut high) = (0, self.pages());
        let (mut low_prefix, mut high_prefix) = (0, u64::MAX);
        let mut guesses = 0;
        while low < high {
            let guess = if guesses < INTERPOLATION_STEPS_MAX {
                let (part, whole) = (target.saturating_sub(low_prefix), high_prefix - low_prefix);
                let pages = u128::from(part) * u128::from(high - low) / (u128::from(whole) + 1);
                low + u64::try_from(pages).unwrap_or(0).min(high - low - 1)
            } else {
                low + (high - low) / 2
            };
            guesses += 1;
            let entries = self.page(guess, verify, buffer)?;
            let (entries, _) = entries.as_chunks::<ENTRY_BYTES>();
            let (Some(first), Some(last)) = (entries.first(), entries.last()) else {
                return Err(RunError::Corrupt);
            };
            // The outer pages also cover the ids beyond the ends of the file.
            if guess > 0 && compare(first, id) == Ordering::Greater {
                (high, high_prefix) = (guess, prefix(first).max(low_prefix));
            } else if guess + 1 < self.pages() && compare(last, id) == Ordering::Less {
                (low, low_prefix) = (guess + 1, prefix(last).min(high_prefix));
            } else {
                return Ok(Some(guess));
            }
        }
        Ok(None)
    }

    /// Appends the entries of `partition` to `found`, in order.
    pub(crate) fn partition_entries(
        &self,
        partition: u8,
        found: &mut Vec<Entry>,
    ) -> Result<(), RunError> {
        if self.empty_partitions.borrow().contains(&partition) {
            return Ok(());
        }
        let before = found.len();
        self.read_partition(partition, found)?;
        if found.len() == before {
            self.empty_partitions.borrow_mut().insert(partition);
        }
        Ok(())
    }

    fn read_partition(&self, partition: u8, found: &mut Vec<Entry>) -> Result<(), RunError> {
        let mut buffer = [0; PAGE_BYTES];
        // Find the first page whose last entry is not before the partition.
        let (mut low, mut high) = (0, self.pages());
        while low < high {
            let middle = low + (high - low) / 2;
            let (entries, _) = self
                .page(middle, Verify::Yes, &mut buffer)?
                .as_chunks::<ENTRY_BYTES>();
            match entries.last() {
                Some([last, ..]) if *last < partition => low = middle + 1,
                _ => high = middle,
            }
        }
        for page in low..self.pages() {
            let (entries, _) = self
                .page(page, Verify::Yes, &mut buffer)?
                .as_chunks::<ENTRY_BYTES>();
            for entry in entries {
                let (id, location) = decode(entry);
                match id.partition().cmp(&partition) {
                    Ordering::Less => {}
                    Ordering::Equal => found.push((id, location)),
                    Ordering::Greater => return Ok(()),
                }
            }
        }
        Ok(())
    }
}

/// Reads a whole file in order, several pages at a time.
pub(crate) struct Reader<'a, F> {
    run: &'a Run<F>,
    next_page: u64,
    bytes: Vec<u8>,
    /// Position of the next entry in `bytes`: page, and entry within the page.
    at: (usize, usize),
}

impl<'a, F: DiskFile> Reader<'a, F> {
    pub(crate) fn new(run: &'a Run<F>) -> Self {
        Self {
            run,
            next_page: 0,
            bytes: Vec::new(),
            at: (0, 0),
        }
    }

    /// The next entry; `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Entry>, RunError> {
        loop {
            let (page, slot) = self.at;
            let start = page * PAGE_BYTES + slot * ENTRY_BYTES;
            let read = self.bytes.len() / PAGE_BYTES;
            if page >= read {
                if self.next_page >= self.run.pages() {
                    return Ok(None);
                }
                self.fill().await?;
                continue;
            }
            let number = self.next_page - read as u64 + page as u64;
            if slot >= self.run.entry_count(number) {
                self.at = (page + 1, 0);
                continue;
            }
            self.at = (page, slot + 1);
            let entry = self.bytes.get(start..).and_then(<[u8]>::first_chunk);
            return Ok(Some(decode(entry.ok_or(RunError::Corrupt)?)));
        }
    }

    async fn fill(&mut self) -> Result<(), RunError> {
        let remaining = usize::try_from(self.run.pages() - self.next_page).unwrap_or(PAGES_PER_IO);
        let pages = remaining.min(PAGES_PER_IO);
        let offset = (self.next_page + 1) * PAGE_BYTES as u64;
        let buffer = std::mem::take(&mut self.bytes);
        let (read, bytes) = self
            .run
            .file
            .read_at(buffer, offset, pages * PAGE_BYTES)
            .await;
        read.map_err(RunError::Unreadable)?;
        let (found, _) = bytes.as_chunks::<PAGE_BYTES>();
        let is_valid_page = |(at, page): (usize, &[u8; PAGE_BYTES])| {
            is_valid(self.run.range, self.next_page + 1 + at as u64, page)
        };
        if found.len() != pages || !found.iter().enumerate().all(is_valid_page) {
            return Err(RunError::Corrupt);
        }
        self.bytes = bytes;
        self.next_page += pages as u64;
        self.at = (0, 0);
        Ok(())
    }
}

/// Writes an index file: the entries in order, and finally the header page.
pub(crate) struct Writer<F> {
    file: F,
    range: RunRange,
    /// Complete pages, and the page that is being filled.
    bytes: Vec<u8>,
    /// Entries in the page that is being filled.
    filled: usize,
    /// The number of the first page in `bytes`.
    page: u64,
    count: u64,
}

impl<F: DiskFile> Writer<F> {
    /// `file` must be empty, and open for both reading and writing.
    pub(crate) fn new(file: F, range: RunRange) -> Self {
        Self {
            file,
            range,
            bytes: Vec::new(),
            filled: 0,
            page: 1,
            count: 0,
        }
    }

    /// Adds an entry. Ids must come in ascending order.
    pub(crate) async fn push(&mut self, (id, location): &Entry) -> Result<(), Errno> {
        self.bytes.extend_from_slice(&id.0);
        let fields = location.map_or([0; 3], |location| {
            [location.pack, location.page, location.length]
        });
        for field in fields {
            self.bytes.extend_from_slice(&field.to_le_bytes());
        }
        self.count += 1;
        self.filled += 1;
        if self.filled == ENTRIES_PER_PAGE {
            self.end_page();
        }
        match self.bytes.len() >= PAGES_PER_IO * PAGE_BYTES {
            true => self.write().await,
            false => Ok(()),
        }
    }

    fn end_page(&mut self) {
        let start = (self.bytes.len() - 1) / PAGE_BYTES * PAGE_BYTES;
        self.bytes.resize(start + PAGE_BYTES - CHECKSUM_BYTES, 0);
        let number = self.page + (start / PAGE_BYTES) as u64;
        let checksum = page_checksum(
            self.range,
            number,
            self.bytes.get(start..).unwrap_or_default(),
        );
        self.bytes.extend_from_slice(&checksum);
        self.filled = 0;
    }

    async fn write(&mut self) -> Result<(), Errno> {
        let pages = (self.bytes.len() / PAGE_BYTES) as u64;
        let bytes = std::mem::take(&mut self.bytes);
        let (written, mut bytes) = self
            .file
            .write_at(bytes, self.page * PAGE_BYTES as u64)
            .await;
        bytes.clear();
        self.bytes = bytes;
        self.page += pages;
        written
    }

    /// Completes the file. It is on disk when this returns, but not yet renamed into place.
    pub(crate) async fn finish(mut self, indexed_to: PackPosition) -> Result<Run<F>, Errno> {
        if self.filled > 0 {
            self.end_page();
        }
        if !self.bytes.is_empty() {
            self.write().await?;
        }
        let mut head = Vec::with_capacity(PAGE_BYTES);
        head.extend_from_slice(MAGIC);
        head.extend_from_slice(&self.count.to_le_bytes());
        head.extend_from_slice(&indexed_to.0.to_le_bytes());
        head.extend_from_slice(&indexed_to.1.to_le_bytes());
        head.resize(PAGE_BYTES - CHECKSUM_BYTES, 0);
        let checksum = page_checksum(self.range, 0, &head);
        head.extend_from_slice(&checksum);
        self.file.write_at(head, 0).await.0?;
        self.file.sync(SyncMode::Data).await?;
        Ok(Run {
            range: self.range,
            file: self.file,
            count: self.count,
            indexed_to,
            empty_partitions: RefCell::default(),
        })
    }
}

fn decode_head(page: &[u8; PAGE_BYTES]) -> Option<(u64, PackPosition)> {
    let fields = page.strip_prefix(MAGIC)?;
    let (count, fields) = fields.split_first_chunk::<8>()?;
    let (pack, fields) = fields.split_first_chunk::<4>()?;
    let page = fields.first_chunk::<4>()?;
    let indexed_to = (u32::from_le_bytes(*pack), u32::from_le_bytes(*page));
    Some((u64::from_le_bytes(*count), indexed_to))
}

fn read_page(
    file: &impl DiskFile,
    range: RunRange,
    page: u64,
    verify: Verify,
    buffer: &mut [u8; PAGE_BYTES],
) -> Result<(), RunError> {
    let mut filled = 0;
    while let Some(rest) = buffer.get_mut(filled..).filter(|rest| !rest.is_empty()) {
        match rustix::io::pread(file, rest, page * PAGE_BYTES as u64 + filled as u64) {
            Ok(0) => return Err(RunError::Corrupt),
            Ok(count) => filled += count,
            Err(Errno::INTR) => {}
            Err(errno) => return Err(RunError::Unreadable(errno)),
        }
    }
    match verify == Verify::No || is_valid(range, page, buffer) {
        true => Ok(()),
        false => Err(RunError::Corrupt),
    }
}

fn is_valid(range: RunRange, number: u64, page: &[u8; PAGE_BYTES]) -> bool {
    let (body, found) = page.split_at(PAGE_BYTES - CHECKSUM_BYTES);
    found == page_checksum(range, number, body)
}

/// The checksum covers the page's position, so that a misplaced page is detected.
fn page_checksum(range: RunRange, number: u64, body: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let mut position = [0; 32];
    let fields = range.first.to_le_bytes().into_iter();
    let fields = fields.chain(range.last.to_le_bytes());
    for (to, from) in position.iter_mut().zip(fields.chain(number.to_le_bytes())) {
        *to = from;
    }
    checksum(&position, body)
}

fn decode(entry: &[u8; ENTRY_BYTES]) -> Entry {
    let (id, fields) = entry.split_first_chunk::<32>().unwrap_or((&[0; 32], &[]));
    let (fields, _) = fields.as_chunks::<4>();
    let field = |at: usize| fields.get(at).map_or(0, |field| u32::from_le_bytes(*field));
    let (pack, page, length) = (field(0), field(1), field(2));
    let location = Location { pack, page, length };
    (BlockId(*id), (length > 0).then_some(location))
}

fn compare(entry: &[u8; ENTRY_BYTES], id: &BlockId) -> Ordering {
    let (entry_id, _) = entry.split_at(id.0.len());
    entry_id.cmp(&id.0)
}

/// The leading bytes of an id as a number that preserves the sort order.
fn prefix(id: &[u8]) -> u64 {
    id.first_chunk()
        .map_or(0, |prefix| u64::from_be_bytes(*prefix))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::Disk;
    use crate::disk::testing::{TestDisk, TestFile};
    use crate::tests::run;
    use proptest::prelude::*;
    use std::collections::BTreeMap;
    use std::os::unix::fs::FileExt;

    const RANGE: RunRange = RunRange { first: 3, last: 5 };

    async fn write(
        entries: &BTreeMap<BlockId, Option<Location>>,
    ) -> (std::fs::File, Run<TestFile>) {
        let file = tempfile::tempfile().unwrap();
        let adopted = TestDisk::default().adopt(file.try_clone().unwrap().into());
        let mut writer = Writer::new(adopted, RANGE);
        for (id, location) in entries {
            writer.push(&(*id, *location)).await.unwrap();
        }
        (file, writer.finish((7, 9)).await.unwrap())
    }

    fn location(page: u32) -> Option<Location> {
        let (pack, length) = (1, 9);
        (!page.is_multiple_of(5)).then_some(Location { pack, page, length })
    }

    /// Clustered ids, or evenly distributed ones.
    fn entries_with_ids(clustered: bool, count: u32) -> BTreeMap<BlockId, Option<Location>> {
        let name = |number: u32| {
            let mut name = *blake3::hash(&number.to_le_bytes()).as_bytes();
            if clustered && !number.is_multiple_of(9) {
                name[..7].fill(0x42);
            }
            (BlockId(name), location(number))
        };
        (0..count).map(name).collect()
    }

    #[test]
    fn index_finds_exactly_the_inserted_ids() {
        run(async {
            for (clustered, count) in [
                (false, 0),
                (false, 1),
                (true, 93),
                (false, 20_000),
                (true, 20_000),
            ] {
                let entries = entries_with_ids(clustered, count);
                let (file, run) = write(&entries).await;
                let adopted = TestDisk::default().adopt(file.into());
                let opened = Run::open(adopted, RANGE).unwrap();
                assert_eq!(
                    (opened.count, opened.indexed_to),
                    (u64::from(count), (7, 9))
                );
                for (id, location) in &entries {
                    assert_eq!(opened.find(id), Ok(Some(*location)));
                    let mut other = *id;
                    other.0[31] ^= 1;
                    assert_eq!(opened.find(&other), Ok(None));
                }
                // The second round skips the empty partitions.
                for _ in 0..2 {
                    let mut parts = Vec::new();
                    for first in 0..=u8::MAX {
                        run.partition_entries(first, &mut parts).unwrap();
                    }
                    assert!(parts.iter().copied().eq(entries.clone()));
                }
                let (mut reader, mut read) = (Reader::new(&run), Vec::new());
                while let Some(entry) = reader.next().await.unwrap() {
                    read.push(entry);
                }
                assert!(read.into_iter().eq(entries));
            }
        });
    }

    #[test]
    fn damaged_page_that_misleads_the_search_hides_no_entry() {
        run(async {
            let entries = entries_with_ids(true, 1_000);
            for (page, filler) in (1..=10).flat_map(|page| [(page, 0), (page, u8::MAX)]) {
                let (file, run) = write(&entries).await;
                let offset = page * PAGE_BYTES as u64;
                file.write_all_at(&[filler; PAGE_BYTES], offset).unwrap();
                for (id, location) in entries.iter().step_by(7) {
                    let found = run.find(id);
                    assert!(found == Ok(Some(*location)) || found == Err(RunError::Corrupt));
                }
            }
        });
    }

    proptest! {
        #[test]
        fn changed_byte_in_an_index_file_is_detected(at: prop::sample::Index, change in 1..=u8::MAX) {
            run(async move {
                let entries = entries_with_ids(false, 300);
                let (file, run) = write(&entries).await;
                let at = at.index(file.metadata().unwrap().len() as usize) as u64;
                let mut byte = [0];
                file.read_exact_at(&mut byte, at).unwrap();
                file.write_all_at(&[byte[0] ^ change], at).unwrap();
                let errors = entries.iter().filter(|(id, location)| match run.find(id) {
                    Ok(found) => {
                        assert_eq!(found, Some(**location));
                        false
                    }
                    Err(error) => error == RunError::Corrupt,
                });
                let errors = errors.count();
                let adopted = TestDisk::default().adopt(file.into());
                assert!(errors > 0 || Run::open(adopted, RANGE).is_err());
            });
        }
    }
}
