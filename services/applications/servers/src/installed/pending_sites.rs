//! The sites of the cluster's applications that this node has not installed yet.

use super::{Catalog, Change, at, replace};
use std::fs;

const FILE: &str = "servers.d/pending.sites";

impl Catalog<'_> {
    /// Their names. They can be from unsigned definitions, so they must only select an error page.
    pub fn pending_sites(self) -> Vec<String> {
        let text = fs::read_to_string(self.0.join(FILE)).unwrap_or_default();
        text.lines().skip(1).map(String::from).collect()
    }

    /// One line that identifies the definitions from which the names were read.
    pub fn pending_sites_source(self) -> String {
        let text = fs::read_to_string(self.0.join(FILE)).unwrap_or_default();
        text.lines().next().unwrap_or_default().into()
    }
}

impl Change<'_> {
    /// Replaces [`Catalog::pending_sites`] and their source.
    pub fn set_pending_sites(&self, source: &str, names: &[String]) -> Result<(), String> {
        let path = self.data.join(FILE);
        let text = format!("{source}\n{}", names.join("\n"));
        replace(&path, |new| fs::write(new, &text)).map_err(at(&path))
    }
}
