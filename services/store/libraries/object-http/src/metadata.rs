//! Calls to metadata. Reads are retried until there is a reply; writes are sent once.

use crate::limits::UNAVAILABLE_TIMEOUT;
use protocol::metadata::{Answer, Call, Metadata, MetadataError, Reply, Request};
use runtime::{Bus, CallError, Link};
use s3_wire::error::{ErrorCode, S3Error};
use std::pin::Pin;
use std::time::{Duration, Instant};

/// The service's name in its manifest.
const SERVICE: &str = "metadata";
/// The pause between two attempts while there is no leader.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// One thread's connection to metadata.
pub struct MetadataLink {
    link: Link<Metadata>,
}

impl MetadataLink {
    /// Connects lazily, on the first call. The bus grants only the calls of `scope`.
    pub fn new(bus: Bus, scope: &'static str) -> Self {
        Self {
            link: Link::in_scope(bus, SERVICE, scope),
        }
    }

    /// Sends a read-only call. Retries for up to [`UNAVAILABLE_TIMEOUT`] while the service restarts
    /// or elects a leader.
    pub(crate) async fn read(&self, call: &Call) -> Result<(Reply, u64), MetadataError> {
        let deadline = Instant::now() + UNAVAILABLE_TIMEOUT;
        loop {
            match unpack(self.link.repeat(call).await) {
                Err(MetadataError::Unavailable(_)) if Instant::now() < deadline => {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                other => return other,
            }
        }
    }

    /// Sends a read that relies on `revision` (0 if it relies on none), with retries. Also returns
    /// the revision of the reply.
    pub async fn request<R: Request>(
        &self,
        request: R,
        revision: u64,
    ) -> Result<(R::Reply, u64), MetadataError> {
        let call = Call {
            revision,
            operation: request.into(),
        };
        let (reply, revision) = self.read(&call).await?;
        Ok((R::unpack(reply)?, revision))
    }

    /// As [`MetadataLink::request`], for a call that most S3 requests do not make. The future is
    /// boxed so that it does not enlarge the future that every request allocates and moves.
    #[inline(never)]
    pub(crate) fn request_boxed<R: Request>(
        &self,
        request: R,
        revision: u64,
    ) -> Pin<Box<impl Future<Output = Result<(R::Reply, u64), MetadataError>>>> {
        Box::pin(self.request(request, revision))
    }

    /// Sends a write without retrying. If the reply is lost, the outcome is unknown: this returns
    /// `Unavailable`, and the client decides whether to retry.
    pub(crate) async fn write(&self, call: &Call) -> Result<(Reply, u64), MetadataError> {
        unpack(self.link.call(call).await)
    }
}

/// The reply and its revision.
fn unpack<D>(answer: Result<(Answer, D), CallError>) -> Result<(Reply, u64), MetadataError> {
    match answer {
        Ok((Answer { revision, result }, _)) => result.map(|reply| (reply, revision)),
        Err(error @ CallError::TooLong) => Err(MetadataError::Refused(error.to_string())),
        Err(error) => Err(MetadataError::Unavailable(error.to_string())),
    }
}

/// Why a call to metadata failed. Operations handle the errors that are specific to them; `?`
/// converts the others.
#[derive(Debug)]
pub enum Failure {
    /// Metadata refused the call or did not reply.
    Metadata(MetadataError),
    /// The caller has lost its rights in the meantime.
    Denied(S3Error),
}

impl From<MetadataError> for Failure {
    fn from(error: MetadataError) -> Self {
        Self::Metadata(error)
    }
}

impl From<Failure> for S3Error {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Metadata(error) => to_s3_error(error),
            Failure::Denied(error) => error,
        }
    }
}

fn to_s3_error(error: MetadataError) -> S3Error {
    match error {
        MetadataError::NoSuchAccessKey => ErrorCode::InvalidAccessKeyId.into(),
        MetadataError::NoSuchBucket => ErrorCode::NoSuchBucket.into(),
        MetadataError::BucketExists { .. } => ErrorCode::BucketAlreadyExists.into(),
        MetadataError::BucketNotEmpty => ErrorCode::BucketNotEmpty.into(),
        MetadataError::NoSuchKey => ErrorCode::NoSuchKey.into(),
        MetadataError::NoSuchUpload => ErrorCode::NoSuchUpload.into(),
        MetadataError::InvalidPart { number } => {
            S3Error::new(ErrorCode::InvalidPart).and("PartNumber", number.to_string())
        }
        MetadataError::EntityTooSmall { number } => {
            S3Error::new(ErrorCode::EntityTooSmall).and("PartNumber", number.to_string())
        }
        MetadataError::PreconditionFailed => ErrorCode::PreconditionFailed.into(),
        MetadataError::SourceChanged => ErrorCode::OperationAborted.into(),
        MetadataError::NoSuchVersion => ErrorCode::NoSuchVersion.into(),
        // Operations on versions return more details.
        MetadataError::DeleteMarker { .. } => ErrorCode::NoSuchKey.into(),
        MetadataError::Locked => {
            let message = "Access Denied because object protected by object lock.";
            S3Error::with(ErrorCode::AccessDenied, message)
        }
        MetadataError::NoObjectLock => {
            let message = "Bucket is missing Object Lock Configuration";
            S3Error::with(ErrorCode::InvalidRequest, message)
        }
        MetadataError::WrongBucketState(why) => S3Error::with(ErrorCode::InvalidBucketState, why),
        MetadataError::TokenReused => ErrorCode::IdempotencyParameterMismatch.into(),
        MetadataError::QuotaExceeded(why) => S3Error::with(ErrorCode::QuotaExceeded, why),
        MetadataError::NameNotAllowed(why) => S3Error::with(ErrorCode::InvalidBucketName, why),
        MetadataError::Full => ErrorCode::InsufficientStorage.into(),
        // Keys, buckets or garbage collection changed too fast for the retries. Nothing was
        // written.
        MetadataError::Stale | MetadataError::BlocksStale(_) => {
            ErrorCode::ServiceUnavailable.into()
        }
        MetadataError::NoQuorum => ErrorCode::ServiceUnavailable.into(),
        MetadataError::Unavailable(why) => {
            runtime::warn!("metadata: {why}");
            ErrorCode::ServiceUnavailable.into()
        }
        error @ (MetadataError::Refused(_)
        | MetadataError::KeyExists
        | MetadataError::NoSuchAlias
        | MetadataError::TooManyAliases
        | MetadataError::LayoutChanged
        | MetadataError::NoSuchNode
        | MetadataError::NoSuchUser
        | MetadataError::UserExists
        | MetadataError::NoSuchGroup
        | MetadataError::GroupExists
        | MetadataError::NotAdmitted(_)) => {
            runtime::error!("metadata: {error}");
            ErrorCode::InternalError.into()
        }
    }
}
