//! Serves one request of a browser: finds the website, applies its redirects, serves the object or
//! the error document.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/userguide/WebsiteHosting.html>

mod proxied;

use crate::deploy_cache;
use crate::deployed::{DeployRequest, find_preview};
use crate::error_page::error_page;
use crate::forward::RequestBody;
use crate::login;
use crate::object::{Purpose, exists, find_redirect, object};
use crate::password;
use crate::protection;
use crate::proxy::Server;
use crate::server_password;
use crate::website::{Website, bucket_of, host};
use http::header::{HeaderValue, LOCATION, ORIGIN};
use http::request::Parts;
use http::{Method, Request as HttpRequest, StatusCode, Uri};
use hyper::body::{Body, Incoming};
use object_http::client::{Client, Peer};
use object_http::cors;
use object_http::http2::{self, Http2Body, StreamHandler};
use object_http::limits::STALE_RETRIES_MAX;
use object_http::parsed_request::ParsedRequest;
use object_http::response::{self, Response};
use object_http::server::Handler;
use object_http::traffic::RequestRecord;
use object_http::worker::Worker;
use protocol::bucket_settings::{SettingKind, SettingKinds};
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::location;
use s3_wire::names::{Resource, check_key, split_path};
use s3_wire::routing::Operation;
use s3_wire::settings::{Protocol, RedirectResponse, WebsiteConfiguration, WebsiteRequest};
use std::cell::Cell;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Instant;

/// The log has this much of a path that is not a valid key.
const LOGGED_PATH_CHARS_MAX: usize = 256;
/// The longest path that is compared with redirect rules. It fits any percent-encoded key.
const REDIRECTED_PATH_BYTES_MAX: usize = 4096;

/// The request handler of this service.
#[derive(Clone, Copy)]
pub(crate) struct Web;

impl Web {
    async fn visit(
        worker: Rc<Worker>,
        peer: Peer,
        request: HttpRequest<RequestBody>,
        request_id: &str,
    ) -> Response {
        let started_at = Instant::now();
        let (head, body) = request.into_parts();
        if crate::coalescing::is_for_console(&head) {
            return response::empty(StatusCode::MISDIRECTED_REQUEST);
        }
        let (method, mut body) = (head.method.clone(), Some(body));
        let span = runtime::trace::begin(protocol::trace::Side::Served, "web", &method);
        let (mut response, record) = match WebRequest::new(&worker, head, peer, request_id) {
            Ok(mut request) => (request.respond(&mut body).await, request.into_record()),
            Err(error) => (
                error_page(&error, None, request_id, &method),
                RequestRecord::invalid(peer.address),
            ),
        };
        login::cookies::finish_response(&mut response);
        worker
            .traffic
            .add(record, request_id, started_at, &mut response);
        span.over(0, 0);
        // Only programs read request bodies. Close the connection rather than drain an unread one.
        if body.is_some_and(|body| !body.is_end_stream()) {
            response::set(&mut response, "connection", "close");
        }
        response
    }
}

impl StreamHandler for Web {
    fn respond_to_stream(
        self,
        worker: Rc<Worker>,
        peer: Peer,
        request: HttpRequest<Http2Body>,
        request_id: &str,
    ) -> impl Future<Output = Response> {
        Self::visit(worker, peer, request.map(RequestBody::Http2), request_id)
    }

    async fn serves_host(self, worker: &Worker, host: &str) -> bool {
        crate::coalescing::is_own_site(worker, host).await
    }
}

impl Handler for Web {
    fn respond(
        self,
        worker: Rc<Worker>,
        peer: Peer,
        request: HttpRequest<Incoming>,
        request_id: &str,
    ) -> impl Future<Output = Response> {
        Self::visit(worker, peer, request.map(RequestBody::Http1), request_id)
    }

    fn serve_http2(self, accepted: http2::Accepted) -> impl Future<Output = ()> {
        accepted.serve(self)
    }

    fn tick(self, worker: &Rc<Worker>) {
        Server::refresh();
        deploy_cache::tick();
        password::tick();
        login::tick();
        server_password::tick(worker);
    }
}

/// One request.
pub(crate) struct WebRequest<'a> {
    pub(crate) worker: &'a Rc<Worker>,
    /// Without the query, which only redirects use.
    pub(crate) head: Parts,
    /// With the query.
    pub(crate) uri: Uri,
    pub(crate) client: Client,
    /// The other end of the connection, which may be a proxy.
    peer: IpAddr,
    request_id: &'a str,
    /// As received, for redirects.
    host: String,
    protocol: Protocol,
    /// A bucket name or alias.
    pub(crate) bucket: String,
    /// The id of the preview that the host names.
    pub(crate) preview: Option<String>,
    /// Decoded; empty for the root page.
    key: String,
    /// Why the path cannot name an object. Programs get such requests, too. `key` is then the
    /// start of the raw path, for the log.
    key_error: Option<S3Error>,
    /// The kinds of settings that the bucket has; filled in once the bucket is looked up.
    settings: Rc<Cell<SettingKinds>>,
}

impl<'a> WebRequest<'a> {
    /// # Errors
    /// `InvalidRequest` without a host; `InvalidURI`.
    fn new(
        worker: &'a Rc<Worker>,
        mut head: Parts,
        peer: Peer,
        request_id: &'a str,
    ) -> Result<Self, S3Error> {
        let host = host(&head)?;
        let bucket = bucket_of(&host, &worker.hosts);
        let (key, key_error) = match split_path(head.uri.path(), Some(&bucket)) {
            Ok(resource) => (resource.key, None),
            Err(error) if head.uri.path().starts_with('/') || head.method == Method::OPTIONS => {
                let start = head.uri.path().chars().skip(1).take(LOGGED_PATH_CHARS_MAX);
                (Some(start.collect()), Some(error))
            }
            Err(error) => return Err(error),
        };
        let (uri, path) = (head.uri.clone(), head.uri.path().to_owned());
        head.uri = Uri::try_from(path).map_err(|_| S3Error::from(ErrorCode::InvalidURI))?;
        let client = Client::new(peer, &head.headers, &worker.trusted_proxies);
        let protocol = match client.uses_tls {
            Some(true) => Protocol::Https,
            _ => Protocol::Http,
        };
        Ok(Self {
            worker,
            head,
            uri,
            client,
            peer: peer.address.to_canonical(),
            request_id,
            host,
            protocol,
            bucket,
            preview: None,
            key: key.unwrap_or_default(),
            key_error,
            settings: Rc::default(),
        })
    }

    fn into_record(self) -> RequestRecord {
        RequestRecord {
            operation: "Visit",
            client: self.client.address,
            caller: None,
            resource: Resource {
                bucket: Some(self.bucket),
                key: Some(self.key),
            },
            settings: self.settings.get(),
            body_bytes: 0,
        }
    }

    /// A program takes precedence over an object. The cache may not know yet that the bucket has
    /// functions, so metadata is asked before a request fails.
    async fn respond(&mut self, body: &mut Option<RequestBody>) -> Response {
        if let Some(server) = Server::find(&self.bucket)
            && let Some(response) = Box::pin(self.call_server(server, body)).await
        {
            return response;
        }
        if let Some((id, site)) = find_preview(self.worker, &self.bucket).await {
            (self.preview, self.bucket) = (Some(id.to_owned()), site.to_owned());
        }
        if login::is_own_path(self.uri.path())
            && let Some(response) = Box::pin(protection::serve_login(self)).await
        {
            return response;
        }
        if let Some(response) = self.call_function(body, false).await {
            return response;
        }
        let response = self.serve_objects().await;
        match response.status().is_client_error() || !self.may_get_file() {
            true => match self.call_function(body, true).await {
                Some(response) => response,
                None => self.or_unavailable(response),
            },
            false => response,
        }
    }

    async fn serve_objects(&self) -> Response {
        let mut response = match self.may_get_file() {
            true => self.serve().await,
            false => Box::pin(self.serve_without_file()).await,
        };
        let has_rules = self.settings.get().has(SettingKind::Cors);
        if has_rules || self.head.headers.contains_key(ORIGIN) {
            cors::add(&self.object_request(&self.key), &mut response).await;
        }
        response
    }

    /// Other requests get only the redirects that the site's author has configured.
    pub(crate) fn may_get_file(&self) -> bool {
        matches!(self.head.method, Method::GET | Method::HEAD) && self.key_error.is_none()
    }

    async fn serve_without_file(&self) -> Response {
        let is_options = self.head.method == Method::OPTIONS;
        // Browsers follow no redirect of a preflight request.
        let is_preflight = is_options
            && self
                .head
                .headers
                .contains_key("access-control-request-method");
        let path = self.uri.path();
        if !is_preflight && path.starts_with('/') && path.len() <= REDIRECTED_PATH_BYTES_MAX {
            let response = self.serve().await;
            let status = response.status();
            if !status.is_client_error() || status == StatusCode::UNAUTHORIZED {
                return response;
            }
        }
        if let Some(error) = &self.key_error {
            return self.error_page(error, None);
        }
        if is_options {
            let response = cors::preflight(&self.object_request(&self.key)).await;
            return response.unwrap_or_else(|error| self.error_page(&error, None));
        }
        let mut response = self.error_page(&ErrorCode::MethodNotAllowed.into(), None);
        response::set(&mut response, "allow", "GET, HEAD, OPTIONS");
        response
    }

    /// Serves the request, and retries if the cached website configuration turns out to be
    /// outdated. A response that needs no call to metadata (a redirect, or no such website) must
    /// not rely on the cache alone, so it is repeated with fresh data.
    async fn serve(&self) -> Response {
        let mut fresh = self.preview.is_some();
        for _ in 0..STALE_RETRIES_MAX {
            let website = match Website::find(self.worker, &self.bucket, fresh).await {
                Ok(website) => website,
                Err(_) if !fresh => {
                    fresh = true;
                    continue;
                }
                Err(error) => return self.error_page(&error, None),
            };
            let is_protected = website.authorized.kinds.has(SettingKind::SitePassword);
            if is_protected && let Err(refusal) = Box::pin(protection::check(self, fresh)).await {
                match fresh {
                    true => return *refusal,
                    false => fresh = true,
                }
                continue;
            }
            let configuration = &*website.configuration;
            if let Some(target) = configuration.redirect_before_lookup(self.as_website_request()) {
                match fresh {
                    true => return redirect(&target),
                    false => fresh = true,
                }
                continue;
            }
            let WebsiteConfiguration::Pages { index, error, .. } = configuration else {
                continue; // unreachable: such a website redirects every request
            };
            let mut response = self.page(&website, index, error.as_deref()).await;
            if is_protected {
                protection::mark_private(&mut response);
            }
            let (credentials, metadata) = (&self.worker.credentials, &self.worker.metadata);
            if credentials.is_current(metadata, &website.authorized).await {
                return response;
            }
        }
        self.error_page(&ErrorCode::ServiceUnavailable.into(), None)
    }

    /// The response from the site's deploy or, if it has none, from the bucket's objects.
    async fn page(&self, website: &Website, index: &str, error: Option<&str>) -> Response {
        let key = match self.key.is_empty() || self.key.ends_with('/') {
            true => [&self.key, index].concat(),
            false => self.key.clone(),
        };
        if self.preview.is_some() || website.authorized.kinds.has(SettingKind::Site) {
            let served = async {
                match DeployRequest::find(self, &key).await? {
                    Some(deployed) => deployed.respond(website, index, error).await.map(Some),
                    None => Ok(None),
                }
            };
            match Box::pin(served).await {
                Ok(Some(response)) => return response,
                Ok(None) => {}
                Err(failed) => return self.error_page(&failed, None),
            }
        }
        if !self.may_get_file() {
            let found = Box::pin(find_redirect(&self.object_request(&key))).await;
            let found = found.filter(|_| self.key_error.is_none());
            return found.unwrap_or_else(|| response::empty(StatusCode::METHOD_NOT_ALLOWED));
        }
        let served = async {
            check_key(&key)?;
            object(&self.object_request(&key), Purpose::Requested).await
        };
        match served.await {
            Ok(response) => response,
            Err(failed) => self.error_response(website, index, error, failed).await,
        }
    }

    /// The response when the requested object cannot be served: a redirect, the error document or
    /// an error page.
    async fn error_response(
        &self,
        website: &Website,
        index: &str,
        error_key: Option<&str>,
        failed: S3Error,
    ) -> Response {
        let status = failed.status();
        if failed.code == ErrorCode::NoSuchKey && self.is_directory(index).await {
            return redirect(&RedirectResponse {
                code: 302,
                location: location::of_path(&format!("{}/", self.uri.path()), self.uri.query()),
            });
        }
        let request = self.as_website_request();
        if let Some(target) = website.configuration.redirect_after_error(request, status) {
            return redirect(&target);
        }
        // Failed conditions and ranges concern an existing page, so the error document does not
        // apply.
        let is_about_page = matches!(
            failed.code,
            ErrorCode::PreconditionFailed | ErrorCode::InvalidRange
        );
        let Some(key) = error_key.filter(|_| (400..500).contains(&status) && !is_about_page) else {
            return self.error_page(&failed, None);
        };
        match object(&self.object_request(key), Purpose::ErrorDocument).await {
            Ok(mut response) => {
                *response.status_mut() =
                    StatusCode::from_u16(status).unwrap_or(StatusCode::NOT_FOUND);
                response::set(&mut response, "x-amz-error-code", failed.code.as_str());
                response::set(&mut response, "x-amz-error-message", &failed.message);
                response
            }
            Err(document_error) => self.error_page(&failed, Some(&document_error)),
        }
    }

    /// Whether the key followed by a slash has an index document.
    async fn is_directory(&self, index: &str) -> bool {
        if self.key.is_empty() || self.key.ends_with('/') {
            return false;
        }
        let key = format!("{}/{index}", self.key);
        check_key(&key).is_ok() && exists(&self.object_request(&key)).await
    }

    /// The request as an anonymous request for the object `key`.
    pub(crate) fn object_request(&self, key: &str) -> Rc<ParsedRequest> {
        Rc::new(ParsedRequest {
            head: self.head.clone(),
            sent_headers: None,
            host_bucket: Some(self.bucket.clone()),
            resource: Resource {
                bucket: Some(self.bucket.clone()),
                key: Some(key.to_owned()),
            },
            routed: Ok(Operation::GetObject),
            client: self.client,
            is_v2_form: false,
            is_visit: true,
            settings: self.settings.clone(),
            caller: Rc::default(),
            session_policies: std::cell::OnceCell::new(),
            worker: self.worker.clone(),
        })
    }

    pub(crate) fn as_website_request(&self) -> WebsiteRequest<'_> {
        WebsiteRequest {
            host: &self.host,
            protocol: self.protocol,
            raw_key: self.uri.path().strip_prefix('/').unwrap_or_default(),
            query: self.uri.query(),
        }
    }

    pub(crate) fn error_page(&self, error: &S3Error, document_error: Option<&S3Error>) -> Response {
        if error.status() >= 500 {
            let (method, path) = (&self.head.method, self.head.uri.path());
            runtime::warn!("{} {method} {path}: {error}", self.request_id);
        }
        error_page(error, document_error, self.request_id, &self.head.method)
    }
}

pub(crate) fn redirect(target: &RedirectResponse) -> Response {
    let status = StatusCode::from_u16(target.code).unwrap_or(StatusCode::FOUND);
    let mut response = response::empty(status);
    if let Ok(location) = HeaderValue::from_bytes(target.location.as_bytes()) {
        response.headers_mut().insert(LOCATION, location);
    }
    response
}
