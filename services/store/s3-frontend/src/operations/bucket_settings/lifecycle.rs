//! The lifecycle rules of a bucket.
//!
//! Source:
//! <https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutBucketLifecycleConfiguration.html>

use crate::request::Request;
use http::StatusCode;
use object_http::response::{self, Response};
use protocol::bucket_settings::{Lifecycle, SettingKind};
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::headers::TRANSITION_MINIMUM;
use s3_wire::settings::{RULES_BYTES_MAX, lifecycle_to_xml, parse_lifecycle};

/// Transitions move objects of 128 KiB or more, whatever the storage class. The default.
const ALL_CLASSES: &str = "all_storage_classes_128K";
/// The minimum size for transitions depends on the storage class.
const VARIES: &str = "varies_by_storage_class";

/// GetBucketLifecycleConfiguration: returns the rules for automatic deletion.
pub(crate) async fn get(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let document = super::read(request, SettingKind::Lifecycle).await?;
    let document = document.ok_or(ErrorCode::NoSuchLifecycleConfiguration)?;
    let lifecycle = Lifecycle::from_bytes(&document).ok_or(ErrorCode::InternalError)?;
    let mut response = response::xml(lifecycle_to_xml(&lifecycle));
    set_transition_minimum(&mut response, &lifecycle);
    Ok(response)
}

/// Adds the header with the minimum object size for transitions.
fn set_transition_minimum(response: &mut Response, lifecycle: &Lifecycle) {
    let value = match lifecycle.minimum_varies {
        true => VARIES,
        false => ALL_CLASSES,
    };
    response::set(response, TRANSITION_MINIMUM, value);
}

/// PutBucketLifecycleConfiguration: sets the rules for automatic deletion. Metadata applies them
/// once an hour.
pub(crate) async fn put(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let document = super::body_within(request, RULES_BYTES_MAX).await?;
    let mut lifecycle = parse_lifecycle(&document)?;
    lifecycle.minimum_varies = match request.parameters.header(TRANSITION_MINIMUM)? {
        None | Some(ALL_CLASSES) => false,
        Some(VARIES) => true,
        Some(other) => return Err(S3Error::argument("", TRANSITION_MINIMUM, other)),
    };
    super::write(request, SettingKind::Lifecycle, Some(lifecycle.to_bytes())).await?;
    let mut response = response::empty(StatusCode::OK);
    set_transition_minimum(&mut response, &lifecycle);
    Ok(response)
}
