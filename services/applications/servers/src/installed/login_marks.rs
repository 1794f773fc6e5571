//! Marks the servers whose login record in the vault may differ from their definition.

use super::{Catalog, Change, DIRECTORY, at, paths_in, replace};
use std::path::PathBuf;

const SUFFIX: &str = ".login";

impl Catalog<'_> {
    /// The names of the marked servers.
    pub fn marked_logins(self) -> Vec<String> {
        let name = |path: PathBuf| Some(path.file_name()?.to_str()?.strip_suffix(SUFFIX)?.into());
        paths_in(&self.0.join(DIRECTORY)).filter_map(name).collect()
    }
}

impl Change<'_> {
    /// The mark survives a power failure.
    pub fn mark_login(&self, name: &str) -> Result<(), String> {
        let path = self.login_mark(name);
        replace(&path, |new| std::fs::write(new, "")).map_err(at(&path))
    }

    /// Removes the mark, if there is one.
    pub fn unmark_login(&self, name: &str) -> Result<(), String> {
        let path = self.login_mark(name);
        file_trees::remove(&path).map_err(at(&path))
    }

    fn login_mark(&self, name: &str) -> PathBuf {
        self.data.join(DIRECTORY).join(format!("{name}{SUFFIX}"))
    }
}
