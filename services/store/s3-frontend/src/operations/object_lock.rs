//! Object lock: the configuration of a bucket, and the retention and legal hold of a version.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutObjectLockConfiguration.html>

use super::change_attributes::change_attributes;
use super::object_attributes::{
    BYPASS, check_future, may_bypass, mode_from_metadata, mode_to_metadata,
};
use super::versioning::{check_lock, find_versioning};
use crate::request::Request;
use http::StatusCode;
use object_http::access::{RequiredRight, Target};
use object_http::find_object::find_head;
use object_http::response::{self, Response};
use protocol::metadata::request::PutObjectLock;
use protocol::metadata::{
    AttributeChange, ObjectLock, Retention as StoredRetention, RetentionPeriod,
};
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::xml::{LOCK_BYTES_MAX, LegalHold, LockSpan, ObjectLockConfiguration, Retention};

/// GetObjectLockConfiguration: returns the object lock of a bucket with its default retention.
pub(super) async fn get_configuration(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let (_, lock) = find_versioning(request).await?;
    let lock = lock.ok_or_else(|| {
        S3Error::new(ErrorCode::ObjectLockConfigurationNotFoundError)
            .and("BucketName", request.bucket_name())
    })?;
    let default = lock.default.map(|(mode, span)| {
        let span = match span {
            RetentionPeriod::Days(days) => LockSpan::Days(days),
            RetentionPeriod::Years(years) => LockSpan::Years(years),
        };
        (mode_from_metadata(mode), span)
    });
    Ok(response::xml(ObjectLockConfiguration { default }.to_xml()))
}

/// PutObjectLockConfiguration: enables object lock for a bucket with versioning, or changes the
/// default retention. Object lock cannot be disabled again.
pub(super) async fn put_configuration(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let document = request.document(LOCK_BYTES_MAX).await?;
    let configuration = ObjectLockConfiguration::parse(&document)?;
    let default = configuration.default.map(|(mode, span)| {
        let span = match span {
            LockSpan::Days(days) => RetentionPeriod::Days(days),
            LockSpan::Years(years) => RetentionPeriod::Years(years),
        };
        (mode_to_metadata(mode), span)
    });
    let bucket = request.admission.bucket()?.id;
    let lock = ObjectLock { default };
    let change = PutObjectLock { bucket, lock };
    request.admission.write(change).await?;
    Ok(response::empty(StatusCode::OK))
}

/// GetObjectRetention: returns the retention of a version.
pub(super) async fn get_retention(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let bucket = request.admission.bucket()?;
    let version = request.parameters.version()?;
    let object = find_head(&request.admission, bucket, request.key(), version).await?;
    check_lock(request).await?;
    let stored = object.attributes.retention;
    let stored = stored.ok_or(ErrorCode::NoSuchObjectLockConfiguration)?;
    let retention = Retention {
        mode: mode_from_metadata(stored.mode),
        until_s: stored.until_ms / 1_000,
    };
    Ok(response::xml(retention.to_xml()))
}

/// PutObjectRetention: sets or extends the retention of a version. Callers with the right to change
/// the bucket can bypass governance mode; nobody can bypass compliance mode. Metadata enforces this
/// when it applies the change. An empty document deletes the retention, if that is allowed.
pub(super) async fn put_retention(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let bypass = request.parameters.flag(BYPASS)?;
    if bypass {
        let version = request.parameters.version()?;
        may_bypass(&request.admission, request.key(), version).await?;
    }
    let document = request.document(LOCK_BYTES_MAX).await?;
    let requested = Retention::parse(&document)?;
    // A policy can limit the mode and the duration.
    let target = Target::Retention(requested);
    request
        .admission
        .check_action(target, RequiredRight::Write)
        .await?;
    if let Some(requested) = &requested {
        check_future(request.worker.now_s(), requested.until_s)?;
    }
    let retention = requested.map(|requested| StoredRetention {
        mode: mode_to_metadata(requested.mode),
        until_ms: requested.until_s.saturating_mul(1_000),
    });
    let change = AttributeChange::Retention { retention, bypass };
    change_attributes(request, change, StatusCode::OK).await
}

/// GetObjectLegalHold: returns whether a version has a legal hold.
pub(super) async fn get_legal_hold(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let bucket = request.admission.bucket()?;
    let version = request.parameters.version()?;
    let object = find_head(&request.admission, bucket, request.key(), version).await?;
    check_lock(request).await?;
    let on = object.attributes.legal_hold;
    let on = on.ok_or(ErrorCode::NoSuchObjectLockConfiguration)?;
    Ok(response::xml(LegalHold { on }.to_xml()))
}

/// PutObjectLegalHold: sets or releases the legal hold of a version.
pub(super) async fn put_legal_hold(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let document = request.document(LOCK_BYTES_MAX).await?;
    let hold = LegalHold::parse(&document)?;
    let change = AttributeChange::LegalHold(hold.on);
    change_attributes(request, change, StatusCode::OK).await
}
