//! Alerts: sends new findings of `status` with their remedies, and resolved findings, to a webhook
//! or a mail address. Each finding is sent once.
//!
//! Only the notifier that holds the webhook's duty (a cluster-wide singleton task that metadata
//! assigns) sends alerts. The duty's note lists the findings that were sent, so the next holder
//! repeats none and can report when they are resolved. If metadata cannot assign the duty, each
//! notifier sends its own alerts.

use crate::alert_message::{Message, Reported, into_reported, keep_unchecked, message, no_report};
use crate::client::ReceiverClient;
use crate::delivery::{LoggedFailure, Timing};
use crate::discord;
use crate::receivers::Receiver;
use events::Duty;
use outside::Tls;
use protocol::metadata::Metadata;
use protocol::monitor::{self, Findings, ReportAnswer, ReportCall, Reports};
use runtime::{Bus, Link};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The prefix of the duty's name, which is followed by the webhook's name.
const DUTY: &str = "alerts ";

/// Timing parameters for alerts.
#[derive(Clone, Copy)]
pub(crate) struct AlertTiming {
    /// The polling interval for findings.
    pub(crate) poll_interval: Duration,
    /// The findings must be stable for this long before an alert is sent, so that the brief changes
    /// during a restart are not reported.
    pub(crate) settle_delay: Duration,
    /// A message waits no longer than this, even if the findings keep changing.
    pub(crate) delay_max: Duration,
    /// If metadata has not assigned the duty for this long, the notifier sends its own alerts.
    /// If `monitor` has not reported for this long, that is a finding.
    pub(crate) duty_timeout: Duration,
}

impl AlertTiming {
    pub(crate) fn production() -> Self {
        Self {
            poll_interval: Duration::from_secs(10),
            settle_delay: Duration::from_secs(30),
            delay_max: Duration::from_secs(120),
            duty_timeout: Duration::from_secs(60),
        }
    }
}

/// The alerts to one receiver.
pub(crate) struct Alerts {
    receiver: Receiver,
    client: ReceiverClient,
    monitor: Link<Reports>,
    duty: Duty,
    timing: AlertTiming,
    /// Whether this process has inherited the duty's note. Only then may `reported` replace it.
    is_sender: bool,
    /// The open subjects that this process has reported before it inherited the note.
    own_subjects: Vec<String>,
    reported: Reported,
    /// The reported subjects that were resolved at the last poll.
    gone: Vec<String>,
    /// The subjects and levels at the last poll, and when they last changed.
    last: BTreeMap<String, String>,
    stable_since: Instant,
    /// When the pending alert first became due.
    due_since: Option<Instant>,
    /// When requests for the duty started failing.
    failing_since: Option<Instant>,
    failure: LoggedFailure,
    /// The name of this node, from the last report.
    node: String,
    /// When requests for a report started failing.
    no_report_since: Option<Instant>,
}

impl Alerts {
    pub(crate) fn new(
        receiver: Receiver,
        (bus, tls): (Bus, Tls),
        metadata: Rc<Link<Metadata>>,
        holder: u64,
        delivery: Timing,
        timing: AlertTiming,
    ) -> Self {
        Self {
            duty: Duty::new(metadata, format!("{DUTY}{}", receiver.name()), holder),
            receiver,
            monitor: Link::new(bus.clone(), monitor::SERVICE),
            client: ReceiverClient::new(bus, tls, delivery),
            timing,
            is_sender: false,
            own_subjects: Vec::new(),
            reported: Reported::new(),
            gone: Vec::new(),
            last: BTreeMap::new(),
            stable_since: Instant::now(),
            due_since: None,
            failing_since: None,
            failure: LoggedFailure::default(),
            node: "a node".into(),
            no_report_since: None,
        }
    }

    /// Runs until the process exits.
    pub(crate) async fn run(mut self) {
        loop {
            sleep(self.timing.poll_interval).await;
            self.poll().await;
        }
    }

    pub(crate) async fn poll(&mut self) {
        if !self.renew_duty().await {
            self.no_report_since = None;
            return;
        }
        let Some(mut findings) = self.findings().await else {
            return;
        };
        keep_unchecked(&self.reported, &mut self.gone, &mut findings);
        let now = Instant::now();
        let current = findings.findings.iter();
        let current = current.map(|one| (one.subject.clone(), one.level.clone()));
        let current: BTreeMap<_, _> = current.collect();
        if current != self.last {
            (self.last, self.stable_since) = (current, now);
        }
        let Some(message) = message(&self.reported, &findings) else {
            self.due_since = None;
            return;
        };
        let due_since = *self.due_since.get_or_insert(now);
        let is_settled = now - self.stable_since >= self.timing.settle_delay;
        let is_new_test = |subject: &String| {
            subject.starts_with(events::TEST_ALERT) && !self.reported.contains_key(subject)
        };
        if is_settled
            || self.last.keys().any(is_new_test)
            || now - due_since >= self.timing.delay_max
        {
            self.send(message, findings).await;
        }
    }

    /// The findings of `monitor`, or its own failure once that has lasted.
    async fn findings(&mut self) -> Option<Findings> {
        let (name, asked_at) = (self.receiver.name(), Instant::now());
        let reply = self.monitor.repeat(&ReportCall::Findings);
        let why = match timeout(self.timing.duty_timeout, reply).await {
            Ok(Ok((ReportAnswer::Findings(findings), _))) => {
                if self.no_report_since.take().is_some() {
                    runtime::info!("webhook {name}: monitor reports again");
                }
                self.node.clone_from(&findings.node);
                return Some(findings);
            }
            Ok(Ok((ReportAnswer::Failed(why), _))) => why.to_string(),
            Ok(Ok(_)) => "unexpected response".into(),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "it does not respond".into(),
        };
        if self.no_report_since.is_none() {
            runtime::warn!("webhook {name}: no report from monitor: {why}");
        }
        let since = self.no_report_since.get_or_insert(asked_at);
        (since.elapsed() >= self.timing.duty_timeout).then(|| no_report(&self.node, &why))
    }

    /// Whether this process should send alerts. When it takes over, it inherits the findings that
    /// were already reported.
    async fn renew_duty(&mut self) -> bool {
        let note = serde_json::to_string(&self.reported).unwrap_or_default();
        let note = if self.is_sender { note } else { String::new() };
        match self.duty.take(note).await {
            Ok(Some(note)) => {
                self.failing_since = None;
                if !self.is_sender {
                    // Without a note, no finding has been reported yet.
                    let inherited = serde_json::from_str(&note).unwrap_or_default();
                    let own = std::mem::replace(&mut self.reported, inherited);
                    self.own_subjects = own.keys().cloned().collect();
                    self.reported.extend(own);
                    self.gone.clear();
                    // The times of an earlier turn would make a brief finding look overdue.
                    (self.stable_since, self.due_since) = (Instant::now(), None);
                    self.is_sender = true;
                }
                true
            }
            // Another process sends the alerts. But findings that this process reported while the
            // duty was unassigned can be reported as resolved only by this process.
            Ok(None) => {
                let was_alone = self.failing_since.is_some() || !self.own_subjects.is_empty();
                let must_resolve = was_alone && !self.reported.is_empty();
                if !must_resolve {
                    (self.is_sender, self.failing_since) = (false, None);
                    self.reported.clear();
                }
                must_resolve
            }
            Err(_) => {
                let since = *self.failing_since.get_or_insert_with(Instant::now);
                since.elapsed() >= self.timing.duty_timeout
            }
        }
    }

    async fn send(&mut self, message: Message, findings: Findings) {
        let name = self.receiver.name();
        let sent = match &self.receiver {
            Receiver::Webhook(webhook) if discord::is_webhook(webhook.target.path()) => {
                let body = discord::body(&message.text);
                self.client.post(webhook, body.into()).await
            }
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
        runtime::info!("webhook {name}: sent an alert");
        self.due_since = None;
        self.reported = into_reported(findings);
        self.own_subjects
            .retain(|subject| self.reported.contains_key(subject));
        // Stores the reported findings in the duty's note, in case this process exits now.
        self.renew_duty().await;
    }
}
