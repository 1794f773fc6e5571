//! Checks that the name of a server's site has no other owner.

use super::Installer;
use crate::{Error, Result};
use node_client::control::{self, UNKNOWN_COMMAND};
use node_client::running_node::refusal;
use servers::{Server, State};

impl Installer<'_> {
    /// Called before an installation, and again before its commit, because the name may have been
    /// taken during the download.
    pub(super) fn check_site(&self, server: &Server) -> Result<()> {
        let Some(site) = &server.site else {
            return Ok(());
        };
        s3_wire::names::validate_bucket_name(site).map_err(Error::SiteName)?;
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
        match control::call(self.data, &args, true, None)? {
            // Release 0.3 has no such check.
            (0 | UNKNOWN_COMMAND, _) => Ok(()),
            (_, text) => Err(Error::SiteRefused(site.clone(), refusal(&text).into())),
        }
    }
}
