//! Decides whether the cluster serves a host name, and whether that name is public.

use protocol::bucket_settings::{AccessDocuments, SettingKind};
use protocol::metadata::request::{Authorize, GetBucketSetting};
use protocol::metadata::{Bucket, Metadata};
use runtime::Link;
use s3_wire::hosts::{HostService, KnownHosts};
use s3_wire::names::check_name_or_alias;
use s3_wire::policy::{Policy, PolicyOwner};
use s3_wire::settings::PublicAccessBlock;
use std::cell::RefCell;
use stored_sites::{State, split_preview_name};

/// The hosts that this cluster serves.
pub(crate) struct Hosts {
    pub(crate) known: KnownHosts,
    /// The sites that are installed servers of this node.
    pub(crate) servers: RefCell<Vec<String>>,
    pub(crate) buckets: Link<Metadata>,
}

/// Who may access a host, which determines who can trigger a certificate order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Audience {
    /// No service serves the host.
    Nobody,
    /// The host is a private bucket. A certificate would publish its name in the Certificate
    /// Transparency logs, so only the operator can order one.
    Authorized,
    /// A TLS handshake may trigger a certificate order.
    Everybody,
}

impl Hosts {
    /// Looks up a host's audience. The lookup keeps clients from making the cluster order
    /// certificates for arbitrary names.
    pub(crate) async fn audience(&self, host: &str) -> Result<Audience, String> {
        let (bucket, is_site) = match self.known.service_of(host) {
            HostService::Console if self.known.console.as_deref() != Some(host) => {
                return Ok(Audience::Nobody);
            }
            HostService::Console | HostService::S3(None) => return Ok(Audience::Everybody),
            HostService::S3(Some(bucket)) => (bucket, false),
            HostService::Site(site) if self.servers.borrow().contains(&site) => {
                return Ok(Audience::Everybody);
            }
            HostService::Site(bucket) => (bucket, true),
        };
        let found = match self.site_of_preview(&bucket).await? {
            Some(site) if is_site => Some(site),
            _ => self.find(&bucket).await?,
        };
        let Some((bucket, documents)) = found else {
            return Ok(Audience::Nobody);
        };
        Ok(match documents.kinds {
            kinds if is_site && kinds.has(SettingKind::Functions) => Audience::Everybody,
            kinds if is_site && !kinds.has(SettingKind::Website) => Audience::Nobody,
            _ if is_public(&bucket.name, &documents) => Audience::Everybody,
            _ => Audience::Authorized,
        })
    }

    /// Whether this node would serve `host` if the site with this name existed.
    pub(crate) fn is_host_of(&self, host: &str, site: &[u8]) -> bool {
        matches!(self.known.service_of(host), HostService::Site(name) if name.as_bytes() == site)
    }

    async fn find(&self, name: &str) -> Result<Option<(Bucket, AccessDocuments)>, String> {
        if check_name_or_alias(name).is_err() {
            return Ok(None);
        }
        let request = Authorize {
            access_key: None,
            bucket: Some(name.into()),
        };
        let found = crate::vault::read(&self.buckets, request).await?;
        Ok(found.bucket.map(|bucket| (bucket, found.documents)))
    }

    /// The site's bucket, if `name` is one of its previews and has not expired.
    async fn site_of_preview(
        &self,
        name: &str,
    ) -> Result<Option<(Bucket, AccessDocuments)>, String> {
        let Some((id, site)) = split_preview_name(name) else {
            return Ok(None);
        };
        let found = self.find(site).await?;
        let Some(found) = found.filter(|(_, documents)| documents.kinds.has(SettingKind::Site))
        else {
            return Ok(None);
        };
        let request = GetBucketSetting {
            bucket: found.0.id,
            kind: SettingKind::Site,
        };
        let document = crate::vault::read(&self.buckets, request).await?;
        let state = document.and_then(|document| State::from_setting(&document));
        let exists = state.is_some_and(|state| state.preview(id, runtime::unix_ms()).is_some());
        Ok(exists.then_some(found))
    }
}

/// Whether the bucket has a public policy that its public access block leaves in effect.
fn is_public(bucket: &str, documents: &AccessDocuments) -> bool {
    let is_restricted = documents.public_access_block.as_ref().is_some_and(|block| {
        PublicAccessBlock::parse(block.as_bytes())
            .map_or(true, |block| block.restrict_public_buckets)
    });
    let policy = documents.bucket_policy.as_ref();
    let policy =
        policy.and_then(|text| Policy::parse(text.as_bytes(), PolicyOwner::Bucket(bucket)).ok());
    !is_restricted && policy.is_some_and(|policy| policy.is_public())
}
