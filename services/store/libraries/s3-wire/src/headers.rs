//! Request headers: how to read them, which query parameters count as headers, and which headers
//! the server refuses.
//!
//! The rule: the server never ignores a header that changes the meaning of a request. So this file
//! lists every `x-amz-*` header that the server honours or can safely ignore, with the reason, and
//! refuses all others by name. The same holds for `x-amz-*` query parameters, because
//! [`with_parameters`] turns them into headers before anything else reads the request.

use crate::checksum::{self, Algorithm, Checksum};
use crate::error::{ErrorCode, S3Error};
use crate::query::Query;
use crate::sigv2::SignatureV2;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::{HeaderMap, HeaderName, HeaderValue};
pub use protocol::metadata::STORAGE_CLASS;
use std::borrow::Cow;

/// The ID of the only account, to which all keys belong. A request may also use this ID to refer to
/// the bucket's owner.
pub const ACCOUNT_ID: &str = "trousseau";
/// The header with the owner that the client expects the bucket to have.
pub const EXPECTED_OWNER: &str = "x-amz-expected-bucket-owner";
/// The header with the expected owner of a copy's source bucket.
pub const EXPECTED_SOURCE_OWNER: &str = "x-amz-source-expected-bucket-owner";
/// The header that determines which small objects a lifecycle moves to another storage class.
pub const TRANSITION_MINIMUM: &str = "x-amz-transition-default-minimum-object-size";
/// The maximum size in bytes of user metadata (names without `x-amz-meta-`, and values) that AWS
/// allows.
pub const USER_METADATA_BYTES_MAX: usize = 2048;

/// Maps the override parameters of a signed GET to the response headers that they replace.
pub const RESPONSE_OVERRIDES: [(&str, &str); 6] = [
    ("response-cache-control", "cache-control"),
    ("response-content-disposition", "content-disposition"),
    ("response-content-encoding", "content-encoding"),
    ("response-content-language", "content-language"),
    ("response-content-type", "content-type"),
    ("response-expires", "expires"),
];

/// The headers of a request, in any representation. Names are in lower case.
pub trait Headers: Sync {
    /// Calls `visit` with every value of `name`, in the order of arrival.
    fn values<'a>(&'a self, name: &str, visit: &mut dyn FnMut(&'a [u8]));

    /// Calls `visit` with every name and value; a repeated name is visited once per value.
    fn each<'a>(&'a self, visit: &mut dyn FnMut(&'a str, &'a [u8]));

    /// The first value of `name`.
    fn first(&self, name: &str) -> Option<&[u8]> {
        let mut found = None;
        self.values(name, &mut |value| {
            if found.is_none() {
                found = Some(value);
            }
        });
        found
    }
}

impl Headers for HeaderMap {
    fn values<'a>(&'a self, name: &str, visit: &mut dyn FnMut(&'a [u8])) {
        // A linear scan of the few headers is cheaper than hashing.
        for (one, value) in self {
            if one.as_str().eq_ignore_ascii_case(name) {
                visit(value.as_bytes());
            }
        }
    }

    fn each<'a>(&'a self, visit: &mut dyn FnMut(&'a str, &'a [u8])) {
        for (name, value) in self {
            visit(name.as_str(), value.as_bytes());
        }
    }
}

/// Plain lists, for tests and clients. Names must be in lower case.
impl<N: AsRef<str> + Sync, V: AsRef<[u8]> + Sync> Headers for Vec<(N, V)> {
    fn values<'a>(&'a self, name: &str, visit: &mut dyn FnMut(&'a [u8])) {
        for (_, value) in self.iter().filter(|(n, _)| n.as_ref() == name) {
            visit(value.as_ref());
        }
    }

    fn each<'a>(&'a self, visit: &mut dyn FnMut(&'a str, &'a [u8])) {
        for (name, value) in self {
            visit(name.as_ref(), value.as_ref());
        }
    }
}

/// A request without its body, exactly as it was received.
#[derive(Clone, Copy)]
pub struct RequestView<'a> {
    /// The method, in capitals.
    pub method: &'a str,
    /// The path of the request target, still percent-encoded, beginning with `/`.
    pub path: &'a str,
    /// The query of the request target without `?`, still percent-encoded; empty when there is
    /// none.
    pub query: &'a str,
    /// The headers.
    pub headers: &'a dyn Headers,
}

/// The value of a header that may appear only once and must be UTF-8.
///
/// # Errors
/// `InvalidRequest` when the header is repeated (a proxy and this server could otherwise pick
/// different ones) or is not UTF-8.
pub fn single<'a>(headers: &'a dyn Headers, name: &str) -> Result<Option<&'a str>, S3Error> {
    let (mut found, mut count) = (None, 0_usize);
    headers.values(name, &mut |value| {
        found = Some(value);
        count += 1;
    });
    if count > 1 {
        let message = format!("The header {name} was given more than once");
        return Err(S3Error::with(ErrorCode::InvalidRequest, message));
    }
    let Some(value) = found else { return Ok(None) };
    match std::str::from_utf8(value) {
        Ok(text) => Ok(Some(text.trim_matches([' ', '\t']))),
        Err(_) => {
            let message = format!("The header {name} is not valid UTF-8");
            Err(S3Error::with(ErrorCode::InvalidRequest, message))
        }
    }
}

/// Like [`single`], but an empty header counts as absent. Used for signature headers.
pub(crate) fn optional<'a>(
    headers: &'a dyn Headers,
    name: &str,
) -> Result<Option<&'a str>, S3Error> {
    Ok(single(headers, name)?.filter(|value| !value.is_empty()))
}

/// Whether a header is empty and counts as absent. Many clients send an unset option this way.
///
/// Conditions, encryption and locks are exceptions: a client that sends an empty value by mistake
/// must not silently lose the protection. A copy's source is also an exception: without it, the
/// copy would store an empty object.
pub fn is_unset(name: &str, value: &[u8]) -> bool {
    const KEPT_PARTS: [&str; 4] = ["if-", "encryption", "object-lock", "retention"];
    value.trim_ascii().is_empty()
        && !name.starts_with("x-amz-meta-")
        && !matches!(name, "host" | "x-amz-copy-source" | "x-amz-rename-source")
        && !KEPT_PARTS.iter().any(|part| name.contains(part))
}

/// The headers minus the [unset](is_unset) ones. Returns `None`, without allocating, if no header
/// is unset.
pub fn without_unset(headers: &HeaderMap) -> Option<HeaderMap> {
    let is_set =
        |(name, value): &(&HeaderName, &HeaderValue)| !is_unset(name.as_str(), value.as_bytes());
    if headers.iter().all(|header| is_set(&header)) {
        return None;
    }
    let kept = headers.iter().filter(is_set);
    Some(
        kept.map(|(name, value)| (name.clone(), value.clone()))
            .collect(),
    )
}

/// Query parameters that authenticate a request and do not affect the operation.
const AUTH_PARAMETERS: [&str; 8] = [
    "x-amz-algorithm",
    "x-amz-content-sha256",
    "x-amz-credential",
    "x-amz-date",
    "x-amz-expires",
    "x-amz-security-token",
    "x-amz-signature",
    "x-amz-signedheaders",
];

/// Merges the `x-amz-*` query parameters into the request headers `sent`. Returns `None`, without
/// allocating, if the query has no such parameter.
///
/// SDKs move headers into the query when they presign a URL. A parameter therefore counts exactly
/// as the header does, in every operation, and [`unsupported`] refuses it under the same
/// conditions. In URLs of Signature Version 2, `Content-Type` and `Content-MD5` count, too, because
/// they are signed there. There are three exceptions:
/// - parameters of the signature;
/// - `x-amz-sdk-checksum-algorithm`, which announces a checksum that a presigned URL may lack;
/// - the checksum of an empty body. The SDK for JavaScript signs it into the URL because it does
///   not know the body yet, and S3 accepts any body with such a URL. Source:
///   <https://github.com/localstack/localstack/issues/12169>.
///
/// # Errors
/// `InvalidRequest` if a header and the parameter of the same name have different values, as for a
/// repeated header (see [`single`]); `InvalidArgument` for an invalid header value;
/// `NotImplemented` for an invalid header name.
pub fn with_parameters(sent: &HeaderMap, query: &Query<'_>) -> Result<Option<HeaderMap>, S3Error> {
    let mut merged: Option<HeaderMap> = None;
    let is_v2 = SignatureV2::is_in(query);
    for (name, value) in query.iter() {
        let value = value.unwrap_or_default().trim_matches([' ', '\t']);
        let counts = counts_as_header(name, value) || (is_v2 && is_body_header(name));
        if !counts {
            continue;
        }
        let header = HeaderName::from_bytes(name.as_bytes())
            .map_err(|_| S3Error::not_implemented("Parameter", name))?;
        if sent.contains_key(&header) {
            let is_same = |one: &HeaderValue| one.as_bytes().trim_ascii() == value.as_bytes();
            if sent.get_all(&header).iter().all(is_same) {
                continue;
            }
            let message =
                format!("The header {header} and the query parameter {name} have different values");
            return Err(S3Error::with(ErrorCode::InvalidRequest, message));
        }
        let value = HeaderValue::from_bytes(value.as_bytes()).map_err(|_| {
            let message = "The value of this query parameter is not a valid header value";
            S3Error::argument(message, name, value)
        })?;
        merged
            .get_or_insert_with(|| sent.clone())
            .append(header, value);
    }
    Ok(merged)
}

/// Whether SDKs move this header into the query when they presign with Signature Version 2.
pub(crate) fn is_moved_by_v2(name: &str) -> bool {
    is_amz(name) || is_body_header(name)
}

fn is_amz(name: &str) -> bool {
    let start = name.get(..6);
    start.is_some_and(|start| start.eq_ignore_ascii_case("x-amz-"))
}

fn is_body_header(name: &str) -> bool {
    ["content-type", "content-md5"]
        .iter()
        .any(|known| known.eq_ignore_ascii_case(name))
}

/// Whether a query parameter is a header that an SDK moved into the URL; see [`with_parameters`].
fn counts_as_header(name: &str, value: &str) -> bool {
    let is = |known: &&str| known.eq_ignore_ascii_case(name);
    is_amz(name)
        && !AUTH_PARAMETERS.iter().any(is)
        && !is(&"x-amz-sdk-checksum-algorithm")
        && !is_empty_body_checksum(name, value)
}

/// Whether a parameter is the checksum of an empty body.
fn is_empty_body_checksum(name: &str, value: &str) -> bool {
    Algorithm::from_header(name).is_some_and(|algorithm| {
        Checksum::from_base64(algorithm, value) == Some(checksum::of(algorithm, b""))
    })
}

/// The user metadata of an upload: names without `x-amz-meta-` in lower case, in the order of
/// arrival. Values of a repeated header are joined by a comma.
///
/// # Errors
/// `MetadataTooLarge` beyond [`USER_METADATA_BYTES_MAX`]; `InvalidArgument` for a value that is not
/// UTF-8 or an empty name.
pub fn user_metadata(headers: &dyn Headers) -> Result<Vec<(String, String)>, S3Error> {
    let mut metadata = UserMetadata::default();
    headers.each(&mut |name, value| {
        if let Some(name) = name.strip_prefix("x-amz-meta-") {
            metadata.add(name, value);
        }
    });
    metadata.finish()
}

/// Accumulates user metadata, and records the first error.
#[derive(Default)]
struct UserMetadata {
    pairs: Vec<(String, String)>,
    bytes: usize,
    refusal: Option<S3Error>,
}

impl UserMetadata {
    fn add(&mut self, name: &str, value: &[u8]) {
        self.bytes = self
            .bytes
            .saturating_add(name.len())
            .saturating_add(value.len());
        let Ok(value) = std::str::from_utf8(value) else {
            let message = "User metadata must be valid UTF-8";
            let name = format!("x-amz-meta-{name}");
            self.refusal
                .get_or_insert_with(|| S3Error::argument(message, name, ""));
            return;
        };
        if name.is_empty() {
            let message = "Metadata key cannot be empty";
            self.refusal
                .get_or_insert_with(|| S3Error::argument(message, "x-amz-meta-", value));
        } else if self.bytes <= USER_METADATA_BYTES_MAX {
            let value = value.trim_matches([' ', '\t']);
            match self.pairs.iter_mut().find(|(known, _)| known == name) {
                Some((_, list)) => {
                    list.push(',');
                    list.push_str(value);
                }
                None => self.pairs.push((name.to_owned(), value.to_owned())),
            }
        }
    }

    fn finish(self) -> Result<Vec<(String, String)>, S3Error> {
        if let Some(refusal) = self.refusal {
            return Err(refusal);
        }
        if self.bytes > USER_METADATA_BYTES_MAX {
            return Err(S3Error::new(ErrorCode::MetadataTooLarge)
                .and("Size", self.bytes.to_string())
                .and("MaxSizeAllowed", USER_METADATA_BYTES_MAX.to_string()));
        }
        Ok(self.pairs)
    }
}

/// The longest encoded word (RFC 2047, 2).
const WORD_BYTES_MAX: usize = 75;

/// Encodes a user metadata value for a response. Non-ASCII text becomes encoded words (RFC 2047),
/// as with AWS: many clients read headers as ASCII only, and some cannot read the object at all
/// otherwise.
pub fn metadata_value(value: &str) -> Cow<'_, str> {
    if value.is_ascii() {
        return value.into();
    }
    let (start, end) = ("=?UTF-8?B?", "?=");
    // Base64 turns 3 bytes into 4. A UTF-8 character must not be split.
    let bytes_max = (WORD_BYTES_MAX - start.len() - end.len()) / 4 * 3;
    let mut words: Vec<String> = vec![String::new()];
    for character in value.chars() {
        match words.last_mut() {
            Some(word) if word.len() + character.len_utf8() <= bytes_max => word.push(character),
            _ => words.push(character.into()),
        }
    }
    let words = words.iter().map(|word| BASE64_STANDARD.encode(word));
    let words: Vec<String> = words.map(|word| format!("{start}{word}{end}")).collect();
    words.join(" ").into()
}

/// The `Content-Encoding` to store: the value sent, minus `aws-chunked`, which only describes the
/// transfer.
///
/// `None` when nothing remains. The rest stays as it was written.
pub fn stored_content_encoding(sent: &str) -> Option<String> {
    let is_transfer = |coding: &str| coding.trim().eq_ignore_ascii_case("aws-chunked");
    let kept: Vec<&str> = sent
        .split(',')
        .filter(|coding| !is_transfer(coding))
        .collect();
    let kept = kept.join(",");
    match kept.trim() {
        "" => None,
        kept => Some(kept.to_owned()),
    }
}

/// The error for the first header that asks for a feature which this server lacks; `None` if there
/// is none.
///
/// Every `x-amz-*` header is checked by [`is_supported`]. Other headers belong to HTTP, where the
/// frontend honours them, or have no meaning in S3.
pub fn unsupported(headers: &dyn Headers) -> Option<S3Error> {
    let mut refusal = None;
    headers.each(&mut |name, value| {
        if refusal.is_some() || !name.starts_with("x-amz-") {
            return;
        }
        let value = std::str::from_utf8(value).unwrap_or("").trim();
        refusal = match name {
            STORAGE_CLASS => storage_class(value).err(),
            // Only the S3 Control API uses this header. Its clients fall back to the bucket
            // operations after this error. Source:
            // <https://github.com/hashicorp/terraform-provider-aws/pull/46122>.
            "x-amz-account-id" => Some(ErrorCode::MethodNotAllowed.into()),
            _ if is_supported(name, value) => None,
            _ => Some(S3Error::not_implemented("Header", name)),
        };
    });
    refusal
}

/// Parses `x-amz-storage-class`; `None` for the default class.
///
/// All classes store objects in the same way here. Classes with immediate access are recorded and
/// returned, because applications compare them.
///
/// # Errors
/// `NotImplemented` for classes that archive objects or put them elsewhere; `InvalidStorageClass`
/// for all other names.
pub fn storage_class(name: &str) -> Result<Option<&str>, S3Error> {
    match name {
        "" | "STANDARD" => Ok(None),
        "REDUCED_REDUNDANCY"
        | "STANDARD_IA"
        | "ONEZONE_IA"
        | "INTELLIGENT_TIERING"
        | "GLACIER_IR" => Ok(Some(name)),
        "GLACIER" | "DEEP_ARCHIVE" | "OUTPOSTS" | "SNOW" | "EXPRESS_ONEZONE" | "FSX_OPENZFS"
        | "FSX_ONTAP" => Err(S3Error::not_implemented("StorageClass", name)),
        other => {
            Err(S3Error::new(ErrorCode::InvalidStorageClass).and("StorageClassRequested", other))
        }
    }
}

/// Whether the server honours a header that begins with `x-amz-`, or can safely ignore it, with
/// this value.
fn is_supported(name: &str, value: &str) -> bool {
    // Other modules honour these.
    if name.starts_with("x-amz-meta-") || name.starts_with("x-amz-checksum-") {
        return true; // `checksum::Expected` refuses algorithms that it does not know.
    }
    match name {
        "x-amz-date"
        | "x-amz-content-sha256"
        | "x-amz-security-token" // checked with the signature
        | "x-amz-decoded-content-length"
        | "x-amz-trailer"
        | "x-amz-sdk-checksum-algorithm"
        | "x-amz-copy-source"
        | "x-amz-copy-source-range"
        | "x-amz-copy-source-if-match"
        | "x-amz-copy-source-if-none-match"
        | "x-amz-copy-source-if-modified-since"
        | "x-amz-copy-source-if-unmodified-since"
        | EXPECTED_OWNER // this and the next are checked at admission
        | EXPECTED_SOURCE_OWNER
        | "x-amz-metadata-directive"
        | "x-amz-mp-object-size" // compared by CompleteMultipartUpload
        | "x-amz-tagging"
        | "x-amz-tagging-directive"
        | "x-amz-object-lock-mode"
        | "x-amz-object-lock-retain-until-date"
        | "x-amz-object-lock-legal-hold"
        | "x-amz-bypass-governance-retention"
        | "x-amz-bucket-object-lock-enabled"
        | "x-amz-skip-destination-validation" // for PutBucketNotificationConfiguration
        | "x-amz-website-redirect-location"
        | "x-amz-rename-source"
        | "x-amz-rename-source-if-match"
        | "x-amz-rename-source-if-none-match"
        | "x-amz-rename-source-if-modified-since"
        | "x-amz-rename-source-if-unmodified-since"
        | "x-amz-client-token" // for RenameObject
        | "x-amz-server-side-encryption-aws-kms-key-id"
        | "x-amz-server-side-encryption-context"
        | "x-amz-server-side-encryption" // `encryption::check` validates these per operation
        | "x-amz-server-side-encryption-customer-algorithm"
        | "x-amz-server-side-encryption-customer-key"
        | "x-amz-server-side-encryption-customer-key-md5"
        | "x-amz-copy-source-server-side-encryption-customer-algorithm"
        | "x-amz-copy-source-server-side-encryption-customer-key"
        | "x-amz-copy-source-server-side-encryption-customer-key-md5"
        | "x-amz-object-attributes" // only GetObjectAttributes reads it
        | "x-amz-max-parts"
        | "x-amz-part-number-marker" => true,

        // These describe the client, or the path of the request through proxies.
        "x-amz-user-agent" | "x-amz-cf-id" | "x-amz-api-version" | "x-amz-te" => true,

        // The requester agrees to be charged. AWS ignores it if the owner of the bucket pays, and
        // here the owner always pays.
        "x-amz-request-payer" => value.eq_ignore_ascii_case("requester"),

        // Asks for RestoreStatus in listings. AWS omits it for objects that were never archived.
        "x-amz-optional-object-attributes" => value.eq_ignore_ascii_case("RestoreStatus"),

        // ACLs: `acl::requested` parses them, and the frontend enforces them.
        "x-amz-acl" => true,
        name if name.starts_with("x-amz-grant-") => true,

        "x-amz-object-ownership" => true, // CreateBucket checks it

        // The only namespace.
        "x-amz-bucket-namespace" => value == "global",

        "x-amz-server-side-encryption-bucket-key-enabled" => {
            value.eq_ignore_ascii_case("false") || value.eq_ignore_ascii_case("true")
        }

        // Confirms a policy that would lock out the caller. This server never locks out owners.
        "x-amz-confirm-remove-self-bucket-access" => true,

        // Stored by PutBucketLifecycleConfiguration.
        TRANSITION_MINIMUM => true,

        // All others ask for a feature that the server lacks: x-amz-mfa (MFA delete),
        // x-amz-write-offset-bytes, x-amz-if-match-* (conditions of directory buckets), and any
        // header that AWS adds later.
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    #![allow(
        clippy::unwrap_used,
        clippy::indexing_slicing,
        reason = "a test that fails may panic"
    )]
    use super::*;

    fn list(pairs: &[(&'static str, &'static str)]) -> Vec<(&'static str, &'static str)> {
        pairs.to_vec()
    }

    #[test]
    fn unsupported_header_is_refused_by_name() {
        let check = |name: &'static str, value: &'static str| unsupported(&list(&[(name, value)]));
        for (name, value) in [
            ("x-amz-mfa", "1 2"),
            ("x-amz-write-offset-bytes", "5"),
            ("x-amz-invented-tomorrow", "yes"),
        ] {
            let refusal = check(name, value).unwrap();
            assert_eq!(refusal.code, ErrorCode::NotImplemented);
            assert_eq!(refusal.extra, [("Header", name.to_owned())]);
        }
        for (name, value, code) in [
            (STORAGE_CLASS, "GLACIER", ErrorCode::NotImplemented),
            (STORAGE_CLASS, "standard", ErrorCode::InvalidStorageClass),
            ("x-amz-account-id", "1", ErrorCode::MethodNotAllowed),
        ] {
            assert_eq!(check(name, value).unwrap().code, code, "{name}");
        }
        for (name, value) in [
            ("x-amz-acl", "private"),
            (STORAGE_CLASS, ""),
            (STORAGE_CLASS, "STANDARD"),
            (STORAGE_CLASS, "STANDARD_IA"),
            ("x-amz-expected-bucket-owner", ACCOUNT_ID),
            ("x-amz-server-side-encryption-bucket-key-enabled", "false"),
            ("x-amz-request-payer", "requester"),
            ("x-amz-meta-anything", "at all"),
            ("x-amzn-trace-id", "Root=1"),
            ("content-type", "text/plain"),
        ] {
            assert_eq!(check(name, value), None, "{name}");
        }
    }

    #[test]
    fn repeated_single_header_is_refused() {
        let twice = list(&[("range", "a"), ("range", "a")]);
        assert_eq!(
            single(&twice, "range").unwrap_err().code,
            ErrorCode::InvalidRequest
        );
        assert_eq!(
            single(&list(&[("range", " a ")]), "range").unwrap(),
            Some("a")
        );
        assert_eq!(single(&twice, "host").unwrap(), None);
    }

    fn header_map(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        let pairs = pairs.iter().copied();
        pairs
            .map(|(name, value)| (name.parse().unwrap(), HeaderValue::from_static(value)))
            .collect()
    }

    fn merge(
        sent: &[(&'static str, &'static str)],
        raw: &str,
    ) -> Result<Option<HeaderMap>, S3Error> {
        with_parameters(&header_map(sent), &Query::parse(raw).unwrap())
    }

    #[test]
    fn user_metadata_is_joined_and_bounded() {
        let headers = list(&[
            ("x-amz-meta-a", "1"),
            ("etag", "x"),
            ("x-amz-meta-a", " 2 "),
        ]);
        let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        assert_eq!(user_metadata(&headers).unwrap(), [pair("a", "1,2")]);
        let merged = merge(
            &[("x-amz-meta-a", "1")],
            "X-Amz-Meta-B=3&x-amz-meta-a=1&x-id=PutObject",
        );
        assert_eq!(
            user_metadata(&merged.unwrap().unwrap()).unwrap(),
            [pair("a", "1"), pair("b", "3")]
        );
        let large = vec![("x-amz-meta-k", "v".repeat(2048))];
        let error = user_metadata(&large).unwrap_err();
        assert_eq!(error.code, ErrorCode::MetadataTooLarge);
        let fits = vec![("x-amz-meta-k", "v".repeat(2047))];
        assert!(user_metadata(&fits).is_ok());
        let nameless = list(&[("x-amz-meta-", "v")]);
        assert!(user_metadata(&nameless).is_err());
    }

    #[test]
    fn parameter_counts_as_the_header_of_the_same_name() {
        for (name, value) in [
            ("x-amz-tagging", "a=b&c=%20"),
            ("x-amz-acl", "public-read"),
            ("x-amz-copy-source", "/b/k%2F?versionId=null"),
            ("x-amz-server-side-encryption", "AES256"),
            ("x-amz-checksum-crc32", "y/Q5Jg=="),
            ("x-amz-checksum-mode", "ENABLED"),
            ("x-amz-meta-empty", ""),
            ("x-amz-invented-tomorrow", "yes"),
        ] {
            let encoded = format!("{name}={}", crate::query::encode(value));
            let expected = header_map(&[(name, value)]);
            assert_eq!(
                merge(&[], &encoded).unwrap(),
                Some(expected.clone()),
                "{name}"
            );
            let capitals = encoded.replacen("x-amz-", "X-Amz-", 1);
            assert_eq!(
                merge(&[], &capitals).unwrap(),
                Some(expected.clone()),
                "{name}"
            );
            assert_eq!(
                merge(&[(name, value)], &encoded).unwrap(),
                None,
                "same value"
            );
            let conflict = merge(&[(name, "other")], &encoded).unwrap_err();
            assert_eq!(conflict.code, ErrorCode::InvalidRequest);
        }
    }

    #[test]
    fn sigv2_body_parameters_count_as_headers() {
        let query = "AWSAccessKeyId=a&Signature=YQ%3D%3D&Expires=1&content-type=a%2Fb";
        let expected = header_map(&[("content-type", "a/b")]);
        assert_eq!(merge(&[], query).unwrap(), Some(expected));
        assert_eq!(merge(&[("content-type", "a/b")], query).unwrap(), None);
        assert!(merge(&[("content-type", "c/d")], query).is_err());
        assert_eq!(merge(&[], "content-type=a%2Fb").unwrap(), None);
    }

    #[test]
    fn signature_and_sdk_parameters_are_not_headers() {
        let presigned = "X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=c&X-Amz-Date=d&X-Amz-Expires=1\
                         &X-Amz-SignedHeaders=host&X-Amz-Signature=s&x-id=PutObject&versionId=null\
                         &x-amz-checksum-crc32=AAAAAA%3D%3D&x-amz-sdk-checksum-algorithm=CRC32";
        assert_eq!(merge(&[("host", "h")], presigned).unwrap(), None);
        assert!(merge(&[], "x-amz-meta-a=%0A").is_err());
        assert!(merge(&[], "x-amz-%C3%BC=1").is_err());
    }

    #[test]
    fn non_ascii_metadata_is_returned_as_encoded_words() {
        assert_eq!(metadata_value("plain =?x?="), "plain =?x?=");
        assert_eq!(metadata_value("Grüße"), "=?UTF-8?B?R3LDvMOfZQ==?=");
        let long = metadata_value(&"ü€".repeat(40)).into_owned();
        assert!(long.split(' ').all(|word| word.len() <= WORD_BYTES_MAX));
        let texts = long.split(' ').map(|word| {
            let bytes = BASE64_STANDARD.decode(&word[10..word.len() - 2]).unwrap();
            String::from_utf8(bytes).unwrap()
        });
        assert_eq!(texts.collect::<String>(), "ü€".repeat(40));
    }

    #[test]
    fn aws_chunked_is_not_stored_as_content_encoding() {
        assert_eq!(stored_content_encoding("aws-chunked"), None);
        assert_eq!(
            stored_content_encoding("aws-chunked, gzip"),
            Some("gzip".to_owned())
        );
        for unchanged in ["gzip,br", "gzip, br", "GZIP ,br"] {
            assert_eq!(
                stored_content_encoding(unchanged),
                Some(unchanged.to_owned())
            );
        }
    }
}
