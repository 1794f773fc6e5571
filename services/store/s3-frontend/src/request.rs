//! Turns an HTTP request into one S3 operation of an authenticated caller, and the result into a
//! response.

use crate::access_log::{self, AccessLog};
use crate::body::frames::Frames;
use crate::body::incoming::Upload;
use crate::console_origin;
use crate::health::Probe;
use crate::operations;
use crate::parameters::Parameters;
use crate::share_link;
use crate::site_archives::Deployer;
use crate::sts;
use http::header::{CONNECTION, EXPECT, HeaderValue};
use http::request::Parts;
use http::{Method, Request as HttpRequest};
use hyper::body::Incoming;
use object_http::access::{RequiredRight, required_right};
use object_http::admission::{self, Admission};
use object_http::authentication::Authentication;
use object_http::client::Peer;
use object_http::cors;
use object_http::leading_slashes;
use object_http::parsed_request::ParsedRequest;
use object_http::response::{self, Response};
use object_http::server::Handler;
use object_http::traffic::{self, RequestRecord};
use object_http::virtual_host;
use object_http::worker::Worker;
use s3_wire::acl::Ownership;
use s3_wire::checksum::{Algorithm, Expected};
use s3_wire::conditions;
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::names::Resource;
use s3_wire::query::Query;
use s3_wire::routing::Operation;
use s3_wire::sigv4::{Authorization, Verified, parse_authorization};
use s3_wire::sts::Identity;
use std::rc::Rc;
use std::time::Instant;
use stored_sites::Addresses;

/// An admitted request: its signature is valid and its caller has the right that the operation
/// needs.
pub(crate) struct Request<'a> {
    /// The caller, and all calls to metadata on its behalf.
    pub(crate) admission: Rc<Admission>,
    /// The thread that serves the request.
    pub(crate) worker: &'a Rc<Worker>,
    /// The parameters in headers and URL.
    pub(crate) parameters: Parameters<'a>,
    /// Bucket and key, decoded.
    pub(crate) resource: &'a Resource,
    /// The names of the webhooks that the operator has registered.
    pub(crate) webhooks: &'static [String],
    /// The object ownership of new buckets; `None`: the bucket owner owns all objects.
    pub(crate) ownership: Option<Ownership>,
    /// Where the node serves web sites.
    pub(crate) site_addresses: &'static Addresses,
    /// Deploys archives as web sites.
    pub(crate) deployer: &'static Deployer,
    /// The payload hash that the signature covers.
    verified: Verified,
    body: &'a mut Frames,
}

impl Request<'_> {
    /// The name of the bucket in the request; empty if it has none.
    pub(crate) fn bucket_name(&self) -> &str {
        self.resource.bucket.as_deref().unwrap_or_default()
    }

    /// The key; empty for operations on buckets.
    pub(crate) fn key(&self) -> &str {
        self.resource.key.as_deref().unwrap_or_default()
    }

    /// Receives the body as data. `digests` are the client's declared digests; see [`Upload::new`].
    pub(crate) fn upload(
        &mut self,
        digests: Expected,
        default: Algorithm,
    ) -> Result<Upload<'_>, S3Error> {
        let (budget, headers) = (&self.worker.budget, self.parameters.headers);
        Upload::new(
            self.body,
            budget,
            headers,
            &self.verified,
            digests,
            Some(default),
        )
    }

    /// The length of the body; `u64::MAX` if it is unknown.
    pub(crate) fn announced_bytes(&self) -> u64 {
        self.body.bytes_left().unwrap_or(u64::MAX)
    }

    /// An estimate of the memory for a document of at most `bytes_max` bytes and its parsed form,
    /// in KiB.
    pub(crate) fn document_kib(&self, bytes_max: usize) -> u32 {
        let bytes = self.announced_bytes().min(bytes_max as u64);
        u32::try_from(64 + 4 * bytes / 1024).unwrap_or(u32::MAX)
    }

    /// Receives the body as a document of at most `bytes_max` bytes.
    ///
    /// # Errors
    /// See [`Upload::collect`].
    pub(crate) async fn document(&mut self, bytes_max: usize) -> Result<Vec<u8>, S3Error> {
        let digests = self.parameters.digests()?;
        self.document_with(digests, bytes_max).await
    }

    /// As [`Request::document`], for an operation that has parsed the digests itself.
    ///
    /// # Errors
    /// See [`Upload::collect`].
    pub(crate) async fn document_with(
        &mut self,
        digests: Expected,
        bytes_max: usize,
    ) -> Result<Vec<u8>, S3Error> {
        let (budget, headers) = (&self.worker.budget, self.parameters.headers);
        Upload::new(self.body, budget, headers, &self.verified, digests, None)?
            .collect(bytes_max)
            .await
    }
}

/// The handler for S3 requests.
#[derive(Clone, Copy)]
pub(crate) struct S3 {
    /// The names of the webhooks that the operator has registered.
    pub(crate) webhooks: &'static [String],
    /// The object ownership of new buckets; `None`: the bucket owner owns all objects.
    pub(crate) ownership: Option<Ownership>,
    /// Where the web console is.
    pub(crate) console: Option<&'static console_origin::ConsoleOrigins>,
    /// Whether STS accepts ID tokens.
    pub(crate) has_identity_provider: bool,
    /// The access logs of all buckets.
    pub(crate) access_log: &'static AccessLog,
    /// Where the node serves web sites.
    pub(crate) site_addresses: &'static Addresses,
    /// Deploys archives as web sites.
    pub(crate) deployer: &'static Deployer,
}

impl Handler for S3 {
    fn respond(
        self,
        worker: Rc<Worker>,
        peer: Peer,
        request: HttpRequest<Incoming>,
        request_id: &str,
    ) -> impl Future<Output = Response> {
        respond(self, worker, peer, request, request_id)
    }

    fn tick(self, worker: &Rc<Worker>) {
        self.access_log.tick(worker);
    }

    async fn finish(self, worker: &Rc<Worker>) {
        self.access_log.finish(worker).await;
    }
}

async fn respond(
    s3: S3,
    worker: Rc<Worker>,
    peer: Peer,
    request: HttpRequest<Incoming>,
    request_id: &str,
) -> Response {
    let started_at = Instant::now();
    let (head, body) = request.into_parts();
    let mut body = Frames::new(body);
    let expects_continue = head.headers.contains_key(EXPECT);
    // A client that waits for "100 Continue" before an empty body receives the final response
    // instead. botocore then reuses the status of that response for the next request on the
    // connection and waits forever, so the connection must close.
    let skipped_continue = body.has_ended() && expects_continue;
    let is_head = head.method == Method::HEAD;
    let console_headers = s3
        .console
        .and_then(|console| console_origin::headers(&head, console));
    if s3.console.is_some_and(|console| console.is_host_of(&head)) {
        return response::empty(http::StatusCode::MISDIRECTED_REQUEST);
    }
    let is_preflight = head.method == Method::OPTIONS;
    let (mut response, record) = match ParsedRequest::new(&worker, head, peer) {
        Ok(parsed) if sts::is_request(&parsed) => {
            Box::pin(sts::respond(s3, &parsed, &mut body, request_id)).await
        }
        Ok(parsed) if share_link::is_request(&parsed) => {
            Box::pin(share_link::respond(&parsed, &mut body, request_id)).await
        }
        Ok(mut parsed) => {
            // Probes come every few seconds, so they are neither counted nor logged.
            if let Some(probe) = Probe::of(&parsed).filter(|_| body.has_ended()) {
                return Box::pin(probe.respond(&parsed)).await;
            }
            let resolved = resolve_resource(&mut parsed).await;
            let parsed = Rc::new(parsed);
            let handled = match resolved {
                _ if is_preflight && console_headers.is_some() => {
                    Ok(response::empty(http::StatusCode::OK))
                }
                Ok(()) => handle(s3, &parsed, &mut body).await,
                Err(error) => Err(error),
            };
            let mut response =
                handled.unwrap_or_else(|error| refuse(error, &parsed.head, request_id));
            cors::add(&parsed, &mut response).await;
            access_log::add(s3, &parsed, &mut response, request_id, started_at).await;
            let record = record(&parsed);
            if !is_copy(&parsed) {
                response.body_mut().set_request_bytes(record.body_bytes);
            }
            (response, record)
        }
        Err(refused) => {
            let (error, head) = *refused;
            (
                refuse(error, &head, request_id),
                RequestRecord::invalid(peer.address),
            )
        }
    };
    if let Some(headers) = console_headers {
        response.headers_mut().extend(headers);
    }
    worker
        .traffic
        .add(record, request_id, started_at, &mut response);
    // A HEAD error has no body, so this header is how a client learns the right region.
    if is_head {
        response::set(&mut response, "x-amz-bucket-region", &worker.region);
    }
    // After an error response, a client that waits for "100 Continue" may or may not send its body.
    // The server cannot know, so the connection must close.
    let keep_alive =
        (body.has_ended() && !skipped_continue) || (!expects_continue && body.drain().await);
    if !keep_alive {
        response
            .headers_mut()
            .insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// Checks the host, and finds the key that the path refers to.
async fn resolve_resource(parsed: &mut ParsedRequest) -> Result<(), S3Error> {
    virtual_host::check(parsed).await?;
    match (&parsed.resource.bucket, &mut parsed.resource.key) {
        (Some(bucket), Some(key)) => leading_slashes::resolve(&parsed.worker, bucket, key).await,
        _ => Ok(()),
    }
}

/// Whether this is a server-side copy, which can move far more bytes than its bodies contain.
fn is_copy(parsed: &ParsedRequest) -> bool {
    let operation = parsed.operation();
    matches!(
        operation,
        Some(Operation::CopyObject | Operation::UploadPartCopy)
    )
}

pub(crate) fn record(parsed: &ParsedRequest) -> RequestRecord {
    let has_body = matches!(parsed.head.method, Method::PUT | Method::POST);
    RequestRecord {
        operation: parsed.operation().map_or(traffic::INVALID, Operation::name),
        client: parsed.client.address,
        caller: parsed.caller.take().map(Identity::into_label),
        resource: parsed.resource.clone(),
        settings: parsed.settings.get(),
        body_bytes: if has_body {
            traffic::announced_bytes(&parsed.head.headers)
        } else {
            0
        },
    }
}

/// Converts an error to a response.
fn refuse(error: S3Error, head: &Parts, request_id: &str) -> Response {
    if error.status() >= 500 && error.code != ErrorCode::NotImplemented {
        runtime::warn!("{request_id} {} {}: {error}", head.method, head.uri.path());
    }
    let error = match error.resource {
        None => error.at(head.uri.path()),
        Some(_) => error,
    };
    let code = error.code;
    let mut response = response::error(error, request_id, head.method == Method::HEAD);
    response.extensions_mut().insert(code); // for the access log
    response
}

async fn handle(
    s3: S3,
    parsed: &Rc<ParsedRequest>,
    body: &mut Frames,
) -> Result<Response, S3Error> {
    let (worker, head, resource) = (&parsed.worker, &parsed.head, &parsed.resource);
    let view = parsed.signed_view();
    let query = Query::parse(view.query)?;
    // Like AWS, verify the signature before reporting an unknown operation. The required permission
    // depends on the operation.
    let routed = &parsed.routed;
    match routed {
        // Browsers send preflight requests without a signature, and forms have their signature in
        // the body.
        Ok(Operation::CorsPreflight) => return cors::preflight(parsed).await,
        Ok(Operation::PostObject) => {
            return Box::pin(operations::post_object(parsed, &query, body)).await;
        }
        _ => {}
    }
    let authorization = parse_authorization(&view)?;
    let authentication = match &authorization {
        Authorization::Header(signed) | Authorization::Presigned(signed) => {
            Authentication::Signed(signed)
        }
        Authorization::V2 { signature, payload } => Authentication::SignedV2(signature, *payload),
        Authorization::Anonymous { payload } => {
            check_overrides(&query)?;
            Authentication::Anonymous(*payload)
        }
    };
    let (required, fresh) = routed
        .as_ref()
        .map_or((RequiredRight::Identity, false), |operation| {
            required_right(*operation)
        });
    let admitted = admission::admit(parsed, &authentication, required, fresh).await;
    let (admission, verified) = match (routed, admitted) {
        (Err(refusal), Ok(_)) => return Err(refusal.clone()),
        (_, admitted) => admitted?,
    };
    let operation = routed.clone()?;
    let mut request = Request {
        admission: Rc::new(admission),
        worker,
        parameters: Parameters {
            headers: &head.headers,
            query: &query,
        },
        resource,
        webhooks: s3.webhooks,
        ownership: s3.ownership,
        site_addresses: s3.site_addresses,
        deployer: s3.deployer,
        verified,
        body,
    };
    let span = runtime::trace::begin(protocol::trace::Side::Served, "s3", &operation);
    let done = operations::dispatch(operation, &mut request).await;
    span.over(0, 0);
    match done {
        Err(error)
            if reveals_missing_key(operation, &error) && !request.admission.may_list().await =>
        {
            Err(ErrorCode::AccessDenied.into())
        }
        Err(error) if error.code == ErrorCode::PreconditionFailed && error.extra.is_empty() => {
            Err(precondition_error(operation, &request))
        }
        done => done,
    }
}

/// The error for a failed write precondition. Metadata does not say which condition failed, but
/// clients need its name: Python's `s3fs` uses it to report that a file exists.
fn precondition_error(operation: Operation, request: &Request<'_>) -> S3Error {
    let creates = matches!(
        operation,
        Operation::PutObject | Operation::CopyObject | Operation::CompleteMultipartUpload
    );
    match request.parameters.header("if-match") {
        Ok(Some("*")) if creates => S3Error::new(ErrorCode::NoSuchKey).and("Key", request.key()),
        Ok(Some(_)) => conditions::failed("If-Match"),
        _ => conditions::failed("If-None-Match"),
    }
}

/// Refuses overrides of response headers in anonymous requests, so that nobody can change the
/// content type of a public object.
fn check_overrides(query: &Query<'_>) -> Result<(), S3Error> {
    match query.iter().find(|(name, _)| name.starts_with("response-")) {
        None => Ok(()),
        Some(_) => Err(S3Error::with(
            ErrorCode::InvalidRequest,
            "Request specific response headers cannot be used for anonymous GET requests.",
        )),
    }
}

/// Whether an error reveals that a key does not exist. Only callers that may list the bucket may
/// learn that.
fn reveals_missing_key(operation: Operation, error: &S3Error) -> bool {
    use Operation as O;
    matches!(error.code, ErrorCode::NoSuchKey | ErrorCode::NoSuchVersion)
        && matches!(
            operation,
            O::GetObject
                | O::HeadObject
                | O::GetObjectAcl
                | O::GetObjectAttributes
                | O::GetObjectTagging
        )
}
