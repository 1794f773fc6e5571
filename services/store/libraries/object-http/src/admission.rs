//! Admits requests: verifies the signature, finds the bucket and checks the rights. Every later
//! call to metadata on behalf of a request goes through its [`Admission`], so that metadata checks
//! it against the same rights.

use crate::access::{self, RequiredRight, Target};
use crate::access_lists;
use crate::authentication::Authentication;
use crate::blocks::Hold;
use crate::credentials::{ACCESS_LISTS, Authorized, Setting};
use crate::limits::{CONTENDED_RETRIES_MAX, CONTENTION_TIMEOUT, STALE_RETRIES_MAX};
use crate::metadata::Failure;
use crate::parsed_request::ParsedRequest;
use crate::read_through;
use crate::worker::Worker;
use protocol::bucket_settings::SettingKind;
use protocol::metadata::request::HeadObject;
use protocol::metadata::{
    AccessKey, Bucket, BucketId, Call, MetadataError, Operation, Reply, Request, VersionId,
};
use s3_wire::acl::BucketAcl;
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::headers::{EXPECTED_OWNER, EXPECTED_SOURCE_OWNER, single};
use s3_wire::names::{check_bucket_name, check_name_or_alias};
use s3_wire::policy::Policy;
use s3_wire::sigv4::Verified;
use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use tokio::time::Instant;

/// A successful check, valid at the revision of the admission.
#[derive(Clone)]
struct CheckedRight {
    /// `None` for requests without a bucket.
    bucket_name: Option<Rc<str>>,
    bucket: Option<Rc<Bucket>>,
    required: RequiredRight,
    target: Target,
}

/// An admitted request.
pub struct Admission {
    worker: Rc<Worker>,
    parsed: Rc<ParsedRequest>,
    /// The key that verified the signature, or the parent of temporary credentials; `None` for an
    /// anonymous caller.
    key: Option<Rc<AccessKey>>,
    authorized: Rc<Authorized>,
    /// A newer reply from metadata, fetched during the request.
    fresh: OnceCell<Rc<Authorized>>,
    revision: Cell<u64>,
    /// The checks that have passed. The first is for the request's own bucket.
    checked_rights: RefCell<Vec<CheckedRight>>,
    /// The request's own bucket, if it needs one.
    bucket: Option<Rc<Bucket>>,
    /// The bucket encrypts by default, as of `revision`.
    encrypts: Cell<bool>,
    /// An object is being stored unencrypted, because the bucket does not encrypt by default.
    stores_plain: Cell<bool>,
    /// See [`Admission::note_retry`].
    retried: Cell<bool>,
    /// Whether one of the request's buckets may read through to another store.
    reads_through: Cell<bool>,
}

/// Admits a request. `fresh` bypasses the cache, for operations that make no later call to metadata
/// that would detect a stale entry.
///
/// # Errors
/// In AWS's order: `InvalidAccessKeyId`, the errors of the signature, `InvalidBucketName`,
/// `NoSuchBucket`, `AccessDenied`.
pub async fn admit(
    parsed: &Rc<ParsedRequest>,
    authentication: &Authentication<'_>,
    required: RequiredRight,
    fresh: bool,
) -> Result<(Admission, Verified), S3Error> {
    let worker = &parsed.worker;
    let bucket_name = parsed.resource.bucket.as_deref();
    let bucket_name = bucket_name.filter(|_| required != RequiredRight::Identity);
    // Metadata is not asked about an invalid name. The request still fails, but only after its
    // signature is verified.
    let valid_name = bucket_name.filter(|name| check_name_or_alias(name).is_ok());
    let cached = worker
        .credentials
        .cached(authentication.access_key(), valid_name);
    let mut admitted = None;
    if let Some(authorized) = cached.filter(|_| !fresh) {
        admitted = evaluate(&authorized, parsed, authentication, required)
            .await
            .ok()
            .map(|verified| (authorized, verified));
    }
    let (authorized, verified) = match admitted {
        Some(admitted) => admitted,
        None => {
            let fetched = worker
                .authorize(authentication.access_key(), valid_name)
                .await;
            let authorized = fetched.map_err(|error| match error {
                MetadataError::NoSuchAccessKey => S3Error::new(ErrorCode::InvalidAccessKeyId).and(
                    "AWSAccessKeyId",
                    authentication.signer().unwrap_or_default(),
                ),
                other => Failure::from(other).into(),
            })?;
            let verified = evaluate(&authorized, parsed, authentication, required).await?;
            (authorized, verified)
        }
    };
    let checked_right = CheckedRight {
        bucket_name: bucket_name.map(Rc::from),
        bucket: authorized.bucket.clone(),
        required,
        target: Target::Request,
    };
    let admission = Admission {
        worker: worker.clone(),
        parsed: parsed.clone(),
        key: authorized.key.clone(),
        revision: Cell::new(authorized.revision),
        bucket: authorized.bucket.clone(),
        encrypts: Cell::new(authorized.kinds.has(SettingKind::Encryption)),
        stores_plain: Cell::new(false),
        retried: Cell::new(false),
        reads_through: Cell::new(authorized.kinds.has(SettingKind::ReadThrough)),
        checked_rights: RefCell::new(vec![checked_right]),
        authorized,
        fresh: OnceCell::new(),
    };
    Ok((admission, verified))
}

/// Checks a request against a reply from metadata.
async fn evaluate(
    authorized: &Authorized,
    parsed: &ParsedRequest,
    authentication: &Authentication<'_>,
    required: RequiredRight,
) -> Result<Verified, S3Error> {
    // Set first: access logging needs the bucket's settings even for refused requests.
    parsed.settings.set(authorized.kinds);
    let verified = authentication.verify(authorized, parsed)?;
    let bucket_name = parsed.resource.bucket.as_deref();
    let bucket_name = bucket_name.filter(|_| required != RequiredRight::Identity);
    // Only an existing alias is exempt from S3's rules for names.
    if let Some(name) = bucket_name.filter(|_| authorized.bucket.is_none()) {
        check_bucket_name(name)?;
    }
    check(authorized, bucket_name, required, &Target::Request, parsed).await?;
    check_owner(authorized, parsed, EXPECTED_OWNER)?;
    Ok(verified)
}

/// Checks the expected bucket owner in `header`, which guards against using somebody else's bucket.
fn check_owner(
    authorized: &Authorized,
    parsed: &ParsedRequest,
    header: &str,
) -> Result<(), S3Error> {
    match single(&parsed.head.headers, header)? {
        Some(id) if !authorized.is_owner_id(id) => Err(ErrorCode::AccessDenied.into()),
        _ => Ok(()),
    }
}

/// The tags of an object; empty if it does not exist.
async fn tags_of(
    authorized: &Authorized,
    (bucket, key, version): (BucketId, String, Option<VersionId>),
    parsed: &ParsedRequest,
) -> Result<Vec<(String, String)>, Failure> {
    if authorized.kinds.has(SettingKind::ReadThrough)
        && !read_through::is_comparison(parsed, authorized)
        && let Some(bucket) = &authorized.bucket
        && let Some(object) = read_through::find(parsed, bucket, (&key, version)).await?
    {
        return Ok(object.attributes.tags);
    }
    let operation = HeadObject {
        bucket,
        key,
        version,
    };
    match parsed.worker.metadata.request(operation, 0).await {
        Ok((object, _)) => Ok(object.attributes.tags),
        Err(error @ MetadataError::Unavailable(_)) => Err(error.into()),
        Err(_) => Ok(Vec::new()),
    }
}

/// Calls [`access::check`] with the tags of the object, if a policy needs them. The check is not
/// atomic: if another request replaces the object before the operation runs, the result still
/// reflects the old object's tags.
async fn check(
    authorized: &Authorized,
    bucket_name: Option<&str>,
    required: RequiredRight,
    target: &Target,
    parsed: &ParsedRequest,
) -> Result<(), S3Error> {
    let tags = match access::object_needing_tags(authorized, target, parsed) {
        Some(object) => Box::pin(tags_of(authorized, object, parsed)).await?,
        None => Vec::new(),
    };
    let check = |allowed_by_acl| {
        access::check(
            authorized,
            bucket_name,
            required,
            target,
            parsed,
            &tags,
            allowed_by_acl,
        )
    };
    match check(false) {
        Err(denied) if denied.code == ErrorCode::AccessDenied => {
            match Box::pin(access_lists::allow(authorized, target, parsed)).await? {
                true => check(true),
                false => Err(denied),
            }
        }
        checked => checked,
    }
}

impl Admission {
    /// The request's own bucket.
    ///
    /// # Errors
    /// `NoSuchBucket`. Cannot happen if the request's [`RequiredRight`] requires the bucket to
    /// exist.
    pub fn bucket(&self) -> Result<&Rc<Bucket>, S3Error> {
        self.bucket
            .as_ref()
            .ok_or_else(|| ErrorCode::NoSuchBucket.into())
    }

    /// Records that the operation is retrying its metadata lookup because blocks were missing. From
    /// now on, a missing block means data loss, not a stale lookup.
    pub fn note_retry(&self) {
        self.retried.set(true);
    }

    pub(crate) fn has_retried(&self) -> bool {
        self.retried.get()
    }

    /// Bucket and key of the request, for the log.
    pub(crate) fn object(&self) -> String {
        let resource = &self.parsed.resource;
        let bucket = resource.bucket.as_deref().unwrap_or_default();
        let key = resource.key.as_deref().unwrap_or_default();
        format!("{}/{}", bucket.escape_debug(), key.escape_debug())
    }

    /// Whether a new bucket of this name would make the request's host ambiguous.
    pub fn would_shadow_host(&self, bucket: &str) -> bool {
        crate::virtual_host::would_shadow_host(&self.parsed, bucket)
    }

    /// The client-facing URL of the request's object or bucket.
    pub fn address(&self) -> String {
        self.parsed.address()
    }

    /// See [`Authorized::caller_id`]; empty for an anonymous caller.
    pub fn caller_id(&self) -> &str {
        self.authorized.caller_id().unwrap_or_default()
    }

    /// Whether the caller has signed with temporary credentials. [`Self::caller_id`] is then their
    /// parent, which may have more rights and outlives them.
    pub fn is_temporary(&self) -> bool {
        self.parsed.is_temporary()
    }

    /// See [`Authorized::owner_id`].
    pub fn owner_id(&self) -> &str {
        self.authorized.owner_id()
    }

    /// See [`Authorized::is_owner_id`].
    pub fn is_owner_id(&self, id: &str) -> bool {
        self.authorized.is_owner_id(id)
    }

    /// The caller's access key, if any.
    fn caller(&self) -> Option<&str> {
        self.key.as_ref().map(|key| key.access_key.as_str())
    }

    /// The access key by which ListBuckets filters. `None` lists all buckets, which the key's
    /// policy must allow.
    pub fn listing_key(&self) -> Option<String> {
        match self.authorized.key_policy {
            Some(_) => None,
            None => self.caller().map(str::to_owned),
        }
    }

    /// The access control lists of the bucket. `None` if it has none: then its owner owns every
    /// object.
    ///
    /// # Errors
    /// The call to metadata failed.
    pub async fn access_lists(&self) -> Result<Option<Rc<BucketAcl>>, S3Error> {
        match self.has_setting(SettingKind::AccessLists) {
            true => self.setting(&ACCESS_LISTS).await,
            false => Ok(None),
        }
    }

    /// A setting of the bucket in parsed form, usually from the cache.
    ///
    /// # Errors
    /// The call to metadata failed.
    pub async fn setting<T>(&self, setting: &Setting<T>) -> Result<Option<Rc<T>>, S3Error> {
        let found = self.worker.setting(&self.bucket()?.name, false, setting);
        Ok(found.await.map_err(Failure::from)?.1)
    }

    /// Whether a new access control list may grant something to a group.
    pub fn may_have_public_lists(&self) -> bool {
        !self.authorized.block_public_lists
    }

    /// Whether the bucket has this setting, as of the admission.
    pub fn has_setting(&self, kind: SettingKind) -> bool {
        self.authorized.kinds.has(kind)
    }

    /// Whether the bucket encrypts by default. If not, records that the request stores plaintext,
    /// so that the write fails if default encryption is turned on in the meantime.
    pub(crate) fn encrypts_by_default(&self) -> bool {
        self.stores_plain.set(!self.encrypts.get());
        self.encrypts.get()
    }

    /// The bucket's policy, as of the admission.
    pub fn bucket_policy(&self) -> Option<&Rc<Policy>> {
        self.authorized.bucket_policy.as_ref()
    }

    /// Whether anonymous callers may perform `action` on the request's object or bucket.
    ///
    /// # Errors
    /// The call to metadata failed.
    pub async fn allows_anonymous(&self, action: &'static str) -> Result<bool, S3Error> {
        let name = self.bucket()?.name.as_str();
        let worker = &self.worker;
        let target = Target::Object {
            action,
            key: self.parsed.resource.key.clone(),
            version: None,
        };
        let is_allowed = async |anonymous: &Authorized| {
            let right = RequiredRight::Read;
            let checked = check(anonymous, Some(name), right, &target, &self.parsed).await;
            checked.is_ok()
        };
        if let Some(known) = worker.credentials.cached(None, Some(name))
            && is_allowed(&known).await
        {
            return Ok(true);
        }
        // Never deny access based on a cached reply.
        let fetched = worker.authorize(None, Some(name)).await;
        Ok(is_allowed(&*fetched.map_err(Failure::from)?).await)
    }

    /// Whether the caller may learn which keys exist. If not, a missing object must look like a
    /// forbidden one.
    pub async fn may_list(&self) -> bool {
        let target = Target::Object {
            action: "s3:ListBucket",
            key: None,
            version: None,
        };
        self.check_target(RequiredRight::Read, &target)
            .await
            .is_ok()
    }

    /// Checks a target and returns the reply from metadata that allowed it. A denial is confirmed
    /// against a fresh reply, which is fetched at most once per request.
    async fn check_target(
        &self,
        required: RequiredRight,
        target: &Target,
    ) -> Result<Rc<Authorized>, S3Error> {
        let name = self.bucket.as_ref().map(|bucket| bucket.name.as_str());
        let check = async |authorized: &Authorized| {
            check(authorized, name, required, target, &self.parsed).await
        };
        if let Some(authorized) = self.fresh.get() {
            return check(authorized).await.map(|()| authorized.clone());
        }
        if check(&self.authorized).await.is_ok() {
            return Ok(self.authorized.clone());
        }
        let fetched = self.worker.authorize(self.caller(), name).await;
        let fetched = fetched.map_err(Failure::from)?;
        let authorized = self.fresh.get_or_init(|| fetched);
        check(authorized).await.map(|()| authorized.clone())
    }

    fn checked_right(&self, required: RequiredRight, target: Target) -> CheckedRight {
        let name = self.bucket.as_ref().map(|bucket| bucket.name.as_str());
        CheckedRight {
            bucket_name: name.map(Rc::from),
            bucket: self.bucket.clone(),
            required,
            target,
        }
    }

    /// Checks an additional action in the request's bucket.
    ///
    /// # Errors
    /// `AccessDenied`.
    pub async fn check_action(
        &self,
        target: Target,
        required: RequiredRight,
    ) -> Result<(), S3Error> {
        let authorized = self.check_target(required, &target).await?;
        let checked_right = self.checked_right(required, target);
        self.checked_rights.borrow_mut().push(checked_right);
        if authorized.revision != self.revision.get() {
            self.renew().await?;
        }
        Ok(())
    }

    /// Checks the access to one of many objects in the bucket and returns an admission for it.
    ///
    /// # Errors
    /// `AccessDenied`.
    pub async fn for_object(
        &self,
        action: &'static str,
        key: &str,
        version: Option<VersionId>,
        required: RequiredRight,
    ) -> Result<Self, S3Error> {
        let target = Target::Object {
            action,
            key: Some(key.to_owned()),
            version,
        };
        let authorized = self.check_target(required, &target).await?;
        Ok(Self {
            worker: self.worker.clone(),
            parsed: self.parsed.clone(),
            key: self.key.clone(),
            revision: Cell::new(authorized.revision),
            authorized,
            fresh: self.fresh.clone(),
            checked_rights: RefCell::new(vec![self.checked_right(required, target)]),
            bucket: self.bucket.clone(),
            encrypts: self.encrypts.clone(),
            stores_plain: Cell::new(false),
            retried: self.retried.clone(),
            reads_through: self.reads_through.clone(),
        })
    }

    /// The thread that serves the request.
    pub fn worker(&self) -> &Rc<Worker> {
        &self.worker
    }

    /// Checks the access to another bucket: the source of a copy.
    ///
    /// # Errors
    /// `NoSuchBucket`, `AccessDenied`.
    pub async fn check_bucket(
        &self,
        name: &str,
        required: RequiredRight,
        target: Target,
    ) -> Result<Rc<Bucket>, S3Error> {
        check_name_or_alias(name)?;
        let worker = &self.worker;
        let check = async |authorized: &Authorized| {
            if authorized.bucket.is_none() {
                check_bucket_name(name)?;
            }
            check(authorized, Some(name), required, &target, &self.parsed).await?;
            check_owner(authorized, &self.parsed, EXPECTED_SOURCE_OWNER)
        };
        let access_key = self.caller();
        let cached = worker.credentials.cached(access_key, Some(name));
        let authorized = match cached {
            Some(known) if check(&known).await.is_ok() => known,
            _ => {
                let fetched = worker.authorize(access_key, Some(name)).await;
                let fetched = fetched.map_err(Failure::from)?;
                check(&fetched).await?;
                fetched
            }
        };
        let Some(bucket) = authorized.bucket.clone() else {
            return Err(ErrorCode::NoSuchBucket.into());
        };
        self.note_read_through(&authorized);
        self.checked_rights.borrow_mut().push(CheckedRight {
            bucket_name: Some(name.into()),
            bucket: Some(bucket.clone()),
            required,
            target,
        });
        if authorized.revision != self.revision.get() {
            self.renew().await?;
        }
        Ok(bucket)
    }

    /// Calls metadata for a read-only operation.
    pub async fn read<R: Request>(&self, request: R) -> Result<R::Reply, Failure> {
        Ok(R::unpack(self.call(request.into(), false).await?)?)
    }

    /// Calls metadata for a change. If the change must complete even if the client disconnects, the
    /// caller runs this in a task of its own.
    pub async fn write<R: Request>(&self, request: R) -> Result<R::Reply, Failure> {
        Ok(R::unpack(self.call(request.into(), true).await?)?)
    }

    /// Calls metadata for a change that makes blocks visible, and keeps the blocks pinned until the
    /// reply arrives. With pins, the call completes even if the client disconnects: releasing them
    /// while the change is in flight could lose the blocks.
    ///
    /// # Errors
    /// As [`Self::write`], plus `Unavailable` if the connection to block-store ended and the pins
    /// were lost. The client must then send its data again, even if the change happened.
    pub async fn write_held<R: Request>(
        self: &Rc<Self>,
        change: R,
        hold: Hold,
    ) -> Result<R::Reply, Failure> {
        if hold.is_empty() {
            return self.write(change).await;
        }
        let this = self.clone();
        let lost = || MetadataError::Unavailable("block-store restarted during the upload".into());
        let task = tokio::task::spawn_local(async move {
            if hold.is_lost() {
                return Err(lost().into());
            }
            let reply = this.write(change).await?;
            match hold.is_lost() {
                true => Err(lost().into()),
                false => Ok(reply),
            }
        });
        let stopped = |_| MetadataError::Unavailable("the service is stopping".into());
        task.await.map_err(stopped)?
    }

    pub(crate) fn authorized(&self) -> &Authorized {
        &self.authorized
    }

    pub(crate) fn request(&self) -> &ParsedRequest {
        &self.parsed
    }

    /// The bucket with this id, if the request was admitted to it.
    pub(crate) fn checked_bucket(&self, id: BucketId) -> Option<Rc<Bucket>> {
        let rights = self.checked_rights.borrow();
        let buckets = rights.iter().filter_map(|right| right.bucket.as_ref());
        let mut buckets = self.bucket.iter().chain(buckets);
        buckets.find(|bucket| bucket.id == id).cloned()
    }

    fn note_read_through(&self, authorized: &Authorized) {
        if authorized.kinds.has(SettingKind::ReadThrough) {
            self.reads_through.set(true);
        }
    }

    async fn call(&self, operation: Operation, changes: bool) -> Result<Reply, Failure> {
        let metadata = &self.worker.metadata;
        let mut call = Call::from(operation);
        let began = Instant::now();
        for attempt in 0..CONTENDED_RETRIES_MAX {
            if attempt >= STALE_RETRIES_MAX && began.elapsed() > CONTENTION_TIMEOUT {
                break;
            }
            if self.reads_through.get()
                && let Some(reply) = Box::pin(read_through::prepare(self, &call.operation)).await?
            {
                return Ok(reply);
            }
            call.revision = self.revision.get();
            // A retry follows a new check of the other buckets, such as the source of a copy.
            if attempt > 0 || self.has_one_bucket(&call.operation) {
                call.revision |= Call::ONE_BUCKET;
            }
            let answer = match changes {
                true => metadata.write(&call).await,
                false => metadata.read(&call).await,
            };
            match answer {
                Err(MetadataError::Stale) => Box::pin(self.renew()).await?,
                Ok((reply, revision)) => {
                    self.worker.credentials.set_revision(revision);
                    return Ok(reply);
                }
                Err(error) => return Err(error.into()),
            }
        }
        Err(MetadataError::Stale.into())
    }

    /// Whether the operation and all checks concern the request's own bucket.
    fn has_one_bucket(&self, operation: &Operation) -> bool {
        let id = |bucket: &Option<Rc<Bucket>>| bucket.as_ref().map(|bucket| bucket.id);
        let (own, rights) = (id(&self.bucket), self.checked_rights.borrow());
        operation.bucket().is_none_or(|named| Some(named) == own)
            && rights.iter().all(|right| id(&right.bucket) == own)
    }

    /// Updates whether the bucket encrypts by default.
    fn update_default_encryption(&self, encrypts: bool) -> Result<(), Failure> {
        self.encrypts.set(encrypts);
        if !encrypts || !self.stores_plain.get() {
            return Ok(());
        }
        let message = "The bucket's default encryption was turned on while the object was being \
                       sent. Please send it again.";
        Err(Failure::Denied(S3Error::with(
            ErrorCode::ServiceUnavailable,
            message,
        )))
    }

    /// Repeats all checks after keys, rights or buckets have changed. Later calls carry the oldest
    /// of their revisions.
    async fn renew(&self) -> Result<(), Failure> {
        let checked_rights: Vec<CheckedRight> = self.checked_rights.borrow().clone();
        let mut oldest = None;
        for right in &checked_rights {
            let name = right.bucket_name.as_deref();
            let authorized = self.worker.authorize(self.caller(), name).await?;
            // The key may have been recreated with the same id and a different secret, which
            // invalidates the signature.
            let secret = authorized.key.as_ref().map(|key| &key.secret_key);
            if secret != self.key.as_ref().map(|key| &key.secret_key) {
                return Err(Failure::Denied(ErrorCode::SignatureDoesNotMatch.into()));
            }
            let (required, target) = (right.required, &right.target);
            let checked = check(&authorized, name, required, target, &self.parsed);
            checked.await.map_err(Failure::Denied)?;
            let id = authorized.bucket.as_ref().map(|bucket| bucket.id);
            if right.bucket.as_ref().is_some_and(|old| Some(old.id) != id) {
                // The name no longer refers to the bucket that the request was meant for.
                // The cache may have been outdated, so a new bucket must not look missing.
                id.ok_or(MetadataError::NoSuchBucket)?;
                return Err(Failure::Denied(S3Error::with(
                    ErrorCode::ServiceUnavailable,
                    "The bucket has been replaced. Please send the request again.",
                )));
            }
            self.note_read_through(&authorized);
            // The first check is for the request's own bucket.
            if oldest.is_none() {
                self.parsed.settings.set(authorized.kinds);
                self.update_default_encryption(authorized.kinds.has(SettingKind::Encryption))?;
            }
            oldest = Some(authorized.revision.min(oldest.unwrap_or(u64::MAX)));
        }
        self.revision.update(|old| oldest.unwrap_or(old));
        Ok(())
    }
}
