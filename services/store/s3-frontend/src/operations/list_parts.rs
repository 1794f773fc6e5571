//! ListParts: lists the parts of an upload by number.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_ListParts.html>

use super::algorithm_of;
use super::expiration::set_abort_date;
use super::owners::{UploadOwners, owner};
use crate::parameters::Parameters;
use crate::request::Request;
use object_http::admission::Admission;
use object_http::encryption;
use object_http::metadata::Failure;
use object_http::response::{self, Response};
use protocol::metadata::request::ListParts;
use protocol::metadata::{PAGE_MAX, PARTS_MAX, Part, STORAGE_CLASS, Upload, stored_header};
use s3_wire::checksum::{Algorithm, Checksum};
use s3_wire::encryption::CustomerKey;
use s3_wire::error::S3Error;
use s3_wire::xml::{ListPartsResult, ListedPart};

/// The parameters of ListParts.
#[derive(Debug)]
pub(super) struct Input<'a> {
    upload_id: &'a str,
    max_parts: u32,
    marker: u32,
    customer_key: Option<CustomerKey>,
}

impl<'a> Input<'a> {
    pub(super) fn parse(parameters: Parameters<'a>) -> Result<Self, S3Error> {
        let query = parameters.query;
        Ok(Self {
            upload_id: parameters.upload_id(),
            max_parts: query.number("max-parts", PAGE_MAX, PAGE_MAX)?,
            marker: query.number("part-number-marker", 0, u32::from(PARTS_MAX))?,
            customer_key: parameters.customer_key()?,
        })
    }
}

/// Handles a ListParts request.
pub(super) async fn list_parts(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let input = Input::parse(request.parameters)?;
    let Input {
        max_parts, marker, ..
    } = input;
    let after = u16::try_from(marker).unwrap_or(PARTS_MAX);
    let (key, name) = (request.key(), input.upload_id);
    // Fetch one extra part to detect whether there is another page.
    let wanted = max_parts as usize + 1;
    let (upload, mut parts) = find_parts(&request.admission, key, name, after, wanted).await?;
    encryption::check_upload_encryption(input.customer_key.as_ref(), &upload)?;
    let is_truncated = parts.len() > max_parts as usize && max_parts > 0;
    parts.truncate(max_parts as usize);
    let last = parts.last().map(|(number, _)| u32::from(*number));
    let has_acls = request.admission.access_lists().await?.is_some();
    let ids = UploadOwners::of(&request.admission, name, has_acls);
    let result = ListPartsResult {
        bucket: request.bucket_name(),
        key,
        upload_id: name,
        initiator: owner(&ids.initiator),
        owner: owner(&ids.owner),
        part_number_marker: marker,
        next_part_number_marker: last.filter(|_| is_truncated),
        max_parts,
        is_truncated,
        checksum: upload.checksum.as_ref().and_then(algorithm_of),
        storage_class: stored_header(&upload.headers, STORAGE_CLASS),
        parts: parts
            .iter()
            .map(|(number, part)| ListedPart {
                number: u32::from(*number),
                modified_ms: part.modified_ms,
                etag: &part.etag,
                size: part.size,
                checksum: checksum_of(part).filter(|_| upload.checksum.is_some()),
            })
            .collect(),
    };
    let mut response = response::xml(result.to_xml());
    set_abort_date(&mut response, &request.admission, key, upload.initiated_ms).await;
    Ok(response)
}

/// The upload, and at most `wanted` of its parts after `after`, without their blocks.
pub(super) async fn find_parts(
    admission: &Admission,
    key: &str,
    name: &str,
    mut after: u16,
    wanted: usize,
) -> Result<(Upload, Vec<(u16, Part)>), Failure> {
    let bucket = admission.bucket().map_err(Failure::Denied)?.id;
    let mut found = Vec::new();
    loop {
        let missing = wanted.saturating_sub(found.len()).min(PAGE_MAX as usize);
        let operation = ListParts {
            bucket,
            key: key.to_owned(),
            upload: name.to_owned(),
            after,
            limit: missing as u32, // at most PAGE_MAX
        };
        let page = admission.read(operation).await?;
        let last = page.parts.last().map(|(number, _)| *number);
        found.extend(page.parts);
        match last {
            Some(last) if page.more && found.len() < wanted => after = last,
            _ => return Ok((page.upload, found)),
        }
    }
}

/// A part's checksum, converted to the `s3-wire` type.
pub(super) fn checksum_of(part: &Part) -> Option<Checksum> {
    let stored = part.checksum.as_ref()?;
    Checksum::from_base64(Algorithm::from_name(&stored.algorithm)?, &stored.value)
}
