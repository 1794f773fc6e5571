//! Checks that the name of a server's site has no other owner.

use super::Installer;
use crate::running_node::query;
use servers::{Server, State};

impl Installer<'_> {
    /// Called before an installation, and again before its commit, because the name may have been
    /// taken during the download.
    pub(super) fn check_site(&self, server: &Server) -> Result<(), String> {
        let Some(site) = &server.site else {
            return Ok(());
        };
        s3_wire::names::validate_bucket_name(site)
            .map_err(|error| format!("--site must be a valid bucket name: {error}"))?;
        // An existing conflict must not block updates. `status` reports it.
        let is_unchanged = self.previous(&server.name).is_some_and(|previous| {
            previous.state == State::Serves
                && previous.site == server.site
                && previous.volume.is_some() == server.volume.is_some()
        });
        if is_unchanged {
            return Ok(());
        }
        let mut args = vec!["check-site", site, &server.name];
        args.extend(server.volume.map(|_| "--replicated"));
        query(self.data, &args)
            .map(drop)
            .map_err(|why| format!("--site {site}: {why}"))
    }
}
