//! The operations on the settings of buckets, and their common functions.

pub(super) mod access_lists;
pub(super) mod documents;
pub(super) mod fixed;
pub(super) mod lifecycle;
pub(super) mod logging;
pub(super) mod notification;
pub(super) mod policy;

use crate::request::Request;
use http::StatusCode;
use object_http::response::{self, Response};
use protocol::bucket_settings::{self, SettingKind};
use protocol::metadata::Bucket;
use protocol::metadata::request::{GetBucketSetting, SetBucketSetting};
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::settings::SETTING_BYTES_MAX;

/// Deletes a setting, for DeleteBucketCors and similar operations.
pub(super) async fn delete(request: &Request<'_>, kind: SettingKind) -> Result<Response, S3Error> {
    write(request, kind, None).await?;
    Ok(response::empty(StatusCode::NO_CONTENT))
}

/// Reads the body of a request as a document.
///
/// # Errors
/// `MissingRequestBodyError`, and the errors of [`Request::document`].
async fn body(request: &mut Request<'_>) -> Result<Vec<u8>, S3Error> {
    body_within(request, SETTING_BYTES_MAX).await
}

/// As [`body`], with a custom size limit.
pub(super) async fn body_within(
    request: &mut Request<'_>,
    bytes_max: usize,
) -> Result<Vec<u8>, S3Error> {
    let kib = request.document_kib(bytes_max);
    let _share = request.worker.budget.take(kib).await?;
    let document = request.document(bytes_max).await?;
    match document.is_empty() {
        true => Err(ErrorCode::MissingRequestBodyError.into()),
        false => Ok(document),
    }
}

/// Reads a setting of the request's bucket; `None` if it is not set.
pub(super) async fn read(
    request: &Request<'_>,
    kind: SettingKind,
) -> Result<Option<Vec<u8>>, S3Error> {
    let operation = GetBucketSetting {
        bucket: request.admission.bucket()?.id,
        kind,
    };
    Ok(request.admission.read(operation).await?)
}

/// Sets or deletes a setting of the request's bucket.
///
/// # Errors
/// The errors of [`write_to`].
pub(super) async fn write(
    request: &Request<'_>,
    kind: SettingKind,
    document: Option<Vec<u8>>,
) -> Result<(), S3Error> {
    write_to(request, request.admission.bucket()?, kind, document).await
}

/// Sets or deletes a setting of `bucket`, which the request may have just created.
///
/// # Errors
/// `InvalidRequest` if the setting is larger than metadata allows.
pub(super) async fn write_to(
    request: &Request<'_>,
    bucket: &Bucket,
    kind: SettingKind,
    document: Option<Vec<u8>>,
) -> Result<(), S3Error> {
    let bytes = document.as_ref().map_or(0, Vec::len);
    if bytes > bucket_settings::SETTING_BYTES_MAX {
        let message = format!(
            "The configuration has {bytes} bytes, but the limit is {}; shorten IDs, prefixes and tags",
            bucket_settings::SETTING_BYTES_MAX
        );
        return Err(S3Error::with(ErrorCode::InvalidRequest, message));
    }
    let change = SetBucketSetting {
        name: bucket.name.clone(),
        bucket: bucket.id,
        kind,
        document,
    };
    Ok(request.admission.write(change).await?)
}

/// Converts a stored document to text.
fn text(document: Vec<u8>) -> Result<String, S3Error> {
    String::from_utf8(document).map_err(|_| ErrorCode::InternalError.into())
}
