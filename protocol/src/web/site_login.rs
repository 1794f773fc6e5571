//! The login that a web site requires, and its form in the bucket setting `SitePassword`.
//!
//! Release 0.3 reads that form as a damaged password, and serves no files.

use crate::metadata::{Group, is_user_name};
use serde::{Deserialize, Serialize};

/// The maximum number of groups of `site login`.
pub const GROUPS_MAX: usize = 16;
/// The maximum number of its exempt paths.
pub const EXEMPT_MAX: usize = 32;
/// The maximum length of an exempt path.
pub const PATH_BYTES_MAX: usize = 256;

/// The start of the setting. The hash of a password has its algorithm there.
const SCHEME: &[u8] = b"login$";

/// Who may visit a site.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SiteLogin {
    /// The groups whose members are admitted. With none, nobody is.
    pub groups: Vec<String>,
    /// These paths, and everything below them, need no login.
    #[serde(default)]
    pub exempt: Vec<String>,
}

impl SiteLogin {
    /// Checks the input of a site's owner. The error is a readable message.
    pub fn check(&self) -> Result<(), String> {
        if !(1..=GROUPS_MAX).contains(&self.groups.len()) || self.exempt.len() > EXEMPT_MAX {
            return Err(format!(
                "a login needs 1 to {GROUPS_MAX} groups, and at most {EXEMPT_MAX} exempt paths"
            ));
        }
        if let Some(name) = self.groups.iter().find(|name| !is_user_name(name)) {
            return Err(format!("{name:?} is not the name of a group"));
        }
        match self.exempt.iter().find(|path| !is_plain_path(path)) {
            Some(path) => Err(format!(
                "cannot exempt {path:?}: expected a path such as /public, with letters, digits and -._~"
            )),
            None => Ok(()),
        }
    }

    /// Encodes the setting. It records when each group was created, according to `existing`.
    pub fn to_setting(&self, existing: &[Group]) -> Vec<u8> {
        let dates = Vec::from_iter(self.groups.iter().map(|name| created_ms(existing, name)));
        // Plain data can always be encoded.
        let encoded = postcard::to_vec(&(self, dates)).unwrap_or_default();
        [SCHEME, &encoded].concat()
    }

    /// `None` if the setting is not a login.
    pub fn from_setting(document: &[u8]) -> Option<Self> {
        Some(decode(document)?.0)
    }

    /// Like [`Self::from_setting`], without the groups that were deleted. A later group of the same
    /// name does not count.
    pub fn without_deleted_groups(document: &[u8], existing: &[Group]) -> Option<Self> {
        let (mut login, dates) = decode(document)?;
        let mut dates = dates.into_iter();
        login.groups.retain(|name| {
            let recorded = dates.next().flatten();
            recorded.is_some() && recorded == created_ms(existing, name)
        });
        Some(login)
    }
}

fn decode(document: &[u8]) -> Option<(SiteLogin, Vec<Option<u64>>)> {
    postcard::from_bytes(document.strip_prefix(SCHEME)?).ok()
}

fn created_ms(groups: &[Group], name: &str) -> Option<u64> {
    Some(groups.iter().find(|group| group.name == name)?.created_ms)
}

fn is_plain_path(path: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
    let is_name = |part: &str| !part.trim_matches('.').is_empty() && part.bytes().all(is_plain);
    let inner = path.trim_suffix('/').strip_prefix('/');
    path.len() <= PATH_BYTES_MAX && inner.is_some_and(|inner| inner.split('/').all(is_name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_group_of_the_same_name_is_left_out() {
        let group = |name: &str, created_ms| Group {
            name: name.into(),
            members: 1,
            created_ms,
        };
        let login = SiteLogin {
            groups: ["deleted", "reused", "kept"].map(String::from).into(),
            exempt: Vec::new(),
        };
        let stored = login.to_setting(&[group("kept", 1), group("reused", 2), group("deleted", 3)]);
        let existing = [group("kept", 1), group("reused", 4)];
        let current = SiteLogin::without_deleted_groups(&stored, &existing);
        assert_eq!(current.unwrap().groups, ["kept"]);
        assert!((0..stored.len()).all(|end| SiteLogin::from_setting(&stored[..end]).is_none()));
    }
}
