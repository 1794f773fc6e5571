//! The programs of a bucket's functions are in a second bucket, which follows the first one.

use super::Restore;
use super::progress::Progress;
use crate::Result;
use crate::records::{Backup, BucketCopy, Loss};
use protocol::bucket_settings::SettingKind;
use protocol::functions::{BUCKET_PREFIX, bucket_for};
use protocol::metadata::Bucket;
use std::collections::{HashMap, HashSet};
use stored_functions::Grant;

impl Restore<'_> {
    /// Adds the programs of the `chosen` buckets. A function grants access, so a bucket that still
    /// exists gets them only with `--with-keys`. Removes the programs of a bucket whose name
    /// someone else has taken, who could read and run them.
    ///
    /// The console restores one bucket, and has no `--with-keys`. If it recreates both buckets, this
    /// also returns the access key of the functions, which was deleted with them.
    pub(super) async fn with_programs<'a>(
        &mut self,
        backup: &'a Backup,
        chosen: &[&BucketCopy],
        existing: &HashMap<String, Bucket>,
        progress: &Progress<'_>,
    ) -> Result<(Vec<&'a BucketCopy>, Option<String>)> {
        let surviving = |name: &str| {
            existing
                .get(name)
                .filter(|known| known.hash_key != progress.hash_key(name))
        };
        let mut key = None;
        let mut names: HashSet<_> = chosen.iter().map(|copy| copy.bucket.name.clone()).collect();
        let sources: HashSet<_> = backup
            .bucket_names()
            .filter_map(|name| name.strip_prefix(BUCKET_PREFIX))
            .collect();
        for source in backup
            .buckets
            .iter()
            .filter(|copy| sources.contains(&*copy.bucket.name))
        {
            let (name, programs) = (&source.bucket.name, bucket_for(&source.bucket.name));
            let known = surviving(name);
            if let Some(known) = known
                && self.is_foreign(known, &source.bucket).await?
            {
                if names.remove(&programs) {
                    let why =
                        format!("another bucket has the name {name}; use --as with a new name");
                    self.result.lost.push(Loss::in_bucket(&programs, &why));
                }
            } else if names.contains(name)
                && let Some(document) = source.setting(SettingKind::Functions)
                && let Ok(grant) = serde_json::from_slice::<Grant>(document)
                && grant.bucket == *name
                && (self.with_keys || known.is_none())
            {
                if self.is_console && surviving(&programs).is_none() {
                    key = Some(grant.access_key);
                } else if !self.with_keys {
                    self.result.notes.push(format!(
                        "To start the functions of bucket {name}, run `trousseau function allow {name}`."
                    ));
                }
                names.insert(programs);
            }
        }
        let copies = backup
            .buckets
            .iter()
            .filter(|copy| names.contains(&copy.bucket.name));
        Ok((copies.collect(), key))
    }
}
