//! The vault entries about members and their applications, and the scopes that may use each.

use super::{ACCOUNTS, BACKUP, DIRECTORY, IDENTITY, KEYS, OBJECTS};

/// All entries that the crate `members` describes.
pub const PREFIX: &str = "members/";
/// Followed by a user's ID: the display name and the email address.
pub const PROFILE_PREFIX: &str = "members/profile/";
/// Followed by the hash of an email address: its owner, also after their deletion.
pub const EMAIL_PREFIX: &str = "members/email/";
/// Followed by the name of a deleted user: the ID of the first user of that name.
pub const NAME_PREFIX: &str = "members/name/";
/// Followed by an application's name: who may log in to it.
pub const APPLICATION_PREFIX: &str = "members/application/";
/// Followed by the start of a user's ID and the hash of a token: what a share link covers.
pub const LINK_PREFIX: &str = "members/link/";

/// The state of the service `identity`. Like sessions, it is not backed up.
pub const IDENTITY_PREFIX: &str = "identity/";
/// The keys of all its tokens. Deleting the entry invalidates them.
pub const IDENTITY_KEYS: &str = "identity/keys";
/// Followed by a user's ID: the redeemed codes, and the tokens that are still valid.
pub const GRANTS_PREFIX: &str = "identity/grants/";

/// Whether this module decides about an entry.
pub(super) fn covers(name: &str) -> bool {
    name.starts_with(PREFIX) || name.starts_with(IDENTITY_PREFIX)
}

pub(super) fn readers(name: &str) -> &'static [&'static str] {
    match name.starts_with(IDENTITY_PREFIX) {
        true => &[IDENTITY],
        false if name.starts_with(LINK_PREFIX) => &[OBJECTS, KEYS, BACKUP],
        false => listers(name),
    }
}

/// A listing has no secrets.
pub(super) fn listers(prefix: &str) -> &'static [&'static str] {
    let has_links = prefix.starts_with(LINK_PREFIX) || LINK_PREFIX.starts_with(prefix);
    match has_links || prefix.starts_with(IDENTITY_PREFIX) {
        true => &[KEYS, BACKUP],
        false => &[KEYS, BACKUP, ACCOUNTS, IDENTITY, DIRECTORY],
    }
}

pub(super) fn writers(name: &str) -> &'static [&'static str] {
    if name.starts_with(IDENTITY_PREFIX) {
        &[IDENTITY]
    } else if name.starts_with(PROFILE_PREFIX) || name.starts_with(EMAIL_PREFIX) {
        &[KEYS, BACKUP, ACCOUNTS]
    } else {
        &[KEYS, BACKUP]
    }
}

pub(super) fn deleters(name: &str) -> &'static [&'static str] {
    match name.starts_with(IDENTITY_PREFIX) {
        true => &[KEYS],
        false => writers(name),
    }
}
