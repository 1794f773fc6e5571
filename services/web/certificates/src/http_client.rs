//! An HTTP client for the CA, over one connection from the bus.
//!
//! The ACME library needs a client that can move between threads. The connections of this process
//! cannot, so a dedicated task makes the requests.

use bytes::Bytes;
use http::header::{HOST, RETRY_AFTER, USER_AGENT};
use http::uri::{Authority, PathAndQuery};
use http::{HeaderValue, Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt, Full};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use outside::{OutsideStream, Tls, read_body};
use runtime::Bus;
use rustls::pki_types::ServerName;
use std::cell::Cell;
use std::pin::Pin;
use std::rc::Rc;
use std::time::{Duration, SystemTime};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

/// The kind of address in the manifest's `dials` section, and the operator's name for it.
const KIND: &str = "authority";
const NAME: &str = "acme";
/// The time limit for one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest wait that a CA can request; its rate limits span a week.
const WAIT_S_MAX: u64 = 7 * 24 * 3_600;
/// The response body size limit. A certificate chain needs about 10 KiB.
const BODY_BYTES_MAX: usize = 256 * 1024;

type Body = BodyWrapper<Bytes>;
type HttpResult = Result<Response<Full<Bytes>>, String>;

/// The HTTP client passed to the ACME library.
pub(crate) struct Client(mpsc::UnboundedSender<(Request<Body>, oneshot::Sender<HttpResult>)>);

/// The connection parameters of the request task.
struct Server {
    bus: Bus,
    tls: Tls,
    host: Authority,
    http: outside::HttpClient,
    not_before_ms: Rc<Cell<u64>>,
}

impl Client {
    /// A client for the server at the URL `directory`. It sets `not_before_ms` when the server
    /// refuses requests until a given time (RFC 8555, 6.6).
    ///
    /// # Errors
    /// A message if `directory` is not a server URL.
    pub(crate) fn new(
        directory: &str,
        bus: Bus,
        tls: Tls,
        not_before_ms: Rc<Cell<u64>>,
    ) -> Result<Self, String> {
        let directory: Uri = directory
            .parse()
            .map_err(|error| format!("{directory}: {error}"))?;
        let host = directory.into_parts().authority;
        let host = host.ok_or("the URL of the CA has no host")?;
        let (sender, mut requests) = mpsc::unbounded_channel::<(_, oneshot::Sender<HttpResult>)>();
        let server = Server {
            bus,
            tls,
            host,
            http: outside::HttpClient::default(),
            not_before_ms,
        };
        tokio::task::spawn_local(async move {
            while let Some((request, reply_sender)) = requests.recv().await {
                let outcome = timeout(REQUEST_TIMEOUT, server.round_trip(request)).await;
                let timed_out = format!("no response within {} s", REQUEST_TIMEOUT.as_secs());
                let _ = reply_sender.send(outcome.unwrap_or(Err(timed_out)));
            }
        });
        Ok(Self(sender))
    }
}

impl HttpClient for Client {
    fn request(
        &self,
        request: Request<Body>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let (reply_sender, outcome) = oneshot::channel();
        let _ = self.0.send((request, reply_sender));
        Box::pin(async move {
            match outcome.await {
                Ok(Ok(response)) => Ok(response.into()),
                Ok(Err(why)) => Err(Error::Other(why.into())),
                Err(_) => Err(Error::Other("the HTTP client has stopped".into())),
            }
        })
    }
}

impl Server {
    async fn round_trip(&self, mut request: Request<Body>) -> HttpResult {
        let parts = request.uri().clone().into_parts();
        if parts.authority.as_ref() != Some(&self.host) {
            return Err(format!("the CA sent a URL outside {}", self.host));
        }
        let target = parts.path_and_query;
        *request.uri_mut() = target.unwrap_or(PathAndQuery::from_static("/")).into();
        let host = HeaderValue::from_str(self.host.as_str());
        let headers = request.headers_mut();
        headers.insert(HOST, host.map_err(|error| error.to_string())?);
        // RFC 8555, 6.1
        let agent = HeaderValue::from_static(concat!("Trousseau/", env!("CARGO_PKG_VERSION")));
        headers.entry(USER_AGENT).or_insert(agent);
        let (head, body) = request.into_parts();
        let Ok(body) = body.collect().await;
        let request = Request::from_parts(head, Full::new(body.to_bytes()));
        let response = self.http.send(request, self.connect()).await;
        let response = response.map_err(|error| error.to_string())?;
        if matches!(
            response.status(),
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE
        ) && let Some(wait_s) = response.headers().get(RETRY_AFTER).and_then(seconds_until)
        {
            self.not_before_ms
                .set(runtime::unix_ms() + wait_s.min(WAIT_S_MAX) * 1_000);
        }
        let response = read_body(response, BODY_BYTES_MAX).await;
        Ok(response.map_err(|error| error.to_string())?.map(Full::new))
    }

    async fn connect(&self) -> Result<OutsideStream, String> {
        let name = self.host.host().trim_matches(['[', ']']).to_owned();
        let name = ServerName::try_from(name).map_err(|error| error.to_string())?;
        let stream = OutsideStream::connect(&self.bus, KIND, NAME).await?;
        self.tls.connect(&name, stream).await
    }
}

/// Parses `Retry-After`, which is either a number of seconds or a date.
fn seconds_until(value: &HeaderValue) -> Option<u64> {
    let text = value.to_str().ok()?;
    text.parse().ok().or_else(|| {
        let date = httpdate::parse_http_date(text).ok()?;
        Some(date.duration_since(SystemTime::now()).ok()?.as_secs())
    })
}
