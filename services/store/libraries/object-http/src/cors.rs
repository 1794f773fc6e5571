//! CORS: the response to a preflight request, and the headers that browsers need on all other
//! responses.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/userguide/cors.html>

use crate::credentials::CORS;
use crate::metadata::Failure;
use crate::parsed_request::ParsedRequest;
use crate::response::{self, Response};
use http::StatusCode;
use http::header::{self, HeaderValue, ORIGIN};
use protocol::bucket_settings::SettingKind;
use protocol::metadata::MetadataError;
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::headers::single;
use s3_wire::names::check_name_or_alias;
use s3_wire::settings::{Preflight, VARY};

/// Handles an OPTIONS request with the bucket's current rules. Needs no signature, because browsers
/// send none.
///
/// # Errors
/// `BadRequest`, and `AccessForbidden` with AWS's reasons.
pub async fn preflight(parsed: &ParsedRequest) -> Result<Response, S3Error> {
    let header = |name: &str| single(&parsed.head.headers, name);
    let request = Preflight::new(
        header("origin")?,
        header("access-control-request-method")?,
        header("access-control-request-headers")?,
    )?;
    let forbidden = |why: &str| {
        let message = format!("CORSResponse: {why}");
        S3Error::with(ErrorCode::AccessForbidden, message)
    };
    let bucket = parsed.resource.bucket.as_deref().unwrap_or_default();
    if check_name_or_alias(bucket).is_err() {
        return Err(forbidden("Bucket not found"));
    }
    let rules = match parsed.worker.setting(bucket, true, &CORS).await {
        Ok((_, rules)) => rules.ok_or_else(|| forbidden("CORS is not enabled for this bucket."))?,
        Err(MetadataError::NoSuchBucket) => return Err(forbidden("Bucket not found")),
        Err(error) => return Err(Failure::from(error).into()),
    };
    let headers = rules
        .preflight(&request)
        .ok_or(ErrorCode::AccessForbidden)?;
    let mut response = response::empty(StatusCode::OK);
    response::set(&mut response, "vary", VARY);
    for (name, value) in headers {
        response::set(&mut response, name, &value);
    }
    Ok(response)
}

/// Adds the CORS headers to a response. Adds none if there are no rules or metadata is unavailable;
/// the browser then withholds the response from the page.
///
/// `Vary` is set even for requests without an `Origin`. Otherwise a cache could serve such a
/// response to a cross-origin request, and the browser would reject it for lack of CORS headers.
pub async fn add(parsed: &ParsedRequest, response: &mut Response) {
    if parsed.head.method == http::Method::OPTIONS {
        return;
    }
    if parsed.settings.get().has(SettingKind::Cors) {
        add_vary(response);
    }
    let (Some(origin), Some(bucket)) = (
        parsed.head.headers.get(ORIGIN),
        parsed.resource.bucket.as_deref(),
    ) else {
        return;
    };
    let Ok(origin) = origin.to_str() else { return };
    if check_name_or_alias(bucket).is_err() {
        return;
    }
    let rules = parsed.worker.setting(bucket, false, &CORS).await;
    let Ok((_, Some(rules))) = rules else { return };
    add_vary(response);
    let headers = rules.response_headers(origin, parsed.head.method.as_str());
    for (name, value) in headers.into_iter().flatten() {
        response::set(response, name, &value);
    }
}

/// Adds the CORS value to `Vary`, keeping other values such as `Accept-Encoding`.
fn add_vary(response: &mut Response) {
    let headers = response.headers_mut();
    if !headers
        .get_all(header::VARY)
        .iter()
        .any(|value| value == VARY)
    {
        headers.append(header::VARY, HeaderValue::from_static(VARY));
    }
}
