//! Alerts: sends new findings of `status` with their remedies, and resolved findings, to a webhook
//! or a mail address. Each finding is sent once.
//!
//! Only the notifier that holds the webhook's duty sends alerts; metadata assigns the duty. The
//! duty carries the findings that were sent, so its next holder repeats none and can report when
//! they are resolved. If metadata cannot assign the duty, each notifier sends its own alerts.

use crate::alert_message::{Findings, Message, Told, message, told_of};
use crate::client::ReceiverClient;
use crate::delivery::{LoggedFailure, Timing};
use crate::receivers::Receiver;
use events::Duty;
use outside::Tls;
use protocol::inspect::{FINDINGS, Operator, Verb};
use protocol::metadata::Metadata;
use protocol::verbs::Role;
use runtime::{Bus, Link};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The prefix of the duty. The name of the webhook follows.
const DUTY: &str = "alerts ";

/// The intervals of alerts.
#[derive(Clone, Copy)]
pub(crate) struct Pace {
    /// The polling interval for findings.
    pub(crate) look: Duration,
    /// The findings must be stable for this long before an alert is sent, so that the brief changes
    /// during a restart are not reported.
    pub(crate) settle: Duration,
    /// A message waits no longer than this, even if the findings keep changing.
    pub(crate) longest: Duration,
    /// If metadata has not assigned the duty for this long, the notifier sends its own alerts.
    pub(crate) alone: Duration,
}

impl Pace {
    pub(crate) fn production() -> Self {
        Self {
            look: Duration::from_secs(10),
            settle: Duration::from_secs(30),
            longest: Duration::from_secs(120),
            alone: Duration::from_secs(60),
        }
    }
}

/// The alerts to one receiver.
pub(crate) struct Alerts {
    receiver: Receiver,
    client: ReceiverClient,
    console: Link<Operator>,
    duty: Duty,
    pace: Pace,
    /// This process sends the alerts, and `told` is up to date.
    speaks: bool,
    told: Told,
    /// The subjects and levels at the last poll, and since when they have been unchanged.
    last: BTreeMap<String, String>,
    same_since: Instant,
    /// Since when an alert has been pending.
    due_since: Option<Instant>,
    /// Since when requests for the duty have gone unanswered.
    unanswered_since: Option<Instant>,
    failure: LoggedFailure,
}

impl Alerts {
    pub(crate) fn new(
        receiver: Receiver,
        (bus, tls): (Bus, Tls),
        metadata: Rc<Link<Metadata>>,
        holder: u64,
        timing: Timing,
        pace: Pace,
    ) -> Self {
        Self {
            duty: Duty::new(metadata, format!("{DUTY}{}", receiver.name()), holder),
            receiver,
            console: Link::in_scope(bus.clone(), "console", FINDINGS),
            client: ReceiverClient::new(bus, tls, timing.response_timeout, timing.drain_timeout),
            pace,
            speaks: false,
            told: Told::new(),
            last: BTreeMap::new(),
            same_since: Instant::now(),
            due_since: None,
            unanswered_since: None,
            failure: LoggedFailure::default(),
        }
    }

    /// Runs until the process ends.
    pub(crate) async fn run(mut self) {
        loop {
            sleep(self.pace.look).await;
            self.look().await;
        }
    }

    async fn look(&mut self) {
        if !self.may_speak().await {
            return;
        }
        // Without a reply, the state is unknown, so no finding counts as resolved.
        let Some(findings) = self.findings().await else {
            return;
        };
        let now = Instant::now();
        let current = findings.findings.iter();
        let current = current.map(|one| (one.subject.clone(), one.level.clone()));
        let current: BTreeMap<_, _> = current.collect();
        if current != self.last {
            (self.last, self.same_since) = (current, now);
        }
        let Some(message) = message(&self.told, &findings) else {
            self.due_since = None;
            return;
        };
        let due_since = *self.due_since.get_or_insert(now);
        let is_settled = now - self.same_since >= self.pace.settle;
        if is_settled || now - due_since >= self.pace.longest {
            self.tell(message, findings).await;
        }
    }

    /// Whether this process should send alerts. When it takes over, it inherits the findings that
    /// were already reported.
    async fn may_speak(&mut self) -> bool {
        let note = serde_json::to_string(&self.told).unwrap_or_default();
        let note = if self.speaks { note } else { String::new() };
        match self.duty.take(note).await {
            Ok(Some(note)) => {
                self.unanswered_since = None;
                if !self.speaks {
                    // Without a note, no finding has been reported yet.
                    self.told = serde_json::from_str(&note).unwrap_or_default();
                    self.speaks = true;
                }
                true
            }
            // Another process sends the alerts. But only this one can resolve the findings that it
            // reported while the duty was unassigned.
            Ok(None) => {
                let is_owed = self.unanswered_since.is_some() && !self.told.is_empty();
                if !is_owed {
                    (self.speaks, self.unanswered_since) = (false, None);
                }
                is_owed
            }
            Err(_) => {
                let since = *self.unanswered_since.get_or_insert_with(Instant::now);
                let is_alone = since.elapsed() >= self.pace.alone;
                self.speaks |= is_alone;
                is_alone
            }
        }
    }

    async fn findings(&self) -> Option<Findings> {
        let command = Verb {
            words: vec![FINDINGS.into()],
            json: true,
            input: None,
            role: Role::Inspect,
        };
        let (outcome, _) = self.console.repeat(&command).await.ok()?;
        let text = Some(outcome.text).filter(|_| outcome.status == 0)?;
        serde_json::from_str(&text).ok()
    }

    async fn tell(&mut self, message: Message, findings: Findings) {
        let name = self.receiver.name();
        let sent = match &self.receiver {
            Receiver::Webhook(webhook) => self.client.post(webhook, message.json.into()).await,
            Receiver::Mail(relay) => {
                let (subject, text) = (&message.subject, &message.text);
                self.client.mail(relay, subject, text).await
            }
        };
        if let Err(why) = sent {
            if self.failure.is_new(&why) {
                runtime::warn!("webhook {name}: {why}; the alert will be retried");
            }
            return;
        }
        if self.failure.has_recovered() {
            runtime::info!("webhook {name}: accepts alerts again");
        }
        self.due_since = None;
        self.told = told_of(findings);
        // If this process ends now, the next one knows it.
        self.may_speak().await;
    }
}
