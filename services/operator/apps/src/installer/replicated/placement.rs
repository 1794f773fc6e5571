//! Where the replicated applications run, and waits until a change has reached those nodes.

use super::POLL_INTERVAL;
use crate::Result;
use crate::installer::Installer;
use node_client::running_node::query;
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
    /// Waits until the other nodes can run the application and forward its clients, and reports
    /// which of them can.
    pub(in crate::installer) fn wait_for_standbys(&self, server: &Server) -> String {
        if !server.places.is_anywhere() {
            return self.wait_until_placed(server);
        }
        let others = self
            .records()
            .members()
            .unwrap_or_default()
            .len()
            .saturating_sub(1);
        let (mut until, mut standbys) = (Instant::now() + STANDBY_TIMEOUT, Vec::new());
        while standbys.len() < others && Instant::now() < until {
            std::thread::sleep(POLL_INTERVAL);
            if let Ok(all) = Placement::fetch(self.data)
                && let Some(found) = all.of_definition(server)
            {
                standbys = found
                    .standbys
                    .iter()
                    .map(|(node, _)| node.clone())
                    .collect();
            }
            if !standbys.is_empty() {
                until = until.min(Instant::now() + OTHER_STANDBYS_TIMEOUT);
            }
        }
        standbys.sort();
        match standbys.is_empty() {
            true => "Its data is in the store, but no other node can run it yet; see `trousseau status`.\n".into(),
            false => format!("Its data is replicated. If this node fails, it restarts on {}.\n", standbys.join(" or ")),
        }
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
