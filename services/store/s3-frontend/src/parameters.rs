//! The parameters of a request, in its headers and in its URL. Each operation parses them once,
//! into an `Input` of its own.

use http::HeaderMap;
use object_http::version_id;
use protocol::metadata::{PARTS_MAX, Precondition, VersionId};
use s3_wire::checksum::Expected;
use s3_wire::conditions::WriteCondition;
use s3_wire::encryption::{CUSTOMER, CustomerKey, customer_key};
use s3_wire::error::S3Error;
use s3_wire::headers::single;
use s3_wire::query::Query;

/// Headers and query parameters.
///
/// The headers include the `x-amz-*` parameters of the query (see
/// [`s3_wire::headers::with_parameters`]), and an operation has no access to the headers as they
/// were sent. So every operation treats a presigned parameter exactly like the corresponding
/// header.
#[derive(Clone, Copy)]
pub(crate) struct Parameters<'a> {
    /// The headers, with the `x-amz-*` parameters of the query.
    pub(crate) headers: &'a HeaderMap,
    /// The decoded query.
    pub(crate) query: &'a Query<'a>,
}

impl<'a> Parameters<'a> {
    /// A header's value, `None` if absent.
    ///
    /// # Errors
    /// `InvalidRequest` if it is repeated or not UTF-8.
    pub(crate) fn header(self, name: &str) -> Result<Option<&'a str>, S3Error> {
        single(self.headers, name)
    }

    /// A header that is `true` or `false`; `false` if absent.
    ///
    /// # Errors
    /// `InvalidArgument` for any other value.
    pub(crate) fn flag(self, name: &'static str) -> Result<bool, S3Error> {
        match self.header(name)? {
            None => Ok(false),
            Some(no) if no.eq_ignore_ascii_case("false") => Ok(false),
            Some(yes) if yes.eq_ignore_ascii_case("true") => Ok(true),
            Some(other) => {
                let message = "The header must be 'true' or 'false'";
                Err(S3Error::argument(message, name, other))
            }
        }
    }

    /// The parameter `versionId`; `None` for the current version.
    ///
    /// # Errors
    /// `InvalidArgument`.
    pub(crate) fn version(self) -> Result<Option<VersionId>, S3Error> {
        match self.query.get("versionId") {
            None => Ok(None),
            Some("") => {
                let message = "Version id cannot be the empty string";
                Err(S3Error::argument(message, "versionId", ""))
            }
            Some(text) => version_id::parse(text).map(Some),
        }
    }

    /// The parameter `uploadId`. The router guarantees it for the operations that need it.
    pub(crate) fn upload_id(self) -> &'a str {
        self.query.get("uploadId").unwrap_or_default()
    }

    /// The parameter `partNumber`.
    ///
    /// # Errors
    /// `InvalidArgument`.
    pub(crate) fn part_number(self) -> Result<u16, S3Error> {
        let text = self.query.get("partNumber").unwrap_or_default();
        let number = text
            .parse()
            .ok()
            .filter(|number| (1..=PARTS_MAX).contains(number))
            // Rust parses "+1" as a number, S3 does not.
            .filter(|_| text.bytes().all(|byte| byte.is_ascii_digit()));
        number.ok_or_else(|| {
            let message = "Part number must be an integer between 1 and 10000, inclusive";
            S3Error::argument(message, "partNumber", text)
        })
    }

    /// The digests of the body that the client announces.
    ///
    /// # Errors
    /// The errors of [`Expected::from_headers`].
    pub(crate) fn digests(self) -> Result<Expected, S3Error> {
        Expected::from_headers(self.headers)
    }

    /// The customer's key for the object (SSE-C).
    ///
    /// # Errors
    /// The errors of [`customer_key`].
    pub(crate) fn customer_key(self) -> Result<Option<CustomerKey>, S3Error> {
        customer_key(self.headers, &CUSTOMER)
    }

    /// The condition of a write, as metadata evaluates it.
    ///
    /// # Errors
    /// The errors of [`WriteCondition::from_headers`].
    pub(crate) fn precondition(self) -> Result<Precondition, S3Error> {
        Ok(match WriteCondition::from_headers(self.headers)? {
            WriteCondition::Always => Precondition::None,
            WriteCondition::Absent => Precondition::Absent,
            WriteCondition::Exists => Precondition::Present,
            WriteCondition::Matches(etag) => Precondition::Etag(etag),
        })
    }
}
