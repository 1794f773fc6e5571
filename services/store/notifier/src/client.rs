//! Sends webhook requests over a keep-alive connection, and sends mail.

use crate::delivery::Timing;
use crate::mail;
use crate::receivers::{KIND, MailRelay, Webhook};
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST, USER_AGENT};
use http::{Method, Request};
use http_body_util::Full;
use outside::{HttpClient, HttpError, OutsideStream, Tls, read_body};
use runtime::Bus;
use std::time::Duration;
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
    http: HttpClient,
}

impl ReceiverClient {
    pub(crate) fn new(bus: Bus, tls: Tls, timing: Timing) -> Self {
        Self {
            bus,
            tls,
            timing,
            http: HttpClient::default(),
        }
    }

    /// Posts the message; returns once the webhook has answered 2xx.
    /// # Errors
    /// A message for the log. The webhook may still have received the request.
    pub(crate) async fn post(&mut self, webhook: &Webhook, message: Bytes) -> Result<(), String> {
        let request = request(webhook, message).map_err(|error| error.to_string())?;
        let send = || self.http.send(request.clone(), self.connect(webhook));
        let exchange = async {
            let response = match send().await {
                Err(HttpError::Stale(_)) => send().await,
                other => other,
            };
            response.map_err(|error| error.to_string())
        };
        let response = with_timeout(self.timing.response_timeout, exchange).await?;
        let status = response.status();
        // The status determines whether the delivery succeeded. The rest of the response matters
        // only for reusing the connection.
        let body = read_body(response, RESPONSE_BYTES_MAX);
        let _ = timeout(self.timing.drain_timeout, body).await;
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
        let sent = mail::send(&self.bus, &self.tls, KIND, relay, subject, text);
        with_timeout(self.timing.response_timeout, sent).await
    }

    async fn connect(&self, webhook: &Webhook) -> Result<OutsideStream, String> {
        let stream = OutsideStream::connect(&self.bus, KIND, &webhook.name).await?;
        match &webhook.tls {
            None => Ok(stream),
            Some(server) => self.tls.connect(server, stream).await,
        }
    }
}

pub(crate) async fn with_timeout<T>(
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
