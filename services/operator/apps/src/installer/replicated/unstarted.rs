//! Describes the applications that `backup restore` has brought back, and that no node runs yet.

use crate::installer::Installer;
use crate::installer::declared::description;
use crate::{Error, Result};
use app_commands::Description;
use servers::{KeptSources, ProjectFiles};

impl Installer<'_> {
    /// Whether this `problem` of a sync is that of such an application. An unsigned definition of
    /// one that this node knows is not from a restore, which replaces nothing.
    pub(crate) fn is_unstarted(&self, name: &str, problem: &Error) -> bool {
        matches!(problem, Error::Unsigned(_)) && self.previous(name).is_none()
    }

    /// Reads its files from a temporary copy of its sources, and runs nothing. Fails if its volume
    /// is incomplete.
    pub(crate) fn describe_unstarted(&self, name: &str) -> Result<Description> {
        self.check_restored_data(name, true)?;
        let server = self.records().installed(name)?.ok_or(Error::RecordGone)?;
        let mut files = Ok(ProjectFiles::default());
        let source = server.sources.first();
        if source.is_some_and(|one| crate::is_compose_file(one.as_ref())) {
            let copy = KeptSources(self.change.staging());
            let mut without_images = server.clone();
            without_images.stored_images.clear();
            self.download_files(&without_images, "", &copy.0)?;
            files = ProjectFiles::installed(&server, &copy, false);
            file_trees::remove(&copy.0)?;
        }
        Ok(Description {
            is_unstarted: true,
            ..description(server, files?)
        })
    }
}
