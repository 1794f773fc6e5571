//! Users and groups, their keys and sessions, and the records with which users log in.

use super::pairing::FromReply;
use super::{AccessKey, Bucket, BucketId, Reply, Rights};
use crate::bucket_settings::AccessDocuments;
use crate::roles::Role;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The longest name of a user or a group, in bytes.
pub const USER_NAME_BYTES_MAX: usize = 40;
/// The maximum number of users.
pub const USERS_MAX: u32 = 50_000;
/// The maximum number of groups.
pub const GROUPS_MAX: u32 = 1_000;
/// The maximum number of groups of one user.
pub const USER_GROUPS_MAX: usize = 64;
/// The maximum number of buckets that one user owns.
pub const USER_BUCKETS_MAX: usize = 100;
/// The maximum number of keys of one user, without sessions.
pub const USER_KEYS_MAX: usize = 100;
/// The maximum number of sessions of one user. A further login ends the oldest one.
pub const USER_SESSIONS_MAX: usize = 20;
/// The maximum number of users and groups with which one bucket is shared.
pub const SHARES_MAX: usize = 200;
/// The longest lifetime of a session, in milliseconds.
pub const SESSION_MS_MAX: u64 = 90 * 24 * 60 * 60 * 1_000;
/// The longest label of a key, and the longest field of a [`SessionInfo`], in bytes.
pub const LABEL_BYTES_MAX: usize = 200;
/// The longest [`Login::record`], in bytes.
pub const LOGIN_BYTES_MAX: usize = 32 * 1024;
/// The longest issuer or subject of an [`OpenIdSubject`], in bytes.
pub const OPENID_BYTES_MAX: usize = 512;

const USER_PREFIX: &str = "user/";
const GROUP_PREFIX: &str = "group/";

/// Whether `name` is valid for a user or a group: lowercase letters, digits, `.`, `_`, `-` and `@`,
/// beginning with a letter or a digit.
pub fn is_user_name(name: &str) -> bool {
    let is_plain = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit();
    name.len() <= USER_NAME_BYTES_MAX
        && name.starts_with(is_plain)
        && name
            .chars()
            .all(|one| is_plain(one) || "._-@".contains(one))
}

/// `user/NAME`, which takes the place of an access key in everything that outlives a session, such
/// as [`Bucket::owner`]. `Authorize`, `CreateBucket` and `ListBuckets` accept it as a key with all
/// rights of the user, whose secret no client knows. Data that outlives the user needs [`User::id`].
pub fn user_id(name: &str) -> String {
    format!("{USER_PREFIX}{name}")
}

/// The name in a [`user_id`]; `None` for an access key.
pub fn user_of_id(id: &str) -> Option<&str> {
    id.strip_prefix(USER_PREFIX)
}

impl Bucket {
    /// The user who owns the bucket, and whose quota it counts against.
    pub fn owning_user(&self) -> Option<&str> {
        user_of_id(&self.owner)
    }
}

/// A user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// See [`is_user_name`]. Policies name users and keys in the same way, so no key has this name.
    pub name: String,
    /// The limit for all buckets of the user together, in bytes; `None` for no limit.
    pub quota_bytes: Option<u64>,
    /// The role of the user's sessions.
    pub role: Option<Role>,
    /// A suspended user cannot log in, and their keys do not work.
    pub suspended: bool,
    /// Milliseconds since 1970.
    pub created_ms: u64,
    /// When the newest session began, in milliseconds since 1970.
    pub last_login_ms: Option<u64>,
    /// When the unused invitation expires or expired, in milliseconds since 1970.
    pub invited_until_ms: Option<u64>,
    /// The user's groups, ordered by name.
    pub groups: Vec<String>,
    /// The buckets that the user owns, ordered by name.
    pub buckets: Vec<(String, BucketId)>,
}

/// A group of users.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// See [`is_user_name`].
    pub name: String,
    /// The number of members.
    pub members: u32,
    /// Milliseconds since 1970.
    pub created_ms: u64,
}

/// A user or a group that has rights on a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Grantee {
    /// The name of a user.
    User(String),
    /// The name of a group.
    Group(String),
}

impl Grantee {
    /// `user/NAME` or `group/NAME`.
    pub fn id(&self) -> String {
        match self {
            Self::User(name) => user_id(name),
            Self::Group(name) => format!("{GROUP_PREFIX}{name}"),
        }
    }

    /// The reverse of [`Self::id`]; `None` for an access key.
    pub fn of_id(id: &str) -> Option<Self> {
        let group = || Some(Self::Group(id.strip_prefix(GROUP_PREFIX)?.into()));
        let user = user_of_id(id).map(|name| Self::User(name.into()));
        user.or_else(group)
    }
}

/// A value that `Debug` omits, so that it cannot appear in a log.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hidden<T>(pub T);

impl<T> fmt::Debug for Hidden<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Hidden")
    }
}

/// An access key or a session of a user. It has no rights of its own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserKey {
    /// As in `AWS_ACCESS_KEY_ID`.
    pub access_key: String,
    /// As in `AWS_SECRET_ACCESS_KEY`. Empty in listings.
    pub secret_key: Hidden<String>,
    /// The user's name.
    pub user: String,
    /// The user's name for the key. Empty for a session.
    pub label: String,
    /// Milliseconds since 1970.
    pub created_ms: u64,
    /// When it stops working, in milliseconds since 1970.
    pub expires_ms: Option<u64>,
    /// `None`: the key has all rights of the user.
    pub limit: Option<KeyLimit>,
    /// Present if the key is a session.
    pub session: Option<SessionInfo>,
}

impl UserKey {
    /// Whether the key no longer works at this time.
    pub fn has_expired(&self, now_ms: u64) -> bool {
        self.expires_ms.is_some_and(|at_ms| at_ms <= now_ms)
    }
}

/// The upper bound on the rights of a user's key. A limited key cannot create buckets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyLimit {
    /// The only bucket of the key, with which it is deleted; `None` for all buckets.
    pub bucket: Option<String>,
    /// The key has these rights, as far as the user has them.
    pub rights: Rights,
}

/// Describes a login. Each field has at most [`LABEL_BYTES_MAX`] bytes and no control characters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionInfo {
    /// How the user logged in, such as `password`.
    pub method: String,
    /// The client's IP address.
    pub address: String,
    /// The client's description of itself.
    pub browser: String,
}

/// Selects sessions of one user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Sessions {
    /// All sessions.
    All,
    /// The session with this access key.
    One(String),
    /// All sessions except the one with this access key.
    AllExcept(String),
}

/// The data with which a user logs in.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    /// Incremented by each `PutLogin`; 0 before the first.
    pub revision: u64,
    /// Opaque to metadata; at most [`LOGIN_BYTES_MAX`] bytes.
    pub record: Hidden<Vec<u8>>,
    /// The user's identity at an OpenID provider.
    pub openid: Option<OpenIdSubject>,
    /// The unused invitation, which may have expired.
    pub invitation: Option<UserInvitation>,
}

/// An identity at an OpenID Connect provider. It belongs to at most one user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenIdSubject {
    /// The claim `iss`.
    pub issuer: String,
    /// The claim `sub`.
    pub subject: String,
}

/// An invitation or a recovery link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserInvitation {
    /// The SHA-256 of the token's text, as it stands in the link.
    pub hash: [u8; 32],
    /// Milliseconds since 1970.
    pub expires_ms: u64,
}

/// Everything that a backup stores about one user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserBackup {
    /// The user. A restore sets the owners of `buckets` separately.
    pub user: User,
    /// Without the invitation, which may be used after the backup.
    pub login: Login,
    /// The keys with their secrets, without sessions.
    pub keys: Vec<UserKey>,
}

/// The user of a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyUser {
    /// The user's name.
    pub name: String,
    /// The user's role if the key is a session, else `None`.
    pub role: Option<Role>,
    /// Whether the key is a session.
    pub is_session: bool,
    /// When the key stops working, in milliseconds since 1970. The revision does not change then,
    /// so a caller that caches the reply must check this.
    pub expires_ms: Option<u64>,
    /// For a limited key: the most that it may do in the bucket, whatever policies and ACLs grant.
    pub ceiling: Option<Rights>,
}

/// The reply to `Authorize`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Authorization {
    /// The access key with its secret; `None` for an anonymous request. A user's key has the
    /// user's name.
    pub key: Option<AccessKey>,
    /// The bucket, if it exists.
    pub bucket: Option<Bucket>,
    /// The key's rights on the bucket. A root key has all. A user's key has those of the user and
    /// of the user's groups, within its limit.
    pub rights: Rights,
    /// The policies and settings that also control access.
    pub documents: AccessDocuments,
    /// The key's user, if it has one.
    pub user: Option<KeyUser>,
}

impl FromReply for Authorization {
    fn from_reply(reply: Reply) -> Option<Self> {
        match reply {
            Reply::Authorized {
                key,
                bucket,
                rights,
                documents,
            } => Some(Self {
                key,
                bucket,
                rights,
                documents,
                user: None,
            }),
            Reply::AuthorizedUser(authorization) => Some(*authorization),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_safe_in_links_policies_and_row_keys() {
        for valid in ["a", "7", "ana.b_c-d@example.org", "a".repeat(40).as_str()] {
            assert!(is_user_name(valid), "{valid}");
        }
        let long = "a".repeat(41);
        for invalid in ["", "Ana", "-a", "@a", "a b", "a/b", "a*", "a\0", "é", &long] {
            assert!(!is_user_name(invalid), "{invalid}");
        }
    }

    #[test]
    fn ids_of_users_and_groups_round_trip() {
        for grantee in [Grantee::User("a".into()), Grantee::Group("a".into())] {
            assert_eq!(Grantee::of_id(&grantee.id()), Some(grantee));
        }
        assert_eq!(Grantee::of_id("GK1"), None);
    }
}
