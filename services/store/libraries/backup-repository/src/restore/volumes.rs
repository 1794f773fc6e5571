//! Restores a volume into its empty bucket. Adding objects to any other state would corrupt it.

use super::selection::Selection;
use super::source::Source;
use super::{Destination, Restore};
use crate::objects::Etags;
use crate::records::{Backup, Loss, VersionCopy};
use crate::volumes::Application;
use crate::{Arguments, Failure, Result};
use protocol::volumes::{DATA_PREFIX, DEPLOYMENT_KEY, FILES_PREFIX, OWNER_KEY, application_of};

/// Whether an object of a volume's bucket is restored.
pub(super) fn is_part_of_volume(key: &str) -> bool {
    key == DEPLOYMENT_KEY || key.starts_with(DATA_PREFIX) || key.starts_with(FILES_PREFIX)
}

/// Refuses to restore another bucket as a volume.
pub(super) fn check_destination(arguments: &Arguments) -> Result<()> {
    match &arguments.name {
        Some(name) if application_of(name).is_some() && !arguments.buckets.contains(name) => {
            Err(Failure(format!(
                "--as {name}: this name is reserved for an application's volume"
            )))
        }
        _ => Ok(()),
    }
}

/// Checks the state in which a volume was saved, and returns any warning. Release 0.3 also saved
/// volumes in the middle of a change.
pub(super) fn check_state(
    name: &str,
    application: &Application<'_>,
    saved: &Selection,
) -> Result<Option<String>> {
    let deployment = saved
        .deployment
        .as_ref()
        .and_then(|one| application.deployment(one));
    let Some(deployment) = deployment.filter(|one| one.restoring.is_none()) else {
        return Err(Failure(format!(
            "the volume of {name} is incomplete in this backup; choose another with --backup"
        )));
    };
    Ok(application.pending_undo(deployment).map(|_| {
        format!("The backup was made during an update of {name}, which may have changed its data.")
    }))
}

impl Restore<'_> {
    /// `is_chosen`: the operator has named this bucket, so leaving it as it is counts as a failure.
    pub(super) async fn volume(
        &mut self,
        source: &Source<'_>,
        destination: &Destination<'_>,
        backup: &Backup,
        is_chosen: bool,
    ) -> Result<()> {
        let bucket = &destination.bucket;
        let name = application_of(&bucket.name).unwrap_or_default();
        let saved = Selection::read(
            &mut source.repository(),
            destination.copy,
            is_part_of_volume,
        )?;
        let mut present = match destination.is_new {
            true => Etags::new(),
            false => self.node.etags(bucket.id, "").await?,
        };
        let [was_opened, is_complete] =
            [OWNER_KEY, DEPLOYMENT_KEY].map(|key| present.contains_key(key));
        present.retain(|key, _| is_part_of_volume(key));
        // Each write to a volume has a random ETag.
        let is_subset = present
            .iter()
            .all(|(key, etag)| saved.etags.get(key) == Some(etag));
        let kept = self.result.kept;
        if !present.is_empty() {
            self.objects(source, destination, false).await?;
        }
        if is_subset && !was_opened && !is_complete {
            let application = Application::find(&backup.vault, name);
            return self
                .fill_volume(source, destination, application, saved, &present)
                .await;
        }
        if present != saved.etags {
            self.result.kept = kept;
            let text = format!(
                "The data of the application {name} differs from this backup, and was not restored. To replace it: `trousseau app restore {name} --from TARGET`"
            );
            match is_chosen || !is_complete {
                true => self.result.lost.push(Loss::in_bucket(&bucket.name, &text)),
                false => self.result.notes.push(text),
            }
        }
        Ok(())
    }

    /// Adds the objects that are not `present`, and then marks the volume as complete.
    async fn fill_volume(
        &mut self,
        source: &Source<'_>,
        Destination { bucket, .. }: &Destination<'_>,
        application: Option<Application<'_>>,
        mut saved: Selection,
        present: &Etags,
    ) -> Result<()> {
        let name = application_of(&bucket.name).unwrap_or_default();
        let earlier_losses = self.result.lost.len();
        self.result.lost.append(&mut saved.lost);
        match application
            .as_ref()
            .map_or(Ok(None), |one| check_state(name, one, &saved))
        {
            Ok(warning) => self.result.notes.extend(warning),
            Err(Failure(why)) => self.result.lost.push(Loss::in_bucket(&bucket.name, &why)),
        }
        let skips = |key: &str| key == DEPLOYMENT_KEY || present.contains_key(key);
        self.copier()
            .selection(source, &saved, (bucket, ""), skips)
            .await?;
        if self.result.lost.len() > earlier_losses {
            self.result.notes.push(format!(
                "The volume of {name} is incomplete, so the application will not start; see `trousseau app restore --help`."
            ));
            return Ok(());
        }
        let last = saved.deployment.map(|version| VersionCopy {
            version,
            parts: Vec::new(),
        });
        self.copier()
            .versions(source, bucket, Vec::from_iter(last))
            .await?;
        if let Some(Application { record, .. }) = application {
            let has_definition = match self.node.vault_entry(&record.name).await? {
                Some(current) => current.value == record.value,
                None => self.is_dry_run && self.with_keys,
            };
            self.result.notes.push(match has_definition {
                true => format!("To start {name}: `trousseau app rollback {name} --at latest`, or `trousseau apply DIR --secrets FILE` if a directory declares it"),
                false => format!("To start {name}: `trousseau app restore {name} --from TARGET`"),
            });
        }
        Ok(())
    }
}
