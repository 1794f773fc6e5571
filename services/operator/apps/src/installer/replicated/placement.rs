//! Where the replicated applications run, and waits until a change has reached those nodes.

use super::POLL_INTERVAL;
use crate::installer::Installer;
use crate::{Error, Result};
use node_client::running_node::{field, query};
use protocol::applications::ApplicationStatus;
use serde::Deserialize;
use servers::Server;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

/// How long a command waits for another node to install a new version, and then for the remaining
/// nodes, which may be offline.
pub(super) const STANDBY_TIMEOUT: Duration = Duration::from_secs(20);
const OTHER_STANDBYS_TIMEOUT: Duration = Duration::from_secs(8);

/// How long a command waits for the other nodes to withdraw a right, or to remove an application.
/// That includes the failover from a node that has just failed.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);

/// The result of the node's `placement` command.
#[derive(Deserialize)]
pub(crate) struct Placement {
    applications: Vec<ApplicationStatus>,
    /// For each replicated application that is in a crash loop: the containers that crash.
    #[serde(default)]
    pub(crate) crash_loops: BTreeMap<String, Vec<String>>,
    /// The load of each application's volume.
    #[serde(default)]
    pub(crate) volumes: serde_json::Value,
    pub(super) copies: u64,
    pub(super) zones: u64,
}

impl Placement {
    pub(crate) fn fetch(data: &Path) -> Result<Self> {
        Ok(serde_json::from_value(query(data, &["placement"])?)?)
    }

    /// Polls until `find` returns a value, or until the deadline.
    pub(in crate::installer) fn wait<T>(
        data: &Path,
        until: Instant,
        find: impl Fn(&Self) -> Option<T>,
    ) -> Option<T> {
        loop {
            let found = Self::fetch(data).ok().and_then(|all| find(&all));
            if found.is_some() || until < Instant::now() {
                return found;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    pub(crate) fn of(&self, name: &str) -> Option<&ApplicationStatus> {
        self.applications.iter().find(|one| one.name == name)
    }

    /// Like [`Placement::of`], but only once the application's node has reported this definition or
    /// a later one. Until then, the state and the standbys are those of an earlier definition.
    pub(in crate::installer) fn of_definition(
        &self,
        server: &Server,
    ) -> Option<&ApplicationStatus> {
        let serial = server.volume.unwrap_or_default().serial;
        self.of(&server.name).filter(|one| one.serial >= serial)
    }
}

impl Installer<'_> {
    /// The node to which a replicated application is assigned.
    pub(in crate::installer) fn runner(&self, name: &str) -> Result<Option<String>> {
        let all = Placement::fetch(self.data)?;
        Ok(all.of(name).and_then(|one| one.node.clone()))
    }

    /// Waits until the other nodes can run the application and forward its clients, and reports
    /// which of them can.
    pub(in crate::installer) fn wait_for_standbys(&self, server: &Server) -> String {
        if !server.places.is_anywhere() {
            return self.wait_until_placed(server);
        }
        let Some(standbys) = self.standbys(server) else {
            return "Its data is in the store, but its node has not reported this version yet; see `trousseau status`.\n".into();
        };
        match standbys.is_empty() {
            true => "Its data is in the store, but no other node can run it yet; see `trousseau status`.\n".into(),
            false => format!("Its data is replicated. If its node fails, it restarts on {}.\n", standbys.join(" or ")),
        }
    }

    /// Waits for the first standby, and then for a shorter time for the others. Returns `None` if
    /// the application's node does not report this definition.
    fn standbys(&self, server: &Server) -> Option<Vec<String>> {
        let others = self
            .records()
            .members()
            .map_or(1, |all| all.len().saturating_sub(1));
        if others == 0 {
            return Some(Vec::new());
        }
        let wait = |count: usize, until| {
            Placement::wait(self.data, until, |all| {
                let standbys = &all.of_definition(server)?.standbys;
                let mut names = Vec::from_iter(standbys.iter().map(|(node, _)| node.clone()));
                names.sort();
                (names.len() >= count).then_some(names)
            })
        };
        let until = Instant::now() + STANDBY_TIMEOUT;
        let first = wait(1, until);
        let until = until.min(Instant::now() + OTHER_STANDBYS_TIMEOUT);
        let all = wait(others, until);
        all.or_else(|| wait(0, Instant::now())).or(first)
    }

    /// Waits until no node runs an earlier definition, which may have more rights. No node can start
    /// one any more, because its volume would not open.
    pub(in crate::installer) fn wait_until_withdrawn(&self, server: &Server) -> Result<()> {
        let is_withdrawn = |all: &Placement| {
            let has_no_node = all.of(&server.name).is_none_or(|one| one.node.is_none());
            has_no_node || all.of_definition(server).is_some()
        };
        match self.wait_unlocked(is_withdrawn)? {
            true => Ok(()),
            false => Err(Error::ChangePending(server.name.clone())),
        }
    }

    /// Waits until the nodes that are online have removed an application, and fails if the one that
    /// ran it has not. Returns false if another node is offline or has not removed it.
    pub(in crate::installer) fn wait_until_removed(
        &self,
        name: &str,
        runner: Option<&str>,
    ) -> Result<bool> {
        if self.wait_unlocked(|all| all.of(name).is_none())? {
            let members = self.records().member_rows();
            return Ok(
                members.is_ok_and(|all| all.iter().all(|one| field(one, "state") == "alive"))
            );
        }
        let may_run = |one: &ApplicationStatus| {
            one.is_serving || (runner.is_some() && one.node.as_deref() == runner)
        };
        match Placement::fetch(self.data).is_ok_and(|all| !all.of(name).is_some_and(may_run)) {
            true => Ok(false),
            false => Err(Error::ChangePending(name.into())),
        }
    }

    /// Meanwhile, this node must apply the changes of other nodes.
    fn wait_unlocked(&self, condition: impl Fn(&Placement) -> bool) -> Result<bool> {
        let until = Instant::now() + REMOVAL_TIMEOUT;
        let wait = || Placement::wait(self.data, until, |all| condition(all).then_some(()));
        Ok(self.change.unlocked(wait)?.is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn standbys_of_an_earlier_definition_do_not_count() {
        let placement: Placement = serde_json::from_value(json!({
            "applications": [{
                "name": "blog", "node": "n0", "is_serving": true, "serial": 2,
                "standbys": [["n1", true]], "last_failover": null,
            }],
            "copies": 3, "zones": 3,
        }))
        .unwrap();
        let is_reported = |serial| {
            let mut server = Server::default();
            server.name = "blog".into();
            server.volume.get_or_insert_default().serial = serial;
            placement.of_definition(&server).is_some()
        };
        assert_eq!([1, 2, 3].map(is_reported), [true, true, false]);
    }
}
