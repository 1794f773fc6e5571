//! Looks up grants and functions. Cache entries expire after [`FUNCTION_CACHE_TTL`], so an idle
//! function uses no memory, and no node has to be notified of a change.

use crate::Result;
use crate::store::{Store, success_or_missing};
use http::header::ETAG;
use http::{HeaderMap, Method};
use protocol::bucket_settings::SettingKind;
use protocol::functions::{OpenFunction, is_function_name};
use protocol::metadata::request::{Authorize, GetBucketSetting, ListBuckets};
use protocol::metadata::{BucketId, Call, Metadata, PAGE_MAX, Request, scope};
use runtime::{Bus, Link};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Instant;
use stored_functions::{BUCKET_PREFIX, FUNCTION_CACHE_TTL, Grant, Manifest, PROGRAMS};

/// The maximum number of cached lookups. It is bounded because visitors choose the names.
const CACHED_MAX: usize = 1_024;
/// The size of the first page of buckets. It is small, because every node reads it after each
/// change of the registry.
const FIRST_PAGE: u32 = 20;

/// One version of a function.
#[derive(PartialEq, Eq)]
pub(crate) struct Function {
    pub(crate) grant: Rc<Grant>,
    pub(crate) name: String,
    pub(crate) etag: Vec<u8>,
    pub(crate) manifest: Manifest,
}

impl Function {
    /// Reads a function from the headers of its program object.
    pub(crate) fn new(grant: Rc<Grant>, name: &str, headers: &HeaderMap) -> Rc<Self> {
        let etag = headers.get(ETAG).map(|etag| etag.as_bytes().into());
        Rc::new(Self {
            name: name.into(),
            etag: etag.unwrap_or_default(),
            manifest: Manifest::read(headers, grant.limits),
            grant,
        })
    }
}

pub(crate) struct Catalog {
    pub(crate) metadata: Rc<Link<Metadata>>,
    cache: RefCell<BTreeMap<OpenFunction, (Instant, Option<Rc<Function>>)>>,
}

impl Catalog {
    pub(crate) fn new(bus: Bus) -> Self {
        Self {
            metadata: Rc::new(Link::in_scope(bus, "metadata", scope::FUNCTIONS)),
            cache: RefCell::default(),
        }
    }

    /// Looks up a function. `last_grant` is a hint for the bucket's grant, and affects only
    /// performance.
    pub(crate) async fn find(
        &self,
        store: &Store,
        wanted: OpenFunction,
        last_grant: Option<Rc<Grant>>,
    ) -> Result<Option<Rc<Function>>> {
        if let Some((fetched, function)) = self.cache.borrow().get(&wanted)
            && fetched.elapsed() < FUNCTION_CACHE_TTL
        {
            return Ok(function.clone());
        }
        let (fetched, name) = (Instant::now(), &wanted.name);
        if !is_function_name(name) {
            return Ok(None);
        }
        let key = format!("{PROGRAMS}{name}");
        let head = async |grant: &Grant| store.object(grant, Method::HEAD, &key).await;
        // A grant rarely changes, so both lookups run concurrently.
        let speculative_head = async { Some(head(last_grant.as_ref()?).await) };
        let (speculative_head, grant) = tokio::join!(speculative_head, self.grant(&wanted.bucket));
        let Some(grant) = grant? else {
            return Ok(None);
        };
        let head = match speculative_head {
            Some(speculative_head) if last_grant.as_ref() == Some(&grant) => speculative_head?,
            _ => head(&grant).await?,
        };
        let function =
            success_or_missing(head)?.map(|head| Function::new(grant, name, head.headers()));
        let mut cache = self.cache.borrow_mut();
        if cache.len() < CACHED_MAX {
            cache.insert(wanted, (fetched, function.clone()));
        }
        Ok(function)
    }

    pub(crate) fn evict_expired(&self) {
        let mut cache = self.cache.borrow_mut();
        cache.retain(|_, (fetched, _)| fetched.elapsed() < FUNCTION_CACHE_TTL);
    }

    /// The grant of the bucket with this name or alias.
    pub(crate) async fn grant(&self, bucket: &str) -> Result<Option<Rc<Grant>>> {
        let request = Authorize {
            access_key: None,
            bucket: Some(bucket.into()),
        };
        let Some(bucket) = self.call_metadata(request).await?.bucket else {
            return Ok(None);
        };
        let request = GetBucketSetting {
            bucket: bucket.id,
            kind: SettingKind::Functions,
        };
        let Some(document) = self.call_metadata(request).await? else {
            return Ok(None);
        };
        let grant: Grant = serde_json::from_slice(&document)?;
        Ok((grant.bucket == bucket.name).then(|| grant.into()))
    }

    /// Whether any bucket has a grant.
    pub(crate) async fn has_grants(&self) -> Result<bool> {
        let mut after = Some(BUCKET_PREFIX.to_owned());
        while let Some(position) = after {
            let page;
            (page, after) = self.program_page(position).await?;
            for (_, name) in page {
                if self.grant(&name).await?.is_some() {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// The buckets that may hold programs, each with the name of the bucket that they belong to.
    pub(crate) async fn program_buckets(&self) -> Result<BTreeMap<BucketId, String>> {
        let (mut all, mut after) = (BTreeMap::new(), Some(BUCKET_PREFIX.to_owned()));
        while let Some(position) = after {
            let page;
            (page, after) = self.program_page(position).await?;
            all.extend(page);
        }
        Ok(all)
    }

    /// A page of [`Self::program_buckets`], and the position of the next one.
    async fn program_page(
        &self,
        after: String,
    ) -> Result<(Vec<(BucketId, String)>, Option<String>)> {
        let page = ListBuckets {
            access_key: None,
            limit: if after == BUCKET_PREFIX {
                FIRST_PAGE
            } else {
                PAGE_MAX
            },
            after: Some(after),
        };
        let (mut found, mut next) = (Vec::new(), None);
        for (bucket, _) in self.call_metadata(page).await?.buckets {
            let Some(name) = bucket.name.strip_prefix(BUCKET_PREFIX) else {
                return Ok((found, None));
            };
            found.push((bucket.id, name.to_owned()));
            next = Some(bucket.name);
        }
        Ok((found, next))
    }

    /// A number that increases whenever a grant changes.
    pub(crate) async fn revision(&self) -> Result<u64> {
        let request = Authorize {
            access_key: None,
            bucket: None,
        };
        Ok(self.metadata.repeat(&request.into()).await?.0.revision)
    }

    /// Makes a call that is safe to repeat.
    pub(crate) async fn call_metadata<R: Request>(&self, request: R) -> Result<R::Reply> {
        let (answer, _) = self.metadata.repeat(&Call::from(request)).await?;
        Ok(R::unpack(answer.result?)?)
    }
}
