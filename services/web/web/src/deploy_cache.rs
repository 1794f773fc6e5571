//! The caches for deploys: a short-lived one for their objects' metadata rows, and one for their
//! parsed manifests.

use object_http::admission::Admission;
use object_http::find_object::find_object;
use object_http::reading;
use protocol::metadata::{BucketId, Object};
use s3_wire::error::{ErrorCode, S3Error};
use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use stored_sites::{CACHE_TTL, MANIFEST_BYTES_MAX, Manifest, PREFIX, Site};
use tokio::sync::{OnceCell, Semaphore};

/// The maximum number of rows that one thread caches. A row has up to 8 KiB of content.
const ROWS_MAX: usize = 1_024;
/// The total size of the cached manifests. Parsed, they take about three times as much.
const MANIFESTS_BYTES_MAX: u64 = 32 << 20;
/// Each manifest is charged at least this size, which limits the number of cached manifests.
const MANIFEST_BYTES_MIN: u64 = 8 << 10;
/// A manifest is dropped after this time without a visit.
const MANIFEST_IDLE_MAX: Duration = Duration::from_secs(600);
/// Limits how many manifests are loaded concurrently.
static LOADING: Semaphore = Semaphore::const_new(4);

/// A bucket, and a name or an ETag in it.
type Key = (BucketId, String);

struct Row {
    fetched_at: Instant,
    revision: u64,
    object: Object,
}

struct CachedManifest {
    used: Instant,
    bytes: u64,
    /// The error says why the manifest is invalid.
    site: Arc<OnceCell<Result<Arc<Site>, String>>>,
}

thread_local! {
    static ROWS: RefCell<HashMap<Key, Row>> = RefCell::default();
}

/// All threads share the manifests.
fn manifests() -> MutexGuard<'static, BTreeMap<Key, CachedManifest>> {
    static MANIFESTS: Mutex<BTreeMap<Key, CachedManifest>> = Mutex::new(BTreeMap::new());
    MANIFESTS.lock().unwrap_or_else(PoisonError::into_inner) // a panic ends the process
}

/// Called once a second.
pub(crate) fn tick() {
    ROWS.take();
    manifests().retain(|_, parsed| parsed.used.elapsed() < MANIFEST_IDLE_MAX);
}

/// An object of a deploy. These never change, so metadata is queried only once per [`CACHE_TTL`].
/// That call also detects changed settings.
pub(crate) async fn object(admission: &Admission, name: &str) -> Result<Object, S3Error> {
    let (bucket, credentials) = (admission.bucket()?, &admission.worker().credentials);
    let (key, fetched_at) = ((bucket.id, [PREFIX, name].concat()), Instant::now());
    let is_valid = |row: &&Row| {
        fetched_at - row.fetched_at < CACHE_TTL && row.revision == credentials.revision()
    };
    let cached = ROWS.with_borrow(|rows| Some(rows.get(&key).filter(is_valid)?.object.clone()));
    if let Some(object) = cached {
        return Ok(object);
    }
    let object = find_object(admission, bucket, &key.1, None).await?;
    ROWS.with_borrow_mut(|rows| {
        if rows.len() >= ROWS_MAX {
            rows.clear();
        }
        let (revision, object) = (credentials.revision(), object.clone());
        rows.insert(
            key,
            Row {
                fetched_at,
                revision,
                object,
            },
        );
    });
    Ok(object)
}

/// The site that a manifest describes.
pub(crate) async fn site(
    admission: &Rc<Admission>,
    manifest: &Object,
) -> Result<Arc<Site>, S3Error> {
    let cell = cell_for(
        (admission.bucket()?.id, manifest.etag.clone()),
        manifest.size,
    );
    let load = || {
        Box::pin(async {
            let _permit = LOADING.acquire().await;
            let bytes = reading::content(admission, manifest, MANIFEST_BYTES_MAX).await?;
            Ok::<_, S3Error>(Manifest::parse(&bytes).and_then(Site::new).map(Arc::new))
        })
    };
    let site = cell.get_or_try_init(load).await?.clone();
    site.map_err(|why| S3Error::with(ErrorCode::InternalError, format!("Invalid deploy: {why:?}")))
}

/// Finds or adds the entry of a manifest. Evicts the least recently used entries.
fn cell_for(key: Key, bytes: u64) -> Arc<OnceCell<Result<Arc<Site>, String>>> {
    let (mut manifests, used) = (manifests(), Instant::now());
    if let Some(parsed) = manifests.get_mut(&key) {
        parsed.used = used;
        return parsed.site.clone();
    }
    let bytes = bytes.clamp(MANIFEST_BYTES_MIN, MANIFEST_BYTES_MAX as u64);
    let mut total = bytes + manifests.values().map(|parsed| parsed.bytes).sum::<u64>();
    while total > MANIFESTS_BYTES_MAX
        && let Some((oldest, parsed)) = manifests.iter().min_by_key(|(_, parsed)| parsed.used)
    {
        total -= parsed.bytes;
        let oldest = oldest.clone();
        manifests.remove(&oldest);
    }
    let site = Arc::<OnceCell<_>>::default();
    manifests.insert(
        key,
        CachedManifest {
            used,
            bytes,
            site: site.clone(),
        },
    );
    site
}
