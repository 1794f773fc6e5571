//! The conversation with `accounts`, which checks logins and issues sessions.
//!
//! The service starts for its first client and exits when it is idle, so a call can be lost to an
//! exiting process before it has had any effect. Clients repeat such a call.

use crate::message;
use crate::message::Message;
use crate::metadata::Hidden;
use crate::wire::Conversation;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;

/// The name of the service. It runs on nodes with a web console or with `[oidc]`.
pub const SERVICE: &str = "accounts";
/// The scope of [`AccountsCall::Login`].
pub const LOGINS: &str = "logins";
/// The vault entry whose secret authenticates the tickets of logins on all nodes.
pub const TICKET_KEY: &str = "accounts/ticket-key";
/// The scope of [`AccountsCall::WebIdentity`].
pub const WEB_IDENTITY: &str = "web-identity";
/// The scope of [`AccountsCall::CheckSession`].
pub const SESSION_CHECKS: &str = "session-checks";
/// The scope of [`AccountsCall::CheckDevicePassword`].
pub const DEVICE_PASSWORDS: &str = "device-passwords";

/// The maximum size of [`LoginRequest::body`] in bytes.
pub const BODY_BYTES_MAX: usize = 16 * 1024;
/// The maximum size of an ID token in bytes (STS: 20,000).
pub const ID_TOKEN_BYTES_MAX: usize = 20_000;

/// Marker of this conversation.
pub enum Accounts {}

impl Conversation for Accounts {
    type Call = AccountsCall;
    type Answer = Result<AccountsAnswer, AccountsError>;
    const NAME: &'static str = "accounts";
    const NUMBER: u8 = 60;
    const VERSION: u8 = 1;
    const SCOPES: &'static [&'static str] =
        &[LOGINS, WEB_IDENTITY, SESSION_CHECKS, DEVICE_PASSWORDS];
    fn is_in_scope(scope: &str, call: &AccountsCall) -> bool {
        match call {
            AccountsCall::Login(_) => scope == LOGINS,
            AccountsCall::WebIdentity(_) => scope == WEB_IDENTITY,
            AccountsCall::CheckSession(_) => scope == SESSION_CHECKS,
            AccountsCall::CheckDevicePassword { .. } => scope == DEVICE_PASSWORDS,
        }
    }
}

/// A call to `accounts`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccountsCall {
    /// A request from the web console → [`AccountsAnswer::Json`].
    Login(LoginRequest),
    /// Verifies an ID token of the OpenID Connect provider → [`AccountsAnswer::WebIdentity`].
    WebIdentity(WebIdentityRequest),
    /// Verifies the signed body of the action `approve` → [`AccountsAnswer::Signed`].
    CheckSession(Hidden<Vec<u8>>),
    /// Verifies a device password, and never the account's own → [`AccountsAnswer::Accepted`].
    CheckDevicePassword {
        /// The user's name.
        user: String,
        /// The password.
        password: Hidden<String>,
    },
}

/// An HTTP request to `/login/ACTION`. Only `accounts` parses its body.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginRequest {
    /// The last part of the path.
    pub action: String,
    /// JSON, at most [`BODY_BYTES_MAX`].
    pub body: Vec<u8>,
    /// The header `Origin`; empty if there is none.
    pub origin: String,
    /// The header `User-Agent`; empty if there is none.
    pub user_agent: String,
    /// The client's address.
    pub address: IpAddr,
}

/// Omits the body, so that the value is safe to log.
impl fmt::Debug for LoginRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LoginRequest({:?})", self.action)
    }
}

/// The part of `AssumeRoleWithWebIdentity` that `accounts` checks.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WebIdentityRequest {
    /// The ID token, at most [`ID_TOKEN_BYTES_MAX`].
    pub token: String,
    /// The session must stay valid for this many seconds, at most 12 hours.
    pub duration_s: u32,
    /// The client's address.
    pub address: IpAddr,
}

/// Omits the token, so that the value is safe to log.
impl fmt::Debug for WebIdentityRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WebIdentityRequest")
    }
}

/// A response from `accounts`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccountsAnswer {
    /// The body of the HTTP response.
    Json(String),
    /// The owner of an ID token.
    WebIdentity(WebIdentity),
    /// A request with a valid signature.
    Signed {
        /// The user's name.
        user: String,
        /// The access key of the session.
        session: String,
        /// The signed text.
        request: String,
    },
    /// The password is right.
    Accepted,
}

/// Omits the content, so that the value is safe to log.
impl fmt::Debug for AccountsAnswer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AccountsAnswer")
    }
}

/// The user that an ID token identifies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WebIdentity {
    /// The user's name.
    pub user: String,
    /// The access key of a session of this user: the parent of temporary credentials. Calls for the
    /// same user share a session. Metadata has its secret.
    pub access_key: String,
    /// The token's `sub`.
    pub subject: String,
    /// The client id that the token's `aud` names.
    pub audience: String,
    /// The token's `iss`.
    pub issuer: String,
}

/// Why a call has failed. The text is for the user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum AccountsError {
    /// The request or the token is malformed, or asks for something impossible.
    #[error("{0}")]
    Invalid(Message),
    /// The credentials are wrong, or give no access.
    #[error("{0}")]
    Denied(Message),
    /// The ID token is authentic, but has expired.
    #[error("the token has expired")]
    Expired,
    /// A rate limit is reached, for this many seconds.
    #[error("too many attempts; try again in {0} s")]
    Throttled(u32),
    /// The OpenID Connect provider is unreachable, or its response is invalid.
    #[error("the identity provider has failed: {0}")]
    Provider(String),
    /// The registry cannot be read or changed now.
    #[error("{0}")]
    Unavailable(Message),
}

impl AccountsError {
    /// For an attempt that comes `delay_ms` too early.
    pub fn throttled(delay_ms: u64) -> Self {
        Self::Throttled(u32::try_from(delay_ms.div_ceil(1_000)).unwrap_or(u32::MAX))
    }

    /// The text, with its code if it has one.
    pub fn message(&self) -> Message {
        match self {
            Self::Invalid(why) | Self::Denied(why) | Self::Unavailable(why) => why.clone(),
            Self::Throttled(seconds) => message!("too-many-attempts" => self, seconds),
            Self::Provider(why) => message!("provider-failed" => self, why),
            _ => self.to_string().into(),
        }
    }
}
