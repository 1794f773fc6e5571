//! Where the backups of installed servers are, and how old they are.

use crate::status::Freshness;
use crate::{access_keys, buckets};
use console::ReadOnlyConsole;
use console::report::CommandError;
use futures_util::{StreamExt, stream};
use protocol::metadata::{BucketId, BucketUsage, request};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::pin;
use std::time::{Duration, Instant};
use tokio::time::timeout;

pub use protocol::volumes::SERVERS_BUCKET as BUCKET;

/// The time limit for reading the backups of all servers.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of servers whose backups are read at a time.
const READS_MAX: usize = 8;
/// A lookup is reused for at most this long, because changes of the usage can cancel out.
const REUSE_MAX: Duration = Duration::from_secs(600);

thread_local! {
    static LAST_LOOKUP: RefCell<Option<Lookup>> = const { RefCell::new(None) };
}

/// The key of the object that a node writes after each complete backup of a server. `status` reads
/// this object's modification time, because the `console` service may not list objects.
pub fn marker(server: &str, node_key: &str) -> String {
    format!("{server}/nodes/{node_key}")
}

/// The last backup of a server on one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LastBackup {
    /// No node has made a backup.
    None,
    /// Completed at this time, in milliseconds since 1970.
    At(u64),
    /// This node has recorded no backup. The repository was created at this time, by release 0.2,
    /// by another node, or by a backup that failed.
    Unrecorded(u64),
    /// Metadata is unavailable.
    Unknown,
}

/// The name of a server, and the key of its node.
pub(crate) type Place = (String, String);

/// A lookup for a periodic caller.
struct Lookup {
    /// The bucket and its usage before the lookup. Each backup changes the usage, and so does the
    /// first marker of a server on a node.
    bucket: (BucketId, BucketUsage),
    expires_at: Instant,
    backups: BTreeMap<Place, LastBackup>,
}

/// Looks up the last backup at each place, within a bounded time. A place is left out if metadata
/// is unavailable.
pub(crate) async fn last(
    console: &ReadOnlyConsole,
    places: &[Place],
    freshness: Freshness,
) -> BTreeMap<Place, LastBackup> {
    let mut backups = BTreeMap::new();
    if !places.is_empty() {
        let lookup = look_up(console, places, freshness, &mut backups);
        let _ = timeout(LOOKUP_TIMEOUT, lookup).await;
    }
    backups
}

/// Adds each result to `backups` as it arrives, so that a timeout does not discard it.
async fn look_up(
    console: &ReadOnlyConsole,
    places: &[Place],
    freshness: Freshness,
    backups: &mut BTreeMap<Place, LastBackup>,
) -> Result<(), CommandError> {
    let found = access_keys::authorize(console, None, Some(BUCKET)).await?;
    let Some(bucket) = found.bucket.map(|bucket| bucket.id) else {
        backups.extend(places.iter().map(|place| (place.clone(), LastBackup::None)));
        return Ok(());
    };
    let usage = match freshness {
        Freshness::Current => None,
        Freshness::Periodic => Some(console.read(request::GetUsage { bucket }).await?),
    };
    if let Some(reused) = usage.and_then(|usage| reusable((bucket, usage), places)) {
        *backups = reused;
        return Ok(());
    }
    let reads = stream::iter(places)
        .map(|place| async move { (place, read(console, bucket, place).await) });
    let mut reads = pin!(reads.buffer_unordered(READS_MAX));
    while let Some((place, backup)) = reads.next().await {
        backups.extend(backup.map(|backup| (place.clone(), backup)));
    }
    if let Some(usage) = usage {
        LAST_LOOKUP.set(Some(Lookup {
            bucket: (bucket, usage),
            expires_at: Instant::now() + REUSE_MAX,
            backups: backups.clone(),
        }));
    }
    Ok(())
}

/// The results of the last lookup, if they are still valid and cover all `places`.
fn reusable(
    bucket: (BucketId, BucketUsage),
    places: &[Place],
) -> Option<BTreeMap<Place, LastBackup>> {
    LAST_LOOKUP.with_borrow(|last| {
        let last = last.as_ref()?;
        let is_valid = last.bucket == bucket && Instant::now() < last.expires_at;
        let is_complete = places.iter().all(|place| last.backups.contains_key(place));
        (is_valid && is_complete).then(|| last.backups.clone())
    })
}

/// Reads the last backup at one place. `None` if metadata is unavailable.
async fn read(console: &ReadOnlyConsole, bucket: BucketId, place: &Place) -> Option<LastBackup> {
    let (server, node_key) = place;
    let object = async |key| buckets::object(console, bucket, key).await.ok();
    if let Some(marker) = object(marker(server, node_key)).await? {
        return Some(LastBackup::At(marker.modified_ms));
    }
    Some(
        match object(format!("{server}/trousseau-backup.json")).await? {
            Some(repository) => LastBackup::Unrecorded(repository.modified_ms),
            None => LastBackup::None,
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use console::testing::{self, MockNode};
    use protocol::block::HashKey;

    #[test]
    fn periodic_callers_reuse_a_lookup_until_the_bucket_changes() {
        testing::run(async {
            let mock = MockNode::new();
            let console = testing::console(&mock, crate::APPLICATION);
            let create = request::CreateBucket {
                name: BUCKET.into(),
                owner: String::new(),
                hash_key: HashKey([0; 32]),
                locked: false,
            };
            console.change(create).await.unwrap();
            let calls = async |servers: usize, freshness: Freshness| {
                let place = |number: usize| (format!("db{number}"), String::from("node"));
                let places = Vec::from_iter((0..servers).map(place));
                mock.call_count.set(0);
                let backups = last(&console, &places, freshness).await;
                let backups = Vec::from_iter(backups.into_values());
                assert_eq!(backups, vec![LastBackup::None; servers]);
                mock.call_count.get()
            };
            assert_eq!(calls(0, Freshness::Periodic).await, 0);
            // The bucket, its usage, and two objects for each server.
            assert_eq!(calls(10, Freshness::Periodic).await, 22);
            assert_eq!(calls(10, Freshness::Periodic).await, 2);
            assert_eq!(calls(10, Freshness::Current).await, 21);
            assert_eq!(calls(11, Freshness::Periodic).await, 24);

            // The usage of the mock is constant, so the test changes the remembered one.
            LAST_LOOKUP.with_borrow_mut(|last| last.as_mut().unwrap().bucket.1.objects += 1);
            assert_eq!(calls(11, Freshness::Periodic).await, 24);
            LAST_LOOKUP.with_borrow_mut(|last| last.as_mut().unwrap().expires_at = Instant::now());
            assert_eq!(calls(11, Freshness::Periodic).await, 24);

            mock.missing.replace(Some("metadata"));
            let console = testing::console(&mock, crate::APPLICATION);
            let places = [(String::from("db0"), String::from("node"))];
            assert!(
                last(&console, &places, Freshness::Periodic)
                    .await
                    .is_empty()
            );
        });
    }
}
