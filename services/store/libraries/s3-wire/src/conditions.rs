//! Conditional requests: evaluates `If-Match` and the related headers for an object.
//!
//! Source: RFC 9110, section 13.2.2 (precedence);
//! <https://docs.aws.amazon.com/AmazonS3/latest/userguide/conditional-requests.html>

use crate::dates::{parse_http_date, parse_iso8601};
use crate::error::{ErrorCode, S3Error};
use crate::headers::{Headers, single};

/// The result of evaluating a read's preconditions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// All conditions hold.
    Proceed,
    /// The client has this version already: respond 304 without a body.
    NotModified,
    /// Respond 412. Contains the name of the header whose condition failed.
    PreconditionFailed(&'static str),
}

/// The error for a failed precondition in `header`.
pub fn failed(header: impl Into<String>) -> S3Error {
    S3Error::new(ErrorCode::PreconditionFailed).and("Condition", header)
}

/// A header's ETag list, or `*`. Compared in place, never copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Tags<'a>(&'a str);

impl Tags<'_> {
    /// Whether `etag` (without quotes) is in the list. Weak ETags match only if `weak` is true.
    fn contain(self, etag: &str, weak: bool) -> bool {
        if self.0.trim() == "*" {
            return true;
        }
        // Splitting at commas is safe, because S3's ETags consist of hexadecimal digits and `-`.
        self.0
            .split(',')
            .any(|tag| match tag.trim().strip_prefix("W/") {
                Some(tag) => weak && unquoted(tag) == etag,
                None => unquoted(tag) == etag,
            })
    }
}

/// Quotes an ETag for use in a header.
pub fn quoted(tag: &str) -> String {
    ["\"", tag, "\""].concat()
}

/// Strips the quotes from an ETag, if it has any: some S3 clients omit them, and AWS accepts that.
pub fn unquoted(tag: &str) -> &str {
    let tag = tag.trim();
    tag.strip_prefix('"')
        .and_then(|tag| tag.strip_suffix('"'))
        .unwrap_or(tag)
}

/// The conditions of a GET, a HEAD or the source of a copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadConditions<'a> {
    if_match: Option<Tags<'a>>,
    if_none_match: Option<Tags<'a>>,
    if_modified_since: Option<u64>,
    if_unmodified_since: Option<u64>,
    if_range: Option<&'a str>,
}

impl<'a> ReadConditions<'a> {
    /// The conditions of a GET or HEAD. Malformed dates are ignored, as RFC 9110 requires.
    ///
    /// # Errors
    /// `InvalidRequest` when one of the headers is repeated.
    pub fn for_read(headers: &'a dyn Headers) -> Result<ReadConditions<'a>, S3Error> {
        let names = [
            "if-match",
            "if-none-match",
            "if-modified-since",
            "if-unmodified-since",
        ];
        Ok(ReadConditions {
            if_range: single(headers, "if-range")?,
            ..ReadConditions::from_headers(headers, names)?
        })
    }

    /// The conditions `x-amz-copy-source-if-*` of CopyObject and UploadPartCopy.
    ///
    /// # Errors
    /// `InvalidRequest` when one of the headers is repeated.
    pub fn for_copy_source(headers: &'a dyn Headers) -> Result<ReadConditions<'a>, S3Error> {
        let names = [
            "x-amz-copy-source-if-match",
            "x-amz-copy-source-if-none-match",
            "x-amz-copy-source-if-modified-since",
            "x-amz-copy-source-if-unmodified-since",
        ];
        ReadConditions::from_headers(headers, names)
    }

    fn from_headers(headers: &'a dyn Headers, names: [&str; 4]) -> Result<Self, S3Error> {
        let [matching, none, modified, unmodified] = names;
        let date = |name: &str| -> Result<Option<u64>, S3Error> {
            let value = single(headers, name)?;
            Ok(value.and_then(|text| parse_http_date(text).or_else(|| parse_iso8601(text))))
        };
        Ok(ReadConditions {
            if_match: single(headers, matching)?.map(Tags),
            if_none_match: single(headers, none)?.map(Tags),
            if_modified_since: date(modified)?,
            if_unmodified_since: date(unmodified)?,
            if_range: None,
        })
    }

    /// Whether a `Range` header applies to the object with this ETag (without quotes). It does not
    /// if `If-Range` names a different version: the client then gets the whole object instead of a
    /// range that does not match its partial copy (RFC 9110, 13.1.5).
    ///
    /// A date never matches: an object can change twice within a second, which makes
    /// `Last-Modified` a weak validator.
    pub fn allow_range(&self, etag: &str) -> bool {
        self.if_range
            .is_none_or(|tag| !tag.starts_with("W/") && unquoted(tag) == etag)
    }

    /// Whether there are no conditions.
    pub fn is_empty(&self) -> bool {
        *self == ReadConditions::default()
    }

    /// Evaluates the conditions of a GET or HEAD for an existing object. `etag` is without quotes;
    /// `modified_s` is in whole seconds, because `Last-Modified` has no fractions.
    pub fn evaluate(&self, etag: &str, modified_s: u64) -> Outcome {
        // An ETag is more precise than a date, so the date is ignored if both are given.
        let unmet = match (self.if_match, self.if_unmodified_since) {
            (Some(tags), _) => (!tags.contain(etag, false)).then_some("If-Match"),
            (None, Some(date)) => (modified_s > date).then_some("If-Unmodified-Since"),
            (None, None) => None,
        };
        if let Some(header) = unmet {
            return Outcome::PreconditionFailed(header);
        }
        let changed = match (self.if_none_match, self.if_modified_since) {
            (Some(tags), _) => !tags.contain(etag, true),
            (None, Some(date)) => modified_s > date,
            (None, None) => true,
        };
        if changed {
            Outcome::Proceed
        } else {
            Outcome::NotModified
        }
    }

    /// Evaluates the conditions for the source of a copy, where every unmet condition is a failed
    /// precondition.
    ///
    /// # Errors
    /// `PreconditionFailed`.
    pub fn evaluate_copy(&self, etag: &str, modified_s: u64) -> Result<(), S3Error> {
        let header = match self.evaluate(etag, modified_s) {
            Outcome::Proceed => return Ok(()),
            Outcome::PreconditionFailed(header) => header,
            Outcome::NotModified if self.if_none_match.is_some() => "If-None-Match",
            Outcome::NotModified => "If-Modified-Since",
        };
        Err(failed(format!("x-amz-copy-source-{header}")))
    }
}

/// The condition of a PutObject, CopyObject, CompleteMultipartUpload or DeleteObject.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum WriteCondition {
    /// No condition.
    #[default]
    Always,
    /// `If-None-Match: *`: the key must not exist.
    Absent,
    /// `If-Match: *`: the key must exist.
    Exists,
    /// `If-Match: "etag"`: the key must exist with this ETag (without quotes).
    Matches(String),
}

impl WriteCondition {
    /// Reads `If-Match` and `If-None-Match` of a write.
    ///
    /// # Errors
    /// `NotImplemented` with the header's name for conditions that AWS does not offer either:
    /// `If-None-Match` with an ETag, lists of ETags, both headers at once, and the date conditions,
    /// which would silently have no effect. `InvalidRequest` for repeated headers.
    pub fn from_headers(headers: &dyn Headers) -> Result<WriteCondition, S3Error> {
        for name in ["if-modified-since", "if-unmodified-since"] {
            if headers.first(name).is_some() {
                return Err(S3Error::not_implemented("Header", name));
            }
        }
        let none = single(headers, "if-none-match")?;
        let matching = single(headers, "if-match")?;
        match (matching, none) {
            (None, None) => Ok(WriteCondition::Always),
            (None, Some("*")) => Ok(WriteCondition::Absent),
            (_, Some(_)) => Err(S3Error::not_implemented("Header", "If-None-Match")),
            (Some("*"), None) => Ok(WriteCondition::Exists),
            (Some(tag), None) if tag.contains(',') || tag.starts_with("W/") => {
                Err(S3Error::not_implemented("Header", "If-Match"))
            }
            (Some(tag), None) => Ok(WriteCondition::Matches(unquoted(tag).to_owned())),
        }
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
    use proptest::prelude::*;

    const NEW: &str = "Fri, 01 Jan 2100 00:00:00 GMT";
    const OLD: &str = "Thu, 01 Jan 1970 00:00:10 GMT";

    #[test]
    fn reads_follow_the_precedence_of_rfc_9110() {
        let check = |pairs: &[(&'static str, &'static str)], expected: Outcome| {
            let headers = pairs.to_vec();
            let conditions = ReadConditions::for_read(&headers).unwrap();
            assert_eq!(conditions.evaluate("abc", 1000), expected, "{pairs:?}");
        };
        check(&[], Outcome::Proceed);
        check(&[("if-match", "\"abc\"")], Outcome::Proceed);
        check(&[("if-match", "abc")], Outcome::Proceed);
        check(&[("if-match", "*")], Outcome::Proceed);
        check(&[("if-match", "\"x\", \"abc\"")], Outcome::Proceed);
        let unmatched = Outcome::PreconditionFailed("If-Match");
        check(&[("if-match", "W/\"abc\"")], unmatched);
        check(&[("if-match", "\"x\"")], unmatched);
        check(&[("if-none-match", "\"abc\"")], Outcome::NotModified);
        check(&[("if-none-match", "W/\"abc\"")], Outcome::NotModified);
        check(&[("if-none-match", "\"x\"")], Outcome::Proceed);
        check(&[("if-modified-since", NEW)], Outcome::NotModified);
        check(&[("if-modified-since", OLD)], Outcome::Proceed);
        check(&[("if-modified-since", "yesterday")], Outcome::Proceed);
        check(
            &[("if-unmodified-since", OLD)],
            Outcome::PreconditionFailed("If-Unmodified-Since"),
        );
        check(&[("if-unmodified-since", NEW)], Outcome::Proceed);
        check(
            &[("if-match", "abc"), ("if-unmodified-since", OLD)],
            Outcome::Proceed,
        );
        check(
            &[("if-none-match", "abc"), ("if-modified-since", OLD)],
            Outcome::NotModified,
        );
        check(
            &[("if-none-match", "x"), ("if-modified-since", NEW)],
            Outcome::Proceed,
        );
        check(&[("if-match", "x"), ("if-none-match", "abc")], unmatched);
    }

    #[test]
    fn range_applies_only_to_the_version_in_if_range() {
        for (if_range, applies) in [
            ("\"abc\"", true),
            ("abc", true),
            ("\"x\"", false),
            ("W/\"abc\"", false),
            (NEW, false),
        ] {
            let headers = vec![("if-range", if_range)];
            let conditions = ReadConditions::for_read(&headers).unwrap();
            assert_eq!(conditions.allow_range("abc"), applies, "{if_range}");
        }
        assert!(ReadConditions::default().allow_range("abc"));
    }

    #[test]
    fn a_copy_fails_where_a_read_would_return_304() {
        let headers = vec![("x-amz-copy-source-if-none-match", "abc")];
        let conditions = ReadConditions::for_copy_source(&headers).unwrap();
        let refused = conditions.evaluate_copy("abc", 1).unwrap_err();
        assert_eq!(refused, failed("x-amz-copy-source-If-None-Match"));
        assert!(conditions.evaluate_copy("other", 1).is_ok());
    }

    #[test]
    fn writes_accept_only_three_conditions() {
        let check =
            |pairs: &[(&'static str, &'static str)]| WriteCondition::from_headers(&pairs.to_vec());
        assert_eq!(check(&[]).unwrap(), WriteCondition::Always);
        assert_eq!(
            check(&[("if-none-match", "*")]).unwrap(),
            WriteCondition::Absent
        );
        assert_eq!(check(&[("if-match", "*")]).unwrap(), WriteCondition::Exists);
        assert_eq!(
            check(&[("if-match", "\"e\"")]).unwrap(),
            WriteCondition::Matches("e".to_owned())
        );
        for pairs in [
            &[("if-none-match", "\"e\"")][..],
            &[("if-none-match", "*"), ("if-match", "e")],
            &[("if-match", "a,b")],
            &[("if-unmodified-since", OLD)],
        ] {
            assert_eq!(
                check(pairs).unwrap_err().code,
                ErrorCode::NotImplemented,
                "{pairs:?}"
            );
        }
    }

    proptest! {
        #[test]
        fn no_header_makes_the_evaluation_panic(a in any::<String>(), b in any::<String>(), etag in any::<String>()) {
            let headers = vec![("if-match", a.clone()), ("if-none-match", b.clone()), ("if-modified-since", a)];
            let _ = ReadConditions::for_read(&headers).unwrap().evaluate(&etag, 5);
            let _ = WriteCondition::from_headers(&vec![("if-match", b)]);
        }
    }
}
