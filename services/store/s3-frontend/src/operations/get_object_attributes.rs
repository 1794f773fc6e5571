//! GetObjectAttributes: returns the requested attributes of an object.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_GetObjectAttributes.html>

use super::list_parts::checksum_of;
use super::xml_checksum;
use crate::parameters::Parameters;
use crate::request::Request;
use object_http::encryption;
use object_http::find_object::find_object;
use object_http::response::{self, Response};
use object_http::version_id;
use protocol::metadata::request::ListObjectParts;
use protocol::metadata::{
    BucketId, Content, PAGE_MAX, PARTS_MAX, Part, STORAGE_CLASS, VersionId, reply, stored_header,
};
use s3_wire::dates::http_date;
use s3_wire::encryption::CustomerKey;
use s3_wire::error::S3Error;
use s3_wire::xml::{GetObjectAttributesResponse, ObjectParts, ObjectPartsPage};
use std::collections::BTreeMap;

const WANTED: &str = "x-amz-object-attributes";

/// The requested attributes.
#[derive(Debug, Default)]
struct RequestedAttributes {
    etag: bool,
    checksum: bool,
    parts: bool,
    storage_class: bool,
    size: bool,
}

impl RequestedAttributes {
    fn parse(header: &str) -> Result<Self, S3Error> {
        let mut wanted = Self::default();
        for name in header.split(',').map(str::trim) {
            let slot = match name {
                "ETag" => &mut wanted.etag,
                "Checksum" => &mut wanted.checksum,
                "ObjectParts" => &mut wanted.parts,
                "StorageClass" => &mut wanted.storage_class,
                "ObjectSize" => &mut wanted.size,
                _ => {
                    let message = "Invalid attribute name specified.";
                    return Err(S3Error::argument(message, WANTED, name));
                }
            };
            *slot = true;
        }
        Ok(wanted)
    }
}

/// The parameters of GetObjectAttributes.
#[derive(Debug)]
pub(super) struct Input {
    wanted: RequestedAttributes,
    version: Option<VersionId>,
    customer_key: Option<CustomerKey>,
    /// The page of parts: at most `max_parts`, after the part `marker`.
    max_parts: u32,
    marker: u32,
}

impl Input {
    pub(super) fn parse(parameters: Parameters<'_>) -> Result<Self, S3Error> {
        Ok(Self {
            wanted: RequestedAttributes::parse(parameters.header(WANTED)?.unwrap_or_default())?,
            version: parameters.version()?,
            customer_key: parameters.customer_key()?,
            max_parts: number(parameters, "x-amz-max-parts", PAGE_MAX, PAGE_MAX)?,
            marker: number(parameters, "x-amz-part-number-marker", 0, PARTS_MAX.into())?,
        })
    }
}

/// Handles a GetObjectAttributes request.
pub(super) async fn get_object_attributes(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let input = Input::parse(request.parameters)?;
    let wanted = &input.wanted;
    let bucket = request.admission.bucket()?;
    let object = find_object(&request.admission, bucket, request.key(), input.version).await?;
    encryption::unlock(input.customer_key.as_ref(), &object)?;
    let parts = match &object.content {
        Content::Parts { upload, parts } if wanted.parts => {
            Some(object_parts(request, &input, bucket.id, upload, parts).await?)
        }
        _ => None,
    };
    let checksum = object.checksum.as_ref().and_then(xml_checksum);
    let storage_class = stored_header(&object.headers, STORAGE_CLASS);
    let attributes = GetObjectAttributesResponse {
        etag: wanted.etag.then_some(object.etag.as_str()),
        checksum: checksum.filter(|_| wanted.checksum),
        parts,
        storage_class: wanted
            .storage_class
            .then_some(storage_class.unwrap_or("STANDARD")),
        size: wanted.size.then_some(object.size),
    };
    let mut response = response::xml(attributes.to_xml());
    let modified = http_date(object.modified_ms / 1_000);
    response::set(&mut response, "last-modified", &modified);
    version_id::set(&mut response, bucket, object.version);
    Ok(response)
}

/// The requested page of parts.
async fn object_parts(
    request: &Request<'_>,
    input: &Input,
    bucket: BucketId,
    upload: &str,
    all: &[(u16, u64)],
) -> Result<ObjectParts, S3Error> {
    let Input {
        max_parts, marker, ..
    } = *input;
    let remaining = || all.iter().filter(|(one, _)| u32::from(*one) > marker);
    let page: Vec<(u16, u64)> = remaining().take(max_parts as usize).copied().collect();
    let found = match page.last() {
        Some((last, _)) => find_parts(request, bucket, upload, marker, *last).await?,
        None => BTreeMap::new(),
    };
    let next_marker = page.last().map_or(marker, |(last, _)| u32::from(*last));
    let parts = page
        .iter()
        .map(|(one, size)| (*one, *size, found.get(one).and_then(checksum_of)));
    Ok(ObjectParts {
        total: all.len() as u64,
        page: Some(ObjectPartsPage {
            marker,
            next_marker,
            max_parts,
            is_truncated: remaining().count() > page.len(),
            parts: parts.collect(),
        }),
    })
}

/// The parts of an upload after `marker` and up to `last`. The result can contain parts that the
/// object does not use, until garbage collection removes them.
async fn find_parts(
    request: &Request<'_>,
    bucket: BucketId,
    upload: &str,
    marker: u32,
    last: u16,
) -> Result<BTreeMap<u16, Part>, S3Error> {
    let mut after = u16::try_from(marker).unwrap_or(PARTS_MAX);
    let mut found = BTreeMap::new();
    while after < last {
        let operation = ListObjectParts {
            bucket,
            upload: upload.to_owned(),
            after,
            limit: PAGE_MAX,
        };
        let reply::ObjectParts { parts, more } = request.admission.read(operation).await?;
        after = match parts.last() {
            Some((number, _)) if more => *number,
            _ => last,
        };
        found.extend(parts);
    }
    Ok(found)
}

/// Parses a header with a non-negative integer, clamped to `max`.
fn number(
    parameters: Parameters<'_>,
    name: &'static str,
    default: u32,
    max: u32,
) -> Result<u32, S3Error> {
    let Some(text) = parameters.header(name)? else {
        return Ok(default);
    };
    let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let number = text.parse::<u32>().ok().filter(|_| digits);
    number.map(|number| number.min(max)).ok_or_else(|| {
        let message = format!("Provided {name} not an integer or within integer range");
        S3Error::argument(message, name, text)
    })
}
