//! Lists the policies of all buckets, and then those of all access keys.

use super::changes::scan_range;
use super::store::Rows;
use super::{registry, rows};
use crate::Error;
use protocol::bucket_settings::SettingKind;
use protocol::metadata::{Bucket, PAGE_MAX, PolicyHolder, Reply};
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

    /// Adds the policies of the buckets that have none of the `excluded` settings.
    fn add_buckets<R: Rows>(
        &mut self,
        rows: &R,
        after: Option<&PolicyHolder>,
        excluded: &[SettingKind],
    ) -> Result<(), Error> {
        let from = match after {
            None => rows::bucket_name(""),
            Some(PolicyHolder::Bucket(name)) => rows::successor(rows::bucket_name(name)),
            Some(PolicyHolder::Key(_)) => return Ok(()),
        };
        let end = rows::prefix_end(rows::bucket_name(""));
        scan_range(rows, &from, &end, |_, value| {
            let bucket: Bucket = rows::decode(value, "bucket")?;
            let mut document = rows.get(&rows::setting(bucket.id, SettingKind::Policy))?;
            for kind in excluded {
                if document.is_some() && rows.get(&rows::setting(bucket.id, *kind))?.is_some() {
                    document = None;
                }
            }
            let document = document.as_ref().map(AsRef::as_ref);
            Ok(self.add(PolicyHolder::Bucket(bucket.name), document))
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
    page.add_buckets(rows, after, &[])?;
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
    page.add_buckets(rows, after, &[SettingKind::Site, SettingKind::Website])?;
    page.finish(rows)
}
