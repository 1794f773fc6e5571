//! `bucket`: creates, lists and deletes buckets, and sets their aliases, quotas and web sites.

pub(crate) mod details;
pub(crate) mod functions;
pub(crate) mod import;
pub(crate) mod keys;
pub(crate) mod listing;
pub(crate) mod protection;
pub(crate) mod public;
pub(crate) mod publication;
pub(crate) mod settings;
pub(crate) mod sharing;
pub(crate) mod website;

use crate::access_keys;
use clap::{Args, Subcommand, ValueEnum};
use command_syntax::{Audience, admin, admin_unaudited, inspect};
use console::report::{Answer, CommandError, LongTable, Report, done, format_limit, insert};
use console::{Caller, Console, ReadOnlyConsole};
use protocol::block::HashKey;
use protocol::bucket_settings::{SettingKind, SettingKinds};
use protocol::message;
use protocol::message::Message;
use protocol::metadata::{
    Bucket, BucketId, BucketUsage, MetadataError, Object, Quota, Request, Rights, request, user_id,
};
use protocol::text::count;
use serde_json::{Value, json};

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Create a bucket. If a user creates it, it belongs to them.
    #[command(add = admin("bucket create photos").or(Audience::Users))]
    Create {
        /// 3 to 63 lower-case letters, digits, dots and hyphens.
        name: String,
    },
    /// List the buckets with their usage. A user sees those on which they have a right.
    #[command(add = inspect("bucket list\nbucket list --details --search photo").or(Audience::Users))]
    List(details::Options),
    /// Validate a bucket policy without storing it.
    #[command(add = inspect("bucket check-policy photos --file policy.json").or(Audience::BucketOwners))]
    CheckPolicy {
        /// The bucket.
        bucket: String,
        /// The policy, in JSON.
        #[arg(id = "file", long = "file", value_name = "FILE")]
        _file: String,
    },
    /// For `apply`: replaces a bucket's policy with the input, or removes it.
    #[command(hide = true, add = admin(""))]
    SetPolicy { bucket: String },
    /// For `apply`: replaces the password or the login of a site with the input.
    #[command(hide = true, add = admin(""))]
    SetProtection {
        bucket: String,
        kind: protection::Kind,
    },
    /// Show a bucket's aliases, usage, unfinished uploads, quota and web site.
    #[command(add = inspect("bucket show photos").or(Audience::BucketKeys))]
    Info {
        /// The bucket.
        bucket: String,
    },
    /// Delete an empty bucket, and its functions.
    #[command(add = admin("bucket delete photos").or(Audience::BucketManagers))]
    Delete {
        /// The bucket.
        bucket: String,
    },
    /// Add or remove another name of a bucket, for S3 and web sites.
    #[command(add = admin("bucket alias add blog www.example.org"))]
    Alias {
        /// What to do.
        #[arg(value_name = "add|remove")]
        action: AliasAction,
        /// The bucket.
        bucket: String,
        /// The other name.
        alias: String,
    },
    /// Show, set or remove the quota of a bucket.
    #[command(add = admin("bucket quota photos --max-size 50GB"))]
    Quota {
        /// The bucket.
        bucket: String,
        #[command(flatten)]
        options: QuotaOptions,
    },
    /// Serve a bucket as a web site.
    #[command(add = admin("bucket website blog --error 404.html --public").or(Audience::BucketOwners))]
    Website {
        /// The bucket.
        bucket: String,
        #[command(flatten)]
        options: website::Options,
    },
    /// Add or remove the policy statement that lets everybody read a bucket's objects.
    #[command(add = admin("bucket public blog off").or(Audience::BucketOwners))]
    Public(Switch),
    /// Set whether the requests to a bucket appear in `logs --requests`.
    #[command(add = admin("bucket log photos off"))]
    Log(Switch),
    /// Manage the keys of one bucket.
    #[command(subcommand)]
    Key(keys::Command),
    /// Set the rights of a user or a group on a bucket.
    ///
    /// They replace the previous ones. See docs/operations/users.md#sharing.
    #[command(add = admin("bucket share photos --group board --read --write").or(Audience::BucketManagers))]
    Share {
        /// The bucket.
        bucket: String,
        #[command(flatten)]
        grantee: sharing::GranteeOptions,
        #[command(flatten)]
        rights: sharing::RightsOptions,
    },
    /// Remove the rights of a user or a group on a bucket.
    #[command(add = admin("bucket unshare photos --user ben").or(Audience::BucketManagers))]
    Unshare {
        /// The bucket.
        bucket: String,
        #[command(flatten)]
        grantee: sharing::GranteeOptions,
    },
    /// List the users and groups with rights on a bucket.
    #[command(add = admin_unaudited("bucket shares photos").or(Audience::BucketManagers))]
    Shares {
        /// The bucket.
        bucket: String,
    },
    /// Give a bucket to a user, whose quota it then counts against.
    #[command(add = admin("bucket owner photos ana"))]
    #[command(group = clap::ArgGroup::new("who").required(true))]
    Owner {
        /// The bucket.
        bucket: String,
        /// The new owner.
        #[arg(group = "who")]
        user: Option<String>,
        /// The bucket belongs to no user.
        #[arg(long, group = "who")]
        none: bool,
    },
}

#[derive(ValueEnum, Clone, Copy)]
pub(crate) enum AliasAction {
    Add,
    Remove,
}

#[derive(Args)]
pub(crate) struct Switch {
    /// The bucket.
    pub(crate) bucket: String,
    /// The new state.
    #[arg(value_name = "on|off", value_parser = ["on", "off"])]
    state: String,
}

impl Command {
    pub(crate) async fn run(
        self,
        console: &Console,
        caller: &Caller,
        input: Option<&str>,
    ) -> Answer {
        match self {
            Self::Create { name } => match caller.user() {
                Some(user) => create_for_user(console, &name, &user.name).await,
                None => create(console, &name).await,
            },
            Self::List(options) if options.details => details::list(console, caller, options).await,
            Self::List(_) => list(console, caller).await,
            Self::CheckPolicy { bucket, .. } => {
                public::check_policy(console, &bucket, crate::commands::file_content(input)?).await
            }
            Self::SetPolicy { bucket } => public::set_policy(console, &bucket, input).await,
            Self::SetProtection { bucket, kind } => {
                protection::set(console, &bucket, kind, input.unwrap_or_default()).await
            }
            Self::Info { bucket } => info(console, &bucket).await,
            Self::Delete { bucket } => delete(console, &bucket).await,
            Self::Alias {
                action,
                bucket,
                alias,
            } => match action {
                AliasAction::Add => add_alias(console, &bucket, &alias).await,
                AliasAction::Remove => remove_alias(console, &bucket, &alias).await,
            },
            Self::Quota { bucket, options } => set_quota(console, &bucket, options).await,
            Self::Website { bucket, options } => website::website(console, &bucket, options).await,
            Self::Public(Switch { bucket, state }) => {
                public::switch(console, &bucket, state == "on").await
            }
            Self::Log(Switch { bucket, state }) => {
                switch_log(console, &bucket, state == "on").await
            }
            Self::Key(command) => command.run(console, caller).await,
            Self::Share {
                bucket,
                grantee,
                rights,
            } => {
                let missing = || CommandError::Usage("add --read, --write or --owner".into());
                let rights = rights.chosen().ok_or_else(missing)?;
                sharing::share(console, &bucket, grantee, rights).await
            }
            Self::Unshare { bucket, grantee } => {
                sharing::share(console, &bucket, grantee, Rights::default()).await
            }
            Self::Shares { bucket } => sharing::list(console, &bucket).await,
            Self::Owner { bucket, user, .. } => sharing::set_owner(console, &bucket, user).await,
        }
    }
}

pub(crate) fn check_name(name: &str) -> Result<(), CommandError> {
    s3_wire::names::validate_bucket_name(name)
        .map_err(|error| CommandError::Failed(error.to_string()))
}

pub(crate) fn unknown(name: &str) -> CommandError {
    CommandError::Coded(message!(
        "no-such-bucket",
        "no bucket {name}; see `trousseau bucket list`",
        name
    ))
}

/// Adds the name of the bucket to an error from metadata.
fn with_bucket_name(name: &str, error: CommandError) -> CommandError {
    let CommandError::Metadata(error) = error else {
        return error;
    };
    CommandError::Coded(match error {
        MetadataError::NoSuchBucket => return unknown(name),
        MetadataError::BucketExists { .. } => message!(
            "bucket-exists",
            "a bucket or alias {name} already exists",
            name
        ),
        MetadataError::BucketNotEmpty => {
            message!(
                "bucket-not-empty",
                "bucket {name} is not empty; delete its objects first",
                name
            )
        }
        error => Message::from(format!("bucket {name}: ")) + error.message(),
    })
}

/// [`Console::change`] for the bucket with this name.
pub(crate) async fn change<R: Request>(
    console: &Console,
    name: &str,
    request: R,
) -> Result<R::Reply, CommandError> {
    let reply = console.change(request).await;
    reply.map_err(|error| with_bucket_name(name, error))
}

async fn register(console: &Console, name: &str, owner: String) -> Result<(), CommandError> {
    check_name(name)?;
    let request = request::CreateBucket {
        name: name.into(),
        owner,
        hash_key: HashKey(runtime::random()),
        locked: false,
    };
    change(console, name, request).await.map(drop)
}

async fn create_for_user(console: &Console, name: &str, user: &str) -> Answer {
    register(console, name, user_id(user)).await?;
    done(
        format!("Created bucket {name} for user {user}."),
        json!({"created": name, "user": user}),
    )
}

async fn create(console: &Console, name: &str) -> Answer {
    register(console, name, String::new()).await?;
    done(
        format!(
            "Created bucket {name}. To let a key use it: `trousseau key allow KEY --bucket {name} --read --write`"
        ),
        json!({"created": name}),
    )
}

async fn delete(console: &Console, name: &str) -> Answer {
    let programs = functions::programs_of(console, name).await.ok().flatten();
    let request = request::DeleteBucket { name: name.into() };
    change(console, name, request).await?;
    let sentence = match programs {
        Some(programs) if find(console, &programs.name).await.is_err() => {
            format!("Deleted bucket {name} and its functions.")
        }
        _ => format!("Deleted bucket {name}."),
    };
    done(sentence, json!({"deleted": name}))
}

async fn add_alias(console: &Console, name: &str, alias: &str) -> Answer {
    s3_wire::names::validate_name_or_alias(alias)
        .map_err(|error| CommandError::Failed(error.to_string()))?;
    let request = request::AddAlias {
        name: name.into(),
        alias: alias.into(),
    };
    // A name conflict refers to the alias, not to the bucket.
    console.change(request).await.map_err(|error| match error {
        CommandError::Metadata(MetadataError::BucketExists { .. }) => {
            with_bucket_name(alias, error)
        }
        error => with_bucket_name(name, error),
    })?;
    done(
        format!("Added alias {alias} to bucket {name}."),
        json!({"bucket": name, "alias": alias}),
    )
}

async fn remove_alias(console: &Console, name: &str, alias: &str) -> Answer {
    let request = request::RemoveAlias {
        name: name.into(),
        alias: alias.into(),
    };
    change(console, name, request).await?;
    done(
        format!("Removed alias {alias} from bucket {name}."),
        json!({"bucket": name, "removed": alias}),
    )
}

async fn switch_log(console: &Console, name: &str, on: bool) -> Answer {
    let (bucket, _) = find(console, name).await?;
    let document = (!on).then(|| "yes".into());
    settings::set(console, &bucket, SettingKind::Unlogged, document).await?;
    let state = if on { "logged" } else { "not logged" };
    done(
        format!("Requests to bucket {name} are now {state}."),
        json!({"bucket": bucket.name, "logged": on}),
    )
}

// Limits that are not specified stay unchanged.
#[derive(Args, Default, PartialEq)]
pub(crate) struct QuotaOptions {
    /// The limit on the total size of its objects, such as 50GB.
    #[arg(long = "max-size", value_name = "SIZE", value_parser = protocol::units::size)]
    bytes_max: Option<u64>,
    /// The limit on the number of its objects.
    #[arg(long = "max-objects", value_name = "N")]
    objects_max: Option<u64>,
    /// Remove the limits.
    #[arg(long)]
    none: bool,
}

/// Sets the quota of a bucket. Without options, shows it.
async fn set_quota(console: &Console, name: &str, options: QuotaOptions) -> Answer {
    let (bucket, _) = find(console, name).await?;
    let before = match options.none {
        true => Quota::default(),
        false => usage(console, &bucket).await?.quota,
    };
    let quota = Quota {
        objects_max: options.objects_max.or(before.objects_max),
        bytes_max: options.bytes_max.or(before.bytes_max),
    };
    if options != QuotaOptions::default() {
        let request = request::SetQuota {
            bucket: bucket.id,
            quota,
        };
        change(console, name, request).await?;
    }
    let objects = quota
        .objects_max
        .map_or("any number of objects".into(), |max| count(max, "object"));
    let size = quota.bytes_max.map_or("any size".into(), format_limit);
    let mut sentence = format!("Quota of bucket {}: {objects}, {size}.", bucket.name);
    if quota != Quota::default() && may_create_buckets(console, &bucket).await {
        sentence += "\nThe key that owns it can create other buckets, or delete and recreate this one, without a quota. To limit a person, see `trousseau user invite --help`.";
    }
    done(
        sentence,
        json!({"bucket": bucket.name, "max_objects": quota.objects_max, "max_bytes": quota.bytes_max}),
    )
}

/// Whether the bucket was created by a key without a user that can still create buckets. Root keys
/// belong to the operator.
async fn may_create_buckets(console: &Console, bucket: &Bucket) -> bool {
    if bucket.owner.is_empty() || bucket.owning_user().is_some() {
        return false;
    }
    let found = access_keys::authorize(console, Some(&bucket.owner), None).await;
    let key = found.ok().and_then(|found| found.key);
    key.is_some_and(|key| key.create_buckets && !key.root)
}

/// The bucket with this name or alias, and the kinds of its settings.
pub(crate) async fn find(
    console: &ReadOnlyConsole,
    name: &str,
) -> Result<(Bucket, SettingKinds), CommandError> {
    let found = access_keys::authorize(console, None, Some(name)).await?;
    let bucket = found.bucket.ok_or_else(|| unknown(name))?;
    Ok((bucket, found.documents.kinds))
}

async fn usage(console: &ReadOnlyConsole, bucket: &Bucket) -> Result<BucketUsage, CommandError> {
    console.read(request::GetUsage { bucket: bucket.id }).await
}

/// The current version of an object; `None` if there is none.
pub(crate) async fn object(
    console: &ReadOnlyConsole,
    bucket: BucketId,
    key: String,
) -> Result<Option<Object>, CommandError> {
    let request = request::GetObject {
        bucket,
        key,
        version: None,
    };
    match console.read(request).await {
        Err(CommandError::Metadata(
            MetadataError::NoSuchKey | MetadataError::DeleteMarker { .. },
        )) => Ok(None),
        result => result.map(Some),
    }
}

fn to_json(bucket: &Bucket, usage: &BucketUsage) -> Value {
    json!({
        "name": bucket.name, "aliases": bucket.aliases, "objects": usage.objects, "bytes": usage.bytes,
        "max_objects": usage.quota.objects_max, "max_bytes": usage.quota.bytes_max, "owner": bucket.owner,
        "user": bucket.owning_user(), "created_ms": bucket.created_ms,
    })
}

pub(crate) async fn info(console: &Console, name: &str) -> Answer {
    let (bucket, kinds) = find(console, name).await?;
    let usage = usage(console, &bucket).await?;
    let mut fields = to_json(&bucket, &usage);
    let website = website::to_json(console, &bucket, kinds).await?;
    let is_public = public::is_public(console, &bucket, kinds).await?;
    // Unavailable while any member runs an earlier release.
    let uploads = console.read(request::GetUploadUsage { bucket: bucket.id });
    let (uploads, bytes) = uploads
        .await
        .ok()
        .map(|all| (all.uploads, all.bytes))
        .unzip();
    let site_url = crate::web_console::site_url(&bucket.name);
    insert(&mut fields, "unfinished_uploads", uploads);
    insert(&mut fields, "unfinished_upload_bytes", bytes);
    insert(&mut fields, "versioned", bucket.versioned);
    insert(&mut fields, "website", website);
    insert(&mut fields, "site_url", site_url);
    insert(&mut fields, "functions", kinds.has(SettingKind::Functions));
    insert(&mut fields, "public", is_public);
    if kinds.has(SettingKind::SitePassword) {
        insert(&mut fields, "site_password", true);
        let login = protection::login(console, &bucket).await?;
        crate::site_owners::describe_login(&mut fields, login);
    }
    let reserved = crate::reserved_names::read(console)
        .await
        .unwrap_or_default();
    crate::site_owners::describe(&mut fields, &reserved, &bucket, kinds);
    insert(&mut fields, "logged", !kinds.has(SettingKind::Unlogged));
    Ok(Report::Facts(fields))
}

async fn list(console: &Console, caller: &Caller) -> Answer {
    let columns = &[
        "name",
        "aliases",
        "objects",
        "bytes",
        "max_objects",
        "max_bytes",
        "owner",
    ];
    let mut table = LongTable::new(columns);
    let user = caller.confined_user()?.map(user_id);
    listing::each(console, user.as_deref(), |bucket, usage| {
        table.push(&to_json(bucket, usage))
    })
    .await?;
    Ok(Report::LongTable(table))
}
