//! Objects that MinIO serves but does not list: `a/b`, while `a` is an object or a delete marker.
//! No S3 request enumerates them, so their names come from clients or from the operator.

use crate::listing::{Version, assign_orders};
use crate::source::text;
use crate::walk::Pair;
use crate::{BucketImport, Failure, Result};
use futures_util::{StreamExt, TryStreamExt, stream};
use protocol::import::Origin;
use s3_client::streaming::refusal;
use s3_wire::dates::parse_http_date;
use s3_wire::names::check_key;
use std::collections::BTreeMap;

pub(crate) const WARNING: &str = "MinIO does not list an object a/b while a exists or has a delete marker. Such objects cannot be found by listing, and are missing here if there are any. To copy them, add --keys to --finish: see docs/operations/import.md#objects-that-minio-does-not-list";

/// Nothing can verify the file of `--keys`.
pub(crate) const KEY_LIST_WARNING: &str = "Objects that MinIO does not list were copied only if the file of --keys names them. Keep the old store unless that file is complete";

/// The file of `--keys`: the keys of each old bucket.
#[derive(Debug, Default)]
pub struct KeyList(BTreeMap<String, Vec<String>>);

impl KeyList {
    /// Each line is `BUCKET/KEY`, or the path of a file `xl.meta` relative to a drive of MinIO.
    pub fn parse(text: &str) -> Result<Self> {
        let mut list = Self::default();
        for (number, line) in (1..).zip(text.lines()).filter(|(_, line)| !line.is_empty()) {
            let path = line.trim_suffix("/xl.meta");
            let (bucket, key) = path
                .trim_start_matches("./")
                .split_once('/')
                .unwrap_or_default();
            let key = key.trim_start_matches('/');
            let key = key
                .strip_suffix("__XLDIR__")
                .map_or(key.into(), |folder| format!("{folder}/"));
            if bucket.is_empty() || key.is_empty() || check_key(&key).is_err() {
                return Err(Failure(format!("line {number}: expected BUCKET/KEY")));
            }
            list.0.entry(bucket.into()).or_default().push(key);
        }
        Ok(list)
    }

    pub(crate) fn of(&self, bucket: &str) -> &[String] {
        self.0.get(bucket).map_or(&[], Vec::as_slice)
    }
}

impl BucketImport<'_> {
    pub(crate) fn may_be_hidden(&self, key: &str) -> bool {
        let path = key.trim_suffix('/');
        let is_valid = path.split('/').all(|name| !matches!(name, "" | "." | ".."));
        self.record.is_minio && is_valid && path.contains('/')
    }

    /// The key that hides `key` from the listing of the old bucket, if there is one.
    pub async fn hiding_parent<'k>(&self, key: &'k str) -> Result<Option<&'k str>> {
        if !self.may_be_hidden(key) {
            return Ok(None);
        }
        let slashes = key.trim_end_matches('/').match_indices('/');
        for parent in slashes.filter_map(|(at, _)| key.get(..at)) {
            let response = self.source.head(parent).await?;
            if response.status().is_success()
                || text(response.headers(), "x-amz-delete-marker") == Some("true")
            {
                return Ok(Some(parent));
            }
        }
        Ok(None)
    }

    /// Looks up the current version of a key that the old store has not listed.
    pub(crate) async fn add_hidden_version(&self, pair: &mut Pair) -> Result<()> {
        if !pair.old.is_empty() || !self.may_be_hidden(&pair.key) {
            return Ok(());
        }
        let response = self.source.head(&pair.key).await?;
        match response.status().as_u16() {
            200 => {}
            400 | 404 | 405 => return Ok(()),
            _ => return Err(refusal(&response)),
        }
        let header = |name| text(response.headers(), name);
        let version = || {
            let etag = header("etag")?.trim_matches('"').into();
            let name = header("x-amz-version-id").unwrap_or("null");
            Some(Version {
                name: self.source.is_versioned.then(|| name.into()),
                order: 0,
                modified_ms: parse_http_date(header("last-modified")?)? * 1_000,
                is_latest: true,
                object: Some((header("content-length")?.parse().ok()?, etag)),
            })
        };
        let mut version = version().ok_or_else(|| Failure("invalid response to HEAD".into()))?;
        // MinIO answers a listing of one key by a lookup, which also gives the milliseconds.
        let page = self.source.objects((&pair.key, ""), None, 1).await?;
        if let Some((key, listed)) = page.versions.first()
            && (key, &listed.object) == (&pair.key, &version.object)
        {
            version.modified_ms = listed.modified_ms;
        }
        // Copies of older versions stay, because the old store may still have them.
        pair.local
            .retain(|copy| copy.modified_ms >= version.modified_ms || copy.id() == version.id());
        pair.old.push(version);
        assign_orders(&mut pair.old);
        Ok(())
    }

    /// Copies those of `keys` that a pass has not found.
    pub(crate) async fn copy_named(&self, keys: &[String]) -> Result<()> {
        let origins = keys.iter().zip(self.origins(keys, false).await?);
        let missing =
            origins.filter_map(|(key, origin)| (origin == Origin::Unknown).then_some(key));
        let copy = async |key: &String| {
            let copied = self.copy_key(key).await;
            copied.map_err(|why| Failure(format!("{key:?} was not copied: {why}")))?;
            if self.origin(key).await? == Origin::Unknown {
                let text = "Named by --keys, but not copied: the old store has no current version, or needs a client's key (SSE-C)";
                self.progress
                    .warn(&format!("{}/{key}", self.bucket.name), text);
            }
            Ok(())
        };
        let keys = stream::iter(missing).map(Ok);
        keys.try_for_each_concurrent(self.progress.parallel, copy)
            .await
    }

    /// Warns that a listed key may hide others.
    pub(crate) fn warn_of_hidden(&self, pair: &Pair) {
        let (name, Some(newest)) = (&self.bucket.name, pair.old.first()) else {
            return;
        };
        self.progress.warn(name, WARNING);
        if newest.object.is_none() && !pair.key.ends_with('/') {
            let text = "Below a deleted key, so MinIO does not list any objects that are there";
            self.progress.warn(&format!("{name}/{}/", pair.key), text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_list_takes_keys_and_paths_on_a_drive() {
        let list = KeyList::parse("b//a b\r\n\n./b/c/d/xl.meta\nb/e__XLDIR__/xl.meta").unwrap();
        assert_eq!(list.of("b"), ["a b", "c/d", "e/"]);
        for line in ["b", "b/", "/srv/minio/b/a/xl.meta"] {
            assert!(KeyList::parse(line).is_err(), "{line}");
        }
    }

    proptest::proptest! {
        #[test]
        fn no_line_of_a_key_list_is_dropped(text in "([aé./\n]|/xl[.]meta|__XLDIR__){0,20}") {
            if let Ok(list) = KeyList::parse(&text) {
                assert_eq!(list.0.values().flatten().count(), text.split_whitespace().count());
            }
        }
    }
}
