//! Sends webhook requests over a keep-alive connection, and sends mail.

use crate::delivery::Timing;
use crate::mail;
use crate::receivers::{KIND, MailRelay, Webhook};
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST, USER_AGENT};
use http::{Method, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use outside::{OutsideStream, Tls};
use runtime::Bus;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// The maximum size of a response body that is drained so that the connection can be reused. After
/// a larger body, the connection is closed.
const RESPONSE_BYTES_MAX: usize = 64 * 1024;
const AGENT: &str = concat!("trousseau/", env!("CARGO_PKG_VERSION"));

/// A client for one receiver. The connection to a webhook is opened on first use, and reopened
/// after it has closed.
pub(crate) struct ReceiverClient {
    bus: Bus,
    tls: Tls,
    timing: Timing,
    idle: Option<Connection>,
}

/// An open connection. Its task owns the socket and closes it when aborted.
struct Connection {
    sender: SendRequest<Full<Bytes>>,
    task: JoinHandle<()>,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Connection {
    /// Sends the request and waits for the response headers.
    async fn send(&mut self, request: Request<Full<Bytes>>) -> hyper::Result<Response<Incoming>> {
        self.sender.ready().await?;
        self.sender.send_request(request).await
    }
}

impl ReceiverClient {
    pub(crate) fn new(bus: Bus, tls: Tls, timing: Timing) -> Self {
        Self {
            bus,
            tls,
            timing,
            idle: None,
        }
    }

    /// Posts the message; returns once the webhook has answered 2xx.
    /// # Errors
    /// A message for the log. The webhook may still have received the request.
    pub(crate) async fn post(&mut self, webhook: &Webhook, message: Bytes) -> Result<(), String> {
        let limit = self.timing.response_timeout;
        let (connection, response) = with_timeout(limit, self.send(webhook, message)).await?;
        let status = response.status();
        // The status determines whether the delivery succeeded. The rest of the response matters
        // only for reusing the connection.
        if let Ok(true) = timeout(self.timing.drain_timeout, drain(response)).await {
            self.idle = Some(connection);
        }
        match status {
            status if status.is_success() => Ok(()),
            status if status.is_redirection() => Err(format!(
                "HTTP {status}: redirects are not followed; configure the new URL"
            )),
            status => Err(format!("HTTP {status}")),
        }
    }

    /// Sends a mail; returns once the relay has accepted it.
    /// # Errors
    /// A message for the log. The relay may still have accepted the mail.
    pub(crate) async fn mail(
        &self,
        relay: &MailRelay,
        subject: &str,
        text: &str,
    ) -> Result<(), String> {
        let sent = mail::send(&self.bus, &self.tls, relay, subject, text);
        with_timeout(self.timing.response_timeout, sent).await
    }

    /// Returns the response headers, and the connection on which the body follows.
    async fn send(
        &mut self,
        webhook: &Webhook,
        message: Bytes,
    ) -> Result<(Connection, Response<Incoming>), String> {
        let request = || request(webhook, message.clone()).map_err(|error| error.to_string());
        // If the webhook has closed the idle connection, retry at once on a new one.
        if let Some(mut idle) = self.idle.take()
            && let Ok(response) = idle.send(request()?).await
        {
            return Ok((idle, response));
        }
        let mut connection = self.connect(webhook).await?;
        match connection.send(request()?).await {
            Ok(response) => Ok((connection, response)),
            Err(error) if error.is_parse() => Err(format!("invalid HTTP response: {error}")),
            Err(error)
                if error.is_incomplete_message() || error.is_closed() || error.is_canceled() =>
            {
                Err("connection closed before the response".into())
            }
            Err(error) => Err(error.to_string()),
        }
    }

    async fn connect(&self, webhook: &Webhook) -> Result<Connection, String> {
        let stream = OutsideStream::connect(&self.bus, KIND, &webhook.name).await?;
        let stream = match &webhook.tls {
            None => stream,
            Some(server) => self.tls.connect(server, stream).await?,
        };
        let handshake = stream.start_http().await;
        let (sender, task) = handshake.map_err(|error| format!("no connection: {error}"))?;
        Ok(Connection { sender, task })
    }
}

async fn with_timeout<T>(
    limit: Duration,
    work: impl Future<Output = Result<T, String>>,
) -> Result<T, String> {
    let done = timeout(limit, work).await;
    done.map_err(|_| format!("no response within {} s", limit.as_secs_f32()))?
}

fn request(webhook: &Webhook, message: Bytes) -> Result<Request<Full<Bytes>>, http::Error> {
    let mut request = Request::builder()
        .method(Method::POST)
        .uri(webhook.target.as_str())
        .header(HOST, webhook.host.clone())
        .header(USER_AGENT, AGENT)
        .header(CONTENT_TYPE, "application/json");
    if let Some(authorization) = &webhook.authorization {
        request = request.header(AUTHORIZATION, authorization.clone());
    }
    request.body(Full::new(message))
}

/// Reads and discards the rest of a response. Returns whether it ended within the limit.
async fn drain(response: Response<Incoming>) -> bool {
    let mut body = response.into_body();
    let mut bytes = 0;
    while let Some(frame) = body.frame().await {
        let Ok(frame) = frame else { return false };
        bytes += frame.data_ref().map_or(0, Bytes::len);
        if bytes > RESPONSE_BYTES_MAX {
            return false;
        }
    }
    true
}
