//! The objects of one application in a backup, which are usable only as a whole.

use super::objects::Copier;
use super::source::Source;
use crate::Result;
use crate::objects::Etags;
use crate::records::{BucketCopy, Loss, VersionCopy};
use crate::repository::Repository;
use crate::secret::Id;
use protocol::metadata::{Bucket, StoredVersion};
use protocol::volumes::DEPLOYMENT_KEY;

/// Some of the current objects of a saved bucket.
#[derive(Default)]
pub(super) struct Selection {
    pub(super) etags: Etags,
    pub(super) deployment: Option<StoredVersion>,
    /// The lists of objects that the backup has lost.
    pub(super) lost: Vec<Loss>,
    /// The lists that have selected objects.
    chunks: Vec<Id>,
}

impl Selection {
    pub(super) fn read(
        repository: &mut Repository,
        copy: &BucketCopy,
        selects: impl Fn(&str) -> bool,
    ) -> Result<Self> {
        let (mut selection, mut last_key) = (Self::default(), None::<String>);
        for chunk in &copy.chunks {
            let Some(versions) = VersionCopy::read_chunk(repository, chunk)? else {
                let loss = Loss::missing_chunk(&copy.bucket.name, last_key.as_deref());
                selection.lost.push(loss);
                continue;
            };
            let count = selection.etags.len();
            for VersionCopy { version, .. } in versions {
                let key = &version.key;
                let is_newest = last_key.replace(key.clone()).as_ref() != Some(key);
                if let Some(object) = version
                    .object
                    .as_ref()
                    .filter(|_| is_newest && selects(key))
                {
                    selection.etags.insert(key.clone(), object.etag.clone());
                    if key == DEPLOYMENT_KEY {
                        selection.deployment = Some(version);
                    }
                }
            }
            if selection.etags.len() > count {
                selection.chunks.push(*chunk);
            }
        }
        Ok(selection)
    }
}

impl Copier<'_> {
    /// Writes the selected objects below `prefix`, except those whose new keys `skips` accepts.
    pub(super) async fn selection(
        &mut self,
        source: &Source<'_>,
        selection: &Selection,
        (bucket, prefix): (&Bucket, &str),
        skips: impl Fn(&str) -> bool,
    ) -> Result<()> {
        for chunk in &selection.chunks {
            let Some(mut versions) = VersionCopy::read_chunk(&mut source.repository(), chunk)?
            else {
                let loss = Loss::in_bucket(&bucket.name, "a list of objects is lost");
                self.result.lost.push(loss);
                continue;
            };
            versions.retain_mut(|VersionCopy { version, .. }| {
                let etag = selection.etags.get(&version.key);
                version.key.insert_str(0, prefix);
                version
                    .object
                    .as_ref()
                    .is_some_and(|one| Some(&one.etag) == etag)
                    && !skips(&version.key)
            });
            self.versions(source, bucket, versions).await?;
        }
        Ok(())
    }
}
