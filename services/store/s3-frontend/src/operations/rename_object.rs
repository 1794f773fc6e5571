//! RenameObject: changes the key of an object within its bucket, atomically. AWS supports this for
//! directory buckets; here it works in all buckets that never had versioning.
//!
//! The source is a URL-encoded key. The form `/bucket/key`, which some clients send, is accepted
//! too.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_RenameObject.html>

use crate::parameters::Parameters;
use crate::request::Request;
use http::StatusCode;
use object_http::access::{RequiredRight, Target, delete_action, get_action};
use object_http::leading_slashes;
use object_http::metadata::Failure;
use object_http::response::{self, Response};
use protocol::metadata::request::RenameObject;
use protocol::metadata::{Conditions, MetadataError, TOKEN_BYTES_MAX};
use s3_wire::conditions::unquoted;
use s3_wire::dates::parse_http_date;
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::names::check_key;
use s3_wire::policy;
use s3_wire::query::decode;
use s3_wire::routing::Operation;

const SOURCE: &str = "x-amz-rename-source";
const TOKEN: &str = "x-amz-client-token";
/// `If-Match`, `If-None-Match`, `If-Modified-Since`, `If-Unmodified-Since`.
type ConditionNames = [&'static str; 4];
const SOURCE_CONDITIONS: ConditionNames = [
    "x-amz-rename-source-if-match",
    "x-amz-rename-source-if-none-match",
    "x-amz-rename-source-if-modified-since",
    "x-amz-rename-source-if-unmodified-since",
];
const DESTINATION_CONDITIONS: ConditionNames = [
    "if-match",
    "if-none-match",
    "if-modified-since",
    "if-unmodified-since",
];

/// The parameters of RenameObject.
#[derive(Debug)]
pub(super) struct Input {
    source: String,
    source_conditions: Conditions,
    conditions: Conditions,
    token: Option<String>,
}

impl Input {
    pub(super) fn parse(parameters: Parameters<'_>, bucket_name: &str) -> Result<Self, S3Error> {
        Ok(Self {
            source: source(parameters, bucket_name)?,
            source_conditions: conditions(parameters, SOURCE_CONDITIONS)?,
            conditions: conditions(parameters, DESTINATION_CONDITIONS)?,
            token: token(parameters)?,
        })
    }
}

/// Handles a RenameObject request.
pub(super) async fn rename_object(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let mut input = Input::parse(request.parameters, request.bucket_name())?;
    leading_slashes::resolve(request.worker, request.bucket_name(), &mut input.source).await?;
    // A rename must not let a caller read, delete or write an object without that permission.
    let put = policy::action(Operation::PutObject, false).unwrap_or_default();
    let source = input.source.as_str();
    let actions = [
        (RequiredRight::Read, get_action(false), source),
        (RequiredRight::Write, delete_action(false), source),
        (RequiredRight::Write, put, request.key()),
    ];
    for (required, action, key) in actions {
        let target = Target::Object {
            action,
            key: Some(key.to_owned()),
            version: None,
        };
        request.admission.check_action(target, required).await?;
    }
    let change = RenameObject {
        bucket: request.admission.bucket()?.id,
        source: input.source.clone(),
        key: request.key().to_owned(),
        source_conditions: input.source_conditions,
        conditions: input.conditions,
        token: input.token,
    };
    match request.admission.write(change).await {
        Ok(_) => Ok(response::empty(StatusCode::OK)),
        Err(Failure::Metadata(MetadataError::NoSuchKey)) => {
            Err(S3Error::new(ErrorCode::NoSuchKey).and("Key", input.source))
        }
        Err(failure) => Err(failure.into()),
    }
}

fn source(parameters: Parameters<'_>, bucket_name: &str) -> Result<String, S3Error> {
    let header = parameters.header(SOURCE)?.unwrap_or_default();
    let bad = || {
        let message =
            "The header x-amz-rename-source must hold the URL-encoded key of the object to rename";
        S3Error::argument(message, SOURCE, header)
    };
    let decoded = decode(header, false).map_err(|_| bad())?;
    let with_bucket = decoded
        .strip_prefix('/')
        .and_then(|path| path.strip_prefix(bucket_name)?.strip_prefix('/'));
    let key = with_bucket.unwrap_or(&decoded);
    if key.is_empty() {
        return Err(bad());
    }
    check_key(key)?;
    Ok(key.to_owned())
}

fn conditions(parameters: Parameters<'_>, names: ConditionNames) -> Result<Conditions, S3Error> {
    let [matching, none, modified, unmodified] = names;
    let etag = |name: &'static str| match parameters.header(name)? {
        // AWS does not support lists of entity tags for writes.
        Some(list) if list.contains(',') => Err(S3Error::not_implemented("Header", name)),
        tag => Ok(tag.map(|tag| unquoted(tag).to_owned())),
    };
    let date = |name: &'static str| {
        let text = parameters.header(name)?;
        text.map(|text| {
            parse_http_date(text).ok_or_else(|| S3Error::argument("Invalid HTTP date", name, text))
        })
        .transpose()
    };
    Ok(Conditions {
        if_match: etag(matching)?,
        if_none_match: etag(none)?,
        if_modified_since_s: date(modified)?,
        if_unmodified_since_s: date(unmodified)?,
    })
}

fn token(parameters: Parameters<'_>) -> Result<Option<String>, S3Error> {
    let Some(token) = parameters.header(TOKEN)? else {
        return Ok(None);
    };
    let is_token =
        token.len() <= TOKEN_BYTES_MAX && token.bytes().all(|byte| byte.is_ascii_graphic());
    if !is_token {
        let message = "A client token has at most 64 printable ASCII characters";
        return Err(S3Error::argument(message, TOKEN, token));
    }
    Ok(Some(token.to_owned()).filter(|token| !token.is_empty()))
}
