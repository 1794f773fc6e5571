//! Passes signed commands to the `console` service ([`protocol::signed`]).

use crate::{TEXT, with_body};
use base64::prelude::{BASE64_STANDARD, Engine};
use hmac::{Hmac, KeyInit, Mac};
use http::header::AUTHORIZATION;
use http::{HeaderMap, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use object_http::response::{self, Response};
use protocol::inspect::{INPUT_BYTES_MAX, OperatorCommand, Outcome, SIGNED};
use protocol::message;
use protocol::roles::Role;
use protocol::signed::{KEY_PREFIX, SignedAnswer, SignedCommand};
use runtime::Bus;
use serde_json::{Map, json};
use sha2::Sha256;
use std::net::IpAddr;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;

const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest response of the `console` service, which is kept in memory.
const RESPONSE_BYTES_MAX: usize = 8 << 20;
/// The maximum number of concurrent commands. It is low, so that the `console` service has capacity
/// left for ssh.
static RUNNING: Semaphore = Semaphore::const_new(6);

/// The sender of a request. The errors of its methods say why the `console` service did not reply.
pub(crate) struct Client<'a> {
    pub(crate) bus: &'a Bus,
    /// The name of this node.
    pub(crate) node: &'a str,
    pub(crate) address: IpAddr,
    /// The origins that it uses for the console and for S3.
    pub(crate) origins: Option<[String; 2]>,
}

impl Client<'_> {
    /// `POST /command`, with the signature in the header `x-signature`. The header `x-node` restricts
    /// the command to one node.
    pub(crate) async fn command(
        &self,
        headers: &HeaderMap,
        body: Incoming,
    ) -> Result<Response, String> {
        let body = timeout(BODY_TIMEOUT, Limited::new(body, INPUT_BYTES_MAX).collect()).await;
        let text = body
            .ok()
            .and_then(|body| String::from_utf8(body.ok()?.to_bytes().into()).ok());
        let signature = headers
            .get("x-signature")
            .and_then(|value| value.to_str().ok());
        let (Some(text), Some(signature)) = (text, signature) else {
            let why = format!("expected x-signature and at most {INPUT_BYTES_MAX} bytes of text\n");
            return Ok(with_body(StatusCode::BAD_REQUEST, TEXT, why));
        };
        if headers.get("x-node").is_some_and(|node| node != self.node) {
            return Ok(misdirected());
        }
        let json = self.forward(signature, text).await?;
        Ok(with_body(StatusCode::OK, "application/json", json))
    }

    /// `GET /metrics`. Prometheus cannot sign, so it sends its access key and secret with HTTP
    /// Basic authentication.
    pub(crate) async fn metrics(
        &self,
        headers: &HeaderMap,
        request_id: &str,
    ) -> Result<Response, String> {
        let Some((access_key, secret)) = basic_credentials(headers) else {
            return Ok(unauthorized(
                "log in with an access key that has a role, and its secret key",
            ));
        };
        let mut command = SignedCommand {
            access_key,
            challenge: String::new(),
            nonce: request_id.into(),
            words: vec!["metrics".into(), "--prometheus".into()],
            input: None,
        };
        let mac = Hmac::<Sha256>::new_from_slice(format!("{KEY_PREFIX}{secret}").as_bytes());
        let mac = mac.map_err(|error| error.to_string())?;
        for _ in 0..2 {
            let text = json!(command).to_string();
            let signature = hex::encode(mac.clone().chain_update(&text).finalize().into_bytes());
            let json = self.forward(&signature, text).await?;
            let reply = serde_json::from_str(&json).and_then(|mut fields: Map<_, _>| {
                fields.remove("coded");
                serde_json::from_value::<SignedAnswer<Vec<String>>>(fields.into())
            });
            match reply.map_err(|error| error.to_string())? {
                SignedAnswer::Challenge(challenge) => command.challenge = challenge,
                SignedAnswer::Denied(why) => return Ok(unauthorized(&why)),
                SignedAnswer::Failed(why) => return Err(why),
                SignedAnswer::Done(lines) => {
                    let text = lines.join("\n") + "\n";
                    return Ok(with_body(StatusCode::OK, "text/plain; version=0.0.4", text));
                }
            }
        }
        Err("the `console` service restarted; try again\n".into())
    }

    async fn forward(&self, signature: &str, text: String) -> Result<String, String> {
        let mut words = vec![SIGNED.into(), signature.into(), self.address.to_string()];
        words.extend(self.origins.clone().into_iter().flatten());
        let command = OperatorCommand {
            words,
            json: true,
            input: Some(text),
            role: Role::Inspect,
        };
        let (permit, bus) = (RUNNING.acquire().await, self.bus.clone());
        // The `console` service keeps running the command even if the client disconnects, so a
        // separate task holds the permit.
        let running = tokio::task::spawn_local(async move {
            let (_permit, mut status, mut text) = (permit, 0, String::new());
            let add = async |chunk: Outcome| {
                status = chunk.status;
                text += &chunk.text;
            };
            runtime::ask_console(&bus, SIGNED, command, RESPONSE_BYTES_MAX, add).await?;
            if status == 0 { Ok(text) } else { Err(text) }
        });
        running.await.map_err(|error| error.to_string())?
    }
}

/// Parses the user name and password of HTTP Basic authentication (RFC 7617).
fn basic_credentials(headers: &HeaderMap) -> Option<(String, String)> {
    let header = headers.get(AUTHORIZATION)?.as_bytes();
    let encoded = header.strip_prefix(b"Basic ")?;
    let text = String::from_utf8(BASE64_STANDARD.decode(encoded).ok()?).ok()?;
    let (user, password) = text.split_once(':')?;
    Some((user.into(), password.into()))
}

/// The browser may retry on another connection, which can reach the right node.
fn misdirected() -> Response {
    let why = message!(
        "other-node",
        "this address now reaches another node, so the command has not run; reload the page"
    );
    let json = json!({"failed": why.as_str(), "coded": why.coded()}).to_string();
    let mut response = with_body(StatusCode::MISDIRECTED_REQUEST, "application/json", json);
    response::set(&mut response, "connection", "close");
    response
}

fn unauthorized(why: &str) -> Response {
    let mut response = with_body(StatusCode::UNAUTHORIZED, TEXT, format!("{why}\n"));
    response::set(&mut response, "www-authenticate", "Basic realm=\"metrics\"");
    response
}
