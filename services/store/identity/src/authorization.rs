//! The authorization endpoint: checks an application's request (OpenID Connect Core, 3.1.2).

use crate::approval::Request;
use crate::form::Form;
use crate::{Service, unavailable};
use members::Application;
use protocol::accounts::AccountsError;
use runtime::log::LimitWarning;
use runtime::unix_ms;
use serde::{Deserialize, Serialize};

const STATE_BYTES_MAX: usize = 4096;
const NONCE_BYTES_MAX: usize = 512;
/// SHA-256 in base64url.
const CHALLENGE_BYTES: usize = 43;

static REFUSAL: LimitWarning = LimitWarning::new();

/// Where the browser returns to the application.
#[derive(Serialize, Deserialize)]
pub(crate) struct Redirect {
    uri: String,
    state: Option<String>,
    uses_fragment: bool,
}

/// What a code is bound to.
#[derive(Serialize, Deserialize)]
pub(crate) struct Binding {
    pub(crate) client: String,
    /// Tells the application from a later one of the same name.
    pub(crate) secret_hash: String,
    pub(crate) redirect_uri: String,
    pub(crate) nonce: Option<String>,
    /// Of PKCE (RFC 7636).
    pub(crate) challenge: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Authorization {
    pub(crate) binding: Binding,
    pub(crate) redirect: Redirect,
    /// `prompt=none`: the console must show no page.
    pub(crate) is_silent: bool,
    /// An earlier session does not satisfy `prompt=login` or `max_age`.
    pub(crate) login_after_ms: u64,
}

impl Redirect {
    /// `None` unless the application has registered exactly this URI.
    pub(crate) fn parse(form: &Form, application: &Application) -> Option<Self> {
        let mut registered = application.redirect_uris.iter();
        let uri = registered.find(|uri| *uri == form.text("redirect_uri"))?;
        let state = form.get("state").filter(|it| it.len() <= STATE_BYTES_MAX);
        Some(Self {
            uri: uri.clone(),
            state: state.map(Into::into),
            uses_fragment: form.text("response_mode") == "fragment",
        })
    }

    /// `iss` protects clients that have several providers (RFC 9207).
    pub(crate) fn url(&self, issuer: &str, parameters: &[(&str, &str)]) -> String {
        let separator = match (self.uses_fragment, self.uri.contains('?')) {
            (true, _) => '#',
            (false, true) => '&',
            (false, false) => '?',
        };
        let mut query = form_urlencoded::Serializer::new(String::new());
        query.extend_pairs(parameters).append_pair("iss", issuer);
        query.extend_pairs(self.state.iter().map(|state| ("state", state)));
        format!("{}{separator}{}", self.uri, query.finish())
    }
}

impl Service {
    /// The URL at which the browser continues.
    pub(crate) async fn authorize(&self, form: &Form) -> Result<String, AccountsError> {
        let (client, uri) = (form.text("client_id"), form.text("redirect_uri"));
        let Some(application) = self.application(client).await? else {
            return Ok(self.console_url("error", "client"));
        };
        let Some(redirect) = Redirect::parse(form, &application) else {
            REFUSAL.log(format_args!(
                "{client} has no --login-redirect for {:?}",
                format!("{uri:.300}")
            ));
            return Ok(self.console_url("error", "redirect"));
        };
        if let Some((error, description)) = find_error(form, application.is_public) {
            let parameters = [("error", error), ("error_description", description)];
            return Ok(redirect.url(&self.issuer, &parameters));
        }
        let age_s_max = match has_prompt(form, "login") {
            true => 0,
            false => form.text("max_age").parse().unwrap_or(u64::MAX),
        };
        let request = Request::Application(Authorization {
            binding: Binding {
                client: client.into(),
                secret_hash: application.secret_hash,
                redirect_uri: uri.into(),
                nonce: form.get("nonce").map(Into::into),
                challenge: form.get("code_challenge").map(Into::into),
            },
            redirect,
            is_silent: has_prompt(form, "none"),
            login_after_ms: unix_ms().saturating_sub(age_s_max.saturating_mul(1_000)),
        });
        self.login_url(&request).await
    }

    /// `None` unless an application of this name has `--login`.
    pub(crate) async fn application(
        &self,
        name: &str,
    ) -> Result<Option<Application>, AccountsError> {
        let found = Application::read(&self.registry, name).await;
        let found = found.map_err(unavailable)?;
        Ok(found.filter(|application| !application.login_groups.is_empty()))
    }
}

fn has_prompt(form: &Form, wanted: &str) -> bool {
    form.text("prompt").split(' ').any(|word| word == wanted)
}

/// The code and the description of the first error.
pub(crate) fn find_error(form: &Form, is_public: bool) -> Option<(&'static str, &'static str)> {
    let invalid = |why| Some(("invalid_request", why));
    let challenge = form.text("code_challenge");
    let is_s256 = form.text("code_challenge_method") == "S256";
    let is_number = |text: &str| text.parse::<u64>().is_ok();
    if form.text("response_type") != "code" {
        Some(("unsupported_response_type", "use response_type=code"))
    } else if form.get("request").is_some() {
        Some(("request_not_supported", "send plain parameters"))
    } else if form.get("request_uri").is_some() {
        Some(("request_uri_not_supported", "send plain parameters"))
    } else if !["", "query", "fragment"].contains(&form.text("response_mode")) {
        invalid("response_mode must be query or fragment")
    } else if form.text("state").len() > STATE_BYTES_MAX {
        invalid("state is too long")
    } else if form.text("nonce").len() > NONCE_BYTES_MAX {
        invalid("nonce is too long")
    } else if (is_public || !challenge.is_empty())
        && !(is_s256 && challenge.len() == CHALLENGE_BYTES)
    {
        invalid("expected a code_challenge with the method S256")
    } else if has_prompt(form, "none") && form.text("prompt") != "none" {
        invalid("prompt=none excludes other values")
    } else if !form.get("max_age").is_none_or(is_number) {
        invalid("max_age must be a number")
    } else {
        None
    }
}
