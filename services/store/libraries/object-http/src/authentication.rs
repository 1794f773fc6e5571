//! Verifies who has sent a request. [`crate::admission`] then checks what this caller may do.

use crate::credentials::Authorized;
use crate::key_uses;
use crate::metadata::Failure;
use crate::parsed_request::ParsedRequest;
use crate::worker::Worker;
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::form::FormSignature;
use s3_wire::sigv2::{self, SignatureV2};
use s3_wire::sigv4::{self, PayloadHash, SignedRequest, SigningKey, Verified};
use s3_wire::sts::{Identity, SessionToken};
use std::rc::Rc;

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
    /// The key whose rights apply: the signer, or the parent of temporary credentials.
    pub(crate) fn access_key(&self) -> Option<&str> {
        match self.session_token() {
            Some(token) => Some(&token.session().parent),
            None => self.signer(),
        }
    }

    fn session_token(&self) -> Option<&SessionToken> {
        match self {
            Self::Anonymous(_) | Self::OnBehalf(_) => None,
            Self::Signed(signed) => signed.session_token(),
            Self::SignedV2(signed, _) => signed.session_token(),
            Self::Form(form) => form.session_token(),
            Self::FormV2(form) => form.session_token(),
        }
    }

    /// The access key in the request.
    pub(crate) fn signer(&self) -> Option<&str> {
        match self {
            Self::Anonymous(_) => None,
            Self::Signed(signed) => Some(signed.access_key()),
            Self::SignedV2(signed, _) => Some(signed.access_key()),
            Self::Form(form) => Some(form.access_key()),
            Self::FormV2(form) => Some(form.access_key()),
            Self::OnBehalf(access_key) => Some(access_key),
        }
    }

    /// Verifies the signature and returns the checks that the body needs. Records the caller and
    /// its session policies in `parsed`.
    pub(crate) fn verify(
        &self,
        authorized: &Authorized,
        parsed: &ParsedRequest,
    ) -> Result<Verified, S3Error> {
        let (token, worker) = (self.session_token(), &parsed.worker);
        let session_secret = match token {
            None => None,
            Some(token) => {
                let parent = authorized.key.as_ref().ok_or(ErrorCode::InvalidToken)?;
                Some(token.verify(&parent.secret_key, worker.now_s())?)
            }
        };
        let verified = self.verify_signature(authorized, session_secret.as_deref(), parsed)?;
        // A denied request is a use of the key, but one that names no operation is not.
        if parsed.routed.is_ok() {
            key_uses::note(worker, authorized);
        }
        let session = token.map(SessionToken::session);
        if let Some(session) = session {
            let policies = worker.credentials.session_policies(&session.policies)?;
            // A request that is verified again has the same token.
            parsed.session_policies.get_or_init(|| policies);
        }
        *parsed.caller.borrow_mut() = authorized.key.as_ref().map(|key| Identity {
            key_name: key.name.clone(),
            session_name: session.map(|session| session.name.clone()),
        });
        Ok(verified)
    }

    fn verify_signature(
        &self,
        authorized: &Authorized,
        session_secret: Option<&str>,
        parsed: &ParsedRequest,
    ) -> Result<Verified, S3Error> {
        let worker = &parsed.worker;
        let key = |date: &str, region: &str| {
            if let Some(secret) = session_secret {
                return Ok(SigningKey::derive(secret, date, region));
            }
            let key = authorized.signing_key(date, region);
            key.ok_or_else(|| S3Error::from(ErrorCode::InvalidAccessKeyId))
        };
        // Version 2 signs with the secret itself.
        let secret = || match &authorized.key {
            Some(key) => Ok(session_secret.unwrap_or(key.secret_key.as_str())),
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

/// Verifies the signature of a call of STS against the current registry, and returns the reply about the key
/// whose rights the caller has. Every region is accepted, because clients sign for STS's global region
/// or for none.
///
/// # Errors
/// `InvalidAccessKeyId`, and the errors of [`SessionToken::verify`] and [`sigv4::verify`].
pub async fn verify_sts_call(
    parsed: &ParsedRequest,
    signed: &SignedRequest<'_>,
) -> Result<Rc<Authorized>, S3Error> {
    let (worker, authentication) = (&parsed.worker, Authentication::Signed(signed));
    let fetched = worker.authorize(authentication.access_key(), None).await;
    let authorized = fetched.map_err(Failure::from)?;
    let key = authorized
        .key
        .as_ref()
        .ok_or(ErrorCode::InvalidAccessKeyId)?;
    let (token, now_s) = (signed.session_token(), worker.now_s());
    let signing_key = match token {
        Some(token) => signed.signing_key(&token.verify(&key.secret_key, now_s)?),
        None => signed.signing_key(&key.secret_key),
    };
    let view = parsed.signed_view();
    sigv4::verify(signed, &view, &signing_key, signed.region(), now_s)?;
    key_uses::note(worker, &authorized);
    Ok(authorized)
}

/// The region for which a signature must be valid. If the client's region is not accepted, the
/// error names the node's region, and SDKs sign again.
fn expected_region<'a>(worker: &'a Worker, signed_for: &'a str) -> &'a str {
    match worker.accepts_region(signed_for) {
        true => signed_for,
        false => &worker.region,
    }
}
