//! A duty, which one process of the cluster has at a time: see
//! [`protocol::metadata::Operation::TakeDuty`].

use protocol::metadata::{Call, DUTY_MS, Metadata, Operation, Reply};
use runtime::Link;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::Instant;

/// The time between two renewals.
const RENEW_AFTER: Duration = Duration::from_millis(DUTY_MS / 3);

/// A duty, as this process sees it.
pub struct Duty {
    metadata: Rc<Link<Metadata>>,
    name: String,
    /// Identifies this process.
    holder: u64,
    is_held: bool,
    renewed: Option<Instant>,
}

impl Duty {
    /// `holder` is a random number of this process.
    pub fn new(metadata: Rc<Link<Metadata>>, name: String, holder: u64) -> Self {
        Self {
            metadata,
            name,
            holder,
            is_held: false,
            renewed: None,
        }
    }

    /// Whether this process has the duty. Asks metadata only if the last answer is old.
    ///
    /// # Errors
    /// A sentence for the log.
    pub async fn hold(&mut self) -> Result<bool, String> {
        if self.renewed.is_none_or(|at| at.elapsed() >= RENEW_AFTER) {
            self.take(String::new()).await?;
        }
        Ok(self.is_held)
    }

    /// Takes or keeps the duty, with a note for the next holder. Returns the last note, `None` if
    /// another process has the duty.
    ///
    /// # Errors
    /// As [`Duty::hold`].
    pub async fn take(&mut self, note: String) -> Result<Option<String>, String> {
        let now = Instant::now();
        let call = Call::from(Operation::TakeDuty {
            duty: self.name.clone(),
            holder: self.holder,
            note,
        });
        let answered = self.metadata.repeat(&call).await;
        let (answer, _) = answered.map_err(|error| error.to_string())?;
        match answer.result.map_err(|error| error.to_string())? {
            Reply::Duty { held, note } => {
                (self.is_held, self.renewed) = (held, Some(now));
                Ok(held.then_some(note))
            }
            _ => Err("unexpected reply".into()),
        }
    }
}
