//! The batched reads of commands; see [`members::lookups`].

use console::Console;
use console::report::CommandError;
use protocol::bucket_settings::{SettingKind, SettingKinds};
use protocol::metadata::{Authorization, BucketId, Lookup, Request, request};
use std::collections::BTreeMap;

/// The converted replies, in order. The default stands for a bucket that was just deleted.
pub(crate) async fn read<R: Request + Into<Lookup>, T: Default>(
    console: &Console,
    requests: impl Iterator<Item = R>,
    convert: impl Fn(R::Reply) -> T,
) -> Result<Vec<T>, CommandError> {
    let send = |batch| console.read(batch);
    let convert = |reply: Option<R::Reply>| reply.map(&convert).unwrap_or_default();
    members::lookups::read(requests, send, convert, CommandError::from).await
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
