//! Verifies who has sent a request. [`crate::admission`] then checks what this caller may do.

use crate::credentials::Authorized;
use crate::parsed_request::ParsedRequest;
use crate::worker::Worker;
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::form::FormSignature;
use s3_wire::sigv2::{self, SignatureV2};
use s3_wire::sigv4::{self, PayloadHash, SignedRequest, Verified};

/// How a request authenticates its caller.
pub enum Authentication<'a> {
    /// No signature. Contains the payload hash that the request declares.
    Anonymous(PayloadHash),
    /// A signed request (Signature Version 4).
    Signed(&'a SignedRequest<'a>),
    /// A signed request (Signature Version 2). Contains the payload hash that the request declares.
    SignedV2(&'a SignatureV2, PayloadHash),
    /// A POST form with a signed policy (Signature Version 4).
    Form(&'a FormSignature<'a>),
    /// A POST form with a signed policy (Signature Version 2).
    FormV2(&'a sigv2::FormSignature<'a>),
    /// The node acts on behalf of this access key, for example to write access logs.
    OnBehalf(&'a str),
}

impl Authentication<'_> {
    pub(crate) fn access_key(&self) -> Option<&str> {
        match self {
            Self::Anonymous(_) => None,
            Self::Signed(signed) => Some(signed.access_key()),
            Self::SignedV2(signed, _) => Some(signed.access_key()),
            Self::Form(form) => Some(form.access_key()),
            Self::FormV2(form) => Some(form.access_key()),
            Self::OnBehalf(access_key) => Some(access_key),
        }
    }

    /// Verifies the signature and returns the checks that the body needs.
    pub(crate) fn verify(&self, authorized: &Authorized, parsed: &ParsedRequest) -> Result<Verified, S3Error> {
        let worker = &parsed.worker;
        let key = |date: &str, region: &str| {
            let key = authorized.signing_key(date, region);
            key.ok_or_else(|| S3Error::from(ErrorCode::InvalidAccessKeyId))
        };
        // Version 2 signs with the secret itself.
        let secret = || match &authorized.key {
            Some(key) => Ok(key.secret_key.as_str()),
            None => Err(S3Error::from(ErrorCode::InvalidAccessKeyId)),
        };
        let verified = |payload| Verified {
            payload,
            chunks: None,
        };
        match self {
            Self::Anonymous(payload) => Ok(verified(*payload)),
            Self::Signed(signed) => {
                let region = expected_region(worker, signed.region());
                let key = key(signed.scope_date(), region)?;
                sigv4::verify(signed, &parsed.signed_view(), &key, region, worker.now_s())
            }
            Self::SignedV2(signed, payload) => {
                let host_bucket = parsed.host_bucket.as_deref();
                signed.verify(
                    &parsed.signed_view(),
                    host_bucket,
                    secret()?,
                    worker.now_s(),
                )?;
                Ok(verified(*payload))
            }
            Self::Form(form) => {
                let region = expected_region(worker, form.region());
                form.verify(&key(form.scope_date(), region)?, region)?;
                Ok(verified(PayloadHash::Unsigned))
            }
            Self::FormV2(form) => {
                form.verify(secret()?)?;
                Ok(verified(PayloadHash::Unsigned))
            }
            Self::OnBehalf(_) => Ok(verified(PayloadHash::Unsigned)),
        }
    }
}

/// The region for which a signature must be valid. If the client's region is not accepted, the
/// error names the node's region, and SDKs sign again.
fn expected_region<'a>(worker: &'a Worker, signed_for: &'a str) -> &'a str {
    match worker.accepts_region(signed_for) {
        true => signed_for,
        false => &worker.region,
    }
}
