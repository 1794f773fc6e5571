//! Chooses the buckets to import. Garage lists a bucket once for each of its names, and these must
//! become aliases, not copies.

use crate::listing::{Page, parse_buckets};
use crate::settings::Settings;
use crate::{Failure, Node, Progress, Record, Result, Source, records, with_context};
use backup_repository::concurrently;
use http::Method;
use protocol::metadata::request::ListVersions;
use protocol::metadata::{Bucket, BucketId};
use s3_client::streaming::{Request, Store, refusal};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// The number of objects sampled to decide whether two names refer to the same bucket.
const SAMPLE_OBJECTS: u32 = 100;

/// A bucket of the old store.
#[derive(Clone)]
pub(crate) struct Target {
    /// Its name in the old store.
    pub(crate) name: String,
    /// Its other names in the old store that do not exist here yet.
    pub(crate) aliases: Vec<String>,
    pub(crate) created_ms: Option<u64>,
    /// The bucket here that has one of its names.
    pub(crate) local: Option<Bucket>,
}

/// The state of a bucket here that the old store does not list.
enum Unlisted {
    Unfinished,
    /// Its import has finished, or is from another store.
    Imported,
    /// It has no objects in the last pass.
    Empty,
    NotImported,
}

/// The buckets that the key can list, each with its creation time. Also detects the store's region.
/// With `is_required`, fails if the key is not allowed to list buckets.
pub(crate) async fn list_buckets(
    store: &mut Store,
    is_required: bool,
) -> Result<BTreeMap<String, Option<u64>>> {
    let request = Request::new(Method::GET, "", None);
    let mut response = store.fetch(&request).await?;
    if response.status() == 400 && store.adopt_region(&response) {
        response = store.fetch(&request).await?;
    }
    buckets_in(&response, store, is_required)
}

/// The creation time of a bucket, if the key can list it.
pub(crate) async fn creation_time(source: &Source) -> Result<Option<u64>> {
    let response = source
        .store
        .fetch(&Request::new(Method::GET, "", None))
        .await?;
    let mut buckets = buckets_in(&response, &source.store, false)?;
    Ok(buckets.remove(&source.bucket).flatten())
}

fn buckets_in(
    response: &http::Response<Vec<u8>>,
    store: &Store,
    is_required: bool,
) -> Result<BTreeMap<String, Option<u64>>> {
    let buckets = match response.status().as_u16() {
        200 => parse_buckets(response.body()),
        403 if !is_required => Ok(Vec::new()),
        _ => Err(refusal(response)),
    };
    Ok(buckets
        .map_err(with_context(&store.account().endpoint))?
        .into_iter()
        .collect())
}

/// One target for each bucket that `names` refer to; for all buckets if there are no names.
pub(crate) async fn targets(
    (node, store): (&Node, &Rc<Store>),
    (settings, progress): (&Settings<'_>, &Progress),
    mut listed: BTreeMap<String, Option<u64>>,
    names: &[String],
) -> Result<Vec<Target>> {
    let local = node.buckets().await?;
    let named = local.iter().flat_map(|bucket| {
        let names = bucket.aliases.iter().chain([&bucket.name]);
        names.map(move |name| (name, bucket))
    });
    let named = BTreeMap::from_iter(named);
    for name in names {
        listed.entry(name.clone()).or_default();
    }
    let is_wanted = |name: &String| names.is_empty() || names.contains(name);
    let wanted_times = BTreeSet::from_iter(
        listed
            .iter()
            .filter(|(name, _)| is_wanted(name))
            .map(|(_, ms)| *ms),
    );
    let mut by_time: BTreeMap<Option<u64>, Vec<Target>> = BTreeMap::new();
    for (name, created_ms) in listed
        .into_iter()
        .filter(|(_, ms)| wanted_times.contains(ms))
    {
        by_time.entry(created_ms).or_default().push(Target {
            local: named.get(&name).copied().cloned(),
            name,
            aliases: Vec::new(),
            created_ms,
        });
    }
    let mut targets = Vec::new();
    for mut group in by_time.into_values() {
        // Sort the local bucket's own name first, then its aliases, then new names.
        group.sort_by_key(|one| {
            let is_alias = one.local.as_ref().map(|bucket| bucket.name != one.name);
            (is_alias.is_none(), is_alias, !is_wanted(&one.name))
        });
        let mut distinct: Vec<(Target, bool)> = Vec::new();
        'names: for one in group {
            for (first, is_chosen) in &mut distinct {
                if is_same_bucket(store, (settings, progress), first, &one).await? {
                    *is_chosen |= is_wanted(&one.name);
                    first
                        .aliases
                        .extend(one.local.is_none().then_some(one.name));
                    continue 'names;
                }
            }
            let is_chosen = is_wanted(&one.name);
            distinct.push((one, is_chosen));
        }
        targets.extend(
            distinct
                .into_iter()
                .filter_map(|(one, is_chosen)| is_chosen.then_some(one)),
        );
    }
    if targets.is_empty() {
        return Err(Failure(
            "the key can list no bucket; give it rights in the old store".into(),
        ));
    }
    targets.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(targets)
}

/// Reports the buckets here that `--all` misses, because the old store does not list them for this
/// key. Without this, a missing permission there would silently leave a bucket empty.
pub(crate) async fn report_unlisted(
    node: &Node,
    endpoint: &str,
    targets: &[Target],
    is_last_pass: bool,
    progress: &Progress,
) -> Result<()> {
    let listed = targets
        .iter()
        .filter_map(|one| Some(one.local.as_ref()?.id));
    let listed = BTreeSet::from_iter(listed);
    let mut buckets = node.buckets().await?;
    buckets.retain(|one| !listed.contains(&one.id));
    let reads = buckets.iter().map(|bucket| async move {
        Ok(match Record::load(node, bucket.id).await? {
            Some(record) if record.endpoint == endpoint => Unlisted::Unfinished,
            Some(_) => Unlisted::Imported,
            None if records::is_finished(node, bucket.id).await? => Unlisted::Imported,
            None if is_last_pass && !has_objects(node, bucket.id).await? => Unlisted::Empty,
            None => Unlisted::NotImported,
        })
    });
    for (bucket, state) in buckets.iter().zip(concurrently(reads).await?) {
        match state {
            Unlisted::Unfinished => progress.problem(
                &bucket.name,
                "its import is unfinished, but the old store no longer lists it; --abort keeps what was copied",
            ),
            Unlisted::Imported => {}
            // `key import` has probably created it, so the old store must not be turned off.
            Unlisted::Empty => progress.problem(
                &bucket.name,
                "it is empty here, and the old store does not list it for this key. If it exists there, give the key rights on it",
            ),
            Unlisted::NotImported => progress.note(
                &bucket.name,
                "Not imported, because the old store lists no bucket of this name for this key",
            ),
        }
    }
    Ok(())
}

/// Whether a bucket here has any version.
pub(crate) async fn has_objects(node: &Node, bucket: BucketId) -> Result<bool> {
    let request = ListVersions {
        bucket,
        prefix: String::new(),
        delimiter: String::new(),
        after: None,
        limit: 1,
    };
    Ok(!node.get(request).await?.0.entries.is_empty())
}

/// Whether two names with the same creation time belong to one bucket.
async fn is_same_bucket(
    store: &Rc<Store>,
    (settings, progress): (&Settings<'_>, &Progress),
    first: &Target,
    other: &Target,
) -> Result<bool> {
    if let (Some(one), Some(other)) = (&first.local, &other.local) {
        return Ok(one.id == other.id);
    }
    if first.created_ms.is_none() || !settings.lacks_policies(&first.name).await {
        return Ok(false);
    }
    let sample = async |target: &Target| -> Result<Page> {
        let source = Source {
            store: store.clone(),
            bucket: target.name.clone(),
            is_versioned: false,
        };
        let page = source.objects(("", ""), None, SAMPLE_OBJECTS).await;
        page.map_err(with_context(&target.name))
    };
    let (ours, theirs) = (sample(first).await?.versions, sample(other).await?.versions);
    if ours.is_empty() && theirs.is_empty() {
        let text = format!(
            "Possibly an alias of {}, but empty, so imported as a bucket of its own",
            first.name
        );
        progress.note(&other.name, text);
    }
    // One common object suffices, because clients may write between the two listings.
    Ok(ours.iter().any(|object| theirs.contains(object)))
}
