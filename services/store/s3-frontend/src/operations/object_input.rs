//! The parameters that describe a new object: the headers to store, its tags, its object lock and
//! its encryption. PutObject, PostObject, CopyObject and CreateMultipartUpload have them in common.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutObject.html>

use super::object_attributes::{HOLD, MODE, UNTIL, check_future, mode_to_metadata};
use crate::parameters::Parameters;
use protocol::metadata::{ACCESS_LIST, Attributes, HEADERS_BYTES_MAX, Retention};
use s3_wire::checksum::Expected;
use s3_wire::dates::parse_iso8601;
use s3_wire::encryption::{Requested, requested};
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::headers::{STORAGE_CLASS, storage_class, stored_content_encoding, user_metadata};
use s3_wire::settings::{REDIRECT_LOCATION, check_redirect_location};
use s3_wire::tags;
use s3_wire::xml::{LegalHold, LockMode};

/// The content type that S3 gives to an object without one.
const DEFAULT_CONTENT_TYPE: &str = "binary/octet-stream";
/// The standard HTTP headers that are stored with an object and returned with it.
const STORED: [&str; 6] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-type",
    "expires",
];

/// The description of a new object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ObjectInput {
    /// The headers to store with the object, names in lower case.
    pub(super) headers: Vec<(String, String)>,
    /// Tags, retention and legal hold.
    pub(super) attributes: Attributes,
    /// The encryption at rest that the client asks for.
    pub(super) encryption: Requested,
}

impl ObjectInput {
    /// `now_s` is the current time, used to check that retention ends in the future.
    ///
    /// # Errors
    /// `MetadataTooLarge`; `InvalidRequest` for repeated headers or values that are not UTF-8;
    /// `InvalidRedirectLocation`; `InvalidArgument` for invalid values, or if only one of retention
    /// mode and date is present; the errors of [`tags::from_header`] and [`requested`].
    pub(super) fn parse(parameters: Parameters<'_>, now_s: u64) -> Result<Self, S3Error> {
        Ok(Self {
            headers: stored_headers(parameters)?,
            attributes: Attributes {
                tags: match parameters.header("x-amz-tagging")? {
                    Some(header) => tags::from_header(header)?,
                    None => Vec::new(),
                },
                retention: retention(parameters, now_s)?,
                legal_hold: legal_hold(parameters)?,
            },
            encryption: requested(parameters.headers)?,
        })
    }

    /// The headers that, as in S3, a copy does not inherit from its source.
    pub(super) fn non_inherited_headers(&self) -> impl Iterator<Item = &(String, String)> {
        self.headers
            .iter()
            .filter(|(name, _)| is_non_inherited(name))
    }

    /// Object lock keeps an object for years, so its bytes must arrive undamaged: the client must
    /// send a digest.
    ///
    /// # Errors
    /// `InvalidRequest` for an upload with object lock and without a digest.
    pub(super) fn check_digest(&self, digests: &Expected) -> Result<(), S3Error> {
        let has_digest = digests.content_md5.is_some() || digests.algorithm().is_some();
        let Attributes {
            retention,
            legal_hold,
            ..
        } = &self.attributes;
        if has_digest || (retention.is_none() && legal_hold.is_none()) {
            return Ok(());
        }
        let message = "Content-MD5 OR x-amz-checksum- HTTP header is required for Put Object requests with \
                       Object Lock parameters";
        Err(S3Error::with(ErrorCode::InvalidRequest, message))
    }
}

/// Whether a copy omits this stored header of its source.
pub(super) fn is_non_inherited(name: &str) -> bool {
    matches!(name, REDIRECT_LOCATION | STORAGE_CLASS | ACCESS_LIST)
}

fn stored_headers(parameters: Parameters<'_>) -> Result<Vec<(String, String)>, S3Error> {
    let mut stored = Vec::new();
    for name in STORED {
        let value = parameters.header(name)?.map(str::to_owned);
        let value = match name {
            "content-encoding" => value.and_then(|v| stored_content_encoding(&v)),
            "content-type" => value.or_else(|| Some(DEFAULT_CONTENT_TYPE.to_owned())),
            _ => value,
        };
        stored.extend(value.map(|value| (name.to_owned(), value)));
    }
    if let Some(class) = storage_class(parameters.header(STORAGE_CLASS)?.unwrap_or_default())? {
        stored.push((STORAGE_CLASS.to_owned(), class.to_owned()));
    }
    if let Some(location) = parameters.header(REDIRECT_LOCATION)? {
        check_redirect_location(location)?;
        stored.push((REDIRECT_LOCATION.to_owned(), location.to_owned()));
    }
    for (name, value) in user_metadata(parameters.headers)? {
        stored.push((format!("x-amz-meta-{name}"), value));
    }
    let bytes: usize = stored
        .iter()
        .map(|(name, value)| name.len() + value.len())
        .sum();
    if bytes > HEADERS_BYTES_MAX {
        return Err(ErrorCode::MetadataTooLarge.into());
    }
    Ok(stored)
}

fn retention(parameters: Parameters<'_>, now_s: u64) -> Result<Option<Retention>, S3Error> {
    let (mode, until) = match (parameters.header(MODE)?, parameters.header(UNTIL)?) {
        (None, None) => return Ok(None),
        (Some(mode), Some(until)) => (mode, until),
        (mode, _) => {
            let message = "x-amz-object-lock-retain-until-date and x-amz-object-lock-mode must both be supplied";
            let missing = if mode.is_some() { UNTIL } else { MODE };
            return Err(S3Error::argument(message, missing, ""));
        }
    };
    let known = LockMode::from_name(mode);
    let known =
        known.ok_or_else(|| S3Error::argument("Unknown wormMode directive.", MODE, mode))?;
    let until_s = parse_iso8601(until).ok_or_else(|| {
        let message = "The retain until date must be provided in ISO 8601 format";
        S3Error::argument(message, UNTIL, until)
    })?;
    check_future(now_s, until_s)?;
    Ok(Some(Retention {
        mode: mode_to_metadata(known),
        until_ms: until_s.saturating_mul(1_000),
    }))
}

fn legal_hold(parameters: Parameters<'_>) -> Result<Option<bool>, S3Error> {
    let Some(header) = parameters.header(HOLD)? else {
        return Ok(None);
    };
    match LegalHold::from_name(header) {
        Some(hold) => Ok(Some(hold.on)),
        None => Err(S3Error::argument(
            "Legal Hold must be either of 'ON' or 'OFF'",
            HOLD,
            header,
        )),
    }
}
