//! Decides whether an application sees a user, and under which name.

use crate::Profile;
use crate::vault::{self, Registry};
use protocol::identity::Member;
use protocol::metadata::request::GetUser;
use protocol::metadata::scope::members::NAME_PREFIX;
use protocol::metadata::{MetadataError, User, is_user_name};

/// How many digits of the ID follow a reused name.
const SUFFIX_DIGITS: usize = 8;

/// The user with this name, if they are in one of the groups and not suspended.
pub async fn find_member(
    registry: &impl Registry,
    name: &str,
    groups: &[String],
) -> Result<Option<Member>, MetadataError> {
    if !is_user_name(name) {
        return Ok(None);
    }
    let user = match registry.ask(GetUser { user: name.into() }).await {
        Err(MetadataError::NoSuchUser) => return Ok(None),
        user => user?,
    };
    let profile = Profile::read(registry, &user).await?;
    let (first_id, _) = vault::read::<String>(registry, &format!("{NAME_PREFIX}{name}")).await?;
    Ok(to_member(&user, profile, first_id.as_deref(), groups))
}

/// Like [`find_member`], from records that were already read.
pub fn to_member(
    user: &User,
    profile: Profile,
    first_id: Option<&str>,
    groups: &[String],
) -> Option<Member> {
    let granted = user.groups.iter().filter(|group| groups.contains(group));
    let (id, groups) = (user.id(), Vec::from_iter(granted.cloned()));
    (!user.suspended && !groups.is_empty()).then(|| Member {
        login_name: login_name(&user.name, &id, first_id),
        display_name: profile.display_name.unwrap_or_else(|| user.name.clone()),
        email: profile.email,
        id,
        groups,
    })
}

/// Many applications identify their accounts by name, so a reused name gets a part of the ID. So
/// does a name that looks like the result. `first_id` is the record below [`NAME_PREFIX`].
pub fn login_name(name: &str, id: &str, first_id: Option<&str>) -> String {
    match first_id.is_some_and(|first| first != id) || without_suffix(name).is_some() {
        true => format!("{name}-{id:.SUFFIX_DIGITS$}"),
        false => name.into(),
    }
}

/// The name of the only user who can have this login name.
pub fn user_name(login_name: &str) -> &str {
    without_suffix(login_name).unwrap_or(login_name)
}

fn without_suffix(name: &str) -> Option<&str> {
    let (stem, suffix) = name.rsplit_once('-')?;
    let is_hex = suffix.bytes().all(|byte| byte.is_ascii_hexdigit());
    (suffix.len() == SUFFIX_DIGITS && is_hex).then_some(stem)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_users_get_the_same_login_name() {
        for (name, id, first_id, expected) in [
            ("ana", "1111111100", None, "ana"),
            ("ana", "1111111100", Some("1111111100"), "ana"),
            ("ana", "2222222200", Some("1111111100"), "ana-22222222"),
            ("ana-22222222", "3333333300", None, "ana-22222222-33333333"),
            ("ana-martinez", "4444444400", None, "ana-martinez"),
        ] {
            assert_eq!(login_name(name, id, first_id), expected);
            assert_eq!(user_name(expected), name);
        }
    }
}
