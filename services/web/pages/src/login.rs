//! Passes the requests below `/login/` to the `accounts` service ([`protocol::accounts`]).

use crate::commands::Client;
use crate::{Settings, with_body};
use http::request::Parts;
use http::{HeaderMap, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use object_http::response::{self, Response};
use protocol::Conversation;
use protocol::accounts::{
    Accounts, AccountsAnswer, AccountsCall, AccountsError, BODY_BYTES_MAX, LOGINS, LoginRequest,
    SERVICE,
};
use runtime::Link;
use serde_json::json;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// The paths of the actions begin with this.
pub(crate) const PREFIX: &str = "/login/";

pub(crate) const JSON: &str = "application/json";
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
const QUEUE_TIMEOUT: Duration = Duration::from_secs(30);
/// A longer action or header is ignored.
const TEXT_BYTES_MAX: usize = 512;
/// The maximum number of concurrent calls, which also bounds the queue of password hashes.
static RUNNING: Semaphore = Semaphore::const_new(16);

/// `GET /login/options`: what the login page offers. It does not start `accounts`.
pub(crate) fn options(settings: &Settings) -> Response {
    let options = json!({
        "provider": settings.provider, "public_url": settings.public_url,
        "sends_mail": settings.sends_mail,
    });
    with_body(StatusCode::OK, JSON, options.to_string())
}

/// `POST /login/ACTION`.
pub(crate) async fn post(client: &Client<'_>, head: &Parts, body: Incoming) -> Response {
    let json = forward(client, head, body).await;
    json.map_or_else(error_response, |json| with_body(StatusCode::OK, JSON, json))
}

pub(crate) fn error_response(error: AccountsError) -> Response {
    let status = match error {
        AccountsError::Invalid(_) => StatusCode::BAD_REQUEST,
        AccountsError::Denied(_) | AccountsError::Expired => StatusCode::FORBIDDEN,
        AccountsError::Throttled(_) => StatusCode::TOO_MANY_REQUESTS,
        AccountsError::Provider(_) => StatusCode::BAD_GATEWAY,
        AccountsError::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
    };
    let mut response = with_body(
        status,
        JSON,
        json!({"error": error.to_string(), "coded": error.message().coded()}).to_string(),
    );
    if let AccountsError::Throttled(seconds) = error {
        response::set(&mut response, "retry-after", &seconds.to_string());
    }
    response
}

async fn forward(
    client: &Client<'_>,
    head: &Parts,
    body: Incoming,
) -> Result<String, AccountsError> {
    let body = read_body(body).await?;
    if !is_same_origin_json(&head.headers) {
        let why = "expected JSON from the console's own origin";
        return Err(AccountsError::Denied(why.into()));
    }
    let call = AccountsCall::Login(LoginRequest {
        action: bounded(head.uri.path().strip_prefix(PREFIX)).into(),
        body,
        origin: header(&head.headers, "origin").into(),
        user_agent: header(&head.headers, "user-agent").into(),
        address: client.address,
    });
    let link = Link::<Accounts>::in_scope(client.bus.clone(), SERVICE, LOGINS);
    match call_in_turn(&RUNNING, link, call).await?? {
        AccountsAnswer::Json(json) => Ok(json),
        _ => Err(unavailable::<Accounts>("unexpected response")),
    }
}

pub(crate) async fn read_body(body: Incoming) -> Result<Vec<u8>, AccountsError> {
    let body = timeout(BODY_TIMEOUT, Limited::new(body, BODY_BYTES_MAX).collect()).await;
    let Some(body) = body.ok().and_then(Result::ok) else {
        let why = format!("expected at most {BODY_BYTES_MAX} bytes");
        return Err(AccountsError::Invalid(why.into()));
    };
    Ok(body.to_bytes().into())
}

/// Makes a call as soon as `running` has a permit.
pub(crate) async fn call_in_turn<C: Conversation + 'static>(
    running: &'static Semaphore,
    link: Link<C>,
    call: C::Call,
) -> Result<C::Answer, AccountsError> {
    let Ok(permit) = timeout(QUEUE_TIMEOUT, running.acquire()).await else {
        return Err(unavailable::<C>("too many logins at once; try again"));
    };
    // The service continues even if the client disconnects, so a separate task holds the permit.
    let task = tokio::task::spawn_local(async move {
        let _permit = permit;
        link.repeat(&call).await
    });
    let ended = task.await.map_err(unavailable::<C>)?;
    Ok(ended.map_err(unavailable::<C>)?.0)
}

pub(crate) fn unavailable<C: Conversation>(why: impl std::fmt::Display) -> AccountsError {
    AccountsError::Unavailable(format!("{}: {why}", C::NAME).into())
}

/// A browser sends JSON to another origin only after a CORS preflight, which this service refuses.
fn is_same_origin_json(headers: &HeaderMap) -> bool {
    let media_type = header(headers, "content-type").split(';').next();
    media_type == Some(JSON) && matches!(header(headers, "sec-fetch-site"), "" | "same-origin")
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    bounded(headers.get(name).and_then(|value| value.to_str().ok()))
}

fn bounded(text: Option<&str>) -> &str {
    let text = text.filter(|text| text.len() <= TEXT_BYTES_MAX);
    text.unwrap_or_default()
}
