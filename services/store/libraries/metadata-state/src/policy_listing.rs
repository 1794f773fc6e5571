//! Lists the policies of all buckets, and then those of all access keys; or the logins of sites.

use super::changes::scan_range;
use super::store::Rows;
use super::{registry, rows, users};
use crate::Error;
use protocol::bucket_settings::SettingKind;
use protocol::metadata::{Bucket, BucketId, PAGE_MAX, PolicyHolder, Reply};
use protocol::site_login::SiteLogin;
use std::ops::ControlFlow;

/// A page ends once its names and documents exceed this many bytes.
const PAGE_BYTES: usize = 64 * 1024;

#[derive(Default)]
struct Page<'a> {
    /// Only the policies that may contain this text are listed.
    wanted: &'a str,
    policies: Vec<(PolicyHolder, String)>,
    next: Option<PolicyHolder>,
    rows: u32,
    bytes: usize,
}

impl Page<'_> {
    fn add(&mut self, holder: PolicyHolder, document: Option<&[u8]>) -> ControlFlow<()> {
        // An escape sequence can stand for any character.
        if let Some(text) = document.map(String::from_utf8_lossy)
            && (text.contains(self.wanted) || text.contains('\\'))
        {
            let (PolicyHolder::Bucket(name) | PolicyHolder::Key(name)) = &holder;
            self.bytes += name.len() + text.len();
            self.policies.push((holder.clone(), text.into_owned()));
        }
        self.rows += 1;
        if self.rows < PAGE_MAX && self.bytes <= PAGE_BYTES {
            return ControlFlow::Continue(());
        }
        self.next = Some(holder);
        ControlFlow::Break(())
    }

    /// Adds the document that `read` returns for each bucket.
    fn add_buckets<R: Rows>(
        &mut self,
        rows: &R,
        after: Option<&PolicyHolder>,
        read: impl Fn(BucketId) -> Result<Option<Vec<u8>>, Error>,
    ) -> Result<(), Error> {
        let from = match after {
            None => rows::bucket_name(""),
            Some(PolicyHolder::Bucket(name)) => rows::successor(rows::bucket_name(name)),
            Some(PolicyHolder::Key(_)) => return Ok(()),
        };
        let end = rows::prefix_end(rows::bucket_name(""));
        scan_range(rows, &from, &end, |_, value| {
            let bucket: Bucket = rows::decode(value, "bucket")?;
            let document = read(bucket.id)?;
            Ok(self.add(PolicyHolder::Bucket(bucket.name), document.as_deref()))
        })
    }

    fn add_keys<R: Rows>(&mut self, rows: &R, after: Option<&PolicyHolder>) -> Result<(), Error> {
        let keys = rows::key_policy("");
        let from = match after {
            Some(PolicyHolder::Key(id)) => rows::successor(rows::key_policy(id)),
            _ => keys.clone(),
        };
        let end = rows::prefix_end(keys.clone());
        scan_range(rows, &from, &end, |key, document| {
            let id = String::from_utf8_lossy(key.get(keys.len()..).unwrap_or_default());
            Ok(self.add(PolicyHolder::Key(id.into_owned()), Some(document)))
        })
    }

    fn finish<R: Rows>(self, rows: &R) -> Result<Reply, Error> {
        Ok(Reply::Policies {
            revision: registry::revision(rows)?,
            policies: self.policies,
            next: self.next,
        })
    }
}

/// See [`protocol::metadata::Operation::ListPolicies`].
pub fn policies<R: Rows>(rows: &R, after: Option<&PolicyHolder>) -> Result<Reply, Error> {
    find(rows, "", after)
}

/// See [`protocol::metadata::UserRead::FindPolicies`].
pub(crate) fn find<R: Rows>(
    rows: &R,
    wanted: &str,
    after: Option<&PolicyHolder>,
) -> Result<Reply, Error> {
    let mut page = Page {
        wanted,
        ..Page::default()
    };
    page.add_buckets(rows, after, |bucket| {
        setting(rows, bucket, SettingKind::Policy)
    })?;
    if page.next.is_none() {
        page.add_keys(rows, after)?;
    }
    page.finish(rows)
}

/// See [`protocol::metadata::Operation::ListNonSitePolicies`].
pub(crate) fn except_sites<R: Rows>(
    rows: &R,
    after: Option<&PolicyHolder>,
) -> Result<Reply, Error> {
    let mut page = Page::default();
    page.add_buckets(rows, after, |bucket| {
        let policy = setting(rows, bucket, SettingKind::Policy)?;
        for kind in [SettingKind::Site, SettingKind::Website] {
            if policy.is_some() && rows.get(&rows::setting(bucket, kind))?.is_some() {
                return Ok(None);
            }
        }
        Ok(policy)
    })?;
    page.finish(rows)
}

/// See [`protocol::metadata::Operation::ListSiteLogins`].
pub(crate) fn site_logins<R: Rows>(rows: &R, after: Option<&PolicyHolder>) -> Result<Reply, Error> {
    let (mut page, existing) = (Page::default(), users::groups::list(rows)?);
    page.add_buckets(rows, after, |bucket| {
        let document = setting(rows, bucket, SettingKind::SitePassword)?;
        let login = document.and_then(|one| SiteLogin::without_deleted_groups(&one, &existing));
        Ok(login.map(|login| login.groups.join(",").into_bytes()))
    })?;
    page.finish(rows)
}

fn setting<R: Rows>(
    rows: &R,
    bucket: BucketId,
    kind: SettingKind,
) -> Result<Option<Vec<u8>>, Error> {
    let document = rows.get(&rows::setting(bucket, kind))?;
    Ok(document.map(|document| document.as_ref().to_vec()))
}
