//! `--on-node` and `--in-zone`. Each node decides for itself whether it offers an application.

use super::Placement;
use crate::installer::Installer;
use crate::{Error, Result};
use node_client::running_node::{READY_TIMEOUT, field};
use servers::Server;
use std::time::Instant;

impl Installer<'_> {
    /// Refuses new places that match no member.
    pub(super) fn check_places(&self, server: &Server) -> Result<()> {
        let (places, before) = (&server.places, self.previous(&server.name));
        let is_new = !places.is_anywhere() && before.is_none_or(|one| one.places != *places);
        if !is_new || server.volume.is_none() {
            return Ok(());
        }
        let (nodes, zones): (Vec<_>, Vec<_>) = self.names_and_zones()?.into_iter().unzip();
        for (kind, wanted, known) in [
            ("node", &places.on_nodes, nodes),
            ("zone", &places.in_zones, zones),
        ] {
            if let Some(unknown) = wanted.iter().find(|one| !known.contains(one)) {
                return Err(Error::UnknownPlace(kind, unknown.clone()));
            }
        }
        Ok(())
    }

    /// Waits until an allowed node serves the application, and reports which.
    pub(super) fn wait_until_placed(&self, server: &Server) -> String {
        let mut allowed = self.names_and_zones().unwrap_or_default();
        allowed.retain(|(node, zone)| server.places.allows(node, zone));
        let node = Placement::wait(self.data, Instant::now() + READY_TIMEOUT, |all| {
            let serving = all.of_definition(server).filter(|one| one.is_serving)?;
            let is_allowed = |node: &String| allowed.iter().any(|(one, _)| one == node);
            serving.node.clone().filter(is_allowed)
        });
        match node {
            Some(node) => format!("Its data is replicated, and it runs on {node}.\n"),
            None => "None of its nodes has taken it over yet; see `trousseau status`.\n".into(),
        }
    }

    fn names_and_zones(&self) -> Result<Vec<(String, String)>> {
        let rows = self.records().member_rows()?;
        Ok(Vec::from_iter(rows.iter().map(|row| {
            (field(row, "name").into(), field(row, "zone").into())
        })))
    }
}
