//! PutBucketWebsite: sets the website configuration. The service `web` serves the website.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutBucketWebsite.html>

use crate::request::Request;
use http::StatusCode;
use object_http::answer::{self, Answer};
use protocol::settings::SettingKind;
use s3_wire::error::S3Error;
use s3_wire::settings::{WEBSITE_BYTES_MAX, WebsiteConfiguration};

/// Handles a PutBucketWebsite request.
pub(crate) async fn put_bucket_website(request: &mut Request<'_>) -> Result<Answer, S3Error> {
    let document = super::body_within(request, WEBSITE_BYTES_MAX).await?;
    let website = WebsiteConfiguration::parse(&document)?;
    let document = website.to_xml().into_bytes();
    super::write(request, SettingKind::Website, Some(document)).await?;
    Ok(answer::empty(StatusCode::OK))
}
