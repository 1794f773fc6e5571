//! A duty is an exclusive, cluster-wide lease; see [`protocol::metadata::request::TakeDuty`].

use protocol::metadata::request::TakeDuty;
use protocol::metadata::{Call, DUTY_MS, Metadata, Request, reply};
use runtime::Link;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::Instant;

/// This process's view of a lease.
pub struct Duty {
    metadata: Rc<Link<Metadata>>,
    name: String,
    /// Identifies this process.
    holder: u64,
    is_held: bool,
    renewed_at: Option<Instant>,
}

impl Duty {
    /// The time between two renewals.
    pub const RENEW_INTERVAL: Duration = Duration::from_millis(DUTY_MS / 3);

    /// `holder` is a random number that identifies this process.
    pub fn new(metadata: Rc<Link<Metadata>>, name: String, holder: u64) -> Self {
        Self {
            metadata,
            name,
            holder,
            is_held: false,
            renewed_at: None,
        }
    }

    /// Whether this process holds the lease. Asks metadata only when a renewal is due.
    ///
    /// # Errors
    /// A log message, if the call to metadata fails.
    pub async fn hold(&mut self) -> Result<bool, String> {
        if self
            .renewed_at
            .is_none_or(|at| at.elapsed() >= Self::RENEW_INTERVAL)
        {
            self.take(String::new()).await?;
        }
        Ok(self.is_held)
    }

    /// Acquires or renews the lease, and stores a note for the next holder. Returns the latest
    /// note, or `None` if another process holds the lease.
    ///
    /// # Errors
    /// As [`Duty::hold`].
    pub async fn take(&mut self, note: String) -> Result<Option<String>, String> {
        let now = Instant::now();
        let call = Call::from(TakeDuty {
            duty: self.name.clone(),
            holder: self.holder,
            note,
        });
        let result = self.metadata.repeat(&call).await;
        let (answer, _) = result.map_err(|error| error.to_string())?;
        let duty = answer.result.and_then(TakeDuty::unpack);
        let reply::Duty { held, note } = duty.map_err(|error| error.to_string())?;
        (self.is_held, self.renewed_at) = (held, Some(now));
        Ok(held.then_some(note))
    }
}
