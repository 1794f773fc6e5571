//! What metadata knows about one caller and one bucket.

use console::report::CommandError;
use console::{Console, unexpected_answer};
use protocol::metadata::{AccessKey, Operation, Reply, Rights};
use protocol::settings::AccessDocuments;

/// The facts that S3 uses to authorize a request.
pub(crate) struct Authorization {
    /// The key with its secret; `None` for an anonymous caller.
    pub(crate) key: Option<AccessKey>,
    pub(crate) rights: Rights,
    pub(crate) documents: AccessDocuments,
}

impl Authorization {
    /// Asks metadata. Fails for an unknown key.
    pub(crate) async fn of(
        console: &Console,
        access_key: Option<&str>,
        bucket: Option<&str>,
    ) -> Result<Self, CommandError> {
        let (access_key, bucket) = (access_key.map(str::to_owned), bucket.map(str::to_owned));
        match console
            .read(Operation::Authorize { access_key, bucket })
            .await?
        {
            Reply::Authorized {
                key,
                rights,
                documents,
                ..
            } => Ok(Self {
                key,
                rights,
                documents,
            }),
            _ => Err(unexpected_answer("metadata")),
        }
    }
}
