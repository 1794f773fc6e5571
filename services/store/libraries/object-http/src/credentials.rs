//! Caches authorization data from the metadata service. An entry is valid until the registry
//! changes.
//!
//! Each entry carries the revision of keys, rights and buckets at the time of metadata's reply. A
//! request that relies on it sends this revision with its call, and metadata refuses the call if
//! a later change affects it ([`MetadataError::Stale`]). So entries need no time to live, and a
//! revoked right is never used. A request is never *denied* based on a cached reply (see
//! [`crate::admission`]), because no later call would detect that it is stale.

use crate::limits::{CREDENTIALS_MAX, POLICIES_BYTES_MAX, STALE_RETRIES_MAX};
use crate::metadata::MetadataLink;
use protocol::bucket_settings::{Lifecycle, SettingKind, SettingKinds};
use protocol::metadata::request::{Authorize, GetAclName, GetBucketSetting};
use protocol::metadata::{
    AccessKey, Authorization, Bucket, Call, KeyUser, MetadataError, Rights, user_id, user_of_id,
};
use s3_wire::acl::BucketAcl;
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::headers::ACCOUNT_ID;
use s3_wire::policy::{Policy, PolicyOwner};
use s3_wire::settings::{
    BucketEncryption, BucketLogging, CorsConfiguration, PublicAccessBlock, WebsiteConfiguration,
};
use s3_wire::sigv4::SigningKey;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use stored_sites::{Protection, State};

/// Metadata's reply about a key and a bucket.
pub struct Authorized {
    /// The revision of the reply.
    pub revision: u64,
    /// The access key with its secret; `None` for an anonymous caller.
    pub key: Option<Rc<AccessKey>>,
    /// The user of the key, if it has one.
    pub user: Option<KeyUser>,
    /// See [`Self::caller_id`].
    user_id: Option<String>,
    /// The bucket, if it exists.
    pub bucket: Option<Rc<Bucket>>,
    /// The rights of the key on the bucket.
    pub rights: Rights,
    /// The policy of the key. If there is one, it replaces the rights.
    pub key_policy: Option<Rc<Policy>>,
    /// The policy of the bucket.
    pub bucket_policy: Option<Rc<Policy>>,
    /// A public policy grants nothing to anonymous callers.
    pub restrict_public: bool,
    /// Access control lists grant nothing to groups.
    pub ignore_public_lists: bool,
    /// New access control lists must not grant anything to a group.
    pub block_public_lists: bool,
    /// The settings configured on the bucket.
    pub kinds: SettingKinds,
    /// The last hour in which the key was used with this entry; see [`crate::key_uses`].
    pub(crate) used_in_hour: Cell<u64>,
    // These settings are loaded on first use.
    cors: OnceCell<Option<Rc<CorsConfiguration>>>,
    access_lists: OnceCell<Option<Rc<BucketAcl>>>,
    encryption: OnceCell<Option<Rc<BucketEncryption>>>,
    lifecycle: OnceCell<Option<Rc<Lifecycle>>>,
    logging: OnceCell<Option<Rc<Logging>>>,
    read_through: OnceCell<Option<Rc<String>>>,
    website: OnceCell<Option<Rc<WebsiteConfiguration>>>,
    site: OnceCell<Option<Rc<State>>>,
    site_password: OnceCell<Option<Rc<Protection>>>,
    /// The last signing key used, with its day and region. Cached, because deriving it costs more
    /// than verifying a signature.
    signing: RefCell<Option<(String, String, SigningKey)>>,
}

impl Authorized {
    /// The caller's ID as an owner and in ACLs: the ID of the key's user, because it outlives a
    /// session, or else the access key. `None` for an anonymous caller.
    pub fn caller_id(&self) -> Option<&str> {
        let access_key = self.key.as_ref().map(|key| key.access_key.as_str());
        self.user_id.as_deref().or(access_key)
    }

    /// Whether the key has expired since metadata replied.
    fn has_expired(&self) -> bool {
        let expires_ms = self.user.as_ref().and_then(|user| user.expires_ms);
        expires_ms.is_some_and(|at_ms| at_ms <= runtime::unix_ms())
    }

    /// The ID of the bucket's owner in responses: the access key that created it. A bucket created
    /// on the command line has no such key, and appears to belong to the caller. Anonymous callers
    /// are not shown an access key unless the bucket has ACLs.
    pub fn owner_id(&self) -> &str {
        let caller = self.caller_id();
        let is_shown = caller.is_some() || self.kinds.has(SettingKind::AccessLists);
        let creator = self.bucket.as_ref().map(|bucket| bucket.owner.as_str());
        let creator = creator.filter(|creator| is_shown && !creator.is_empty());
        creator.or(caller).unwrap_or(ACCOUNT_ID)
    }

    /// Whether an ID in a request means the bucket's owner.
    pub fn is_owner_id(&self, id: &str) -> bool {
        id == ACCOUNT_ID || id == self.owner_id()
    }

    /// The signing key for `date` (`YYYYMMDD`) and `region`; `None` for an anonymous caller.
    pub fn signing_key(&self, date: &str, region: &str) -> Option<SigningKey> {
        let secret = &self.key.as_ref()?.secret_key;
        let mut signing = self.signing.borrow_mut();
        Some(match signing.as_ref() {
            Some((day, known, key)) if day == date && known == region => key.clone(),
            _ => {
                let key = SigningKey::derive(secret, date, region);
                *signing = Some((date.to_owned(), region.to_owned(), key.clone()));
                key
            }
        })
    }
}

/// A setting of a bucket that is cached in parsed form.
pub struct Setting<T> {
    /// Its kind.
    pub kind: SettingKind,
    slot: fn(&Authorized) -> &OnceCell<Option<Rc<T>>>,
    parse: fn(&[u8]) -> Option<T>,
}

/// The access control lists of a bucket.
pub const ACCESS_LISTS: Setting<BucketAcl> = Setting {
    kind: SettingKind::AccessLists,
    slot: |authorized| &authorized.access_lists,
    parse: |text| BucketAcl::from_text(std::str::from_utf8(text).ok()?),
};
/// The node through which a bucket reads from its old store.
pub(crate) const READ_THROUGH: Setting<String> = Setting {
    kind: SettingKind::ReadThrough,
    slot: |authorized| &authorized.read_through,
    parse: |text| String::from_utf8(text.to_vec()).ok(),
};
/// The CORS rules of a bucket.
pub(crate) const CORS: Setting<CorsConfiguration> = Setting {
    kind: SettingKind::Cors,
    slot: |authorized| &authorized.cors,
    parse: |text| CorsConfiguration::parse(text).ok(),
};
/// The default encryption for new objects.
pub(crate) const ENCRYPTION: Setting<BucketEncryption> = Setting {
    kind: SettingKind::Encryption,
    slot: |authorized| &authorized.encryption,
    parse: |text| BucketEncryption::parse(text).ok(),
};
/// The lifecycle rules of a bucket.
pub const LIFECYCLE: Setting<Lifecycle> = Setting {
    kind: SettingKind::Lifecycle,
    slot: |authorized| &authorized.lifecycle,
    parse: Lifecycle::from_bytes,
};
/// Where the access log of a bucket goes.
pub const LOGGING: Setting<Logging> = Setting {
    kind: SettingKind::Logging,
    slot: |authorized| &authorized.logging,
    parse: Logging::from_bytes,
};
/// The website configuration of a bucket.
pub const WEBSITE: Setting<WebsiteConfiguration> = Setting {
    kind: SettingKind::Website,
    slot: |authorized| &authorized.website,
    parse: |text| WebsiteConfiguration::parse(text).ok(),
};
/// The deploys of a bucket's web site.
pub const SITE: Setting<State> = Setting {
    kind: SettingKind::Site,
    slot: |authorized| &authorized.site,
    parse: State::from_setting,
};
/// The password or the login of a bucket's web site.
pub const SITE_PASSWORD: Setting<Protection> = Setting {
    kind: SettingKind::SitePassword,
    slot: |authorized| &authorized.site_password,
    parse: Protection::parse,
};

/// The access log of a bucket.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Logging {
    /// The access key that enabled logging. The log is written with its rights.
    pub access_key: String,
    /// Where the log goes.
    pub target: BucketLogging,
    /// When the target bucket was created, and its owner as ACLs name them, both as they were when
    /// logging was enabled. Release 0.3 does not record them.
    pub recipient: Option<(u64, String)>,
}

impl Logging {
    /// Encodes the setting for storage: the access key, a line feed, and XML. The recipient is a
    /// final XML comment, which earlier releases ignore.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut xml = BucketLogging::to_xml(Some(&self.target));
        if let Some((created_ms, owner)) = &self.recipient {
            // A comment cannot contain two hyphens in a row.
            xml += &format!("<!--{created_ms} {}-->", owner.replace('-', " "));
        }
        format!("{}\n{xml}", self.access_key).into_bytes()
    }

    /// Parses the output of [`Self::to_bytes`].
    pub fn from_bytes(document: &[u8]) -> Option<Self> {
        let (access_key, xml) = std::str::from_utf8(document).ok()?.split_once('\n')?;
        let recipient = xml.strip_suffix("-->").and_then(|rest| {
            let (created_ms, owner) = rest.rsplit_once("<!--")?.1.split_once(' ')?;
            Some((created_ms.parse().ok()?, owner.replace(' ', "-")))
        });
        Some(Self {
            recipient,
            access_key: access_key.to_owned(),
            target: BucketLogging::parse(xml.as_bytes()).ok()??,
        })
    }
}

/// The access key and the bucket name.
type CacheKey = (Option<String>, Option<String>);

/// The cache of one thread. All entries have the same revision; there are at most
/// [`CREDENTIALS_MAX`].
pub struct Credentials {
    revision: Cell<u64>,
    /// The newest revision that any thread of this process has seen. A client that changes a
    /// setting through one thread therefore sees the change on all threads.
    newest: Arc<AtomicU64>,
    known: RefCell<HashMap<CacheKey, Rc<Authorized>>>,
    /// See [`Self::acl_id`].
    acl_ids: RefCell<HashMap<String, String>>,
    policies: Policies,
    /// Separate from `policies`, because clients choose these texts.
    session_policies: Policies,
}

impl Credentials {
    /// An empty cache.
    pub(crate) fn new(newest: Arc<AtomicU64>) -> Self {
        Self {
            revision: Cell::new(0),
            newest,
            known: RefCell::default(),
            acl_ids: RefCell::default(),
            policies: Policies::default(),
            session_policies: Policies::default(),
        }
    }

    /// The cached reply, possibly out of date.
    pub fn cached(&self, access_key: Option<&str>, bucket: Option<&str>) -> Option<Rc<Authorized>> {
        if self.newest.load(Ordering::Acquire) != self.revision.get() {
            return None;
        }
        let name = (access_key.map(str::to_owned), bucket.map(str::to_owned));
        let known = self.known.borrow().get(&name).cloned();
        known.filter(|known| !known.has_expired())
    }

    /// Asks metadata and caches the reply.
    pub async fn fetch(
        &self,
        metadata: &MetadataLink,
        access_key: Option<&str>,
        bucket: Option<&str>,
    ) -> Result<Rc<Authorized>, MetadataError> {
        let name = (access_key.map(str::to_owned), bucket.map(str::to_owned));
        let operation = Authorize {
            access_key: name.0.clone(),
            bucket: name.1.clone(),
        };
        let (reply, revision) = metadata.request_boxed(operation, 0).await?;
        self.set_revision(revision);
        let authorized = Rc::new(self.parse_reply(revision, reply));
        // If a newer revision arrived in the meantime, the reply is used once and not cached.
        if revision == self.revision.get() {
            let mut known = self.known.borrow_mut();
            if known.len() >= CREDENTIALS_MAX {
                // Evict an arbitrary entry. At worst, this costs another caller one extra metadata
                // call.
                let any = known.keys().next().cloned();
                any.map(|name| known.remove(&name));
            }
            known.insert(name, authorized.clone());
        }
        Ok(authorized)
    }

    /// The form in which ACLs and the setting for access logs store a caller's ID. It differs only
    /// for a user who has the name of a deleted user.
    pub(crate) async fn acl_id(
        &self,
        metadata: &MetadataLink,
        id: &str,
    ) -> Result<String, MetadataError> {
        let Some(user) = user_of_id(id) else {
            return Ok(id.into());
        };
        if let Some(known) = self.acl_ids.borrow().get(id) {
            return Ok(known.clone());
        }
        let operation = GetAclName { user: user.into() };
        let (reply, revision) = match metadata.request_boxed(operation, 0).await {
            Err(MetadataError::NoSuchUser) => return Ok(id.into()),
            found => found?,
        };
        self.set_revision(revision);
        let stored = user_id(&reply.name);
        if revision == self.revision.get() {
            let mut known = self.acl_ids.borrow_mut();
            if known.len() >= CREDENTIALS_MAX {
                known.clear();
            }
            known.insert(id.into(), stored.clone());
        }
        Ok(stored)
    }

    fn parse_reply(&self, revision: u64, reply: Authorization) -> Authorized {
        let (bucket, documents) = (reply.bucket, reply.documents);
        let block = documents.public_access_block.as_deref();
        let block = block.map(|text| PublicAccessBlock::parse(text.as_bytes()));
        // A setting that cannot be parsed restricts access.
        let block = block.map_or(PublicAccessBlock::default(), |parsed| {
            parsed.unwrap_or(PublicAccessBlock::ALL)
        });
        let name = bucket.as_ref().map_or("", |bucket| bucket.name.as_str());
        let bucket_policy_json = documents.bucket_policy.as_deref();
        let key_policy_json = documents.key_policy.as_deref();
        Authorized {
            revision,
            key_policy: key_policy_json.map(|text| self.policies.parsed(text, PolicyOwner::Key)),
            bucket_policy: bucket_policy_json
                .map(|text| self.policies.parsed(text, PolicyOwner::Bucket(name))),
            restrict_public: block.restrict_public_buckets,
            ignore_public_lists: block.ignore_public_acls,
            block_public_lists: block.block_public_acls,
            kinds: documents.kinds,
            used_in_hour: Cell::new(0),
            cors: OnceCell::new(),
            access_lists: OnceCell::new(),
            read_through: OnceCell::new(),
            encryption: OnceCell::new(),
            lifecycle: OnceCell::new(),
            logging: OnceCell::new(),
            website: OnceCell::new(),
            site: OnceCell::new(),
            site_password: OnceCell::new(),
            key: reply.key.map(Rc::new),
            user_id: reply.user.as_ref().map(|user| user_id(&user.name)),
            user: reply.user,
            bucket: bucket.map(Rc::new),
            rights: reply.rights,
            signing: RefCell::default(),
        }
    }

    /// Parses the policies of a verified session token.
    ///
    /// # Errors
    /// `InvalidToken`: the holder of a parent's secret can create a token without STS.
    pub(crate) fn session_policies(&self, texts: &[String]) -> Result<Vec<Rc<Policy>>, S3Error> {
        let parse = |text: &String| {
            let parse = || Policy::parse(text.as_bytes(), PolicyOwner::Key);
            let policy = self.session_policies.get_or_parse(text, parse);
            policy.map_err(|_| S3Error::from(ErrorCode::InvalidToken))
        };
        texts.iter().map(parse).collect()
    }

    /// The last revision that this thread has seen.
    pub fn revision(&self) -> u64 {
        self.revision.get()
    }

    /// The newest revision that any thread of this process has seen.
    pub(crate) fn newest_revision(&self) -> u64 {
        self.newest.load(Ordering::Acquire)
    }

    /// A setting of a bucket, from the cache or, if `fresh`, from metadata; `None` if the bucket
    /// does not have it. Also returns metadata's reply about the bucket.
    ///
    /// # Errors
    /// The call to metadata failed; a missing bucket is `NoSuchBucket`.
    pub async fn setting<T>(
        &self,
        metadata: &MetadataLink,
        bucket_name: &str,
        fresh: bool,
        setting: &Setting<T>,
    ) -> Result<(Rc<Authorized>, Option<Rc<T>>), MetadataError> {
        let mut cached = self.cached(None, Some(bucket_name)).filter(|_| !fresh);
        for _ in 0..STALE_RETRIES_MAX {
            let anonymous = match cached.take() {
                Some(known) => known,
                None => self.fetch(metadata, None, Some(bucket_name)).await?,
            };
            let bucket = anonymous
                .bucket
                .as_ref()
                .ok_or(MetadataError::NoSuchBucket)?;
            if !anonymous.kinds.has(setting.kind) {
                return Ok((anonymous, None));
            }
            if let Some(known) = (setting.slot)(&anonymous).get() {
                let known = known.clone();
                return Ok((anonymous, known));
            }
            let operation = GetBucketSetting {
                bucket: bucket.id,
                kind: setting.kind,
            };
            let revision = anonymous.revision | Call::ONE_BUCKET;
            match metadata.request_boxed(operation, revision).await {
                Err(MetadataError::Stale) => {}
                Ok((document, _)) => {
                    let parsed = document.and_then(|text| (setting.parse)(&text));
                    let slot = (setting.slot)(&anonymous);
                    let stored = slot.get_or_init(|| parsed.map(Rc::new)).clone();
                    return Ok((anonymous, stored));
                }
                Err(error) => return Err(error),
            }
        }
        Err(MetadataError::Stale)
    }

    /// Whether a reply about a bucket still holds, as far as this thread knows. Asks metadata only
    /// if the registry has changed since.
    pub async fn is_current(&self, metadata: &MetadataLink, authorized: &Authorized) -> bool {
        let is_latest = authorized.revision == self.revision.get();
        let Some(bucket) = authorized.bucket.as_ref().filter(|_| !is_latest) else {
            return is_latest;
        };
        let any_read = GetBucketSetting {
            bucket: bucket.id,
            kind: SettingKind::Website,
        };
        let revision = authorized.revision | Call::ONE_BUCKET;
        metadata.request_boxed(any_read, revision).await.is_ok()
    }

    /// Records that metadata is at `revision` and removes everything older. Revisions only
    /// increase, so a late reply changes nothing.
    pub fn set_revision(&self, revision: u64) {
        if revision > self.revision.get() {
            self.revision.set(revision);
            self.known.borrow_mut().clear();
            self.acl_ids.borrow_mut().clear();
            self.newest.fetch_max(revision, Ordering::AcqRel);
        }
    }
}

/// Parsed policies by their text, so that keys with the same policy share one copy.
#[derive(Default)]
struct Policies {
    known: RefCell<HashMap<String, Rc<Policy>>>,
    /// The total length of the cached policy documents.
    bytes: Cell<usize>,
}

impl Policies {
    /// Parses a policy. The bucket's name in `owner` does not affect the result: it was checked
    /// when the policy was stored.
    fn parsed(&self, text: &str, owner: PolicyOwner<'_>) -> Rc<Policy> {
        let parse = || {
            Ok(
                Policy::parse(text.as_bytes(), owner).unwrap_or_else(|error| {
                    runtime::error!("cannot parse a stored policy; denying all access: {error}");
                    Policy::deny_all()
                }),
            )
        };
        let Ok(policy) = self.get_or_parse::<!>(text, parse);
        policy
    }

    fn get_or_parse<E>(
        &self,
        text: &str,
        parse: impl FnOnce() -> Result<Policy, E>,
    ) -> Result<Rc<Policy>, E> {
        let mut known = self.known.borrow_mut();
        if let Some(policy) = known.get(text) {
            return Ok(policy.clone());
        }
        let policy = parse()?;
        if self.bytes.get() + text.len() > POLICIES_BYTES_MAX {
            known.clear();
            self.bytes.set(0);
        }
        self.bytes.set(self.bytes.get() + text.len());
        let policy = Rc::new(policy);
        known.insert(text.to_owned(), policy.clone());
        Ok(policy)
    }
}
