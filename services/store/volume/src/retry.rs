//! Retries calls to the store while it is unavailable.

use crate::Error;
use protocol::block::BlockError;
use protocol::metadata::MetadataError;
use runtime::CallError;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The service exits when one operation has failed for this long, so that another node can try.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// The timeout for a single attempt. It is generous, to allow for a slow uplink.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(180);

const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Why one attempt has failed.
pub(crate) enum Failure {
    /// Another attempt may succeed.
    Temporary(String),
    Fatal(Error),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Fatal(error)
    }
}

impl From<MetadataError> for Failure {
    fn from(error: MetadataError) -> Self {
        use MetadataError::{BlocksStale, Full, PreconditionFailed, Unavailable};
        match error {
            Unavailable(_) | BlocksStale(_) | Full | PreconditionFailed => {
                Self::Temporary(error.to_string())
            }
            error => Self::Fatal(Error::Store(error.to_string())),
        }
    }
}

impl From<BlockError> for Failure {
    fn from(error: BlockError) -> Self {
        Self::Temporary(error.to_string())
    }
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Self {
        Self::Temporary(format!("block-store: {error}"))
    }
}

/// Runs `attempt` until it succeeds. Its argument says whether an earlier attempt has failed.
pub(crate) async fn retry<T>(
    attempt: impl AsyncFn(bool) -> Result<T, Failure>,
) -> Result<T, Error> {
    let mut first_failure: Option<Instant> = None;
    loop {
        let why = match timeout(ATTEMPT_TIMEOUT, attempt(first_failure.is_some())).await {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(Failure::Temporary(why))) => why,
            Ok(Err(Failure::Fatal(error))) => return Err(error),
            Err(_) => return Err(Error::Store("the store is not responding".into())),
        };
        if first_failure.get_or_insert_with(Instant::now).elapsed() > RETRY_TIMEOUT {
            return Err(Error::Store(why));
        }
        sleep(RETRY_DELAY).await;
    }
}
