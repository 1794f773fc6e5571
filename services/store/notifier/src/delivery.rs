//! The delivery loop of one webhook: reads the pending events, posts each in order, and removes the
//! accepted ones from metadata.
//!
//! An event is removed only after the webhook has accepted it, so each event is delivered at least
//! once. It is delivered again if this process or metadata stops between the webhook's response and
//! the removal; a receiver recognises the duplicate by the event's `sequencer`.

use crate::client::ReceiverClient;
use crate::receivers::Webhook;
use events::{Duty, message};
use outside::Tls;
use protocol::metadata::request::{ForgetEvents, NextEvents};
use protocol::metadata::{Call, DELIVERY_DUTY, Event, EventId, Metadata, Request, reply};
use protocol::text::count;
use runtime::{Bus, Link};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The intervals and timeouts of a delivery loop.
#[derive(Clone, Copy)]
pub(crate) struct Timing {
    /// The polling interval while no event is pending.
    pub(crate) poll_interval: Duration,
    /// The same, until the first event.
    pub(crate) first_poll_interval: Duration,
    /// The delay after a failure. It doubles with each further failure.
    pub(crate) backoff: Duration,
    /// The upper limit of `backoff`.
    pub(crate) backoff_max: Duration,
    /// The time limit from connecting to the end of the response headers, or to the acceptance of a
    /// mail.
    pub(crate) response_timeout: Duration,
    /// The time limit for draining the rest of the response.
    pub(crate) drain_timeout: Duration,
    /// How often accepted events are removed from metadata while a page is being delivered.
    pub(crate) removal_interval: Duration,
}

impl Timing {
    pub(crate) fn production() -> Self {
        Self {
            poll_interval: Duration::from_secs(1),
            first_poll_interval: Duration::from_secs(1),
            backoff: Duration::from_secs(1),
            backoff_max: Duration::from_secs(60),
            response_timeout: Duration::from_secs(30),
            drain_timeout: Duration::from_secs(2),
            removal_interval: Duration::from_secs(1),
        }
    }

    /// For a receiver of alerts. Most never get an event, and each poll asks other homes. So they
    /// poll only as often as they renew their duty.
    pub(crate) fn for_alert_receiver() -> Self {
        Self {
            first_poll_interval: Duty::RENEW_INTERVAL,
            ..Self::production()
        }
    }
}

/// An attempt failed and was logged. The caller retries after the backoff.
struct RetryLater;

/// One webhook and the state of its deliveries.
pub(crate) struct Delivery {
    webhook: Webhook,
    region: String,
    /// The webhook may be configured on several nodes. Only the holder of this duty delivers.
    duty: Duty,
    metadata: Rc<Link<Metadata>>,
    client: ReceiverClient,
    timing: Timing,
    /// Accepted events that metadata still holds: the last one of each shard, which also covers all
    /// earlier ones.
    accepted: BTreeMap<u32, EventId>,
    last_removal: Instant,
    /// The wait after the next failure.
    backoff: Duration,
    /// How many events metadata had dropped because the queue was full, at the last read.
    lost: u64,
    webhook_failure: LoggedFailure,
    metadata_failure: LoggedFailure,
}

impl Delivery {
    pub(crate) fn new(
        webhook: Webhook,
        region: &str,
        (bus, tls): (Bus, Tls),
        metadata: Rc<Link<Metadata>>,
        holder: u64,
        timing: Timing,
    ) -> Self {
        let duty = format!("{DELIVERY_DUTY}{}", webhook.name);
        Self {
            duty: Duty::new(metadata.clone(), duty, holder),
            webhook,
            region: region.to_owned(),
            metadata,
            client: ReceiverClient::new(bus, tls, timing),
            timing,
            accepted: BTreeMap::new(),
            last_removal: Instant::now(),
            backoff: timing.backoff,
            lost: 0,
            webhook_failure: LoggedFailure::default(),
            metadata_failure: LoggedFailure::default(),
        }
    }

    /// Runs until the process exits.
    pub(crate) async fn run(mut self) {
        let mut poll_interval = self.timing.first_poll_interval;
        loop {
            match self.deliver_page().await {
                Ok(true) => poll_interval = self.timing.poll_interval,
                Ok(false) => {
                    self.backoff = self.timing.backoff;
                    sleep(poll_interval).await;
                }
                Err(RetryLater) => {
                    sleep(self.backoff).await;
                    self.backoff = (self.backoff * 2).min(self.timing.backoff_max);
                }
            }
        }
    }

    /// Delivers one page of events. Returns whether there were any.
    async fn deliver_page(&mut self) -> Result<bool, RetryLater> {
        if !self.has_duty().await? {
            return Ok(false);
        }
        // Remove accepted events first, so that they are not read again.
        self.remove_accepted().await?;
        let events = self.pending_events().await?;
        let has_events = !events.is_empty();
        for (id, event) in events {
            let message = message(&self.region, id, &event);
            let posted = self.client.post(&self.webhook, message.into()).await;
            let name = &self.webhook.name;
            if let Err(why) = posted {
                if self.webhook_failure.is_new(&why) {
                    runtime::warn!(
                        "webhook {name}: {why}; its events stay queued and will be retried"
                    );
                }
                self.remove_accepted().await?;
                return Err(RetryLater);
            }
            if self.webhook_failure.has_recovered() {
                runtime::info!("webhook {name}: accepts events again");
            }
            self.backoff = self.timing.backoff;
            self.accepted.insert(id.shard, id);
            if self.last_removal.elapsed() >= self.timing.removal_interval {
                self.remove_accepted().await?;
                if !self.has_duty().await? {
                    return Ok(false);
                }
            }
        }
        Ok(has_events)
    }

    async fn has_duty(&mut self) -> Result<bool, RetryLater> {
        let held = self.duty.hold().await;
        held.map_err(|why| self.log_failure(why))
    }

    /// The pending events, in order within each shard.
    async fn pending_events(&mut self) -> Result<Vec<(EventId, Event)>, RetryLater> {
        let webhook = self.webhook.name.clone();
        let reply::Events { events, lost } = self.call(NextEvents { webhook }).await?;
        // Logged even on the first read, because the previous process's log messages are gone.
        if lost > self.lost {
            runtime::error!(
                "webhook {}: queue full; dropped {}",
                self.webhook.name,
                count(lost - self.lost, "event")
            );
        }
        self.lost = lost;
        Ok(events)
    }

    /// Removes the accepted events from metadata.
    async fn remove_accepted(&mut self) -> Result<(), RetryLater> {
        self.last_removal = Instant::now();
        if self.accepted.is_empty() {
            return Ok(());
        }
        let webhook = self.webhook.name.clone();
        let events = self.accepted.values().copied().collect();
        self.call(ForgetEvents { webhook, events }).await?;
        self.accepted.clear();
        Ok(())
    }

    /// Calls metadata. Both requests sent this way are idempotent, so retries are safe.
    async fn call<R: Request>(&mut self, request: R) -> Result<R::Reply, RetryLater> {
        let call = Call::from(request);
        let result = self.metadata.repeat(&call).await;
        let (answer, _) = result.map_err(|error| self.log_failure(error))?;
        let reply = answer.result.and_then(R::unpack);
        let reply = reply.map_err(|error| self.log_failure(error))?;
        if self.metadata_failure.has_recovered() {
            runtime::info!("webhook {}: metadata is available again", self.webhook.name);
        }
        Ok(reply)
    }

    fn log_failure(&mut self, error: impl ToString) -> RetryLater {
        let why = error.to_string();
        if self.metadata_failure.is_new(&why) {
            runtime::warn!("webhook {}: metadata: {why}; retrying", self.webhook.name);
        }
        RetryLater
    }
}

/// The last logged failure, used to suppress duplicate log messages on retries.
#[derive(Default)]
pub(crate) struct LoggedFailure(Option<String>);

impl LoggedFailure {
    /// Records a failure. Returns whether it differs from the one before.
    pub(crate) fn is_new(&mut self, why: &str) -> bool {
        self.0.replace(why.to_owned()).as_deref() != Some(why)
    }

    /// Records a success. Returns whether the previous attempt failed.
    pub(crate) fn has_recovered(&mut self) -> bool {
        self.0.take().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::LoggedFailure;

    #[test]
    fn a_failure_is_logged_once_until_it_changes_or_returns() {
        let mut failure = LoggedFailure::default();
        assert!(!failure.has_recovered());
        assert!(failure.is_new("refused") && !failure.is_new("refused"));
        assert!(failure.is_new("answered 500") && failure.is_new("refused"));
        assert!(failure.has_recovered() && !failure.has_recovered());
        assert!(failure.is_new("refused"));
    }
}
