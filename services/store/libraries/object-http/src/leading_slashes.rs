//! Resolves `/a` to `a` in buckets that were imported from a store which ignores leading slashes.

use crate::metadata::Failure;
use crate::worker::Worker;
use protocol::bucket_settings::SettingKind;
use protocol::metadata::MetadataError;
use protocol::metadata::request::HeadObject;
use s3_wire::error::S3Error;
use s3_wire::names::check_name_or_alias;

/// Replaces `key` with the key that it refers to. An object or a delete marker with the exact key
/// takes precedence. Call this before any access check, so that policies see the resolved key.
///
/// # Errors
/// A call to metadata failed. Keys without a leading slash need none.
pub async fn resolve(worker: &Worker, bucket: &str, key: &mut String) -> Result<(), S3Error> {
    let rest = key.trim_start_matches('/');
    if (1..key.len()).contains(&rest.len())
        && check_name_or_alias(bucket).is_ok()
        && Box::pin(is_alias(worker, bucket, key)).await?
    {
        *key = rest.to_owned();
    }
    Ok(())
}

async fn is_alias(worker: &Worker, bucket: &str, key: &str) -> Result<bool, Failure> {
    // Not from the cache: no later call would detect that the wrong key was chosen.
    let found = worker.authorize(None, Some(bucket)).await?;
    let (Some(bucket), true) = (&found.bucket, found.kinds.has(SettingKind::LeadingSlashes)) else {
        return Ok(false);
    };
    let exact = HeadObject {
        bucket: bucket.id,
        key: key.into(),
        version: None,
    };
    match worker.metadata.request(exact, 0).await {
        Err(MetadataError::NoSuchKey) => Ok(true),
        Ok(_) | Err(MetadataError::DeleteMarker { .. }) => Ok(false),
        Err(error) => Err(error.into()),
    }
}
