//! The conversation with `identity`, which logs users in to applications and web sites. See
//! `docs/internals/identity.md`.
//!
//! The service starts for its first client and exits when it is idle, so a call can be lost to an
//! exiting process before it has had any effect. Clients repeat such a call.

use crate::accounts::AccountsError;
use crate::metadata::Hidden;
use crate::wire::Conversation;
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, Ipv4Addr};

/// The name of the service. It runs on nodes with `console.url`, which is the issuer.
pub const SERVICE: &str = "_identity";
/// The scope of [`IdentityCall::Endpoint`].
pub const ENDPOINTS: &str = "openid-connect";
/// The scope of the other calls.
pub const SITE_LOGINS: &str = "site-logins";

/// The path of the discovery document, below the issuer.
pub const DISCOVERY_PATH: &str = "/.well-known/openid-configuration";
/// The paths of all other endpoints begin with this.
pub const ENDPOINT_PREFIX: &str = "/oidc/";
/// The path at which the console gets a code for its user.
pub const APPROVAL_PATH: &str = "/login/approve";
/// The path of a site to which the browser returns with the parameter `code`.
pub const SITE_CALLBACK_PATH: &str = "/.trousseau/login";
/// The maximum size of a query or a body in bytes.
pub const REQUEST_BYTES_MAX: usize = crate::accounts::BODY_BYTES_MAX;
/// The client address of a connection from inside an application. It reaches only the endpoints.
pub const APPLICATION_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(240, 0, 0, 4));

/// Marker of this conversation.
pub enum Identity {}

impl Conversation for Identity {
    type Call = IdentityCall;
    type Answer = Result<IdentityAnswer, AccountsError>;
    const NAME: &'static str = "identity";
    const NUMBER: u8 = 72;
    const VERSION: u8 = 1;
    const SCOPES: &'static [&'static str] = &[ENDPOINTS, SITE_LOGINS];
    fn is_in_scope(scope: &str, call: &IdentityCall) -> bool {
        match call {
            IdentityCall::Endpoint(_) => scope == ENDPOINTS,
            _ => scope == SITE_LOGINS,
        }
    }
}

/// A call to `identity`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum IdentityCall {
    /// An HTTP request → [`IdentityAnswer::Response`].
    Endpoint(EndpointRequest),
    /// Sends a visitor to the login page → [`IdentityAnswer::LoginUrl`]. Stores nothing.
    BeginSiteLogin {
        /// The site.
        site: ProtectedSite,
        /// The path and the query to return to, at most 2 KiB.
        target: String,
        /// A random value from a cookie, which ties the login to this browser.
        nonce: Hidden<String>,
    },
    /// Redeems a code, once → [`IdentityAnswer::SiteCookie`]. `Denied` if it is not valid for this
    /// site and browser.
    FinishSiteLogin {
        /// The site.
        site: ProtectedSite,
        /// The parameter of [`SITE_CALLBACK_PATH`].
        code: Hidden<String>,
        /// As in `BeginSiteLogin`.
        nonce: Hidden<String>,
    },
    /// Identifies a visitor → [`IdentityAnswer::Member`]. `Denied` if the cookie is not valid for
    /// this site, its session has ended, or the user is in none of the groups.
    CheckSiteCookie {
        /// The site.
        site: ProtectedSite,
        /// The cookie's value.
        cookie: Hidden<String>,
    },
}

/// An HTTP request to an endpoint. Only `identity` parses its parameters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointRequest {
    /// False for GET.
    pub is_post: bool,
    /// [`DISCOVERY_PATH`], [`APPROVAL_PATH`], or a path below [`ENDPOINT_PREFIX`].
    pub path: String,
    /// The query of a GET or the body of a POST. More than [`REQUEST_BYTES_MAX`] is refused.
    pub parameters: Hidden<Vec<u8>>,
    /// The header `Authorization`; empty if there is none.
    pub authorization: Hidden<String>,
    /// The client's address.
    pub address: IpAddr,
}

/// A site that requires a login.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ProtectedSite {
    /// The name of the site.
    pub name: String,
    /// `https://HOST[:PORT]`. It receives the code, so a visitor must not be able to choose it.
    pub origin: String,
    /// The groups whose members may visit it.
    pub groups: Vec<String>,
}

/// A response from `identity`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum IdentityAnswer {
    /// An HTTP response.
    Response {
        /// Its status.
        status: u16,
        /// Its headers, apart from `Content-Type`.
        headers: Vec<(String, String)>,
        /// Its body.
        json: Hidden<String>,
    },
    /// Where the browser logs in.
    LoginUrl(String),
    /// A completed login.
    SiteCookie {
        /// The cookie's value, in base64url.
        cookie: Hidden<String>,
        /// Its lifetime in seconds.
        lifetime_s: u64,
        /// As in `BeginSiteLogin`.
        target: String,
    },
    /// The visitor.
    Member(Member),
}

/// A user, as one application sees them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The [permanent ID](crate::metadata::User::id).
    pub id: String,
    /// A name that no earlier user has had. It is the user's name, unless that was reused.
    pub login_name: String,
    /// The display name, or else the user's name.
    pub display_name: String,
    /// The verified email address.
    pub email: Option<String>,
    /// Those groups of the user that the application was granted.
    pub groups: Vec<String>,
}
