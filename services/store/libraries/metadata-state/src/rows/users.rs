//! The rows of users and groups, in shard 0. Their keys begin with `Z` and a second letter:
//!
//! | letter | fields of the key | row |
//! |---|---|---|
//! | `n` | | [`Counts`] |
//! | `u` | user | [`UserRow`] |
//! | `l` | user | `Login`, without the invitation |
//! | `o` | issuer, 0, subject | the name of the user with this OpenID identity |
//! | `b` | user, 0, bucket name | the id of a bucket that the user owns |
//! | `i` | bucket | the name of the user who owns the bucket with this id |
//! | `k` | access key | `UserKey` |
//! | `K` | user, 0, access key | empty: finds the keys and sessions of a user |
//! | `B` | bucket name, 0, access key | empty: finds the keys that are limited to a bucket |
//! | `g` | group | `Group` |
//! | `m` | group, 0, user | empty: finds the members of a group |
//!
//! The rights of users and groups are in `A` and `a` rows, with `user/NAME` or `group/NAME` in
//! place of the access key. Each user also has an `N` row, so that no key can take the name.

use super::key;
use protocol::metadata::{BucketId, Hidden, OpenIdSubject, UserInvitation};
use protocol::roles::Role;
use serde::{Deserialize, Serialize};

/// The numbers of users and groups.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Counts {
    pub(crate) users: u32,
    pub(crate) groups: u32,
}

/// A user. Most fields are those of `User`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct UserRow {
    pub(crate) name: String,
    pub(crate) quota_bytes: Option<u64>,
    pub(crate) role: Option<Role>,
    pub(crate) suspended: bool,
    pub(crate) created_ms: u64,
    pub(crate) last_login_ms: Option<u64>,
    pub(crate) invitation: Option<UserInvitation>,
    pub(crate) groups: Vec<String>,
    /// The secret of the key `user/NAME`. No client knows it, so none can sign with that key.
    pub(crate) secret_key: Hidden<String>,
}

fn single(letter: u8, name: &str) -> Vec<u8> {
    key(b'Z', None, &[&[letter], name.as_bytes()])
}

/// With an empty `second`, the key prefix of all rows of `first`.
fn pair(letter: u8, first: &str, second: &str) -> Vec<u8> {
    let rest: [&[u8]; 4] = [&[letter], first.as_bytes(), &[0], second.as_bytes()];
    key(b'Z', None, &rest)
}

pub(crate) fn counts() -> Vec<u8> {
    single(b'n', "")
}

pub(crate) fn user(name: &str) -> Vec<u8> {
    single(b'u', name)
}

pub(crate) fn login(user: &str) -> Vec<u8> {
    single(b'l', user)
}

pub(crate) fn openid(identity: &OpenIdSubject) -> Vec<u8> {
    pair(b'o', &identity.issuer, &identity.subject)
}

pub(crate) fn owned_bucket(user: &str, bucket: &str) -> Vec<u8> {
    pair(b'b', user, bucket)
}

pub(crate) fn owner(bucket: BucketId) -> Vec<u8> {
    key(b'Z', None, &[b"i", &bucket.0.to_be_bytes()])
}

pub(crate) fn user_key(access_key: &str) -> Vec<u8> {
    single(b'k', access_key)
}

pub(crate) fn key_by_user(user: &str, access_key: &str) -> Vec<u8> {
    pair(b'K', user, access_key)
}

pub(crate) fn key_by_bucket(bucket: &str, access_key: &str) -> Vec<u8> {
    pair(b'B', bucket, access_key)
}

pub(crate) fn group(name: &str) -> Vec<u8> {
    single(b'g', name)
}

pub(crate) fn member(group: &str, user: &str) -> Vec<u8> {
    pair(b'm', group, user)
}
