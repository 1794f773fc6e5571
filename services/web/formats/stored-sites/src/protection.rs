//! The contents of the bucket setting `SitePassword`.

use crate::Password;
use protocol::site_login::SiteLogin;

/// What the visitors of a site need.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Protection {
    /// A shared password.
    Password(Password),
    /// The login of a user.
    Login(SiteLogin),
}

impl Protection {
    /// `None` if the setting is damaged.
    pub fn parse(document: &[u8]) -> Option<Self> {
        let login = SiteLogin::from_setting(document).map(Self::Login);
        login.or_else(|| Password::parse(document).map(Self::Password))
    }

    /// `None` for a password.
    pub fn login(&self) -> Option<&SiteLogin> {
        match self {
            Self::Login(login) => Some(login),
            Self::Password(_) => None,
        }
    }
}
