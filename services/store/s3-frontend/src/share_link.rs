//! `POST /_link`: exchanges the token of a share link for temporary credentials that read its file
//! or folder. Their parent is the link's key, so they end with the link.

use crate::body::frames::Frames;
use crate::request::record;
use http::Method;
use members::link::{self, ShareLink, TOKEN_BYTES};
use object_http::metadata::Failure;
use object_http::parsed_request::ParsedRequest;
use object_http::response::{self, Chunk, Response, ResponseBody};
use object_http::traffic::RequestRecord;
use protocol::metadata::{MetadataError, request};
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::sts::Session;
use serde_json::json;

/// Long enough for a large folder on a slow line.
const CREDENTIALS_LIFETIME_S: u64 = 24 * 3_600;

/// Whether a request opens a link. `_link` is not a valid bucket name.
pub(crate) fn is_request(parsed: &ParsedRequest) -> bool {
    let head = &parsed.head;
    head.method == Method::POST && head.uri.path() == "/_link" && parsed.host_bucket.is_none()
}

/// Responds to a request for which [`is_request`] holds.
pub(crate) async fn respond(
    parsed: &ParsedRequest,
    body: &mut Frames,
    request_id: &str,
) -> (Response, RequestRecord) {
    let opened = open(parsed, body).await;
    let mut response = opened.unwrap_or_else(|error| response::error(error, request_id, false));
    response::set(&mut response, "cache-control", "no-store");
    let mut record = record(parsed);
    record.operation = "OpenLink";
    (response, record)
}

async fn open(parsed: &ParsedRequest, body: &mut Frames) -> Result<Response, S3Error> {
    // A visitor does not learn why a link has ended.
    let ended = || S3Error::with(ErrorCode::AccessDenied, "The link is not valid.");
    let worker = &parsed.worker;
    let token = body.collect(TOKEN_BYTES).await.map_err(|_| ended())?;
    let name = link::entry_name(&String::from_utf8_lossy(&token)).ok_or_else(ended)?;
    let entry = worker.metadata.request(request::VaultEntry { name }, 0);
    let entry = entry.await.map_err(Failure::from)?.0.ok_or_else(ended)?;
    let link: ShareLink = serde_json::from_slice(&entry.value).map_err(|_| ended())?;
    let found = worker.authorize(Some(&link.access_key), Some(&link.bucket));
    let found = match found.await {
        Err(MetadataError::NoSuchAccessKey) => return Err(ended()),
        found => found.map_err(Failure::from)?,
    };
    // `self-service` writes the record, and must not obtain credentials of an operator's key.
    let user = found.user.as_ref().filter(|user| user.ceiling.is_some());
    let (Some(key), Some(user), true) = (&found.key, user, found.rights.read) else {
        return Err(ended());
    };
    let session = Session {
        access_key: format!("TS{}", hex::encode_upper(runtime::random::<9>())),
        parent: key.access_key.clone(),
        expires_s: worker.now_s().saturating_add(CREDENTIALS_LIFETIME_S),
        name: "link".into(),
        policies: vec![link.policy(stored_sites::PREFIX)],
    };
    let credentials = session.issue(&key.secret_key);
    let fields = json!({
        "bucket": link.bucket, "path": link.path, "is_folder": link.is_folder(),
        "expires_ms": user.expires_ms, "region": worker.region,
        "access_key": credentials.session.access_key, "secret_key": credentials.secret_key,
        "session_token": credentials.token,
    });
    let mut response = Response::new(ResponseBody::of(Chunk::Bytes(fields.to_string().into())));
    response::set(&mut response, "content-type", "application/json");
    Ok(response)
}
