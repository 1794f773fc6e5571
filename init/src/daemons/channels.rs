//! The socket pairs between the bus and the other daemons. Each daemon gets its ends when it
//! starts.

use protocol::Channel;
use protocol::start::SupervisorMessage;
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::os::fd::AsFd;
use supervision::SupervisedProcess;

/// Each pair: the grant name of the bus's end, the other daemon, and the grant name of that
/// daemon's end.
const PAIRS: [(&str, &str, &str); 8] = [
    ("door:membership", "membership", "door"),
    ("door:orchestrator", "orchestrator", "door"),
    ("supply", "orchestrator", "supply"),
    ("door:app-spawner", "app-spawner", "door"),
    ("supply:app-spawner", "app-spawner", "supply"),
    ("client:debug-ssh", "debug-ssh", "bus"),
    ("door:netfilter", "netfilter", "door"),
    ("client:netfilter", "netfilter", "bus"),
];

/// Channel ends held for daemons that have not started yet, keyed by daemon and grant name.
#[derive(Default)]
pub(super) struct Channels {
    waiting: BTreeMap<(&'static str, &'static str), Channel>,
}

impl Channels {
    /// Returns the channel ends that `daemon` starts with, by grant name. The other end of a new
    /// pair is sent to the peer at once if it is running, and otherwise held until it starts.
    pub(super) fn ends_of(
        &mut self,
        daemon: &'static str,
        processes: &[SupervisedProcess],
    ) -> Result<Vec<(&'static str, Channel)>, Errno> {
        let mut ends = Vec::new();
        for (bus_name, other, other_name) in PAIRS {
            if !processes.iter().any(|process| process.name() == other) {
                continue;
            }
            let (own, peer) = match daemon {
                "bus" => (bus_name, (other, other_name)),
                _ if daemon == other => (other_name, ("bus", bus_name)),
                _ => continue,
            };
            if let Some(end) = self.waiting.remove(&(daemon, own)) {
                ends.push((own, end));
                continue;
            }
            let (ours, theirs) = Channel::pair()?;
            ends.push((own, ours));
            let mut running = processes.iter().filter(|process| process.is_running());
            match running.find(|process| process.name() == peer.0) {
                Some(process) => {
                    let name = peer.1.into();
                    process.send(&SupervisorMessage::Attach { name }, &[theirs.as_fd()]);
                }
                None => drop(self.waiting.insert(peer, theirs)),
            }
        }
        Ok(ends)
    }

    /// Drops the pending channel ends whose peer is `daemon`, which has exited. Each pair has the
    /// bus at one end.
    pub(super) fn forget(&mut self, daemon: &str) {
        self.waiting
            .retain(|(waiting, _), _| daemon != "bus" && *waiting != "bus");
    }
}
