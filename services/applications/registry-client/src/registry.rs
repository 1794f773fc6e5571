//! Requests to one repository: choosing HTTPS or HTTP, authentication, redirects and error
//! statuses.

use crate::error::{Error, printable};
use crate::manifest::{DOCUMENT_BYTES_MAX, MEDIA_TYPES};
use crate::{Credentials, Reference, Settings, agent, challenge};
use http::{HeaderValue, Uri};
use serde_json::Value;
use std::io::Read;
use std::net::IpAddr;
use ureq::Agent;

const REDIRECTS_MAX: usize = 10;

/// A response, and its final URL after all redirects.
pub(crate) struct Response {
    url: Uri,
    inner: http::Response<ureq::Body>,
}

impl Response {
    pub(crate) fn status(&self) -> u16 {
        self.inner.status().as_u16()
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.inner.headers().get(name)?.to_str().ok()
    }

    /// Passes the body to `consume` in chunks.
    pub(crate) fn stream(
        &mut self,
        mut consume: impl FnMut(&[u8]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut body = self.inner.body_mut().as_reader();
        let mut buffer = vec![0; 128 << 10];
        loop {
            match body.read(&mut buffer) {
                Ok(0) => return Ok(()),
                Ok(count) => consume(buffer.get(..count).unwrap_or_default())?,
                Err(error) => return Err(connection_error(&self.url, error.into())),
            }
        }
    }

    pub(crate) fn document(&mut self) -> Result<Vec<u8>, Error> {
        let mut content = Vec::new();
        self.stream(|chunk| append_bounded(&mut content, chunk))?;
        Ok(content)
    }
}

pub(crate) fn append_bounded(document: &mut Vec<u8>, chunk: &[u8]) -> Result<(), Error> {
    if (document.len() + chunk.len()) as u64 > DOCUMENT_BYTES_MAX {
        let why = format!("a document has more than {DOCUMENT_BYTES_MAX} bytes");
        return Err(Error::Unsupported(why));
    }
    document.extend_from_slice(chunk);
    Ok(())
}

pub(crate) struct Registry<'a> {
    pub(crate) reference: &'a Reference,
    pub(crate) settings: &'a Settings,
    login: Option<&'a str>,
    /// Created on the first request, so a pull from the cache needs no network and no CA file.
    client: Option<Client>,
    /// The `Authorization` value for the last challenge.
    authorization: Option<String>,
}

impl<'a> Registry<'a> {
    pub(crate) fn new(
        reference: &'a Reference,
        credentials: &'a Credentials,
        settings: &'a Settings,
    ) -> Self {
        Self {
            reference,
            settings,
            login: credentials.basic(&reference.registry),
            client: None,
            authorization: None,
        }
    }

    /// One attempt to get `manifests/…` or `blobs/…` from `offset`. The status is 200 or 206.
    pub(crate) fn get(&mut self, path: &str, offset: u64) -> Result<Response, Error> {
        let client = match self.client.clone() {
            Some(client) => client,
            None => Client::new(self.reference.server(), self.settings)?,
        };
        self.client = Some(client.clone());
        let repository = &self.reference.repository;
        let url = client.resolve(&client.base, &format!("/v2/{repository}/{path}"))?;
        let range = format!("bytes={offset}-");
        let header = match path.starts_with("manifests/") {
            true => Some(("accept", MEDIA_TYPES)),
            false => (offset > 0).then_some(("range", range.as_str())),
        };
        let mut response = client.get(&url, self.authorization.as_deref(), header)?;
        // Any request can be challenged, because tokens expire during a long pull. The target of a
        // redirect must not choose where credentials are sent.
        if response.status() == 401 && is_same_origin(&response.url, &url) {
            self.authorization = self.answer_challenge(&client, &response)?;
            if let Some(authorization) = &self.authorization {
                response = client.get(&url, Some(authorization), header)?;
            }
        }
        match response.status() {
            200 | 206 => Ok(response),
            _ => Err(self.status_error(response, &url, Some(path))),
        }
    }

    /// Source: the token authentication specification of the Distribution project.
    fn answer_challenge(&self, client: &Client, to: &Response) -> Result<Option<String>, Error> {
        let headers = to.inner.headers().get_all("www-authenticate").iter();
        let mut headers = headers.filter_map(|header| header.to_str().ok());
        let Some(bearer) = headers.find_map(|one| challenge::parameters(one, "Bearer")) else {
            return Ok(self.login.map(Into::into));
        };
        let invalid = |why: &str| Error::Response(why.into());
        let realm = bearer.get("realm");
        let realm = realm.ok_or_else(|| invalid("its challenge has no realm"))?;
        let separator = if realm.contains('?') { '&' } else { '?' };
        let scope = encode(&format!("repository:{}:pull", self.reference.repository));
        let service = bearer.get("service");
        let service = service.map_or(String::new(), |one| format!("&service={}", encode(one)));
        let url = format!("{realm}{separator}scope={scope}{service}");
        let url = client.resolve(&to.url, &url)?;
        let mut response = client.get(&url, self.login, None)?;
        if response.status() != 200 {
            return Err(self.status_error(response, &url, None));
        }
        let body: Value = serde_json::from_slice(&response.document()?).unwrap_or_default();
        let field = |name| body.get(name)?.as_str().filter(|text| !text.is_empty());
        let token = field("token").or(field("access_token"));
        let token = token.filter(|token| HeaderValue::from_str(token).is_ok());
        let token = token.ok_or_else(|| invalid("its token service sent no token"))?;
        Ok(Some(format!("Bearer {token}")))
    }

    /// Converts an error status into an [`Error`]. `path` is `None` for the token service.
    fn status_error(&self, mut response: Response, url: &Uri, path: Option<&str>) -> Error {
        let body = response.document().unwrap_or_default();
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        let message = body.pointer("/errors/0/message").and_then(Value::as_str);
        let detail = message.map_or(String::new(), |text| format!(" ({})", printable(text)));
        let (registry, host) = (self.reference.registry.clone(), host(&response.url));
        let is_direct = is_same_origin(&response.url, url);
        match (response.status(), path) {
            (401 | 403, _) if is_direct => match self.login {
                Some(_) => Error::LoginRefused { registry, detail },
                None => Error::LoginRequired { registry, detail },
            },
            (404, Some(path)) => Error::NotFound {
                registry,
                what: match path.split_once('/') {
                    Some(("manifests", tag)) if !tag.contains(':') => {
                        format!("{}:{tag}", self.reference.repository)
                    }
                    _ => format!("{}/{path}", self.reference.repository),
                },
                detail,
            },
            (429, _) => Error::RateLimited {
                host,
                detail,
                retry_after_s: response.header("retry-after").and_then(|s| s.parse().ok()),
            },
            (status, _) => Error::Status {
                host,
                status,
                detail,
            },
        }
    }
}

#[derive(Clone)]
struct Client {
    agent: Agent,
    /// The registry's `/v2/`.
    base: Uri,
}

impl Client {
    fn new(host: &str, settings: &Settings) -> Result<Self, Error> {
        let base = |scheme| parse_url(&format!("{scheme}://{host}/v2/"));
        let mut client = Self {
            agent: agent::new(settings)?,
            base: base("https")?,
        };
        // As in Docker, a registry on loopback may lack TLS. A bad certificate is still an error.
        if is_loopback(&client.base)
            && let Err(Error::Connection { .. }) = client.get(&client.base, None, None)
        {
            client.base = base("http")?;
        }
        Ok(client)
    }

    /// Follows redirects. Credentials are sent only to the origin of `first`.
    fn get(
        &self,
        first: &Uri,
        authorization: Option<&str>,
        header: Option<(&str, &str)>,
    ) -> Result<Response, Error> {
        let mut url = first.clone();
        for _ in 0..=REDIRECTS_MAX {
            let mut request = self.agent.get(&url);
            let authorization = authorization.filter(|_| is_same_origin(&url, first));
            let authorization = authorization.map(|value| ("authorization", value));
            for (name, value) in authorization.into_iter().chain(header) {
                request = request.header(name, value);
            }
            if is_loopback(&url) {
                request = request.config().proxy(None).build();
            }
            let inner = request.call().map_err(|why| connection_error(&url, why))?;
            let response = Response { url, inner };
            url = match (response.status(), response.header("location")) {
                (301..=303 | 307 | 308, Some(target)) => self.resolve(&response.url, target)?,
                _ => return Ok(response),
            };
        }
        let why = format!("it redirects more than {REDIRECTS_MAX} times");
        Err(Error::Response(why))
    }

    /// Makes `target` absolute, and checks that the registry may send the client there.
    fn resolve(&self, from: &Uri, target: &str) -> Result<Uri, Error> {
        let scheme = from.scheme_str().unwrap_or_default();
        let origin = format!("{scheme}://{}", host(from));
        let (directory, _) = from.path().rsplit_once('/').unwrap_or_default();
        let url = parse_url(&match target.split_once('/') {
            Some((first, _)) if first.ends_with(':') => target.into(),
            Some(("", rest)) if rest.starts_with('/') => format!("{scheme}:{target}"),
            Some(("", _)) => format!("{origin}{target}"),
            _ => format!("{origin}{directory}/{target}"),
        })?;
        let why = match (url.scheme_str(), is_loopback(&url)) {
            (_, true) if !is_loopback(&self.base) => "a loopback address",
            (Some("https"), _) | (Some("http"), true) => return Ok(url),
            _ => "without HTTPS",
        };
        let why = format!("it refers to {}, {why}", host(&url));
        Err(Error::Response(why))
    }
}

fn parse_url(text: &str) -> Result<Uri, Error> {
    let invalid = |_| Error::Response("it refers to an invalid URL".into());
    text.parse().map_err(invalid)
}

fn encode(text: &str) -> String {
    percent_encoding::utf8_percent_encode(text, percent_encoding::NON_ALPHANUMERIC).to_string()
}

/// `HOST` or `HOST:PORT`.
fn host(url: &Uri) -> String {
    let port = url.port().map_or(String::new(), |port| format!(":{port}"));
    format!("{}{port}", url.host().unwrap_or_default())
}

fn is_same_origin(one: &Uri, other: &Uri) -> bool {
    one.scheme() == other.scheme() && one.authority() == other.authority()
}

fn is_loopback(url: &Uri) -> bool {
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    let address = host.parse::<IpAddr>();
    host.eq_ignore_ascii_case("localhost") || address.is_ok_and(|address| address.is_loopback())
}

fn connection_error(url: &Uri, error: ureq::Error) -> Error {
    let host = host(url);
    let why = match error {
        ureq::Error::Timeout(_) => "timed out".into(),
        ureq::Error::Io(error) => match error.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(rustls::Error::InvalidCertificate(why)) => {
                let why = printable(&why.to_string());
                return Error::Certificate { host, why };
            }
            _ => error.to_string(),
        },
        other => printable(&other.to_string()),
    };
    Error::Connection { host, why }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_registries_may_redirect_to_loopback_or_http() {
        let check = |base: &str, target, expected: Option<&str>| {
            let (agent, base) = (Agent::new_with_defaults(), base.parse().unwrap());
            let client = Client { agent, base };
            let url = client.resolve(&client.base, target).ok();
            assert_eq!(url.map(|url| url.to_string()).as_deref(), expected);
        };
        let (remote, local) = ("https://a.test/v2/", "http://localhost:5000/v2/");
        check(remote, "https://b.test/x?y", Some("https://b.test/x?y"));
        check(remote, "//b.test/x", Some("https://b.test/x"));
        check(remote, "/x?y=http://z", Some("https://a.test/x?y=http://z"));
        check(remote, "x/y", Some("https://a.test/v2/x/y"));
        check(remote, "http://a.test/x", None);
        check(remote, "https://127.0.0.1/x", None);
        check(local, "http://127.1.2.3/x", Some("http://127.1.2.3/x"));
        check(local, "http://[::1]:1/x", Some("http://[::1]:1/x"));
        check(local, "http://127.0.0.1.b.test/x", None);
        check(local, "http://localhost@b.test/x", None);
        check(local, "ftp://localhost/x", None);
    }
}
