//! `user erase`: deletes a user with their buckets. Each run starts from the current state, and the
//! user's row goes last, so an interrupted command can be repeated.

use super::{change, deletion, export, find, profile};
use crate::buckets::{self, functions, sharing};
use crate::snapshots;
use console::Console;
use console::report::{Answer, CommandError, Report, done, format_bytes, insert};
use protocol::bucket_settings::SettingKind;
use protocol::message;
use protocol::metadata::{Bucket, MetadataError, request};
use protocol::text::count;
use serde::Serialize;
use serde_json::json;
use std::time::{Duration, Instant};

/// One run deletes for this long. Clients wait longer for a reply.
const RUN_TIMEOUT: Duration = Duration::from_secs(45);

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The user.
    user: String,
    /// Erase. Without it, the command says what it would delete, and fails.
    #[arg(long)]
    yes: bool,
    /// Only say what would be deleted.
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
}

/// What goes with one bucket.
#[derive(Serialize)]
struct Contents {
    #[serde(skip)]
    bucket: Bucket,
    #[serde(skip)]
    programs: Option<Bucket>,
    name: String,
    objects: u64,
    bytes: u64,
    snapshots: usize,
    site: bool,
    functions: bool,
    aliases: Vec<String>,
    shared_with: Vec<String>,
    /// Such a bucket stays whole: deleting its other versions could make a locked one current.
    locked: bool,
}

impl Contents {
    async fn read(console: &Console, name: &str) -> Result<Self, CommandError> {
        let (bucket, kinds) = buckets::find(console, name).await?;
        let usage = console
            .read(request::GetUsage { bucket: bucket.id })
            .await?;
        let programs = functions::programs_of(console, name).await?;
        let shares = sharing::shares(console, name).await?.into_iter();
        let grantees = shares.map(|(grantee, _)| grantee.id());
        Ok(Self {
            name: name.into(),
            objects: usage.objects,
            bytes: usage.bytes,
            snapshots: snapshots::all(console, &bucket).await?.len(),
            site: kinds.has(SettingKind::Website) || kinds.has(SettingKind::Site),
            functions: programs.is_some(),
            aliases: bucket.aliases.clone(),
            shared_with: grantees.filter(|id| *id != bucket.owner).collect(),
            locked: has_locked_version(console, &bucket).await?,
            bucket,
            programs,
        })
    }

    fn describe(&self) -> String {
        if self.locked {
            return format!("\n  {}: stays, because it has locked objects", self.name);
        }
        let mut parts = vec![count(self.objects, "object"), format_bytes(self.bytes)];
        parts.extend((self.snapshots > 0).then(|| count(self.snapshots, "snapshot")));
        parts.extend(self.site.then(|| "a site".into()));
        parts.extend(self.functions.then(|| "functions".into()));
        parts.extend(self.aliases.iter().cloned());
        parts.extend(
            self.shared_with
                .iter()
                .map(|id| format!("shared with {id}")),
        );
        format!("\n  {}: {}", self.name, parts.join(", "))
    }

    async fn erase(
        &self,
        console: &Console,
        user: &str,
        until: Instant,
    ) -> Result<(), CommandError> {
        let name = || self.name.clone();
        for bucket in self.programs.iter().chain([&self.bucket]) {
            snapshots::delete_all(console, bucket).await?;
        }
        while Instant::now() < until {
            let empty = request::EmptyBucket {
                name: name(),
                user: user.into(),
            };
            buckets::change(console, &self.name, empty).await?;
            match console.change(request::DeleteBucket { name: name() }).await {
                Err(CommandError::Metadata(MetadataError::BucketNotEmpty)) => {}
                deleted => return deleted,
            }
        }
        Err(CommandError::Coded(message!(
            "erasure-incomplete",
            "bucket {name} is not empty yet; repeat the command to continue",
            name = self.name
        )))
    }
}

async fn has_locked_version(console: &Console, bucket: &Bucket) -> Result<bool, CommandError> {
    let (bucket, mut after) = (bucket.id, None);
    loop {
        let page = console.read(request::ListLockedVersions { bucket, after });
        let page = page.await?;
        if !page.entries.is_empty() || page.next.is_none() {
            return Ok(!page.entries.is_empty());
        }
        after = page.next;
    }
}

pub(super) async fn erase(console: &Console, options: Options) -> Answer {
    let name = options.user.as_str();
    // Earlier releases do not delete the functions of a bucket with it.
    profile::require_release(console).await?;
    let mut user = find(console, name).await?;
    if options.yes {
        let suspend = request::SuspendUser {
            user: name.into(),
            suspended: true,
        };
        user = change(console, name, suspend).await?;
    }
    let mut owned = Vec::new();
    for (bucket, _) in &user.buckets {
        owned.push(Contents::read(console, bucket).await?);
    }
    let mut writable = export::shared_with(console, &user).await?;
    let programs = Vec::from_iter(owned.iter().filter_map(|one| one.programs.as_ref()));
    writable.retain(|(name, rights)| rights.write && programs.iter().all(|one| one.name != *name));
    let writable = Vec::from_iter(writable.into_iter().map(|(bucket, _)| bucket));
    let (goes, stays) = describe(&owned, &writable);
    let mut fields = json!({"user": name, "buckets": owned, "writable_buckets": writable});
    insert(&mut fields, "erased", options.yes);
    if !options.yes {
        let plan =
            format!("This deletes user {name} with their login, keys, links and {goes}\n{stays}");
        return match options.dry_run {
            true => done(plan, fields),
            false => Err(CommandError::Failed(format!(
                "nothing was changed. {plan}\nIt cannot be undone; `trousseau user export {name}` saves a copy. To erase, add --yes"
            ))),
        };
    }
    let until = Instant::now() + RUN_TIMEOUT;
    for contents in owned.iter().filter(|one| !one.locked) {
        contents.erase(console, name, until).await?;
    }
    let locked = Vec::from_iter(owned.iter().filter(|one| one.locked).map(|one| &*one.name));
    if !locked.is_empty() {
        return Err(CommandError::Coded(message!(
            "erasure-locked",
            "these buckets have locked objects, and are unchanged: {buckets}. User {name} is suspended, and their other buckets are erased. Repeat this when the locks have ended, or after `trousseau bucket owner BUCKET --none`",
            buckets = locked.join(", "),
            name
        )));
    }
    let parts = vec![
        Report::Done(format!("Erased {goes}"), json!({})),
        deletion::delete(console, name).await?,
        Report::Lines(vec![stays]),
    ];
    Ok(Report::Page(parts, fields))
}

/// The buckets that go, and a sentence about the data that stays.
fn describe(owned: &[Contents], writable: &[String]) -> (String, String) {
    let mut goes = count(owned.len(), "bucket");
    goes += match owned {
        [] => ".",
        _ => ", including older versions, the trash and unfinished uploads:",
    };
    goes.extend(owned.iter().map(Contents::describe));
    let mut stays = "These stay: backups, logs, the accounts and data inside applications, and files in the buckets of others.".to_owned();
    if !writable.is_empty() {
        stays += &format!(" The user could write to: {}.", writable.join(", "));
    }
    (goes, stays)
}
