//! CreateBucket: creates an empty bucket that belongs to the caller.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_CreateBucket.html>

use super::access_control_list::{
    OWNERSHIP, check_new_bucket, prepare, single_owner, with_stored_ids,
};
use super::bucket_settings::write_to;
use crate::request::Request;
use http::StatusCode;
use object_http::credentials::ACCESS_LISTS;
use object_http::metadata::Failure;
use object_http::response::{self, Response};
use protocol::block::HashKey;
use protocol::bucket_settings::SettingKind;
use protocol::metadata::request::{CreateBucket, DeleteBucket};
use protocol::metadata::{Bucket, MetadataError};
use s3_wire::acl::{self, AccessList, BucketAcl, Owners, Ownership};
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::names::check_bucket_name;
use s3_wire::xml::{CREATE_BUCKET_BYTES_MAX, CreateBucketConfiguration, Tagging};

/// Creates the bucket with versioning and object lock.
const LOCKED: &str = "x-amz-bucket-object-lock-enabled";

/// In this region, S3 reports success if the caller already owns the bucket.
const LENIENT_REGION: &str = "us-east-1";

/// Handles a CreateBucket request.
pub(super) async fn create_bucket(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let document = request.document(CREATE_BUCKET_BYTES_MAX).await?;
    let configuration = CreateBucketConfiguration::parse(&document)?;
    if let Some(region) = &configuration.location_constraint
        && !request.worker.accepts_region(region)
    {
        let message = format!(
            "The {region} location constraint is incompatible for the region specific endpoint this \
             request was sent to."
        );
        return Err(S3Error::with(
            ErrorCode::IllegalLocationConstraintException,
            message,
        ));
    }
    let locked = request.parameters.flag(LOCKED)?;
    let name = request.bucket_name().to_owned();
    check_bucket_name(&name)?;
    if request.admission.would_shadow_host(&name) {
        let message = "The host of this request begins with the name of the new bucket, so that later requests \
                       to the host would be ambiguous. Use another name, or start the node with --s3-domain \
                       and the name of the host.";
        return Err(S3Error::with(ErrorCode::InvalidBucketName, message));
    }
    let has_tags = !configuration.tags.is_empty();
    let mut settings = Vec::new();
    if has_tags {
        let tags = configuration.tags;
        settings.push((SettingKind::Tagging, Tagging { tags }.to_xml()));
    }
    let lists = access_lists(request).await?;
    if let Some(lists) = &lists {
        settings.push((SettingKind::AccessLists, lists.to_text()));
    }

    let existing = request.admission.bucket();
    let is_alias = existing.is_ok_and(|bucket| bucket.name != name);
    let owner = request.admission.caller_id().to_owned();
    let operation = CreateBucket {
        name: name.clone(),
        owner: owner.clone(),
        hash_key: HashKey(runtime::random()),
        locked,
    };
    match request.admission.write(operation).await {
        Ok(bucket) => {
            if let Err(error) = store_settings(request, &bucket, settings).await {
                // Roll back, because the client gets an error. If the rollback fails too, the
                // bucket remains without its settings.
                let _ = request.admission.write(DeleteBucket { name }).await;
                return Err(error);
            }
            Ok(created(&name))
        }
        Err(Failure::Metadata(MetadataError::BucketExists { owner: other }))
            if other == owner
                && !is_alias
                && request.worker.region == LENIENT_REGION
                && !locked
                && !has_tags
                && has_requested_access(request, lists.as_ref()).await? =>
        {
            Ok(created(&name))
        }
        Err(Failure::Metadata(MetadataError::BucketExists { owner: other })) => {
            let code = match other == owner {
                true => ErrorCode::BucketAlreadyOwnedByYou,
                false => ErrorCode::BucketAlreadyExists,
            };
            Err(S3Error::new(code).and("BucketName", name))
        }
        Err(error) => Err(error.into()),
    }
}

/// Whether the existing bucket grants exactly the access that the request asks for, so that
/// reporting success is correct. AWS resets the ACL instead, which would make a web site private
/// whenever an application ensures that its bucket exists.
async fn has_requested_access(
    request: &Request<'_>,
    wanted: Option<&BucketAcl>,
) -> Result<bool, S3Error> {
    let found = request
        .worker
        .setting(request.bucket_name(), true, &ACCESS_LISTS)
        .await;
    let (bucket, current) = found.map_err(Failure::from)?;
    let (current, headers) = (current.as_deref(), request.parameters.headers);
    let ownership = |lists: Option<&BucketAcl>| lists.map(|lists| lists.ownership);
    if headers.contains_key(OWNERSHIP) && ownership(current) != ownership(wanted) {
        return Ok(false);
    }
    let private = AccessList::private(request.admission.caller_id());
    let [current, wanted] =
        [current, wanted].map(|lists| lists.map_or(&private, |lists| &lists.list));
    let names_acl = acl::requested(headers, single_owner(&request.admission))?.is_some();
    let has_public_policy = bucket
        .bucket_policy
        .as_ref()
        .is_some_and(|policy| policy.is_public());
    let exceeds_request = names_acl && !wanted.is_public() && has_public_policy;
    Ok(current == wanted && !exceeds_request)
}

fn created(name: &str) -> Response {
    let mut response = response::empty(StatusCode::OK);
    response::set(&mut response, "location", &format!("/{name}"));
    response
}

/// The access control lists of the new bucket; `None` if it has none.
async fn access_lists(request: &Request<'_>) -> Result<Option<BucketAcl>, S3Error> {
    let ownership = match request.parameters.header(OWNERSHIP)? {
        Some(name) => Ownership::parse(name)?,
        None => request.ownership,
    };
    let headers = request.parameters.headers;
    let Some(ownership) = ownership else {
        check_new_bucket(&request.admission, headers)?;
        return Ok(None);
    };
    let owner = request.admission.caller_id();
    let owners = Owners {
        resource_owner: owner,
        bucket_owner: owner,
    };
    let grants = acl::requested(headers, owners)?.unwrap_or_else(|| acl::private(owner));
    let list = AccessList {
        owner: owner.to_owned(),
        grants: with_stored_ids(&request.admission, grants, owners),
    };
    let list = prepare(&request.admission, list, None).await?;
    Ok(Some(BucketAcl { ownership, list }))
}

/// Stores the settings of the new bucket.
async fn store_settings(
    request: &Request<'_>,
    bucket: &Bucket,
    settings: Vec<(SettingKind, String)>,
) -> Result<(), S3Error> {
    for (kind, document) in settings {
        write_to(request, bucket, kind, Some(document.into_bytes())).await?;
    }
    Ok(())
}
