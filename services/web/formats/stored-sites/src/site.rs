//! Decides how a deploy responds to a request: with a file, a redirect, or the 404 page.

use crate::foreign_part;
use crate::headers::Headers;
use crate::manifest::{File, Manifest};
use crate::pattern::SiteRequest;
use crate::redirects::{Action, Redirects};
use http::HeaderMap;
use s3_wire::location;
use std::collections::BTreeMap;

/// The name of the file with redirects and rewrites.
pub const REDIRECTS_FILE: &str = "_redirects";
/// The name of the file with response headers.
pub const HEADERS_FILE: &str = "_headers";
const NOT_FOUND_FILE: &str = "404.html";
/// The size limit of a rule file.
const RULES_BYTES_MAX: usize = 1 << 20;

/// A deploy that is ready to be served.
#[derive(Debug)]
pub struct Site {
    files: Files,
    redirects: Redirects,
    headers: Headers,
}

#[derive(Debug)]
struct Files(BTreeMap<String, File>);

/// A file with its path, which has no leading slash.
type Entry<'a> = (&'a String, &'a File);

/// The response to a request.
#[derive(Debug, PartialEq, Eq)]
pub enum Route<'a> {
    /// A file, with this status.
    File(u16, Entry<'a>),
    /// A status and a `Location`.
    Redirect(u16, String),
    /// No file has this path. Contains the site's 404 page, if any.
    Missing(Option<Entry<'a>>),
}

impl Site {
    /// Parses the rule files. The error names the file and the line of each invalid rule.
    pub fn new(manifest: Manifest) -> Result<Self, String> {
        let Manifest {
            files,
            redirects,
            headers,
        } = manifest;
        if redirects.len().max(headers.len()) > RULES_BYTES_MAX {
            let mib = RULES_BYTES_MAX >> 20;
            return Err(format!(
                "{REDIRECTS_FILE} and {HEADERS_FILE} may have {mib} MiB each"
            ));
        }
        let mut files = Files(files);
        let exists = |path: &str| files.rewrite_target(path, "index.html").is_some();
        match (
            Redirects::parse(&redirects, exists),
            Headers::parse(&headers),
        ) {
            (Ok(redirects), Ok(headers)) => {
                // Deploys of release 0.3 can contain such files, and rules that refer to them.
                files.0.retain(|path, _| foreign_part(path).is_none());
                Ok(Self {
                    files,
                    redirects,
                    headers,
                })
            }
            (Err(first), Err(second)) => Err(format!("{first}\n{second}")),
            (Err(why), _) | (_, Err(why)) => Err(why),
        }
    }

    /// `index` and `error` are the documents in the bucket's website configuration.
    pub fn route(&self, visit: SiteRequest<'_>, index: &str, error: Option<&str>) -> Route<'_> {
        let files = &self.files;
        let found = match files.find(visit.path, index) {
            Some(entry) => Some(Route::File(200, entry)),
            None => files
                .other_path(visit.path, index)
                .map(|path| Route::Redirect(302, location::of_path(&path, visit.query))),
        };
        let route = match self.redirects.apply(visit, found.is_some()) {
            Some(Action::Redirect { status, location }) => Some(Route::Redirect(status, location)),
            Some(Action::Rewrite { status, path }) => files
                .rewrite_target(&path, index)
                .map(|entry| Route::File(status, entry)),
            None => found,
        };
        route.unwrap_or_else(|| Route::Missing(files.not_found_page(visit.path, error)))
    }

    /// The headers that `_headers` sets for a request.
    pub fn headers(&self, visit: SiteRequest<'_>) -> HeaderMap {
        self.headers.of(visit)
    }
}

impl Files {
    fn get(&self, path: &str, suffix: &str) -> Option<Entry<'_>> {
        let path = path.strip_prefix('/')?;
        match suffix {
            "" => self.0.get_key_value(path),
            _ => self.0.get_key_value(&[path, suffix].concat()),
        }
    }

    fn find(&self, path: &str, index: &str) -> Option<Entry<'_>> {
        match path.ends_with('/') {
            true => self.get(path, index),
            false => self.get(path, "").or_else(|| self.get(path, ".html")),
        }
    }

    /// `path` with its trailing slash added or removed, if a page exists there. That page's
    /// relative links work only at its own path.
    fn other_path(&self, path: &str, index: &str) -> Option<String> {
        let (other, suffix) = match path.strip_suffix('/') {
            Some(path) => (path.to_owned(), ".html"),
            None => (format!("{path}/"), index),
        };
        self.get(&other, suffix).map(|_| other)
    }

    fn rewrite_target(&self, path: &str, index: &str) -> Option<Entry<'_>> {
        self.find(path, index)
            .or_else(|| self.find(&self.other_path(path, index)?, index))
    }

    /// The nearest `404.html` above `path`, or else the error document.
    fn not_found_page(&self, path: &str, error: Option<&str>) -> Option<Entry<'_>> {
        let mut folders = path
            .rmatch_indices('/')
            .filter_map(|(at, _)| path.get(..=at));
        let nearest = folders.find_map(|folder| self.get(folder, NOT_FOUND_FILE));
        nearest.or_else(|| self.get("/", error?))
    }
}
