//! The source of CopyObject and UploadPartCopy: its parameters, the access check, and its
//! conditions.

use crate::parameters::Parameters;
use crate::request::Request;
use object_http::access::{RequiredRight, Target, get_action};
use object_http::encryption::{self, StreamKey};
use object_http::find_object::find_object;
use object_http::leading_slashes;
use object_http::response::{self, Response};
use object_http::version_id;
use protocol::metadata::{Bucket, Object, VersionId};
use s3_wire::conditions::ReadConditions;
use s3_wire::encryption::{COPY_SOURCE, CustomerKey, customer_key};
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::names::{self, CopySource};
use std::rc::Rc;

/// An object to copy from.
pub(super) struct Source {
    pub(super) bucket: Rc<Bucket>,
    pub(super) object: Object,
    /// The key of an encrypted source.
    pub(super) stream: Option<StreamKey>,
}

/// The parameters that name the source.
#[derive(Debug)]
pub(super) struct SourceInput<'a> {
    bucket_name: String,
    pub(super) key: String,
    /// `None`: the current version.
    pub(super) version: Option<VersionId>,
    conditions: ReadConditions<'a>,
    /// The customer's key, if the source is encrypted with one.
    customer_key: Option<CustomerKey>,
}

impl<'a> SourceInput<'a> {
    /// Parses the headers `x-amz-copy-source*`.
    ///
    /// # Errors
    /// `InvalidArgument`, `InvalidRequest`.
    pub(super) fn parse(parameters: Parameters<'a>) -> Result<Self, S3Error> {
        let header = parameters.header("x-amz-copy-source")?.unwrap_or_default();
        let CopySource {
            bucket,
            key,
            version_id,
        } = names::copy_source(header)?;
        Ok(Self {
            bucket_name: bucket,
            key,
            version: version_id.as_deref().map(version_id::parse).transpose()?,
            conditions: ReadConditions::for_copy_source(parameters.headers)?,
            customer_key: customer_key(parameters.headers, &COPY_SOURCE)?,
        })
    }

    /// Resolves the key, checks that the caller may read the source, and returns its bucket.
    ///
    /// # Errors
    /// `NoSuchBucket`, `AccessDenied`.
    pub(super) async fn admit(&mut self, request: &Request<'_>) -> Result<Rc<Bucket>, S3Error> {
        leading_slashes::resolve(request.worker, &self.bucket_name, &mut self.key).await?;
        let target = Target::Object {
            action: get_action(self.version.is_some()),
            key: Some(self.key.clone()),
            version: self.version,
        };
        let admission = &request.admission;
        admission
            .check_bucket(&self.bucket_name, RequiredRight::Read, target)
            .await
    }

    /// Finds the current source in `bucket`, which is the result of [`SourceInput::admit`].
    ///
    /// # Errors
    /// `NoSuchKey`, `NoSuchVersion`, `PreconditionFailed`, the errors of [`encryption::unlock`];
    /// `InvalidRequest` if the named version is a delete marker.
    pub(super) async fn find(
        &self,
        request: &Request<'_>,
        bucket: &Rc<Bucket>,
    ) -> Result<Source, S3Error> {
        let found = find_object(&request.admission, bucket, &self.key, self.version).await;
        let object = found.map_err(|error| match error.code {
            ErrorCode::MethodNotAllowed => {
                let message = "The source of a copy request may not specifically refer to a delete marker \
                               by version id.";
                S3Error::with(ErrorCode::InvalidRequest, message)
            }
            _ => error,
        })?;
        self.conditions
            .evaluate_copy(&object.etag, object.modified_ms / 1000)?;
        let unlocked = encryption::unlock(self.customer_key.as_ref(), &object)?;
        Ok(Source {
            bucket: bucket.clone(),
            object,
            stream: unlocked.stream,
        })
    }
}

impl Source {
    /// Adds the version that was copied to a response.
    pub(super) fn set_version(&self, response: &mut Response) {
        let version = self.object.version;
        if self.bucket.versioned || version != VersionId::Null {
            let text = version_id::text(version);
            response::set(response, "x-amz-copy-source-version-id", &text);
        }
    }
}
