//! Validates the access control lists (ACLs) in requests.
//!
//! Usually the owner of a bucket owns every object in it, and ACLs are disabled. In such a bucket,
//! an ACL is accepted if it grants no more than the bucket's policy already does: applications such
//! as Mastodon and PeerTube ask for `public-read` with every upload, and so work with a public
//! bucket. A bucket with ACLs enabled stores them, and `object_http::access_lists` enforces them.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/userguide/about-object-ownership.html>

use http::HeaderMap;
use object_http::access_lists::{acl_id, caller_id_of};
use object_http::admission::Admission;
use object_http::metadata::Failure;
use protocol::metadata::{ACCESS_LIST, ACCESS_LIST_BYTES_MAX, MetadataError};
use s3_wire::acl::{self, AccessList, Grant, Grantee, Owners, Ownership, Permission};
use s3_wire::error::{ErrorCode, S3Error};

/// The header of CreateBucket that enables or disables ACLs.
pub(super) const OWNERSHIP: &str = "x-amz-object-ownership";

/// A stored header.
pub(super) type Header = (String, String);

/// The kind of resource that an ACL applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Level {
    Bucket,
    Object,
}

/// Checks the ACL in the headers of an upload, and returns the header to store with the new object.
/// `None` means the default ACL, in which the bucket owner has full control.
///
/// # Errors
/// The errors of [`acl::requested`] and [`prepare`]; `AccessControlListNotSupported`.
pub(super) async fn acl_for_new_object(
    admission: &Admission,
    headers: &HeaderMap,
) -> Result<Option<Header>, S3Error> {
    let Some(lists) = admission.access_lists().await? else {
        if let Some(grants) = acl::requested(headers, single_owner(admission))? {
            check_redundant(admission, &grants, Level::Object).await?;
        }
        return Ok(None);
    };
    let bucket_owner = admission.bucket()?.owner.as_str();
    // Anonymous uploads belong to the bucket owner.
    let writer = Some(admission.caller_id()).filter(|key| !key.is_empty());
    let writer = writer.unwrap_or(bucket_owner);
    let owners = Owners {
        resource_owner: writer,
        bucket_owner,
    };
    let grants = acl::requested(headers, owners)?.unwrap_or_else(|| acl::private(writer));
    let grants = with_stored_ids(admission, grants, owners);
    let mut list = AccessList {
        owner: writer.to_owned(),
        grants,
    };
    if lists.ownership == Ownership::BucketOwnerPreferred
        && list.allows(Some(bucket_owner), Permission::FullControl, false)
    {
        list.owner = bucket_owner.to_owned();
    }
    let is_default = list == AccessList::private(bucket_owner);
    let list = prepare(admission, list, None).await?;
    Ok((!is_default).then(|| (ACCESS_LIST.to_owned(), list.to_text())))
}

/// Replaces aliases of the bucket owner's ID with the stored ID.
pub(super) fn with_stored_ids(
    admission: &Admission,
    mut grants: Vec<Grant>,
    owners: Owners<'_>,
) -> Vec<Grant> {
    for grant in &mut grants {
        if let Grantee::Account(id) = &mut grant.grantee
            && id != owners.resource_owner
            && admission.is_owner_id(id)
        {
            *id = owners.bucket_owner.to_owned();
        }
    }
    grants
}

/// The owners in a bucket with ACLs disabled.
pub(super) fn single_owner(admission: &Admission) -> Owners<'_> {
    Owners {
        resource_owner: admission.owner_id(),
        bucket_owner: admission.owner_id(),
    }
}

/// Checks a new ACL in a bucket with ACLs enabled, and converts its IDs with [`acl_id`]. The client
/// may have copied grants from `previous`, where a name can mean a deleted user.
///
/// # Errors
/// `AccessDenied` for a public ACL that the bucket forbids; `InvalidArgument` for a grant to a key
/// or a user that does not exist.
pub(super) async fn prepare(
    admission: &Admission,
    mut list: AccessList,
    previous: Option<&AccessList>,
) -> Result<AccessList, S3Error> {
    if list.is_public() && !admission.may_have_public_lists() {
        return Err(ErrorCode::AccessDenied.into());
    }
    check_grantees(admission, &list).await?;
    let keeps_owner = previous.is_some_and(|previous| previous.owner == list.owner);
    for grant in &mut list.grants {
        let is_copied = previous.is_some_and(|previous| previous.grants.contains(grant));
        let Grantee::Account(id) = &mut grant.grantee else {
            continue;
        };
        if keeps_owner && *id == list.owner {
            continue;
        }
        let current = acl_id(admission.worker(), caller_id_of(id)).await?;
        if current != *id && (is_copied || caller_id_of(id) != id.as_str()) {
            let message =
                format!("{id} is a deleted user. The current user of this name is {current}");
            return Err(S3Error::with(ErrorCode::InvalidArgument, message));
        }
        *id = current;
    }
    list.owner = acl_id(admission.worker(), &list.owner).await?;
    if list.to_text().len() > ACCESS_LIST_BYTES_MAX {
        let message = "The access control list has too many grants";
        return Err(S3Error::with(ErrorCode::InvalidRequest, message));
    }
    Ok(list)
}

/// Checks that the keys and the names of users in an ACL exist.
async fn check_grantees(admission: &Admission, list: &AccessList) -> Result<(), S3Error> {
    let worker = admission.worker();
    let bucket_owner = admission.bucket().ok().map(|bucket| bucket.owner.as_str());
    for grant in &list.grants {
        let Grantee::Account(id) = &grant.grantee else {
            continue;
        };
        // Skip the lookup for owners, whose access keys may have been deleted.
        let known = [
            Some(list.owner.as_str()),
            bucket_owner,
            Some(admission.caller_id()),
        ];
        if known.contains(&Some(id)) {
            continue;
        }
        let found = worker.authorize(Some(caller_id_of(id)), None).await;
        match found {
            Ok(_) => {}
            Err(MetadataError::NoSuchAccessKey) => {
                return Err(S3Error::argument("Invalid id", "CanonicalUser/ID", id));
            }
            Err(error) => return Err(Failure::from(error).into()),
        }
    }
    Ok(())
}

/// Checks that grants change nothing in a bucket with ACLs disabled.
///
/// # Errors
/// `AccessControlListNotSupported` with a hint on how to grant the same access.
pub(super) async fn check_redundant(
    admission: &Admission,
    grants: &[Grant],
    level: Level,
) -> Result<(), S3Error> {
    for grant in grants
        .iter()
        .filter(|grant| !is_owner_grant(admission, grant))
    {
        let action = match (&grant.grantee, grant.permission, level) {
            // In S3, the WRITE permission has no effect on objects.
            (Grantee::Everybody, Permission::Write, Level::Object) => continue,
            (Grantee::Everybody | Grantee::Authenticated, Permission::Read, Level::Object) => {
                "s3:GetObject"
            }
            (Grantee::Everybody | Grantee::Authenticated, Permission::Read, Level::Bucket) => {
                "s3:ListBucket"
            }
            (Grantee::Everybody, Permission::Write, Level::Bucket) => "s3:PutObject",
            _ => return Err(not_supported("use a bucket policy, or enable ACLs")),
        };
        if !admission.allows_anonymous(action).await? {
            let name = &admission.bucket()?.name;
            let remedy = match action {
                "s3:GetObject" => {
                    format!("`trousseau bucket website {name} --public` makes its objects public")
                }
                _ => format!("its policy must allow {action} to everyone"),
            };
            return Err(not_supported(&remedy));
        }
    }
    Ok(())
}

/// For a new bucket with ACLs disabled, rejects an ACL that grants access to anyone but the owner.
///
/// # Errors
/// The errors of [`acl::requested`]; `AccessControlListNotSupported`, or
/// `InvalidBucketAclWithObjectOwnership` if the request itself disables ACLs.
pub(super) fn check_new_bucket(admission: &Admission, headers: &HeaderMap) -> Result<(), S3Error> {
    let grants = acl::requested(headers, single_owner(admission))?;
    if grants
        .iter()
        .flatten()
        .all(|grant| is_owner_grant(admission, grant))
    {
        return Ok(());
    }
    Err(match headers.contains_key(OWNERSHIP) {
        true => ErrorCode::InvalidBucketAclWithObjectOwnership.into(),
        false => not_supported(
            "create it with x-amz-object-ownership: ObjectWriter, or allow access by its policy",
        ),
    })
}

/// Whether a grant is for the bucket's owner or for the caller, whose rights it does not change.
fn is_owner_grant(admission: &Admission, grant: &Grant) -> bool {
    matches!(&grant.grantee, Grantee::Account(id) if admission.is_owner_id(id) || id == admission.caller_id())
}

fn not_supported(remedy: &str) -> S3Error {
    let message = format!("The bucket does not allow ACLs: {remedy}");
    S3Error::with(ErrorCode::AccessControlListNotSupported, message)
}
