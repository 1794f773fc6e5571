//! The addresses of sites and of their previews.

use crate::{Deploy, ID_DIGITS};
use s3_wire::hosts::is_public;
use s3_wire::names::LABEL_BYTES_MAX;
use serde::{Deserialize, Serialize};

/// Separates the id from the site's name in the host name of a preview. Together they form one DNS
/// label, so that a wildcard certificate covers it.
const PREVIEW_SEPARATOR: &str = "--";
/// The longest name of a site that fits in that label.
const PREVIEWED_NAME_BYTES_MAX: usize = LABEL_BYTES_MAX - ID_DIGITS - PREVIEW_SEPARATOR.len();

/// Where a node serves web sites: URLs in which `*` stands for the site's name.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Addresses {
    /// The URL pattern for a subdomain of one of the node's domains.
    pub subdomain: Option<String>,
    /// The URL pattern for a site whose name is a public host name.
    pub own_domain: Option<String>,
    /// The name of the site's bucket. Previews use it in place of an alias that is too long.
    pub bucket: Option<String>,
}

impl Addresses {
    /// The addresses for the site of one bucket.
    pub fn for_bucket(&self, name: &str) -> Self {
        Self {
            bucket: Some(name.into()),
            ..self.clone()
        }
    }

    /// The address of a site.
    pub fn of_site(&self, site: &str) -> Option<String> {
        let own_domain = self.own_domain.as_ref().filter(|_| is_public(site));
        Some(own_domain.or(self.subdomain.as_ref())?.replace('*', site))
    }

    /// A preview's own address, or the site's address if the deploy is not a preview.
    pub fn of_deploy(&self, site: &str, deploy: &Deploy) -> Option<String> {
        if deploy.expires_ms.is_none() {
            return self.of_site(site);
        }
        let is_too_long = site.len() > PREVIEWED_NAME_BYTES_MAX;
        let bucket = self.bucket.as_deref().filter(|_| is_too_long);
        let site = bucket.unwrap_or(site);
        // Always a subdomain, because `ID--example.org` belongs to somebody else.
        let name = format!("{}{PREVIEW_SEPARATOR}{site}", deploy.id);
        Some(self.subdomain.as_ref()?.replace('*', &name))
    }
}

/// The id and the site, if `name` has the form of a preview's name.
pub fn split_preview_name(name: &str) -> Option<(&str, &str)> {
    let (id, rest) = name.split_at_checked(ID_DIGITS)?;
    let site = rest.strip_prefix(PREVIEW_SEPARATOR)?;
    id.bytes()
        .all(|byte| byte.is_ascii_hexdigit())
        .then_some((id, site))
}
