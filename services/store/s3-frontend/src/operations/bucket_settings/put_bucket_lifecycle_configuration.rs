//! PutBucketLifecycleConfiguration: sets the rules for automatic deletion. Metadata applies them
//! once an hour.
//!
//! Source:
//! <https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutBucketLifecycleConfiguration.html>

use super::get_bucket_lifecycle_configuration::{ALL_CLASSES, VARIES, set_transition_minimum};
use crate::request::Request;
use http::StatusCode;
use object_http::answer::{self, Answer};
use protocol::settings::SettingKind;
use s3_wire::error::S3Error;
use s3_wire::headers::TRANSITION_MINIMUM;
use s3_wire::settings::{RULES_BYTES_MAX, parse_lifecycle};

/// Handles a PutBucketLifecycleConfiguration request.
pub(crate) async fn put_bucket_lifecycle_configuration(
    request: &mut Request<'_>,
) -> Result<Answer, S3Error> {
    let document = super::body_within(request, RULES_BYTES_MAX).await?;
    let mut lifecycle = parse_lifecycle(&document)?;
    lifecycle.minimum_varies = match request.parameters.header(TRANSITION_MINIMUM)? {
        None | Some(ALL_CLASSES) => false,
        Some(VARIES) => true,
        Some(other) => return Err(S3Error::argument("", TRANSITION_MINIMUM, other)),
    };
    super::write(request, SettingKind::Lifecycle, Some(lifecycle.to_bytes())).await?;
    let mut answer = answer::empty(StatusCode::OK);
    set_transition_minimum(&mut answer, &lifecycle);
    Ok(answer)
}
