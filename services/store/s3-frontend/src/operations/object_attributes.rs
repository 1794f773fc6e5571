//! Tags and object lock of a version: the right to bypass retention, and the headers in a response.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutObject.html>

use object_http::access::{RequiredRight, Target};
use object_http::admission::Admission;
use object_http::response::{self, Response};
use protocol::metadata::{Attributes, RetentionMode, VersionId};
use s3_wire::dates::iso8601;
use s3_wire::error::S3Error;
use s3_wire::xml::{LegalHold, LockMode};

pub(super) const MODE: &str = "x-amz-object-lock-mode";
pub(super) const UNTIL: &str = "x-amz-object-lock-retain-until-date";
pub(super) const HOLD: &str = "x-amz-object-lock-legal-hold";
/// Asks to bypass governance retention, which needs a separate permission (see [`may_bypass`]).
pub(super) const BYPASS: &str = "x-amz-bypass-governance-retention";

/// Checks that a retention ends in the future.
///
/// # Errors
/// `InvalidArgument`.
pub(super) fn check_future(now_s: u64, until_s: u64) -> Result<(), S3Error> {
    if until_s > now_s {
        return Ok(());
    }
    let message = "The retain until date must be in the future!";
    let until = iso8601(until_s.saturating_mul(1_000));
    Err(S3Error::argument(message, UNTIL, until))
}

/// Checks that the caller may bypass governance retention of this object.
///
/// # Errors
/// `AccessDenied`.
pub(super) async fn may_bypass(
    admission: &Admission,
    key: &str,
    version: Option<VersionId>,
) -> Result<(), S3Error> {
    let target = Target::Object {
        action: "s3:BypassGovernanceRetention",
        key: Some(key.to_owned()),
        version,
    };
    admission.check_action(target, RequiredRight::Owner).await
}

/// Adds the headers for tags and object lock.
pub(super) fn set_headers(response: &mut Response, attributes: &Attributes) {
    if !attributes.tags.is_empty() {
        let count = attributes.tags.len().to_string();
        response::set(response, "x-amz-tagging-count", &count);
    }
    if let Some(retention) = attributes.retention {
        response::set(response, MODE, mode_from_metadata(retention.mode).name());
        response::set(response, UNTIL, &iso8601(retention.until_ms));
    }
    if let Some(on) = attributes.legal_hold {
        response::set(response, HOLD, LegalHold { on }.name());
    }
}

/// Converts a mode for metadata.
pub(super) fn mode_to_metadata(mode: LockMode) -> RetentionMode {
    match mode {
        LockMode::Governance => RetentionMode::Governance,
        LockMode::Compliance => RetentionMode::Compliance,
    }
}

/// Converts a mode from metadata.
pub(super) fn mode_from_metadata(mode: RetentionMode) -> LockMode {
    match mode {
        RetentionMode::Governance => LockMode::Governance,
        RetentionMode::Compliance => LockMode::Compliance,
    }
}
