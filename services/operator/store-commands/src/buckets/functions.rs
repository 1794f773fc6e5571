//! `function allow` and `function deny`: the operator grants or revokes a bucket's permission to
//! run functions. Both commands are safe to repeat after an interruption.

use super::{QuotaOptions, check_name, create, find, set_quota, settings, sharing, usage};
use crate::access_keys;
use command_syntax::{admin, mebibytes, number};
use console::Console;
use console::report::{Answer, CommandError, done};
use protocol::bucket_settings::{SettingKind, SettingKinds};
use protocol::functions::{PROGRAMS_QUOTA, is_bucket_for};
use protocol::metadata::{Bucket, Rights, request};
use s3_wire::xml::Tagging;
use serde_json::json;
use stored_functions::{Grant, Limits, bucket_for};

/// The default quota of the bucket that holds programs, logs and events.
const QUOTA: QuotaOptions = QuotaOptions {
    bytes_max: PROGRAMS_QUOTA.bytes_max,
    objects_max: PROGRAMS_QUOTA.objects_max,
    none: false,
};
const READ_WRITE: Rights = Rights {
    read: true,
    write: true,
    owner: false,
};

/// The node's commands that begin with `function`.
#[derive(clap::Subcommand)]
pub enum FunctionCommand {
    /// Let the owners of a bucket deploy functions, within limits.
    ///
    /// See docs/operations/functions.md#for-the-owners-of-buckets.
    #[command(add = admin("function allow blog --memory 128"))]
    Allow {
        /// The bucket.
        bucket: String,
        /// The limits.
        #[command(flatten)]
        limits: LimitOptions,
    },
    /// Stop the functions of a bucket; their programs stay.
    #[command(add = admin("function deny blog"))]
    Deny {
        /// The bucket.
        bucket: String,
    },
}

/// The limits of a function. Unspecified limits keep the values from the last `function allow`.
#[derive(clap::Args)]
pub struct LimitOptions {
    /// The memory limit of a function: 8MiB to 512MiB. The default is the value from the last
    /// `function allow`, or 64MiB.
    #[arg(long, value_name = "SIZE", value_parser = mebibytes(Limits::MIN.memory_mb..=Limits::MAX.memory_mb))]
    pub memory: Option<u32>,
    /// The time limit of one request: 1 to 900. The default is the value from the last `function
    /// allow`, or 10.
    #[arg(long, value_name = "N", value_parser = number(Limits::MIN.seconds..=Limits::MAX.seconds))]
    pub seconds: Option<u32>,
}

impl LimitOptions {
    /// The specified limits, with `others` as the fallback for unspecified ones.
    pub fn or(&self, others: Limits) -> Limits {
        Limits {
            memory_mb: self.memory.unwrap_or(others.memory_mb),
            seconds: self.seconds.unwrap_or(others.seconds),
        }
    }
}

impl FunctionCommand {
    pub(crate) async fn run(self, console: &Console) -> Answer {
        match self {
            Self::Allow { bucket, limits } => allow(console, &bucket, &limits).await,
            Self::Deny { bucket } => deny(console, &bucket).await,
        }
    }
}

async fn allow(console: &Console, name: &str, limits: &LimitOptions) -> Answer {
    let (bucket, kinds) = find(console, name).await?;
    crate::reserved_names::check_no_application(console, &bucket.name).await?;
    let previous = read_grant(console, &bucket, kinds).await?;
    let limits = limits.or(previous.as_ref().map_or(Limits::DEFAULT, |one| one.limits));
    let programs = program_bucket(console, &bucket, kinds).await?;
    let keys = access_keys::all_keys(console).await?;
    let has_key = |grant: &Grant| {
        keys.iter()
            .any(|(key, _)| key.access_key == grant.access_key)
    };
    let grant = match previous.filter(has_key) {
        Some(previous) => Grant { limits, ..previous },
        None => new_grant(console, &bucket, limits).await?,
    };
    for (key, all) in &keys {
        if all
            .iter()
            .any(|(name, one)| *name == bucket.name && one.owner)
        {
            access_keys::grant(console, &key.access_key, &programs.name, READ_WRITE).await?;
        }
    }
    share_programs(console, &bucket.name, &programs.name).await?;
    for name in [&programs.name, &bucket.name] {
        access_keys::grant(console, &grant.access_key, name, READ_WRITE).await?;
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
    let document = json!(grant).to_string();
    settings::set(console, &bucket, SettingKind::Functions, Some(document)).await?;
    settings::set(
        console,
        &programs,
        SettingKind::Tagging,
        Some(tags.to_xml()),
    )
    .await?;
    let (name, programs) = (bucket.name, programs.name);
    let memory = protocol::units::format_mebibytes(memory_mb);
    done(
        format!(
            "Allowed functions for bucket {name}, with {memory} and {seconds} s per request. Any key with write access to {programs} can deploy; see `trousseau bucket key list {programs}`"
        ),
        json!({"bucket": name, "programs": programs, "memory_mb": memory_mb, "seconds": seconds, "site_url": url}),
    )
}

/// Lets exactly the users and groups with the right `owner` on a bucket deploy its functions.
async fn share_programs(
    console: &Console,
    bucket: &str,
    programs: &str,
) -> Result<(), CommandError> {
    let mut owners = sharing::shares(console, bucket).await?;
    owners.retain(|(_, rights)| rights.owner);
    let mut changes = Vec::new();
    for (grantee, rights) in sharing::shares(console, programs).await? {
        match owners.iter().position(|(owner, _)| *owner == grantee) {
            None => changes.push((grantee, Rights::default())),
            Some(at) if rights == READ_WRITE => drop(owners.swap_remove(at)),
            Some(_) => {}
        }
    }
    changes.extend(owners.into_iter().map(|(owner, _)| (owner, READ_WRITE)));
    for (grantee, rights) in changes {
        let change = request::ShareBucket {
            bucket: programs.into(),
            grantee,
            rights,
        };
        console.change(change).await?;
    }
    Ok(())
}

/// The bucket with the programs of the bucket `name`, even if its functions are denied.
pub(crate) async fn programs_of(
    console: &Console,
    name: &str,
) -> Result<Option<Bucket>, CommandError> {
    let found = access_keys::authorize(console, None, Some(name)).await?;
    let (Some(source), kinds) = (found.bucket, found.documents.kinds) else {
        return Ok(None);
    };
    let found = access_keys::authorize(console, None, Some(&bucket_for(&source.name))).await?;
    let found = found.bucket.map(|bucket| (bucket, found.documents.kinds));
    let Some((programs, _)) = found.filter(|found| is_bucket_for(found, (&source, kinds))) else {
        return Ok(None);
    };
    let was_allowed = kinds.has(SettingKind::Functions)
        || usage(console, &programs).await?.quota == PROGRAMS_QUOTA;
    Ok(was_allowed.then_some(programs))
}

/// Updates who may deploy, after the owner or the shares of a bucket have changed.
pub(super) async fn update_deployers(console: &Console, bucket: &str) -> Result<(), CommandError> {
    match programs_of(console, bucket).await? {
        Some(programs) => share_programs(console, bucket, &programs.name).await,
        None => Ok(()),
    }
}

/// Stops a key from deploying, before it loses the right `owner` on a bucket.
pub(crate) async fn remove_deployer(
    console: &Console,
    access_key: &str,
    bucket: &str,
) -> Result<(), CommandError> {
    match programs_of(console, bucket).await? {
        Some(programs) => {
            access_keys::grant(console, access_key, &programs.name, Rights::default()).await
        }
        None => Ok(()),
    }
}

async fn deny(console: &Console, name: &str) -> Answer {
    let (bucket, kinds) = find(console, name).await?;
    if let Some(Grant { access_key, .. }) = read_grant(console, &bucket, kinds).await? {
        if let Ok((programs, _)) = find(console, &bucket_for(&bucket.name)).await {
            settings::set(console, &programs, SettingKind::Tagging, None).await?;
        }
        settings::set(console, &bucket, SettingKind::Functions, None).await?;
        if access_keys::find(console, &access_key).await.is_ok() {
            console.change(request::DeleteKey { access_key }).await?;
        }
    }
    done(
        format!("Disabled the functions of bucket {name}."),
        json!({"denied": name}),
    )
}

async fn read_grant(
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
    // This fails if a member still runs the first release, so do it before creating the key.
    settings::set(console, bucket, SettingKind::Functions, None).await?;
    let name = format!("{}-{}", bucket_for(&bucket.name), runtime::unix_ms());
    let key = access_keys::new_key(&name, false, false)?;
    access_keys::create_key(console, key.clone()).await?;
    Ok(Grant {
        bucket: bucket.name.clone(),
        limits,
        access_key: key.access_key,
        secret_key: key.secret_key,
    })
}

/// Finds or creates the bucket for the programs.
async fn program_bucket(
    console: &Console,
    source: &Bucket,
    source_kinds: SettingKinds,
) -> Result<Bucket, CommandError> {
    let name = bucket_for(&source.name);
    check_name(&name)?;
    if find(console, &name).await.is_err() {
        create(console, &name).await?;
        set_quota(console, &name, QUOTA).await?;
    }
    let programs = find(console, &name).await?;
    match is_bucket_for(&programs, (source, source_kinds)) {
        true => Ok(programs.0),
        false => Err(CommandError::Failed(format!(
            "the functions of {} need the bucket {name}, which is in use for something else; delete it first",
            source.name
        ))),
    }
}
