//! The event notifications of a bucket.
//!
//! Source:
//! <https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutBucketNotificationConfiguration.html>

use crate::request::Request;
use http::StatusCode;
use object_http::metadata::Failure;
use object_http::response::{self, Response};
use protocol::metadata::request::{Duties, GetNotification, PutNotification};
use protocol::metadata::{DELIVERY_DUTY, MetadataError};
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::settings::{
    RULES_BYTES_MAX, check_destinations, notification_to_xml, parse_notification,
};

/// GetBucketNotificationConfiguration: returns the destinations of the bucket's event
/// notifications.
pub(crate) async fn get(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let bucket = request.admission.bucket()?.id;
    let notification = request.admission.read(GetNotification { bucket }).await?;
    Ok(response::xml(notification_to_xml(&notification)))
}

/// Accepts destinations that the operator has not registered yet.
const SKIP_VALIDATION: &str = "x-amz-skip-destination-validation";

/// The webhooks to which any notifier of the cluster delivers.
async fn cluster_webhooks(request: &Request<'_>) -> Result<Vec<String>, S3Error> {
    let duties = request.admission.read(Duties).await?;
    let webhooks = duties
        .iter()
        .filter_map(|duty| duty.strip_prefix(DELIVERY_DUTY));
    Ok(webhooks.map(str::to_owned).collect())
}

/// PutBucketNotificationConfiguration: sets the destinations of the bucket's event notifications.
/// It applies to all changes after the response. Metadata queues the events together with each
/// change, and the notifier delivers them.
pub(crate) async fn put(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let bucket = request.admission.bucket()?.id;
    let document = super::body_within(request, RULES_BYTES_MAX).await?;
    let notification = parse_notification(&document)?;
    let skipped = request.parameters.header(SKIP_VALIDATION)?;
    let is_checked = !skipped.is_some_and(|value| value.eq_ignore_ascii_case("true"));
    if is_checked && check_destinations(&notification, request.webhooks).is_err() {
        let mut known = request.webhooks.to_vec();
        known.extend(cluster_webhooks(request).await?);
        check_destinations(&notification, &known)?;
    }
    let change = PutNotification {
        bucket,
        notification,
    };
    match request.admission.write(change).await {
        Ok(()) => Ok(response::empty(StatusCode::OK)),
        // The parser has already checked all of metadata's limits except the number of webhooks in
        // use.
        Err(Failure::Metadata(MetadataError::Refused(why))) => {
            Err(S3Error::with(ErrorCode::InvalidArgument, why))
        }
        Err(failure) => Err(failure.into()),
    }
}
