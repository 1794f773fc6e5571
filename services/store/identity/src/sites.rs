//! The cookies of sites that require a login. Each is valid for one site at one origin.

use crate::Service;
use crate::approval::{Audience, Code, Request};
use crate::grants::Grant;
use crate::login::Login;
use crate::sealing::{Purpose, fingerprint};
use protocol::accounts::AccountsError;
use protocol::identity::{IdentityAnswer, ProtectedSite};
use protocol::metadata::Hidden;
use runtime::unix_ms;
use serde::{Deserialize, Serialize};

/// A browser's request for a site.
#[derive(Serialize, Deserialize)]
pub(crate) struct Visit {
    pub(crate) site: ProtectedSite,
    target: String,
    nonce_hash: String,
}

#[derive(Serialize, Deserialize)]
struct Cookie {
    login: Login,
    /// See [`address`].
    address: String,
}

impl Service {
    pub(crate) async fn begin_site_login(
        &self,
        site: ProtectedSite,
        target: String,
        nonce: String,
    ) -> Result<IdentityAnswer, AccountsError> {
        let request = Request::Site(Visit {
            site,
            target,
            nonce_hash: fingerprint(nonce),
        });
        self.login_url(&request).await.map(IdentityAnswer::LoginUrl)
    }

    pub(crate) async fn finish_site_login(
        &self,
        site: &ProtectedSite,
        code: &str,
        nonce: &str,
    ) -> Result<IdentityAnswer, AccountsError> {
        let (key, now_ms) = (self.keys().await?.sealing(), unix_ms());
        let opened = key.open::<Code>(Purpose::Code, code, now_ms);
        let (code, _) = opened.ok_or_else(denied)?;
        let Audience::Site(visit) = code.audience else {
            return Err(denied());
        };
        if address(&visit.site) != address(site) || visit.nonce_hash != fingerprint(nonce) {
            return Err(denied());
        }
        let active = self.check_login(&code.login, &site.groups).await?;
        let active = active.ok_or_else(denied)?;
        let grant = Grant {
            id: code.id,
            client: String::new(),
            serial: runtime::random_u64(),
            redeemed_ms: now_ms,
            expires_ms: 0,
        };
        if !self
            .with_grants(&active.member.id, &|all| all.redeem(&grant))
            .await?
        {
            return Err(denied());
        }
        runtime::info!("{} logged in to the site {}", code.login.user, site.name);
        let (login, address) = (code.login, address(site));
        let cookie = Cookie { login, address };
        Ok(IdentityAnswer::SiteCookie {
            cookie: Hidden(key.seal(Purpose::SiteCookie, &cookie, active.expires_ms)),
            lifetime_s: active.expires_ms.saturating_sub(now_ms) / 1_000,
            target: visit.target,
        })
    }

    /// Reads only this node's copy of the registry.
    pub(crate) async fn check_site_cookie(
        &self,
        site: &ProtectedSite,
        cookie: &str,
    ) -> Result<IdentityAnswer, AccountsError> {
        let key = self.keys().await?.sealing();
        let opened = key.open::<Cookie>(Purpose::SiteCookie, cookie, unix_ms());
        let own = opened.filter(|(cookie, _)| cookie.address == address(site));
        let (cookie, _) = own.ok_or_else(denied)?;
        let active = self.check_login(&cookie.login, &site.groups).await?;
        Ok(IdentityAnswer::Member(active.ok_or_else(denied)?.member))
    }
}

/// Identifies a site whatever its groups are.
fn address(site: &ProtectedSite) -> String {
    format!("{} {}", site.origin, site.name)
}

fn denied() -> AccountsError {
    AccountsError::Denied("the login has expired, or gives no access to this site".into())
}
