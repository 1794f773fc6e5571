//! The access control lists of buckets and objects, and the setting that enables them.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/userguide/acl-overview.html>

use super::super::access_control_list::{Level, check_redundant, prepare, with_stored_ids};
use super::super::change_attributes::change_attributes;
use super::super::owners::{owner, shown_id};
use super::{body, read, text, write};
use crate::request::Request;
use http::StatusCode;
use object_http::access::{RequiredRight, Target};
use object_http::access_lists::{acl_id, of_object};
use object_http::find_object::find_head;
use object_http::response::{self, Response};
use protocol::bucket_settings::SettingKind;
use protocol::metadata::AttributeChange;
use s3_wire::acl::{self, AccessList, BucketAcl, Grant, Grantee, Owners};
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::policy;
use s3_wire::routing::Operation;
use s3_wire::settings::{OwnershipControls, SETTING_BYTES_MAX};

/// GetBucketAcl.
pub(crate) async fn get_bucket_acl(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let lists = request.admission.access_lists().await?;
    let list = lists.map(|lists| lists.list.clone());
    Ok(list_response(request, list))
}

/// GetObjectAcl.
pub(crate) async fn get_object_acl(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let list = object_acl(request).await?;
    let lists = request.admission.access_lists().await?;
    Ok(list_response(request, lists.map(|_| list)))
}

/// PutBucketAcl.
pub(crate) async fn put_bucket_acl(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let bucket_owner = request.admission.bucket()?.owner.clone();
    match request.admission.access_lists().await? {
        None => accept_redundant(request, Level::Bucket).await?,
        Some(lists) => {
            let list = AccessList {
                grants: requested(request, &bucket_owner, &bucket_owner).await?,
                owner: bucket_owner,
            };
            let list = prepare(&request.admission, list, copied_from(request, &lists.list)).await?;
            let ownership = lists.ownership;
            store(request, Some(&BucketAcl { ownership, list })).await?;
        }
    }
    Ok(response::empty(StatusCode::OK))
}

/// PutObjectAcl.
pub(crate) async fn put_object_acl(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let current = object_acl(request).await?;
    if request.admission.access_lists().await?.is_none() {
        accept_redundant(request, Level::Object).await?;
        return Ok(response::empty(StatusCode::OK));
    }
    // Write access does not allow changing the ACL. The object's owner may change it through the
    // ACL itself.
    let version = request.parameters.version()?;
    let action = policy::action(Operation::PutObjectAcl, version.is_some());
    let target = Target::Object {
        action: action.unwrap_or_default(),
        key: Some(request.key().to_owned()),
        version,
    };
    request
        .admission
        .check_action(target, RequiredRight::Owner)
        .await?;
    let bucket_owner = request.admission.bucket()?.owner.clone();
    let list = AccessList {
        grants: requested(request, &current.owner, &bucket_owner).await?,
        owner: current.owner.clone(),
    };
    let mut list = prepare(&request.admission, list, copied_from(request, &current)).await?;
    list.owner = current.owner;
    let change = AttributeChange::AccessList(list.to_text());
    change_attributes(request, change, StatusCode::OK).await
}

/// GetBucketOwnershipControls.
pub(crate) async fn get_ownership(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let ownership = match stored(request).await? {
        Some(text) if text == BucketAcl::DELETED => {
            let missing = S3Error::new(ErrorCode::OwnershipControlsNotFoundError);
            return Err(missing.and("BucketName", request.bucket_name()));
        }
        text => text.and_then(|text| Some(BucketAcl::from_text(&text)?.ownership)),
    };
    Ok(response::xml(OwnershipControls { ownership }.to_xml()))
}

/// PutBucketOwnershipControls. `BucketOwnerEnforced` disables all ACLs. As with AWS, it is refused
/// while the bucket's ACL grants access to other users, who would silently lose it.
pub(crate) async fn put_ownership(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let document = body(request).await?;
    let OwnershipControls { ownership } = OwnershipControls::parse(&document)?;
    let before = stored(request).await?;
    let current = before.as_deref().and_then(BucketAcl::from_text);
    if ownership.is_none()
        && current
            .as_ref()
            .is_some_and(|lists| lists.list.grants_to_others())
    {
        return Err(ErrorCode::InvalidBucketAclWithObjectOwnership.into());
    }
    let owner = acl_id(
        request.admission.worker(),
        &request.admission.bucket()?.owner,
    )
    .await?;
    let lists = ownership.map(|ownership| BucketAcl {
        ownership,
        list: current.map_or_else(|| AccessList::private(&owner), |lists| lists.list),
    });
    if lists.is_some() || before.is_some() {
        store(request, lists.as_ref()).await?;
    }
    Ok(response::empty(StatusCode::OK))
}

/// DeleteBucketOwnershipControls. Disables ACLs, and GetBucketOwnershipControls then returns 404.
pub(crate) async fn delete_ownership(request: &mut Request<'_>) -> Result<Response, S3Error> {
    write(
        request,
        SettingKind::AccessLists,
        Some(BucketAcl::DELETED.into()),
    )
    .await?;
    Ok(response::empty(StatusCode::NO_CONTENT))
}

/// Reads the setting directly from metadata, because the cache can miss a change made on another
/// node.
async fn stored(request: &Request<'_>) -> Result<Option<String>, S3Error> {
    read(request, SettingKind::AccessLists)
        .await?
        .map(text)
        .transpose()
}

async fn store(request: &Request<'_>, lists: Option<&BucketAcl>) -> Result<(), S3Error> {
    let document = lists.map(|lists| lists.to_text().into_bytes());
    write(request, SettingKind::AccessLists, document).await
}

/// `list` is `None` if ACLs are disabled; then the bucket's owner has full control.
fn list_response(request: &Request<'_>, list: Option<AccessList>) -> Response {
    let admission = &request.admission;
    let mut list = list.unwrap_or_else(|| AccessList::private(admission.owner_id()));
    for grant in &mut list.grants {
        if let Grantee::Account(id) = &mut grant.grantee {
            *id = shown_id(admission, id).to_owned();
        }
    }
    response::xml(acl::to_xml(
        &owner(shown_id(admission, &list.owner)),
        &list.grants,
    ))
}

/// The ACL of the request's object.
///
/// # Errors
/// The errors of [`find_head`].
async fn object_acl(request: &Request<'_>) -> Result<AccessList, S3Error> {
    let bucket = request.admission.bucket()?;
    let version = request.parameters.version()?;
    let object = find_head(&request.admission, bucket, request.key(), version).await?;
    let owner = acl_id(request.admission.worker(), &bucket.owner).await?;
    Ok(of_object(&object.headers, &owner))
}

/// The ACL whose IDs a request may repeat. Clients read, edit and write back documents, but they
/// write grant headers from scratch.
fn copied_from<'a>(request: &Request<'_>, current: &'a AccessList) -> Option<&'a AccessList> {
    let mut names = request.parameters.headers.keys();
    (!names.any(|name| name.as_str().starts_with("x-amz-grant-"))).then_some(current)
}

/// The grants in the headers or in the body of a request.
async fn requested(
    request: &mut Request<'_>,
    resource_owner: &str,
    bucket_owner: &str,
) -> Result<Vec<Grant>, S3Error> {
    let owners = Owners {
        resource_owner,
        bucket_owner,
    };
    let header_grants = acl::requested(request.parameters.headers, owners)?;
    let document = request.document(SETTING_BYTES_MAX).await?;
    let grants = match (header_grants, document.is_empty()) {
        (Some(grants), true) => grants,
        (Some(_), false) => return Err(ErrorCode::UnexpectedContent.into()),
        (None, true) => return Err(ErrorCode::MissingSecurityHeader.into()),
        (None, false) => acl::parse(&document)?,
    };
    Ok(with_stored_ids(&request.admission, grants, owners))
}

/// Accepts an ACL that changes nothing.
async fn accept_redundant(request: &mut Request<'_>, level: Level) -> Result<(), S3Error> {
    let id = request.admission.owner_id().to_owned();
    let grants = requested(request, &id, &id).await?;
    check_redundant(&request.admission, &grants, level).await
}
