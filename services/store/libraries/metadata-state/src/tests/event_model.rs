//! A model of the event queues. It derives the expected events from the listings of versions before
//! and after each command.

use super::*;
use protocol::metadata::{
    Destination, EVENTS_PAGE_MAX, Event, EventKind, EventPattern, Notification, NotificationRule,
    VersionEntry,
};
use std::collections::{BTreeMap, VecDeque};

/// A webhook that receives all events.
pub(super) const ALL: &str = "all";
/// A webhook that receives creation events for keys that start with `a`, through two rules.
pub(super) const SOME: &str = "some";

pub(super) fn rule(id: &str, webhook: &str, events: &[EventPattern]) -> NotificationRule {
    NotificationRule {
        id: id.into(),
        destination: Destination::Queue,
        webhook: webhook.into(),
        events: events.to_vec(),
        prefix: None,
        suffix: None,
    }
}

pub(super) fn notify(rules: Vec<NotificationRule>) -> Change {
    let notification = Notification { rules };
    Change::PutNotification {
        bucket: BUCKET,
        notification,
    }
}

/// A rule for all events.
pub(super) fn rule_for_all_events(webhook: &str) -> NotificationRule {
    let every: Vec<EventPattern> = EventKind::ALL
        .iter()
        .copied()
        .map(EventPattern::One)
        .collect();
    rule("every", webhook, &every)
}

/// All versions as they are listed, with the `latest` flag cleared.
pub(super) fn versions(store: &MemoryStore) -> Vec<VersionEntry> {
    let operation = Operation::ListVersions {
        bucket: BUCKET,
        prefix: String::new(),
        delimiter: String::new(),
        after: None,
        limit: 1_000,
    };
    let Ok(Reply::Versions {
        mut entries,
        next: None,
    }) = query(store, operation)
    else {
        panic!("no listing")
    };
    for entry in &mut entries {
        if let VersionEntry::Object { latest, .. } | VersionEntry::Marker { latest, .. } = entry {
            *latest = false;
        }
    }
    entries
}

/// The expected content of the queues.
#[derive(Default)]
pub(super) struct EventModel {
    on: bool,
    versioned: bool,
    waiting: BTreeMap<&'static str, VecDeque<Event>>,
}

impl EventModel {
    /// The change that turns notification on or off.
    pub(super) fn set_enabled(&mut self, on: bool) -> Change {
        self.on = on;
        let created = [EventPattern::Family(EventKind::Put)];
        let below_a = |id, suffix: Option<&str>| NotificationRule {
            prefix: Some("a".into()),
            suffix: suffix.map(str::to_owned),
            ..rule(id, SOME, &created)
        };
        let rules = [
            rule_for_all_events(ALL),
            below_a("below", None),
            below_a("c", Some("/c")),
        ];
        notify(rules.into_iter().filter(|_| on).collect())
    }

    /// Records the expected events of a successful command.
    pub(super) fn observe(
        &mut self,
        command: &Command,
        reply: &Reply,
        before: &[VersionEntry],
        after: &[VersionEntry],
    ) {
        self.versioned |= matches!(command.change, AnyChange::PutVersioning { .. });
        if !self.on {
            return;
        }
        let versioned = self.versioned;
        let mut events = Vec::new();
        let mut emit = |kind, key: &str, version, created| {
            events.push(Event {
                kind,
                rule: String::new(),
                bucket: "home".into(),
                key: key.to_owned(),
                version,
                created,
                at_ms: command.at_ms,
            });
        };
        let AnyChange::Client(change) = &command.change else {
            return;
        };
        let written = match reply {
            Reply::Written {
                etag,
                size,
                version,
                ..
            } => Some((*version, Some((*size, etag.clone())))),
            _ => None,
        };
        match (change, written) {
            (Change::PutObject { key, event, .. }, Some((version, created))) => {
                emit(*event, key, version, created);
            }
            (Change::CompleteUpload { key, .. }, Some((version, created))) if before != after => {
                emit(EventKind::CompleteMultipartUpload, key, version, created);
            }
            (Change::RenameObject { key, source, .. }, Some((_, created))) if before != after => {
                emit(EventKind::Copy, key, None, created);
                emit(EventKind::Delete, source, None, None);
            }
            (Change::DeleteObject { key, .. }, None) => {
                let added = after.iter().find(|entry| !before.contains(entry));
                let removed = before.iter().find(|entry| !after.contains(entry));
                match (added, removed, reply) {
                    (Some(VersionEntry::Marker { version, .. }), ..) => {
                        emit(EventKind::DeleteMarkerCreated, key, Some(*version), None);
                    }
                    (None, Some(_), Reply::Deleted { version, .. }) => {
                        emit(EventKind::Delete, key, version.filter(|_| versioned), None);
                    }
                    (None, None, _) => {}
                    other => panic!("unexpected result of a deletion: {other:?}"),
                }
            }
            _ => {}
        }
        for event in events {
            self.queue(event);
        }
    }

    fn queue(&mut self, event: Event) {
        let event_for_rule = |rule: &str| Event {
            rule: rule.into(),
            ..event.clone()
        };
        let mut put = |webhook, event| self.waiting.entry(webhook).or_default().push_back(event);
        put(ALL, event_for_rule("every"));
        if event.created.is_some() && event.key.starts_with('a') {
            put(SOME, event_for_rule("below"));
            if event.key.ends_with("/c") {
                put(SOME, event_for_rule("c"));
            }
        }
    }

    /// The change that removes the first `count` events of a webhook, or all of them if there are
    /// fewer. `None` if there is nothing to remove.
    pub(super) fn forget(
        &mut self,
        store: &MemoryStore,
        webhook: &'static str,
        count: usize,
    ) -> Option<AnyChange> {
        let (events, _) = next_events(store, webhook).unwrap();
        let (upto, _) = events.into_iter().take(count).next_back()?;
        let queue = self.waiting.get_mut(webhook)?;
        queue.drain(..count.min(queue.len()));
        let webhook = webhook.to_owned();
        Some(AnyChange::ForgetEvents { webhook, upto })
    }

    pub(super) fn check(&self, store: &MemoryStore) {
        for webhook in [ALL, SOME] {
            let (events, lost) = next_events(store, webhook).unwrap();
            let events: Vec<Event> = events.into_iter().map(|(_, event)| event).collect();
            let expected = self.waiting.get(webhook).into_iter().flatten();
            let expected: Vec<Event> = expected.take(EVENTS_PAGE_MAX).cloned().collect();
            assert_eq!(events, expected, "events of {webhook}");
            assert_eq!(lost, 0);
        }
    }
}
