//! The access log setting of a bucket.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutBucketLogging.html>

use super::{body, read, write};
use crate::request::Request;
use http::StatusCode;
use object_http::access::{RequiredRight, Target};
use object_http::access_lists::acl_id;
use object_http::credentials::Logging;
use object_http::response::{self, Response};
use protocol::bucket_settings::SettingKind;
use protocol::metadata::Bucket;
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::headers::ACCOUNT_ID;
use s3_wire::names::check_key;
use s3_wire::settings::{BucketLogging, LogSource};
use std::rc::Rc;

/// GetBucketLogging: where the access log of a bucket goes.
pub(crate) async fn get(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let document = read(request, SettingKind::Logging).await?;
    let logging = document.and_then(|document| Logging::from_bytes(&document));
    let target = logging.as_ref().map(|logging| &logging.target);
    Ok(response::xml(BucketLogging::to_xml(target)))
}

/// PutBucketLogging: turns the access log of a bucket on or off.
pub(crate) async fn put(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let document = body(request).await?;
    let target = BucketLogging::parse(&document)?;
    // Disabling a disabled log writes nothing, so it also works with nodes of release 0.1.
    if target.is_some() || read(request, SettingKind::Logging).await?.is_some() {
        let mut recipient = None;
        if let Some(target) = &target {
            let bucket = check(request, target).await?;
            let owner = acl_id(request.admission.worker(), &bucket.owner).await?;
            recipient = Some((bucket.created_ms, owner));
        }
        let access_key = acl_id(request.admission.worker(), request.admission.caller_id()).await?;
        let logging = target.map(|target| Logging {
            access_key,
            target,
            recipient,
        });
        let document = logging.map(|logging| logging.to_bytes());
        write(request, SettingKind::Logging, document).await?;
    }
    Ok(response::empty(StatusCode::OK))
}

/// Checks that the caller may write to the target, since logs are delivered with its permissions.
async fn check(request: &Request<'_>, logging: &BucketLogging) -> Result<Rc<Bucket>, S3Error> {
    let admission = &request.admission;
    if admission.caller_id().is_empty() {
        return Err(ErrorCode::AccessDenied.into());
    }
    if admission.is_temporary() {
        let message = "Temporary credentials cannot turn on logging, because the log is written \
                       with the rights of the access key that turned it on. Use a permanent key.";
        return Err(S3Error::with(ErrorCode::AccessDenied, message));
    }
    let source = LogSource {
        owner: ACCOUNT_ID,
        region: &request.worker.region,
        bucket: &admission.bucket()?.name,
    };
    let now_s = request.worker.now_s();
    let key = logging.key(source, now_s, now_s, &request.worker.request_id());
    check_key(&key)?;
    let target = Target::Object {
        action: "s3:PutObject",
        key: Some(key),
        version: None,
    };
    let bucket = &logging.target_bucket;
    let error = match admission
        .check_bucket(bucket, RequiredRight::Write, target)
        .await
    {
        Ok(bucket) => return Ok(bucket),
        Err(error) => error,
    };
    let code = ErrorCode::InvalidTargetBucketForLogging;
    let refusal = match error.code {
        ErrorCode::NoSuchBucket | ErrorCode::InvalidBucketName => S3Error::new(code),
        ErrorCode::AccessDenied => S3Error::with(
            code,
            "The log is written with the rights of your access key, which may not write to the target bucket",
        ),
        _ => return Err(error),
    };
    Err(refusal.and("TargetBucket", bucket))
}
