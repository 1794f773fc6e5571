//! The display name and the email address of a user.
//!
//! Applications match accounts by address. So an address is reserved before a profile gets it, and
//! stays reserved when its owner changes it or is deleted.

use crate::vault::{self, Registry};
use protocol::metadata::request::GetUser;
use protocol::metadata::scope::members::{EMAIL_PREFIX, PROFILE_PREFIX};
use protocol::metadata::{MetadataError, User};
use serde::{Deserialize, Serialize};

const DISPLAY_NAME_CHARACTERS_MAX: usize = 100;
/// RFC 5321, 4.5.3.1.
const EMAIL_BYTES_MAX: usize = 254;
const LOCAL_PART_BYTES_MAX: usize = 64;

/// It is stored under the user's permanent ID, so a later user of that name does not inherit it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Profile {
    /// Without control characters.
    pub display_name: Option<String>,
    /// An operator has set it, or the user has followed a link that was sent there.
    pub email: Option<String>,
    /// How often the user has changed the address since an operator last set it.
    pub own_changes: u8,
}

/// The user for whom an address is reserved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EmailOwner {
    /// The permanent ID.
    pub id: String,
    /// The user's name.
    pub user: String,
}

/// A change of a profile. `None` keeps a field, and an empty text removes it.
#[derive(Default)]
pub struct Change {
    /// A result of [`parse_display_name`].
    pub display_name: Option<String>,
    /// A result of [`parse_email`].
    pub email: Option<String>,
    /// Whether the address may be taken from another user.
    pub reassigns: bool,
    /// Whether the user has chosen the address, and not an operator.
    pub is_by_user: bool,
}

impl Profile {
    /// The profile of a user; empty if none is stored.
    pub async fn read(registry: &impl Registry, user: &User) -> Result<Self, MetadataError> {
        let (profile, _) = vault::read(registry, &entry(&user.id())).await?;
        Ok(profile.unwrap_or_default())
    }
}

impl Change {
    /// Returns the new profile. `UserExists` if the address is reserved for another user. Harmless
    /// to repeat.
    pub async fn store(
        self,
        registry: &impl Registry,
        user: &User,
    ) -> Result<Profile, MetadataError> {
        if let Some(address) = self.email.as_ref().filter(|one| !one.is_empty()) {
            reserve(registry, user, address, self.reassigns).await?;
        }
        update(registry, &user.id(), &|old| self.applied_to(old)).await
    }

    fn applied_to(&self, old: Profile) -> Profile {
        let field = |new: &Option<String>, old| new.clone().or(old).filter(|one| !one.is_empty());
        Profile {
            display_name: field(&self.display_name, old.display_name),
            email: field(&self.email, old.email),
            own_changes: match self.email {
                None => old.own_changes,
                Some(_) if self.is_by_user => old.own_changes.saturating_add(1),
                Some(_) => 0,
            },
        }
    }
}

/// The vault entry with the [`Profile`] of the user with this ID.
pub fn entry(id: &str) -> String {
    format!("{PROFILE_PREFIX}{id}")
}

/// The vault entry with the [`EmailOwner`]. It outlives the user, so it has only a hash of the
/// address.
pub fn email_entry(address: &str) -> String {
    let hash = blake3::hash(address.to_ascii_lowercase().as_bytes());
    format!("{EMAIL_PREFIX}{hash}")
}

/// The owner of an address, who may have been deleted or have another address now.
pub async fn email_owner(
    registry: &impl Registry,
    address: &str,
) -> Result<Option<EmailOwner>, MetadataError> {
    Ok(vault::read(registry, &email_entry(address)).await?.0)
}

/// The user whose current address this is, ignoring case. They may be suspended.
pub async fn find_by_email(
    registry: &impl Registry,
    address: &str,
) -> Result<Option<User>, MetadataError> {
    let Some(EmailOwner { id, user }) = email_owner(registry, address).await? else {
        return Ok(None);
    };
    let user = match registry.ask(GetUser { user }).await {
        Err(MetadataError::NoSuchUser) => return Ok(None),
        user => user?,
    };
    let current = Profile::read(registry, &user).await?.email;
    let is_current = current.is_some_and(|one| one.eq_ignore_ascii_case(address));
    Ok((is_current && user.id() == id).then_some(user))
}

/// Checks and trims a display name. It may be empty.
pub fn parse_display_name(text: &str) -> Result<String, String> {
    // Line separators and changes of direction would affect the text around the name.
    let is_refused = |one: char| {
        one.is_control() || matches!(one, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
    };
    let text = text.trim();
    match text.chars().count() > DISPLAY_NAME_CHARACTERS_MAX || text.contains(is_refused) {
        true => Err(format!(
            "a display name is one line of at most {DISPLAY_NAME_CHARACTERS_MAX} characters"
        )),
        false => Ok(text.into()),
    }
}

/// Checks an address, and returns it in lower case. It may be empty. Quotes, routes and non-ASCII
/// letters are refused, because applications disagree on which such addresses are equal.
pub fn parse_email(text: &str) -> Result<String, String> {
    let is_dotted = |part: &str, symbols: &str| {
        let is_allowed = |one: char| one.is_ascii_alphanumeric() || symbols.contains(one);
        part.split('.')
            .all(|word| !word.is_empty() && word.chars().all(is_allowed))
    };
    let text = text.trim();
    let (local, domain) = text.split_once('@').unwrap_or_default();
    let is_valid = text.len() <= EMAIL_BYTES_MAX
        && local.len() <= LOCAL_PART_BYTES_MAX
        && is_dotted(local, "&'+-=_~")
        && is_dotted(domain, "-");
    match is_valid || text.is_empty() {
        true => Ok(text.to_ascii_lowercase()),
        false => Err("expected an email address in ASCII, such as ana@example.org".into()),
    }
}

async fn reserve(
    registry: &impl Registry,
    user: &User,
    address: &str,
    reassigns: bool,
) -> Result<(), MetadataError> {
    let (name, id, user) = (email_entry(address), user.id(), user.name.clone());
    let (owner, revision) = vault::read::<EmailOwner>(registry, &name).await?;
    match owner {
        None => {}
        Some(owner) if owner.id == id => return Ok(()),
        Some(_) if !reassigns => return Err(MetadataError::UserExists),
        // First, so that an interruption cannot leave the address in two profiles.
        Some(owner) => {
            let release = |old: Profile| Profile {
                email: old.email.filter(|one| one != address),
                ..old
            };
            update(registry, &owner.id, &release).await?;
        }
    }
    vault::write(registry, &name, revision, &EmailOwner { id, user }).await
}

/// An emptied profile keeps its entry, so that a restore does not fill it again.
async fn update(
    registry: &impl Registry,
    id: &str,
    change: &dyn Fn(Profile) -> Profile,
) -> Result<Profile, MetadataError> {
    let name = entry(id);
    let (old, revision) = vault::read::<Profile>(registry, &name).await?;
    let old = old.unwrap_or_default();
    let new = change(old.clone());
    if new != old {
        vault::write(registry, &name, revision, &new).await?;
    }
    Ok(new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_has_one_spelling() {
        assert_eq!(parse_email(" O'Neil+x@A.org "), Ok("o'neil+x@a.org".into()));
        for invalid in [
            "a", "a@", "@b", "a@b@c", "a@b.", "\"a\"@b", "a%b@c", "é@b", "a@b\nc", "a,b@c",
        ] {
            assert!(parse_email(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn display_name_is_one_short_line() {
        assert_eq!(parse_display_name(" Zoé 李 "), Ok("Zoé 李".into()));
        for invalid in ["a\nb", "a\u{202e}b", &"é".repeat(101)] {
            assert!(parse_display_name(invalid).is_err(), "{invalid}");
        }
    }
}
