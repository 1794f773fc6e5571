//! Reads many rows of the registry in batches, because a gateway sends each call to another node.
//! Each function converts the replies as they arrive, so that large documents do not accumulate.

use console::Console;
use console::report::CommandError;
use futures_util::{StreamExt, TryStreamExt, stream};
use protocol::bucket_settings::{SettingKind, SettingKinds};
use protocol::metadata::{Authorization, BucketId, LOOKUPS_MAX, Lookup, Request, request};
use std::collections::BTreeMap;

/// The number of batches that are in flight at a time.
const BATCHES_MAX: usize = 4;

/// The converted replies, in order. The default stands for a bucket that was just deleted.
pub(crate) async fn read<R: Request + Into<Lookup>, T: Default>(
    console: &Console,
    requests: impl Iterator<Item = R>,
    convert: impl Fn(R::Reply) -> T,
) -> Result<Vec<T>, CommandError> {
    let (lookups, convert) = (Vec::from_iter(requests.map(Into::<Lookup>::into)), &convert);
    let batches = lookups.chunks(LOOKUPS_MAX).map(|mut pending| async move {
        let mut found = Vec::new();
        while !pending.is_empty() {
            let lookups = pending.to_vec();
            let batch = console.read(request::LookUp { lookups }).await?;
            let replies = batch.unpack::<R>(&mut pending)?.into_iter();
            found.extend(replies.map(|reply| reply.map(convert).unwrap_or_default()));
        }
        Ok::<_, CommandError>(found)
    });
    stream::iter(batches)
        .buffered(BATCHES_MAX)
        .try_concat()
        .await
}

/// Looks up buckets with their policies and the kinds of their settings.
pub(crate) async fn buckets<T: Default>(
    console: &Console,
    names: impl Iterator<Item = impl Into<String>>,
    convert: impl Fn(Authorization) -> T,
) -> Result<Vec<T>, CommandError> {
    let requests = names.map(|name| request::Authorize {
        access_key: None,
        bucket: Some(name.into()),
    });
    read(console, requests, convert).await
}

/// One setting of those buckets that have it, unless `parse` returns `None`.
pub(crate) async fn settings<T>(
    console: &Console,
    buckets: impl Iterator<Item = (BucketId, SettingKinds)>,
    kind: SettingKind,
    parse: impl Fn(&[u8]) -> Option<T>,
) -> Result<BTreeMap<BucketId, T>, CommandError> {
    let ids = Vec::from_iter(buckets.filter_map(|(id, kinds)| kinds.has(kind).then_some(id)));
    let requests = ids
        .iter()
        .map(|&bucket| request::GetBucketSetting { bucket, kind });
    let found = read(console, requests, |document| parse(&document?)).await?;
    let found = ids.into_iter().zip(found);
    Ok(found.filter_map(|(id, one)| Some((id, one?))).collect())
}
