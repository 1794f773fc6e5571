//! `function allow` and `function deny`: the operator's grant for the functions of a bucket. Both
//! are harmless to repeat after an interruption.

use super::{check_name, create, find, set_quota, settings};
use crate::access_keys;
use console::Console;
use console::report::{Answer, CommandError, Report};
use protocol::metadata::{AccessKey, Bucket, Change, Rights};
use protocol::settings::{SettingKind, SettingKinds};
use s3_wire::xml::Tagging;
use serde_json::json;
use stored_functions::{Grant, Limits, bucket_for};

/// The default quota of the bucket that holds programs, logs and events.
const QUOTA: [&str; 4] = ["--max-size", "1GiB", "--max-objects", "100000"];
const READ_WRITE: Rights = Rights {
    read: true,
    write: true,
    owner: false,
};

/// `function allow BUCKET [--memory MIB] [--seconds N]`.
pub(crate) async fn allow(console: &Console, name: &str, options: &[&str]) -> Answer {
    let (bucket, kinds) = find(console, name).await?;
    let former = grant_of(console, &bucket, kinds).await?;
    let mut limits = former
        .as_ref()
        .map_or(Limits::DEFAULT, |former| former.limits);
    for pair in options.chunks(2) {
        let set = match pair {
            [option, value] => limits.set(
                option.strip_prefix("--").unwrap_or_default(),
                value,
                Limits::MAX,
            ),
            _ => Err("a value is missing".into()),
        };
        set.map_err(|why| CommandError::Usage(format!("{}: {why}", pair.join(" "))))?;
    }
    let second = second_bucket(console, &bucket, kinds).await?;
    let keys = access_keys::all_keys(console).await?;
    let grant = match former.filter(|former| {
        keys.iter()
            .any(|(key, _)| key.access_key == former.access_key)
    }) {
        Some(former) => Grant { limits, ..former },
        None => new_grant(console, &bucket, limits).await?,
    };
    let owners = keys.iter().filter(|(_, all)| {
        all.iter()
            .any(|(name, rights)| *name == bucket.name && rights.owner)
    });
    let owners: Vec<&AccessKey> = owners.map(|(key, _)| key).collect();
    let rights = owners.iter().map(|key| (&key.access_key, &second));
    for (key, bucket) in rights.chain([(&grant.access_key, &second), (&grant.access_key, &bucket)])
    {
        console
            .change(Change::SetRights {
                access_key: key.clone(),
                bucket: bucket.name.clone(),
                rights: READ_WRITE,
            })
            .await?;
    }
    // These tags are for `function deploy`, which may have only S3 access.
    let Limits { memory_mb, seconds } = limits;
    let url = crate::publish::site_url(&bucket.name);
    let tags = [
        ("memory", memory_mb.to_string()),
        ("seconds", seconds.to_string()),
        ("site", url.clone().unwrap_or_default()),
    ];
    let tags = Tagging {
        tags: tags.map(|(name, value)| (name.to_owned(), value)).into(),
    };
    settings::set(
        console,
        &bucket,
        SettingKind::Functions,
        Some(json!(grant).to_string()),
    )
    .await?;
    settings::set(console, &second, SettingKind::Tagging, Some(tags.to_xml())).await?;
    let (name, second) = (bucket.name, second.name);
    Ok(Report::Done(
        format!(
            "bucket {name} may have functions with {memory_mb} MiB, and {seconds} s for a request. Every key that writes {second} can deploy: see `trousseau bucket key list {second}`"
        ),
        json!({"bucket": name, "programs": second, "memory_mb": memory_mb, "seconds": seconds, "site_url": url}),
    ))
}

/// `function deny BUCKET`.
pub(crate) async fn deny(console: &Console, name: &str) -> Answer {
    let (bucket, kinds) = find(console, name).await?;
    if let Some(Grant { access_key, .. }) = grant_of(console, &bucket, kinds).await? {
        if let Ok((second, _)) = find(console, &bucket_for(&bucket.name)).await {
            settings::set(console, &second, SettingKind::Tagging, None).await?;
        }
        settings::set(console, &bucket, SettingKind::Functions, None).await?;
        if access_keys::find(console, &access_key).await.is_ok() {
            console.change(Change::DeleteKey { access_key }).await?;
        }
    }
    Ok(Report::Done(
        format!("no function of bucket {name} starts any more"),
        json!({"denied": name}),
    ))
}

async fn grant_of(
    console: &Console,
    bucket: &Bucket,
    kinds: SettingKinds,
) -> Result<Option<Grant>, CommandError> {
    let document = settings::get(console, bucket, kinds, SettingKind::Functions).await?;
    let grant = document.and_then(|document| serde_json::from_slice::<Grant>(&document).ok());
    Ok(grant.filter(|grant| grant.bucket == bucket.name))
}

async fn new_grant(
    console: &Console,
    bucket: &Bucket,
    limits: Limits,
) -> Result<Grant, CommandError> {
    // Fails while a node of the first release is a member, and then leaves no key behind.
    settings::set(console, bucket, SettingKind::Functions, None).await?;
    let key = access_keys::new_key(
        &format!("{}-{}", bucket_for(&bucket.name), runtime::unix_ms()),
        false,
        false,
    )?;
    access_keys::create_key(console, key.clone()).await?;
    Ok(Grant {
        bucket: bucket.name.clone(),
        limits,
        access_key: key.access_key,
        secret_key: key.secret_key,
    })
}

/// Finds or creates the bucket for the programs. Reusing one that a user created, or that belonged
/// to an earlier bucket of this name, would let unauthorized users run programs.
async fn second_bucket(
    console: &Console,
    first: &Bucket,
    of_first: SettingKinds,
) -> Result<Bucket, CommandError> {
    let name = bucket_for(&first.name);
    check_name(&name)?;
    if find(console, &name).await.is_err() {
        create(console, &name).await?;
        set_quota(console, &name, &QUOTA).await?;
    }
    let (second, kinds) = find(console, &name).await?;
    let is_granted = of_first.has(SettingKind::Functions) && kinds.has(SettingKind::Tagging);
    match second.owner.is_empty()
        && second.name == name
        && (is_granted || second.created_ms >= first.created_ms)
    {
        true => Ok(second),
        false => Err(CommandError::Failed(format!(
            "the functions of {} need the bucket {name}, which was made for something else: delete it first",
            first.name
        ))),
    }
}
