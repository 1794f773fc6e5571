//! AWS Signature Version 2. `boto3`, `aws s3 presign` in us-east-1 and `s3cmd signurl` still
//! generate it for URLs and forms by default, and NAS devices send it in the header.
//!
//! Version 2 does not sign unknown parameters, unlike Version 4. So a request with a parameter that
//! is not signed is refused, except for listing parameters in a header-authenticated request. SDKs
//! move the signed headers into a presigned URL ([`crate::headers::with_parameters`]); there they
//! count as signed headers.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/userguide/RESTAuthentication.html>

mod form;

pub use form::{FIELDS, FormSignature};

use crate::dates;
use crate::error::{ErrorCode, S3Error};
use crate::headers::{RequestView, is_moved_by_v2, optional};
use crate::query::Query;
use crate::sigv4::{ACCESS_KEY_BYTES_MAX, check_skew, header_date};
use crate::sts::SessionToken;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use hmac::{Hmac, KeyInit, Mac};
use sha1::Sha1;
use std::collections::BTreeMap;

/// The parameters that carry the signature.
const SIGNATURE_PARAMETERS: [&str; 3] = ["AWSAccessKeyId", "Expires", "Signature"];
/// The parameters that are signed if present: the documented ones, plus the extra ones that
/// botocore signs.
const SIGNED_PARAMETERS: [&str; 32] = [
    "accelerate",
    "acl",
    "analytics",
    "cors",
    "delete",
    "inventory",
    "lifecycle",
    "location",
    "logging",
    "metrics",
    "notification",
    "object-lock",
    "partNumber",
    "policy",
    "replication",
    "requestPayment",
    "response-cache-control",
    "response-content-disposition",
    "response-content-encoding",
    "response-content-language",
    "response-content-type",
    "response-expires",
    "restore",
    "select",
    "select-type",
    "tagging",
    "uploadId",
    "uploads",
    "versionId",
    "versioning",
    "versions",
    "website",
];
/// The parameters that select the entries of a listing. No client signs them.
const LISTING_PARAMETERS: [&str; 17] = [
    "bucket-region",
    "continuation-token",
    "delimiter",
    "encoding-type",
    "fetch-owner",
    "key-marker",
    "list-type",
    "marker",
    "max-buckets",
    "max-keys",
    "max-parts",
    "max-uploads",
    "part-number-marker",
    "prefix",
    "start-after",
    "upload-id-marker",
    "version-id-marker",
];

/// When a signature is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Validity {
    /// A presigned URL: until this time, in seconds.
    Until(u64),
    /// A header: within the allowed clock skew of this time.
    Around(u64),
}

/// A parsed signature, not verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignatureV2 {
    access_key: String,
    token: Option<Box<SessionToken>>,
    signature: Vec<u8>,
    /// The `Expires` or `Date` line of the string to sign.
    date: String,
    validity: Validity,
    /// The signed parameters as in the string to sign, including `?`; empty if there are none.
    parameters: String,
    /// The signed headers that the URL contains, with names in lower case.
    moved_headers: BTreeMap<String, String>,
}

impl SignatureV2 {
    /// Whether the query has a Version 2 signature.
    pub fn is_in(query: &Query<'_>) -> bool {
        query.has("Signature") && query.has("AWSAccessKeyId")
    }

    /// Parses the signature in a query.
    ///
    /// # Errors
    /// `AccessDenied` for a missing or malformed `Expires` and for an unsigned parameter, with its
    /// name; `InvalidAccessKeyId` for a key that is too long; `InvalidToken` for a wrong session
    /// token; `SignatureDoesNotMatch` for invalid base64.
    pub fn parse(query: &Query<'_>) -> Result<Self, S3Error> {
        let access_key = query.get("AWSAccessKeyId").unwrap_or_default();
        if access_key.len() > ACCESS_KEY_BYTES_MAX {
            return Err(ErrorCode::InvalidAccessKeyId.into());
        }
        let expires = query.get("Expires").ok_or_else(|| {
            denied("Query-string authentication requires the Signature, Expires and AWSAccessKeyId parameters")
        })?;
        let expires_at_s = expires.parse().map_err(|_| {
            denied("Invalid date (should be seconds since epoch)").and("Expires", expires)
        })?;
        let signature = query.get("Signature").unwrap_or_default();
        let signature = BASE64.decode(signature).map_err(|_| {
            S3Error::new(ErrorCode::SignatureDoesNotMatch).and("SignatureProvided", signature)
        })?;
        let (mut others, mut moved_headers) = (Vec::new(), BTreeMap::new());
        for (name, value) in query
            .iter()
            .filter(|(name, _)| !SIGNATURE_PARAMETERS.contains(name))
        {
            if is_moved_by_v2(name) {
                let name = name.to_ascii_lowercase();
                let value = value.unwrap_or_default().trim().to_owned();
                if moved_headers.insert(name, value).is_none() {
                    continue;
                }
                let message = "A header is given twice in the query string";
                return Err(denied(message));
            }
            others.push((name, value));
        }
        let token = moved_headers.get("x-amz-security-token");
        Ok(Self {
            access_key: access_key.to_owned(),
            token: SessionToken::of_request(token.map(String::as_str), access_key)?,
            signature,
            date: expires.to_owned(),
            validity: Validity::Until(expires_at_s),
            parameters: signed_parameters(others)?,
            moved_headers,
        })
    }

    /// Parses the `KEY:SIGNATURE` of the header `Authorization: AWS …`.
    ///
    /// # Errors
    /// `InvalidArgument` for a malformed value; `AccessDenied` without a date and for an unsigned
    /// parameter; `InvalidToken` for a wrong session token.
    pub(crate) fn from_header(credentials: &str, view: &RequestView<'_>) -> Result<Self, S3Error> {
        let parts = credentials.trim().rsplit_once(':');
        let parts = parts.filter(|(key, _)| (1..=ACCESS_KEY_BYTES_MAX).contains(&key.len()));
        let parts = parts.and_then(|(key, signature)| Some((key, BASE64.decode(signature).ok()?)));
        let (access_key, signature) = parts.ok_or_else(|| {
            let message = "AWS authorization header is invalid. Expected AwsAccessKeyId:signature";
            S3Error::argument(message, "Authorization", credentials)
        })?;
        let token = optional(view.headers, "x-amz-security-token")?;
        let token = SessionToken::of_request(token, access_key)?;
        let (_, signed_at_s) = header_date(view)?;
        // `x-amz-date` is signed with the other headers, and replaces `Date`.
        let date = match optional(view.headers, "x-amz-date")? {
            Some(_) => None,
            None => optional(view.headers, "date")?,
        };
        let query = Query::parse(view.query)?;
        let parameters = query
            .iter()
            .filter(|(name, _)| !LISTING_PARAMETERS.contains(name));
        Ok(Self {
            access_key: access_key.to_owned(),
            token,
            signature,
            date: date.unwrap_or_default().to_owned(),
            validity: Validity::Around(signed_at_s),
            parameters: signed_parameters(parameters)?,
            moved_headers: BTreeMap::new(),
        })
    }

    /// The access key in the request.
    pub fn access_key(&self) -> &str {
        &self.access_key
    }

    /// The session token of temporary credentials.
    pub fn session_token(&self) -> Option<&SessionToken> {
        self.token.as_deref()
    }

    /// Verifies the signature. `view` must be the request that was parsed, `host_bucket` is the
    /// bucket in its host name, if any, and `now_s` is the server's time. Signatures are compared
    /// in constant time.
    ///
    /// # Errors
    /// `AccessDenied` after the expiration, `RequestTimeTooSkewed`, or
    /// `SignatureDoesNotMatch` with the string to sign.
    pub fn verify(
        &self,
        view: &RequestView<'_>,
        host_bucket: Option<&str>,
        secret_key: &str,
        now_s: u64,
    ) -> Result<(), S3Error> {
        match self.validity {
            Validity::Around(signed_at_s) => check_skew(signed_at_s, now_s)?,
            Validity::Until(end_s) if now_s > end_s => {
                return Err(denied("Request has expired")
                    .and("Expires", dates::iso8601(end_s.saturating_mul(1000)))
                    .and("ServerTime", dates::iso8601(now_s.saturating_mul(1000))));
            }
            Validity::Until(_) => {}
        }
        let start = self.string_to_sign(view, host_bucket);
        let to_sign = format!("{start}{}", self.parameters);
        // Some clients sign an equivalent form of what they send: `?acl` instead of `?acl=`, or
        // `/BUCKET/` instead of `/BUCKET`.
        let without_equals = match self.parameters.strip_suffix('=') {
            Some(parameter) if !parameter.contains('=') => parameter,
            _ => &self.parameters,
        };
        let is_bare_bucket = host_bucket.is_none() && view.path.rfind('/') == Some(0);
        let slash = if is_bare_bucket { "/" } else { "" };
        let is_valid = |text: &str| is_signed(text, secret_key, &self.signature);
        if is_valid(&to_sign)
            || ["", slash]
                .iter()
                .any(|slash| is_valid(&format!("{start}{slash}{without_equals}")))
        {
            return Ok(());
        }
        Err(S3Error::new(ErrorCode::SignatureDoesNotMatch)
            .and("AWSAccessKeyId", self.access_key.as_str())
            .and("StringToSign", to_sign)
            .and("SignatureProvided", BASE64.encode(&self.signature)))
    }

    /// The string to sign, up to the parameters.
    fn string_to_sign(&self, view: &RequestView<'_>, host_bucket: Option<&str>) -> String {
        let first = |name: &str| match view.headers.first(name) {
            Some(value) => trimmed(value),
            None => self.moved_headers.get(name).cloned().unwrap_or_default(),
        };
        let (md5, content_type) = (first("content-md5"), first("content-type"));
        let mut text = [view.method, &md5, &content_type, &self.date].join("\n");
        text.push('\n');
        let mut amz: BTreeMap<String, String> = BTreeMap::new();
        view.headers.each(&mut |name, value| {
            if name.starts_with("x-amz-") {
                let values = amz.entry(name.to_owned()).or_default();
                if !values.is_empty() {
                    values.push(',');
                }
                values.push_str(&trimmed(value));
            }
        });
        for (name, value) in &self.moved_headers {
            if name.starts_with("x-amz-") {
                amz.entry(name.clone()).or_insert_with(|| value.clone());
            }
        }
        for (name, value) in amz {
            text.push_str(&format!("{name}:{value}\n"));
        }
        if let Some(bucket) = host_bucket {
            text.push('/');
            text.push_str(bucket);
        }
        text.push_str(view.path);
        text
    }
}

/// The parameters as in the string to sign, including `?`; empty if there are none.
fn signed_parameters<'a>(
    parameters: impl IntoIterator<Item = (&'a str, Option<&'a str>)>,
) -> Result<String, S3Error> {
    let mut sorted = BTreeMap::new();
    for (name, value) in parameters {
        if !SIGNED_PARAMETERS.contains(&name) || sorted.insert(name, value).is_some() {
            let message = "Signature Version 2 does not cover a parameter of this request; sign with Version 4";
            return Err(denied(message).and("Parameter", name));
        }
    }
    let mut text = String::new();
    for (name, value) in sorted {
        text.push(if text.is_empty() { '?' } else { '&' });
        text.push_str(name);
        if let Some(value) = value {
            text.push('=');
            text.push_str(value);
        }
    }
    Ok(text)
}

fn denied(message: &str) -> S3Error {
    S3Error::with(ErrorCode::AccessDenied, message)
}

fn trimmed(value: &[u8]) -> String {
    String::from_utf8_lossy(value.trim_ascii()).into_owned()
}

/// Verifies the signature of `text` in constant time.
fn is_signed(text: &str, secret_key: &str, signature: &[u8]) -> bool {
    #[allow(clippy::expect_used, reason = "HMAC takes keys of every length")]
    let mut mac = Hmac::<Sha1>::new_from_slice(secret_key.as_bytes())
        .expect("HMAC takes keys of every length");
    mac.update(text.as_bytes());
    mac.verify_slice(signature).is_ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test that fails may panic")]
    use super::*;
    use proptest::prelude::*;

    /// From AWS's documentation ("RESTAuthentication"), including the key pair.
    const ACCESS: &str = "AKIAIOSFODNN7EXAMPLE";
    const SECRET: &str = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
    const NOW_S: u64 = 1_141_889_000;

    type Headers = Vec<(&'static str, &'static str)>;

    fn parse(query: &str) -> Result<SignatureV2, S3Error> {
        let query = Query::parse(query).unwrap();
        assert!(SignatureV2::is_in(&query));
        SignatureV2::parse(&query)
    }

    fn verify(
        method: &str,
        target: &str,
        headers: &Headers,
        host_bucket: Option<&str>,
    ) -> Result<(), S3Error> {
        let (path, query) = target.split_once('?').unwrap();
        let view = RequestView {
            method,
            path,
            query,
            headers,
        };
        parse(query)?.verify(&view, host_bucket, SECRET, NOW_S)
    }

    #[test]
    fn aws_example_verifies() {
        let query = format!(
            "AWSAccessKeyId={ACCESS}&Signature=NpgCjnDzrM%2BWFzoENXmpNDUsSn8%3D&Expires=1175139620"
        );
        let good = format!("/photos/puppy.jpg?{query}");
        for (target, bucket) in [
            (good.as_str(), Some("johnsmith")),
            (&format!("/johnsmith{good}"), None),
        ] {
            verify("GET", target, &Vec::new(), bucket).unwrap();
            let code = |method, headers: &Headers, bucket| {
                verify(method, target, headers, bucket).unwrap_err().code
            };
            let wrong = ErrorCode::SignatureDoesNotMatch;
            assert_eq!(code("PUT", &Vec::new(), bucket), wrong);
            assert_eq!(code("GET", &vec![("x-amz-acl", "private")], bucket), wrong);
            assert_eq!(
                code("GET", &vec![("content-type", "text/plain")], bucket),
                wrong
            );
            assert_eq!(code("GET", &Vec::new(), Some("other")), wrong);
        }
    }

    #[test]
    fn aws_examples_with_the_header_verify() {
        let check = |(path, query), signature: &str, date, now_s| {
            let headers: Headers = vec![("date", date)];
            let view = RequestView {
                method: "GET",
                path,
                query,
                headers: &headers,
            };
            let parsed = SignatureV2::from_header(&format!("{ACCESS}:{signature}"), &view);
            parsed
                .and_then(|one| one.verify(&view, Some("johnsmith"), SECRET, now_s))
                .map_err(|error| error.code)
        };
        let (listing, date) = (
            "htDYFYduRNen8P9ZfE/s9SuKy0U=",
            "Tue, 27 Mar 2007 19:42:41 +0000",
        );
        let now_s = dates::parse_http_date(date).unwrap();
        assert_eq!(
            check(
                ("/", "prefix=photos&max-keys=50&marker=puppy"),
                listing,
                date,
                now_s
            ),
            Ok(())
        );
        assert_eq!(
            check(("/", ""), listing, date, now_s + 901),
            Err(ErrorCode::RequestTimeTooSkewed)
        );
        assert_eq!(
            check(("/", "acl"), listing, date, now_s),
            Err(ErrorCode::SignatureDoesNotMatch)
        );
        for unsigned in ["encryption", "x-amz-acl=public-read"] {
            assert_eq!(
                check(("/", unsigned), listing, date, now_s),
                Err(ErrorCode::AccessDenied)
            );
        }
        let (acl, date) = (
            "c2WLPFtWHVgbEmeEG93a4cG37dM=",
            "Tue, 27 Mar 2007 19:44:46 +0000",
        );
        for query in ["acl", "acl="] {
            assert_eq!(check(("/", query), acl, date, now_s), Ok(()));
        }
    }

    #[test]
    fn botocore_url_contains_signed_headers() {
        // Generated with boto3: put_object with a content type, metadata, an ACL, an MD5 and a
        // storage class.
        let target = "/b/k?AWSAccessKeyId=AKIAIOSFODNN7EXAMPLE&Signature=evzMPI1xoO4SLG0DV1leFOz%2FHGE%3D\
            &content-type=text%2Fplain&x-amz-meta-a=u%20b&x-amz-acl=private&content-md5=1B2M2Y8AsgTpgAmY7PhCfg%3D%3D\
            &x-amz-storage-class=STANDARD_IA&Expires=1141892600";
        verify("PUT", target, &Vec::new(), None).unwrap();
        let sent = vec![("content-type", "text/plain"), ("x-amz-meta-a", "u b")];
        verify("PUT", target, &sent, None).unwrap();
        let changed = target.replace("x-amz-acl=private", "x-amz-acl=public-read");
        let unsigned = target.replace("x-amz-acl=private", "x-amz-acl=private&x-amz-tagging=a%3Db");
        for target in [changed, unsigned] {
            let refused = verify("PUT", &target, &Vec::new(), None).unwrap_err();
            assert_eq!(refused.code, ErrorCode::SignatureDoesNotMatch);
        }
    }

    #[test]
    fn an_expired_url_is_refused() {
        let query = format!(
            "AWSAccessKeyId={ACCESS}&Signature=NpgCjnDzrM%2BWFzoENXmpNDUsSn8%3D&Expires=1175139620"
        );
        let view = RequestView {
            method: "GET",
            path: "/photos/puppy.jpg",
            query: &query,
            headers: &Headers::new(),
        };
        let presigned = parse(&query).unwrap();
        let at = |now_s| presigned.verify(&view, Some("johnsmith"), SECRET, now_s);
        assert!(at(1_175_139_620).is_ok());
        assert_eq!(at(1_175_139_621).unwrap_err().code, ErrorCode::AccessDenied);
    }

    #[test]
    fn unsigned_parameters_are_refused() {
        for (query, code) in [
            ("AWSAccessKeyId=a&Signature=YQ==", ErrorCode::AccessDenied),
            (
                "AWSAccessKeyId=a&Signature=YQ==&Expires=soon",
                ErrorCode::AccessDenied,
            ),
            (
                "AWSAccessKeyId=a&Signature=YQ==&Expires=1&prefix=x",
                ErrorCode::AccessDenied,
            ),
            (
                "AWSAccessKeyId=a&Signature=YQ==&Expires=1&attributes",
                ErrorCode::AccessDenied,
            ),
            (
                "AWSAccessKeyId=a&Signature=YQ==&Expires=1&acl&acl",
                ErrorCode::AccessDenied,
            ),
            (
                "AWSAccessKeyId=a&Signature=%&Expires=1",
                ErrorCode::SignatureDoesNotMatch,
            ),
        ] {
            let Ok(parsed) = Query::parse(query) else {
                continue;
            };
            assert_eq!(
                SignatureV2::parse(&parsed).unwrap_err().code,
                code,
                "{query}"
            );
        }
    }

    #[test]
    fn signed_parameters_are_sorted_and_decoded() {
        let presigned = parse("versionId=x%20y&AWSAccessKeyId=a&Signature=YQ==&Expires=9&response-content-type=a%2Fb&acl").unwrap();
        assert_eq!(
            presigned.parameters,
            "?acl&response-content-type=a/b&versionId=x y"
        );
    }

    proptest! {
        #[test]
        fn no_query_breaks_the_parser(query in "[A-Za-z0-9%&=+/]{0,80}") {
            if let Ok(query) = Query::parse(&query) {
                let _ = SignatureV2::parse(&query);
            }
        }
    }
}
