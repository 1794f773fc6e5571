//! Remembers the release of each member across restarts. Gossip does not report a node that is
//! down, and the features of a release must stay enabled during its downtime.

use crate::state_file::StateFile;
use metadata_raft::PeerLinks;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use tokio::time::Instant;

/// How long gossip may take to report a running member after a change of the roster. It covers three
/// announcements, because the first is often lost.
pub(crate) const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval of the checks for such a report.
pub(crate) const REPORT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The last known release of the other members, by Raft ID.
pub(crate) struct Releases {
    file: StateFile,
    stored: RefCell<BTreeMap<u64, u32>>,
    /// The last version of the roster with an unreported member, and when this node first saw it.
    unreported: Cell<Option<(u64, Instant)>>,
}

impl Releases {
    pub(crate) fn open(data_dir: &Path) -> Self {
        let file = StateFile::new(data_dir, "releases");
        // Without the file, a member is assumed to run an old release until gossip reports it.
        let stored = RefCell::new(file.read().ok().flatten().unwrap_or_default());
        Self {
            file,
            stored,
            unreported: Cell::new(None),
        }
    }

    /// Records that this version of the roster has a member of unknown release. Returns the time
    /// after which that member counts as offline.
    pub(crate) fn record_unreported(&self, roster_version: u64) -> Instant {
        let since = match self.unreported.get() {
            Some((version, since)) if version == roster_version => since,
            _ => Instant::now(),
        };
        self.unreported.set(Some((roster_version, since)));
        since + REPORT_TIMEOUT
    }

    /// The release of a member: from gossip, falling back to the stored value.
    pub(crate) fn of(&self, peer_links: &PeerLinks, member: u64) -> Option<u32> {
        let stored = || self.stored.borrow().get(&member).copied();
        peer_links.reported_release(member).or_else(stored)
    }

    /// Stores the releases of `members`, if they have changed.
    pub(crate) async fn save(&self, peer_links: &PeerLinks, members: &[u64]) {
        let known = |member: &u64| Some((*member, self.of(peer_links, *member)?));
        let known: BTreeMap<u64, u32> = members.iter().filter_map(known).collect();
        let has_changed = *self.stored.borrow() != known;
        // After a failed write, the next call tries again.
        if has_changed && self.file.write(&known).await.is_ok() {
            self.stored.replace(known);
        }
    }
}
