//! The server code and the configuration of other hosts, which a site never serves.

/// Cloudflare's server code: a file, or a directory of modules.
const WORKER: &str = "_worker.js";
/// Files or directories at the top level of a site.
const NAMES: [&str; 9] = [
    WORKER,
    "_worker.js.map",
    "_worker.bundle",
    "_routes.json",
    "wrangler.toml",
    "wrangler.json",
    "wrangler.jsonc",
    "netlify.toml",
    "vercel.json",
];

/// The part of a file's path up to such a name. Below the top level, only a directory `_worker.js`
/// counts, because a file of that name may be a script for browsers.
pub fn foreign_part(path: &str) -> Option<&str> {
    let top = path.split('/').next().filter(|name| NAMES.contains(name));
    let mut folders = path.match_indices('/').filter_map(|(at, _)| path.get(..at));
    top.or_else(|| folders.find(|folder| folder.rsplit('/').next() == Some(WORKER)))
}
