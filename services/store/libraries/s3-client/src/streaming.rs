//! An asynchronous client for all buckets of a store, with streamed responses. It also works in a
//! confined service, which gets its sockets from the bus.

use crate::{
    Account, Failure, RETRY_DELAY, RETRY_DELAY_MAX, Result, is_temporary, text_of, with_context,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use outside::{HttpClient, OutsideStream, Tls};
use protocol::text::os_error;
use runtime::Bus;
use rustls::pki_types::ServerName;
use s3_wire::headers::RequestView;
use s3_wire::query::{encode, encode_into};
use s3_wire::sigv4::PayloadHash;
use s3_wire::sigv4::client::{Credentials, sign_request};
use sha2::{Digest, Sha256};
use std::cell::Cell;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// The largest document, in bytes. A page of a listing is smaller.
const DOCUMENT_BYTES_MAX: usize = 8 << 20;

/// How a [`Store`] connects, and how long it waits.
pub struct Options {
    /// The bus, which dials the store's address as a `host` from the manifest. Without it, the
    /// client opens its own sockets.
    pub bus: Option<Bus>,
    /// Private CA certificates, in PEM.
    pub authorities: String,
    /// The `User-Agent` header.
    pub agent: &'static str,
    /// An attempt fails when nothing arrives for this long.
    pub stall_timeout: Duration,
    /// How long a failing request is retried.
    pub retry_timeout: Duration,
}

/// An idempotent request.
#[derive(Clone)]
pub struct Request {
    method: Method,
    path: String,
    query: String,
    headers: Vec<(&'static str, String)>,
    body: Bytes,
}

impl Request {
    /// A request for an object, for a bucket, or (if `bucket` is empty) for the whole store.
    pub fn new(method: Method, bucket: &str, key: Option<&str>) -> Self {
        let mut path = format!("/{}", encode(bucket));
        if let Some(key) = key {
            path.push('/');
            encode_into(&mut path, key, true);
        }
        Self {
            method,
            path,
            query: String::new(),
            headers: Vec::new(),
            body: Bytes::new(),
        }
    }

    /// Adds a query parameter, unless its value is `None`.
    pub fn parameter<'a>(mut self, name: &str, value: impl Into<Option<&'a str>>) -> Self {
        if let Some(value) = value.into() {
            let separator = if self.query.is_empty() { "" } else { "&" };
            self.query.extend([separator, name, "="]);
            encode_into(&mut self.query, value, false);
        }
        self
    }

    /// Adds a header with a lowercase name.
    pub fn header(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.headers.push((name, value.into()));
        self
    }

    /// Sets the body.
    pub fn body(self, body: Vec<u8>) -> Self {
        let body = body.into();
        Self { body, ..self }
    }
}

/// A store, with a pool of connections. Needs a tokio context that allows local tasks.
pub struct Store {
    account: Account,
    options: Options,
    tls: Option<(Tls, ServerName<'static>)>,
    http: HttpClient,
    /// The start of the current run of failures. It is shared, so that a thousand requests do not
    /// each wait for the whole retry timeout.
    failing_since: Cell<Option<Instant>>,
}

impl Store {
    /// Creates the client. It connects on the first request.
    pub fn new(account: Account, options: Options) -> Result<Self> {
        let secure = || {
            let address = account.address();
            let host = address.rsplit_once(':').map_or("", |(host, _)| host);
            let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
            let tls = Tls::new(&options.authorities).map_err(with_context("TLS"))?;
            Ok::<_, Failure>((tls, name.map_err(with_context(&account.endpoint))?))
        };
        Ok(Self {
            tls: account.is_secure().then(secure).transpose()?,
            account,
            options,
            http: HttpClient::default(),
            failing_since: Cell::new(None),
        })
    }

    /// The endpoint and credentials.
    pub fn account(&self) -> &Account {
        &self.account
    }

    /// Switches to the region named in an error response. Returns whether it differs from the
    /// previous one.
    pub fn adopt_region(&mut self, error: &Response<Vec<u8>>) -> bool {
        let region = text_of(error.body(), "Region").filter(|region| !region.is_empty());
        region.is_some_and(|region| {
            std::mem::replace(&mut self.account.region, region) != self.account.region
        })
    }

    /// Sends a request, and returns when the headers of the response have arrived.
    pub async fn send(&self, request: &Request) -> Result<Response<Incoming>> {
        self.retry(async || self.attempt(request).await).await
    }

    /// Sends a request, and reads the whole response.
    pub async fn fetch(&self, request: &Request) -> Result<Response<Vec<u8>>> {
        self.retry(async || self.collect(self.attempt(request).await?).await)
            .await
    }

    /// Reads a whole response body, up to the size limit for documents.
    pub async fn collect(&self, response: Response<Incoming>) -> Result<Response<Vec<u8>>> {
        let (head, mut body) = response.into_parts();
        let mut document = Vec::new();
        while let Some(bytes) = self.next_bytes(&mut body).await? {
            document.extend_from_slice(&bytes);
            if document.len() > DOCUMENT_BYTES_MAX {
                return Err(Failure("the response is too long".into()));
            }
        }
        Ok(Response::from_parts(head, document))
    }

    /// The next chunk of a body; `None` at the end.
    pub async fn next_bytes(&self, body: &mut Incoming) -> Result<Option<Bytes>> {
        while let Some(frame) = self.with_stall_timeout(body.frame()).await? {
            match frame.map_err(failure)?.into_data() {
                Ok(bytes) if !bytes.is_empty() => return Ok(Some(bytes)),
                _ => {}
            }
        }
        Ok(None)
    }

    async fn retry<T>(
        &self,
        attempt: impl AsyncFn() -> Result<Response<T>>,
    ) -> Result<Response<T>> {
        let (mut delay, started) = (Duration::ZERO, Instant::now());
        loop {
            let result = attempt().await;
            let failing_since = match &result {
                Ok(_) => None,
                Err(_) => self.failing_since.get().or(Some(started)),
            };
            self.failing_since.set(failing_since);
            let is_final = result
                .as_ref()
                .is_ok_and(|response| !is_temporary(response.status()));
            let waited = failing_since.unwrap_or(started).min(started).elapsed();
            // The store may have closed an idle connection, so there is always a second attempt.
            if is_final || (!delay.is_zero() && waited >= self.options.retry_timeout) {
                return result.map_err(with_context(&self.account.endpoint));
            }
            sleep(delay).await;
            delay = (delay * 2).clamp(RETRY_DELAY, RETRY_DELAY_MAX);
        }
    }

    async fn attempt(&self, request: &Request) -> Result<Response<Incoming>> {
        let mut signed = http::Request::new(Full::new(request.body.clone()));
        *signed.method_mut() = request.method.clone();
        *signed.headers_mut() = self.signed_headers(request)?;
        let target = match request.query.as_str() {
            "" => request.path.clone(),
            query => format!("{}?{query}", request.path),
        };
        *signed.uri_mut() = target.parse().map_err(failure)?;
        let stream = async { self.connect().await.map_err(String::from) };
        let response = self.with_stall_timeout(self.http.send(signed, stream));
        response.await?.map_err(failure)
    }

    fn signed_headers(&self, request: &Request) -> Result<HeaderMap> {
        let mut headers = HeaderMap::new();
        let insert = |headers: &mut HeaderMap, name, value: &str| {
            let value = HeaderValue::from_bytes(value.as_bytes()).map_err(with_context(name))?;
            headers.insert(HeaderName::from_static(name), value);
            Ok::<_, Failure>(())
        };
        insert(&mut headers, "host", self.account.host())?;
        for (name, value) in &request.headers {
            insert(&mut headers, name, value)?;
        }
        if let Some(token) = self.account.session_token_header()? {
            headers.insert(crate::account::SESSION_TOKEN, token);
        }
        let credentials = Credentials {
            access_key: &self.account.access_key,
            secret_key: &self.account.secret_key,
            region: &self.account.region,
        };
        let view = RequestView {
            method: request.method.as_str(),
            path: &request.path,
            query: &request.query,
            headers: &headers,
        };
        let payload = PayloadHash::Signed(Sha256::digest(&request.body).into());
        let signature = sign_request(&credentials, &view, payload, runtime::unix_ms() / 1_000)
            .map_err(|error| failure(error.message))?;
        for (name, value) in &signature.headers {
            insert(&mut headers, name, value)?;
        }
        insert(&mut headers, "user-agent", self.options.agent)?;
        Ok(headers)
    }

    async fn connect(&self) -> Result<OutsideStream> {
        let address = self.account.address();
        let mut stream = match &self.options.bus {
            Some(bus) => (OutsideStream::connect(bus, "host", &address).await).map_err(Failure)?,
            None => {
                let socket = tokio::task::spawn_blocking(move || host_network::connect(&address));
                let socket = socket.await.map_err(failure)?.map_err(failure)?;
                socket.set_nonblocking(true).map_err(failure)?;
                OutsideStream::connected(socket.into())
                    .await
                    .map_err(failure)?
            }
        };
        if let Some((tls, name)) = &self.tls {
            stream = tls.connect(name, stream).await.map_err(Failure)?;
        }
        Ok(stream)
    }

    async fn with_stall_timeout<T>(&self, step: impl Future<Output = T>) -> Result<T> {
        let limit = self.options.stall_timeout;
        let result = timeout(limit, step).await;
        result.map_err(|_| Failure(format!("no response for {} s", limit.as_secs())))
    }
}

/// The status and the message of an unexpected response.
pub fn refusal(response: &Response<Vec<u8>>) -> Failure {
    let message = text_of(response.body(), "Message").unwrap_or_default();
    let message = message.replace(char::is_control, " ");
    Failure(format!("{} {message}", response.status()).trim_end().into())
}

fn failure(error: impl std::fmt::Display) -> Failure {
    Failure(os_error(&error))
}
