//! The paths that the bus has reported, and the subset that is persisted across restarts.

use crate::state_file::{Record, RecordFile};
use protocol::addresses::is_private_address;
use protocol::cluster::{NodeKey, Roster};
use protocol::paths::{AddressBook, Path, Paths};
use protocol::text::os_error;
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// The maximum number of writes per interval, because members can report any number of addresses.
/// A skipped change is saved with the next report after the interval.
const SAVES_MAX: u32 = 20;
const SAVES_INTERVAL: Duration = Duration::from_secs(60);

/// The addresses that the roster does not have. A node behind a router needs them after a restart,
/// because the roster may have only the LAN addresses of the others.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedAddresses {
    /// The bound mesh and gossip addresses, if the node listens on all of its addresses.
    pub(crate) wildcard: Option<(SocketAddr, SocketAddr)>,
    pub(crate) members: AddressBook,
}

impl Record for SavedAddresses {
    const MAGIC: [u8; 8] = *b"traddres";
    const FIRST_SLOT: u64 = 2;
}

/// The current paths, and the saved addresses.
pub(crate) struct KnownPaths {
    pub(crate) current: Paths,
    file: RecordFile<SavedAddresses>,
    /// Set after a failed write. The addresses are only hints, so the node continues without
    /// saving them.
    is_read_only: bool,
    /// The start of the current interval, and the number of writes in it.
    saves: (Instant, u32),
}

impl KnownPaths {
    pub(crate) fn open(file: Rc<OwnedFd>) -> Result<Self, Errno> {
        Ok(Self {
            current: Paths::default(),
            file: RecordFile::open(file)?,
            is_read_only: false,
            saves: (Instant::now(), 0),
        })
    }

    pub(crate) fn saved(&self) -> &SavedAddresses {
        self.file.content()
    }

    /// Whether the bus can deliver a datagram to this member.
    pub(crate) fn reaches(&self, key: &NodeKey) -> bool {
        self.current.routes.contains_key(key)
    }

    /// Whether the member could be at `address`. A datagram to a private address on
    /// another LAN would reach an unrelated device on this one.
    pub(crate) fn may_be_at(&self, key: &NodeKey, address: SocketAddr) -> bool {
        match self.current.routes.get(key).map(|route| route.path) {
            _ if !is_private_address(address.ip()) => true,
            Some(Path::Direct(working)) => working.ip() == address.ip(),
            Some(Path::Reverse | Path::Relayed(_)) => false,
            None => !self.current.own.contains(&address),
        }
    }

    pub(crate) fn set_wildcard(&mut self, wildcard: Option<(SocketAddr, SocketAddr)>) {
        let members = self.saved().members.clone();
        self.save(SavedAddresses { wildcard, members });
    }

    /// Replaces the paths. Returns whether a member has become reachable. A member that the bus
    /// does not mention keeps its saved addresses, because a restarted bus may not have loaded them
    /// yet.
    pub(crate) fn update(&mut self, paths: Paths, roster: Option<&Roster>) -> bool {
        let mut content = self.saved().clone();
        content.members.extend(paths.addresses.clone());
        if let Some(roster) = roster {
            content
                .members
                .retain(|key, _| roster.member(key).is_some());
            self.save(content);
        }
        let has_new = paths.routes.keys().any(|key| !self.reaches(key));
        self.current = paths;
        has_new
    }

    fn save(&mut self, content: SavedAddresses) {
        if self.saves.0.elapsed() >= SAVES_INTERVAL {
            self.saves = (Instant::now(), 0);
        }
        if self.is_read_only || self.saves.1 >= SAVES_MAX || content == *self.saved() {
            return;
        }
        self.saves.1 += 1;
        if let Err(errno) = self.file.save(content) {
            runtime::warn!("cannot save the members' addresses: {}", os_error(&errno));
            self.is_read_only = true;
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;
    use crate::state_file::{SavedState, StateFile};
    use crate::tests::{entry, roster};

    #[test]
    fn addresses_survive_a_restart_beside_the_roster() {
        let file = Rc::new(OwnedFd::from(tempfile::tempfile().unwrap()));
        let state = SavedState {
            starts: 1,
            roster: Some(roster([entry(1), entry(2)])),
        };
        let mut state_file = StateFile::open(file.clone()).unwrap();
        state_file.save(state.clone()).unwrap();
        let address = |number| (entry(number).key, vec![([9, 9, 0, number], 3901).into()]);
        let mut known = KnownPaths::open(file.clone()).unwrap();
        // The second member is reported once, and the third is not in the roster.
        for addresses in [
            [address(2), address(3)].into(),
            [address(1)].into(),
            [].into(),
        ] {
            let paths = Paths {
                addresses,
                ..Paths::default()
            };
            known.update(paths, state.roster.as_ref());
        }
        let saved = KnownPaths::open(file.clone()).unwrap().saved().clone();
        assert_eq!(saved.members, [address(1), address(2)].into());
        assert_eq!(*StateFile::open(file).unwrap().content(), state);
    }
}
