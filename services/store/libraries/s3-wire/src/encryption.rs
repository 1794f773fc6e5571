//! The headers that request encryption at rest, with the server's keys (SSE-S3, SSE-KMS) or the
//! client's key (SSE-C).
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/userguide/serv-side-encryption.html>,
//! <https://docs.aws.amazon.com/AmazonS3/latest/userguide/ServerSideEncryptionCustomerKeys.html>

use crate::error::{ErrorCode, S3Error};
use crate::headers::{Headers, single};
use crate::routing::Operation;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest, Md5};
use protocol::metadata::KMS_CONTEXT_BYTES_MAX;
use std::collections::BTreeMap;
use std::fmt;

/// The header that requests and reports SSE-S3 and SSE-KMS.
pub const MANAGED: &str = "x-amz-server-side-encryption";
/// The only algorithm of SSE-S3 and SSE-C.
pub const ALGORITHM: &str = "AES256";

/// The value of [`MANAGED`] for SSE-KMS.
pub const KMS: &str = "aws:kms";
/// The id, alias or ARN of a KMS key.
pub const KMS_KEY: &str = "x-amz-server-side-encryption-aws-kms-key-id";
/// A JSON object of strings, in base64.
pub const KMS_CONTEXT: &str = "x-amz-server-side-encryption-context";
/// Stored but otherwise ignored: on AWS it only reduces KMS costs.
pub const BUCKET_KEY: &str = "x-amz-server-side-encryption-bucket-key-enabled";

/// The three SSE-C headers. The response echoes all but the second, which holds the key.
pub const CUSTOMER: [&str; 3] = [
    "x-amz-server-side-encryption-customer-algorithm",
    "x-amz-server-side-encryption-customer-key",
    "x-amz-server-side-encryption-customer-key-md5",
];
/// The SSE-C headers for the source of a copy.
pub const COPY_SOURCE: [&str; 3] = [
    "x-amz-copy-source-server-side-encryption-customer-algorithm",
    "x-amz-copy-source-server-side-encryption-customer-key",
    "x-amz-copy-source-server-side-encryption-customer-key-md5",
];

/// An SSE-C key from a request.
#[derive(Clone, PartialEq, Eq)]
pub struct CustomerKey {
    /// AES-256.
    pub key: [u8; 32],
    /// The key's MD5 in base64, as the client sent it.
    pub md5: String,
}

impl fmt::Debug for CustomerKey {
    // Keys must not appear in logs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CustomerKey(hidden)")
    }
}

/// The SSE-KMS parameters of a request or a bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KmsRequest {
    /// The id, alias or ARN of the key. `None`: the default key.
    pub key: Option<String>,
    /// The encryption context in base64; empty for none.
    pub context: String,
    /// See [`BUCKET_KEY`].
    pub bucket_key: bool,
}

/// The requested encryption of a new object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Requested {
    /// The bucket's default encryption.
    Default,
    /// SSE-S3.
    Managed,
    /// SSE-KMS.
    Kms(KmsRequest),
    /// SSE-C with this key.
    Customer(CustomerKey),
}

/// Parses the encryption headers of a write.
///
/// # Errors
/// `InvalidArgument` if SSE-C is combined with SSE-S3 or SSE-KMS, and the errors of
/// [`customer_key`]; `NotImplemented` for dual-layer encryption (DSSE-KMS).
pub fn requested(headers: &dyn Headers) -> Result<Requested, S3Error> {
    let customer = customer_key(headers, &CUSTOMER)?;
    let method = single(headers, MANAGED)?;
    if method != Some(KMS) {
        for name in [KMS_KEY, KMS_CONTEXT] {
            if let Some(value) = single(headers, name)? {
                let message = "Server Side Encryption with AWS KMS managed key requires HTTP \
                               header x-amz-server-side-encryption : aws:kms";
                return Err(S3Error::argument(message, name, value));
            }
        }
    }
    match (method, customer) {
        (Some(KMS), None) => kms(headers).map(Requested::Kms),
        (None, None) => Ok(Requested::Default),
        (None, Some(key)) => Ok(Requested::Customer(key)),
        (Some(method), None) => check_method(method).map(|()| Requested::Managed),
        (Some(method), Some(_)) => {
            let message = "Server Side Encryption with Customer provided key is incompatible with \
                           the encryption method specified";
            Err(S3Error::argument(message, MANAGED, method))
        }
    }
}

fn kms(headers: &dyn Headers) -> Result<KmsRequest, S3Error> {
    let context = single(headers, KMS_CONTEXT)?.unwrap_or_default();
    if context.len() > KMS_CONTEXT_BYTES_MAX {
        let message = "The encryption context is longer than 2 KiB";
        return Err(S3Error::with(ErrorCode::InvalidArgument, message));
    }
    let decoded = STANDARD.decode(context).unwrap_or_default();
    let is_object = || serde_json::from_slice::<BTreeMap<String, String>>(&decoded).is_ok();
    if !context.is_empty() && !is_object() {
        let message = "The encryption context must be a JSON object of strings, encoded in base64";
        return Err(S3Error::argument(message, KMS_CONTEXT, context));
    }
    let key = single(headers, KMS_KEY)?.filter(|key| !key.is_empty());
    let bucket_key = single(headers, BUCKET_KEY)?;
    Ok(KmsRequest {
        key: key.map(str::to_owned),
        context: context.to_owned(),
        bucket_key: bucket_key.is_some_and(|value| value.eq_ignore_ascii_case("true")),
    })
}

fn check_method(method: &str) -> Result<(), S3Error> {
    match method {
        ALGORITHM | KMS => Ok(()),
        "aws:kms:dsse" => Err(S3Error::not_implemented("Header", MANAGED)),
        other => {
            let message = "The encryption method specified is not supported";
            Err(S3Error::argument(message, MANAGED, other))
        }
    }
}

/// Parses the SSE-C key in the headers `names`, which are [`CUSTOMER`] or [`COPY_SOURCE`]; `None`
/// if all of them are absent.
///
/// # Errors
/// `InvalidArgument` if only some are present or they contradict each other;
/// `InvalidEncryptionAlgorithmError`. Errors never include the key.
pub fn customer_key(
    headers: &dyn Headers,
    names: &[&'static str; 3],
) -> Result<Option<CustomerKey>, S3Error> {
    let [algorithm_name, key_name, md5_name] = *names;
    let algorithm = single(headers, algorithm_name)?;
    let (key, md5) = (single(headers, key_name)?, single(headers, md5_name)?);
    if algorithm.is_none() && key.is_none() && md5.is_none() {
        return Ok(None);
    }
    let invalid = |name: &'static str, what: &str| S3Error::argument(what, name, "");
    let missing = |name, what: &str| {
        let message = format!(
            "Requests specifying Server Side Encryption with Customer provided keys must provide {what}."
        );
        invalid(name, &message)
    };
    let algorithm =
        algorithm.ok_or_else(|| missing(algorithm_name, "a valid encryption algorithm"))?;
    if algorithm != ALGORITHM {
        return Err(S3Error::new(ErrorCode::InvalidEncryptionAlgorithmError)
            .and("ArgumentName", algorithm_name)
            .and("ArgumentValue", algorithm));
    }
    let key = key.ok_or_else(|| missing(key_name, "an appropriate secret key"))?;
    let md5 =
        md5.ok_or_else(|| missing(md5_name, "the client calculated MD5 of the secret key"))?;
    let key = STANDARD
        .decode(key)
        .ok()
        .and_then(|key| <[u8; 32]>::try_from(key).ok());
    let key = key.ok_or_else(|| {
        invalid(
            key_name,
            "The secret key was invalid for the specified algorithm.",
        )
    })?;
    if STANDARD.decode(md5).ok().as_deref() != Some(Md5::digest(key).as_slice()) {
        let message =
            "The calculated MD5 hash of the key did not match the hash that was provided.";
        return Err(invalid(md5_name, message));
    }
    Ok(Some(CustomerKey {
        key,
        md5: md5.to_owned(),
    }))
}

/// Refuses encryption headers where they would have no effect, and SSE-C keys that were sent
/// without TLS.
///
/// The listener uses plain HTTP. A proxy that terminates TLS in front of it reports whether the
/// client uses TLS (`uses_tls`), and a key is refused only if it reports plain HTTP. AWS refuses
/// all SSE-C requests over HTTP.
///
/// # Errors
/// `InvalidArgument`, `InvalidRequest`, `NotImplemented`.
pub fn check(
    operation: Operation,
    headers: &dyn Headers,
    uses_tls: Option<bool>,
) -> Result<(), S3Error> {
    use Operation as O;
    let has = |name: &&str| headers.first(name).is_some();
    if let Some(method) = single(headers, MANAGED)? {
        check_method(method)?;
        let creates_object = matches!(
            operation,
            O::PutObject | O::PostObject | O::CopyObject | O::CreateMultipartUpload
        );
        if !creates_object {
            let message = format!("{MANAGED} header is not supported for this operation.");
            return Err(S3Error::argument(message, MANAGED, method));
        }
    }
    let customer = CUSTOMER.iter().any(&has);
    let has_source_key = COPY_SOURCE.iter().any(has);
    if !customer && !has_source_key {
        return Ok(());
    }
    let accepts_customer_key = matches!(
        operation,
        O::PutObject
            | O::PostObject
            | O::GetObject
            | O::HeadObject
            | O::GetObjectAttributes
            | O::CopyObject
            | O::CreateMultipartUpload
            | O::UploadPart
            | O::UploadPartCopy
            | O::CompleteMultipartUpload
            | O::ListParts
    );
    let copies = matches!(operation, O::CopyObject | O::UploadPartCopy);
    if (customer && !accepts_customer_key) || (has_source_key && !copies) {
        let message = "The encryption parameters are not applicable to this operation.";
        return Err(S3Error::with(ErrorCode::InvalidRequest, message));
    }
    if uses_tls == Some(false) {
        let message = "Requests specifying Server Side Encryption with Customer provided keys \
                       must be made over a secure connection.";
        return Err(S3Error::with(ErrorCode::InvalidRequest, message));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(
        clippy::unwrap_used,
        clippy::indexing_slicing,
        reason = "a test that fails may panic"
    )]
    use super::*;
    use proptest::prelude::*;

    const KEY: [u8; 32] = *b"0123456789abcdef0123456789abcdef";

    fn customer() -> Vec<(&'static str, String)> {
        vec![
            (CUSTOMER[0], ALGORITHM.to_owned()),
            (CUSTOMER[1], STANDARD.encode(KEY)),
            (CUSTOMER[2], STANDARD.encode(Md5::digest(KEY))),
        ]
    }

    #[test]
    fn incomplete_sse_c_key_is_refused_and_not_echoed() {
        let found = customer_key(&customer(), &CUSTOMER).unwrap().unwrap();
        assert_eq!(found.key, KEY);
        assert_eq!(customer_key(&customer(), &COPY_SOURCE).unwrap(), None);
        for missing in 0..3 {
            let mut headers = customer();
            headers.remove(missing);
            let refused = customer_key(&headers, &CUSTOMER).unwrap_err();
            assert_eq!(refused.code, ErrorCode::InvalidArgument);
            assert!(!refused.to_xml("").contains(&STANDARD.encode(KEY)));
        }
        let check = |at: usize, value: &str, code| {
            let mut headers = customer();
            headers.get_mut(at).unwrap().1 = value.to_owned();
            let refused = customer_key(&headers, &CUSTOMER).unwrap_err();
            assert_eq!(refused.code, code, "{value}");
        };
        check(0, "AES128", ErrorCode::InvalidEncryptionAlgorithmError);
        check(1, "not base64", ErrorCode::InvalidArgument);
        check(1, &STANDARD.encode([1; 16]), ErrorCode::InvalidArgument);
        check(1, &STANDARD.encode([1; 32]), ErrorCode::InvalidArgument);
        check(2, &STANDARD.encode([1; 16]), ErrorCode::InvalidArgument);
    }

    #[test]
    fn sse_s3_and_sse_c_exclude_each_other() {
        let managed = |value: &str| vec![(MANAGED, value.to_owned())];
        assert_eq!(requested(&managed("AES256")).unwrap(), Requested::Managed);
        assert_eq!(
            requested(&Vec::<(&str, &str)>::new()).unwrap(),
            Requested::Default
        );
        assert!(matches!(
            requested(&customer()).unwrap(),
            Requested::Customer(_)
        ));
        let code = |headers: &Vec<(&'static str, String)>| requested(headers).unwrap_err().code;
        assert_eq!(code(&managed("aws:kms:dsse")), ErrorCode::NotImplemented);
        assert_eq!(code(&managed("ROT13")), ErrorCode::InvalidArgument);
        let both = [customer(), managed("AES256")].concat();
        assert_eq!(code(&both), ErrorCode::InvalidArgument);
    }

    #[test]
    fn kms_key_and_context_require_the_aws_kms_method() {
        let context = STANDARD.encode(r#"{"project":"a"}"#);
        let mut headers = vec![
            (MANAGED, KMS.to_owned()),
            (KMS_KEY, "alias/media".to_owned()),
            (KMS_CONTEXT, context.clone()),
            (BUCKET_KEY, "true".to_owned()),
        ];
        let expected = KmsRequest {
            key: Some("alias/media".to_owned()),
            context,
            bucket_key: true,
        };
        assert_eq!(requested(&headers).unwrap(), Requested::Kms(expected));
        for context in ["no base64!", "bm8ganNvbg==", "eyJhIjoxfQ=="] {
            headers[2].1 = context.to_owned();
            let refused = requested(&headers).unwrap_err();
            assert_eq!(refused.code, ErrorCode::InvalidArgument, "{context}");
        }
        for method in [None, Some(ALGORITHM)] {
            let mut headers = vec![(KMS_KEY, "a".to_owned())];
            headers.extend(method.map(|method| (MANAGED, method.to_owned())));
            let refused = requested(&headers).unwrap_err();
            assert_eq!(refused.code, ErrorCode::InvalidArgument);
        }
    }

    #[test]
    fn useless_encryption_headers_are_refused() {
        let check = |operation, headers: &dyn Headers| super::check(operation, headers, None);
        let managed = vec![(MANAGED, "AES256".to_owned())];
        assert!(check(Operation::PutObject, &managed).is_ok());
        assert!(check(Operation::GetObject, &managed).is_err());
        assert!(check(Operation::UploadPart, &managed).is_err());
        assert!(check(Operation::GetObject, &customer()).is_ok());
        assert!(check(Operation::DeleteObject, &customer()).is_err());
        let source: Vec<_> = COPY_SOURCE.iter().map(|name| (*name, "x")).collect();
        assert!(check(Operation::UploadPartCopy, &source).is_ok());
        assert!(check(Operation::UploadPart, &source).is_err());
    }

    #[test]
    fn customer_key_without_tls_is_refused() {
        let put = |uses_tls| super::check(Operation::PutObject, &customer(), uses_tls);
        assert!(put(None).is_ok() && put(Some(true)).is_ok());
        assert_eq!(
            put(Some(false)).unwrap_err().code,
            ErrorCode::InvalidRequest
        );
    }

    proptest! {
        #[test]
        fn any_headers_are_parsed_or_refused(values in prop::collection::vec(any::<String>(), 3)) {
            let headers: Vec<_> = CUSTOMER.iter().copied().zip(values).collect();
            let _ = customer_key(&headers, &CUSTOMER);
            let _ = requested(&headers);
        }
    }
}
