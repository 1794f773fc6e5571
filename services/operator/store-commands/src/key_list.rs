//! `key list`: the access keys with their rights and their last use.

use crate::access_keys::{KeyRights, all_keys, short_rights};
use crate::{key_uses, roles, search};
use console::Console;
use console::report::{Answer, Report};
use serde_json::json;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// List only the keys whose name, access key or buckets contain this text, in any case.
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    search: Option<String>,
    /// Start after this name: the last one of the previous page.
    #[arg(long, value_name = "NAME", allow_hyphen_values = true)]
    after: Option<String>,
    /// List at most this many keys.
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    limit: Option<u32>,
}

impl Options {
    /// The requested page.
    fn select(&self, mut keys: Vec<KeyRights>) -> Vec<KeyRights> {
        if let Some(text) = self.search.as_deref().map(search::fold) {
            let matches = |field: &String| search::fold(field).contains(&text);
            keys.retain(|(key, rights)| {
                let mut buckets = rights.iter().map(|(bucket, _)| bucket);
                matches(&key.name) || matches(&key.access_key) || buckets.any(matches)
            });
        }
        if let Some(after) = self.after.as_deref().map(position) {
            keys.retain(|(key, _)| position(&key.name) > after);
        }
        keys.sort_by_cached_key(|(key, _)| position(&key.name));
        keys.truncate(self.limit.map_or(usize::MAX, |limit| limit as usize));
        keys
    }
}

/// The sort key of a name. Names are unique, so the order is total.
fn position(name: &str) -> (String, String) {
    (name.to_lowercase(), name.to_owned())
}

pub(crate) async fn list(console: &Console, options: &Options) -> Answer {
    let keys = options.select(all_keys(console).await?);
    // A cluster has no vault while any node still runs the first release.
    let roles = roles::all(console).await.unwrap_or_default();
    let access_keys = Vec::from_iter(keys.iter().map(|(key, _)| key.access_key.clone()));
    let last_uses = key_uses::last_uses(console, &access_keys).await?;
    let row = |((key, rights), last_used_ms): (KeyRights, Option<u64>)| {
        let short = Vec::from_iter(rights.iter().map(short_rights));
        let rights = Vec::from_iter(rights.iter().map(|(bucket, rights)| {
            json!({"bucket": bucket, "read": rights.read, "write": rights.write, "owner": rights.owner})
        }));
        json!({
            "access_key": key.access_key, "name": key.name, "root": key.root, "create_buckets": key.create_buckets,
            "created_ms": key.created_ms, "last_used_ms": last_used_ms, "rights": rights, "may": short.join(" "),
            "role": roles.get(&key.access_key).map(|role| role.as_str()),
        })
    };
    let columns = &[
        "access_key",
        "name",
        "root",
        "create_buckets",
        "role",
        "last_used_ms",
        "may",
    ];
    let rows = keys.into_iter().zip(last_uses).map(row);
    Ok(Report::Table(columns, rows.collect()))
}
