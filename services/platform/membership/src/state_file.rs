//! The state that survives a restart: one record with the roster and the start counter, and one
//! with addresses. Both are in one file, which this process accesses only through a descriptor.
//!
//! Each record has two slots of [`SLOT_BYTES`], which are written alternately and synced. A slot
//! consists of magic, sequence number, length, BLAKE3 hash of all fields, and content. A slot that
//! is damaged, or was torn by a power failure, is ignored. The other slot, which holds the previous
//! state, is used instead.

use crate::known_paths::KnownPaths;
use protocol::cluster::{Roster, address_of};
use rustix::io::Errno;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::rc::Rc;

/// The size of each slot. The largest possible roster fills two thirds of it.
pub(crate) const SLOT_BYTES: usize = 32 * 1024;

/// The content of a pair of slots.
pub(crate) trait Record: Default + Serialize + DeserializeOwned {
    const MAGIC: [u8; 8];
    const FIRST_SLOT: u64;

    fn is_valid(&self) -> bool {
        true
    }
}

/// The saved state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedState {
    /// The start counter. It increases with every start, even if the data directory was restored
    /// from a copy.
    pub(crate) starts: u64,
    /// The newest roster; `None` if this node is in no cluster.
    pub(crate) roster: Option<Roster>,
}

impl Record for SavedState {
    const MAGIC: [u8; 8] = *b"trroster";
    const FIRST_SLOT: u64 = 0;

    fn is_valid(&self) -> bool {
        self.roster
            .as_ref()
            .and_then(Roster::validation_error)
            .is_none()
    }
}

/// The record with the roster.
pub(crate) type StateFile = RecordFile<SavedState>;

/// One record of the file, and its content.
pub(crate) struct RecordFile<R> {
    file: Rc<OwnedFd>,
    sequence: u64,
    content: R,
    /// The slots are not empty, but neither is valid.
    pub(crate) damaged: bool,
}

impl<R: Record> RecordFile<R> {
    /// Reads the newest valid slot. A new file has none.
    pub(crate) fn open(file: impl Into<Rc<OwnedFd>>) -> Result<Self, Errno> {
        let file = file.into();
        let slots = [
            read_slot(&file, R::FIRST_SLOT)?,
            read_slot(&file, R::FIRST_SLOT + 1)?,
        ];
        let valid = slots.iter().filter_map(|bytes| decode::<R>(bytes));
        let newest = valid.max_by_key(|(sequence, _)| *sequence);
        let damaged = newest.is_none() && slots.iter().flatten().any(|byte| *byte != 0);
        let (sequence, content) = newest.unwrap_or_default();
        Ok(Self {
            file,
            sequence,
            content,
            damaged,
        })
    }

    pub(crate) fn content(&self) -> &R {
        &self.content
    }

    /// Replaces the state. It is on disk when this returns. After an error, the state of the disk
    /// is unknown and nothing more may be written: the process must exit and read the file again.
    pub(crate) fn save(&mut self, content: R) -> Result<(), Errno> {
        let sequence = self.sequence + 1;
        let bytes = encode(sequence, &content).ok_or(Errno::FBIG)?;
        let mut at = (R::FIRST_SLOT + sequence % 2) * SLOT_BYTES as u64;
        let mut rest = bytes.as_slice();
        while !rest.is_empty() {
            let written = rustix::io::pwrite(&self.file, rest, at)?;
            if written == 0 {
                return Err(Errno::NOSPC);
            }
            at += written as u64;
            rest = rest.get(written..).unwrap_or_default();
        }
        rustix::fs::fdatasync(&self.file)?;
        (self.sequence, self.content) = (sequence, content);
        Ok(())
    }
}

/// Reads the mesh and gossip addresses of the node `name` from that node's state file. `None` if
/// the cluster has no other members.
pub fn own_addresses(file: OwnedFd, name: &str) -> Option<(SocketAddr, SocketAddr)> {
    let file = Rc::new(file);
    let roster = StateFile::open(file.clone()).ok()?.content.roster?;
    let own = roster.members().find(|node| node.name == name)?;
    let wildcard = KnownPaths::open(file).ok()?.saved().wildcard;
    let addresses = wildcard.or(address_of(&own.mesh).zip(address_of(&own.gossip)));
    addresses.filter(|_| roster.members().count() > 1)
}

/// Reads the roster from a node's state file.
pub fn stored_roster(file: OwnedFd) -> Option<Roster> {
    StateFile::open(file).ok()?.content.roster
}

fn read_slot(file: &OwnedFd, slot: u64) -> Result<Vec<u8>, Errno> {
    let mut bytes = vec![0; SLOT_BYTES];
    let mut filled = 0;
    while let Some(room) = bytes.get_mut(filled..).filter(|room| !room.is_empty()) {
        match rustix::io::pread(file, room, slot * SLOT_BYTES as u64 + filled as u64)? {
            0 => break, // the rest of the file was never written
            count => filled += count,
        }
    }
    Ok(bytes)
}

/// Encodes a slot; `None` if the content does not fit.
pub(crate) fn encode<R: Record>(sequence: u64, content: &R) -> Option<Vec<u8>> {
    let content = postcard::to_vec(content).ok()?;
    let length = u32::try_from(content.len()).ok()?.to_le_bytes();
    let sequence = sequence.to_le_bytes();
    let hash = hash::<R>(&sequence, &length, &content);
    let parts: [&[u8]; 5] = [&R::MAGIC, &sequence, &length, hash.as_bytes(), &content];
    let bytes = parts.concat();
    (bytes.len() <= SLOT_BYTES).then_some(bytes)
}

/// Decodes a slot into its sequence number and content. Accepts arbitrary bytes.
pub(crate) fn decode<R: Record>(bytes: &[u8]) -> Option<(u64, R)> {
    let (magic, rest) = bytes.split_first_chunk::<8>()?;
    let (sequence, rest) = rest.split_first_chunk::<8>()?;
    let (length, rest) = rest.split_first_chunk::<4>()?;
    let (found, rest) = rest.split_first_chunk::<32>()?;
    let content_bytes = usize::try_from(u32::from_le_bytes(*length)).ok()?;
    let content = rest.get(..content_bytes)?;
    if *magic != R::MAGIC || hash::<R>(sequence, length, content) != *found {
        return None;
    }
    let content: R = postcard::from_bytes_exact(content).ok()?;
    content
        .is_valid()
        .then_some((u64::from_le_bytes(*sequence), content))
}

fn hash<R: Record>(sequence: &[u8; 8], length: &[u8; 4], content: &[u8]) -> blake3::Hash {
    let mut hasher = blake3::Hasher::new();
    for part in [&R::MAGIC[..], sequence, length, content] {
        hasher.update(part);
    }
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    #![allow(
        clippy::unwrap_used,
        clippy::indexing_slicing,
        reason = "a panic is how a test fails"
    )]
    use super::*;
    use crate::tests::{entry, roster};
    use proptest::prelude::*;
    use protocol::cluster::{NODE_NAME_BYTES_MAX, NODES_MAX, NodeKey};

    fn content(starts: u64, nodes: usize) -> SavedState {
        let nodes = (0..nodes).map(|number| entry(number as u8 + 1));
        let mut roster = roster(nodes);
        roster.version = starts;
        SavedState {
            starts,
            roster: Some(roster),
        }
    }

    fn file() -> OwnedFd {
        tempfile::tempfile().unwrap().into()
    }

    fn overwrite(file: &OwnedFd, at: u64, bytes: &[u8]) {
        assert_eq!(rustix::io::pwrite(file, bytes, at), Ok(bytes.len()));
    }

    #[test]
    fn last_saved_state_survives_a_restart() {
        let file = file();
        for starts in 1..6 {
            let mut state_file = StateFile::open(file.try_clone().unwrap()).unwrap();
            assert_eq!(
                (state_file.content().starts, state_file.damaged),
                (starts - 1, false)
            );
            state_file.save(content(starts, 3)).unwrap();
        }
        let state_file = StateFile::open(file).unwrap();
        assert_eq!(*state_file.content(), content(5, 3));
    }

    #[test]
    fn largest_roster_fits_a_slot() {
        let long = "x".repeat(NODE_NAME_BYTES_MAX);
        let mut content = content(u64::MAX, NODES_MAX);
        let roster = content.roster.as_mut().unwrap();
        for (number, node) in roster.nodes.iter_mut().enumerate() {
            node.name = format!("{number:03}{}", &long[3..]);
            node.zone = long.clone();
            node.capacity_bytes = u64::MAX;
            let address = "[ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff%4294967295]:65535";
            (node.mesh, node.gossip) = (address.into(), address.into());
        }
        assert!(encode(u64::MAX, &content).is_some());
    }

    #[test]
    fn invalid_roster_is_ignored() {
        let mut content = content(1, 2);
        content.roster.as_mut().unwrap().nodes[1].key = NodeKey([1; 32]);
        assert_eq!(decode::<SavedState>(&encode(1, &content).unwrap()), None);
    }

    #[test]
    fn file_with_other_content_counts_as_damaged() {
        let file = file();
        overwrite(&file, 0, b"something else");
        let state_file = StateFile::open(file).unwrap();
        assert!(state_file.damaged && state_file.content().roster.is_none());
    }

    proptest! {
        #[test]
        fn torn_or_damaged_slot_falls_back_to_the_previous_state(
            at in 0..SLOT_BYTES, cut: bool, flip in 1_u8..,
        ) {
            let file = file();
            let mut state_file = StateFile::open(file.try_clone().unwrap()).unwrap();
            state_file.save(content(1, 3)).unwrap();
            state_file.save(content(2, 3)).unwrap();
            // The third state is written over the first, and differs from it in every byte.
            let mut newest = content(3, 5);
            for node in &mut newest.roster.as_mut().unwrap().nodes {
                node.standing = protocol::cluster::NodeStatus::Revoked;
            }
            let third = encode(3, &newest).unwrap();
            let at = at % third.len();
            if cut {
                overwrite(&file, SLOT_BYTES as u64, &third[..at]);
            } else {
                let mut damaged = third.clone();
                damaged[at] ^= flip;
                overwrite(&file, SLOT_BYTES as u64, &damaged);
            }
            let state_file = StateFile::open(file).unwrap();
            prop_assert_eq!(state_file.content(), &content(2, 3));
            prop_assert!(!state_file.damaged);
        }

        #[test]
        fn each_valid_slot_has_one_encoding(bytes in proptest::collection::vec(any::<u8>(), 0..400)) {
            if let Some((sequence, content)) = decode::<SavedState>(&bytes) {
                let again = encode(sequence, &content).unwrap();
                prop_assert_eq!(&bytes[..again.len()], &again[..]);
            }
        }
    }
}
