//! Creates sessions, and verifies the requests that a session has signed.

use crate::Service;
use crate::registry::{Account, to_error};
use members::Registry as _;
use protocol::accounts::{AccountsError, LoginRequest};
use protocol::message;
use protocol::metadata::request::{CreateSession, EndSessions, GetUser};
use protocol::metadata::{SessionInfo, Sessions};
use protocol::signed::KEY_PREFIX;
use ring::hmac::{self, HMAC_SHA256, Key};
use serde::Deserialize;
use serde_json::{Value, json};

pub(crate) const DAY_MS: u64 = 24 * 3_600_000;
const SESSION_MS: u64 = 30 * DAY_MS;
/// For a user with a role, and after a login at the provider, which may withdraw its account.
const SHORT_SESSION_MS: u64 = DAY_MS;
const PRODUCT_CHARACTERS_MAX: usize = 40;

/// How a user has proved who they are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Method {
    Password,
    Passkey,
    Provider,
}

impl Method {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Password => "password",
            Self::Passkey => "passkey",
            Self::Provider => "provider",
        }
    }
}

/// The body of a request about the user's own account.
#[derive(Deserialize)]
pub(crate) struct Signed {
    pub(crate) access_key: String,
    /// The HMAC-SHA256 of `ACTION REQUEST` in hex, with the key that signs commands. A command is
    /// JSON, so neither signature can pass for the other.
    signature: String,
    /// JSON.
    pub(crate) request: String,
}

impl Service {
    /// Creates a session for a browser.
    pub(crate) async fn start_session(
        &self,
        account: &Account,
        method: Method,
        request: &LoginRequest,
    ) -> Result<Value, AccountsError> {
        let (user, address) = (&account.user, request.address);
        let found = self.registry.ask(GetUser { user: user.clone() }).await;
        let is_short = found.map_err(to_error)?.role.is_some() || method == Method::Provider;
        let create = CreateSession {
            user: user.clone(),
            login_revision: account.revision,
            lifetime_ms: if is_short {
                SHORT_SESSION_MS
            } else {
                SESSION_MS
            },
            info: SessionInfo {
                method: method.as_str().into(),
                address: address.to_string(),
                browser: describe_browser(&request.user_agent),
            },
        };
        let session = self.registry.ask(create).await.map_err(to_error)?;
        let (method, access_key) = (method.as_str(), &session.access_key);
        runtime::info!("{user} logged in from {address} ({method}, session {access_key})");
        Ok(json!({
            "user": user, "access_key": access_key, "secret_key": session.secret_key.0,
            "expires_ms": session.expires_ms,
        }))
    }

    pub(crate) async fn end_sessions(
        &self,
        account: &Account,
        sessions: Sessions,
    ) -> Result<(), AccountsError> {
        let user = account.user.clone();
        let ended = self.registry.ask(EndSessions { user, sessions }).await;
        ended.map_err(to_error)
    }

    /// The account whose session has signed the request.
    pub(crate) async fn signer(
        &self,
        action: &str,
        signed: &Signed,
    ) -> Result<Account, AccountsError> {
        let ended = || {
            AccountsError::Denied(message!(
                "session-ended",
                "the session has ended; log in again"
            ))
        };
        let session = self.registry.session(&signed.access_key).await?;
        let session = session.ok_or_else(ended)?;
        let key = format!("{KEY_PREFIX}{}", session.secret_key.0);
        let key = Key::new(HMAC_SHA256, key.as_bytes());
        let message = format!("{action} {}", signed.request);
        let signature = hex::decode(&signed.signature).unwrap_or_default();
        hmac::verify(&key, message.as_bytes(), &signature).map_err(|_| ended())?;
        let account = self.registry.account(&session.user).await?;
        // A recovery between the two reads has ended the session, which must not get the new revision.
        let session = self.registry.session(&signed.access_key).await?;
        session.and(account).ok_or_else(ended)
    }
}

/// A browser and its system, such as `Firefox, Linux`; otherwise the first word of the header.
pub(crate) fn describe_browser(user_agent: &str) -> String {
    // Each browser also names the ones after it, and each system does the same.
    const BROWSERS: &[(&str, &str)] = &[
        ("Edg", "Edge"),
        ("Firefox/", "Firefox"),
        ("FxiOS/", "Firefox"),
        ("Chrome/", "Chrome"),
        ("CriOS/", "Chrome"),
        ("Safari/", "Safari"),
    ];
    const SYSTEMS: &[(&str, &str)] = &[
        ("Android", "Android"),
        ("like Mac OS X", "iOS"),
        ("Mac OS X", "macOS"),
        ("Windows", "Windows"),
        ("CrOS", "ChromeOS"),
        ("Linux", "Linux"),
    ];
    let find = |names: &[(&str, &'static str)]| {
        let found = names.iter().find(|(word, _)| user_agent.contains(*word));
        found.map(|(_, name)| *name)
    };
    match find(BROWSERS).zip(find(SYSTEMS)) {
        Some((browser, system)) => format!("{browser}, {system}"),
        None => {
            let word = user_agent.chars().take_while(char::is_ascii_graphic);
            word.take(PRODUCT_CHARACTERS_MAX).collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn browsers_get_short_names() {
        for (user_agent, expected) in [
            (
                "Mozilla/5.0 (X11; Linux) Gecko Firefox/140.0",
                "Firefox, Linux",
            ),
            (
                "(Linux; Android 10) Chrome/140 Safari/537",
                "Chrome, Android",
            ),
            ("(iPhone; OS 18 like Mac OS X) Safari/604.1", "Safari, iOS"),
            ("curl/8.14\u{1b}[2J more", "curl/8.14"),
        ] {
            assert_eq!(describe_browser(user_agent), expected);
        }
    }
}
