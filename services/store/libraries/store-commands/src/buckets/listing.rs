//! Reads all buckets with their usage. The names come from the registry, and the usage from the
//! leaders of the buckets' shards, which may be in other homes.

use console::Console;
use console::report::CommandError;
use futures_util::{TryStreamExt, stream};
use protocol::metadata::reply::Buckets;
use protocol::metadata::{Bucket, BucketUsage, PAGE_MAX, Totals, request};
use std::pin::pin;

/// The number of pages whose usage is read at a time.
const PAGES_MAX: usize = 6;

/// The buckets after `after`, and the position of the next page. With an access key, only the
/// buckets on which it has a right.
pub(super) async fn page(
    console: &Console,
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

/// Reads the usage of at most [`PAGE_MAX`] buckets.
pub(super) async fn with_usage(
    console: &Console,
    buckets: Vec<Bucket>,
) -> Result<Vec<(Bucket, BucketUsage)>, CommandError> {
    let request = request::GetBucketStates {
        buckets: buckets.iter().map(|bucket| bucket.id).collect(),
        for_backup: false,
    };
    let states = console.read(request).await?.into_iter();
    let usage = states.map(|state| state.map(|state| state.usage).unwrap_or_default());
    Ok(buckets.into_iter().zip(usage).collect())
}

/// Visits the buckets of all [`page`]s in order.
pub(crate) async fn each(
    console: &Console,
    access_key: Option<&str>,
    mut visit: impl FnMut(&Bucket, &BucketUsage),
) -> Result<(), CommandError> {
    let pages = stream::try_unfold(Some(None), |position| async move {
        let Some(after) = position else {
            return Ok::<_, CommandError>(None);
        };
        let (buckets, next) = page(console, access_key, after, PAGE_MAX).await?;
        Ok(Some((with_usage(console, buckets), next.map(Some))))
    });
    let mut pages = pin!(pages.try_buffered(PAGES_MAX));
    while let Some(buckets) = pages.try_next().await? {
        buckets.iter().for_each(|(one, usage)| visit(one, usage));
    }
    Ok(())
}

/// The usage of all buckets together.
pub(crate) async fn totals(console: &Console) -> Result<Totals, CommandError> {
    if let Some(totals) = console.read(request::GetTotals { shard: None }).await? {
        return Ok(totals);
    }
    let mut totals = Totals::default();
    each(console, None, |_, usage| totals.include(*usage)).await?;
    Ok(totals)
}
