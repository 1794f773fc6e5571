//! Finds the password of an installed server's site: a setting of the bucket with the site's name.
//! That setting can hold a login instead, which is treated alike.
//!
//! A proxied request makes no other call to metadata that would reveal a change. So a lookup is
//! valid for [`CACHE_TTL`], which passes before a new password is acknowledged.

use crate::sites::{SITES, Site};
use object_http::worker::Worker;
use protocol::bucket_settings::SettingKind;
use protocol::metadata::request::{Authorize, GetBucketSetting};
use protocol::metadata::{Call, MetadataError};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use stored_sites::{CACHE_TTL, Protection};

/// How long a request waits for its own lookup and for those before it.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a pending lookup for a local server tries the last copy of the registry.
const LAST_COPY_INTERVAL: Duration = Duration::from_millis(500);

/// The result of a lookup.
pub(crate) struct Lookup {
    started_at: Instant,
    password: Option<Protection>,
}

/// Called once a second, so that a new password also ends WebSockets and long requests.
pub(crate) fn tick(worker: &Rc<Worker>) {
    for site in SITES.lock().iter() {
        if site.has_connections() && site.password.try_lock().is_ok() {
            let (worker, site) = (worker.clone(), site.clone());
            tokio::task::spawn_local(async move { current(&worker, &site).await });
        }
    }
}

/// The password of a site, if it has one. If the password is new, this replaces `site` in the table.
pub(crate) async fn current(
    worker: &Worker,
    site: &Arc<Site>,
) -> Result<Option<Protection>, MetadataError> {
    let arrived_at = Instant::now();
    let lookup = async {
        let mut last = site.password.lock().await;
        if let Some(last) = last
            .as_ref()
            .filter(|last| arrived_at < last.started_at + CACHE_TTL)
        {
            return Ok(last.password.clone());
        }
        let started_at = Instant::now();
        let password = Box::pin(fetch(worker, site)).await?;
        if password.is_some() && last.as_ref().is_some_and(|last| last.password != password) {
            SITES.disconnect(site);
        }
        Ok(last
            .insert(Lookup {
                started_at,
                password,
            })
            .password
            .clone())
    };
    let found = tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await;
    found.map_err(|_| MetadataError::Unavailable("timed out".into()))?
}

async fn fetch(worker: &Worker, site: &Site) -> Result<Option<Protection>, MetadataError> {
    let mut current = pin!(read(worker, &site.name, 0));
    // The node may lose its lease while it waits for the current value.
    while site.is_local.load(Ordering::Relaxed) {
        match read(worker, &site.name, Call::LAST_COPY).await {
            Err(MetadataError::Stale) => {}
            found => return found,
        }
        if let Ok(found) = tokio::time::timeout(LAST_COPY_INTERVAL, &mut current).await {
            return found;
        }
    }
    current.await
}

async fn read(
    worker: &Worker,
    name: &str,
    revision: u64,
) -> Result<Option<Protection>, MetadataError> {
    let (metadata, kind) = (&worker.metadata, SettingKind::SitePassword);
    let find = Authorize {
        access_key: None,
        bucket: Some(name.into()),
    };
    let (found, _) = metadata.request(find, revision).await?;
    let Some(bucket) = found.bucket.filter(|_| found.documents.kinds.has(kind)) else {
        return Ok(None);
    };
    let bucket = bucket.id;
    let (document, _) = metadata
        .request(GetBucketSetting { bucket, kind }, revision)
        .await?;
    let damaged = || MetadataError::Refused(format!("the password of site {name} is damaged"));
    document
        .map(|text| Protection::parse(&text).ok_or_else(damaged))
        .transpose()
}
