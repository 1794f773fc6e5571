//! Decides whether a caller may perform a request, based on its key's rights, the key's
//! policy and the bucket's policy.
//!
//! Access is granted either by the caller's key (its policy or, without one, its rights) or by the
//! bucket (its policy or its ACLs, if enabled: [`crate::access_lists`]). An explicit deny in a
//! policy overrides both, even for the root key. There is one exception: a bucket's policy cannot
//! deny the root key and the owners the right to read, replace and delete that policy, so nobody
//! can lock a bucket permanently. An anonymous caller gets only what the bucket grants. Modelled
//! on: <https://docs.aws.amazon.com/AmazonS3/latest/userguide/how-s3-evaluates-access-control.html>
//!
//! Temporary credentials may do what their parent may do, provided that each of their session
//! policies allows it, too.

use crate::credentials::Authorized;
use crate::parsed_request::{ParsedRequest, PolicyValues};
use protocol::bucket_settings::SettingKind;
use protocol::metadata::{BucketId, Rights, VersionId};
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::policy::{self, AccessRequest, Policy, Principal, Verdict};
use s3_wire::routing::Operation;
use s3_wire::tags::Tag;
use s3_wire::xml::Retention;
use std::rc::Rc;

/// The right that a request needs when no policy applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequiredRight {
    /// A valid signature only.
    Identity,
    /// The right to create buckets; the bucket need not exist.
    CreateBuckets,
    /// Any right on the bucket.
    Any,
    /// The right to get, head and list.
    Read,
    /// The right to put and delete.
    Write,
    /// The right to delete the bucket and to change its settings.
    Owner,
}

/// The action and resource that an access check evaluates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// The operation and resource of the request itself.
    Request,
    /// One action on one object, such as the source of a copy or one key of DeleteObjects.
    Object {
        /// The name of the action in policies.
        action: &'static str,
        /// The key; `None` for the bucket itself.
        key: Option<String>,
        /// The version; `None` for the current one.
        version: Option<VersionId>,
    },
    /// PutObjectTagging, whose tags are in the body of the request.
    Tagging {
        /// The key.
        key: String,
        /// The version; `None` for the current one.
        version: Option<VersionId>,
        /// All tags that the object will have.
        tags: Rc<[Tag]>,
    },
    /// PutObjectRetention with the retention in the body of the request; `None` removes it.
    Retention(Option<Retention>),
}

/// The right that an operation needs, and whether the check needs a fresh reply from metadata
/// because the operation makes no call that would detect a stale one.
pub fn required_right(operation: Operation) -> (RequiredRight, bool) {
    use Operation as O;
    match operation {
        O::CreateBucket => (RequiredRight::CreateBuckets, false),
        O::DeleteBucket => (RequiredRight::Owner, false),
        O::PutBucketVersioning | O::PutObjectLockConfiguration => (RequiredRight::Owner, false),
        O::HeadBucket | O::GetBucketLocation => (RequiredRight::Any, true),
        O::GetBucketVersioning | O::GetObjectLockConfiguration => (RequiredRight::Any, false),
        // The first group has fixed responses and makes no further metadata call; the second reads
        // a stored setting.
        O::GetBucketAccelerateConfiguration
        | O::GetBucketAcl
        | O::GetBucketPolicyStatus
        | O::GetBucketReplication
        | O::GetBucketRequestPayment => (RequiredRight::Any, true),
        O::GetBucketCors
        | O::GetBucketEncryption
        | O::GetBucketLifecycleConfiguration
        | O::GetBucketLogging
        | O::GetBucketNotificationConfiguration
        | O::GetBucketOwnershipControls
        | O::GetBucketTagging
        | O::GetBucketWebsite
        | O::GetPublicAccessBlock => (RequiredRight::Any, false),
        O::DeleteBucketReplication | O::PutBucketAcl | O::PutBucketRequestPayment => {
            (RequiredRight::Owner, true)
        }
        O::DeleteBucketCors
        | O::DeleteBucketEncryption
        | O::DeleteBucketLifecycle
        | O::DeleteBucketOwnershipControls
        | O::DeleteBucketPolicy
        | O::DeleteBucketSitePassword
        | O::DeleteBucketTagging
        | O::DeleteBucketWebsite
        | O::DeletePublicAccessBlock
        | O::GetBucketPolicy
        | O::PutBucketCors
        | O::PutBucketEncryption
        | O::PutBucketLifecycleConfiguration
        | O::PutBucketLogging
        | O::PutBucketNotificationConfiguration
        | O::PutBucketOwnershipControls
        | O::PutBucketPolicy
        | O::PutBucketSitePassword
        | O::PutBucketTagging
        | O::PutBucketWebsite
        | O::PutPublicAccessBlock => (RequiredRight::Owner, false),
        O::GetObject
        | O::GetObjectAcl
        | O::HeadObject
        | O::GetObjectAttributes
        | O::GetObjectTagging
        | O::GetObjectRetention
        | O::GetObjectLegalHold
        | O::ListObjects
        | O::ListObjectsV2
        | O::ListObjectVersions => (RequiredRight::Read, false),
        O::PutObject
        | O::PutObjectAcl
        | O::PostObject
        | O::CopyObject
        | O::DeleteObject
        | O::DeleteObjects
        | O::PutObjectTagging
        | O::DeleteObjectTagging
        | O::PutObjectRetention
        | O::PutObjectLegalHold
        | O::RenameObject
        | O::CreateMultipartUpload
        | O::UploadPart
        | O::UploadPartCopy
        | O::CompleteMultipartUpload
        | O::AbortMultipartUpload
        | O::ListMultipartUploads
        | O::ListParts => (RequiredRight::Write, false),
        O::GetBucketSite | O::PutBucketSite | O::PutBucketSiteState => (RequiredRight::Write, true),
        // ListBuckets shows only buckets that the caller may see; all other operations are not
        // implemented.
        _ => (RequiredRight::Identity, false),
    }
}

/// Checks a request against the reply from metadata. `tags` are the object's tags, if a policy
/// needs them ([`object_needing_tags`]); `allowed_by_acl` is true if ACLs allow the target.
///
/// # Errors
/// `NoSuchBucket`, `AccessDenied`, `BucketAlreadyOwnedByYou`.
pub fn check(
    authorized: &Authorized,
    bucket_name: Option<&str>,
    required: RequiredRight,
    target: &Target,
    parsed: &ParsedRequest,
    tags: &[Tag],
    allowed_by_acl: bool,
) -> Result<(), S3Error> {
    let must_exist = !matches!(
        required,
        RequiredRight::Identity | RequiredRight::CreateBuckets
    );
    if must_exist && authorized.bucket.is_none() {
        let name = bucket_name.unwrap_or_default();
        return Err(S3Error::new(ErrorCode::NoSuchBucket).and("BucketName", name));
    }
    // An existing bucket's policy does not apply to a request to create a bucket of that name.
    let bucket_policy = authorized.bucket_policy.as_deref().filter(|_| must_exist);
    let key_policy = authorized.key_policy.as_deref();
    let allowed_by_rights = has_right(authorized, required) || allowed_by_acl;
    let session_policies = session_policies(authorized, parsed);
    let policies = PolicyCheck {
        authorized,
        parsed,
        tags,
        target,
        // Policies contain the bucket's own name, even if the request uses an alias.
        bucket_name: authorized
            .bucket
            .as_ref()
            .map_or(bucket_name.unwrap_or_default(), |bucket| &bucket.name),
        bucket_policy,
        key_policy,
        allowed_by_rights,
        allowed_by_acl,
    };
    let allowed_for_key = match (bucket_policy, key_policy) {
        (None, None) => allowed_by_rights,
        _ => policies.allows(required),
    };
    let allowed = allowed_for_key
        && session_policies
            .iter()
            .all(|policy| policies.session_allows(policy, required));
    // Policies and ACLs name the user, so they would otherwise widen a limited key.
    let ceiling = authorized.user.as_ref().and_then(|user| user.ceiling);
    if allowed && ceiling.is_none_or(|ceiling| suffice(ceiling, false, required)) {
        return Ok(());
    }
    // Some clients try to create the bucket before each upload and continue if they already own it.
    // Return that error even though this key may not create buckets.
    let reaches_bucket = |policy: &Rc<Policy>| policy.may_allow_in(policies.bucket_name);
    if required == RequiredRight::CreateBuckets
        && has_right(authorized, RequiredRight::Any)
        && session_policies.iter().all(reaches_bucket)
    {
        return Err(S3Error::new(ErrorCode::BucketAlreadyOwnedByYou)
            .and("BucketName", bucket_name.unwrap_or_default()));
    }
    Err(ErrorCode::AccessDenied.into())
}

/// The session policies of the request's temporary credentials. They restrict only the signing key,
/// so a check of anonymous access (`authorized` has no key) gets none.
fn session_policies<'a>(authorized: &Authorized, parsed: &'a ParsedRequest) -> &'a [Rc<Policy>] {
    match (parsed.session_policies.get(), &authorized.key) {
        (Some(policies), Some(_)) => policies,
        _ => &[],
    }
}

/// Whether the key's rights suffice, ignoring policies.
fn has_right(authorized: &Authorized, required: RequiredRight) -> bool {
    let (Some(key), rights) = (&authorized.key, authorized.rights) else {
        return false;
    };
    key.root || suffice(rights, key.create_buckets, required)
}

fn suffice(rights: Rights, create_buckets: bool, required: RequiredRight) -> bool {
    match required {
        RequiredRight::Identity => true,
        RequiredRight::CreateBuckets => create_buckets,
        RequiredRight::Any => rights.read || rights.write || rights.owner,
        RequiredRight::Read => rights.read,
        RequiredRight::Write => rights.write,
        RequiredRight::Owner => rights.owner,
    }
}

/// Whether public grants must be ignored for this request, because they would reveal previews and
/// old deploys, and bypass a site's password.
pub(crate) fn excludes_public(
    authorized: &Authorized,
    key: Option<&str>,
    parsed: &ParsedRequest,
) -> bool {
    key.is_some_and(|key| key.starts_with(stored_sites::PREFIX))
        || authorized.kinds.has(SettingKind::SitePassword) && !parsed.is_visit
}

/// The result of checking the actions of a target.
enum Actions {
    /// Whether all of them are allowed.
    Checked(bool),
    /// The object keys, tags or retention in the body are checked once it has been read. Deploys
    /// are checked as uploads of their objects.
    InBody,
    /// Policies have no action for the operation.
    Unknown,
}

/// One access decision that involves a policy.
struct PolicyCheck<'a> {
    authorized: &'a Authorized,
    parsed: &'a ParsedRequest,
    /// Tags of the existing object.
    tags: &'a [Tag],
    target: &'a Target,
    bucket_name: &'a str,
    bucket_policy: Option<&'a Policy>,
    key_policy: Option<&'a Policy>,
    allowed_by_rights: bool,
    allowed_by_acl: bool,
}

impl PolicyCheck<'_> {
    /// Whether the key's rights, the key's policy and the bucket allow the target.
    fn allows(&self, required: RequiredRight) -> bool {
        let allows_action = |bucket: &str, action: &str, key: Option<&str>| {
            self.allows_action_in(bucket, action, key)
        };
        match self.check_actions(required, &allows_action) {
            Actions::Checked(allowed) => allowed,
            // Until the body has been read, any access key or bucket policy is enough.
            Actions::InBody => {
                self.allowed_by_rights
                    || self.authorized.key.is_some()
                    || self.bucket_policy.is_some()
            }
            Actions::Unknown => self.allowed_by_rights,
        }
    }

    /// Whether a session policy allows the target.
    fn session_allows(&self, policy: &Policy, required: RequiredRight) -> bool {
        let allows_action = |bucket: &str, action: &str, key: Option<&str>| {
            self.evaluate(policy, self.principal(), action, (bucket, key)) == Verdict::Allow
        };
        match self.check_actions(required, &allows_action) {
            Actions::Checked(allowed) => allowed,
            Actions::InBody => true,
            // The request fails later, because its operation is not implemented.
            Actions::Unknown => required == RequiredRight::Identity,
        }
    }

    /// Calls `allows` with the bucket, action and key of each action of the target.
    fn check_actions(
        &self,
        required: RequiredRight,
        allows: &dyn Fn(&str, &str, Option<&str>) -> bool,
    ) -> Actions {
        let (bucket, own_key) = (self.bucket_name, self.parsed.resource.key.as_deref());
        Actions::Checked(match self.target {
            Target::Retention(_) => allows(bucket, "s3:PutObjectRetention", own_key),
            Target::Object { action, key, .. } => allows(bucket, action, key.as_deref()),
            Target::Tagging { key, version, .. } => {
                let action = policy::action(Operation::PutObjectTagging, version.is_some());
                allows(bucket, action.unwrap_or_default(), Some(key))
            }
            Target::Request => match self.parsed.operation() {
                Some(
                    Operation::DeleteObjects
                    | Operation::PutObjectTagging
                    | Operation::PutObjectRetention
                    | Operation::GetBucketSite
                    | Operation::PutBucketSite
                    | Operation::PutBucketSiteState,
                ) => return Actions::InBody,
                Some(operation) => match self.parsed.actions(operation, self.authorized) {
                    actions if actions.is_empty() => return Actions::Unknown,
                    actions => actions.into_iter().all(|action| match required {
                        RequiredRight::Identity => allows("", action, None),
                        _ => allows(bucket, action, own_key),
                    }),
                },
                None => return Actions::Unknown,
            },
        })
    }

    /// Policies see temporary credentials as their parent.
    fn principal(&self) -> Option<Principal<'_>> {
        self.authorized.key.as_ref().map(|key| Principal {
            access_key: &key.access_key,
            name: &key.name,
        })
    }

    fn evaluate(
        &self,
        policy: &Policy,
        principal: Option<Principal<'_>>,
        action: &str,
        resource: (&str, Option<&str>),
    ) -> Verdict {
        policy.evaluate(&AccessRequest {
            principal,
            action,
            resource,
            context: &PolicyValues {
                parsed: self.parsed,
                tags: self.tags,
                body_tags: match self.target {
                    Target::Tagging { tags, .. } => Some(tags),
                    _ => None,
                },
                body_retention: match self.target {
                    Target::Retention(retention) => *retention,
                    _ => None,
                },
                principal,
            },
        })
    }

    fn allows_action_in(&self, bucket: &str, action: &str, key: Option<&str>) -> bool {
        let principal = self.principal();
        let evaluate =
            |policy: &Policy, principal| self.evaluate(policy, principal, action, (bucket, key));
        let key_verdict = self.key_policy.map(|policy| evaluate(policy, principal));
        let bucket_verdict_for = |principal| {
            self.bucket_policy
                .map_or(Verdict::ImplicitDeny, |policy| evaluate(policy, principal))
        };
        let mut bucket_verdict = bucket_verdict_for(principal);
        if bucket_verdict == Verdict::Allow
            && excludes_public(self.authorized, key, self.parsed)
            && bucket_verdict_for(None) == Verdict::Allow
        {
            bucket_verdict = Verdict::ImplicitDeny;
        }
        let root = self.authorized.key.as_ref().is_some_and(|key| key.root);
        let is_policy_call = matches!(
            action,
            "s3:GetBucketPolicy" | "s3:PutBucketPolicy" | "s3:DeleteBucketPolicy"
        );
        if bucket_verdict == Verdict::Deny
            && is_policy_call
            && (root || self.authorized.rights.owner)
        {
            bucket_verdict = Verdict::ImplicitDeny;
        }
        if bucket_verdict == Verdict::Allow && principal.is_none() && self.is_restricted() {
            bucket_verdict = Verdict::ImplicitDeny;
        }
        if bucket_verdict == Verdict::Deny || key_verdict == Some(Verdict::Deny) {
            return false;
        }
        let allowed_by_identity = match key_verdict {
            Some(verdict) => verdict == Verdict::Allow,
            None => self.allowed_by_rights,
        };
        allowed_by_identity || self.allowed_by_acl || bucket_verdict == Verdict::Allow
    }

    /// Whether the bucket refuses all anonymous callers (`RestrictPublicBuckets`).
    fn is_restricted(&self) -> bool {
        self.authorized.restrict_public && self.bucket_policy.is_some_and(Policy::is_public)
    }
}

/// The object whose tags a policy needs; `None` if no policy needs them or the object does not
/// exist yet.
pub fn object_needing_tags(
    authorized: &Authorized,
    target: &Target,
    parsed: &ParsedRequest,
) -> Option<(BucketId, String, Option<VersionId>)> {
    let policies = [&authorized.bucket_policy, &authorized.key_policy];
    let session_policies = session_policies(authorized, parsed);
    let mut policies = policies.into_iter().flatten().chain(session_policies);
    if !policies.any(|policy| policy.needs_object_tags()) {
        return None;
    }
    let bucket = authorized.bucket.as_ref()?.id;
    match target {
        Target::Object { key, version, .. } => Some((bucket, key.clone()?, *version)),
        Target::Tagging { key, version, .. } => Some((bucket, key.clone(), *version)),
        Target::Request | Target::Retention(_) => {
            let creates_object = parsed
                .actions(parsed.operation()?, authorized)
                .contains(&"s3:PutObject");
            let key = parsed.resource.key.clone().filter(|_| !creates_object)?;
            Some((bucket, key, parsed.version()))
        }
    }
}

/// The action that deletes an object or one of its versions.
pub fn delete_action(versioned: bool) -> &'static str {
    policy::action(Operation::DeleteObject, versioned).unwrap_or("s3:DeleteObject")
}

/// The action that reads an object or one of its versions.
pub fn get_action(versioned: bool) -> &'static str {
    policy::action(Operation::GetObject, versioned).unwrap_or("s3:GetObject")
}
