//! HTTPS requests to the provider, over connections from the bus.

use http::header::{CONTENT_LENGTH, CONTENT_TYPE, HOST, USER_AGENT};
use http::{Method, Request, StatusCode, Uri};
use http_body_util::Full;
use outside::{HttpClient, OutsideStream, Tls};
use runtime::Bus;
use rustls_pki_types::ServerName;
use std::borrow::Cow;
use std::net::IpAddr;

const RESPONSE_BYTES_MAX: usize = 64 * 1024;

/// The URL of a provider.
pub(crate) struct Endpoint {
    url: Uri,
    server: ServerName<'static>,
    tls: Tls,
    bus: Bus,
}

/// The requests that make up one DNS change. They share a connection if the provider keeps it open.
pub(crate) struct Session<'a> {
    endpoint: &'a Endpoint,
    http: HttpClient,
}

pub(crate) struct Response {
    pub(crate) status: StatusCode,
    pub(crate) body: Vec<u8>,
}

impl Endpoint {
    pub(crate) fn new(url: &str, authorities: &str, bus: Bus) -> Option<Self> {
        let url: Uri = url.parse().ok()?;
        let host = url.host()?.trim_matches(['[', ']']).to_owned();
        Some(Self {
            server: host.try_into().ok()?,
            url,
            tls: Tls::new(authorities).ok()?,
            bus,
        })
    }

    pub(crate) fn session(&self) -> Session<'_> {
        Session {
            endpoint: self,
            http: HttpClient::default(),
        }
    }

    /// `HOST[:PORT]`.
    pub(crate) fn host(&self) -> &str {
        self.url.authority().map_or("", |host| host.as_str())
    }

    /// The request target of a resource below the URL.
    pub(crate) fn with_path(&self, path: &str) -> String {
        format!("{}{path}", self.url.path().trim_end_matches('/'))
    }

    /// The request target of the URL with further parameters.
    pub(crate) fn with_query(&self, parameters: &str) -> String {
        match self.url.query() {
            Some(query) => format!("{}?{query}&{parameters}", self.url.path()),
            None => format!("{}?{parameters}", self.url.path()),
        }
    }
}

impl Session<'_> {
    /// Sends one request. `json` is its body, or empty.
    pub(crate) async fn send(
        &mut self,
        method: Method,
        target: &str,
        headers: &[(&str, &str)],
        json: &str,
    ) -> Result<Response, String> {
        let has_body = matches!(method, Method::POST | Method::PUT);
        let mut request = Request::builder()
            .method(method)
            .uri(target)
            .header(HOST, self.endpoint.host())
            .header(USER_AGENT, concat!("Trousseau/", env!("CARGO_PKG_VERSION")));
        if has_body {
            request = request.header(CONTENT_LENGTH, json.len());
        }
        if !json.is_empty() {
            request = request.header(CONTENT_TYPE, "application/json");
        }
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(Full::from(json.to_owned()));
        let request = request.map_err(|error| error.to_string())?;
        let Endpoint {
            server, tls, bus, ..
        } = self.endpoint;
        let stream = async { tls.connect(server, connect(bus).await?).await };
        let response = self.http.fetch(request, stream, RESPONSE_BYTES_MAX).await;
        let (head, body) = response.map_err(|error| error.to_string())?.into_parts();
        Ok(Response {
            status: head.status,
            body: body.into(),
        })
    }
}

impl Response {
    pub(crate) fn text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.body)
    }
}

/// Connects to the provider. Only the bus knows its address.
pub(crate) async fn connect(bus: &Bus) -> Result<OutsideStream, String> {
    OutsideStream::connect(bus, "dns-provider", "dns").await
}

/// The first IPv4 and the first IPv6 address, for providers that store one of each.
pub(crate) fn first_of_each_family(addresses: &[IpAddr]) -> [Option<&IpAddr>; 2] {
    [IpAddr::is_ipv4, IpAddr::is_ipv6].map(|is| addresses.iter().find(|one| is(one)))
}
