//! A blocking S3 client, configured by the standard environment variables: `AWS_ENDPOINT_URL`,
//! `AWS_REGION`, `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY`, `AWS_SESSION_TOKEN`,
//! `AWS_CA_BUNDLE`.
#![forbid(unsafe_code)]

mod account;
mod agent;
mod failure;
pub mod streaming;
#[cfg(test)]
mod tests;

pub use account::Account;
pub use agent::Dial;
pub use failure::{Failure, Result, with_context};

use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use outside::xml::each_text;
use protocol::text::os_error;
use s3_wire::dates::parse_iso8601;
use s3_wire::headers::RequestView;
use s3_wire::query::{encode, encode_into};
use s3_wire::sigv4::PayloadHash;
use s3_wire::sigv4::client::{Credentials, sign_request};
use sha2::{Digest, Sha256};
use std::ops::Range;
use std::time::{Duration, Instant};
use ureq::Agent;

/// How long a failing request is retried, unless [`Bucket::with_retry_timeout`] sets another time.
const RETRY_TIMEOUT: Duration = Duration::from_secs(7);
/// The delay before the second attempt. It doubles each time, up to [`RETRY_DELAY_MAX`].
const RETRY_DELAY: Duration = Duration::from_millis(500);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);
/// An attempt fails when no data is transferred for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);
/// The largest response, in bytes. A pack is smaller.
const RESPONSE_BYTES_MAX: u64 = 256 << 20;

/// An object in a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedObject {
    /// Its key without the prefix of the [`Bucket`].
    pub name: String,
    /// Its size.
    pub bytes: u64,
    /// Its modification time according to the server, in seconds since 1970; 0 if there is none.
    pub modified_s: u64,
}

/// A prefix in a bucket.
#[derive(Clone)]
pub struct Bucket {
    agent: Agent,
    retry_timeout: Duration,
    retry_delay: Duration,
    denial_hint: Option<&'static str>,
    /// Scheme and host.
    endpoint: String,
    host: HeaderValue,
    region: String,
    access_key: String,
    secret_key: String,
    session_token: Option<HeaderValue>,
    bucket: String,
    /// The key prefix: empty, or with a trailing slash.
    prefix: String,
}

impl Bucket {
    /// Parses `BUCKET[/PREFIX]` and reads the settings from the environment.
    pub fn parse(path: &str) -> Result<Self> {
        Self::with(path, |name| std::env::var(name).ok())
    }

    /// Like [`Self::parse`], but with an explicit endpoint.
    pub fn at(endpoint: &str, path: &str) -> Result<Self> {
        Self::with(path, |name| match name {
            "AWS_ENDPOINT_URL_S3" => Some(endpoint.into()),
            _ => std::env::var(name).ok(),
        })
    }

    /// Like [`Self::parse`], with the settings that `variable` returns.
    pub fn with(path: &str, variable: impl Fn(&str) -> Option<String>) -> Result<Self> {
        let setting = |name: &str| variable(name).filter(|value| !value.is_empty());
        let account = || Account::with(&format!("s3://{path}"), &variable);
        Self::new(path, account, |endpoint| {
            let is_direct = endpoint.starts_with("http://127.")
                || setting("NO_PROXY").is_some_and(|hosts| hosts == "*");
            agent::new(setting("AWS_CA_BUNDLE"), is_direct, STALL_TIMEOUT)
        })
    }

    /// A client for a confined service. It gets its sockets from `dial`, and also trusts the CAs in
    /// `authorities` (PEM).
    pub fn dialled(path: &str, account: Account, dial: Dial, authorities: &str) -> Result<Self> {
        let agent = |_: &str| agent::dialled(dial, authorities, STALL_TIMEOUT);
        Self::new(path, || Ok(account), agent)
    }

    fn new(
        path: &str,
        account: impl FnOnce() -> Result<Account>,
        agent: impl FnOnce(&str) -> Result<Agent>,
    ) -> Result<Self> {
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        s3_wire::names::validate_name_or_alias(bucket)
            .map_err(with_context(format!("s3://{path}")))?;
        let prefix = match prefix.trim_matches('/') {
            "" => String::new(),
            prefix => format!("{prefix}/"),
        };
        let account = account()?;
        let host = HeaderValue::from_str(account.host()).map_err(with_context(account.host()))?;
        let session_token = account.session_token_header()?;
        let endpoint = account.endpoint;
        Ok(Self {
            agent: agent(&endpoint)?,
            retry_timeout: RETRY_TIMEOUT,
            retry_delay: RETRY_DELAY,
            denial_hint: None,
            endpoint,
            host,
            access_key: account.access_key,
            secret_key: account.secret_key,
            session_token,
            region: account.region,
            bucket: bucket.into(),
            prefix,
        })
    }

    /// Adds `hint` to the error of each request for which the key lacks a right.
    pub fn with_denial_hint(mut self, hint: &'static str) -> Self {
        self.denial_hint = Some(hint);
        self
    }

    /// Returns a clone that retries requests for `time` after their first failure.
    pub fn with_retry_timeout(&self, time: Duration) -> Self {
        Self {
            retry_timeout: time,
            ..self.clone()
        }
    }

    /// The URL of the S3 endpoint.
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// The `s3://` URL of an object, for messages.
    pub fn object_url(&self, name: &str) -> String {
        format!("s3://{}/{}{name}", self.bucket, self.prefix)
    }

    /// Writes an object.
    pub fn put(&self, name: &str, bytes: &[u8]) -> Result<()> {
        self.request(Method::PUT, Some(name), "", HeaderMap::new(), bytes)
            .map(drop)
    }

    /// Reads an object, or a byte `range` of it. `None` if there is no object.
    pub fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Vec<u8>>> {
        let mut headers = HeaderMap::new();
        if let Some(range) = &range {
            let text = format!("bytes={}-{}", range.start, range.end.saturating_sub(1));
            let value = HeaderValue::from_str(&text).map_err(with_context(name))?;
            headers.insert("range", value);
        }
        let response = self.send(Method::GET, Some(name), "", headers, &[])?;
        match (response.status().as_u16(), range) {
            (200, Some(range)) => {
                // A server may ignore the range (RFC 9110, 14.2).
                let mut bytes = response.into_body();
                bytes.truncate(range.end as usize);
                Ok(Some(bytes.split_off(bytes.len().min(range.start as usize))))
            }
            (200 | 206, _) => Ok(Some(response.into_body())),
            (416, _) => Ok(Some(Vec::new())),
            (404, _) => Ok(None),
            _ => Err(self.error_of(name, &response)),
        }
    }

    /// Deletes an object. No error if there is none.
    pub fn delete(&self, name: &str) -> Result<()> {
        let response = self.send(Method::DELETE, Some(name), "", HeaderMap::new(), &[])?;
        match response.status().as_u16() {
            200 | 204 | 404 => Ok(()),
            _ => Err(self.error_of(name, &response)),
        }
    }

    /// Fails if the server is unreachable.
    pub fn probe(&self) -> Result<()> {
        self.send(Method::HEAD, None, "", HeaderMap::new(), &[])
            .map(drop)
    }

    /// Whether the server reports that the bucket does not exist.
    pub fn is_missing(&self) -> Result<bool> {
        let response = self.send(Method::HEAD, None, "", HeaderMap::new(), &[])?;
        Ok(response.status() == StatusCode::NOT_FOUND)
    }

    /// The names that begin with `start`.
    pub fn list(&self, start: &str) -> Result<Vec<String>> {
        let objects = self.list_objects(start)?.into_iter();
        Ok(objects.map(|object| object.name).collect())
    }

    /// The objects whose names begin with `start`.
    pub fn list_objects(&self, start: &str) -> Result<Vec<ListedObject>> {
        let mut objects = Vec::new();
        let mut token: Option<String> = None;
        loop {
            let prefix = encode(&format!("{}{start}", self.prefix));
            let query = match &token {
                Some(token) => {
                    format!(
                        "continuation-token={}&list-type=2&prefix={prefix}",
                        encode(token)
                    )
                }
                None => format!("list-type=2&prefix={prefix}"),
            };
            let response = self.send(Method::GET, None, &query, HeaderMap::new(), &[])?;
            if response.status() != 200 {
                return Err(self.error_of(start, &response));
            }
            let page =
                Page::parse(response.body()).map_err(with_context(self.object_url(start)))?;
            objects.extend(page.objects.into_iter().filter_map(|object| {
                let name = object.name.strip_prefix(&self.prefix)?.into();
                Some(ListedObject { name, ..object })
            }));
            token = page.next;
            if token.is_none() {
                return Ok(objects);
            }
        }
    }

    /// Sends an arbitrary request for the object `name` or the bucket. Returns the body on success.
    pub fn request(
        &self,
        method: Method,
        name: Option<&str>,
        query: &str,
        headers: HeaderMap,
        body: &[u8],
    ) -> Result<Vec<u8>> {
        let response = self.send(method, name, query, headers, body)?;
        match response.status().is_success() {
            true => Ok(response.into_body()),
            false => Err(self.error_of(name.unwrap_or_default(), &response)),
        }
    }

    /// Stores a setting of the bucket. The inner error is a refusal with the S3 error code `code`.
    pub fn try_put_setting(&self, query: &str, body: &[u8], code: &str) -> Result<Result<()>> {
        let response = self.send(Method::PUT, None, query, HeaderMap::new(), body)?;
        if response.status().is_success() {
            return Ok(Ok(()));
        }
        let failure = self.error_of("", &response);
        match text_of(response.body(), "Code").as_deref() == Some(code) {
            true => Ok(Err(failure)),
            false => Err(failure),
        }
    }

    /// Sends a request and retries it after temporary errors.
    fn send(
        &self,
        method: Method,
        name: Option<&str>,
        query: &str,
        mut headers: HeaderMap,
        body: &[u8],
    ) -> Result<Response<Vec<u8>>> {
        headers.insert("host", self.host.clone());
        if let Some(token) = &self.session_token {
            headers.insert(account::SESSION_TOKEN, token.clone());
        }
        let mut path = format!("/{}", self.bucket);
        if let Some(name) = name {
            path.push('/');
            encode_into(&mut path, &format!("{}{name}", self.prefix), true);
        }
        let payload = PayloadHash::Signed(Sha256::digest(body).into());
        let address = match query {
            "" => format!("{}{path}", self.endpoint),
            query => format!("{}{path}?{query}", self.endpoint),
        };
        let (mut delay, mut first_failure) = (self.retry_delay, None);
        loop {
            let credentials = Credentials {
                access_key: &self.access_key,
                secret_key: &self.secret_key,
                region: &self.region,
            };
            let view = RequestView {
                method: method.as_str(),
                path: &path,
                query,
                headers: &headers,
            };
            let signature = sign_request(&credentials, &view, payload, runtime::unix_ms() / 1_000)
                .map_err(|error| Failure(format!("{address}: {}", error.message)))?;
            let mut request = Request::builder().method(&method).uri(&address);
            for (name, value) in &headers {
                request = request.header(name, value);
            }
            for (name, value) in &signature.headers {
                request = request.header(*name, value);
            }
            let request = request.body(body).map_err(with_context(&address))?;
            let response = self.attempt(request);
            let cause = match &response {
                Ok(response) if is_temporary(response.status()) => response.status().to_string(),
                Ok(_) => return response.map_err(with_context(&address)),
                Err(error) => os_error(error),
            };
            if first_failure.get_or_insert_with(Instant::now).elapsed() >= self.retry_timeout {
                return response.map_err(with_context(&address));
            }
            if delay > RETRY_TIMEOUT {
                eprintln!("{address}: {cause}; retrying in {} s", delay.as_secs());
            }
            std::thread::sleep(delay);
            delay = RETRY_DELAY_MAX.min(delay * 2);
        }
    }

    /// Sends a request and reads the whole response, so that an interrupted download is retried,
    /// too.
    fn attempt(
        &self,
        request: Request<&[u8]>,
    ) -> std::result::Result<Response<Vec<u8>>, ureq::Error> {
        let (head, mut body) = self.agent.run(request)?.into_parts();
        let body = body.with_config().limit(RESPONSE_BYTES_MAX).read_to_vec()?;
        Ok(Response::from_parts(head, body))
    }

    /// The error for an unexpected response, with the server's message.
    fn error_of(&self, name: &str, response: &Response<Vec<u8>>) -> Failure {
        let Failure(mut why) = streaming::refusal(response);
        // A wrong key or signature has the same status, but another code.
        if let Some(hint) = self.denial_hint
            && response.status() == StatusCode::FORBIDDEN
            && text_of(response.body(), "Code").as_deref() == Some("AccessDenied")
        {
            why = format!("{why}. {hint}");
        }
        Failure(format!("{}: {why}", self.object_url(name)))
    }
}

/// Whether the same request can succeed later.
fn is_temporary(status: StatusCode) -> bool {
    matches!(status.as_u16(), 408 | 429 | 500 | 502..=599)
}

/// A page of a listing.
#[derive(Debug, Default, PartialEq, Eq)]
struct Page {
    objects: Vec<ListedObject>,
    next: Option<String>,
}

impl Page {
    fn parse(xml: &[u8]) -> std::result::Result<Self, String> {
        let mut page = Self::default();
        let (mut key, mut size, mut modified_s) = (None, None, None);
        let mut is_complete = true;
        let parsed = each_text(xml, |name, text| match name {
            "Key" => key = Some(text),
            "Size" => size = text.parse().ok(),
            "LastModified" => modified_s = parse_iso8601(&text),
            "Contents" => match key.take().zip(size.take()) {
                Some((name, bytes)) => page.objects.push(ListedObject {
                    name,
                    bytes,
                    modified_s: modified_s.take().unwrap_or(0),
                }),
                None => is_complete = false,
            },
            "NextContinuationToken" if !text.is_empty() => page.next = Some(text),
            _ => {}
        });
        parsed.map_err(|error| error.to_string())?;
        match is_complete {
            true => Ok(page),
            false => Err("the listing has an object without key or size".into()),
        }
    }
}

/// The text of the last element with this name.
fn text_of(xml: &[u8], wanted: &str) -> Option<String> {
    let mut found = None;
    let parsed = each_text(xml, |name, text| {
        if name == wanted {
            found = Some(text);
        }
    });
    parsed.ok().and(found)
}
