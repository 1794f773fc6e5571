//! `bucket`: creates, lists and deletes buckets, and sets their aliases, quotas and web sites.

pub(crate) mod functions;
mod keys;
mod public;
mod settings;
mod website;

use crate::random;
use console::report::{Answer, CommandError, Report};
use console::{Console, unexpected_answer};
use protocol::block::HashKey;
use protocol::metadata::{Bucket, BucketUsage, Change, Operation, PAGE_MAX, Quota, Reply};
use protocol::settings::{SettingKind, SettingKinds};
use serde_json::{Value, json};

/// All forms of the command.
const USAGE: &str = "usage: bucket create NAME | bucket list | bucket info NAME | bucket delete NAME | bucket alias add|remove NAME ALIAS | \
                     bucket quota NAME [--max-size SIZE] [--max-objects N] [--none] | \
                     bucket website NAME [--index KEY] [--error KEY] [--public] | bucket website NAME --none | \
                     bucket public|log NAME on|off | bucket key list BUCKET | bucket key add BUCKET NAME [--write] | bucket key remove BUCKET NAME";

/// All commands that begin with `bucket`.
pub(crate) async fn bucket(console: &Console, words: &[&str]) -> Answer {
    match words {
        ["create", name] => create(console, name).await,
        ["list"] => list(console).await,
        ["info", name] => info(console, name).await,
        ["delete", name] => delete(console, name).await,
        ["alias", "add", name, alias] => add_alias(console, name, alias).await,
        ["alias", "remove", name, alias] => remove_alias(console, name, alias).await,
        ["quota", name, options @ ..] => set_quota(console, name, options).await,
        ["website", name, options @ ..] => website::website(console, name, options).await,
        ["public", name, state @ ("on" | "off")] => {
            public::switch(console, name, *state == "on").await
        }
        ["log", name, state @ ("on" | "off")] => switch_log(console, name, *state == "on").await,
        ["key", "list", name] => keys::list(console, name).await,
        ["key", "add", name, key] => keys::add(console, name, key, false).await,
        ["key", "add", name, key, "--write"] => keys::add(console, name, key, true).await,
        ["key", "remove", name, key] => keys::remove(console, name, key).await,
        _ => Err(CommandError::Usage(USAGE.into())),
    }
}

fn check_name(name: &str) -> Result<(), CommandError> {
    s3_wire::names::check_bucket_name(name)
        .map_err(|error| CommandError::Failed(format!("{name:?}: {}", error.message)))
}

async fn create(console: &Console, name: &str) -> Answer {
    check_name(name)?;
    let mut hash_key = [0; 32];
    random::fill(&mut hash_key)?;
    let operation = Operation::CreateBucket {
        name: name.into(),
        owner: String::new(),
        hash_key: HashKey(hash_key),
        locked: false,
    };
    console.change(operation).await?;
    Ok(Report::Done(
        format!(
            "bucket {name} is created. To let a key use it: `trousseau key allow KEY --bucket {name} --read --write`"
        ),
        json!({"created": name}),
    ))
}

/// Makes a bucket a public web site. Creates it if it does not exist.
pub(crate) async fn publish(console: &Console, name: &str) -> Result<(), CommandError> {
    if find(console, name).await.is_err() {
        create(console, name).await?;
    }
    website::website(console, name, &["--public"])
        .await
        .map(drop)
}

async fn delete(console: &Console, name: &str) -> Answer {
    let operation = Operation::DeleteBucket { name: name.into() };
    console.change(operation).await?;
    Ok(Report::Done(
        format!("bucket {name} is deleted"),
        json!({"deleted": name}),
    ))
}

async fn add_alias(console: &Console, name: &str, alias: &str) -> Answer {
    check_name(alias)?;
    let change = Change::AddAlias {
        name: name.into(),
        alias: alias.into(),
    };
    console.change(change).await?;
    Ok(Report::Done(
        format!("{alias} is now an alias of bucket {name}"),
        json!({"bucket": name, "alias": alias}),
    ))
}

async fn remove_alias(console: &Console, name: &str, alias: &str) -> Answer {
    let change = Change::RemoveAlias {
        name: name.into(),
        alias: alias.into(),
    };
    console.change(change).await?;
    Ok(Report::Done(
        format!("{alias} is not an alias of bucket {name} any more"),
        json!({"bucket": name, "removed": alias}),
    ))
}

async fn switch_log(console: &Console, name: &str, on: bool) -> Answer {
    let (bucket, _) = find(console, name).await?;
    let document = (!on).then(|| "yes".into());
    settings::set(console, &bucket, SettingKind::Unlogged, document).await?;
    let state = if on { "logged" } else { "not logged" };
    Ok(Report::Done(
        format!("requests to bucket {name} are {state} from now on"),
        json!({"bucket": bucket.name, "logged": on}),
    ))
}

/// The options of `bucket quota`. Limits that are not specified are unchanged.
#[derive(Default)]
struct QuotaOptions {
    none: bool,
    bytes_max: Option<u64>,
    objects_max: Option<u64>,
}

impl QuotaOptions {
    fn parse(options: &[&str]) -> Result<Self, CommandError> {
        let mut chosen = Self::default();
        let mut options = options.iter();
        while let Some(option) = options.next() {
            let mut value = || {
                let value = options.next().copied();
                value.ok_or_else(|| CommandError::Usage(format!("{option} needs a value")))
            };
            match *option {
                "--none" => chosen.none = true,
                "--max-size" => {
                    let size = protocol::verbs::size(value()?);
                    chosen.bytes_max =
                        Some(size.map_err(|why| CommandError::Usage(format!("{option} {why}")))?);
                }
                "--max-objects" => {
                    let text = value()?;
                    let wrong = |_| CommandError::Usage(format!("{option} {text:?}: not a number"));
                    chosen.objects_max = Some(text.parse().map_err(wrong)?);
                }
                other => {
                    return Err(CommandError::Usage(format!(
                        "unknown option {other}; there are --max-size SIZE, --max-objects N, --none"
                    )));
                }
            }
        }
        Ok(chosen)
    }

    fn is_empty(&self) -> bool {
        !self.none && self.bytes_max.is_none() && self.objects_max.is_none()
    }
}

/// Sets the quota of a bucket. Without options, shows it.
async fn set_quota(console: &Console, name: &str, options: &[&str]) -> Answer {
    let chosen = QuotaOptions::parse(options)?;
    let (bucket, _) = find(console, name).await?;
    let before = match chosen.none {
        true => Quota::default(),
        false => usage(console, &bucket).await?.quota,
    };
    let quota = Quota {
        objects_max: chosen.objects_max.or(before.objects_max),
        bytes_max: chosen.bytes_max.or(before.bytes_max),
    };
    if !chosen.is_empty() {
        let change = Change::SetQuota {
            bucket: bucket.id,
            quota,
        };
        console.change(change).await?;
    }
    let shown =
        |max: Option<u64>| max.map_or("any number of".into(), |max| format!("at most {max}"));
    Ok(Report::Done(
        format!(
            "bucket {} may hold {} objects and {} bytes",
            bucket.name,
            shown(quota.objects_max),
            shown(quota.bytes_max)
        ),
        json!({"bucket": bucket.name, "max_objects": quota.objects_max, "max_bytes": quota.bytes_max}),
    ))
}

/// The bucket with this name or alias, and the kinds of its settings.
pub(crate) async fn find(
    console: &Console,
    name: &str,
) -> Result<(Bucket, SettingKinds), CommandError> {
    let operation = Operation::Authorize {
        access_key: None,
        bucket: Some(name.into()),
    };
    match console.read(operation).await? {
        Reply::Authorized {
            bucket: Some(bucket),
            documents,
            ..
        } => Ok((bucket, documents.kinds)),
        Reply::Authorized { .. } => Err(CommandError::Failed(format!(
            "no bucket {name}; see `trousseau bucket list`"
        ))),
        _ => Err(unexpected_answer("metadata")),
    }
}

async fn usage(console: &Console, bucket: &Bucket) -> Result<BucketUsage, CommandError> {
    let operation = Operation::GetUsage { bucket: bucket.id };
    match console.read(operation).await? {
        Reply::Usage(usage) => Ok(usage),
        _ => Err(unexpected_answer("metadata")),
    }
}

fn facts(bucket: &Bucket, usage: &BucketUsage) -> Value {
    json!({
        "name": bucket.name, "aliases": bucket.aliases, "objects": usage.objects, "bytes": usage.bytes,
        "max_objects": usage.quota.objects_max, "max_bytes": usage.quota.bytes_max, "owner": bucket.owner,
        "created_ms": bucket.created_ms,
    })
}

async fn info(console: &Console, name: &str) -> Answer {
    let (bucket, kinds) = find(console, name).await?;
    let usage = usage(console, &bucket).await?;
    let mut facts = facts(&bucket, &usage);
    let website = website::shown(console, &bucket, kinds).await?;
    let is_public = public::is_public(console, &bucket, kinds).await?;
    // Unknown while nodes of an earlier release are members.
    let operation = Operation::GetUploadUsage { bucket: bucket.id };
    let (uploads, upload_bytes) = match console.read(operation).await {
        Ok(Reply::UploadUsage { uploads, bytes }) => (Some(uploads), Some(bytes)),
        _ => (None, None),
    };
    if let Some(facts) = facts.as_object_mut() {
        facts.insert("unfinished_uploads".into(), uploads.into());
        facts.insert("unfinished_upload_bytes".into(), upload_bytes.into());
        facts.insert("versioned".into(), bucket.versioned.into());
        facts.insert("website".into(), website);
        facts.insert(
            "site_url".into(),
            crate::publish::site_url(&bucket.name).into(),
        );
        facts.insert("functions".into(), kinds.has(SettingKind::Functions).into());
        facts.insert("public".into(), is_public.into());
        facts.insert("logged".into(), (!kinds.has(SettingKind::Unlogged)).into());
    }
    Ok(Report::Facts(facts))
}

async fn list(console: &Console) -> Answer {
    let mut rows: Vec<Value> = Vec::new();
    let mut after: Option<String> = None;
    loop {
        let operation = Operation::ListBuckets {
            access_key: None,
            after: after.take(),
            limit: PAGE_MAX,
        };
        let Reply::Buckets { buckets, more } = console.read(operation).await? else {
            return Err(unexpected_answer("metadata"));
        };
        after = buckets.last().map(|(bucket, _)| bucket.name.clone());
        rows.extend(buckets.iter().map(|(bucket, usage)| facts(bucket, usage)));
        if !more || after.is_none() {
            let columns = &[
                "name",
                "aliases",
                "objects",
                "bytes",
                "max_objects",
                "max_bytes",
                "owner",
            ];
            return Ok(Report::Table(columns, rows));
        }
    }
}
