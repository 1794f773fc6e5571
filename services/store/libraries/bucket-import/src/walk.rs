//! Lists the keys of either store with their versions, and pairs up the two listings.

use crate::listing::{Version, assign_orders};
use crate::{BucketImport, Node, Result, Source};
use futures_util::{Stream, stream};
use protocol::metadata::request::ListVersions;
use protocol::metadata::{AfterVersion, BucketId, PAGE_MAX, VersionEntry, VersionId};
use std::collections::VecDeque;

/// The page size for the versions of one key. The page also includes keys that have this key as a
/// prefix.
const KEY_PAGE: u32 = 20;

/// A key with its versions in both stores, each from the newest to the oldest.
pub(crate) struct Pair {
    pub(crate) key: String,
    pub(crate) old: Vec<Version>,
    pub(crate) local: Vec<Version>,
}

impl Pair {
    /// Whether the listings show no difference.
    pub(crate) fn matches(&self) -> bool {
        self.old.len() == self.local.len()
            && self
                .old
                .iter()
                .zip(&self.local)
                .all(|(old, local)| old.matches(local))
    }
}

/// A store, with the position at which its listing continues.
enum Side<'a> {
    Old(&'a Source, (Option<String>, Option<String>)),
    Local(&'a Node, BucketId, Option<AfterVersion>),
}

/// The keys with a prefix, in order.
struct Keys<'a> {
    side: Side<'a>,
    prefix: &'a str,
    page_size: u32,
    listed: VecDeque<(String, Version)>,
    has_more: bool,
    /// Whether [`Self::take`] stops at the end of a page once it has seen every version with the
    /// newest timestamp.
    is_newest_only: bool,
}

impl Keys<'_> {
    async fn peek(&mut self) -> Result<Option<&str>> {
        while self.listed.is_empty() && self.has_more {
            self.fetch().await?;
        }
        Ok(self.listed.front().map(|(key, _)| key.as_str()))
    }

    /// The versions of `key`, if it is the next key.
    async fn take(&mut self, key: &str) -> Result<Vec<Version>> {
        let has_one_version = matches!(self.side, Side::Old(source, _) if !source.is_versioned);
        let mut versions: Vec<Version> = Vec::new();
        while (versions.is_empty() || !has_one_version) && self.peek().await? == Some(key) {
            versions.extend(self.listed.pop_front().map(|(_, version)| version));
            let (Some(newest), Some(last)) =
                (versions.iter().find(|one| one.is_latest), versions.last())
            else {
                continue;
            };
            // The versions within a page may be in any order.
            if self.is_newest_only
                && self.listed.is_empty()
                && last.modified_ms < newest.modified_ms
            {
                break;
            }
        }
        if let Side::Old(..) = self.side {
            assign_orders(&mut versions);
        }
        Ok(versions)
    }

    async fn fetch(&mut self) -> Result<()> {
        match &mut self.side {
            Side::Old(source, markers) => {
                let page = source
                    .versions(self.prefix, markers, self.page_size)
                    .await?;
                self.listed.extend(page.versions);
                (*markers, self.has_more) = (page.markers, page.is_truncated);
            }
            Side::Local(node, bucket, after) => {
                let request = ListVersions {
                    bucket: *bucket,
                    prefix: self.prefix.into(),
                    delimiter: String::new(),
                    after: after.take(),
                    limit: self.page_size,
                };
                let (page, _) = node.get(request).await?;
                self.listed
                    .extend(page.entries.into_iter().filter_map(local_version));
                self.has_more = page.next.is_some();
                *after = page.next;
            }
        }
        Ok(())
    }
}

fn local_version(entry: VersionEntry) -> Option<(String, Version)> {
    let (key, id, is_latest, modified_ms, object) = match entry {
        VersionEntry::Object {
            key,
            version,
            latest,
            size,
            etag,
            modified_ms,
            ..
        } => (key, version, latest, modified_ms, Some((size, etag))),
        VersionEntry::Marker {
            key,
            version,
            latest,
            modified_ms,
        } => (key, version, latest, modified_ms, None),
        VersionEntry::Prefix(_) => return None,
    };
    let version = Version {
        name: Some(id.to_string()),
        order: match id {
            VersionId::Number(order) => order,
            VersionId::Null => 0,
        },
        modified_ms,
        is_latest,
        object,
    };
    Some((key, version))
}

impl BucketImport<'_> {
    fn keys<'a>(&'a self, prefix: &'a str, page_size: u32) -> [Keys<'a>; 2] {
        let old = Side::Old(&self.source, (None, None));
        [old, Side::Local(self.node, self.bucket.id, None)].map(|side| Keys {
            side,
            prefix,
            page_size,
            listed: VecDeque::new(),
            has_more: true,
            is_newest_only: false,
        })
    }

    /// The present versions of one key.
    pub(crate) async fn pair(&self, key: &str) -> Result<Pair> {
        self.list_key(key, false).await
    }

    /// As [`Self::pair`], but may leave out versions that are not the newest.
    pub(crate) async fn newest_pair(&self, key: &str) -> Result<Pair> {
        self.list_key(key, true).await
    }

    async fn list_key(&self, key: &str, is_newest_only: bool) -> Result<Pair> {
        let [mut old, mut local] = self.keys(key, KEY_PAGE).map(|keys| Keys {
            is_newest_only,
            ..keys
        });
        if !self.source.is_versioned {
            // MinIO answers this without reading the directory.
            old.page_size = 1;
        }
        let mut pair = Pair {
            key: key.into(),
            old: old.take(key).await?,
            local: local.take(key).await?,
        };
        self.add_hidden_version(&mut pair).await?;
        Ok(pair)
    }

    /// All keys with a prefix that either store has. Only a page of each listing is in memory.
    pub(crate) fn pairs<'a>(&'a self, prefix: &'a str) -> impl Stream<Item = Result<Pair>> + 'a {
        stream::try_unfold(self.keys(prefix, PAGE_MAX), async |[mut old, mut local]| {
            let next = old
                .peek()
                .await?
                .into_iter()
                .chain(local.peek().await?)
                .min();
            let Some(key) = next.map(str::to_owned) else {
                return Ok(None);
            };
            let pair = Pair {
                old: old.take(&key).await?,
                local: local.take(&key).await?,
                key,
            };
            Ok(Some((pair, [old, local])))
        })
    }
}
