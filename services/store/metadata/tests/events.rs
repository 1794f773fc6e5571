//! End-to-end tests of events: they stay queued until removed, even across a restart, and only the
//! notifier receives them.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    missing_docs,
    unreachable_pub,
    reason = "tests: a panic is the failure"
)]

#[allow(dead_code, reason = "the harness serves other tests, too")]
mod harness;

use harness::{Client, TestNode};

use protocol::metadata::{
    Attributes, BucketId, Change, Content, Destination, EVENTS_PAGE_MAX, Event, EventId, EventKind,
    EventPattern, MetadataError, NewObject, Notification, NotificationRule, Operation,
    Precondition, Reply, request, scope,
};
use std::collections::BTreeSet;

/// Creates a bucket that reports new objects to `hook`.
fn create_bucket(client: &mut Client, name: &str) -> BucketId {
    let bucket = client.create_bucket(name, "");
    let rule = NotificationRule {
        id: "mine".into(),
        destination: Destination::Queue,
        webhook: "hook".into(),
        events: vec![EventPattern::Family(EventKind::Put)],
        prefix: None,
        suffix: None,
    };
    let notification = Notification { rules: vec![rule] };
    let change = Change::PutNotification {
        bucket,
        notification: notification.clone(),
    };
    client.call(change).unwrap();
    let shown = client.call(Operation::GetNotification { bucket });
    assert_eq!(shown, Ok(Reply::Notification(notification)));
    bucket
}

fn put(client: &mut Client, bucket: BucketId, key: &str) {
    let object = NewObject {
        size: 4,
        etag: "0".repeat(32),
        headers: Vec::new(),
        checksum: None,
        attributes: Attributes::default(),
        encryption: None,
        content: Content::Inline(b"text".to_vec()),
    };
    let change = Change::PutObject {
        bucket,
        key: key.into(),
        object,
        precondition: Precondition::None,
        copied: false,
        event: EventKind::Put,
    };
    client.call(change).unwrap();
}

fn next(client: &mut Client) -> Vec<(EventId, Event)> {
    let webhook = "hook".into();
    match client.call(Operation::NextEvents { webhook }).unwrap() {
        Reply::Events { events, lost: 0 } => events,
        other => panic!("{other:?}"),
    }
}

fn forget(client: &mut Client, events: &[EventId]) -> Result<Reply, MetadataError> {
    client.call(Operation::ForgetEvents {
        webhook: "hook".into(),
        events: events.to_vec(),
    })
}

fn keys(events: &[(EventId, Event)]) -> BTreeSet<&str> {
    let keys = events.iter().map(|(_, event)| event.key.as_str());
    keys.collect()
}

fn ids(events: &[(EventId, Event)]) -> Vec<EventId> {
    events.iter().map(|(id, _)| *id).collect()
}

#[test]
fn events_stay_until_removed_even_across_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let test_node = TestNode::start(directory.path());
    let mut client = test_node.connect();
    let buckets: Vec<BucketId> = (0..6)
        .map(|number| create_bucket(&mut client, &format!("bucket-{number}")))
        .collect();
    let all: Vec<String> = (0..150).map(|number| format!("{number:03}")).collect();
    for (number, key) in all.iter().enumerate() {
        put(&mut client, buckets[number % buckets.len()], key);
    }
    let mut notifier = test_node.connect_in("events");
    let first = next(&mut notifier);
    assert_eq!(first.len(), EVENTS_PAGE_MAX);
    assert_eq!(next(&mut notifier), first, "no event was removed yet");
    let shards: BTreeSet<u32> = first.iter().map(|(id, _)| id.shard).collect();
    assert!(shards.len() > 1, "{shards:?}");
    for shard in shards {
        let of_shard = first.iter().filter(|(id, _)| id.shard == shard);
        let numbers: Vec<u64> = of_shard.map(|(id, _)| id.number).collect();
        let expected: Vec<u64> = (0..numbers.len() as u64).collect();
        assert_eq!(numbers, expected, "shard {shard}");
    }
    assert_eq!(forget(&mut notifier, &ids(&first)), Ok(Reply::Done));
    test_node.stop();

    let test_node = TestNode::start(directory.path());
    let mut notifier = test_node.connect_in("events");
    assert_eq!(forget(&mut notifier, &ids(&first)), Ok(Reply::Done));
    let second = next(&mut notifier);
    let delivered = &keys(&first) | &keys(&second);
    assert_eq!(delivered, all.iter().map(String::as_str).collect());
    assert_eq!(first.len() + second.len(), all.len(), "each event once");
    assert_eq!(forget(&mut notifier, &ids(&second)), Ok(Reply::Done));
    assert_eq!(next(&mut notifier), []);
    test_node.stop();
}

#[test]
fn events_are_available_only_in_their_own_scope() {
    let directory = tempfile::tempdir().unwrap();
    let test_node = TestNode::start(directory.path());
    let mut client = test_node.connect();
    let bucket = create_bucket(&mut client, "home");
    put(&mut client, bucket, "k");
    let mut notifier = test_node.connect_in("events");
    let id = next(&mut notifier)[0].0;
    let refused = |outcome| std::assert_matches!(outcome, Err(MetadataError::Refused(_)));
    for granted in ["objects", "public-objects", "keys", "buckets", "cluster"] {
        let webhook = "hook".into();
        let next = Operation::NextEvents { webhook };
        assert!(
            test_node.connect_in(granted).disconnects_on(next),
            "{granted}"
        );
    }
    let get = Operation::GetObject {
        bucket,
        key: "k".into(),
        version: None,
    };
    for other in [
        Operation::GetNotification { bucket },
        Operation::Shards,
        get,
    ] {
        assert!(test_node.connect_in("events").disconnects_on(other));
    }
    let webhook = "not a name".into();
    refused(notifier.call(Operation::NextEvents { webhook }));
    let unknown = EventId { shard: 99, ..id };
    refused(forget(&mut notifier, &[id, unknown]));
    let future = EventId {
        number: id.number + 1,
        ..id
    };
    refused(forget(&mut notifier, &[future]));
    assert_eq!(
        next(&mut notifier).len(),
        1,
        "a refused call removes no event"
    );
    assert_eq!(forget(&mut notifier, &[id]), Ok(Reply::Done));
    assert_eq!(next(&mut notifier), []);
    test_node.stop();
}

#[test]
fn duty_note_survives_a_restart_and_is_written_once() {
    let directory = tempfile::tempdir().unwrap();
    for (holder, note) in [(1, "sent"), (2, ""), (3, "sent")] {
        let node = TestNode::start(directory.path());
        let (duty, note) = ("alerts phone".into(), note.into());
        let take = Operation::TakeDuty { duty, holder, note };
        let reply = node.connect_in(scope::EVENTS).call(take);
        let note = "sent".into();
        assert_eq!(reply, Ok(Reply::Duty { held: true, note }));
        let name = "backup/duties/alerts phone".into();
        let entry = node
            .connect_in(scope::BACKUP)
            .get(request::VaultEntry { name });
        assert_eq!(entry.unwrap().unwrap().revision, 1);
        node.stop();
    }
}
