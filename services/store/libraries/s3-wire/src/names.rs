//! Validates bucket names and keys, and extracts them from request paths and hosts.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/userguide/bucketnamingrules.html>

use crate::error::{ErrorCode, S3Error};
use crate::query::decode;

/// The maximum size in bytes of an object key.
pub const KEY_BYTES_MAX: usize = 1024;
/// The maximum size in bytes of a domain name in text form (RFC 1035, 2.3.4).
pub const DOMAIN_BYTES_MAX: usize = 253;
/// The maximum size in bytes of one label of a domain name.
pub const LABEL_BYTES_MAX: usize = 63;

/// An invalid bucket name, and the rule that it breaks.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("bucket name {name:?} {rule}")]
pub struct InvalidBucketName {
    name: String,
    rule: &'static str,
}

impl InvalidBucketName {
    fn into_s3_error(self) -> S3Error {
        let code = ErrorCode::InvalidBucketName;
        let message = format!("{} The {self}.", code.default_message());
        S3Error::with(code, message).and("BucketName", self.name)
    }
}

/// Checks a bucket name against AWS's rules for general purpose buckets.
pub fn validate_bucket_name(name: &str) -> Result<(), InvalidBucketName> {
    const RESERVED_PREFIXES: [&str; 3] = ["xn--", "sthree-", "amzn-s3-demo-"];
    const RESERVED_SUFFIXES: [&str; 5] = ["-s3alias", "--ol-s3", ".mrap", "--x-s3", "--table-s3"];
    let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'-');
    let rule = if !name.bytes().all(is_allowed) {
        "may contain only lower-case letters, digits, dots and hyphens"
    } else if !(3..=63).contains(&name.len()) {
        "must be 3 to 63 characters long"
    } else if name.starts_with(['.', '-']) || name.ends_with(['.', '-']) {
        "must begin and end with a letter or a digit"
    } else if name.contains("..") {
        "must not contain two adjacent dots"
    } else if name.parse::<std::net::Ipv4Addr>().is_ok() {
        "must not be an IP address"
    } else if RESERVED_PREFIXES.iter().any(|one| name.starts_with(one)) {
        "must not begin with xn--, sthree- or amzn-s3-demo-"
    } else if RESERVED_SUFFIXES.iter().any(|one| name.ends_with(one)) {
        "must not end with -s3alias, --ol-s3, .mrap, --x-s3 or --table-s3"
    } else {
        return Ok(());
    };
    let name = name.to_owned();
    Err(InvalidBucketName { name, rule })
}

/// [`validate_bucket_name`] for an S3 request.
///
/// # Errors
/// `InvalidBucketName` with AWS's message, followed by the name and the rule.
pub fn check_bucket_name(name: &str) -> Result<(), S3Error> {
    validate_bucket_name(name).map_err(InvalidBucketName::into_s3_error)
}

/// Checks a name that can refer to an existing bucket. An alias is a bucket name or a domain name.
pub fn validate_name_or_alias(name: &str) -> Result<(), InvalidBucketName> {
    match validate_bucket_name(name) {
        Err(_) if is_domain_name(name) => Ok(()),
        Err(error) if name.len() > LABEL_BYTES_MAX && name.contains('.') => {
            let rule = "must be a domain name in lower case, with at most 253 characters and at most 63 between two dots";
            Err(InvalidBucketName { rule, ..error })
        }
        result => result,
    }
}

/// [`validate_name_or_alias`] for an S3 request, with the error of [`check_bucket_name`].
pub fn check_name_or_alias(name: &str) -> Result<(), S3Error> {
    validate_name_or_alias(name).map_err(InvalidBucketName::into_s3_error)
}

/// Whether `name` is a host name in lower case (RFC 1123, 2.1), with at least two labels.
pub fn is_domain_name(name: &str) -> bool {
    let is_label = |label: &str| {
        let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
        (1..=LABEL_BYTES_MAX).contains(&label.len())
            && label.trim_matches('-') == label
            && label.bytes().all(is_allowed)
    };
    name.len() <= DOMAIN_BYTES_MAX
        && name.contains('.')
        && name.split('.').all(is_label)
        && name.parse::<std::net::Ipv4Addr>().is_err()
}

/// Checks an object key: 1 to [`KEY_BYTES_MAX`] bytes. Its type guarantees UTF-8.
///
/// # Errors
/// `KeyTooLongError` with both sizes; `InvalidArgument` for an empty key.
pub fn check_key(key: &str) -> Result<(), S3Error> {
    match key.len() {
        0 => Err(S3Error::argument("The key must not be empty", "Key", "")),
        1..=KEY_BYTES_MAX => Ok(()),
        size => Err(S3Error::new(ErrorCode::KeyTooLongError)
            .and("Size", size.to_string())
            .and("MaxSizeAllowed", KEY_BYTES_MAX.to_string())),
    }
}

/// The resource of a request: an object, a bucket (no key), or the service (no bucket).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resource {
    /// The name as written. It is not validated here, because AWS's error depends on the operation.
    pub bucket: Option<String>,
    /// The decoded key, validated by [`check_key`].
    pub key: Option<String>,
}

/// Parses bucket and key from a raw path; `host_bucket` is the bucket in the host name (see
/// [`split_host`]).
///
/// The path is split before it is decoded, so `%2F` is part of a name and not a separator. Paths
/// are not normalised: `a//b` and `a/../b` are distinct keys.
///
/// # Errors
/// `InvalidURI` if the path does not begin with `/` or does not decode to UTF-8; `KeyTooLongError`;
/// `InvalidBucketName` for `//…`.
pub fn split_path(path: &str, host_bucket: Option<&str>) -> Result<Resource, S3Error> {
    let rest = path.strip_prefix('/').ok_or(ErrorCode::InvalidURI)?;
    let (bucket, key) = match host_bucket {
        Some(bucket) => (bucket.to_owned(), rest),
        None if rest.is_empty() => return Ok(Resource::default()),
        None => {
            let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
            (decode(bucket, false)?.into_owned(), key)
        }
    };
    if bucket.is_empty() {
        return Err(S3Error::new(ErrorCode::InvalidBucketName).and("BucketName", ""));
    }
    if key.is_empty() {
        return Ok(Resource {
            bucket: Some(bucket),
            key: None,
        });
    }
    let key = decode(key, false)?.into_owned();
    check_key(&key)?;
    Ok(Resource {
        bucket: Some(bucket),
        key: Some(key),
    })
}

/// The bucket in a virtual-hosted-style `Host` header, in lower case.
///
/// `suffixes` are this server's host names, in lower case and without port (`s3.example.org`). A
/// host that is not a subdomain of one of them, such as an IP address, means a path-style request.
pub fn split_host(host: &str, suffixes: &[impl AsRef<str>]) -> Option<String> {
    // An IPv6 address is in brackets and contains colons; it never contains a bucket.
    if host.starts_with('[') {
        return None;
    }
    let name = host.split_once(':').map_or(host, |(name, _)| name);
    let name = name.trim_suffix('.').to_ascii_lowercase();
    // The longest suffix wins: otherwise `s3.example.org` would be the bucket `s3` of
    // `example.org`.
    let suffix = suffixes
        .iter()
        .map(AsRef::as_ref)
        .filter(|suffix| name == *suffix || is_below(&name, suffix))
        .max_by_key(|suffix| suffix.len())?;
    let bucket = name.strip_suffix(suffix)?.strip_suffix('.')?;
    if bucket.is_empty() {
        None
    } else {
        Some(bucket.to_owned())
    }
}

/// Whether `name` is `something.suffix`.
pub fn is_below(name: &str, suffix: &str) -> bool {
    name.strip_suffix(suffix)
        .is_some_and(|rest| rest.ends_with('.'))
}

/// The source object in `x-amz-copy-source`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopySource {
    /// The source's bucket, not validated.
    pub bucket: String,
    /// The source's key, validated by [`check_key`].
    pub key: String,
    /// The version, if any.
    pub version_id: Option<String>,
}

/// Parses `x-amz-copy-source`: `bucket/key` or `/bucket/key`, percent-encoded (`+` is a space, as
/// for AWS and MinIO), optionally followed by `?versionId=…`.
///
/// # Errors
/// `InvalidArgument` if the bucket or key is missing or malformed; `NotImplemented` for the ARN of
/// an access point.
pub fn copy_source(header: &str) -> Result<CopySource, S3Error> {
    let bad = || {
        let message = "Copy Source must mention the source bucket and key: sourcebucket/sourcekey";
        S3Error::argument(message, "x-amz-copy-source", header)
    };
    if header.starts_with("arn:") {
        return Err(S3Error::not_implemented("Header", "x-amz-copy-source"));
    }
    let (path, version_id) = match header.split_once('?') {
        Some((path, query)) => {
            let version = query.strip_prefix("versionId=").ok_or_else(bad)?;
            (
                path,
                Some(decode(version, true).map_err(|_| bad())?.into_owned()),
            )
        }
        None => (header, None),
    };
    // Some clients encode the separator, too, so the text is decoded before it is split. Bucket
    // names contain no slash.
    let path = decode(path, true).map_err(|_| bad())?;
    let path = path.trim_prefix('/');
    let (bucket, key) = path.split_once('/').ok_or_else(bad)?;
    if bucket.is_empty() || key.is_empty() {
        return Err(bad());
    }
    check_key(key)?;
    Ok(CopySource {
        bucket: bucket.to_owned(),
        key: key.to_owned(),
        version_id,
    })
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

    #[test]
    fn any_domain_name_is_an_alias_but_not_a_bucket_name() {
        let longest = format!("{0}.{0}.{0}.{1}", "a".repeat(63), "b".repeat(61));
        for name in [longest.as_str(), "xn--caf-dma.example"] {
            assert!(validate_name_or_alias(name).is_ok(), "{name}");
            assert!(validate_bucket_name(name).is_err(), "{name}");
        }
        for bad in [
            &format!("{longest}b"),
            &format!("{}.net", "a".repeat(64)),
            &longest.replace('b', "B"),
            &"a".repeat(64),
            "xn--abc",
            "192.0.2.1",
            "a..net",
        ] {
            assert!(validate_name_or_alias(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn bucket_names_follow_the_rules_of_aws() {
        for good in [
            "abc",
            "a-b.c",
            "1bucket",
            "my.example-bucket.1",
            &"a".repeat(63),
        ] {
            assert!(check_bucket_name(good).is_ok(), "{good}");
        }
        for bad in [
            "",
            "ab",
            &"a".repeat(64),
            "Abc",
            "a_b",
            "-ab",
            "ab-",
            ".ab",
            "ab.",
            "a..b",
            "192.168.5.4",
            "xn--abc",
            "sthree-abc",
            "abc-s3alias",
            "abc--ol-s3",
            "a b",
            "bücket",
            "a/b",
        ] {
            assert!(check_bucket_name(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn bucket_name_error_has_the_name_and_the_rule() {
        for (name, rule) in [
            ("A_b", "only lower-case"),
            ("ab", "3 to 63"),
            ("ab-", "begin and end"),
            ("a..b", "adjacent dots"),
            ("10.0.0.1", "IP address"),
            ("xn--a", "begin with xn--"),
            ("a.mrap", "end with -s3alias"),
        ] {
            let message = check_bucket_name(name).unwrap_err().message;
            let start = format!("The specified bucket is not valid. The bucket name {name:?} ");
            assert!(
                message.starts_with(&start) && message.contains(rule),
                "{message}"
            );
        }
    }

    #[test]
    fn paths_split_before_they_are_decoded() {
        let check = |path: &str, host: Option<&str>, bucket: Option<&str>, key: Option<&str>| {
            let resource = split_path(path, host).unwrap();
            assert_eq!(
                (resource.bucket.as_deref(), resource.key.as_deref()),
                (bucket, key),
                "{path}"
            );
        };
        check("/", None, None, None);
        check("/b", None, Some("b"), None);
        check("/b/", None, Some("b"), None);
        check("/b/k", None, Some("b"), Some("k"));
        check("/b//k", None, Some("b"), Some("/k"));
        check("/b/a/../c", None, Some("b"), Some("a/../c"));
        check("/b/a%2Fb+c%20d", None, Some("b"), Some("a/b+c d"));
        check("/", Some("h"), Some("h"), None);
        check("/b/k", Some("h"), Some("h"), Some("b/k"));
        check("/b/%F0%9F%98%80", None, Some("b"), Some("😀"));
    }

    #[test]
    fn malformed_paths_get_aws_error_codes() {
        let check =
            |path: &str, code| assert_eq!(split_path(path, None).unwrap_err().code, code, "{path}");
        check("", ErrorCode::InvalidURI);
        check("*", ErrorCode::InvalidURI);
        check("/b/%FF", ErrorCode::InvalidURI);
        check("/b/%4", ErrorCode::InvalidURI);
        check("//k", ErrorCode::InvalidBucketName);
        check(
            &format!("/b/{}", "k".repeat(1025)),
            ErrorCode::KeyTooLongError,
        );
        assert!(split_path(&format!("/b/{}", "k".repeat(1024)), None).is_ok());
    }

    #[test]
    fn only_subdomains_of_known_hosts_name_buckets() {
        let suffixes = ["localhost", "example.org", "s3.example.org"];
        let check =
            |host, bucket| assert_eq!(split_host(host, &suffixes).as_deref(), bucket, "{host}");
        check("localhost:3900", None);
        check("b.localhost:3900", Some("b"));
        check("my.dotted.s3.example.org", Some("my.dotted"));
        check("B.S3.EXAMPLE.ORG", Some("b"));
        check("s3.example.org", None);
        check("127.0.0.1:3900", None);
        check("[::1]:3900", None);
        check("elsewhere.net", None);
        check(".localhost", None);
        check("notlocalhost", None);
    }

    #[test]
    fn copy_sources_are_read_as_aws_reads_them() {
        let check = |header: &str, bucket: &str, key: &str, version: Option<&str>| {
            let source = copy_source(header).unwrap();
            assert_eq!((source.bucket.as_str(), source.key.as_str()), (bucket, key));
            assert_eq!(source.version_id.as_deref(), version);
        };
        check("b/k", "b", "k", None);
        check("/b/a/b%3Fc", "b", "a/b?c", None);
        check("b%2Fk%2Bx+y", "b", "k+x y", None);
        check("/b/k?versionId=v%201", "b", "k", Some("v 1"));
        for bad in ["", "b", "/b", "b/", "/", "b/k?other=1", "b/%GG", "//k"] {
            assert_eq!(
                copy_source(bad).unwrap_err().code,
                ErrorCode::InvalidArgument,
                "{bad}"
            );
        }
    }

    proptest! {
        #[test]
        fn no_text_makes_the_name_parsers_panic(text in any::<String>()) {
            let _ = check_bucket_name(&text);
            let _ = split_path(&text, None);
            let _ = split_path(&text, Some("b"));
            let _ = split_host(&text, &["localhost"]);
            let _ = copy_source(&text);
        }

        #[test]
        fn a_key_round_trips_through_a_path(key in "\\PC{1,200}") {
            let path = format!("/b/{}", crate::query::encode(&key));
            prop_assert_eq!(split_path(&path, None).unwrap().key.unwrap(), key.clone());
            let mut source = String::from("b/");
            crate::query::encode_into(&mut source, &key, false);
            prop_assert_eq!(copy_source(&source).unwrap().key, key);
        }
    }
}
