//! Event notifications. A change and its events are one command, so an event is queued if and only
//! if its change takes effect. Each webhook has one queue in this shard, in the order of the
//! changes. Events that exceed the bound of a queue are counted and dropped.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/userguide/EventNotifications.html>

use super::Outcome;
use super::changes::{self, Changes, scan_prefix, scan_range};
use super::objects::ObjectKey;
use super::registry::open_bucket_row;
use super::rows::{self, Queue};
use super::store::Rows;
use crate::Error;
use protocol::metadata::{
    BucketId, EVENT_QUEUE_MAX, EVENTS_PAGE_MAX, Event, EventKind, MetadataError, Notification,
    Reply, VersionId,
};
use std::collections::BTreeSet;
use std::ops::ControlFlow;

/// The maximum number of webhooks with a queue in one shard. The frontend accepts only webhooks
/// that the operator has registered, unless the bucket's owner disables this check. In that case,
/// this bound limits the number of queues that owners can create.
pub(super) const QUEUES_MAX: usize = 64;

/// The cause of a deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    Request,
    Lifecycle,
}

impl Cause {
    /// The event for the removal of a version.
    pub(super) fn removal_event(self) -> EventKind {
        match self {
            Self::Request => EventKind::Delete,
            Self::Lifecycle => EventKind::LifecycleDelete,
        }
    }

    /// The event for the creation of a delete marker.
    pub(super) fn marker_event(self) -> EventKind {
        match self {
            Self::Request => EventKind::DeleteMarkerCreated,
            Self::Lifecycle => EventKind::LifecycleDeleteMarkerCreated,
        }
    }
}

pub(super) fn get<R: Rows>(rows: &R, bucket: BucketId) -> Result<Outcome, Error> {
    let Some(row) = open_bucket_row(rows, bucket)? else {
        return Ok(Err(MetadataError::NoSuchBucket));
    };
    Ok(Ok(Reply::Notification(match row.notifies {
        true => bucket_rules(rows, bucket)?,
        false => Notification::default(),
    })))
}

/// The notification rules of a bucket. The bucket must have at least one rule.
fn bucket_rules<R: Rows>(rows: &R, bucket: BucketId) -> Result<Notification, Error> {
    changes::get(rows, &rows::notification(bucket), "notification")?
        .ok_or(Error::Damaged("missing notification rules"))
}

pub(super) fn put<R: Rows>(
    changes: &mut Changes<'_, R>,
    bucket: BucketId,
    notification: &Notification,
) -> Result<Outcome, Error> {
    let Some(mut row) = open_bucket_row(changes.rows, bucket)? else {
        return Ok(Err(MetadataError::NoSuchBucket));
    };
    row.notifies = !notification.rules.is_empty();
    match row.notifies {
        true => changes.put(rows::notification(bucket), notification)?,
        false => changes.delete(rows::notification(bucket)),
    }
    changes.put(rows::bucket(bucket), &row)?;
    let webhooks = notification.rules.iter().map(|rule| rule.webhook.as_str());
    if !create_queues(changes, bucket, webhooks.collect())? {
        let why = format!("{QUEUES_MAX} webhooks are already in use or have queued events");
        return Ok(Err(MetadataError::Refused(why)));
    }
    Ok(Ok(Reply::Done))
}

/// Creates the missing queues for `webhooks`, which the bucket uses from now on. If there would be
/// too many queues, it first removes the empty queues that no bucket uses. `false` if there would
/// still be too many.
fn create_queues<R: Rows>(
    changes: &mut Changes<'_, R>,
    bucket: BucketId,
    webhooks: BTreeSet<&str>,
) -> Result<bool, Error> {
    let mut missing = Vec::new();
    for webhook in &webhooks {
        if !changes.has(&rows::queue(webhook))? {
            missing.push(*webhook);
        }
    }
    if missing.is_empty() {
        return Ok(true);
    }
    let mut queues: Vec<(String, Queue)> = Vec::new();
    let from = rows::successor(rows::queue(""));
    let to = rows::prefix_end(rows::queue(""));
    scan_range(changes.rows, &from, &to, |key, value| {
        let webhook = rows::webhook_of_queue(key)?.to_owned();
        queues.push((webhook, rows::decode(value, "event queue")?));
        Ok(ControlFlow::Continue(()))
    })?;
    let mut first = first_number(changes)?;
    let mut count = queues.len();
    if count + missing.len() > QUEUES_MAX {
        let used = webhooks_of_other_buckets(changes.rows, bucket)?;
        for (webhook, queue) in &queues {
            let is_used = webhooks.contains(webhook.as_str()) || used.contains(webhook);
            if !is_used && queue.pending_count()? == 0 {
                // The event numbers of a removed queue are never reused, because a late
                // `ForgetEvents` may still refer to them.
                first = first.max(queue.next);
                changes.delete(rows::queue(webhook));
                count -= 1;
            }
        }
        changes.put(rows::queue(""), &first)?;
    }
    if count + missing.len() > QUEUES_MAX {
        return Ok(false);
    }
    for webhook in missing {
        changes.put(rows::queue(webhook), &Queue::from(first))?;
    }
    Ok(true)
}

/// The first event number for a new queue: higher than any that a removed queue has used.
fn first_number<R: Rows>(changes: &Changes<'_, R>) -> Result<u64, Error> {
    let number = changes.get(&rows::queue(""), "number of events")?;
    Ok(number.unwrap_or_default())
}

/// The webhooks in the rules of the other buckets of this shard.
fn webhooks_of_other_buckets<R: Rows>(
    rows: &R,
    except: BucketId,
) -> Result<BTreeSet<String>, Error> {
    let mut used = BTreeSet::new();
    let from = rows::notifications();
    let except = rows::notification(except);
    scan_prefix(rows, &from, |key, value| {
        if key != except {
            let notification: Notification = rows::decode(value, "notification")?;
            used.extend(notification.rules.into_iter().map(|rule| rule.webhook));
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(used)
}

/// Queues one event for each rule of the bucket that matches. Reads nothing if the bucket has no
/// rules.
pub(super) fn emit<R: Rows>(
    changes: &mut Changes<'_, R>,
    target: &ObjectKey<'_>,
    kind: EventKind,
    version: Option<VersionId>,
    created: Option<(u64, &str)>,
) -> Result<(), Error> {
    if !target.row.notifies {
        return Ok(());
    }
    for rule in bucket_rules(changes.rows, target.bucket)?.rules {
        if rule.matches(kind, target.key) {
            let event = Event {
                kind,
                rule: rule.id,
                bucket: target.row.name.clone(),
                key: target.key.to_owned(),
                version,
                created: created.map(|(size, etag)| (size, etag.to_owned())),
                at_ms: changes.at_ms,
            };
            enqueue(changes, &rule.webhook, &event)?;
        }
    }
    Ok(())
}

fn enqueue<R: Rows>(
    changes: &mut Changes<'_, R>,
    webhook: &str,
    event: &Event,
) -> Result<(), Error> {
    let row = rows::queue(webhook);
    let queue: Option<Queue> = changes.get(&row, "event queue")?;
    let mut queue = queue.ok_or(Error::Damaged("missing event queue"))?;
    if queue.pending_count()? < EVENT_QUEUE_MAX {
        changes.put(rows::event(webhook, queue.next), event)?;
        let next = queue.next.checked_add(1);
        queue.next = next.ok_or(Error::Damaged("event number"))?;
    } else {
        queue.lost = queue.lost.saturating_add(1);
    }
    changes.put(row, &queue)
}

/// The oldest queued events for a webhook in this shard, with their numbers, at most
/// [`EVENTS_PAGE_MAX`]. Also returns the number of dropped events.
pub fn next_events<R: Rows>(rows: &R, webhook: &str) -> Result<(Vec<(u64, Event)>, u64), Error> {
    let queue = changes::get(rows, &rows::queue(webhook), "event queue")?;
    let Some(Queue { first, next, lost }) = queue else {
        return Ok((Vec::new(), 0));
    };
    let mut events = Vec::new();
    // The scan starts at the first event that exists. Starting at number 0, it would have to
    // pass over the tombstones of removed events.
    let (from, to) = (rows::event(webhook, first), rows::event(webhook, next));
    scan_range(rows, &from, &to, |key, value| {
        let event = rows::decode(value, "event")?;
        events.push((rows::event_number(key)?, event));
        Ok(match events.len() < EVENTS_PAGE_MAX {
            true => ControlFlow::Continue(()),
            false => ControlFlow::Break(()),
        })
    })?;
    Ok((events, lost))
}

pub(super) fn remove_delivered<R: Rows>(
    changes: &mut Changes<'_, R>,
    webhook: &str,
    upto: u64,
) -> Result<Outcome, Error> {
    let row = rows::queue(webhook);
    let queue: Option<Queue> = changes.get(&row, "event queue")?;
    let mut queue = match queue {
        Some(queue) => queue,
        // The queue may have been removed when it was empty.
        None => Queue::from(first_number(changes)?),
    };
    if upto < queue.first {
        return Ok(Ok(Reply::Done));
    }
    let returned = queue.pending_count()?.min(EVENTS_PAGE_MAX as u64);
    if upto - queue.first >= returned {
        let why = "no event has this number yet";
        return Ok(Err(MetadataError::Refused(why.into())));
    }
    for number in queue.first..=upto {
        changes.delete(rows::event(webhook, number));
    }
    queue.first = upto + 1;
    changes.put(row, &queue)?;
    Ok(Ok(Reply::Done))
}
