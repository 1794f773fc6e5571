//! Routes HTTP requests, and writes the discovery document and the errors of OAuth 2.0.

use crate::Service;
use crate::form::{Form, credentials};
use protocol::accounts::AccountsError;
use protocol::addresses::subscriber;
use protocol::identity::{
    APPLICATION_ADDRESS, APPROVAL_PATH, DISCOVERY_PATH, ENDPOINT_PREFIX, EndpointRequest,
    IdentityAnswer,
};
use protocol::metadata::Hidden;
use serde_json::{Value, json};

/// Why a request has failed.
pub(crate) enum Failure {
    NoEndpoint,
    Parameters,
    Client,
    GrantType,
    Grant(&'static str),
    Token,
    /// `pages` writes its response.
    Other(AccountsError),
}

impl From<AccountsError> for Failure {
    fn from(error: AccountsError) -> Self {
        Self::Other(error)
    }
}

impl Service {
    pub(crate) async fn respond(
        &self,
        request: &EndpointRequest,
    ) -> Result<IdentityAnswer, AccountsError> {
        // All applications share that address, so one of them could use up the limit of the others.
        if request.address != APPLICATION_ADDRESS {
            self.admit(&subscriber(request.address).to_string())?;
        }
        self.route(request).await.or_else(Failure::response)
    }

    async fn route(&self, request: &EndpointRequest) -> Result<IdentityAnswer, Failure> {
        let (path, authorization) = (request.path.as_str(), &request.authorization.0);
        let endpoint = path.trim_prefix(ENDPOINT_PREFIX);
        let parse = || Form::parse(&request.parameters.0).ok_or(Failure::Parameters);
        let body = match (endpoint, request.is_post) {
            (DISCOVERY_PATH, false) => self.discovery(),
            ("keys", false) => self.keys().await?.public_keys(runtime::unix_ms())?,
            ("authorize", _) => {
                let location = self.authorize(&parse()?).await?;
                return Ok(response(303, Some(("location", &location)), json!({})));
            }
            (APPROVAL_PATH, true) if request.address != APPLICATION_ADDRESS => {
                self.approve(&request.parameters.0).await?
            }
            ("userinfo", _) => match credentials(authorization, "bearer") {
                Some(token) => self.user_info(token).await?,
                None => self.user_info(parse()?.text("access_token")).await?,
            },
            ("token" | "introspect" | "revoke", true) => {
                let form = parse()?;
                let client = self.client(&form, authorization).await?;
                match (endpoint, form.text("grant_type")) {
                    ("introspect", _) => self.introspect(client, form.text("token")).await?,
                    ("revoke", _) => self.revoke(client, form.text("token")).await?,
                    (_, "authorization_code") => self.redeem_code(client, &form).await?,
                    (_, "refresh_token") => self.refresh(client, &form).await?,
                    _ => return Err(Failure::GrantType),
                }
            }
            _ => return Err(Failure::NoEndpoint),
        };
        Ok(response(200, None, body))
    }

    /// OpenID Connect Discovery, 3.
    fn discovery(&self) -> Value {
        let url = |endpoint| format!("{}{ENDPOINT_PREFIX}{endpoint}", self.issuer);
        let list = |words: &str| Value::from_iter(words.split(' '));
        json!({
            "issuer": self.issuer,
            "authorization_endpoint": url("authorize"),
            "token_endpoint": url("token"),
            "userinfo_endpoint": url("userinfo"),
            "jwks_uri": url("keys"),
            "introspection_endpoint": url("introspect"),
            "revocation_endpoint": url("revoke"),
            "scopes_supported": list("openid profile email groups"),
            "claims_supported": list("sub preferred_username name email email_verified groups"),
            "response_types_supported": list("code"),
            "response_modes_supported": list("query fragment"),
            "grant_types_supported": list("authorization_code refresh_token"),
            "subject_types_supported": list("public"),
            "id_token_signing_alg_values_supported": list("RS256"),
            "token_endpoint_auth_methods_supported": list("client_secret_basic client_secret_post none"),
            "code_challenge_methods_supported": list("S256"),
            "authorization_response_iss_parameter_supported": true,
            "request_uri_parameter_supported": false,
        })
    }
}

impl Failure {
    /// RFC 6749, 5.2, and RFC 6750, 3.
    fn response(self) -> Result<IdentityAnswer, AccountsError> {
        let challenge = match self {
            Self::Client => Some(r#"Basic realm="trousseau""#),
            Self::Token => Some(r#"Bearer error="invalid_token""#),
            _ => None,
        };
        let (status, error, description) = match self {
            Self::NoEndpoint => (404, "invalid_request", "no such endpoint for this method"),
            Self::Parameters => (
                400,
                "invalid_request",
                "a parameter is repeated or too long",
            ),
            Self::Client => (401, "invalid_client", "wrong client ID or secret"),
            Self::GrantType => (
                400,
                "unsupported_grant_type",
                "send a code or a refresh token",
            ),
            Self::Grant(why) => (400, "invalid_grant", why),
            Self::Token => (401, "invalid_token", "the token is invalid or has expired"),
            Self::Other(error) => return Err(error),
        };
        let body = json!({"error": error, "error_description": description});
        let header = challenge.map(|value| ("www-authenticate", value));
        Ok(response(status, header, body))
    }
}

fn response(status: u16, header: Option<(&str, &str)>, body: Value) -> IdentityAnswer {
    IdentityAnswer::Response {
        status,
        headers: Vec::from_iter(header.map(|(name, value)| (name.into(), value.into()))),
        json: Hidden(body.to_string()),
    }
}
