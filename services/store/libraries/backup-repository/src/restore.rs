//! `trousseau restore`: restores the data that is missing on a node. It never replaces an object,
//! and changes settings only on buckets and keys that it created itself.
//!
//! Restore order: keys, buckets and their settings, rights, users, objects, and finally lifecycle
//! rules and quotas, which must not apply to a partly restored bucket. [`progress`] lets a rerun
//! resume an interrupted restore. Within each step, many items are restored at a time.

mod buckets;
mod functions;
mod identities;
mod keys;
mod objects;
mod profiles;
mod progress;
mod repair;
mod selection;
mod source;
pub(crate) mod staging;
pub(crate) mod summary;
mod users;
mod volumes;

use crate::arguments::Arguments;
use crate::node::{Node, concurrently};
use crate::records::{Backup, BucketCopy, Loss};
use crate::repository::Repository;
use crate::volumes::Application;
use crate::{Failure, Prepared, Result};
use identities::Identities;
use progress::{Progress, Stage};
use protocol::metadata::{Bucket, Request};
use protocol::volumes::{SERVERS_BUCKET, application_of};
use source::Source;
use std::cell::RefCell;
use std::collections::HashMap;
use summary::{Step, step};

pub(crate) use progress::{interrupted_backup, is_restored};

/// Larger buckets are filled one at a time.
const SMALL_BUCKET_VERSIONS_MAX: u64 = 256;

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

impl RestoreResult {
    fn append(&mut self, other: Self) {
        self.buckets.extend(other.buckets);
        self.versions += other.versions;
        self.kept += other.kept;
        self.repaired += other.repaired;
        self.changes.extend(other.changes);
        self.withheld.extend(other.withheld);
        self.notes.extend(other.notes);
        self.lost.extend(other.lost);
    }
}

/// A running restore, or its work on one item.
struct Restore<'a> {
    node: &'a Node,
    is_dry_run: bool,
    /// Whether access keys, users, rights, roles and certificates are restored.
    with_keys: bool,
    /// See [`Arguments::is_console`].
    is_console: bool,
    identities: &'a Identities<'a>,
    /// See [`RestoreResult::applications`].
    applications: Option<&'a [String]>,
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
    let mut identities = Identities::read(node, backup, with_keys && is_full_restore).await?;
    let mut result = RestoreResult::default();
    let applications = prepared.map(|prepared| {
        identities.adopt_groups();
        saved_applications(prepared, backup, arguments.is_dry_run, &mut result)
    });
    let mut restore = Restore {
        node,
        is_dry_run: arguments.is_dry_run,
        with_keys,
        is_console: arguments.is_console,
        identities: &identities,
        applications: applications.as_deref(),
        result,
    };
    copies.retain(|copy| !restore.is_left_to_installer(application_of(&copy.bucket.name)));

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
    let rights = restore
        .access_keys(&keys, functions_key.as_deref(), &progress)
        .await?;
    if is_full_restore {
        restore.vault(&backup.vault).await?;
    }
    let rights = RefCell::new(rights);
    let opened = restore.for_each(copies, async |restore, copy| {
        let name = arguments.name.as_ref().unwrap_or(&copy.bucket.name);
        restore
            .open_bucket(copy, name, &existing, &progress, &rights)
            .await
    });
    let destinations = Vec::from_iter(opened.await?.into_iter().flatten());
    restore.rights(&keys, &destinations, &rights.take()).await?;
    restore
        .users(backup, &destinations, is_full_restore)
        .await?;
    progress.advance(Stage::Objects).await?;

    let source = Source::new(repository);
    for group in destinations.chunk_by(|one, next| one.is_small() && next.is_small()) {
        let fill = async |restore: &mut Restore<'_>, destination: &Destination<'_>| {
            restore
                .fill(&source, destination, backup, is_full_restore)
                .await
        };
        restore.for_each(group, fill).await?;
    }
    let created = destinations.iter().filter(|one| one.is_created_by_restore);
    restore.for_each(created, Restore::limits).await?;
    progress.advance(Stage::Finished).await?;
    let result = restore.result;
    Ok(RestoreResult {
        applications,
        ..result
    })
}

/// Those of the applications that `apply` has installed whose volumes are in the backup.
fn saved_applications(
    prepared: Prepared,
    backup: &Backup,
    is_dry_run: bool,
    result: &mut RestoreResult,
) -> Vec<String> {
    let (names, others): (Vec<_>, Vec<_>) = prepared.applications.into_iter().partition(|name| {
        Application::find(&backup.vault, name).is_some()
            && backup
                .bucket_names()
                .any(|bucket| application_of(bucket) == Some(name.as_str()))
    });
    if is_dry_run {
        let step = |name| step!("replace the program and the data of the application {name}");
        result.changes.extend(names.iter().map(step));
    }
    result.notes.extend(others.iter().map(|name| format!("The data of {name} was not restored, because the backup has no replicated volume of it. For a copy from `app backup`: `trousseau app restore {name} --from TARGET`")));
    names
}

impl Destination<'_> {
    /// Whether the lists of objects of many such buckets fit into memory together.
    fn is_small(&self) -> bool {
        self.copy.versions <= SMALL_BUCKET_VERSIONS_MAX
    }
}

impl<'a> Restore<'a> {
    /// Runs `work` for the items [`concurrently`]. Values and results keep the order of the items.
    /// After an error, the running items are completed, so that they remove their snapshots.
    async fn for_each<I, T>(
        &mut self,
        items: impl IntoIterator<Item = I>,
        work: impl AsyncFn(&mut Restore<'a>, I) -> Result<T>,
    ) -> Result<Vec<T>> {
        let failure = RefCell::new(None);
        let items = items.into_iter().take_while(|_| failure.borrow().is_none());
        let parts = items.map(async |item| {
            let mut part = Restore {
                result: RestoreResult::default(),
                ..*self
            };
            let value = work(&mut part, item).await.map_err(|error| {
                failure.borrow_mut().get_or_insert(error);
            });
            Ok((value.ok(), part.result))
        });
        let mut values = Vec::new();
        for (value, result) in concurrently(parts).await? {
            values.extend(value);
            self.result.append(result);
        }
        failure.take().map_or(Ok(values), Err)
    }

    /// Restores the objects of a bucket.
    async fn fill(
        &mut self,
        source: &Source<'_>,
        destination: &Destination<'_>,
        backup: &Backup,
        is_full_restore: bool,
    ) -> Result<()> {
        let name = &destination.bucket.name;
        match application_of(name) {
            Some(_) => {
                self.volume(source, destination, backup, !is_full_restore)
                    .await?
            }
            None => self.objects(source, destination, true).await?,
        }
        if name == SERVERS_BUCKET {
            let services = crate::services::restore_note(&backup.vault);
            self.result.notes.extend(services);
            self.result.notes.push(format!(
                "Bucket {SERVERS_BUCKET} holds only copies of applications. To run one from its copy: `trousseau app restore NAME --from TARGET`"
            ));
        }
        self.result.buckets.push(name.clone());
        Ok(())
    }

    fn is_left_to_installer(&self, application: Option<&str>) -> bool {
        let mut names = self.applications.into_iter().flatten();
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
