//! Lists a read-through bucket: the old store's keys, overlaid with clients' local changes.

use crate::{BucketImport, Failure, Result, with_context};
use protocol::import::Origin;
use protocol::metadata::request::ListObjects;
use protocol::metadata::{After, Entries, Entry, PAGE_MAX};
use std::collections::BTreeMap;

/// The maximum total size of a page's entries, so that the page fits into a message.
const PAGE_BYTES_MAX: usize = 100 * 1024;
/// The page size when searching for a key that no client has deleted.
const SEARCH_PAGE: u32 = 100;

/// Maps a name to its entry in the old store and its entry in this store.
type Candidates = BTreeMap<String, (Option<Entry>, Option<Entry>)>;

impl BucketImport<'_> {
    /// A page as in [`ListObjects`]. It can be empty even if more entries follow.
    pub async fn list(
        &self,
        (prefix, delimiter): (&str, &str),
        after: Option<After>,
        limit: u32,
    ) -> Result<(Entries, Option<After>)> {
        let limit = limit.clamp(1, PAGE_MAX);
        let (candidates, mut origins, end) =
            self.candidates((prefix, delimiter), after, limit).await?;
        let is_prefix = |(old, local): &(Option<Entry>, Option<Entry>)| {
            matches!(old.as_ref().or(local.as_ref()), Some(Entry::Prefix(_)))
        };
        for are_prefixes in [false, true] {
            let names = candidates.iter().filter(|(name, entries)| {
                is_prefix(entries) == are_prefixes && !origins.contains_key(*name)
            });
            let names = Vec::from_iter(names.map(|(name, _)| name.clone()));
            let found = self.origins(&names, are_prefixes).await?;
            origins.extend(names.into_iter().zip(found));
        }
        let (mut entries, mut last) = (Entries::default(), None);
        for (name, candidate) in candidates {
            let is_changed = origins.get(&name) == Some(&Origin::Client);
            let entry = match candidate {
                (_, Some(common @ Entry::Prefix(_))) => Some(common),
                (Some(common @ Entry::Prefix(_)), None) if is_changed => {
                    self.has_unchanged_key(&name).await?.then_some(common)
                }
                (_, local) if is_changed => local,
                (old, _) => old,
            };
            let Some(entry) = entry else { continue };
            if entries.count() == limit as usize || !entries.push(&entry, PAGE_BYTES_MAX) {
                return Ok((entries, last));
            }
            last = Some(entry.after());
        }
        Ok((entries, end))
    }

    /// Fetches a page from each store. Returns the entries up to the last position that both pages
    /// cover, the origins of the old store's keys, and that position.
    async fn candidates(
        &self,
        (prefix, delimiter): (&str, &str),
        after: Option<After>,
        limit: u32,
    ) -> Result<(Candidates, BTreeMap<String, Origin>, Option<After>)> {
        let old = self
            .source
            .objects((prefix, delimiter), after.as_ref(), limit)
            .await?;
        // Fetch the origins before the local listing; otherwise a key that a client writes in
        // between would seem deleted.
        let keys = Vec::from_iter(old.versions.iter().map(|(key, _)| key.clone()));
        let origins = self.origins(&keys, false).await?;
        let origins = keys.into_iter().zip(origins).collect();
        let request = ListObjects {
            bucket: self.bucket.id,
            prefix: prefix.into(),
            delimiter: delimiter.into(),
            after,
            limit,
        };
        let (local, _) = self.node.get(request).await?;
        let objects = old.versions.into_iter().filter_map(|(key, version)| {
            let (size, etag) = version.object?;
            Some(Entry::Object {
                key,
                size,
                etag,
                modified_ms: version.modified_ms,
                checksum: None,
            })
        });
        let mut candidates = Candidates::new();
        for entry in objects.chain(old.prefixes.into_iter().map(Entry::Prefix)) {
            candidates.insert(name_of(&entry.after()).into(), (Some(entry), None));
        }
        let old_end = candidates
            .values()
            .next_back()
            .and_then(|(old, _)| old.as_ref());
        let old_end = old_end.filter(|_| old.is_truncated).map(Entry::after);
        if old.is_truncated && old_end.is_none() {
            return Err(Failure("the listing does not advance".into()));
        }
        for entry in local.entries.to_vec().map_err(with_context("metadata"))? {
            let candidate = candidates
                .entry(name_of(&entry.after()).into())
                .or_default();
            candidate.1 = Some(entry);
        }
        let ends = old_end.into_iter().chain(local.next);
        let end = ends.min_by(|one, other| name_of(one).cmp(name_of(other)));
        candidates.retain(|name, _| end.as_ref().is_none_or(|end| name.as_str() <= name_of(end)));
        Ok((candidates, origins, end))
    }

    /// Whether the old store has a key with this prefix that no client has deleted here.
    async fn has_unchanged_key(&self, prefix: &str) -> Result<bool> {
        let mut after = None;
        loop {
            let page = self
                .source
                .objects((prefix, ""), after.as_ref(), SEARCH_PAGE)
                .await?;
            let mut keys = Vec::from_iter(page.versions.into_iter().map(|(key, _)| key));
            let origins = self.origins(&keys, false).await?;
            if origins.iter().any(|origin| *origin != Origin::Client) {
                return Ok(true);
            }
            after = keys.pop().filter(|_| page.is_truncated).map(After::Key);
            if after.is_none() {
                return Ok(false);
            }
        }
    }
}

fn name_of(position: &After) -> &str {
    let (After::Key(name) | After::Prefix(name)) = position;
    name
}
