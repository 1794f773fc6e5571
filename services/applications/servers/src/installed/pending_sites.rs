//! The sites of the cluster's applications that this node has not installed yet.

use super::{Catalog, Change, at, replace};
use std::fs;

const FILE: &str = "servers.d/pending.sites";

impl Catalog<'_> {
    /// Their names. They can be from unsigned definitions, so they must only select an error page.
    pub fn pending_sites(self) -> Vec<String> {
        let text = fs::read_to_string(self.0.join(FILE)).unwrap_or_default();
        text.lines().map(String::from).collect()
    }
}

impl Change<'_> {
    /// Replaces [`Catalog::pending_sites`].
    pub fn set_pending_sites(&self, names: &[String]) -> Result<(), String> {
        let path = self.data.join(FILE);
        replace(&path, |new| fs::write(new, names.join("\n"))).map_err(at(&path))
    }
}
