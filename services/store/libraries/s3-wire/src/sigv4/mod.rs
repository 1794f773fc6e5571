//! AWS Signature Version 4 for S3: in the header, in presigned URLs, and the seed of signed chunks.
//!
//! A server calls [`parse_authorization`], finds the secret of [`SignedRequest::access_key`], takes
//! the [`SigningKey`] of [`SignedRequest::scope_date`] from its cache (or derives it), and calls
//! [`verify`]. [`Verified`] contains the checks that remain for the body. [`client`] signs
//! requests.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/sig-v4-authenticating-requests.html>

mod canonical;
mod chunks;
pub mod client;
mod form;
mod parse;
#[cfg(test)]
mod tests;

pub use chunks::ChunkContext;
pub use form::FormSignature;
pub(crate) use parse::header_date;
pub use parse::{parse_authorization, parse_sts_signature};

use crate::dates;
use crate::error::{ErrorCode, S3Error};
use crate::headers::RequestView;
use crate::sigv2::SignatureV2;
use crate::sts::SessionToken;
use canonical::PathForm;
use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};
use std::borrow::Cow;
use subtle::ConstantTimeEq;

/// The maximum number of seconds between the request's date and the server's time, in either
/// direction.
pub const SKEW_S_MAX: u64 = 15 * 60;
/// The longest validity of a presigned URL, in seconds: one week.
pub const EXPIRES_S_MAX: u64 = 604_800;
/// The maximum number of headers that a signature may list.
pub const SIGNED_HEADERS_MAX: usize = 128;
/// The maximum size in bytes of an access key in a request.
pub const ACCESS_KEY_BYTES_MAX: usize = 128;

/// The algorithm's name at the start of the header and of the string to sign.
const ALGORITHM: &str = "AWS4-HMAC-SHA256";
/// The services in a credential scope.
const S3: &str = "s3";
const STS: &str = "sts";

/// How the request protects its body: the value of `x-amz-content-sha256`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PayloadHash {
    /// `UNSIGNED-PAYLOAD`: the signature does not cover the body.
    Unsigned,
    /// The SHA-256 of the whole body.
    Signed([u8; 32]),
    /// The body is `aws-chunked`.
    Streaming {
        /// Whether each chunk (and the trailer) has a signature.
        signed: bool,
        /// Whether a trailer with checksums follows the last chunk.
        trailer: bool,
    },
}

/// The authentication of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Authorization<'a> {
    /// None.
    Anonymous {
        /// The payload hash mode; never signed chunks.
        payload: PayloadHash,
    },
    /// In the `Authorization` header.
    Header(SignedRequest<'a>),
    /// In the URL's parameters.
    Presigned(SignedRequest<'a>),
    /// In the header or in the URL's parameters, with Signature Version 2.
    V2 {
        /// The parsed signature.
        signature: SignatureV2,
        /// The payload hash mode; never signed chunks, because Version 2 does not sign the body.
        payload: PayloadHash,
    },
}

impl<'a> Authorization<'a> {
    /// The parsed Version 4 signature; `None` for other requests.
    pub fn signed(&self) -> Option<&SignedRequest<'a>> {
        match self {
            Authorization::Anonymous { .. } | Authorization::V2 { .. } => None,
            Authorization::Header(signed) | Authorization::Presigned(signed) => Some(signed),
        }
    }

    /// The access key; `None` for an anonymous request.
    pub fn access_key(&self) -> Option<&str> {
        match self {
            Authorization::V2 { signature, .. } => Some(signature.access_key()),
            _ => self.signed().map(SignedRequest::access_key),
        }
    }

    /// How the request protects its body.
    pub fn payload(&self) -> PayloadHash {
        match self {
            Authorization::Anonymous { payload } | Authorization::V2 { payload, .. } => *payload,
            Authorization::Header(signed) | Authorization::Presigned(signed) => signed.payload,
        }
    }
}

/// A parsed signature, not verified. All fields are well-formed and within limits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedRequest<'a> {
    access_key: Cow<'a, str>,
    token: Option<Box<SessionToken>>,
    scope: Scope<'a>,
    /// In lower case, joined by `;`.
    signed_headers: Cow<'a, str>,
    signature: [u8; 32],
    /// `20130524T000000Z`, and the same time in seconds.
    timestamp: Cow<'a, str>,
    signed_at_s: u64,
    payload: PayloadHash,
    /// The payload hash as written, which is a line of the canonical request.
    payload_text: Cow<'a, str>,
    /// In seconds; only for presigned requests.
    expires_s: Option<u64>,
}

/// The credential scope without the access key. The service and the terminator
/// (`aws4_request`) are already checked.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Scope<'a> {
    date: Cow<'a, str>,
    region: Cow<'a, str>,
    service: &'static str,
}

impl SignedRequest<'_> {
    /// The access key in the request.
    pub fn access_key(&self) -> &str {
        &self.access_key
    }

    /// The session token of temporary credentials.
    pub fn session_token(&self) -> Option<&SessionToken> {
        self.token.as_deref()
    }

    /// Derives the signing key for the scope that the request names.
    pub fn signing_key(&self, secret_key: &str) -> SigningKey {
        let scope = &self.scope;
        SigningKey::derive_for(secret_key, &scope.date, &scope.region, scope.service)
    }

    /// The date for deriving the signing key, `YYYYMMDD`.
    pub fn scope_date(&self) -> &str {
        &self.scope.date
    }

    /// The region of the signature; [`verify`] checks it.
    pub fn region(&self) -> &str {
        &self.scope.region
    }

    /// The time of signing, by the client's clock.
    pub fn signed_at_s(&self) -> u64 {
        self.signed_at_s
    }
}

/// A secret's signing key for one day and region. It should be cached, because deriving it costs
/// more than computing a signature.
#[derive(Clone)]
pub struct SigningKey {
    /// The hash states after the inner and outer padding, which saves two compressions per
    /// signature.
    mac: Hmac<Sha256>,
}

impl SigningKey {
    /// Derives the key for `date` (`YYYYMMDD`) in `region`.
    pub fn derive(secret_key: &str, date: &str, region: &str) -> SigningKey {
        SigningKey::derive_for(secret_key, date, region, S3)
    }

    fn derive_for(secret_key: &str, date: &str, region: &str, service: &str) -> SigningKey {
        let mut secret = Vec::with_capacity(4 + secret_key.len());
        secret.extend_from_slice(b"AWS4");
        secret.extend_from_slice(secret_key.as_bytes());
        let mut key = SigningKey::new(&secret);
        for step in [date, region, service, "aws4_request"] {
            key = SigningKey::new(&key.sign(step.as_bytes()));
        }
        key
    }

    pub(crate) fn new(key: &[u8]) -> SigningKey {
        #[allow(clippy::expect_used, reason = "HMAC takes keys of every length")]
        let mac = Hmac::new_from_slice(key).expect("HMAC takes keys of every length");
        SigningKey { mac }
    }

    /// HMAC-SHA-256 of `text` under this key.
    pub(crate) fn sign(&self, text: &[u8]) -> [u8; 32] {
        let mut mac = self.mac.clone();
        mac.update(text);
        mac.finalize().into_bytes().into()
    }
}

impl std::fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SigningKey") // never the key
    }
}

/// The body checks still required after signature verification.
#[derive(Clone, Debug)]
pub struct Verified {
    /// The body must match this hash.
    pub payload: PayloadHash,
    /// For signed chunks: lets [`crate::aws_chunked::Decoder`] verify them.
    pub chunks: Option<ChunkContext>,
}

/// Verifies the signature of `request`, which must have been parsed from `view`.
///
/// `key` must be derived for [`SignedRequest::scope_date`] and `region`; `now_s` is the server's
/// time. Signatures are compared in constant time.
///
/// # Errors
/// In AWS's order: the wrong region (`AuthorizationHeaderMalformed` or
/// `AuthorizationQueryParametersError`, with `Region`, which SDKs use for a retry); a date too far
/// from the server's time (`RequestTimeTooSkewed`), or a URL that has expired or is not valid yet
/// (`AccessDenied`); a relevant header that is not signed (`AccessDenied` with `HeadersNotSigned`);
/// `SignatureDoesNotMatch` with the server's canonical request and string to sign.
pub fn verify(
    request: &SignedRequest<'_>,
    view: &RequestView<'_>,
    key: &SigningKey,
    region: &str,
    now_s: u64,
) -> Result<Verified, S3Error> {
    check_region(request, region)?;
    match request.expires_s {
        None => check_skew(request.signed_at_s, now_s)?,
        Some(expires_s) => check_expiry(request, expires_s, now_s)?,
    }
    check_coverage(request, view)?;

    let mut canonical = canonical::request(request, view, PathForm::Canonical)?;
    let mut to_sign = string_to_sign(&request.timestamp, &request.scope, &canonical);
    let mut matches = key.sign(to_sign.as_bytes()).ct_eq(&request.signature);
    if !bool::from(matches) {
        // Some clients sign the path as they send it, even where AWS would encode it differently
        // (`!`, `%7E`, lower-case hexadecimal digits). That is equally secure, because the
        // signature covers the exact bytes of the request.
        let as_sent = canonical::request(request, view, PathForm::AsSent)?;
        if as_sent != canonical {
            let other = string_to_sign(&request.timestamp, &request.scope, &as_sent);
            matches = key.sign(other.as_bytes()).ct_eq(&request.signature);
        }
    }
    if !bool::from(matches) {
        return Err(mismatch(
            request,
            std::mem::take(&mut to_sign),
            std::mem::take(&mut canonical),
        ));
    }
    let chunks = match request.payload {
        PayloadHash::Streaming { signed: true, .. } => Some(ChunkContext::new(
            key.clone(),
            &request.timestamp,
            &scope_text(&request.scope),
            request.signature,
        )),
        _ => None,
    };
    Ok(Verified {
        payload: request.payload,
        chunks,
    })
}

/// Checks the region in the scope.
fn check_region(request: &SignedRequest<'_>, region: &str) -> Result<(), S3Error> {
    if request.scope.region == region {
        return Ok(());
    }
    let reason = format!(
        "the region '{}' is wrong; expecting '{region}'",
        request.scope.region
    );
    let error = match request.expires_s {
        None => S3Error::with(
            ErrorCode::AuthorizationHeaderMalformed,
            format!("The authorization header is malformed; {reason}"),
        ),
        Some(_) => S3Error::with(
            ErrorCode::AuthorizationQueryParametersError,
            format!("Error parsing the X-Amz-Credential parameter; {reason}"),
        ),
    };
    Err(error.and("Region", region))
}

/// Checks that a header-authenticated request is recent, which limits replay attacks.
pub(crate) fn check_skew(signed_at_s: u64, now_s: u64) -> Result<(), S3Error> {
    if now_s.abs_diff(signed_at_s) <= SKEW_S_MAX {
        return Ok(());
    }
    Err(S3Error::new(ErrorCode::RequestTimeTooSkewed)
        .and("RequestTime", dates::amz_date(signed_at_s))
        .and("ServerTime", dates::iso8601(now_s.saturating_mul(1000)))
        .and(
            "MaxAllowedSkewMilliseconds",
            (SKEW_S_MAX * 1000).to_string(),
        ))
}

/// Checks that a presigned request is within its validity period.
fn check_expiry(request: &SignedRequest<'_>, expires_s: u64, now_s: u64) -> Result<(), S3Error> {
    if request.signed_at_s > now_s.saturating_add(SKEW_S_MAX) {
        return Err(
            S3Error::with(ErrorCode::AccessDenied, "Request is not yet valid")
                .and("X-Amz-Date", request.timestamp.as_ref())
                .and("ServerTime", dates::iso8601(now_s.saturating_mul(1000))),
        );
    }
    let end_s = request.signed_at_s.saturating_add(expires_s);
    if now_s > end_s {
        return Err(
            S3Error::with(ErrorCode::AccessDenied, "Request has expired")
                .and("X-Amz-Expires", expires_s.to_string())
                .and("Expires", dates::iso8601(end_s.saturating_mul(1000)))
                .and("ServerTime", dates::iso8601(now_s.saturating_mul(1000))),
        );
    }
    Ok(())
}

/// Checks that `host` and every `x-amz-*` header are signed; otherwise an attacker on the network
/// could have added them.
///
/// Two headers are exempt because the signature covers their values anyway: `x-amz-content-sha256`
/// is the last line of the canonical request, and `x-amz-date` is a line of the string to sign.
fn check_coverage(request: &SignedRequest<'_>, view: &RequestView<'_>) -> Result<(), S3Error> {
    let is_signed = |name: &str| {
        request
            .signed_headers
            .split(';')
            .any(|signed| signed == name)
    };
    let mut unsigned: Vec<&str> = Vec::new();
    if !is_signed("host") {
        unsigned.push("host");
    }
    view.headers.each(&mut |name, _| {
        let must_be_signed =
            name.starts_with("x-amz-") && !matches!(name, "x-amz-content-sha256" | "x-amz-date");
        if must_be_signed && unsigned.len() < SIGNED_HEADERS_MAX && !is_signed(name) {
            unsigned.push(name);
        }
    });
    if unsigned.is_empty() {
        return Ok(());
    }
    let message = "There were headers present in the request which were not signed";
    Err(S3Error::with(ErrorCode::AccessDenied, message)
        .and("HeadersNotSigned", unsigned.join(", ")))
}

/// `20130524/us-east-1/s3/aws4_request`.
fn scope_text(scope: &Scope<'_>) -> String {
    format!(
        "{}/{}/{}/aws4_request",
        scope.date, scope.region, scope.service
    )
}

/// The string to sign, whose HMAC is the signature.
fn string_to_sign(timestamp: &str, scope: &Scope<'_>, canonical: &[u8]) -> String {
    let mut text = String::with_capacity(160);
    for part in [
        ALGORITHM,
        "\n",
        timestamp,
        "\n",
        &scope.date,
        "/",
        &scope.region,
        "/",
        scope.service,
    ] {
        text.push_str(part);
    }
    text.push_str("/aws4_request\n");
    push_hex(&mut text, &Sha256::digest(canonical).into());
    text
}

/// Appends lower-case hexadecimal digits.
fn push_hex(text: &mut String, hash: &[u8; 32]) {
    text.push_str(base16ct::lower::encode_str(hash, &mut [0; 64]).unwrap_or_default());
}

/// The error contains the server's canonical request and string to sign, as AWS's does, so that the
/// client can find the difference.
fn mismatch(request: &SignedRequest<'_>, to_sign: String, canonical: Vec<u8>) -> S3Error {
    S3Error::new(ErrorCode::SignatureDoesNotMatch)
        .and("AWSAccessKeyId", request.access_key.as_ref())
        .and("StringToSign", to_sign)
        .and("SignatureProvided", hex::encode(request.signature))
        .and("CanonicalRequest", String::from_utf8_lossy(&canonical))
}
