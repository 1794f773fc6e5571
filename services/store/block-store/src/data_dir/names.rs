//! The file names in the data directory, and their parsers. They are part of the on-disk format.

use super::{Incarnation, PackKind, RunRange};
use protocol::block::BlockId;

pub(super) const FILES: &str = "files";
pub(super) const PACKS: &str = "packs";
pub(super) const INDEXED_PACKS: &str = "named";
pub(super) const INDEX: &str = "names";
/// Prefix of an index file that is being written.
pub(super) const UNFINISHED: &str = "new.";
pub(super) const WRITING: &str = "writing";
pub(super) const DAMAGED: &str = "damaged";
/// Suffix of a quarantined file whose block is not repaired yet.
pub(super) const UNREPAIRED: &str = ".lacking";
pub(super) const PENDING_COPIES: &str = "owed";
pub(super) const INCARNATIONS: &str = "lives";
pub(super) const PLACEMENT: &str = "placement";
pub(super) const NEW_PLACEMENT: &str = "placement.new";
pub(super) const SCRUB_TIME: &str = "scrubbed";
pub(super) const UNCHECKED: &str = "unchecked";
pub(super) const CHECKING: &str = "checking";

pub(super) fn partition_directory(partition: usize) -> String {
    format!("{FILES}/{partition:02x}")
}

pub(super) fn block_name(id: &BlockId) -> String {
    let hex = format!("{id:?}");
    let (first, rest) = hex.split_at(2);
    format!("{FILES}/{first}/{rest}")
}

/// The name of a block's file on an extra disk ends with the file's size.
pub(super) fn sized_block_name(id: &BlockId, file_bytes: u32) -> String {
    format!("{}.{file_bytes:08x}", block_name(id))
}

pub(super) fn parse_sized_block_name(partition: u8, name: &str) -> Option<(BlockId, u32)> {
    let (name, file_bytes) = name.split_once('.')?;
    parse_block_name(partition, name).zip(parse_pack_name(file_bytes))
}

pub(super) fn unrepaired_name(id: &BlockId) -> String {
    format!("{id:?}{UNREPAIRED}")
}

pub(super) fn temporary_name(number: u64) -> String {
    format!("{WRITING}/{number}")
}

pub(super) fn pack_name(kind: PackKind, number: u32) -> String {
    format!("{}/{number:08x}", kind.directory())
}

pub(super) fn run_name(RunRange { first, last }: RunRange) -> String {
    format!("{INDEX}/{first:08x}-{last:08x}")
}

pub(super) fn unfinished_run_name(RunRange { first, last }: RunRange) -> String {
    format!("{INDEX}/{UNFINISHED}{first:08x}-{last:08x}")
}

pub(super) fn parse_run_name(name: &str) -> Option<RunRange> {
    let (first, last) = name.split_once('-')?;
    let (first, last) = (parse_pack_name(first)?, parse_pack_name(last)?);
    (first <= last).then_some(RunRange { first, last })
}

pub(super) fn incarnation_name(incarnation: u32, store: u64) -> String {
    format!("{INCARNATIONS}/{incarnation:08x}.{store:016x}")
}

pub(super) fn parse_incarnation_name(name: &str) -> Option<Incarnation> {
    let (incarnation, store) = name.split_once('.')?;
    let incarnation = u32::from_str_radix(incarnation, 16).ok()?;
    Some((incarnation, u64::from_str_radix(store, 16).ok()?))
}

/// The id of the block whose file in the directory of `partition` has this name.
pub(super) fn parse_block_name(partition: u8, name: &str) -> Option<BlockId> {
    let mut id = [partition; 32];
    if name.len() != 62 {
        return None;
    }
    for (byte, digits) in id.iter_mut().skip(1).zip(name.as_bytes().chunks(2)) {
        *byte = parse_hex(digits)?;
    }
    Some(BlockId(id))
}

/// The id that is written as 64 hexadecimal digits.
pub(super) fn parse_id(name: &str) -> Option<BlockId> {
    let (first, rest) = name.split_at_checked(2)?;
    parse_block_name(parse_hex(first.as_bytes())?, rest)
}

fn parse_hex(digits: &[u8]) -> Option<u8> {
    digits.iter().try_fold(0, |value: u8, digit| {
        let digit = match digit {
            b'0'..=b'9' => digit - b'0',
            b'a'..=b'f' => digit - b'a' + 10,
            _ => return None,
        };
        Some(value << 4 | digit)
    })
}

pub(super) fn parse_pack_name(name: &str) -> Option<u32> {
    let number = u32::from_str_radix(name, 16).ok()?;
    // Accepts only the exact spelling that this store writes.
    (format!("{number:08x}") == name).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_ids_and_file_names_match_one_to_one() {
        let id = BlockId(std::array::from_fn(|at| (at as u8).wrapping_mul(37)));
        let name = block_name(&id);
        let rest = name.strip_prefix("files/00/").unwrap();
        assert_eq!(parse_block_name(0, rest), Some(id));
        assert_eq!(parse_id(&format!("{id:?}")), Some(id));
        for invalid in [
            "",
            "ab",
            &rest.to_uppercase(),
            &rest.replace("25", "2G"),
            &format!("{rest}00"),
        ] {
            assert_eq!(parse_block_name(0, invalid), None, "{invalid}");
        }
    }

    #[test]
    fn only_canonical_pack_names_are_accepted() {
        assert_eq!(parse_pack_name("0000002a"), Some(42));
        for invalid in ["2a", "0000002A", "+000002a", "0000002a.old", ""] {
            assert_eq!(parse_pack_name(invalid), None, "{invalid}");
        }
    }
}
