//! Reads many rows of the registry in batches, because a gateway sends each call to another node.

use futures_util::{StreamExt, TryStreamExt, stream};
use protocol::metadata::{LOOKUPS_MAX, Lookup, MetadataError, Request, reply, request};

/// The number of batches that are in flight at a time.
const BATCHES_MAX: usize = 4;

/// The converted replies, in order. They are converted as they arrive, so that large documents do
/// not accumulate. `convert` gets `None` for a bucket or user that was just deleted.
///
/// # Errors
/// The first error of `send`, or that of `mismatch` if a reply does not match its batch.
pub async fn read<
    R: Request + Into<Lookup>,
    T,
    E,
    F: Future<Output = Result<reply::Lookups, E>>,
>(
    requests: impl Iterator<Item = R>,
    send: impl Fn(request::LookUp) -> F,
    convert: impl Fn(Option<R::Reply>) -> T,
    mismatch: fn(MetadataError) -> E,
) -> Result<Vec<T>, E> {
    let lookups = Vec::from_iter(requests.map(Into::<Lookup>::into));
    let (send, convert) = (&send, &convert);
    let batches = lookups.chunks(LOOKUPS_MAX).map(|mut pending| async move {
        let mut found = Vec::new();
        while !pending.is_empty() {
            let lookups = pending.to_vec();
            let batch = send(request::LookUp { lookups }).await?;
            let replies = batch.unpack::<R>(&mut pending).map_err(mismatch)?;
            found.extend(replies.into_iter().map(convert));
        }
        Ok::<_, E>(found)
    });
    stream::iter(batches)
        .buffered(BATCHES_MAX)
        .try_concat()
        .await
}
