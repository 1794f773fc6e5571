//! `declarations`: the operator's buckets, keys and groups for `export` and `plan`, in few calls.
//! Each `declared` has the fields of its table in cluster.toml.

use crate::access_keys::{all_keys, right_names};
use crate::buckets::{functions, listing, protection, website};
use crate::servers::Servers;
use crate::status::Freshness;
use crate::{domains, lookups, roles, users};
use command_syntax::{admin, admin_unaudited};
use console::Console;
use console::report::{Answer, CommandError, Report};
use protocol::bucket_settings::SettingKind;
use protocol::functions::{BUCKET_PREFIX, bucket_for};
use protocol::metadata::{AccessKey, Bucket, Grantee, PAGE_MAX, Rights, StateDetail, request};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// One page of buckets.
    #[command(add = admin_unaudited(""))]
    Buckets {
        /// The last bucket of the previous page.
        after: Option<String>,
        /// Also list the groups with which users have shared these buckets or their sites.
        #[arg(long)]
        shares: bool,
    },
    /// The keys, the groups, and the names of what others own.
    #[command(add = admin_unaudited(""))]
    Accounts,
    /// The secrets of the keys.
    #[command(add = admin(""))]
    Secrets,
    /// The hashes of the passwords of these sites.
    #[command(add = admin(""))]
    Passwords { buckets: Vec<String> },
}

impl Command {
    pub(crate) async fn run(self, console: &Console) -> Answer {
        Ok(Report::Facts(match self {
            Self::Buckets { after, shares } => buckets(console, after, shares).await?,
            Self::Accounts => accounts(console).await?,
            Self::Secrets => keys(console, true).await?,
            Self::Passwords { buckets } => {
                json!(protection::password_hashes(console, buckets).await?)
            }
        }))
    }
}

async fn buckets(
    console: &Console,
    after: Option<String>,
    with_shares: bool,
) -> Result<Value, CommandError> {
    let (page, next) = listing::page(console, None, after, PAGE_MAX).await?;
    let (mut others, rest): (Vec<_>, Vec<_>) = page
        .into_iter()
        .partition(|one| one.owning_user().is_some());
    let groups = match with_shares {
        true => groups_in_use(console, &others).await?,
        false => BTreeSet::new(),
    };
    let sources = rest
        .iter()
        .filter_map(|one| one.name.strip_prefix(BUCKET_PREFIX));
    let sources = existing(console, sources.map(String::from).collect()).await?;
    let (system, own): (Vec<_>, Vec<_>) = rest
        .into_iter()
        .partition(|one| is_system_bucket(&one.name, &sources));
    others.extend(system);
    let names = |one: Bucket| one.aliases.into_iter().chain([one.name]);
    let others = Vec::from_iter(others.into_iter().flat_map(names));
    let rows = rows(console, own).await?;
    Ok(json!({"buckets": rows, "others": others, "groups": groups, "next": next}))
}

/// The groups that have a share of one of these buckets, or may visit its site.
async fn groups_in_use(
    console: &Console,
    buckets: &[Bucket],
) -> Result<BTreeSet<String>, CommandError> {
    let names = buckets.iter().map(|one| &one.name);
    let (kinds, shared) = tokio::try_join!(
        lookups::buckets(console, names, |found| found.documents.kinds),
        shares(console, buckets, |all| Vec::from_iter(
            split_shares(all).1.into_keys()
        )),
    )?;
    let logins = protection::logins(console, buckets.iter().map(|one| one.id).zip(kinds)).await?;
    let admitted = logins.into_values().map(|login| login.groups);
    Ok(admitted.chain(shared).flatten().collect())
}

async fn shares<T: Default>(
    console: &Console,
    buckets: &[Bucket],
    convert: impl Fn(Vec<(Grantee, Rights)>) -> T,
) -> Result<Vec<T>, CommandError> {
    let names = buckets.iter().map(|one| one.name.clone());
    let requests = names.map(|bucket| request::ListShares { bucket });
    lookups::read(console, requests, convert).await
}

/// The rights of users, and those of groups.
fn split_shares(
    shares: Vec<(Grantee, Rights)>,
) -> (BTreeMap<String, Value>, BTreeMap<String, Value>) {
    let (mut users, mut groups) = (BTreeMap::new(), BTreeMap::new());
    for (grantee, rights) in shares {
        let rights = json!(right_names(rights));
        match grantee {
            Grantee::User(name) => users.insert(name, rights),
            Grantee::Group(name) => groups.insert(name, rights),
        };
    }
    (users, groups)
}

/// Those of `names` that refer to a bucket.
async fn existing(console: &Console, names: Vec<String>) -> Result<BTreeSet<String>, CommandError> {
    let found = lookups::buckets(console, names.iter(), |found| found.bucket.is_some()).await?;
    let names = names.into_iter().zip(found);
    Ok(names
        .filter_map(|(name, exists)| exists.then_some(name))
        .collect())
}

/// A bucket for functions belongs to the system if its source is among `sources`.
fn is_system_bucket(name: &str, sources: &BTreeSet<String>) -> bool {
    if let Some(source) = name.strip_prefix(BUCKET_PREFIX) {
        return sources.contains(source);
    }
    protocol::volumes::application_of(name).is_some()
        || ["trousseau-images", protocol::volumes::SERVERS_BUCKET].contains(&name)
}

/// By name: the declaration of each bucket, and whether it has data.
async fn rows(console: &Console, buckets: Vec<Bucket>) -> Result<Value, CommandError> {
    let names = || buckets.iter().map(|one| one.name.as_str());
    let (states, documents, shares, programs) = tokio::try_join!(
        listing::with_states(console, buckets.clone(), StateDetail::None),
        lookups::buckets(console, names(), |found| found.documents),
        shares(console, &buckets, split_shares),
        existing(console, names().map(bucket_for).collect()),
    )?;
    let ids = buckets.iter().map(|one| one.id);
    let kinds = ids.zip(documents.iter().map(|one| one.kinds));
    let (mut sites, mut logins) = tokio::try_join!(
        lookups::settings(console, kinds.clone(), SettingKind::Website, declared_site),
        protection::logins(console, kinds),
    )?;
    let (mut rows, details) = (serde_json::Map::new(), documents.into_iter().zip(shares));
    for ((bucket, state), (documents, (users, groups))) in states.into_iter().zip(details) {
        let Some(state) = state else { continue };
        let (site, login) = (sites.remove(&bucket.id), logins.remove(&bucket.id));
        let is_protected = documents.kinds.has(SettingKind::SitePassword);
        // A damaged setting counts as a password, as it does for visitors.
        let password = (is_protected && login.is_none()).then(|| json!({"secret": ""}));
        let (login, exempt) = login.map(|one| (one.groups, one.exempt)).unzip();
        let declared = json!({
            "login": login, "login_exempt": exempt.unwrap_or_default(), "password": password,
            "max_size": state.usage.quota.bytes_max, "max_objects": state.usage.quota.objects_max,
            "policy": documents.bucket_policy, "website": site, "domains": bucket.aliases,
            "users": users, "groups": groups,
        });
        let has_data = state.usage.objects > 0
            || bucket.versioned
            || documents.kinds.has(SettingKind::Functions)
            || programs.contains(&bucket_for(&bucket.name))
                && functions::programs_of(console, &bucket.name)
                    .await?
                    .is_some();
        rows.insert(
            bucket.name,
            json!({"declared": declared, "has_data": has_data}),
        );
    }
    Ok(rows.into())
}

/// `None` for a site with redirects, which only S3 can set.
fn declared_site(document: &[u8]) -> Option<Value> {
    let site = website::document_to_json(document);
    (site.get("routing_rules") == Some(&json!(0)))
        .then(|| json!({"index": site.get("index"), "error": site.get("error")}))
}

async fn accounts(console: &Console) -> Result<Value, CommandError> {
    let (mut names, mut members) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
    let (mut by_id, mut profiles) = (users::profile::all(console).await?, BTreeMap::new());
    by_id.retain(|_, profile| *profile != members::Profile::default());
    users::listing::each(console, |user| {
        profiles.extend(by_id.remove(&user.id()).map(|one| {
            let declared = json!({"display_name": one.display_name, "email": one.email});
            (user.name.clone(), declared)
        }));
        names.push(user.name.clone());
        for group in &user.groups {
            members
                .entry(group.clone())
                .or_default()
                .push(user.name.clone());
        }
    })
    .await?;
    let mut groups = BTreeMap::new();
    for group in console.read(request::ListGroups).await? {
        groups.insert(
            group.name.clone(),
            json!({"members": members.remove(&group.name).unwrap_or_default()}),
        );
    }
    let servers = Servers::read(console, Freshness::Current).await;
    Ok(json!({
        "users": names, "groups": groups, "keys": keys(console, false).await?,
        "profiles": profiles, "user_domains": domains::claimed_by_users(console).await?,
        "local_applications": BTreeMap::from_iter(servers.places().map(|(name, node, _)| (name, node))),
    }))
}

/// By name: the declaration of each key, or its secret.
async fn keys(console: &Console, as_secrets: bool) -> Result<Value, CommandError> {
    let (roles, mut all) = (roles::all(console).await?, serde_json::Map::new());
    let mut keys = all_keys(console).await?;
    keys.retain(|(key, _)| !is_system_key(key));
    let reads = keys.iter().map(|(key, _)| request::Authorize {
        access_key: Some(key.access_key.clone()),
        bucket: None,
    });
    let details = lookups::read(console, reads, |found| {
        (
            found.key.map(|key| key.secret_key),
            found.documents.key_policy,
        )
    })
    .await?;
    for ((key, rights), (secret, policy)) in keys.into_iter().zip(details) {
        let rights = rights
            .into_iter()
            .map(|(bucket, rights)| (bucket, right_names(rights)));
        let value = match as_secrets {
            true => json!(secret),
            false => json!({
                "access_key": key.access_key, "root": key.root, "create_buckets": key.create_buckets && !key.root,
                "role": roles.get(&key.access_key).map(|role| role.as_str()),
                "policy": policy,
                "buckets": BTreeMap::from_iter(rights.filter(|(_, words)| !words.is_empty())),
            }),
        };
        all.insert(key.name, value);
    }
    Ok(all.into())
}

/// Whether a node has created the key: at its first start, or for an application or for functions.
fn is_system_key(key: &AccessKey) -> bool {
    !is_declarable_key(&key.name) || key.root && key.name == key.access_key
}

/// Whether this is a valid name that no node gives to its own keys.
pub fn is_declarable_key(name: &str) -> bool {
    let original = name.trim_end_matches("-restored");
    let has_time = original
        .rsplit_once('-')
        .is_some_and(|(_, ms)| ms.len() == 13 && ms.parse::<u64>().is_ok());
    let is_generated = has_time && (name.starts_with("server-") || name.starts_with(BUCKET_PREFIX));
    crate::access_keys::check_name(name).is_ok() && original != "root" && !is_generated
}
