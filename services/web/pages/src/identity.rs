//! Passes the requests of OpenID Connect to the `identity` service ([`protocol::identity`]).

use crate::commands::Client;
use crate::login::{self, JSON};
use crate::with_body;
use http::request::Parts;
use http::{HeaderName, HeaderValue, Method, StatusCode};
use hyper::body::Incoming;
use object_http::response::{self, Response};
use protocol::accounts::AccountsError;
use protocol::identity::{
    APPLICATION_ADDRESS, APPROVAL_PATH, DISCOVERY_PATH, ENDPOINT_PREFIX, ENDPOINTS,
    EndpointRequest, Identity, IdentityAnswer, IdentityCall, SERVICE,
};
use protocol::metadata::Hidden;
use runtime::Link;
use tokio::sync::Semaphore;

/// The maximum numbers of concurrent calls. Neither kind of client can hold up the other.
static FROM_APPLICATIONS: Semaphore = Semaphore::const_new(16);
static FROM_OUTSIDE: Semaphore = Semaphore::const_new(16);

pub(crate) fn is_endpoint(path: &str) -> bool {
    path.starts_with(ENDPOINT_PREFIX) || [DISCOVERY_PATH, APPROVAL_PATH].contains(&path)
}

/// No endpoint uses a cookie, so applications in a browser may call them from any origin.
pub(crate) async fn respond(client: &Client<'_>, head: &Parts, body: Incoming) -> Response {
    let mut response = match head.method {
        Method::GET | Method::POST => {
            let response = forward(client, head, body).await;
            response.unwrap_or_else(login::error_response)
        }
        Method::OPTIONS => response::empty(StatusCode::NO_CONTENT),
        _ => response::empty(StatusCode::METHOD_NOT_ALLOWED),
    };
    response::set(&mut response, "access-control-allow-origin", "*");
    response::set(
        &mut response,
        "access-control-allow-headers",
        "authorization, *",
    );
    response
}

async fn forward(
    client: &Client<'_>,
    head: &Parts,
    body: Incoming,
) -> Result<Response, AccountsError> {
    let is_post = head.method == Method::POST;
    let authorization = head.headers.get("authorization");
    let authorization = authorization.and_then(|value| value.to_str().ok());
    let call = IdentityCall::Endpoint(EndpointRequest {
        is_post,
        path: head.uri.path().into(),
        parameters: Hidden(match is_post {
            true => login::read_body(body).await?,
            false => head.uri.query().unwrap_or_default().into(),
        }),
        authorization: Hidden(authorization.unwrap_or_default().into()),
        address: client.address,
    });
    let link = Link::<Identity>::in_scope(client.bus.clone(), SERVICE, ENDPOINTS);
    let running = match client.address == APPLICATION_ADDRESS {
        true => &FROM_APPLICATIONS,
        false => &FROM_OUTSIDE,
    };
    let answer = login::call_in_turn(running, link, call).await??;
    let IdentityAnswer::Response {
        status,
        headers,
        json,
    } = answer
    else {
        return Err(login::unavailable::<Identity>("unexpected response"));
    };
    let status = StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_GATEWAY);
    let mut response = with_body(status, JSON, json.0);
    for (name, value) in headers {
        if let (Ok(name), Ok(value)) = (
            HeaderName::try_from(name),
            HeaderValue::from_bytes(value.as_bytes()),
        ) {
            response.headers_mut().insert(name, value);
        }
    }
    Ok(response)
}
