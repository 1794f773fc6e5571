//! `key import`: stores access keys that were created elsewhere.
//!
//! The command line translates the export (`key-exports`) and sends it in batches. Each step
//! compares first and changes only what differs, so an interrupted import can be repeated.

use crate::access_keys::{self, KeyRights, all_keys, authorize};
use crate::buckets;
use console::Console;
use console::report::{Answer, CommandError, Report};
use futures_util::{StreamExt, TryStreamExt, stream};
use key_exports::{Batch, Key, Outcome};
use protocol::metadata::{AccessKey, Bucket, BucketUsage, request};
use s3_wire::policy::{Policy, PolicyOwner};
use serde_json::json;
use std::path::PathBuf;

/// How many keys or buckets are imported concurrently, so that their changes share Raft commits.
const CONCURRENCY: usize = 16;

/// The arguments of `key import`.
#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("source").required(true))]
pub struct Options {
    /// The access key.
    #[arg(group = "source", requires = "name")]
    pub access_key: Option<String>,
    /// A descriptive name for it.
    #[arg(long, conflicts_with = "from")]
    pub name: Option<String>,
    /// The key may create buckets, and owns them.
    #[arg(long, conflicts_with_all = ["root", "from"])]
    pub create_buckets: bool,
    /// The key has all rights.
    #[arg(long, conflicts_with = "from")]
    pub root: bool,
    /// Import this export of Garage or MinIO; - is the standard input.
    #[arg(long, value_name = "FILE", group = "source")]
    pub from: Option<PathBuf>,
    /// MinIO's root user, whose service accounts get access to all buckets.
    #[arg(long, value_name = "USER", conflicts_with = "access_key")]
    pub minio_root: Option<String>,
    /// Also apply the export to keys and buckets that are in use here.
    #[arg(long, conflicts_with = "access_key")]
    pub merge: bool,
    /// Show what would change, and change nothing.
    #[arg(long)]
    pub dry_run: bool,
}

/// The state of the cluster at the start of a batch.
pub(crate) struct Import<'a> {
    pub(crate) console: &'a Console,
    pub(crate) options: &'a Options,
    pub(crate) keys: Vec<KeyRights>,
    /// The names of the buckets that are in use, if a key's policy must be compared with them.
    buckets_in_use: Vec<String>,
}

/// Whether a bucket has objects, or a client has created it.
pub(crate) fn is_in_use(bucket: &Bucket, usage: &BucketUsage) -> bool {
    usage.objects > 0 || !bucket.owner.is_empty()
}

/// Applies one [`Batch`], which is the `input`.
pub(crate) async fn run(console: &Console, options: &Options, input: Option<&str>) -> Answer {
    let batch = input.and_then(|input| serde_json::from_str(input).ok());
    let usage = || CommandError::Usage("`key import` must run on the node's host".into());
    let batch: Batch = batch.ok_or_else(usage)?;
    let mut import = Import {
        console,
        options,
        keys: all_keys(console).await?,
        buckets_in_use: Vec::new(),
    };
    let outcome = match &batch {
        Batch::Keys(keys) => {
            if !options.merge && keys.iter().any(|key| key.policy.is_some()) {
                let names = &mut import.buckets_in_use;
                buckets::listing::each(console, None, |bucket, usage| {
                    names.extend(is_in_use(bucket, usage).then(|| bucket.name.clone()));
                })
                .await?;
            }
            run_all(keys.iter().map(|key| import.key(key))).await?
        }
        Batch::Buckets(all) => {
            run_all(all.iter().map(|one| buckets::import::apply(&import, one))).await?
        }
    };
    Ok(Report::Facts(json!(outcome)))
}

async fn run_all(
    steps: impl Iterator<Item = impl Future<Output = Result<Outcome, CommandError>>>,
) -> Result<Outcome, CommandError> {
    let (mut outcomes, mut all) = (
        stream::iter(steps).buffered(CONCURRENCY),
        Outcome::default(),
    );
    while let Some(outcome) = outcomes.try_next().await? {
        all.extend(outcome);
    }
    Ok(all)
}

impl Import<'_> {
    async fn key(&self, key: &Key) -> Result<Outcome, CommandError> {
        key.check().map_err(CommandError::Failed)?;
        access_keys::check_name(&key.name)?;
        let mut keys = self.keys.iter();
        match keys.find(|(known, _)| known.access_key == key.access_key) {
            Some(known) => self.update_key(key, known).await,
            None => self.create_key(key).await,
        }
    }

    async fn create_key(&self, key: &Key) -> Result<Outcome, CommandError> {
        if let Some(why) = self.policy_conflict(key) {
            return Ok(refusal(key, &why));
        }
        let is_free = |name: &String| self.keys.iter().all(|(known, _)| known.name != *name);
        // A name that the operator has typed is never replaced.
        let fallback = self.options.name.is_none().then(|| key.fallback_name());
        let Some(name) = std::iter::once(key.name.clone())
            .chain(fallback)
            .find(is_free)
        else {
            return Ok(refusal(key, "another key has this name"));
        };
        let key = &Key {
            name,
            ..key.clone()
        };
        if !self.options.dry_run {
            let key = AccessKey {
                access_key: key.access_key.clone(),
                secret_key: key.secret_key.clone(),
                name: key.name.clone(),
                root: key.root,
                create_buckets: key.create_buckets,
                created_ms: runtime::unix_ms(),
            };
            self.console.change(request::CreateKey { key }).await?;
        }
        if key.policy.is_none() {
            return Ok(change(format!("{key}: create")));
        }
        self.set_policy(key).await?;
        Ok(change(format!("{key}: create, set the policy")))
    }

    async fn update_key(
        &self,
        key: &Key,
        (known, rights): &KeyRights,
    ) -> Result<Outcome, CommandError> {
        let found = authorize(self.console, Some(&key.access_key), None).await?;
        let is_single = self.options.access_key.is_some();
        let difference = [
            (
                found
                    .key
                    .is_none_or(|found| found.secret_key != key.secret_key),
                "secret",
            ),
            (
                known.root != key.root || known.create_buckets != key.create_buckets,
                "right to create buckets",
            ),
            (is_single && known.name != key.name, "name"),
        ];
        if let Some((_, attribute)) = difference.iter().find(|(differs, _)| *differs) {
            let why = format!(
                "it exists with another {attribute}; to replace it, first use `trousseau key delete {}`",
                key.access_key
            );
            return Ok(refusal(key, &why));
        }
        if is_single || found.documents.key_policy == key.policy {
            return Ok(Outcome::default());
        }
        // An interrupted import can leave a key without any access.
        let is_in_use = found.documents.key_policy.is_some() || !rights.is_empty();
        if is_in_use && !self.options.merge {
            return Ok(refusal(
                key,
                "it exists with other permissions; --merge replaces them",
            ));
        }
        if let Some(why) = self.policy_conflict(key) {
            return Ok(refusal(key, &why));
        }
        self.set_policy(key).await?;
        let verb = if key.policy.is_some() {
            "set"
        } else {
            "remove"
        };
        Ok(change(format!("{key}: {verb} the policy")))
    }

    /// Returns a conflict message if the key's policy is invalid, or would grant access to a bucket
    /// that is in use and might be unrelated to the export.
    fn policy_conflict(&self, key: &Key) -> Option<String> {
        let policy = match Policy::parse_new(key.policy.as_ref()?.as_bytes(), PolicyOwner::Key) {
            Ok(_) if self.options.merge => return None,
            Ok(policy) => policy,
            Err(error) => return Some(error.message),
        };
        let bucket = self
            .buckets_in_use
            .iter()
            .find(|name| policy.may_allow_in(name))?;
        Some(format!(
            "its policy covers bucket {bucket}, which is in use; --merge allows this"
        ))
    }

    async fn set_policy(&self, key: &Key) -> Result<(), CommandError> {
        if self.options.dry_run {
            return Ok(());
        }
        let (access_key, policy) = (key.access_key.clone(), key.policy.clone());
        self.console
            .change(request::SetKeyPolicy { access_key, policy })
            .await
    }
}

fn change(text: String) -> Outcome {
    Outcome {
        changes: vec![text],
        ..Outcome::default()
    }
}

fn refusal(key: &Key, why: &str) -> Outcome {
    Outcome {
        conflicts: vec![format!("{key}: {why}")],
        refused_keys: vec![key.access_key.clone()],
        ..Outcome::default()
    }
}
