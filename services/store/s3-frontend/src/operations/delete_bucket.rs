//! DeleteBucket: deletes a bucket without objects, and the unfinished uploads in it.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_DeleteBucket.html>

use crate::request::Request;
use http::StatusCode;
use object_http::answer::{self, Answer};
use object_http::limits::CHANGES_MAX;
use object_http::metadata::{Failure, unexpected};
use protocol::metadata::{BucketId, Change, MetadataError, Operation, PAGE_MAX, Reply};
use s3_wire::error::{ErrorCode, S3Error};

/// Handles a DeleteBucket request.
pub(super) async fn delete_bucket(request: &mut Request<'_>) -> Result<Answer, S3Error> {
    let bucket = request.admission.bucket()?.clone();
    for _ in 0..CHANGES_MAX {
        let name = bucket.name.clone();
        match request
            .admission
            .write(Operation::DeleteBucket { name })
            .await
        {
            Ok(Reply::Done) => return Ok(answer::empty(StatusCode::NO_CONTENT)),
            Ok(other) => return Err(unexpected(&other)),
            // Metadata deletes no bucket with uploads. Nobody sees them, so they must not prevent
            // it.
            Err(Failure::Metadata(MetadataError::BucketNotEmpty))
                if !has_versions(request, bucket.id).await? =>
            {
                abort_uploads(request, bucket.id).await?;
            }
            Err(error) => return Err(error.into()),
        }
    }
    // New uploads begin faster than they can be aborted.
    Err(ErrorCode::BucketNotEmpty.into())
}

/// Whether the bucket has objects, older versions or delete markers.
async fn has_versions(request: &Request<'_>, bucket: BucketId) -> Result<bool, S3Error> {
    let operation = Operation::ListVersions {
        bucket,
        prefix: String::new(),
        delimiter: String::new(),
        after: None,
        limit: 1,
    };
    match request.admission.read(operation).await?.without_classes().0 {
        Reply::Versions { entries, next } => Ok(!entries.is_empty() || next.is_some()),
        other => Err(unexpected(&other)),
    }
}

async fn abort_uploads(request: &Request<'_>, bucket: BucketId) -> Result<(), S3Error> {
    loop {
        let operation = Operation::ListUploads {
            bucket,
            prefix: String::new(),
            after: None,
            limit: PAGE_MAX,
        };
        let (uploads, more) = match request.admission.read(operation).await? {
            Reply::Uploads { uploads, more } => (uploads, more),
            other => return Err(unexpected(&other)),
        };
        for upload in uploads {
            let abort = Change::AbortUpload {
                bucket,
                key: upload.key,
                upload: upload.upload,
            };
            match request.admission.write(abort).await {
                Ok(_) | Err(Failure::Metadata(MetadataError::NoSuchUpload)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        if !more {
            return Ok(());
        }
    }
}
