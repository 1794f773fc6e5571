//! The permanent IDs of users, which tell a user from a deleted one of the same name. See
//! `docs/internals/users.md`.

use super::User;

/// The vault entry `first-user/NAME` holds the qualified name of the user whom `user/NAME` means in
/// stored ACLs. It never changes. Without an entry, that is the current user.
pub const FIRST_USER_PREFIX: &str = "first-user/";
/// Separates the parts of a qualified name. No user's name contains it.
pub const ID_SEPARATOR: char = '#';

const ID_BYTES: usize = 16;

impl User {
    /// The permanent ID: 32 hexadecimal digits. It derives from the two fields that never change,
    /// so the users and backups of release 0.3 have it, too.
    pub fn id(&self) -> String {
        derive_id(&self.name, self.created_ms)
    }

    /// `NAME#ID`.
    pub fn qualified_name(&self) -> String {
        format!("{}{ID_SEPARATOR}{}", self.name, self.id())
    }
}

fn derive_id(name: &str, created_ms: u64) -> String {
    let mut hasher = blake3::Hasher::new_derive_key("trousseau user ID");
    hasher.update(&created_ms.to_be_bytes());
    hasher.update(name.as_bytes());
    let mut id = [0; ID_BYTES];
    hasher.finalize_xof().fill(&mut id);
    hex::encode(id)
}

/// Removes `#ID` from a name that has it.
pub fn unqualified(name: &str) -> &str {
    name.split_once(ID_SEPARATOR).map_or(name, |parts| parts.0)
}

/// The name under which ACLs store the user with this qualified name. `first_user` is the value of
/// the entry below [`FIRST_USER_PREFIX`].
pub fn acl_name<'a>(qualified: &'a str, first_user: Option<&[u8]>) -> &'a str {
    match first_user.is_none_or(|first| first == qualified.as_bytes()) {
        true => unqualified(qualified),
        false => qualified,
    }
}
