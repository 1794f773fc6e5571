//! DeleteBucket: deletes a bucket without objects, and the unfinished uploads in it.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_DeleteBucket.html>

use crate::request::Request;
use http::StatusCode;
use object_http::limits::STALE_RETRIES_MAX;
use object_http::metadata::Failure;
use object_http::response::{self, Response};
use protocol::metadata::request::{AbortUpload, DeleteBucket, ListUploads, ListVersions};
use protocol::metadata::{BucketId, MetadataError, PAGE_MAX, reply};
use s3_wire::error::{ErrorCode, S3Error};

/// Handles a DeleteBucket request.
pub(super) async fn delete_bucket(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let bucket = request.admission.bucket()?.clone();
    for _ in 0..STALE_RETRIES_MAX {
        let name = bucket.name.clone();
        match request.admission.write(DeleteBucket { name }).await {
            Ok(()) => return Ok(response::empty(StatusCode::NO_CONTENT)),
            // Metadata refuses to delete a bucket with unfinished uploads. They are invisible to
            // users, so they must not block the deletion.
            Err(Failure::Metadata(MetadataError::BucketNotEmpty))
                if !has_versions(request, bucket.id).await? =>
            {
                abort_uploads(request, bucket.id).await?;
            }
            Err(error) => return Err(error.into()),
        }
    }
    // New uploads are being started faster than they can be aborted.
    Err(ErrorCode::BucketNotEmpty.into())
}

/// Whether the bucket has objects, older versions or delete markers.
async fn has_versions(request: &Request<'_>, bucket: BucketId) -> Result<bool, S3Error> {
    let operation = ListVersions {
        bucket,
        prefix: String::new(),
        delimiter: String::new(),
        after: None,
        limit: 1,
    };
    let (page, _) = request.admission.read(operation).await?;
    Ok(!page.entries.is_empty() || page.next.is_some())
}

async fn abort_uploads(request: &Request<'_>, bucket: BucketId) -> Result<(), S3Error> {
    loop {
        let operation = ListUploads {
            bucket,
            prefix: String::new(),
            after: None,
            limit: PAGE_MAX,
        };
        let reply::Uploads { uploads, more } = request.admission.read(operation).await?;
        for upload in uploads {
            let abort = AbortUpload {
                bucket,
                key: upload.key,
                upload: upload.upload,
            };
            match request.admission.write(abort).await {
                Ok(()) | Err(Failure::Metadata(MetadataError::NoSuchUpload)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        if !more {
            return Ok(());
        }
    }
}
