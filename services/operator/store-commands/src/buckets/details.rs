//! `bucket list --details`: one page of buckets, with everything that the web console's list shows.

use super::public::is_public_policy;
use super::{listing, protection, to_json};
use crate::lookups;
use command_syntax::number;
use console::report::{Answer, CommandError, Report, insert};
use console::{Caller, Console};
use protocol::bucket_settings::{SettingKind, SettingKinds};
use protocol::metadata::{Bucket, BucketState, PAGE_MAX, StateDetail};
use protocol::reserved_names::ReservedNames;
use protocol::site_login::SiteLogin;
use s3_wire::hosts::is_public;
use serde_json::{Value, json};

const LIMIT_DEFAULT: u32 = 100;
const LIMIT_MAX: u32 = 500;
const COLUMNS: &[&str] = &[
    "name",
    "objects",
    "bytes",
    "max_bytes",
    "changed_ms",
    "public",
    "site_url",
];

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Also show public access, the web site and the last change, one page at a time.
    #[arg(long)]
    pub(crate) details: bool,
    /// List only the buckets with this text in their name or in an alias.
    #[arg(long, value_name = "TEXT", requires = "details")]
    search: Option<String>,
    /// Start after the bucket with this name.
    #[arg(long, value_name = "NAME", requires = "details")]
    after: Option<String>,
    /// The size of a page. The default is 100.
    #[arg(long, value_name = "N", requires = "details", value_parser = number(1..=LIMIT_MAX))]
    limit: Option<u32>,
}

pub(super) async fn list(console: &Console, caller: &Caller, options: Options) -> Answer {
    let (page, next) = page(console, caller, options).await?;
    let page = listing::with_states(console, page, StateDetail::LastChange).await?;
    let reserved = crate::reserved_names::read(console)
        .await
        .unwrap_or_default();
    let names = page.iter().map(|(bucket, _)| &bucket.name);
    let settings = lookups::buckets(console, names, |found| {
        let policy = found.bucket.zip(found.documents.bucket_policy);
        let has_public_policy =
            policy.is_some_and(|(bucket, text)| is_public_policy(&bucket.name, text.as_bytes()));
        (found.documents.kinds, has_public_policy)
    })
    .await?;
    let ids = page.iter().map(|(bucket, _)| bucket.id);
    let kinds = settings.iter().map(|(kinds, _)| *kinds);
    let mut logins = protection::logins(console, ids.zip(kinds)).await?;
    let mut rows = Vec::new();
    for ((bucket, state), settings) in page.iter().zip(settings) {
        let login = logins.remove(&bucket.id);
        rows.push(row(bucket, state.as_ref(), settings, login, &reserved));
    }
    let more = Vec::from_iter(next.iter().map(|name| format!("For more: --after {name}")));
    let fields = json!({"buckets": rows, "next": next});
    let parts = vec![Report::Table(COLUMNS, rows), Report::Lines(more)];
    Ok(Report::Page(parts, fields))
}

/// The matching buckets, and the position at which the next page starts.
async fn page(
    console: &Console,
    caller: &Caller,
    options: Options,
) -> Result<(Vec<Bucket>, Option<String>), CommandError> {
    let limit = options.limit.unwrap_or(LIMIT_DEFAULT);
    let search = crate::search::fold(&options.search.unwrap_or_default());
    let access_key = caller.confined_user()?.map(super::user_id);
    let (mut found, mut after) = (Vec::new(), options.after);
    loop {
        let size = if search.is_empty() {
            limit + 1
        } else {
            PAGE_MAX
        };
        let buckets;
        (buckets, after) = listing::page(console, access_key.as_deref(), after, size).await?;
        let is_match = |bucket: &Bucket| names(bucket).any(|name| name.contains(&search));
        found.extend(buckets.into_iter().filter(is_match));
        if found.len() > limit as usize {
            found.truncate(limit as usize);
            let next = found.last().map(|bucket| bucket.name.clone());
            return Ok((found, next));
        }
        if after.is_none() {
            return Ok((found, None));
        }
    }
}

fn names(bucket: &Bucket) -> impl Iterator<Item = &String> {
    std::iter::once(&bucket.name).chain(&bucket.aliases)
}

fn row(
    bucket: &Bucket,
    state: Option<&BucketState>,
    (kinds, has_public_policy): (SettingKinds, bool),
    login: Option<SiteLogin>,
    reserved: &ReservedNames,
) -> Value {
    let is_site = kinds.has(SettingKind::Website) || kinds.has(SettingKind::Site);
    let site_url = is_site.then(|| crate::web_console::site_url(&bucket.name));
    let domains = Vec::from_iter(
        names(bucket)
            .filter(|name| is_site && is_public(name))
            .cloned(),
    );
    let mut row = to_json(bucket, &state.map(|state| state.usage).unwrap_or_default());
    insert(
        &mut row,
        "changed_ms",
        state.and_then(|state| state.changed_ms),
    );
    insert(&mut row, "public", has_public_policy);
    insert(&mut row, "versioned", bucket.versioned);
    insert(&mut row, "site", is_site);
    insert(&mut row, "site_url", site_url.flatten());
    insert(&mut row, "domains", domains);
    insert(
        &mut row,
        "site_password",
        kinds.has(SettingKind::SitePassword),
    );
    insert(&mut row, "functions", kinds.has(SettingKind::Functions));
    crate::site_owners::describe_login(&mut row, login);
    crate::site_owners::describe(&mut row, reserved, bucket, kinds);
    row
}
