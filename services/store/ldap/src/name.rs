//! The distinguished names of the directory (RFC 4514).

use ldap3_proto::LdapSearchScope;
use std::fmt;

/// Searches return entries in this order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Name {
    /// The empty name: the root DSE, and an anonymous client.
    Root,
    Base,
    Users,
    /// By login name.
    User(String),
    Groups,
    Group(String),
    /// It can bind, but has no entry.
    Application(String),
}

impl Name {
    /// `None` if nothing can have this name. No name contains a comma or an equals sign, so it does
    /// not matter that an escaped one counts as a separator.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        if text.is_empty() {
            return Some(Self::Root);
        }
        text.rsplit(',').try_fold(Self::Root, |parent, part| {
            let (kind, value) = part.split_once('=')?;
            let (kind, value) = (kind.trim().to_ascii_lowercase(), unescape(value.trim())?);
            Some(match (parent, kind.as_str(), value.as_str()) {
                (_, _, "") => return None,
                (Self::Root, "dc", "trousseau") => Self::Base,
                (Self::Base, "ou", "users") => Self::Users,
                (Self::Base, "ou", "groups") => Self::Groups,
                (Self::Base, "ou", "applications") => Self::Application(String::new()),
                (Self::Users, "uid", _) => Self::User(value),
                (Self::Groups, "cn", _) => Self::Group(value),
                (Self::Application(name), "cn", _) if name.is_empty() => Self::Application(value),
                _ => return None,
            })
        })
    }

    pub(crate) fn parent(&self) -> Option<Self> {
        match self {
            Self::Root | Self::Application(_) => None,
            Self::Base => Some(Self::Root),
            Self::Users | Self::Groups => Some(Self::Base),
            Self::User(_) => Some(Self::Users),
            Self::Group(_) => Some(Self::Groups),
        }
    }

    /// Whether a search at `base` covers this entry.
    pub(crate) fn is_in(&self, base: &Self, scope: &LdapSearchScope) -> bool {
        match scope {
            LdapSearchScope::Base => self == base,
            // The root DSE is not a part of any subtree (RFC 4512, 5.1).
            LdapSearchScope::Subtree if self == base => *self != Self::Root,
            _ => self
                .parent()
                .is_some_and(|parent| parent.has_children_in(base, scope)),
        }
    }

    /// Whether a search at `base` covers all children of this entry.
    pub(crate) fn has_children_in(&self, base: &Self, scope: &LdapSearchScope) -> bool {
        match scope {
            LdapSearchScope::Base => false,
            LdapSearchScope::OneLevel => self == base,
            _ => self == base || self.is_in(base, scope),
        }
    }
}

/// The names of users, groups and applications need no escapes.
impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Root => Ok(()),
            Self::Base => f.write_str("dc=trousseau"),
            Self::Users => write!(f, "ou=users,{}", Self::Base),
            Self::Groups => write!(f, "ou=groups,{}", Self::Base),
            Self::User(name) => write!(f, "uid={name},{}", Self::Users),
            Self::Group(name) => write!(f, "cn={name},{}", Self::Groups),
            Self::Application(name) => write!(f, "cn={name},ou=applications,{}", Self::Base),
        }
    }
}

/// In lower case. Some clients escape every character that is not a letter or a digit.
fn unescape(value: &str) -> Option<String> {
    let mut parts = value.split('\\');
    let mut plain = parts.next()?.to_owned();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        plain.push(u8::from_str_radix(digits, 16).ok()?.into());
        plain.push_str(rest);
    }
    Some(plain.to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn case_spaces_and_escapes_do_not_change_a_name() {
        let name = Name::parse(r"UID = Ana\40a.org, OU=Users, DC=trousseau");
        assert_eq!(name, Some(Name::User("ana@a.org".into())));
        for text in [
            "ana",
            "uid=ana,dc=trousseau",
            "uid=,ou=users,dc=trousseau",
            r"uid=x\,uid=ana,ou=users,dc=trousseau",
            r"uid=ana\,ou=users,dc=trousseau",
            "cn=a,cn=b,ou=applications,dc=trousseau",
        ] {
            assert_eq!(Name::parse(text), None, "{text}");
        }
    }
}
