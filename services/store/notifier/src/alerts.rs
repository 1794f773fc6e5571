//! Alerts: sends new findings of `status` with their remedies, and findings that have ended, to a
//! webhook or a mail address. Each finding is sent once.
//!
//! Only the notifier that holds the webhook's duty sends alerts; metadata assigns the duty. The
//! duty carries the findings that were sent, so its next holder repeats none and can report their
//! end. If metadata cannot assign the duty, each notifier sends its own alerts.

use crate::client::ReceiverClient;
use crate::delivery::{LoggedFailure, Timing};
use crate::receivers::Receiver;
use events::Duty;
use outside::Tls;
use protocol::inspect::{FINDINGS, Operator, Verb};
use protocol::metadata::Metadata;
use protocol::verbs::Role;
use runtime::{Bus, Link};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The prefix of the duty. The name of the webhook follows.
const DUTY: &str = "alerts ";

/// The intervals of alerts.
#[derive(Clone, Copy)]
pub(crate) struct Pace {
    /// Between two looks at the findings.
    pub(crate) look: Duration,
    /// The findings must stay the same for this long before a message, so that the changes of a
    /// few seconds that every restart brings are not told.
    pub(crate) settle: Duration,
    /// A message waits no longer than this, even if the findings keep changing.
    pub(crate) longest: Duration,
    /// Without anybody who gives the duty for this long, the notifier speaks for itself.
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

/// A finding of `status`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
struct Finding {
    subject: String,
    level: String,
    what: String,
    #[serde(rename = "do")]
    todo: String,
}

/// The answer of the console to [`FINDINGS`].
#[derive(Debug, Default, Deserialize)]
struct Findings {
    node: String,
    summary: String,
    findings: Vec<Finding>,
}

/// What the webhook was told, by subject.
type Told = BTreeMap<String, ToldFinding>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct ToldFinding {
    level: String,
    what: String,
}

/// What is told by a message about these findings.
fn told_of(findings: Findings) -> Told {
    let findings = findings.findings.into_iter();
    let told = findings.map(|one| {
        let Finding {
            subject,
            level,
            what,
            ..
        } = one;
        (subject, ToldFinding { level, what })
    });
    told.collect()
}

/// The alerts to one receiver.
pub(crate) struct Alerts {
    receiver: Receiver,
    client: ReceiverClient,
    console: Link<Operator>,
    duty: Duty,
    pace: Pace,
    /// This process speaks, and `told` is up to date.
    speaks: bool,
    told: Told,
    /// Subjects and levels at the last look, and since when they are the same.
    last: BTreeMap<String, String>,
    same_since: Instant,
    /// Since when there is something to tell.
    due_since: Option<Instant>,
    /// Since when nobody gives the duty.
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
        // Without an answer nothing is known, also not that something is over.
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

    /// Whether this process is to speak. If it begins to, it takes over what was told.
    async fn may_speak(&mut self) -> bool {
        let note = serde_json::to_string(&self.told).unwrap_or_default();
        let note = if self.speaks { note } else { String::new() };
        match self.duty.take(note).await {
            Ok(Some(note)) => {
                self.unanswered_since = None;
                if !self.speaks {
                    // Without a note, nobody has been told anything.
                    self.told = serde_json::from_str(&note).unwrap_or_default();
                    self.speaks = true;
                }
                true
            }
            // Another process speaks. But what this one has told while nobody gave the duty, only
            // this one can end.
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

/// One alert, for webhooks and for mail.
struct Message {
    json: String,
    subject: String,
    text: String,
}

/// The message about the differences between what was told and what is; `None` if there are none.
fn message(told: &Told, now: &Findings) -> Option<Message> {
    let is_new = |one: &&Finding| {
        let before = told.get(&one.subject);
        before.is_none_or(|before| before.level != one.level)
    };
    let new: Vec<&Finding> = now.findings.iter().filter(is_new).collect();
    let is_over = |subject: &str| now.findings.iter().all(|one| one.subject != subject);
    let over = told.iter().filter(|(subject, _)| is_over(subject));
    let over: Vec<&str> = over.map(|(_, finding)| finding.what.as_str()).collect();
    if new.is_empty() && over.is_empty() {
        return None;
    }
    let mut text = format!("Trousseau, as {} sees it: {}\n", now.node, now.summary);
    for Finding { what, todo, .. } in &new {
        text += &format!("\n{what}\n");
        if !todo.is_empty() {
            text += &format!("  -> {todo}\n");
        }
    }
    for what in &over {
        text += &format!("\nOver: {what}\n");
    }
    let new = new
        .iter()
        .map(|one| json!({"level": one.level, "what": one.what, "do": one.todo}));
    let json = json!({
        "text": text, "node": now.node, "summary": now.summary, "safe": now.findings.is_empty(),
        "new": new.collect::<Vec<_>>(), "over": over,
    });
    Some(Message {
        json: json.to_string(),
        subject: format!("Trousseau, {}: {}", now.node, now.summary),
        text,
    })
}

#[cfg(test)]
mod tests {
    #![allow(
        clippy::unwrap_used,
        clippy::indexing_slicing,
        reason = "a panic is how a test fails"
    )]
    use super::*;
    use serde_json::Value;

    fn findings(all: &[(&str, &str)]) -> Findings {
        let finding = |(subject, level): &(&str, &str)| Finding {
            subject: (*subject).into(),
            level: (*level).into(),
            what: format!("What of {subject}."),
            todo: "Do it.".into(),
        };
        Findings {
            node: "n1".into(),
            summary: "So it is.".into(),
            findings: all.iter().map(finding).collect(),
        }
    }

    fn told(all: &[(&str, &str)]) -> Told {
        told_of(findings(all))
    }

    #[test]
    fn only_differences_are_told() {
        let check = |before: &[(&str, &str)], now: &[(&str, &str)], new: &[&str], over: &[&str]| {
            let message = message(&told(before), &findings(now));
            let Some(message) = message else {
                assert!(new.is_empty() && over.is_empty());
                return;
            };
            let message: Value = serde_json::from_str(&message.json).unwrap();
            let whats = |list: &Value, field: Option<&str>| {
                let all = list.as_array().unwrap().iter();
                let what = all.map(|one| {
                    field
                        .map_or(one, |field| &one[field])
                        .as_str()
                        .unwrap()
                        .to_owned()
                });
                what.collect::<Vec<_>>()
            };
            assert_eq!(whats(&message["new"], Some("what")), new);
            assert_eq!(whats(&message["over"], None), over);
            assert_eq!(message["safe"], now.is_empty());
            let text = message["text"].as_str().unwrap();
            assert!(
                new.iter().chain(over).all(|what| text.contains(what)),
                "{text}"
            );
        };
        let silent = ("silent n2", "degraded");
        check(&[], &[], &[], &[]);
        check(&[silent], &[silent], &[], &[]);
        check(&[], &[silent], &["What of silent n2."], &[]);
        check(&[silent], &[], &[], &["What of silent n2."]);
        // Worse, and better.
        check(
            &[("room n1", "note")],
            &[("room n1", "degraded")],
            &["What of room n1."],
            &[],
        );
        check(
            &[silent],
            &[("leaders", "out of reach")],
            &["What of leaders."],
            &["What of silent n2."],
        );
    }
}
