//! Response headers that report when a lifecycle rule expires an object or aborts an upload.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_GetObject.html>

use object_http::admission::Admission;
use object_http::credentials::LIFECYCLE;
use object_http::response::{self, Response};
use protocol::bucket_settings::{Lifecycle, SettingKind};
use s3_wire::dates::http_date;
use s3_wire::query::encode;
use s3_wire::tags::Tag;
use std::rc::Rc;

/// The fields of a current object that decide when it expires.
pub(super) struct ExpirationInput<'a> {
    pub(super) key: &'a str,
    pub(super) size: u64,
    pub(super) tags: &'a [Tag],
    pub(super) modified_ms: u64,
}

/// Adds `x-amz-expiration` if a rule removes the object.
pub(super) async fn set_expiration(
    response: &mut Response,
    admission: &Admission,
    object: &ExpirationInput<'_>,
) {
    let Some(lifecycle) = lifecycle(admission).await else {
        return;
    };
    let ExpirationInput {
        key,
        size,
        tags,
        modified_ms,
    } = *object;
    if let Some((at_ms, rule)) = lifecycle.expires(key, size, tags, modified_ms) {
        let (date, rule) = (http_date(at_ms / 1_000), encode(rule));
        let value = format!("expiry-date=\"{date}\", rule-id=\"{rule}\"");
        response::set(response, "x-amz-expiration", &value);
    }
}

/// Adds `x-amz-abort-date` and `x-amz-abort-rule-id` if a rule aborts the upload.
pub(super) async fn set_abort_date(
    response: &mut Response,
    admission: &Admission,
    key: &str,
    initiated_ms: u64,
) {
    let lifecycle = lifecycle(admission).await;
    let date = lifecycle
        .as_ref()
        .and_then(|rules| rules.aborts(key, initiated_ms));
    if let Some((at_ms, rule)) = date {
        response::set(response, "x-amz-abort-date", &http_date(at_ms / 1_000));
        response::set(response, "x-amz-abort-rule-id", &encode(rule));
    }
}

/// The rules of the bucket. `None` if it has none, or if metadata is unavailable. That is not an
/// error, because the operation itself has succeeded.
async fn lifecycle(admission: &Admission) -> Option<Rc<Lifecycle>> {
    if !admission.has_setting(SettingKind::Lifecycle) {
        return None;
    }
    admission.setting(&LIFECYCLE).await.ok().flatten()
}
