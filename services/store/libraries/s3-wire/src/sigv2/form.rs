//! Signature Version 2 for POST policies, which `boto3` generates by default.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/RESTObjectPOST.html>

use super::is_signed;
use crate::error::{ErrorCode, S3Error};
use crate::sigv4::ACCESS_KEY_BYTES_MAX;
use crate::sts::SessionToken;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;

/// The fields of the signature, in lower case.
pub const FIELDS: [&str; 2] = ["awsaccesskeyid", "signature"];

/// A parsed signature from the fields of a form, not verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FormSignature<'a> {
    access_key: &'a str,
    token: Option<Box<SessionToken>>,
    signature: Vec<u8>,
    /// The base64 text as received, because that is the signed text.
    policy: &'a str,
}

impl<'a> FormSignature<'a> {
    /// Parses the fields; `field` returns them by lower-case name. `None` if the form is not signed
    /// by Version 2.
    ///
    /// # Errors
    /// `InvalidArgument` for a missing field; `InvalidAccessKeyId` for a key that is too long;
    /// `InvalidToken` for a wrong session token; `SignatureDoesNotMatch` for invalid base64.
    pub fn parse(field: impl Fn(&str) -> Option<&'a str>) -> Result<Option<Self>, S3Error> {
        if FIELDS.iter().all(|name| field(name).is_none()) {
            return Ok(None);
        }
        let required = |name: &str| {
            let message = format!("Bucket POST must contain a field named '{name}'.");
            field(&name.to_ascii_lowercase()).ok_or_else(|| S3Error::argument(message, name, ""))
        };
        let access_key = required("AWSAccessKeyId")?;
        let (signature, policy) = (required("signature")?, required("policy")?);
        if access_key.len() > ACCESS_KEY_BYTES_MAX {
            return Err(ErrorCode::InvalidAccessKeyId.into());
        }
        let token = SessionToken::of_request(field("x-amz-security-token"), access_key)?;
        let signature = BASE64.decode(signature);
        Ok(Some(Self {
            access_key,
            token,
            signature: signature.map_err(|_| ErrorCode::SignatureDoesNotMatch)?,
            policy,
        }))
    }

    /// The access key in the form.
    pub fn access_key(&self) -> &str {
        self.access_key
    }

    /// The session token of temporary credentials.
    pub fn session_token(&self) -> Option<&SessionToken> {
        self.token.as_deref()
    }

    /// Verifies the signature in constant time. The policy contains the expiration, which is
    /// checked separately.
    ///
    /// # Errors
    /// `SignatureDoesNotMatch`.
    pub fn verify(&self, secret_key: &str) -> Result<(), S3Error> {
        match is_signed(self.policy, secret_key, &self.signature) {
            true => Ok(()),
            false => Err(ErrorCode::SignatureDoesNotMatch.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test that fails may panic")]
    use super::*;

    /// Computed with botocore's `HmacV1PostAuth`.
    const FORM: [(&str, &str); 3] = [
        ("awsaccesskeyid", "AKIAIOSFODNN7EXAMPLE"),
        (
            "policy",
            "eyJleHBpcmF0aW9uIjogIjIwMzAtMDEtMDFUMDA6MDA6MDBaIn0=",
        ),
        ("signature", "swZ8iw9e77hwpwpzFDHyMOxQrzM="),
    ];
    const SECRET: &str = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";

    fn parse(fields: &[(&str, &'static str)]) -> Result<Option<FormSignature<'static>>, S3Error> {
        let value = |name: &str| fields.iter().find(|(known, _)| *known == name);
        FormSignature::parse(|name| value(name).map(|(_, value)| *value))
    }

    #[test]
    fn botocore_form_verifies() {
        let signed = parse(&FORM).unwrap().unwrap();
        assert_eq!(signed.access_key(), "AKIAIOSFODNN7EXAMPLE");
        signed.verify(SECRET).unwrap();
        let refused = signed.verify("another secret").unwrap_err();
        assert_eq!(refused.code, ErrorCode::SignatureDoesNotMatch);
    }

    #[test]
    fn incomplete_signature_is_refused() {
        assert_eq!(parse(&[("policy", "e30=")]).unwrap(), None);
        for missing in 0..FORM.len() {
            let mut fields = FORM.to_vec();
            fields.remove(missing);
            let refused = parse(&fields).unwrap_err();
            assert_eq!(refused.code, ErrorCode::InvalidArgument, "{missing}");
        }
        let with_token = [&FORM[..], &[("x-amz-security-token", "t")]].concat();
        assert_eq!(
            parse(&with_token).unwrap_err().code,
            ErrorCode::InvalidToken
        );
    }
}
