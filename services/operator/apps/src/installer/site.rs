//! The sites of a server: their URLs, and the check that their names have no other owner.

use super::Installer;
use crate::{Error, Result};
use node_client::control::{self, UNKNOWN_COMMAND};
use node_client::running_node::{field, query, refusal};
use servers::{Server, State};
use std::path::Path;

/// The URL of each site, with its path.
pub(crate) fn urls(data: &Path, server: &Server) -> impl Iterator<Item = String> {
    server.sites.iter().filter_map(|site| {
        let reply = query(data, &["site-url", &site.name]).ok()?;
        let url = field(&reply, "url");
        Some(match site.path.as_str() {
            "" => url.into(),
            path => format!("{}{path}", url.trim_end_matches('/')),
        })
    })
}

impl Installer<'_> {
    /// Called before an installation, and again before its commit, because the name may have been
    /// taken during the download.
    pub(super) fn check_site(&self, server: &Server) -> Result<()> {
        server
            .site_paths()
            .keys()
            .try_for_each(|site| self.check_site_name(server, site))
    }

    fn check_site_name(&self, server: &Server, site: &str) -> Result<()> {
        s3_wire::names::validate_bucket_name(site).map_err(Error::SiteName)?;
        // An existing conflict must not block updates. `status` reports it.
        let is_unchanged = self.previous(&server.name).is_some_and(|previous| {
            previous.state == State::Serves
                && previous.sites.iter().any(|one| one.name == site)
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
            (_, text) => Err(Error::SiteRefused(site.into(), refusal(&text).into())),
        }
    }
}
