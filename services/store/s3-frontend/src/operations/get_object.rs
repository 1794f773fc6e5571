//! GetObject and HeadObject: return the headers of an object, and its bytes or a range of them.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_GetObject.html>

use super::expiration::{ExpirationInput, set_expiration};
use super::object_attributes;
use super::object_data::set_checksum;
use crate::parameters::Parameters;
use crate::request::Request;
use http::StatusCode;
use object_http::blocks::ReadFailure;
use object_http::encryption;
use object_http::find_object::{find_head, find_object};
use object_http::limits::STALE_RETRIES_MAX;
use object_http::reading::{self, RequestedPart, Selection, set_stored_header, set_validators};
use object_http::response::{self, Response};
use object_http::version_id;
use protocol::metadata::request::ListObjectParts;
use protocol::metadata::{Bucket, Checksum, Content, Object, VersionId};
use s3_wire::checksum::Algorithm;
use s3_wire::conditions::ReadConditions;
use s3_wire::encryption::CustomerKey;
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::headers::RESPONSE_OVERRIDES;
use s3_wire::range::RangeSpec;

/// The parameters of GetObject and HeadObject.
#[derive(Debug)]
pub(super) struct Input<'a> {
    version: Option<VersionId>,
    wanted: RequestedPart,
    conditions: ReadConditions<'a>,
    customer_key: Option<CustomerKey>,
    /// Headers of the response that the client overrides.
    overrides: [(&'static str, Option<&'a str>); RESPONSE_OVERRIDES.len()],
    shows_checksum: bool,
}

impl<'a> Input<'a> {
    pub(super) fn parse(parameters: Parameters<'a>) -> Result<Self, S3Error> {
        let checksum_mode = parameters.header("x-amz-checksum-mode")?;
        Ok(Self {
            wanted: wanted(parameters)?,
            version: parameters.version()?,
            conditions: ReadConditions::for_read(parameters.headers)?,
            customer_key: parameters.customer_key()?,
            overrides: RESPONSE_OVERRIDES
                .map(|(parameter, header)| (header, parameters.query.get(parameter))),
            shows_checksum: checksum_mode.is_some_and(|mode| mode.eq_ignore_ascii_case("ENABLED")),
        })
    }
}

/// Handles a GetObject request.
pub(super) async fn get_object(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let input = Input::parse(request.parameters)?;
    let bucket = request.admission.bucket()?;
    for _ in 0..STALE_RETRIES_MAX {
        let mut object = find(request, input.version).await?;
        let unlocked = encryption::unlock(input.customer_key.as_ref(), &object)?;
        let selection = match reading::begin(&input.conditions, bucket, &object, &input.wanted)? {
            Ok(selection) => selection,
            Err(not_modified) => return Ok(not_modified),
        };
        let range = selection.range.clone();
        let stream = unlocked.stream.as_ref();
        match reading::body(&request.admission, &mut object, range, stream).await {
            Ok(body) => {
                let mut response = describe(&input, bucket, &object, &selection);
                encryption::set_headers(&mut response, unlocked.headers.as_ref());
                add_extra_headers(&mut response, request, &input, &object).await?;
                *response.body_mut() = body;
                return Ok(response);
            }
            // The object was replaced after the metadata lookup, so look it up again.
            Err(ReadFailure::Gone) => {
                request.admission.note_retry();
                continue;
            }
            Err(error) => return Err(error.into()),
        }
    }
    Err(ReadFailure::Gone.into())
}

/// Handles a HeadObject request.
pub(super) async fn head_object(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let input = Input::parse(request.parameters)?;
    let bucket = request.admission.bucket()?;
    let object = match input.wanted {
        RequestedPart::Part(_) => find(request, input.version).await?,
        _ => find_head(&request.admission, bucket, request.key(), input.version).await?,
    };
    let unlocked = encryption::unlock(input.customer_key.as_ref(), &object)?;
    let selection = match reading::begin(&input.conditions, bucket, &object, &input.wanted)? {
        Ok(selection) => selection,
        Err(not_modified) => return Ok(not_modified),
    };
    let mut response = describe(&input, bucket, &object, &selection);
    encryption::set_headers(&mut response, unlocked.headers.as_ref());
    add_extra_headers(&mut response, request, &input, &object).await?;
    let length = selection.range.end - selection.range.start;
    response::set(&mut response, "content-length", &length.to_string());
    Ok(response)
}

fn wanted(parameters: Parameters<'_>) -> Result<RequestedPart, S3Error> {
    let range = parameters.header("range")?.and_then(RangeSpec::parse);
    match (range, parameters.query.get("partNumber")) {
        (None, None) => Ok(RequestedPart::All),
        (Some(range), None) => Ok(RequestedPart::Range(range)),
        (None, Some(_)) => Ok(RequestedPart::Part(parameters.part_number()?)),
        (Some(_), Some(_)) => {
            let message = "Cannot specify both Range header and partNumber query parameter";
            Err(S3Error::with(ErrorCode::InvalidRequest, message))
        }
    }
}

async fn find(request: &Request<'_>, version: Option<VersionId>) -> Result<Object, S3Error> {
    let bucket = request.admission.bucket()?;
    find_object(&request.admission, bucket, request.key(), version).await
}

/// Adds the part checksum and expiration headers, which occasionally need a metadata call.
async fn add_extra_headers(
    response: &mut Response,
    request: &Request<'_>,
    input: &Input<'_>,
    object: &Object,
) -> Result<(), S3Error> {
    if let RequestedPart::Part(number) = input.wanted
        && input.shows_checksum
        && let Some(checksum) = part_checksum(request, object, number).await?
        && let Some(algorithm) = Algorithm::from_name(&checksum.algorithm)
    {
        response::set(response, algorithm.header(), &checksum.value);
    }
    if input.version.is_none() {
        let object = ExpirationInput {
            key: request.key(),
            size: object.size,
            tags: &object.attributes.tags,
            modified_ms: object.modified_ms,
        };
        set_expiration(response, &request.admission, &object).await;
    }
    Ok(())
}

/// The checksum of one part. An object from a single PUT counts as part 1.
async fn part_checksum(
    request: &Request<'_>,
    object: &Object,
    number: u16,
) -> Result<Option<Checksum>, S3Error> {
    let Content::Parts { upload, .. } = &object.content else {
        return Ok(object.checksum.clone());
    };
    let operation = ListObjectParts {
        bucket: request.admission.bucket()?.id,
        upload: upload.clone(),
        after: number - 1,
        limit: 1,
    };
    let parts = request.admission.read(operation).await?.parts;
    let found = parts.into_iter().find(|(found, _)| *found == number);
    Ok(found.and_then(|(_, part)| part.checksum))
}

/// The headers of the response.
fn describe(
    input: &Input<'_>,
    bucket: &Bucket,
    object: &Object,
    selection: &Selection,
) -> Response {
    let partial = selection.content_range.is_some();
    let mut response = response::empty(if partial {
        StatusCode::PARTIAL_CONTENT
    } else {
        StatusCode::OK
    });
    for (name, value) in &object.headers {
        set_stored_header(&mut response, name, value);
    }
    for (header, value) in input.overrides {
        if let Some(value) = value {
            response::set(&mut response, header, value);
        }
    }
    set_validators(&mut response, object);
    version_id::set(&mut response, bucket, object.version);
    object_attributes::set_headers(&mut response, &object.attributes);
    response::set(&mut response, "accept-ranges", "bytes");
    if let Some(content_range) = &selection.content_range {
        response::set(&mut response, "content-range", content_range);
    }
    if let Some(count) = selection.parts_count {
        response::set(&mut response, "x-amz-mp-parts-count", &count.to_string());
    }
    // The stored checksum covers the whole object, and a client would compare it with the range
    // that it receives.
    if !partial && input.shows_checksum {
        set_checksum(&mut response, object.checksum.as_ref());
    }
    response
}
