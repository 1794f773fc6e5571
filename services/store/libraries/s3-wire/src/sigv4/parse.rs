//! Parses the signature of a request from the `Authorization` header or the query.

use super::{
    ACCESS_KEY_BYTES_MAX, ALGORITHM, Authorization, EXPIRES_S_MAX, PayloadHash, S3,
    SIGNED_HEADERS_MAX, STS, Scope, SignedRequest,
};
use crate::dates::{self, parse_amz_date, parse_http_date};
use crate::error::{ErrorCode, S3Error};
use crate::headers::{RequestView, optional};
use crate::query::Query;
use crate::sigv2::SignatureV2;
use crate::sts::SessionToken;
use sha2::{Digest, Sha256};
use std::borrow::Cow;

/// The API that a request is signed for.
#[derive(Clone, Copy)]
enum Api<'a> {
    /// The request declares the hash of its body.
    S3,
    /// The signature always covers the body.
    Sts { body: &'a [u8] },
}

impl Api<'_> {
    fn service(self) -> &'static str {
        match self {
            Self::S3 => S3,
            Self::Sts { .. } => STS,
        }
    }

    /// The payload hash in the canonical request, unless the request declares it.
    fn payload_text(self) -> Option<String> {
        match self {
            Self::S3 => None,
            Self::Sts { body } => Some(hex::encode(Sha256::digest(body))),
        }
    }
}

/// Determines the authentication of a request.
///
/// # Errors
/// As in AWS: `AuthorizationHeaderMalformed` or `AuthorizationQueryParametersError` with the
/// reason, `AccessDenied` without a date, `InvalidArgument` for two mechanisms at once or a
/// malformed `x-amz-content-sha256`, `InvalidRequest` for
/// a missing `x-amz-content-sha256`, `NotImplemented` for Version 4A, `InvalidToken` for a session
/// token that is malformed or belongs to another key, `InvalidURI` for a query that cannot be
/// decoded.
pub fn parse_authorization<'a>(view: &RequestView<'a>) -> Result<Authorization<'a>, S3Error> {
    let header = optional(view.headers, "authorization")?;
    // Percent-encoded parameter names are not recognised here, so such a request counts as
    // anonymous and is refused.
    let in_query = view.query.contains("X-Amz-") || view.query.contains("Signature=");
    let query = if in_query {
        Query::parse(view.query)?
    } else {
        Query::default()
    };
    let presigned = query.has("X-Amz-Algorithm")
        || query.has("X-Amz-Credential")
        || query.has("X-Amz-Signature");
    let version_2 = SignatureV2::is_in(&query);
    match header {
        Some(header) if presigned || version_2 => Err(S3Error::argument(
            "Only one auth mechanism allowed; only the X-Amz-Algorithm query parameter, Signature \
             query string parameter or the Authorization header should be specified",
            "Authorization",
            header,
        )),
        Some(header) => match header.strip_prefix("AWS ") {
            Some(credentials) => Ok(Authorization::V2 {
                signature: SignatureV2::from_header(credentials, view)?,
                payload: unsigned_payload(view)?,
            }),
            None => from_header(header, view, Api::S3).map(Authorization::Header),
        },
        None if presigned => from_query(&query, view, Api::S3).map(Authorization::Presigned),
        None if version_2 => Ok(Authorization::V2 {
            signature: SignatureV2::parse(&query)?,
            payload: unsigned_payload(view)?,
        }),
        None => Ok(Authorization::Anonymous {
            payload: unsigned_payload(view)?,
        }),
    }
}

/// Parses the signature of a call of STS with this body; `None` if it is not signed.
///
/// # Errors
/// As [`parse_authorization`].
pub fn parse_sts_signature<'a>(
    view: &RequestView<'a>,
    body: &[u8],
) -> Result<Option<SignedRequest<'a>>, S3Error> {
    let (query, api) = (Query::parse(view.query)?, Api::Sts { body });
    match optional(view.headers, "authorization")? {
        Some(header) => from_header(header, view, api).map(Some),
        None if query.has("X-Amz-Signature") => from_query(&query, view, api).map(Some),
        None => Ok(None),
    }
}

/// The declared payload hash of a request whose body is not covered by a signature.
fn unsigned_payload(view: &RequestView<'_>) -> Result<PayloadHash, S3Error> {
    match payload(content_sha256(view)?.unwrap_or("UNSIGNED-PAYLOAD"))? {
        PayloadHash::Streaming { signed: true, .. } => Err(S3Error::with(
            ErrorCode::InvalidRequest,
            "Signed chunks require a signed request",
        )),
        payload => Ok(payload),
    }
}

/// `Authorization: AWS4-HMAC-SHA256 Credential=…, SignedHeaders=…, Signature=…`
fn from_header<'a>(
    header: &'a str,
    view: &RequestView<'a>,
    api: Api<'_>,
) -> Result<SignedRequest<'a>, S3Error> {
    let malformed = |reason: &str| {
        let message = format!("The authorization header is malformed; {reason}");
        S3Error::with(ErrorCode::AuthorizationHeaderMalformed, message)
    };
    let (algorithm, fields) = header.split_once([' ', '\t']).unwrap_or((header, ""));
    match algorithm {
        ALGORITHM => {}
        other if other.starts_with("AWS4-ECDSA-") => return Err(version_4a()),
        _ => {
            return Err(S3Error::argument(
                "Unsupported Authorization Type",
                "Authorization",
                algorithm,
            ));
        }
    }
    let (mut credential, mut signed_headers, mut signature) = (None, None, None);
    for field in fields
        .split(',')
        .map(str::trim)
        .filter(|field| !field.is_empty())
    {
        let (name, value) = field
            .split_once('=')
            .ok_or_else(|| malformed("a field is not of the form name=value"))?;
        let slot = match name.trim() {
            "Credential" => &mut credential,
            "SignedHeaders" => &mut signed_headers,
            "Signature" => &mut signature,
            _ => {
                return Err(malformed(
                    "unknown field; expecting Credential, SignedHeaders and Signature",
                ));
            }
        };
        if slot.replace(value.trim()).is_some() {
            return Err(malformed("a field is repeated"));
        }
    }
    let credential = credential.ok_or_else(|| malformed("missing Credential"))?;
    let signed_headers = signed_headers.ok_or_else(|| malformed("missing SignedHeaders"))?;
    let signature = signature.ok_or_else(|| malformed("missing Signature"))?;
    let (access_key, scope) =
        parse_credential(Cow::Borrowed(credential), api.service()).map_err(|r| malformed(&r))?;
    check_signed_headers(signed_headers).map_err(malformed)?;
    let signature = parse_signature(signature).ok_or_else(|| {
        // AWS compares strings, so it treats a malformed signature as a wrong one.
        S3Error::new(ErrorCode::SignatureDoesNotMatch).and("SignatureProvided", signature)
    })?;
    let (timestamp, signed_at_s) = header_date(view)?;
    check_day(&timestamp, &scope).map_err(|reason| malformed(&reason))?;
    let token = optional(view.headers, "x-amz-security-token")?;
    let token = SessionToken::of_request(token, &access_key)?;
    let payload_text = match api.payload_text() {
        Some(text) => Cow::Owned(text),
        None => Cow::Borrowed(content_sha256(view)?.ok_or_else(|| {
            let message = "Missing required header for this request: x-amz-content-sha256";
            S3Error::with(ErrorCode::InvalidRequest, message)
        })?),
    };
    Ok(SignedRequest {
        access_key,
        token,
        scope,
        signed_headers: Cow::Borrowed(signed_headers),
        signature,
        timestamp,
        signed_at_s,
        payload: payload(&payload_text)?,
        payload_text,
        expires_s: None,
    })
}

/// The date of a header-authenticated request: `x-amz-date`, or else `Date`, in either format.
pub(crate) fn header_date<'a>(view: &RequestView<'a>) -> Result<(Cow<'a, str>, u64), S3Error> {
    let missing = || {
        let message = "AWS authentication requires a valid Date or x-amz-date header";
        S3Error::with(ErrorCode::AccessDenied, message)
    };
    let amz_date = optional(view.headers, "x-amz-date")?;
    let text = match amz_date {
        Some(text) => text,
        None => optional(view.headers, "date")?.ok_or_else(missing)?,
    };
    if let Some(seconds) = parse_amz_date(text) {
        return Ok((Cow::Borrowed(text), seconds));
    }
    let seconds = parse_http_date(text).ok_or_else(missing)?;
    Ok((Cow::Owned(dates::amz_date(seconds)), seconds))
}

/// `?X-Amz-Algorithm=…&X-Amz-Credential=…&X-Amz-Date=…&X-Amz-Expires=…` and so on.
fn from_query<'a>(
    query: &Query<'a>,
    view: &RequestView<'a>,
    api: Api<'_>,
) -> Result<SignedRequest<'a>, S3Error> {
    let malformed =
        |message: &str| S3Error::with(ErrorCode::AuthorizationQueryParametersError, message);
    let field = |name: &str| {
        query
            .get(name)
            .filter(|value| !value.is_empty())
            .ok_or_else(|| {
                malformed(
                    "Query-string authentication version 4 requires the X-Amz-Algorithm, \
                 X-Amz-Credential, X-Amz-Signature, X-Amz-Date, X-Amz-SignedHeaders, and \
                 X-Amz-Expires parameters.",
                )
            })
    };
    let (algorithm, credential) = (field("X-Amz-Algorithm")?, field("X-Amz-Credential")?);
    let (signature, timestamp) = (field("X-Amz-Signature")?, field("X-Amz-Date")?);
    let (signed_headers, expires) = (field("X-Amz-SignedHeaders")?, field("X-Amz-Expires")?);
    match algorithm {
        ALGORITHM => {}
        other if other.starts_with("AWS4-ECDSA-") => return Err(version_4a()),
        _ => {
            let message = "X-Amz-Algorithm only supports \"AWS4-HMAC-SHA256\"";
            return Err(malformed(message));
        }
    }
    let (access_key, scope) = parse_credential(Cow::Owned(credential.to_owned()), api.service())
        .map_err(|reason| {
            malformed(&format!(
                "Error parsing the X-Amz-Credential parameter; {reason}"
            ))
        })?;
    check_signed_headers(signed_headers).map_err(malformed)?;
    let signed_at_s = parse_amz_date(timestamp).ok_or_else(|| {
        malformed("X-Amz-Date must be in the ISO8601 Long Format \"yyyyMMdd'T'HHmmss'Z'\"")
    })?;
    check_day(timestamp, &scope).map_err(|reason| malformed(&reason))?;
    let expires_s = parse_expires(expires).map_err(malformed)?;
    let in_header = optional(view.headers, "x-amz-security-token")?;
    let token = in_header.or_else(|| query.get("X-Amz-Security-Token"));
    let token = SessionToken::of_request(token, &access_key)?;
    let signature = parse_signature(signature).ok_or_else(|| {
        S3Error::new(ErrorCode::SignatureDoesNotMatch).and("SignatureProvided", signature)
    })?;
    // The body is usually unknown when a URL is presigned. Otherwise its hash is in the query or in
    // a signed header.
    let declared = query.get("X-Amz-Content-Sha256").map(str::to_owned);
    let payload_text = match api.payload_text().or(declared) {
        Some(text) => Cow::Owned(text),
        None => Cow::Borrowed(content_sha256(view)?.unwrap_or("UNSIGNED-PAYLOAD")),
    };
    Ok(SignedRequest {
        access_key,
        token,
        scope,
        signed_headers: Cow::Owned(signed_headers.to_owned()),
        signature,
        timestamp: Cow::Owned(timestamp.to_owned()),
        signed_at_s,
        payload: payload(&payload_text)?,
        payload_text,
        expires_s: Some(expires_s),
    })
}

/// Splits `AKID/20130524/us-east-1/s3/aws4_request` from the right. Errors contain the reason with
/// AWS's message.
pub(super) fn parse_credential<'a>(
    credential: Cow<'a, str>,
    own_service: &'static str,
) -> Result<(Cow<'a, str>, Scope<'a>), String> {
    let expected = || {
        "the Credential is mal-formed; expecting \
         \"<YOUR-AKID>/YYYYMMDD/REGION/SERVICE/aws4_request\"."
            .to_owned()
    };
    let mut parts = credential.rsplitn(5, '/');
    let (end, service) = (parts.next(), parts.next());
    let (region, date, access_key) = (parts.next(), parts.next(), parts.next());
    let (Some(end), Some(service), Some(region), Some(date), Some(access_key)) =
        (end, service, region, date, access_key)
    else {
        return Err(expected());
    };
    let key_fits = (1..=ACCESS_KEY_BYTES_MAX).contains(&access_key.len());
    let date_fits = date.len() == 8 && date.bytes().all(|byte| byte.is_ascii_digit());
    // MinIO's clients sign calls of STS without a region.
    let lacks_region = region.is_empty() && own_service == S3;
    if !key_fits || lacks_region || region.len() > 64 {
        return Err(expected());
    }
    if !date_fits {
        return Err(format!(
            "incorrect date format \"{date}\". This date in the credential must be in the format \
             \"yyyyMMdd\"."
        ));
    }
    if service != own_service {
        return Err(format!(
            "incorrect service \"{service}\". This endpoint belongs to \"{own_service}\"."
        ));
    }
    if end != "aws4_request" {
        return Err(format!(
            "incorrect terminal \"{end}\". This endpoint uses \"aws4_request\"."
        ));
    }
    // Slice by offset, which works for both borrowed and owned strings.
    let date_start = access_key.len() + 1;
    let region_start = date_start + 9;
    let region_end = region_start + region.len();
    let cut = |from: usize, to: usize| match &credential {
        Cow::Borrowed(text) => text.get(from..to).map(Cow::Borrowed),
        Cow::Owned(text) => text.get(from..to).map(|part| Cow::Owned(part.to_owned())),
    };
    let access_key = cut(0, date_start - 1).ok_or_else(expected)?;
    let date = cut(date_start, region_start - 1).ok_or_else(expected)?;
    let region = cut(region_start, region_end).ok_or_else(expected)?;
    Ok((
        access_key,
        Scope {
            date,
            region,
            service: own_service,
        },
    ))
}

/// The signing key is derived for the date of the scope, so this date must be the request's date.
pub(super) fn check_day(timestamp: &str, scope: &Scope<'_>) -> Result<(), String> {
    match timestamp.get(..8) {
        Some(day) if day == scope.date => Ok(()),
        day => Err(format!(
            "Invalid credential date \"{}\". This date is not the same as X-Amz-Date: \"{}\".",
            scope.date,
            day.unwrap_or_default()
        )),
    }
}

/// Checks that the list has lower-case header names and is short enough, because each name requires
/// a scan of the headers.
fn check_signed_headers(list: &str) -> Result<(), &'static str> {
    let token = |byte: u8| {
        byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"!#$%&'*+-.^_`|~".contains(&byte)
    };
    let mut count = 0_usize;
    for name in list.split(';') {
        count += 1;
        if name.is_empty() || !name.bytes().all(token) {
            return Err(
                "SignedHeaders must be header names in lower case, separated by semicolons",
            );
        }
    }
    if count > SIGNED_HEADERS_MAX {
        Err("SignedHeaders lists too many headers")
    } else {
        Ok(())
    }
}

/// 64 lower-case hexadecimal digits.
pub(super) fn parse_signature(text: &str) -> Option<[u8; 32]> {
    let mut signature = [0; 32];
    base16ct::lower::decode(text, &mut signature)
        .ok()?
        .try_into()
        .ok()
}

/// `X-Amz-Expires`, from 1 to [`EXPIRES_S_MAX`].
fn parse_expires(text: &str) -> Result<u64, &'static str> {
    let digits = text.trim_prefix('-');
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err("X-Amz-Expires should be a number");
    }
    if digits.len() < text.len() {
        return Err("X-Amz-Expires must be non-negative");
    }
    match text.parse::<u64>() {
        Ok(0) => Err("X-Amz-Expires must be at least 1"),
        Ok(seconds) if seconds <= EXPIRES_S_MAX => Ok(seconds),
        _ => Err(
            "X-Amz-Expires must be less than a week (in seconds); that is, the given \
                  X-Amz-Expires must be less than 604800 seconds",
        ),
    }
}

/// The `x-amz-content-sha256` header, which must not be repeated.
fn content_sha256<'a>(view: &RequestView<'a>) -> Result<Option<&'a str>, S3Error> {
    optional(view.headers, "x-amz-content-sha256")
}

/// Parses the value of `x-amz-content-sha256`.
fn payload(text: &str) -> Result<PayloadHash, S3Error> {
    match text {
        "UNSIGNED-PAYLOAD" => Ok(PayloadHash::Unsigned),
        "STREAMING-AWS4-HMAC-SHA256-PAYLOAD" => Ok(PayloadHash::Streaming {
            signed: true,
            trailer: false,
        }),
        "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER" => Ok(PayloadHash::Streaming {
            signed: true,
            trailer: true,
        }),
        "STREAMING-UNSIGNED-PAYLOAD-TRAILER" => Ok(PayloadHash::Streaming {
            signed: false,
            trailer: true,
        }),
        other if other.starts_with("STREAMING-AWS4-ECDSA-") => Err(version_4a()),
        other => match base16ct::mixed::decode(other, &mut [0; 32]).map(<[u8; 32]>::try_from) {
            Ok(Ok(hash)) => Ok(PayloadHash::Signed(hash)),
            _ => Err(S3Error::argument(
                "x-amz-content-sha256 must be UNSIGNED-PAYLOAD, \
                 STREAMING-AWS4-HMAC-SHA256-PAYLOAD, \
                 STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER, \
                 STREAMING-UNSIGNED-PAYLOAD-TRAILER or a valid sha256 value.",
                "x-amz-content-sha256",
                other,
            )),
        },
    }
}

/// The error for Version 4A, which signs for several regions with elliptic curves.
fn version_4a() -> S3Error {
    S3Error::not_implemented("Algorithm", "AWS4-ECDSA-P256-SHA256")
}
