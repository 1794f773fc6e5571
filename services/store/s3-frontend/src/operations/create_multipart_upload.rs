//! CreateMultipartUpload: starts a multipart upload and stores the headers for the final object.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_CreateMultipartUpload.html>

use super::access_control_list::acl_for_new_object;
use super::expiration::set_abort_date;
use super::object_input::ObjectInput;
use super::owners::new_upload_id;
use crate::parameters::Parameters;
use crate::request::Request;
use object_http::encryption::{self, Cipher};
use object_http::response::{self, Response};
use protocol::metadata::Upload;
use protocol::metadata::request::CreateUpload;
use s3_wire::checksum::{Algorithm, ChecksumType, chosen_algorithm};
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::xml::InitiateMultipartUploadResult;

/// The parameters of CreateMultipartUpload.
#[derive(Debug)]
pub(super) struct Input {
    object: ObjectInput,
    /// The checksum that all parts must have.
    checksum: Option<(Algorithm, ChecksumType)>,
}

impl Input {
    pub(super) fn parse(parameters: Parameters<'_>, now_s: u64) -> Result<Self, S3Error> {
        let requested_type = parameters.header("x-amz-checksum-type")?;
        let checksum = match chosen_algorithm(parameters.headers)? {
            Some(algorithm) => Some((
                algorithm,
                ChecksumType::for_upload(algorithm, requested_type)?,
            )),
            None if requested_type.is_some() => {
                let message = "The x-amz-checksum-type header can only be used with the \
                               x-amz-checksum-algorithm header.";
                return Err(S3Error::with(ErrorCode::InvalidRequest, message));
            }
            None => None,
        };
        Ok(Self {
            object: ObjectInput::parse(parameters, now_s)?,
            checksum,
        })
    }
}

/// Handles a CreateMultipartUpload request.
pub(super) async fn create(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let access_list = acl_for_new_object(&request.admission, request.parameters.headers).await?;
    let input = Input::parse(request.parameters, request.worker.now_s())?;
    let Input {
        mut object,
        checksum,
    } = input;
    object.headers.extend(access_list);

    let name = new_upload_id(&request.admission)?;
    let cipher = encryption::for_new_object(&object.encryption, &request.admission).await?;
    let upload = Upload {
        upload: name.clone(),
        key: request.key().to_owned(),
        headers: object.headers,
        checksum: checksum.map(|(algorithm, kind)| {
            (algorithm.name().to_owned(), kind == ChecksumType::Composite)
        }),
        attributes: object.attributes,
        encryption: cipher.as_ref().map(Cipher::row),
        initiated_ms: 0, // set by metadata
    };
    let bucket = request.admission.bucket()?.id;
    let change = CreateUpload { bucket, upload };
    request.admission.write(change).await?;
    let result = InitiateMultipartUploadResult {
        bucket: request.bucket_name(),
        key: request.key(),
        upload_id: &name,
    };
    let mut response = response::xml(result.to_xml());
    encryption::set_headers(&mut response, cipher.as_ref().map(|one| &one.headers));
    let now_ms = request.worker.now_s() * 1_000;
    set_abort_date(&mut response, &request.admission, request.key(), now_ms).await;
    if let Some((algorithm, kind)) = checksum {
        response::set(&mut response, "x-amz-checksum-algorithm", algorithm.name());
        response::set(&mut response, "x-amz-checksum-type", kind.name());
    }
    Ok(response)
}
