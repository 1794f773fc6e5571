//! CompleteMultipartUpload: creates an object from the listed parts. Copies no bytes.
//!
//! A repeated request succeeds as long as the object that it created still exists unchanged, so a
//! client can try again after a lost connection.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_CompleteMultipartUpload.html>

use super::expiration::{ExpirationInput, set_expiration};
use super::list_parts::{checksum_of, find_parts};
use super::{algorithm_of, type_of, xml_checksum};
use crate::parameters::Parameters;
use crate::request::Request;
use object_http::encryption;
use object_http::find_object::find_head;
use object_http::metadata::Failure;
use object_http::response::{self, Response};
use object_http::version_id;
use protocol::metadata::request::CompleteUpload;
use protocol::metadata::{
    Checksum as StoredChecksum, MetadataError, PART_BYTES_MIN, PARTS_MAX, Part, Precondition,
    Upload, reply,
};
use s3_wire::checksum::{self, Algorithm, Checksum, ChecksumType, Expected};
use s3_wire::encryption::CustomerKey;
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::xml::{
    COMPLETE_BYTES_MAX, CompleteMultipartUpload, CompleteMultipartUploadResult, CompletedPart,
};
use std::collections::HashMap;

/// The parameters of CompleteMultipartUpload.
#[derive(Debug)]
pub(super) struct Input<'a> {
    upload_id: &'a str,
    precondition: Precondition,
    customer_key: Option<CustomerKey>,
    /// The expected size of the object.
    size: Option<&'a str>,
    /// The expected checksum of the object, and its type.
    checksum: Option<(Algorithm, &'a str)>,
    checksum_type: Option<&'a str>,
    /// Digests of the document that lists the parts.
    digests: Expected,
}

impl<'a> Input<'a> {
    pub(super) fn parse(parameters: Parameters<'a>) -> Result<Self, S3Error> {
        let checksum = checksum::checksum_header(parameters.headers)?;
        let digests = match checksum {
            None => parameters.digests()?,
            // This header is the checksum of the object, not of the request's body.
            Some((algorithm, _)) => {
                let mut headers = parameters.headers.clone();
                headers.remove(algorithm.header());
                Expected::from_headers(&headers)?
            }
        };
        Ok(Self {
            upload_id: parameters.upload_id(),
            precondition: parameters.precondition()?,
            customer_key: parameters.customer_key()?,
            size: parameters.header("x-amz-mp-object-size")?,
            checksum,
            checksum_type: parameters.header("x-amz-checksum-type")?,
            digests,
        })
    }
}

/// Handles a CompleteMultipartUpload request.
pub(super) async fn complete(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let admission = request.admission.clone();
    let input = Input::parse(request.parameters)?;
    let kib = request.document_kib(COMPLETE_BYTES_MAX);
    let _share = request.worker.budget.take(kib).await?;
    let document = request
        .document_with(input.digests, COMPLETE_BYTES_MAX)
        .await?;
    let wanted = CompleteMultipartUpload::parse(&document)?;
    drop(document);

    let (key, name) = (request.key(), input.upload_id);
    let (mut headers, mut tags, mut is_repeated) = (None, Vec::new(), false);
    let (etag, mut checksum) = match find_parts(&admission, key, name, 0, usize::from(PARTS_MAX))
        .await
    {
        Ok((upload, parts)) => {
            headers = encryption::check_upload_encryption(input.customer_key.as_ref(), &upload)?;
            let whole = assemble(&input, &upload, &wanted, &parts)?;
            tags = upload.attributes.tags;
            whole
        }
        // The upload may be complete already: metadata knows whether the object still consists of
        // these parts.
        Err(Failure::Metadata(MetadataError::NoSuchUpload)) => {
            wanted.check_order()?;
            is_repeated = true;
            (claimed_etag(&wanted)?, None)
        }
        Err(failure) => return Err(failure.into()),
    };

    let change = CompleteUpload {
        bucket: admission.bucket()?.id,
        key: key.to_owned(),
        upload: name.to_owned(),
        parts: wanted.parts.iter().map(number_of).collect(),
        etag,
        checksum: checksum.clone(),
        precondition: input.precondition,
    };
    let reply::Written {
        etag,
        version,
        size,
        modified_ms,
    } = admission.write(change).await?;
    if is_repeated
        && let Ok(object) = find_head(&admission, admission.bucket()?, key, version).await
        && object.etag == etag
    {
        (checksum, tags) = (object.checksum, object.attributes.tags);
    }
    let location = admission.address();
    let result = CompleteMultipartUploadResult {
        location: &location,
        bucket: request.bucket_name(),
        key,
        etag: &etag,
        checksum: checksum.as_ref().and_then(xml_checksum),
    };
    let mut response = response::xml(result.to_xml());
    version_id::set_created(&mut response, version);
    encryption::set_headers(&mut response, headers.as_ref());
    let object = ExpirationInput {
        key,
        size,
        tags: &tags,
        modified_ms,
    };
    set_expiration(&mut response, &admission, &object).await;
    Ok(response)
}

/// Validates the client's part list against the uploaded parts. Returns the entity tag and checksum
/// of the object.
fn assemble(
    input: &Input<'_>,
    upload: &Upload,
    wanted: &CompleteMultipartUpload,
    parts: &[(u16, Part)],
) -> Result<(String, Option<StoredChecksum>), S3Error> {
    wanted.check_order()?;
    let by_number: HashMap<u16, &Part> =
        parts.iter().map(|(number, part)| (*number, part)).collect();
    let mut chosen: Vec<&Part> = Vec::with_capacity(wanted.parts.len());
    for (index, listed) in wanted.parts.iter().enumerate() {
        let part = by_number
            .get(&number_of(listed))
            .filter(|part| matches_part(listed, part));
        let part = part.ok_or_else(|| {
            S3Error::new(ErrorCode::InvalidPart)
                .and("UploadId", upload.upload.as_str())
                .and("PartNumber", listed.number.to_string())
                .and("ETag", listed.etag.as_str())
        })?;
        let is_last = index + 1 == wanted.parts.len();
        if part.size < PART_BYTES_MIN && !is_last {
            return Err(S3Error::new(ErrorCode::EntityTooSmall)
                .and("ProposedSize", part.size.to_string())
                .and("MinSizeAllowed", PART_BYTES_MIN.to_string())
                .and("PartNumber", listed.number.to_string())
                .and("ETag", part.etag.as_str()));
        }
        chosen.push(part);
    }
    let bytes: u64 = chosen.iter().map(|part| part.size).sum();
    check_object_size(input, bytes)?;
    let checksum = whole_checksum(upload, &chosen);
    check_claimed_checksum(input, checksum.as_ref())?;
    let md5s: Option<Vec<[u8; 16]>> = chosen.iter().map(|part| md5_of(&part.etag)).collect();
    let md5s = md5s.ok_or(ErrorCode::InternalError)?;
    Ok((checksum::multipart_etag(&md5s), checksum))
}

/// The part number. The parser has checked that it is from 1 to 10,000.
fn number_of(listed: &CompletedPart) -> u16 {
    u16::try_from(listed.number).unwrap_or(u16::MAX)
}

/// Whether the listed entity tag and checksum match the uploaded part.
fn matches_part(listed: &CompletedPart, part: &Part) -> bool {
    let checksum = checksum_of(part);
    listed.etag == part.etag
        && listed.checksum.is_none_or(|claimed| {
            // A checksum of an algorithm that the server did not compute cannot be compared.
            checksum.is_none_or(|ours| ours.algorithm() != claimed.algorithm() || ours == claimed)
        })
}

/// The MD5 in the entity tag of a part.
fn md5_of(etag: &str) -> Option<[u8; 16]> {
    if etag.len() != 32 {
        return None;
    }
    u128::from_str_radix(etag, 16).ok().map(u128::to_be_bytes)
}

/// The entity tag of the object, computed from the entity tags in the client's list.
fn claimed_etag(wanted: &CompleteMultipartUpload) -> Result<String, S3Error> {
    let md5s = wanted.parts.iter().map(|listed| md5_of(&listed.etag));
    let md5s: Vec<_> = md5s.collect::<Option<_>>().ok_or(ErrorCode::NoSuchUpload)?;
    Ok(checksum::multipart_etag(&md5s))
}

/// The checksum of the object. If the upload was created without an algorithm, the object gets a
/// full-object checksum, provided that all parts use the same algorithm and its checksums can be
/// combined, as with AWS.
fn whole_checksum(upload: &Upload, parts: &[&Part]) -> Option<StoredChecksum> {
    let sums: Option<Vec<Checksum>> = parts.iter().map(|part| checksum_of(part)).collect();
    let sums = sums?;
    let (algorithm, kind) = match upload.checksum.as_ref().and_then(algorithm_of) {
        Some(chosen) => chosen,
        None => (sums.first()?.algorithm(), ChecksumType::FullObject),
    };
    let value = match kind {
        ChecksumType::Composite => checksum::composite(algorithm, &sums)?,
        ChecksumType::FullObject => {
            let sized_sums = sums.iter().zip(parts).map(|(sum, part)| (sum, part.size));
            let whole = checksum::full_object(sized_sums)?;
            Some(whole)
                .filter(|whole| whole.algorithm() == algorithm)?
                .to_base64()
        }
    };
    let algorithm = algorithm.name().to_owned();
    Some(StoredChecksum {
        algorithm,
        composite: kind == ChecksumType::Composite,
        value,
    })
}

/// Checks `x-amz-mp-object-size` against the sum of the parts.
fn check_object_size(input: &Input<'_>, bytes: u64) -> Result<(), S3Error> {
    match input.size {
        Some(claimed) if claimed.parse() != Ok(bytes) => {
            let message =
                "The provided 'x-amz-mp-object-size' header does not match what was computed.";
            Err(S3Error::with(ErrorCode::InvalidRequest, message))
        }
        _ => Ok(()),
    }
}

/// Checks `x-amz-checksum-*` against the checksum of the object.
fn check_claimed_checksum(
    input: &Input<'_>,
    computed: Option<&StoredChecksum>,
) -> Result<(), S3Error> {
    let Some((algorithm, claimed)) = input.checksum else {
        return Ok(());
    };
    let is_match = computed.is_some_and(|computed| {
        let bare = |value: &str| value.split('-').next().unwrap_or_default().to_owned();
        computed.algorithm == algorithm.name()
            && (computed.value == claimed || bare(&computed.value) == claimed)
            && input
                .checksum_type
                .is_none_or(|kind| kind == type_of(computed.composite).name())
    });
    if is_match {
        return Ok(());
    }
    let message = format!(
        "The {} you specified did not match the calculated checksum.",
        algorithm.name()
    );
    Err(S3Error::with(ErrorCode::BadDigest, message))
}
