//! The storage format of deployed web sites, and their routing rules. No I/O.
//!
//! A [`State`] is a bucket setting that lists the deploys and names the live one. A deploy is a
//! [`Manifest`] and its files, all of them objects below [`PREFIX`]. A [`Site`] is a manifest with
//! its rule files parsed. See `docs/internals/sites.md`.
#![forbid(unsafe_code)]

mod addresses;
mod encoding;
mod foreign;
mod headers;
mod manifest;
mod password;
mod path;
mod pattern;
mod protection;
mod redirects;
mod rule_file;
mod site;
mod state;
#[cfg(test)]
mod tests;

pub use addresses::{Addresses, split_preview_name};
pub use encoding::Encoding;
pub use foreign::foreign_part;
pub use manifest::{FILES_MAX, File, MANIFEST_BYTES_MAX, Manifest, Rules};
pub use password::Password;
pub use path::compose;
pub use pattern::SiteRequest;
pub use protection::Protection;
pub use rule_file::RULES_BYTES_MAX;
pub use site::{HEADERS_FILE, REDIRECTS_FILE, Route, Site};
pub use state::{DEPLOYS_MAX, Deploy, Description, ID_DIGITS, STATE_BYTES_MAX, State};

/// The key prefix of all objects that belong to deploys. Public grants never apply to it.
pub const PREFIX: &str = ".trousseau-site/";
/// The size limit of an archive that is deployed.
pub const ARCHIVE_BYTES_MAX: u64 = 64 << 20;
/// How long `web` serves a deploy without asking metadata. A change to the deploys or the password
/// is acknowledged only after this time has passed.
pub const CACHE_TTL: std::time::Duration = std::time::Duration::from_millis(100);
