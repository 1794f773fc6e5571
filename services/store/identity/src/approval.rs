//! Exchanges a request and the signature of a console session for a code. `views/authorize.js` is
//! the client. There is no consent page, because only programs that an operator has allowed
//! learn who the user is.

use crate::authorization::{Authorization, Binding};
use crate::grants::CODE_MS;
use crate::login::Login;
use crate::sealing::Purpose;
use crate::sites::Visit;
use crate::{MINUTE_MS, Service};
use protocol::accounts::{AccountsAnswer, AccountsCall, AccountsError};
use protocol::identity::SITE_CALLBACK_PATH;
use protocol::metadata::Hidden;
use runtime::unix_ms;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The time that a user has to log in.
const REQUEST_MS: u64 = 60 * MINUTE_MS;

/// A login that waits for its user.
#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    Application(Authorization),
    Site(Visit),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Code {
    /// The ID of its grant.
    pub(crate) id: u64,
    pub(crate) login: Login,
    pub(crate) audience: Audience,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Audience {
    Application(Binding),
    Site(Visit),
}

/// Why there is no code.
#[derive(Clone, Copy)]
enum Obstacle {
    LoginRequired,
    AccessDenied,
}

impl Request {
    fn name(&self) -> &str {
        match self {
            Self::Application(request) => &request.binding.client,
            Self::Site(visit) => &visit.site.name,
        }
    }
}

impl Service {
    pub(crate) async fn login_url(&self, request: &Request) -> Result<String, AccountsError> {
        let key = self.keys().await?.sealing();
        let sealed = key.seal(Purpose::Request, request, unix_ms() + REQUEST_MS);
        Ok(self.console_url("request", &sealed))
    }

    pub(crate) fn console_url(&self, parameter: &str, value: &str) -> String {
        format!("{}/#view=authorize&{parameter}={value}", self.issuer)
    }

    /// The body is a sealed request as a JSON string, which a browser with a session signs. The
    /// response has a `location`, or an `error` and perhaps the application's `name`.
    pub(crate) async fn approve(&self, body: &[u8]) -> Result<Value, AccountsError> {
        let (login, sealed) = match serde_json::from_slice(body) {
            Ok(sealed) => (None, sealed),
            Err(_) => self.signer(body).await.map(|(by, text)| (Some(by), text))?,
        };
        let key = self.keys().await?.sealing();
        let Some((request, _)) = key.open(Purpose::Request, &sealed, unix_ms()) else {
            return Ok(json!({"error": "expired"}));
        };
        let Some(login) = login else {
            return Ok(self.refusal(&request, Obstacle::LoginRequired));
        };
        if let Some(obstacle) = self.find_obstacle(&request, &login).await? {
            return Ok(self.refusal(&request, obstacle));
        }
        let seal = |audience| {
            let code = Code {
                id: runtime::random_u64(),
                login,
                audience,
            };
            key.seal(Purpose::Code, &code, unix_ms() + CODE_MS)
        };
        let location = match request {
            Request::Application(request) => {
                let code = seal(Audience::Application(request.binding));
                request.redirect.url(&self.issuer, &[("code", &code)])
            }
            Request::Site(visit) => {
                let callback = format!("{}{SITE_CALLBACK_PATH}", visit.site.origin);
                format!("{callback}?code={}", seal(Audience::Site(visit)))
            }
        };
        Ok(json!({"location": location}))
    }

    /// The session that has signed this body, and the signed string.
    async fn signer(&self, body: &[u8]) -> Result<(Login, String), AccountsError> {
        let failed = |why: &str| AccountsError::Unavailable(format!("accounts: {why}").into());
        let call = AccountsCall::CheckSession(Hidden(body.into()));
        let answer = self.accounts.repeat(&call).await;
        match answer.map_err(|error| failed(&error.to_string()))?.0? {
            AccountsAnswer::Signed {
                user,
                session,
                request,
            } => {
                let sealed = serde_json::from_str(&request).unwrap_or_default();
                Ok((Login { user, session }, sealed))
            }
            _ => Err(failed("unexpected response")),
        }
    }

    async fn find_obstacle(
        &self,
        request: &Request,
        login: &Login,
    ) -> Result<Option<Obstacle>, AccountsError> {
        let (groups, login_after_ms) = match request {
            Request::Site(visit) => (visit.site.groups.clone(), 0),
            Request::Application(request) => {
                let binding = &request.binding;
                let application = self.application(&binding.client).await?;
                let current =
                    application.filter(|it| it.redirect_uris.contains(&binding.redirect_uri));
                (
                    current.unwrap_or_default().login_groups,
                    request.login_after_ms,
                )
            }
        };
        let Some(active) = self.check_login(login, &groups).await? else {
            runtime::info!("{} is in no group of {}", login.user, request.name());
            return Ok(Some(Obstacle::AccessDenied));
        };
        Ok((active.began_ms < login_after_ms).then_some(Obstacle::LoginRequired))
    }

    fn refusal(&self, request: &Request, obstacle: Obstacle) -> Value {
        let error = match obstacle {
            Obstacle::LoginRequired => "login_required",
            Obstacle::AccessDenied => "access_denied",
        };
        match request {
            Request::Application(request) if request.is_silent => {
                json!({"location": request.redirect.url(&self.issuer, &[("error", error)])})
            }
            _ => json!({"error": error, "name": request.name()}),
        }
    }
}
