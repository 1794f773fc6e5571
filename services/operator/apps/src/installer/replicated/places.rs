//! `--on-node` and `--in-zone`. Each node decides for itself whether it offers an application.

use super::Placement;
use crate::installer::Installer;
use crate::{Error, Result};
use node_client::running_node::{READY_TIMEOUT, field, query};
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
        let mut node = None;
        Placement::wait(self.data, Instant::now() + READY_TIMEOUT, |all| {
            let serving = all.of_definition(server).filter(|one| one.is_serving);
            node = serving.and_then(|one| one.node.clone());
            node.take_if(|node| allowed.iter().all(|(one, _)| one != node));
            node.is_some()
        });
        match node {
            Some(node) => format!("Its data is replicated, and it runs on {node}.\n"),
            None => "None of its nodes has taken it over yet; see `trousseau status`.\n".into(),
        }
    }

    /// Those of all members, beginning with this node.
    pub(super) fn names_and_zones(&self) -> Result<Vec<(String, String)>> {
        let rows = query(self.data, &["members"])?;
        let rows = rows.as_array().into_iter().flatten();
        let current = rows.filter(|row| field(row, "state") != "left");
        Ok(Vec::from_iter(current.map(|row| {
            (field(row, "name").into(), field(row, "zone").into())
        })))
    }
}
