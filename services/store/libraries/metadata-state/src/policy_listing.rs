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
    let (buckets, keys) = (rows::bucket_name(""), rows::key_policy(""));
    let (buckets_end, keys_end) = (
        rows::prefix_end(buckets.clone()),
        rows::prefix_end(keys.clone()),
    );
    let (buckets_from, keys_from) = match after {
        None => (Some(buckets), keys.clone()),
        Some(PolicyHolder::Bucket(name)) => {
            (Some(rows::successor(rows::bucket_name(name))), keys.clone())
        }
        Some(PolicyHolder::Key(id)) => (None, rows::successor(rows::key_policy(id))),
    };
    let mut page = Page {
        wanted,
        ..Page::default()
    };
    if let Some(from) = buckets_from {
        scan_range(rows, &from, &buckets_end, |_, value| {
            let bucket: Bucket = rows::decode(value, "bucket")?;
            let document = rows.get(&rows::setting(bucket.id, SettingKind::Policy))?;
            let document = document.as_ref().map(AsRef::as_ref);
            Ok(page.add(PolicyHolder::Bucket(bucket.name), document))
        })?;
    }
    if page.next.is_none() {
        scan_range(rows, &keys_from, &keys_end, |key, document| {
            let id = String::from_utf8_lossy(key.get(keys.len()..).unwrap_or_default());
            Ok(page.add(PolicyHolder::Key(id.into_owned()), Some(document)))
        })?;
    }
    Ok(Reply::Policies {
        revision: registry::revision(rows)?,
        policies: page.policies,
        next: page.next,
    })
}
