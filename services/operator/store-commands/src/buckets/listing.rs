//! Reads all buckets with their usage. The names come from the registry, and the usage from the
//! leaders of the buckets' shards, which may be in other homes.

use console::report::CommandError;
use console::{Console, ReadOnlyConsole};
use futures_util::{StreamExt, TryStreamExt, stream};
use protocol::metadata::reply::Buckets;
use protocol::metadata::{
    Bucket, BucketId, BucketState, BucketUsage, Footprint, PAGE_MAX, StateDetail, Totals, request,
};
use std::collections::BTreeMap;
use std::pin::pin;

/// The number of pages whose usage is read at a time.
const PAGES_MAX: usize = 6;

/// The buckets after `after`, and the position of the next page. With an access key, only the
/// buckets on which it has a right.
pub(crate) async fn page(
    console: &ReadOnlyConsole,
    access_key: Option<&str>,
    after: Option<String>,
    limit: u32,
) -> Result<(Vec<Bucket>, Option<String>), CommandError> {
    let page = request::ListBuckets {
        access_key: access_key.map(String::from),
        after,
        limit,
    };
    let Buckets { buckets, more } = console.read(page).await?;
    let buckets = Vec::from_iter(buckets.into_iter().map(|(bucket, _)| bucket));
    let next = buckets.last().filter(|_| more).map(|one| one.name.clone());
    Ok((buckets, next))
}

/// Reads the states of at most [`PAGE_MAX`] buckets; `None` for one that was just deleted.
pub(crate) async fn with_states(
    console: &ReadOnlyConsole,
    buckets: Vec<Bucket>,
    detail: StateDetail,
) -> Result<Vec<(Bucket, Option<BucketState>)>, CommandError> {
    let request = request::GetBucketStates {
        buckets: buckets.iter().map(|bucket| bucket.id).collect(),
        detail,
    };
    let states = console.read(request).await?;
    Ok(buckets.into_iter().zip(states).collect())
}

/// The footprint of each of these buckets, including the bucket with its functions.
pub(crate) async fn footprints(
    console: &Console,
    buckets: &[BucketId],
) -> Result<BTreeMap<BucketId, Footprint>, CommandError> {
    let pages = buckets.chunks(PAGE_MAX as usize);
    let pages = stream::iter(pages).map(|page| footprint_parts(console, page));
    let mut pages = pin!(pages.buffer_unordered(PAGES_MAX));
    let mut all: BTreeMap<BucketId, Footprint> = BTreeMap::new();
    while let Some(found) = pages.try_next().await? {
        for (id, footprint) in found {
            let total = all.entry(id).or_default();
            *total = total.plus(footprint.unwrap_or_default());
        }
    }
    Ok(all)
}

/// The footprints of a page of buckets, and those of their functions under the same ids.
async fn footprint_parts(
    console: &Console,
    page: &[BucketId],
) -> Result<Vec<(BucketId, Option<Footprint>)>, CommandError> {
    let detail = StateDetail::Footprint;
    let read = |buckets| console.read(request::GetBucketStates { buckets, detail });
    let (mut found, mut sources, mut programs) = (Vec::new(), Vec::new(), Vec::new());
    for (id, state) in page.iter().zip(read(page.to_vec()).await?) {
        let Some(state) = state else { continue };
        found.push((*id, state.footprint));
        if let Some(bucket) = state.programs {
            sources.push(*id);
            programs.push(bucket);
        }
    }
    if !programs.is_empty() {
        let states = read(programs).await?.into_iter();
        found.extend(
            sources
                .into_iter()
                .zip(states.map(|state| state?.footprint)),
        );
    }
    Ok(found)
}

/// Visits the buckets of all [`page`]s in order.
pub(crate) async fn each(
    console: &ReadOnlyConsole,
    access_key: Option<&str>,
    mut visit: impl FnMut(&Bucket, &BucketUsage),
) -> Result<(), CommandError> {
    let pages = stream::try_unfold(Some(None), |position| async move {
        let Some(after) = position else {
            return Ok::<_, CommandError>(None);
        };
        let (buckets, next) = page(console, access_key, after, PAGE_MAX).await?;
        let states = with_states(console, buckets, StateDetail::None);
        Ok(Some((states, next.map(Some))))
    });
    let mut pages = pin!(pages.try_buffered(PAGES_MAX));
    while let Some(buckets) = pages.try_next().await? {
        for (bucket, state) in buckets {
            visit(&bucket, &state.map(|state| state.usage).unwrap_or_default());
        }
    }
    Ok(())
}

/// The usage of all buckets together.
pub(crate) async fn totals(console: &ReadOnlyConsole) -> Result<Totals, CommandError> {
    if let Some(totals) = console.read(request::GetTotals { shard: None }).await? {
        return Ok(totals);
    }
    let mut totals = Totals::default();
    each(console, None, |_, usage| totals.include(*usage)).await?;
    Ok(totals)
}
