//! Creates and grows the ext4 file system of a volume.
//!
//! A node cannot rely on mke2fs and resize2fs, and the kernel grows a file system only for a
//! process with `CAP_SYS_RESOURCE`. Both jobs are simple with this layout. Unwritten parts of a
//! volume read as zeros, so inode tables and the journal need no writes. Each block group has its
//! own bitmaps and inode table (no `flex_bg`), and descriptors are stored in the groups that they
//! describe (`meta_bg`), so growth only appends. The backup superblock blocks stay empty, because
//! the store already replicates the data. They are still reserved, because the kernel cannot grow a
//! file system with `sparse_super2`.
//!
//! Source: "ext4 Data Structures and Algorithms" in the kernel's documentation.

use protocol::applications::{VOLUME_BLOCK_BYTES as BLOCK_BYTES, VOLUME_STEP_BYTES};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

const GROUP_BLOCKS: u32 = 8 * BLOCK_BYTES as u32;

/// One inode for each 8 KiB, which suffices for a maildir.
const GROUP_INODES: u32 = GROUP_BLOCKS / 2;
const INODE_BYTES: u32 = 256;
const TABLE_BLOCKS: u32 = GROUP_INODES * INODE_BYTES / BLOCK_BYTES as u32;
const DESCRIPTOR_BYTES: u32 = 32;
const DESCRIPTORS_PER_BLOCK: u32 = BLOCK_BYTES as u32 / DESCRIPTOR_BYTES;
const JOURNAL_BLOCKS: u32 = 8_192;

const ROOT_INODE: u32 = 2;
const JOURNAL_INODE: u32 = 8;
/// All earlier inodes are reserved.
const FIRST_INODE: u32 = 11;

/// The offsets of the superblock's fields in the first block.
const SUPERBLOCK: usize = 1_024;
const INODES: usize = SUPERBLOCK;
const BLOCKS: usize = SUPERBLOCK + 0x04;
const FREE_BLOCKS: usize = SUPERBLOCK + 0x0C;
const FREE_INODES: usize = SUPERBLOCK + 0x10;
const COMPATIBLE_FEATURES: usize = SUPERBLOCK + 0x5C;
const INCOMPATIBLE_FEATURES: usize = SUPERBLOCK + 0x60;
const UUID: usize = SUPERBLOCK + 0x68;
const OVERHEAD: usize = SUPERBLOCK + 0x248;

const NEEDS_RECOVERY: u32 = 0x4;
const SPARSE_SUPER2: u32 = 0x200;

const INODE_UNINIT: u32 = 1;
const BLOCK_UNINIT: u32 = 2;
const ITABLE_ZEROED: u32 = 4;

/// The first block of a file system.
pub(crate) struct Superblock(Block);

impl Superblock {
    /// `None` if the volume has no file system yet.
    pub(crate) fn read(file: &File) -> io::Result<Option<Self>> {
        let block = Block::read(file, 0)?;
        Ok(block.0.iter().any(|byte| *byte != 0).then_some(Self(block)))
    }

    pub(crate) fn bytes(&self) -> u64 {
        u64::from(self.0.get(BLOCKS)) * BLOCK_BYTES as u64
    }

    /// Whether it was not unmounted cleanly.
    pub(crate) fn needs_recovery(&self) -> bool {
        self.0.get(INCOMPATIBLE_FEATURES) & NEEDS_RECOVERY != 0
    }

    /// Adds block groups up to `bytes`. The superblock is written last, so a crash changes nothing.
    pub(crate) fn grow(mut self, file: &File, bytes: u64) -> io::Result<()> {
        let blocks = u32::try_from(bytes / BLOCK_BYTES as u64).map_err(io::Error::other)?;
        if self.needs_recovery()
            || !self.bytes().is_multiple_of(VOLUME_STEP_BYTES)
            || self.0.get(COMPATIBLE_FEATURES) & SPARSE_SUPER2 != 0
        {
            return Err(io::Error::other(
                "it is not clean, or has an unknown layout",
            ));
        }
        let groups = blocks / GROUP_BLOCKS;
        let mut table: Option<(u32, Block)> = None;
        for number in self.0.get(BLOCKS) / GROUP_BLOCKS..groups {
            let group = Group(number);
            if let Some((at, full)) = table.take_if(|(at, _)| *at != group.descriptor_block()) {
                full.write(file, at)?;
            }
            let (_, descriptors) = match &mut table {
                Some(table) => table,
                None => table.insert((
                    group.descriptor_block(),
                    Block::read(file, group.descriptor_block())?,
                )),
            };
            // e2fsck requires a block bitmap in the last group.
            let has_bitmap = number == 0 || number + 1 == groups;
            if has_bitmap {
                Block::bitmap(|bit| bit < group.used_blocks()).write(file, group.bitmap_block())?;
            }
            let offset = number % DESCRIPTORS_PER_BLOCK * DESCRIPTOR_BYTES;
            descriptors.put(offset as usize, &group.descriptor(self.uuid(), has_bitmap));
            self.add(INODES, GROUP_INODES);
            self.add(FREE_INODES, group.free_inodes());
            self.add(FREE_BLOCKS, GROUP_BLOCKS - group.used_blocks());
        }
        table.map_or(Ok(()), |(at, last)| last.write(file, at))?;
        self.0.set(&[(BLOCKS, blocks), (OVERHEAD, 0)]);
        file.sync_all()?;
        self.0.write(file, 0)?;
        file.sync_all()
    }

    fn uuid(&self) -> &[u8] {
        self.0.0.split_at(UUID).1.split_at(16).0
    }

    fn add(&mut self, field: usize, count: u32) {
        self.0
            .set(&[(field, self.0.get(field).wrapping_add(count))]);
    }
}

/// Creates an empty file system whose root directory belongs to the user and group `owner`. It has
/// no `lost+found`, because some programs require an empty data directory.
pub(crate) fn format(file: &File, bytes: u64, owner: u32) -> io::Result<()> {
    let random: [u8; 32] = runtime::random();
    let (uuid, hash_seed) = random.split_at(16);
    let now = (runtime::unix_ms() / 1_000) as u32;
    let bitmap = Group(0).bitmap_block();
    let root = bitmap + 2 + TABLE_BLOCKS;
    let journal = root + 1;

    Block::bitmap(|bit| !(FIRST_INODE - 1..GROUP_INODES).contains(&bit)).write(file, bitmap + 1)?;
    let mut inodes = Block::new();
    for (number, mode, owner, links, start, count) in [
        (ROOT_INODE, 0o40_700, owner, 2, root, 1),
        (JOURNAL_INODE, 0o100_600, 0, 1, journal, JOURNAL_BLOCKS),
    ] {
        let (low, high) = (owner & 0xFFFF, owner >> 16);
        let fields = [
            (0x00, pair(mode, low)),
            (0x04, count * BLOCK_BYTES as u32),
            (0x08, now),
            (0x0C, now),
            (0x10, now),
            (0x18, pair(low, links)),
            (0x1C, count * 8),       // sectors
            (0x20, 0x8_0000),        // it uses extents
            (0x28, pair(0xF30A, 1)), // one extent
            (0x2C, 4),               // of at most four
            (0x38, count),
            (0x3C, start),
            (0x78, pair(high, high)),
            (0x80, 32), // the size of the extra fields
        ];
        inodes.set(&fields.map(|(at, value)| (((number - 1) * INODE_BYTES) as usize + at, value)));
    }
    inodes.write(file, bitmap + 2)?;
    Block::directory(&[(".", ROOT_INODE), ("..", ROOT_INODE)]).write(file, root)?;

    // The journal's superblock, which is big-endian: magic, version, block size, length, first
    // block, first transaction, number of users.
    let mut header = Block::new();
    let fields = [
        (0x00, 0xC03B_3998),
        (0x04, 4),
        (0x0C, BLOCK_BYTES as u32),
        (0x10, JOURNAL_BLOCKS),
        (0x14, 1),
        (0x18, 1),
        (0x40, 1),
    ];
    header.set(&fields.map(|(at, value)| (at, value.swap_bytes())));
    header.put(0x30, uuid);
    header.write(file, journal)?;

    superblock(uuid, hash_seed, now).grow(file, bytes)
}

/// The superblock of a file system without block groups.
fn superblock(uuid: &[u8], hash_seed: &[u8], now: u32) -> Superblock {
    let fields = [
        (0x18, 2), // blocks of 4 KiB
        (0x1C, 2),
        (0x20, GROUP_BLOCKS),
        (0x24, GROUP_BLOCKS),
        (0x28, GROUP_INODES),
        (0x30, now),
        (0x34, pair(0, 0xFFFF)), // no check after a number of mounts
        (0x38, pair(0xEF53, 1)), // the magic number; clean
        (0x3C, 2),               // errors=remount-ro
        (0x4C, 1),               // revision
        (0x54, FIRST_INODE),
        (0x58, INODE_BYTES),
        (0x5C, 0x4 | 0x8 | 0x20),  // has_journal, ext_attr, dir_index
        (0x60, 0x2 | 0x10 | 0x40), // filetype, meta_bg, extent
        (0x64, 0x1 | 0x2 | 0x8 | 0x10 | 0x20 | 0x40), // sparse_super, large_file, huge_file, uninit_bg, dir_nlink, extra_isize
        (0xE0, JOURNAL_INODE),
        (0xFC, 1),          // the directory hash half_md4
        (0x100, 0x4 | 0x8), // user_xattr, acl
        (0x108, now),
        (0x15C, pair(32, 32)), // the size of an inode's extra fields
        (0x160, 1),            // the hash uses signed characters
    ];
    let mut block = Block::new();
    block.set(&fields.map(|(at, value)| (SUPERBLOCK + at, value)));
    block.put(UUID, uuid);
    block.put(SUPERBLOCK + 0xEC, hash_seed);
    Superblock(block)
}

/// A new block group, by its number.
struct Group(u32);

impl Group {
    /// The block with its descriptor, in the first group of its meta group.
    fn descriptor_block(&self) -> u32 {
        Self(self.0 - self.0 % DESCRIPTORS_PER_BLOCK).first_block()
    }

    /// Its first block, not counting the superblock or a backup superblock.
    fn first_block(&self) -> u32 {
        let has_superblock = self.0 == 0
            || [3_u32, 5, 7]
                .iter()
                .any(|base| base.pow(self.0.ilog(*base)) == self.0);
        self.0 * GROUP_BLOCKS + u32::from(has_superblock)
    }

    /// Its block bitmap, which is followed by the inode bitmap and the inode table. The first,
    /// second and last group of a meta group reserve a block for descriptors.
    fn bitmap_block(&self) -> u32 {
        let has_descriptors =
            [0, 1, DESCRIPTORS_PER_BLOCK - 1].contains(&(self.0 % DESCRIPTORS_PER_BLOCK));
        self.first_block() + u32::from(has_descriptors)
    }

    /// The number of used blocks, which are at its start. The first group also has the root directory
    /// and the journal.
    fn used_blocks(&self) -> u32 {
        let files = if self.0 == 0 { 1 + JOURNAL_BLOCKS } else { 0 };
        self.bitmap_block() % GROUP_BLOCKS + 2 + TABLE_BLOCKS + files
    }

    fn free_inodes(&self) -> u32 {
        GROUP_INODES - if self.0 == 0 { FIRST_INODE - 1 } else { 0 }
    }

    fn descriptor(&self, uuid: &[u8], has_bitmap: bool) -> Vec<u8> {
        let (directories, flags) = match (self.0, has_bitmap) {
            (0, _) => (1, ITABLE_ZEROED),
            (_, true) => (0, ITABLE_ZEROED | INODE_UNINIT),
            (_, false) => (0, ITABLE_ZEROED | INODE_UNINIT | BLOCK_UNINIT),
        };
        let (bitmap, free) = (
            self.bitmap_block(),
            pair(GROUP_BLOCKS - self.used_blocks(), self.free_inodes()),
        );
        let fields = [
            bitmap,
            bitmap + 1,
            bitmap + 2,
            free,
            pair(directories, flags),
            0,
            0,
        ];
        let mut bytes = Vec::from_iter(fields.into_iter().flat_map(u32::to_le_bytes));
        bytes.extend((self.free_inodes() as u16).to_le_bytes()); // the number of inodes never used
        let checksum = crc16(&[uuid, &self.0.to_le_bytes(), &bytes].concat());
        bytes.extend(checksum.to_le_bytes());
        bytes
    }
}

struct Block(Vec<u8>);

impl Block {
    fn new() -> Self {
        Self(vec![0; BLOCK_BYTES])
    }

    fn bitmap(is_set: impl Fn(u32) -> bool) -> Self {
        let byte =
            |at: u32| (0..8).fold(0, |byte, bit| byte | u8::from(is_set(at * 8 + bit)) << bit);
        Self((0..BLOCK_BYTES as u32).map(byte).collect())
    }

    /// A directory whose entries are all directories. The last entry extends to the end.
    fn directory(entries: &[(&str, u32)]) -> Self {
        let (mut block, mut at) = (Self::new(), 0);
        for (number, (name, inode)) in (1..).zip(entries) {
            let length = match number == entries.len() {
                true => BLOCK_BYTES - at,
                false => 8 + name.len().next_multiple_of(4),
            };
            block.set(&[
                (at, *inode),
                (at + 4, pair(length as u32, name.len() as u32 | 2 << 8)),
            ]);
            block.put(at + 8, name.as_bytes());
            at += length;
        }
        block
    }

    fn read(file: &File, number: u32) -> io::Result<Self> {
        let mut block = Self::new();
        file.read_exact_at(&mut block.0, u64::from(number) * BLOCK_BYTES as u64)?;
        Ok(block)
    }

    fn write(&self, file: &File, number: u32) -> io::Result<()> {
        file.write_all_at(&self.0, u64::from(number) * BLOCK_BYTES as u64)
    }

    fn get(&self, at: usize) -> u32 {
        self.0
            .split_at(at)
            .1
            .first_chunk()
            .map_or(0, |field| u32::from_le_bytes(*field))
    }

    fn set(&mut self, fields: &[(usize, u32)]) {
        fields
            .iter()
            .for_each(|(at, value)| self.put(*at, &value.to_le_bytes()));
    }

    fn put(&mut self, at: usize, bytes: &[u8]) {
        self.0
            .split_at_mut(at)
            .1
            .split_at_mut(bytes.len())
            .0
            .copy_from_slice(bytes);
    }
}

/// Two consecutive 16-bit fields.
fn pair(first: u32, second: u32) -> u32 {
    first | second << 16
}

/// CRC-16/MODBUS.
fn crc16(bytes: &[u8]) -> u16 {
    let shift = |crc: u16, _| (crc >> 1) ^ if crc & 1 == 1 { 0xA001 } else { 0 };
    bytes.iter().fold(0xFFFF, |crc, byte| {
        (0..8).fold(crc ^ u16::from(*byte), shift)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs e2fsck. Fails even for problems that e2fsck reports with a zero exit status.
    fn check(image: &tempfile::NamedTempFile) {
        let output = std::process::Command::new("/sbin/e2fsck")
            .arg("-fn")
            .arg(image.path())
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && !text.contains('?'), "{text}");
    }

    #[test]
    #[ignore = "needs e2fsck; qemu-tests/quick runs it"]
    fn e2fsck_accepts_new_and_grown_file_systems() {
        for sizes in [&[1, 2, 3][..], &[80, 127, 128, 129, 300]] {
            let image = tempfile::NamedTempFile::new().unwrap();
            let file = image.as_file();
            for bytes in sizes.iter().map(|groups| groups * VOLUME_STEP_BYTES) {
                file.set_len(bytes).unwrap();
                match Superblock::read(file).unwrap() {
                    None => format(file, bytes, 0x7BB9_0000).unwrap(),
                    Some(found) => found.grow(file, bytes).unwrap(),
                }
                assert_eq!(Superblock::read(file).unwrap().unwrap().bytes(), bytes);
                check(&image);
            }
        }
    }
}
