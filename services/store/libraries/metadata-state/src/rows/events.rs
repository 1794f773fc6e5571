//! Rows of event notifications: the rules of each bucket, and the queues of events for webhooks.

use super::key;
use crate::Error;
use protocol::metadata::BucketId;
use serde::{Deserialize, Serialize};

/// A webhook's event queue in one shard: the sequence number range of its `w` rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Queue {
    /// The number of the oldest queued event, if there is one.
    pub(crate) first: u64,
    /// The number of the next event.
    pub(crate) next: u64,
    /// The number of events that were dropped because the queue was full.
    pub(crate) lost: u64,
}

impl Queue {
    /// An empty queue whose first event gets this number.
    pub(crate) fn from(number: u64) -> Self {
        Self {
            first: number,
            next: number,
            lost: 0,
        }
    }

    /// The number of queued events.
    pub(crate) fn pending_count(&self) -> Result<u64, Error> {
        let waiting = self.next.checked_sub(self.first);
        waiting.ok_or(Error::Damaged("event queue"))
    }
}

pub(crate) fn notification(bucket: BucketId) -> Vec<u8> {
    key(b'e', Some(bucket), &[])
}

/// The key prefix of all `e` rows of a shard.
pub(crate) fn notifications() -> Vec<u8> {
    key(b'e', None, &[])
}

/// The key of a webhook's queue. The row for the empty name holds the first event number for a new
/// queue.
pub(crate) fn queue(webhook: &str) -> Vec<u8> {
    key(b'W', None, &[webhook.as_bytes()])
}

/// The webhook, from the key of a `W` row.
pub(crate) fn webhook_of_queue(key: &[u8]) -> Result<&str, Error> {
    let name = key.get(1..).unwrap_or_default();
    std::str::from_utf8(name).map_err(|_| Error::Damaged("webhook"))
}

/// The key of a queued event. Webhook names contain no NUL byte, so the NUL terminator keeps a name
/// from matching a longer one with the same prefix.
pub(crate) fn event(webhook: &str, number: u64) -> Vec<u8> {
    let rest: [&[u8]; 3] = [webhook.as_bytes(), &[0], &number.to_be_bytes()];
    key(b'w', None, &rest)
}

/// The number, from the key of a `w` row.
pub(crate) fn event_number(key: &[u8]) -> Result<u64, Error> {
    match key.last_chunk::<8>() {
        Some(number) => Ok(u64::from_be_bytes(*number)),
        None => Err(Error::Damaged("event number")),
    }
}
