//! The client for this node's S3 endpoint. Its connections are socket pairs that s3-frontend takes
//! over, so this process holds no socket that could be connected to a network.

use crate::Result;
use bytes::Bytes;
use http::header::{HOST, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Either, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use protocol::clients::{Clients, Handover};
use runtime::{Bus, Link};
use s3_wire::headers::RequestView;
use s3_wire::query::{encode, encode_into};
use s3_wire::sigv4::PayloadHash;
use s3_wire::sigv4::client::{Credentials, sign_request};
use std::cell::RefCell;
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use stored_functions::{Grant, bucket_for};
use tokio::net::UnixStream;

/// The connection pool size.
const POOL_MAX: usize = 8;
/// The size limit of a listing, log or event.
const DOCUMENT_BYTES_MAX: usize = 2 << 20;

/// A body created by this process, or streamed from a function.
pub(crate) type Body = Either<Full<Bytes>, Incoming>;
type Reply = Response<Incoming>;

pub(crate) struct Store {
    frontend: Link<Clients>,
    pub(crate) region: String,
    pool: RefCell<Vec<SendRequest<Body>>>,
}

impl Store {
    pub(crate) fn new(bus: Bus, region: String) -> Self {
        Self {
            frontend: Link::new(bus, "s3-frontend"),
            region,
            pool: RefCell::default(),
        }
    }

    /// Signs a request with the key of a grant, and sends it once.
    pub(crate) async fn send(&self, grant: &Grant, mut request: Request<Body>) -> Result<Reply> {
        let host = HeaderValue::from_static("127.0.0.1");
        request.headers_mut().insert(HOST, host);
        let credentials = Credentials {
            access_key: &grant.access_key,
            secret_key: &grant.secret_key,
            region: &self.region,
        };
        let view = RequestView {
            method: request.method().as_str(),
            path: request.uri().path(),
            query: request.uri().query().unwrap_or_default(),
            headers: request.headers(),
        };
        let now_s = runtime::unix_ms() / 1_000;
        let signature = sign_request(&credentials, &view, PayloadHash::Unsigned, now_s);
        for (name, value) in signature.map_err(|error| error.to_string())?.headers {
            request.headers_mut().insert(name, value.try_into()?);
        }
        let mut connection = self.connection().await?;
        let response = connection.send_request(request).await?;
        let mut pool = self.pool.borrow_mut();
        pool.retain(|one| !one.is_closed());
        pool.insert(0, connection);
        pool.truncate(POOL_MAX);
        Ok(response)
    }

    async fn connection(&self) -> Result<SendRequest<Body>> {
        let is_idle = |one: &mut SendRequest<Body>| one.is_ready();
        if let Some(idle) = self.pool.borrow_mut().extract_if(.., is_idle).next() {
            return Ok(idle);
        }
        let (ours, theirs) = UnixStream::pair()?;
        // Do not report a loopback address, which bucket policies and the trusted proxy list may
        // trust.
        let call = Handover {
            client: Ipv4Addr::UNSPECIFIED.into(),
            keys: None,
            tls_version: None,
            http2: None,
        };
        let frontend = self.frontend.client().await?;
        frontend.call(&call, &[theirs.as_fd()]).await?;
        start_http(ours).await
    }

    /// Sends a request without a body for an object in the functions bucket.
    pub(crate) async fn object(&self, grant: &Grant, method: Method, key: &str) -> Result<Reply> {
        let request = object_request(grant, method, key, Bytes::new())?;
        self.send(grant, request).await
    }

    /// Writes an object to the functions bucket.
    pub(crate) async fn put(&self, grant: &Grant, key: &str, body: Bytes) -> Result<Reply> {
        let request = object_request(grant, Method::PUT, key, body)?;
        self.send(grant, request).await
    }

    /// Reads a small object from the functions bucket.
    pub(crate) async fn read(&self, grant: &Grant, key: &str) -> Result<Option<Bytes>> {
        document(self.object(grant, Method::GET, key).await?).await
    }

    /// The first 1,000 names directly below a prefix in the functions bucket, both objects and
    /// folders.
    pub(crate) async fn list(&self, grant: &Grant, prefix: &str) -> Result<Vec<String>> {
        let (bucket, encoded) = (bucket_for(&grant.bucket), encode(prefix));
        let path = format!("/{bucket}?delimiter=%2F&list-type=2&prefix={encoded}");
        let request = Request::get(path).body(Body::Left(Full::default()))?;
        let listing = document(self.send(grant, request).await?).await?;
        let mut names = Vec::new();
        outside::xml::each_text(&listing.unwrap_or_default(), |element, text| {
            if let ("Key" | "Prefix", Some(name)) = (element, text.strip_prefix(prefix))
                && !name.is_empty()
            {
                names.push(name.trim_end_matches('/').to_owned());
            }
        })?;
        Ok(names)
    }
}

fn object_request(grant: &Grant, method: Method, key: &str, body: Bytes) -> Result<Request<Body>> {
    let mut path = format!("/{}/", bucket_for(&grant.bucket));
    encode_into(&mut path, key, true);
    let request = Request::builder().method(method).uri(path);
    Ok(request.body(Body::Left(body.into()))?)
}

pub(crate) async fn start_http(stream: UnixStream) -> Result<SendRequest<Body>> {
    let (sender, connection) = handshake(TokioIo::new(stream)).await?;
    tokio::task::spawn_local(connection);
    Ok(sender)
}

/// The response if it is a success, or `None` if there is no such object.
pub(crate) fn success_or_missing(response: Reply) -> Result<Option<Reply>> {
    match response.status() {
        status if status.is_success() => Ok(Some(response)),
        StatusCode::NOT_FOUND => Ok(None),
        status => Err(format!("S3 returned {status}").into()),
    }
}

async fn document(response: Reply) -> Result<Option<Bytes>> {
    let Some(response) = success_or_missing(response)? else {
        return Ok(None);
    };
    let body = Limited::new(response.into_body(), DOCUMENT_BYTES_MAX).collect();
    let body = body.await.map_err(|error| error.to_string())?;
    Ok(Some(body.to_bytes()))
}
