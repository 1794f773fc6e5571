//! The S3 operations, one file for each operation or small group. Each reads from top to bottom:
//! parse the parameters, check the conditions, call other services, respond. The caller is already
//! authenticated and authorized (see [`crate::request`]).

mod abort_multipart_upload;
mod access_control_list;
mod bucket_settings;
mod change_attributes;
mod complete_multipart_upload;
mod copy_object;
mod copy_source;
mod create_bucket;
mod create_multipart_upload;
mod delete_bucket;
mod delete_object;
mod delete_objects;
mod deliver_log;
mod expiration;
mod get_object;
mod get_object_attributes;
mod head_bucket;
mod list_buckets;
mod list_multipart_uploads;
mod list_object_versions;
mod list_objects;
mod list_parts;
mod object_attributes;
mod object_data;
mod object_input;
mod object_lock;
mod object_tagging;
mod owners;
mod post_object;
mod put_bytes;
mod put_object;
mod rename_object;
mod site;
mod site_store;
#[cfg(test)]
mod tests;
mod upload_part;
mod upload_part_copy;
mod versioning;

use crate::request::Request;
use bucket_settings::{access_lists, documents, fixed, lifecycle, logging, notification, policy};
use object_http::response::Response;
use protocol::bucket_settings::SettingKind;
use protocol::metadata::Checksum;
use s3_wire::checksum::{Algorithm, ChecksumType};
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::routing::Operation;
use std::pin::Pin;

pub(crate) use delete_objects::Deletions;
pub(crate) use deliver_log::deliver_log;
pub(crate) use post_object::post_object;

/// Runs `operation`.
///
/// # Errors
/// The error of the operation; `NotImplemented` for operations that this server does not support.
pub(crate) async fn dispatch(
    operation: Operation,
    request: &mut Request<'_>,
) -> Result<Response, S3Error> {
    use {ErrorCode as E, Operation as O, SettingKind as K};
    // Each future is boxed separately, so that small requests do not pay to move and zero an
    // upload-sized future.
    let running: RunningOperation<'_> = match operation {
        O::ListBuckets => Box::pin(list_buckets::list_buckets(request)),
        O::CreateBucket => Box::pin(create_bucket::create_bucket(request)),
        O::DeleteBucket => Box::pin(delete_bucket::delete_bucket(request)),
        O::HeadBucket => return head_bucket::head_bucket(request),
        O::GetBucketLocation => return head_bucket::get_bucket_location(request),
        O::GetBucketVersioning => Box::pin(versioning::get(request)),
        O::PutBucketVersioning => Box::pin(versioning::put(request)),
        O::GetObjectLockConfiguration => Box::pin(object_lock::get_configuration(request)),
        O::PutObjectLockConfiguration => Box::pin(object_lock::put_configuration(request)),
        O::ListObjectVersions => Box::pin(list_object_versions::list_object_versions(request)),
        O::GetObjectRetention => Box::pin(object_lock::get_retention(request)),
        O::PutObjectRetention => Box::pin(object_lock::put_retention(request)),
        O::GetObjectLegalHold => Box::pin(object_lock::get_legal_hold(request)),
        O::PutObjectLegalHold => Box::pin(object_lock::put_legal_hold(request)),
        O::GetObjectTagging => Box::pin(object_tagging::get(request)),
        O::PutObjectTagging => Box::pin(object_tagging::put(request)),
        O::DeleteObjectTagging => Box::pin(object_tagging::delete(request)),
        O::GetObjectAttributes => Box::pin(get_object_attributes::get_object_attributes(request)),
        O::RenameObject => Box::pin(rename_object::rename_object(request)),
        O::ListObjects => Box::pin(list_objects::list_objects(request)),
        O::ListObjectsV2 => Box::pin(list_objects::list_objects_v2(request)),
        O::PutObject => Box::pin(put_object::put_object(request)),
        O::GetObject => Box::pin(get_object::get_object(request)),
        O::HeadObject => Box::pin(get_object::head_object(request)),
        O::DeleteObject => Box::pin(delete_object::delete_object(request)),
        O::DeleteObjects => Box::pin(delete_objects::delete_objects(request)),
        O::CopyObject => Box::pin(copy_object::copy_object(request)),
        O::CreateMultipartUpload => Box::pin(create_multipart_upload::create(request)),
        O::UploadPart => Box::pin(upload_part::upload_part(request)),
        O::UploadPartCopy => Box::pin(upload_part_copy::upload_part_copy(request)),
        O::CompleteMultipartUpload => Box::pin(complete_multipart_upload::complete(request)),
        O::AbortMultipartUpload => Box::pin(abort_multipart_upload::abort(request)),
        O::ListMultipartUploads => Box::pin(list_multipart_uploads::list_uploads(request)),
        O::ListParts => Box::pin(list_parts::list_parts(request)),
        O::DeleteBucketCors => Box::pin(bucket_settings::delete(request, K::Cors)),
        O::DeleteBucketEncryption => Box::pin(bucket_settings::delete(request, K::Encryption)),
        O::GetBucketLifecycleConfiguration => Box::pin(lifecycle::get(request)),
        O::PutBucketLifecycleConfiguration => Box::pin(lifecycle::put(request)),
        O::DeleteBucketLifecycle => Box::pin(bucket_settings::delete(request, K::Lifecycle)),
        O::DeleteBucketOwnershipControls => Box::pin(access_lists::delete_ownership(request)),
        O::DeleteBucketPolicy => Box::pin(bucket_settings::delete(request, K::Policy)),
        O::DeleteBucketReplication => Box::pin(fixed::delete_replication(request)),
        O::DeleteBucketTagging => Box::pin(bucket_settings::delete(request, K::Tagging)),
        O::DeleteBucketWebsite => Box::pin(bucket_settings::delete(request, K::Website)),
        O::DeletePublicAccessBlock => {
            Box::pin(bucket_settings::delete(request, K::PublicAccessBlock))
        }
        O::GetBucketAccelerateConfiguration => Box::pin(fixed::get_accelerate(request)),
        O::GetBucketAcl => Box::pin(access_lists::get_bucket_acl(request)),
        O::GetBucketCors => Box::pin(documents::get(request, K::Cors, E::NoSuchCORSConfiguration)),
        O::GetBucketEncryption => Box::pin(documents::get(
            request,
            K::Encryption,
            E::ServerSideEncryptionConfigurationNotFoundError,
        )),
        O::GetBucketLogging => Box::pin(logging::get(request)),
        O::GetBucketNotificationConfiguration => Box::pin(notification::get(request)),
        O::GetBucketOwnershipControls => Box::pin(access_lists::get_ownership(request)),
        O::GetBucketPolicy => Box::pin(policy::get(request)),
        O::GetBucketPolicyStatus => Box::pin(policy::get_status(request)),
        O::GetBucketReplication => Box::pin(fixed::get_replication(request)),
        O::GetBucketRequestPayment => Box::pin(fixed::get_request_payment(request)),
        O::GetBucketTagging => Box::pin(documents::get(request, K::Tagging, E::NoSuchTagSet)),
        O::GetBucketWebsite => Box::pin(documents::get_website(request)),
        O::GetObjectAcl => Box::pin(access_lists::get_object_acl(request)),
        O::GetPublicAccessBlock => Box::pin(documents::get(
            request,
            K::PublicAccessBlock,
            E::NoSuchPublicAccessBlockConfiguration,
        )),
        O::PutBucketAcl => Box::pin(access_lists::put_bucket_acl(request)),
        O::PutBucketCors => Box::pin(documents::put_cors(request)),
        O::PutBucketEncryption => Box::pin(documents::put_encryption(request)),
        O::PutBucketLogging => Box::pin(logging::put(request)),
        O::PutBucketNotificationConfiguration => Box::pin(notification::put(request)),
        O::PutBucketOwnershipControls => Box::pin(access_lists::put_ownership(request)),
        O::PutBucketPolicy => Box::pin(policy::put(request)),
        O::PutBucketRequestPayment => Box::pin(fixed::put_request_payment(request)),
        O::PutBucketTagging => Box::pin(documents::put_tagging(request)),
        O::PutBucketWebsite => Box::pin(documents::put_website(request)),
        O::PutObjectAcl => Box::pin(access_lists::put_object_acl(request)),
        O::PutPublicAccessBlock => Box::pin(documents::put_access_block(request)),
        O::GetBucketSite => Box::pin(site::describe(request)),
        O::PutBucketSite => Box::pin(site::deploy_archive(request)),
        O::PutBucketSiteState => Box::pin(site::put_state(request)),
        O::PutBucketSitePassword => Box::pin(site::put_password(request)),
        O::DeleteBucketSitePassword => Box::pin(site::delete_password(request)),
        missing => return Err(missing.not_implemented()),
    };
    running.await
}

/// A running operation.
type RunningOperation<'a> = Pin<Box<dyn Future<Output = Result<Response, S3Error>> + 'a>>;

/// Parses the stored algorithm name and composite flag of a checksum.
fn algorithm_of<T: AsRef<str>>(stored: &(T, bool)) -> Option<(Algorithm, ChecksumType)> {
    let (name, composite) = stored;
    Some((Algorithm::from_name(name.as_ref())?, type_of(*composite)))
}

/// Converts a stored checksum for an XML document.
fn xml_checksum(stored: &Checksum) -> Option<(Algorithm, &str, ChecksumType)> {
    let algorithm = Algorithm::from_name(&stored.algorithm)?;
    Some((algorithm, &stored.value, type_of(stored.composite)))
}

fn type_of(composite: bool) -> ChecksumType {
    if composite {
        ChecksumType::Composite
    } else {
        ChecksumType::FullObject
    }
}
