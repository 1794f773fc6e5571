//! Evaluates access control lists (ACLs) in buckets that have them. An ACL can grant access that
//! the key's rights and the policies do not. An explicit deny in a policy still wins (see
//! [`crate::access`]).
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/userguide/acl-overview.html>

use crate::access::{Target, excludes_public};
use crate::credentials::{ACCESS_LISTS, Authorized};
use crate::metadata::Failure;
use crate::parsed_request::ParsedRequest;
use crate::worker::Worker;
use protocol::bucket_settings::SettingKind;
use protocol::metadata::identity::unqualified;
use protocol::metadata::request::HeadObject;
use protocol::metadata::{
    ACCESS_LIST, Bucket, MetadataError, VersionId, stored_header, user_of_id,
};
use s3_wire::acl::{AccessList, Permission};
use s3_wire::error::S3Error;
use s3_wire::routing;

/// The ACL of an object with these stored headers.
pub fn of_object(headers: &[(String, String)], bucket_owner: &str) -> AccessList {
    stored_header(headers, ACCESS_LIST)
        .and_then(AccessList::from_text)
        .unwrap_or_else(|| AccessList::private(bucket_owner))
}

/// The form in which ACLs store the ID of a caller: `user/NAME#ID` for a user who has the name of
/// a deleted user, and otherwise `id` itself.
///
/// # Errors
/// The call to metadata failed.
pub async fn acl_id(worker: &Worker, id: &str) -> Result<String, S3Error> {
    let found = worker.credentials.acl_id(&worker.metadata, id).await;
    Ok(found.map_err(Failure::from)?)
}

/// The ID that [`acl_id`] may have converted to `stored`.
pub fn caller_id_of(stored: &str) -> &str {
    user_of_id(stored).map_or(stored, |_| unqualified(stored))
}

/// The ACL that governs an action, and the permission that it must grant.
enum Requirement {
    /// The bucket's ACL.
    Bucket(Permission),
    /// The object's ACL. The object's owner needs no grant.
    Object(Permission),
}

fn requirement(action: &str) -> Option<Requirement> {
    use Permission as P;
    Some(match action {
        "s3:GetObject" | "s3:GetObjectVersion" => Requirement::Object(P::Read),
        "s3:GetObjectAcl" | "s3:GetObjectVersionAcl" => Requirement::Object(P::ReadAcp),
        "s3:PutObjectAcl" | "s3:PutObjectVersionAcl" => Requirement::Object(P::WriteAcp),
        "s3:GetObjectAttributes"
        | "s3:GetObjectVersionAttributes"
        | "s3:GetObjectTagging"
        | "s3:GetObjectVersionTagging" => Requirement::Object(P::FullControl),
        "s3:ListBucket" | "s3:ListBucketVersions" | "s3:ListBucketMultipartUploads" => {
            Requirement::Bucket(P::Read)
        }
        "s3:PutObject"
        | "s3:PutObjectTagging"
        | "s3:DeleteObject"
        | "s3:AbortMultipartUpload"
        | "s3:ListMultipartUploadParts" => Requirement::Bucket(P::Write),
        "s3:GetBucketAcl" => Requirement::Bucket(P::ReadAcp),
        "s3:PutBucketAcl" => Requirement::Bucket(P::WriteAcp),
        _ => return None,
    })
}

/// Whether ACLs grant the caller access to `target`. Always `false` in a bucket without ACLs. Like
/// a policy's check of object tags, this check is not atomic: if another request replaces the
/// object before the operation runs, the result still reflects the old object.
///
/// # Errors
/// The call to metadata failed.
pub(crate) async fn allow(
    authorized: &Authorized,
    target: &Target,
    parsed: &ParsedRequest,
) -> Result<bool, S3Error> {
    let Some(bucket) = &authorized.bucket else {
        return Ok(false);
    };
    if !authorized.kinds.has(SettingKind::AccessLists) {
        return Ok(false);
    }
    let found = parsed.worker.setting(&bucket.name, false, &ACCESS_LISTS);
    let (_, Some(lists)) = found.await.map_err(Failure::from)? else {
        return Ok(false);
    };
    let (actions, key, version) = match target {
        Target::Object {
            action,
            key,
            version,
        } => (vec![*action], key.as_deref(), *version),
        Target::Tagging { .. } | Target::Retention(_) => return Ok(false),
        Target::Request => {
            let actions = match parsed.operation() {
                Some(routing::Operation::DeleteObjects) => vec!["s3:DeleteObject"],
                Some(operation) => parsed.actions(operation, authorized),
                None => Vec::new(),
            };
            let key = parsed.resource.key.as_deref();
            (actions, key, parsed.version())
        }
    };
    let caller = match authorized.caller_id() {
        Some(id) => Some(acl_id(&parsed.worker, id).await?),
        None => None,
    };
    let caller = caller.as_deref();
    let is_public = !authorized.ignore_public_lists && !excludes_public(authorized, key, parsed);
    // Anyone who may write an object may set its ACL.
    let writes = actions.contains(&"s3:PutObject");
    let mut object = None;
    for action in &actions {
        let allowed = match requirement(action) {
            None => false,
            Some(Requirement::Object(Permission::WriteAcp)) if writes => true,
            Some(Requirement::Bucket(permission)) => {
                lists.list.allows(caller, permission, is_public)
            }
            Some(Requirement::Object(permission)) => {
                if object.is_none() {
                    object = Some(find(&parsed.worker, bucket, key, version).await?);
                }
                match object.as_ref().and_then(Option::as_ref) {
                    Some(list) => {
                        caller == Some(list.owner.as_str())
                            || list.allows(caller, permission, is_public)
                    }
                    // Anyone who may list the bucket may learn that the object does not exist.
                    None => lists.list.allows(caller, Permission::Read, is_public),
                }
            }
        };
        if !allowed {
            return Ok(false);
        }
    }
    Ok(!actions.is_empty())
}

/// The ACL of an object; `None` if the object does not exist.
///
/// # Errors
/// The call to metadata failed.
pub async fn find(
    worker: &Worker,
    bucket: &Bucket,
    key: Option<&str>,
    version: Option<VersionId>,
) -> Result<Option<AccessList>, S3Error> {
    let Some(key) = key else {
        return Ok(None);
    };
    let operation = HeadObject {
        bucket: bucket.id,
        key: key.to_owned(),
        version,
    };
    match worker.metadata.request(operation, 0).await {
        Ok((object, _)) => Ok(Some(of_object(&object.headers, &bucket.owner))),
        Err(error @ MetadataError::Unavailable(_)) => Err(Failure::from(error).into()),
        Err(_) => Ok(None),
    }
}
