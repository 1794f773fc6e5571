//! A blocking client of S3, with the settings that all S3 tools know: `AWS_ENDPOINT_URL`,
//! `AWS_REGION`, `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY`, `AWS_CA_BUNDLE`.
#![forbid(unsafe_code)]

mod failure;

pub use failure::{Failure, Result, fails};

use http::{HeaderMap, HeaderValue, Method, Request, Response};
use outside::xml::each_text;
use s3_wire::headers::RequestView;
use s3_wire::query::{encode, encode_into};
use s3_wire::sigv4::PayloadHash;
use s3_wire::sigv4::client::{Credentials, sign_request};
use sha2::{Digest, Sha256};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use ureq::tls::{Certificate, PemItem, RootCerts, TlsConfig, parse_pem};
use ureq::{Agent, Body};

/// The most attempts of a request.
const ATTEMPTS_MAX: u32 = 5;
/// The pause before the second attempt. It doubles each time.
const PAUSE: Duration = Duration::from_millis(500);
/// The largest answer, in bytes. A pack is smaller.
const ANSWER_BYTES_MAX: u64 = 256 << 20;

/// A prefix in a bucket.
pub struct Bucket {
    agent: Agent,
    /// Scheme and host.
    endpoint: String,
    host: HeaderValue,
    region: String,
    access_key: String,
    secret_key: String,
    bucket: String,
    /// Empty, or with a slash at the end.
    prefix: String,
}

impl Bucket {
    /// `BUCKET[/PREFIX]`, with the settings of the environment.
    pub fn parse(path: &str) -> Result<Self> {
        Self::with(path, |name| std::env::var(name).ok())
    }

    /// The same with the settings that `variable` returns.
    pub fn with(path: &str, variable: impl Fn(&str) -> Option<String>) -> Result<Self> {
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        s3_wire::names::check_bucket_name(bucket)
            .map_err(|error| Failure(format!("s3://{path}: {}", error.message)))?;
        let prefix = match prefix.trim_matches('/') {
            "" => String::new(),
            prefix => format!("{prefix}/"),
        };
        let setting = |name: &str| variable(name).filter(|value| !value.is_empty());
        let needed = |name: &str| {
            setting(name)
                .ok_or_else(|| Failure(format!("s3://{path}: the variable {name} is not set")))
        };
        let region = setting("AWS_REGION").or_else(|| setting("AWS_DEFAULT_REGION"));
        let region = region.unwrap_or_else(|| "us-east-1".into());
        let endpoint = setting("AWS_ENDPOINT_URL_S3").or_else(|| setting("AWS_ENDPOINT_URL"));
        let endpoint = endpoint.unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com"));
        let endpoint = endpoint.trim_end_matches('/');
        let host = endpoint
            .strip_prefix("https://")
            .or_else(|| endpoint.strip_prefix("http://"))
            .filter(|host| !host.is_empty() && !host.contains('/'))
            .and_then(|host| HeaderValue::from_str(host).ok());
        let host = host.ok_or_else(|| {
            Failure(format!(
                "AWS_ENDPOINT_URL: {endpoint:?} is not an address such as https://s3.example.org"
            ))
        })?;
        Ok(Self {
            agent: agent(setting("AWS_CA_BUNDLE"), endpoint)?,
            endpoint: endpoint.into(),
            host,
            access_key: needed("AWS_ACCESS_KEY_ID")?,
            secret_key: needed("AWS_SECRET_ACCESS_KEY")?,
            region,
            bucket: bucket.into(),
            prefix,
        })
    }

    /// The address of an object for people.
    pub fn shown(&self, name: &str) -> String {
        format!("s3://{}/{}{name}", self.bucket, self.prefix)
    }

    /// Writes an object. `false`: `is_new` was asked, and there is one.
    pub fn put(&self, name: &str, bytes: &[u8], is_new: bool) -> Result<bool> {
        let mut headers = HeaderMap::new();
        if is_new {
            headers.insert("if-none-match", HeaderValue::from_static("*"));
        }
        let answer = self.send(Method::PUT, Some(name), "", headers, bytes)?;
        match answer.status().as_u16() {
            200 => Ok(true),
            409 | 412 if is_new => Ok(false),
            _ => Err(self.refused(name, answer)),
        }
    }

    /// Reads an object, or some of its bytes. `None` if there is none.
    pub fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Vec<u8>>> {
        let mut headers = HeaderMap::new();
        if let Some(range) = range {
            let text = format!("bytes={}-{}", range.start, range.end.saturating_sub(1));
            let value = HeaderValue::from_str(&text).map_err(fails(name))?;
            headers.insert("range", value);
        }
        let answer = self.send(Method::GET, Some(name), "", headers, &[])?;
        match answer.status().as_u16() {
            200 | 206 => self.body(name, answer).map(Some),
            404 => Ok(None),
            _ => Err(self.refused(name, answer)),
        }
    }

    /// Deletes an object. No error if there is none.
    pub fn delete(&self, name: &str) -> Result<()> {
        let answer = self.send(Method::DELETE, Some(name), "", HeaderMap::new(), &[])?;
        match answer.status().as_u16() {
            200 | 204 | 404 => Ok(()),
            _ => Err(self.refused(name, answer)),
        }
    }

    /// The names that begin with `start`.
    pub fn list(&self, start: &str) -> Result<Vec<String>> {
        let mut names = Vec::new();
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
            let answer = self.send(Method::GET, None, &query, HeaderMap::new(), &[])?;
            if answer.status() != 200 {
                return Err(self.refused(start, answer));
            }
            let page = Page::parse(&self.body(start, answer)?).map_err(fails(start))?;
            let own = page
                .keys
                .iter()
                .filter_map(|key| key.strip_prefix(&self.prefix));
            names.extend(own.map(str::to_owned));
            token = page.next;
            if token.is_none() {
                return Ok(names);
            }
        }
    }

    /// Any other request, about the object `name` or the bucket. Returns the body of a success.
    pub fn request(
        &self,
        method: Method,
        name: Option<&str>,
        query: &str,
        headers: HeaderMap,
        body: &[u8],
    ) -> Result<Vec<u8>> {
        let answer = self.send(method, name, query, headers, body)?;
        match answer.status().is_success() {
            true => self.body(name.unwrap_or(query), answer),
            false => Err(self.refused(name.unwrap_or_default(), answer)),
        }
    }

    /// Sends a request until it gets an answer other than "try again".
    fn send(
        &self,
        method: Method,
        name: Option<&str>,
        query: &str,
        mut headers: HeaderMap,
        body: &[u8],
    ) -> Result<Response<Body>> {
        headers.insert("host", self.host.clone());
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
        let mut pause = PAUSE;
        for attempt in 1.. {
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
            let request = request.body(body).map_err(fails(&address))?;
            let answer = self.agent.run(request);
            let is_last = attempt >= ATTEMPTS_MAX;
            match answer {
                Ok(answer)
                    if !is_last
                        && (answer.status().is_server_error() || answer.status() == 429) => {}
                Ok(answer) => return Ok(answer),
                Err(error) if is_last => return Err(fails(&address)(error)),
                Err(_) => {}
            }
            std::thread::sleep(pause);
            pause *= 2;
        }
        Err(Failure(format!("{address}: no answer")))
    }

    fn body(&self, name: &str, mut answer: Response<Body>) -> Result<Vec<u8>> {
        let body = answer.body_mut().with_config().limit(ANSWER_BYTES_MAX);
        body.read_to_vec().map_err(fails(name))
    }

    /// The error for an answer that was not expected, with the store's own words.
    fn refused(&self, name: &str, answer: Response<Body>) -> Failure {
        let status = answer.status();
        let body = self.body(name, answer).unwrap_or_default();
        let said = text_of(&body, "Message").unwrap_or_default();
        Failure(format!("{}: {status} {said}", self.shown(name)))
    }
}

/// The client, which trusts Mozilla's authorities or those of the file `bundle`.
fn agent(bundle: Option<String>, endpoint: &str) -> Result<Agent> {
    let roots = match bundle {
        None => RootCerts::WebPki,
        Some(file) => {
            let text = std::fs::read(&file).map_err(fails(&file))?;
            let mut certificates: Vec<Certificate<'static>> = Vec::new();
            for item in parse_pem(&text) {
                if let PemItem::Certificate(certificate) = item.map_err(fails(&file))? {
                    certificates.push(certificate);
                }
            }
            RootCerts::new_with_certs(&certificates)
        }
    };
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let tls = TlsConfig::builder()
        .root_certs(roots)
        .unversioned_rustls_crypto_provider(provider)
        .build();
    let config = Agent::config_builder()
        .tls_config(tls)
        .proxy(ureq::Proxy::try_from_env().filter(|_| !endpoint.starts_with("http://127.")))
        .http_status_as_error(false)
        .max_redirects(0)
        .timeout_connect(Some(Duration::from_secs(20)))
        .timeout_recv_response(Some(Duration::from_secs(120)))
        .build();
    Ok(config.new_agent())
}

/// A page of a listing.
#[derive(Debug, Default, PartialEq, Eq)]
struct Page {
    keys: Vec<String>,
    next: Option<String>,
}

impl Page {
    fn parse(xml: &[u8]) -> std::result::Result<Self, quick_xml::Error> {
        let mut page = Self::default();
        each_text(xml, |name, text| match name {
            "Key" => page.keys.push(text),
            "NextContinuationToken" => page.next = Some(text),
            _ => {}
        })?;
        Ok(page)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listing_is_parsed_with_escaped_names() {
        let xml = b"<?xml version=\"1.0\"?><ListBucketResult><IsTruncated>true</IsTruncated>\
            <Contents><Key>a&amp;b/&#100;</Key><Size>3</Size></Contents>\
            <Contents><Key>c</Key></Contents><NextContinuationToken>x=</NextContinuationToken></ListBucketResult>";
        let page = Page::parse(xml).unwrap();
        assert_eq!(page.keys, ["a&b/d", "c"]);
        assert_eq!(page.next.as_deref(), Some("x="));
        assert!(Page::parse(b"<a></b>").is_err());
        let error = b"<Error><Code>X</Code><Message>no &lt;right&gt;</Message></Error>";
        assert_eq!(text_of(error, "Message").as_deref(), Some("no <right>"));
    }
}
