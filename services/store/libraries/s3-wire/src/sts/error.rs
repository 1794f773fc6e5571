//! The errors of STS. Their codes and their XML differ from those of S3.
//!
//! Source: <https://docs.aws.amazon.com/STS/latest/APIReference/CommonErrors.html>

use super::response::NAMESPACE;
use crate::error::{ErrorCode, S3Error};
use crate::xml::Document;

/// The error codes that only STS has, or that have another status in S3.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StsErrorCode {
    /// The session token has expired.
    ExpiredToken,
    /// The web identity token has expired.
    ExpiredTokenException,
    /// The identity provider is unreachable.
    IdpCommunicationError,
    /// The signature is malformed.
    IncompleteSignature,
    /// The action does not exist here.
    InvalidAction,
    /// The access key or the session token is not valid.
    InvalidClientTokenId,
    /// The web identity token is not valid.
    InvalidIdentityToken,
    /// The session policy is not valid.
    MalformedPolicyDocument,
    /// The request is not signed.
    MissingAuthenticationToken,
    /// The session policies are too large.
    PackedPolicyTooLarge,
    /// The client has sent too many requests.
    Throttling,
    /// A parameter is not valid.
    ValidationError,
}

/// An error response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StsError {
    /// The HTTP status.
    pub status: u16,
    /// The code, as AWS spells it.
    pub code: &'static str,
    /// A human-readable message.
    pub message: String,
}

impl StsErrorCode {
    /// An error with this code.
    pub fn with(self, message: impl Into<String>) -> StsError {
        let (status, code) = match self {
            Self::ExpiredToken => (403, "ExpiredToken"),
            Self::ExpiredTokenException => (400, "ExpiredTokenException"),
            Self::IdpCommunicationError => (400, "IDPCommunicationError"),
            Self::IncompleteSignature => (400, "IncompleteSignature"),
            Self::InvalidAction => (400, "InvalidAction"),
            Self::InvalidClientTokenId => (403, "InvalidClientTokenId"),
            Self::InvalidIdentityToken => (400, "InvalidIdentityToken"),
            Self::MalformedPolicyDocument => (400, "MalformedPolicyDocument"),
            Self::MissingAuthenticationToken => (403, "MissingAuthenticationToken"),
            Self::PackedPolicyTooLarge => (400, "PackedPolicyTooLarge"),
            Self::Throttling => (400, "Throttling"),
            Self::ValidationError => (400, "ValidationError"),
        };
        StsError {
            status,
            code,
            message: message.into(),
        }
    }
}

impl StsError {
    /// The `ErrorResponse` document.
    pub fn to_xml(&self, request_id: &str) -> String {
        let mut document = Document::in_namespace("ErrorResponse", NAMESPACE, 512);
        let is_ours = self.status >= 500;
        document.open("Error");
        document.text("Type", if is_ours { "Receiver" } else { "Sender" });
        document.text("Code", self.code);
        document.text("Message", &self.message);
        document.close();
        document.text("RequestId", request_id);
        document.finish()
    }
}

impl From<S3Error> for StsError {
    fn from(error: S3Error) -> Self {
        match error.code {
            ErrorCode::InvalidAccessKeyId | ErrorCode::InvalidToken => {
                let message = "The security token included in the request is invalid.";
                StsErrorCode::InvalidClientTokenId.with(message)
            }
            ErrorCode::ExpiredToken => {
                let message = "The security token included in the request is expired";
                StsErrorCode::ExpiredToken.with(message)
            }
            ErrorCode::AuthorizationHeaderMalformed
            | ErrorCode::AuthorizationQueryParametersError => {
                StsErrorCode::IncompleteSignature.with(error.message)
            }
            code => Self {
                status: code.status(),
                code: code.as_str(),
                message: error.message,
            },
        }
    }
}
