//! `declarations`: the operator's buckets, keys and groups for `export` and `plan`, in few calls.
//! Each `declared` has the fields of its table in cluster.toml.

use crate::access_keys::{all_keys, authorize, right_names};
use crate::buckets::{listing, protection, sharing, website};
use crate::servers::Servers;
use crate::status::Freshness;
use crate::{domains, roles, users};
use command_syntax::{admin, admin_unaudited};
use console::Console;
use console::report::{Answer, CommandError, Report};
use futures_util::{StreamExt, TryStreamExt, stream};
use protocol::bucket_settings::SettingKind;
use protocol::functions::BUCKET_PREFIX;
use protocol::metadata::{AccessKey, Bucket, BucketUsage, Grantee, PAGE_MAX, StateDetail, request};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// The number of buckets or keys whose settings are read at a time.
const CONCURRENT_MAX: usize = 32;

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
                let mut hashes = serde_json::Map::new();
                for name in buckets {
                    let hash = protection::password_hash(console, &name).await?;
                    hashes.extend(hash.map(|hash| (name, hash.into())));
                }
                hashes.into()
            }
        }))
    }
}

async fn buckets(
    console: &Console,
    after: Option<String>,
    with_shares: bool,
) -> Result<Value, CommandError> {
    let (page, next) = listing::page(console, None, after.clone(), PAGE_MAX).await?;
    let of_users = page
        .iter()
        .filter(|one| with_shares && one.owning_user().is_some());
    let of_users = BTreeSet::from_iter(of_users.map(|one| &one.name));
    let mut groups = protection::admitted_groups(console, after, &of_users).await?;
    let shared = stream::iter(of_users).map(|name| groups_with_share(console, name));
    groups.extend(shared.buffered(CONCURRENT_MAX).try_concat().await?);
    let (mut own, mut others) = (Vec::new(), Vec::new());
    for bucket in page {
        match bucket.owning_user().is_some() || is_system_bucket(console, &bucket.name).await? {
            true => others.extend(bucket.aliases.into_iter().chain([bucket.name])),
            false => own.push(bucket),
        }
    }
    let own = listing::with_states(console, own, StateDetail::None).await?;
    let rows = own
        .iter()
        .filter_map(|(one, state)| Some(bucket(console, one, state.as_ref()?.usage)));
    let rows: BTreeMap<_, _> = stream::iter(rows)
        .buffered(CONCURRENT_MAX)
        .try_collect()
        .await?;
    Ok(json!({"buckets": rows, "others": others, "groups": groups, "next": next}))
}

async fn groups_with_share(console: &Console, bucket: &str) -> Result<Vec<String>, CommandError> {
    let mut groups = Vec::new();
    for (grantee, _) in sharing::shares(console, bucket).await? {
        if let Grantee::Group(name) = grantee {
            groups.push(name);
        }
    }
    Ok(groups)
}

async fn is_system_bucket(console: &Console, name: &str) -> Result<bool, CommandError> {
    if let Some(source) = name.strip_prefix(BUCKET_PREFIX) {
        return Ok(authorize(console, None, Some(source))
            .await?
            .bucket
            .is_some());
    }
    Ok(protocol::volumes::application_of(name).is_some()
        || ["trousseau-images", protocol::volumes::SERVERS_BUCKET].contains(&name))
}

async fn bucket(
    console: &Console,
    bucket: &Bucket,
    usage: BucketUsage,
) -> Result<(String, Value), CommandError> {
    let documents = authorize(console, None, Some(&bucket.name))
        .await?
        .documents;
    let site = website::to_json(console, bucket, documents.kinds).await?;
    // Only S3 can set redirects.
    let site = (site.get("routing_rules") == Some(&json!(0)))
        .then(|| json!({"index": site.get("index"), "error": site.get("error")}));
    let (mut users, mut groups) = (BTreeMap::new(), BTreeMap::new());
    for (grantee, rights) in sharing::shares(console, &bucket.name).await? {
        match grantee {
            Grantee::User(name) => users.insert(name, right_names(rights)),
            Grantee::Group(name) => groups.insert(name, right_names(rights)),
        };
    }
    let is_protected = documents.kinds.has(SettingKind::SitePassword);
    let login = match is_protected {
        true => protection::login(console, bucket).await?,
        false => None,
    };
    // A damaged setting counts as a password, as it does for visitors.
    let password = (is_protected && login.is_none()).then(|| json!({"secret": ""}));
    let (login, exempt) = login.map(|one| (one.groups, one.exempt)).unzip();
    let declared = json!({
        "login": login, "login_exempt": exempt.unwrap_or_default(), "password": password,
        "max_size": usage.quota.bytes_max, "max_objects": usage.quota.objects_max,
        "policy": documents.bucket_policy, "website": site, "domains": bucket.aliases,
        "users": users, "groups": groups,
    });
    let has_data = usage.objects > 0
        || bucket.versioned
        || documents.kinds.has(SettingKind::Functions)
        || crate::buckets::functions::programs_of(console, &bucket.name)
            .await?
            .is_some();
    Ok((
        bucket.name.clone(),
        json!({"declared": declared, "has_data": has_data}),
    ))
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
    let reads = stream::iter(&keys).map(|(key, _)| authorize(console, Some(&key.access_key), None));
    let details: Vec<_> = reads.buffered(CONCURRENT_MAX).try_collect().await?;
    for ((key, rights), found) in keys.into_iter().zip(details) {
        let rights = rights
            .into_iter()
            .map(|(bucket, rights)| (bucket, right_names(rights)));
        let value = match as_secrets {
            true => json!(found.key.map(|key| key.secret_key)),
            false => json!({
                "access_key": key.access_key, "root": key.root, "create_buckets": key.create_buckets && !key.root,
                "role": roles.get(&key.access_key).map(|role| role.as_str()),
                "policy": found.documents.key_policy,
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
