//! The signature of a form's policy, which a browser sends in the form's fields.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/sigv4-UsingHTTPPOST.html>

use super::parse::{check_day, parse_credential, parse_signature};
use super::{ALGORITHM, S3, Scope, SigningKey};
use crate::dates::parse_amz_date;
use crate::error::{ErrorCode, S3Error};
use crate::sts::SessionToken;
use std::borrow::Cow;
use subtle::ConstantTimeEq;

/// A parsed signature from the fields of a form, not verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FormSignature<'a> {
    access_key: Cow<'a, str>,
    token: Option<Box<SessionToken>>,
    scope: Scope<'a>,
    signature: [u8; 32],
    /// The base64 text as received, because that is the signed text.
    policy: &'a str,
}

impl<'a> FormSignature<'a> {
    /// Parses the fields; `field` returns them by lower-case name. `None` if the form is not
    /// signed.
    ///
    /// # Errors
    /// `InvalidArgument` for a missing or malformed field; `InvalidToken` for a wrong session token.
    pub fn parse(field: impl Fn(&str) -> Option<&'a str>) -> Result<Option<Self>, S3Error> {
        let names = [
            "x-amz-algorithm",
            "x-amz-credential",
            "x-amz-date",
            "x-amz-signature",
        ];
        if names.iter().all(|name| field(name).is_none()) {
            return Ok(None);
        }
        let required = |name: &'static str| {
            let message = "Bucket POST must contain a field named";
            let missing = || S3Error::argument(format!("{message} '{name}'."), name, "");
            field(name).ok_or_else(missing)
        };
        let policy = required("policy")?;
        let [algorithm, credential, date, signature] = names;
        let algorithm_value = required(algorithm)?;
        if algorithm_value != ALGORITHM {
            let message = "X-Amz-Algorithm only supports \"AWS4-HMAC-SHA256\"";
            return Err(S3Error::argument(message, algorithm, algorithm_value));
        }
        let (text, timestamp) = (required(credential)?, required(date)?);
        let invalid = |why: String| S3Error::argument(why, credential, text);
        let (access_key, scope) = parse_credential(Cow::Borrowed(text), S3).map_err(invalid)?;
        if parse_amz_date(timestamp).is_none() {
            let message = "X-Amz-Date must be formatted via ISO8601 Long format";
            return Err(S3Error::argument(message, date, timestamp));
        }
        check_day(timestamp, &scope).map_err(invalid)?;
        let token = SessionToken::of_request(field("x-amz-security-token"), &access_key)?;
        let signature =
            parse_signature(required(signature)?).ok_or(ErrorCode::SignatureDoesNotMatch)?;
        Ok(Some(Self {
            access_key,
            token,
            scope,
            signature,
            policy,
        }))
    }

    /// The access key in the form.
    pub fn access_key(&self) -> &str {
        &self.access_key
    }

    /// The session token of temporary credentials.
    pub fn session_token(&self) -> Option<&SessionToken> {
        self.token.as_deref()
    }

    /// The region of the signature; [`Self::verify`] checks it.
    pub fn region(&self) -> &str {
        &self.scope.region
    }

    /// The date for deriving the signing key, `YYYYMMDD`.
    pub fn scope_date(&self) -> &str {
        &self.scope.date
    }

    /// Verifies the signature; `key` must be derived for [`FormSignature::scope_date`] and
    /// `region`. The policy contains the expiration, which is checked separately.
    ///
    /// # Errors
    /// `InvalidArgument` for the wrong region; `SignatureDoesNotMatch`.
    pub fn verify(&self, key: &SigningKey, region: &str) -> Result<(), S3Error> {
        if self.scope.region != region {
            let message = format!(
                "the region '{}' is wrong; expecting '{region}'",
                self.scope.region
            );
            let error = S3Error::argument(message, "x-amz-credential", self.scope.region.as_ref());
            return Err(error.and("Region", region));
        }
        let computed = key.sign(self.policy.as_bytes());
        if bool::from(computed.ct_eq(&self.signature)) {
            Ok(())
        } else {
            Err(ErrorCode::SignatureDoesNotMatch.into())
        }
    }
}
