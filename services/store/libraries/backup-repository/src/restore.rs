//! `trousseau restore`: restores the data that is missing on a node. It never replaces an object,
//! and changes settings only on buckets and keys that it created itself.
//!
//! Restore order: keys, buckets and their settings, rights, users, objects, and finally lifecycle
//! rules and quotas, which must not apply to a partly restored bucket. [`progress`] lets a rerun
//! resume an interrupted restore.

mod buckets;
mod functions;
mod identities;
mod keys;
mod objects;
mod profiles;
mod progress;
mod repair;
mod selection;
pub(crate) mod staging;
pub(crate) mod summary;
mod users;
mod volumes;

use crate::arguments::Arguments;
use crate::node::Node;
use crate::records::{Backup, BucketCopy, Loss};
use crate::repository::Repository;
use crate::volumes::Application;
use crate::{Failure, Prepared, Result};
use identities::Identities;
use progress::{Progress, Stage};
use protocol::metadata::{Bucket, Request};
use protocol::volumes::{SERVERS_BUCKET, application_of};
use std::collections::HashMap;
use summary::{Step, step};

pub(crate) use progress::{interrupted_backup, is_restored};

/// The result of a restore or a dry run.
#[derive(Debug, Default)]
pub(crate) struct RestoreResult {
    pub(crate) buckets: Vec<String>,
    pub(crate) versions: u64,
    /// The number of versions that already existed on the node.
    pub(crate) kept: u64,
    /// The number of versions that existed, and got their lost blocks back.
    pub(crate) repaired: u64,
    /// One line for each change. Only a dry run lists the versions.
    pub(crate) changes: Vec<Step>,
    /// The changes that need `--with-keys`.
    pub(crate) withheld: Vec<Step>,
    pub(crate) notes: Vec<String>,
    pub(crate) lost: Vec<Loss>,
    /// Set in a [`Prepared`] cluster: the applications for which the caller must run `app restore`.
    pub(crate) applications: Option<Vec<String>>,
}

/// A running restore.
struct Restore<'a> {
    node: &'a Node,
    is_dry_run: bool,
    /// Whether access keys, users, rights, roles and certificates are restored.
    with_keys: bool,
    /// See [`Arguments::is_console`].
    is_console: bool,
    identities: Identities<'a>,
    result: RestoreResult,
}

/// A backed-up bucket and the live bucket that it is restored into.
struct Destination<'a> {
    copy: &'a BucketCopy,
    /// In a dry run, the id of a new bucket is meaningless.
    bucket: Bucket,
    /// Whether this run created the bucket.
    is_new: bool,
    /// Whether this run, or the interrupted run that it resumes, created the bucket. In a
    /// [`Prepared`] cluster, `apply` counts, too.
    is_created_by_restore: bool,
    /// Whether `apply` has created it, and so has decided on its policy.
    is_declared: bool,
    /// Whether the saved owner gets the bucket back without `--with-keys`.
    regains_owner: bool,
    /// The same for the rights of users, groups and keys.
    regains_rights: bool,
}

pub(crate) async fn restore(
    node: &Node,
    repository: &mut Repository,
    name: &str,
    backup: &Backup,
    arguments: &Arguments,
    prepared: Option<Prepared>,
) -> Result<RestoreResult> {
    volumes::check_destination(arguments)?;
    let mut copies = chosen_buckets(backup, &arguments.buckets)?;
    let buckets = node.buckets().await?.into_iter();
    let existing: HashMap<String, Bucket> = buckets.map(|one| (one.name.clone(), one)).collect();
    let is_new_node =
        prepared.is_some() || existing.is_empty() && keys::is_fresh_node(node, backup).await?;
    let is_full_restore = arguments.buckets.is_empty();
    let with_keys = arguments.with_keys || is_full_restore && is_new_node;
    let mut progress = Progress::begin(node, repository, arguments, name, with_keys).await?;
    let with_keys = with_keys || progress.stage == Stage::KeysAndSettings;
    let mut restore = Restore {
        node,
        is_dry_run: arguments.is_dry_run,
        with_keys,
        is_console: arguments.is_console,
        identities: Identities::read(node, backup, with_keys && is_full_restore).await?,
        result: RestoreResult::default(),
    };
    if let Some(prepared) = prepared {
        restore.adopt(prepared, backup, &mut copies);
    }

    let (copies, functions_key) = match arguments.name {
        Some(_) => (copies, None),
        None => {
            restore
                .with_programs(backup, &copies, &existing, &progress)
                .await?
        }
    };
    restore.kms_keys(&backup.kms_keys).await?;
    let mut keys = keys::select_keys(backup, &arguments.buckets);
    // The installer gives these applications new keys, and would never delete the saved ones.
    keys.retain(|copy| !restore.is_left_to_installer(keys::application_of_key(&copy.key.name)));
    let mut rights = restore
        .access_keys(&keys, functions_key.as_deref(), &progress)
        .await?;
    if is_full_restore {
        restore.vault(&backup.vault).await?;
    }
    let mut destinations = Vec::new();
    for copy in copies {
        let name = arguments.name.as_ref().unwrap_or(&copy.bucket.name);
        let opened = restore.open_bucket(copy, name, &existing, &progress, &mut rights);
        destinations.extend(opened.await?);
    }
    restore.rights(&keys, &destinations, &rights).await?;
    restore
        .users(backup, &destinations, is_full_restore)
        .await?;
    progress.advance(Stage::Objects).await?;

    for destination in &destinations {
        match application_of(&destination.bucket.name) {
            Some(_) => {
                restore
                    .volume(repository, destination, backup, !is_full_restore)
                    .await?
            }
            None => restore.objects(repository, destination, true).await?,
        }
        if destination.bucket.name == SERVERS_BUCKET {
            let services = crate::services::restore_note(&backup.vault);
            restore.result.notes.extend(services);
            restore.result.notes.push(format!(
                "Bucket {SERVERS_BUCKET} holds only copies of applications. To run one from its copy: `trousseau app restore NAME --from TARGET`"
            ));
        }
        restore.result.buckets.push(destination.bucket.name.clone());
    }
    for destination in destinations.iter().filter(|one| one.is_created_by_restore) {
        restore.limits(destination).await?;
    }
    progress.advance(Stage::Finished).await?;
    Ok(restore.result)
}

impl Restore<'_> {
    /// Takes what `apply` has created for the things of the same names in the backup.
    fn adopt(&mut self, prepared: Prepared, backup: &Backup, copies: &mut Vec<&BucketCopy>) {
        self.identities.adopt_groups();
        let (names, others): (Vec<_>, Vec<_>) =
            prepared.applications.into_iter().partition(|name| {
                Application::find(&backup.vault, name).is_some()
                    && backup
                        .bucket_names()
                        .any(|bucket| application_of(bucket) == Some(name.as_str()))
            });
        if self.is_dry_run {
            let step = |name| step!("replace the program and the data of the application {name}");
            self.result.changes.extend(names.iter().map(step));
        }
        self.result.notes.extend(others.iter().map(|name| format!("The data of {name} was not restored, because the backup has no replicated volume of it. For a copy from `app backup`: `trousseau app restore {name} --from TARGET`")));
        self.result.applications = Some(names);
        copies.retain(|copy| !self.is_left_to_installer(application_of(&copy.bucket.name)));
    }

    fn is_left_to_installer(&self, application: Option<&str>) -> bool {
        let mut names = self.result.applications.iter().flatten();
        names.any(|name| Some(name.as_str()) == application)
    }

    /// Records a change, and applies it unless this is a dry run.
    async fn apply(&mut self, description: Step, change: impl Request) -> Result<()> {
        if !self.is_dry_run {
            let result = self.node.get(change).await;
            result.map_err(crate::with_context(format!("cannot {description}")))?;
        }
        self.result.changes.push(description);
        Ok(())
    }
}

fn chosen_buckets<'a>(backup: &'a Backup, names: &[String]) -> Result<Vec<&'a BucketCopy>> {
    let is_missing = |name: &&String| backup.bucket_names().all(|known| known != *name);
    if let Some(missing) = names.iter().find(is_missing) {
        let known = backup.bucket_names().collect::<Vec<_>>().join(", ");
        return Err(Failure(format!(
            "the backup has no bucket {missing}; available: {known}"
        )));
    }
    let is_chosen = |copy: &&BucketCopy| names.is_empty() || names.contains(&copy.bucket.name);
    Ok(backup.buckets.iter().filter(is_chosen).collect())
}
