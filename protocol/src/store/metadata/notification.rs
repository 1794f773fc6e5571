//! Event notifications: the configuration of a bucket, and the events.
//!
//! A change and its events are one command of the bucket's shard. So no event is lost, and there is
//! no event without its change. The shard keeps a queue for each webhook until the notifier has
//! delivered the events.

use super::VersionId;
use serde::{Deserialize, Serialize};

/// The maximum number of configurations of a bucket (S3).
pub const NOTIFICATION_RULES_MAX: usize = 100;
/// The longest name of a webhook, in bytes.
pub const WEBHOOK_NAME_BYTES_MAX: usize = 64;
/// The maximum number of queued events for one webhook in one shard. While the queue is full, new
/// events are dropped and counted.
pub const EVENT_QUEUE_MAX: u64 = 50_000;
/// The maximum number of events of one [`Reply::Events`](super::Reply::Events).
pub const EVENTS_PAGE_MAX: usize = 100;

macro_rules! events {
    ($($(#[doc = $doc:literal])* $name:ident = $text:literal,)*) => {
        /// The kind of an event. The order is stored in rows and never changes.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub enum EventKind {
            $($(#[doc = $doc])* $name,)*
        }

        impl EventKind {
            /// All kinds.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// The name in S3, without `s3:`.
            pub fn as_str(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }
        }
    };
}

events! {
    /// PutObject.
    Put = "ObjectCreated:Put",
    /// PostObject.
    Post = "ObjectCreated:Post",
    /// CopyObject, and RenameObject for the new key.
    Copy = "ObjectCreated:Copy",
    /// CompleteMultipartUpload.
    CompleteMultipartUpload = "ObjectCreated:CompleteMultipartUpload",
    /// A request removed an object or a version.
    Delete = "ObjectRemoved:Delete",
    /// A request created a delete marker.
    DeleteMarkerCreated = "ObjectRemoved:DeleteMarkerCreated",
    /// The lifecycle removed an object or a version.
    LifecycleDelete = "LifecycleExpiration:Delete",
    /// The lifecycle created a delete marker.
    LifecycleDeleteMarkerCreated = "LifecycleExpiration:DeleteMarkerCreated",
}

/// A set of event kinds, as written in a configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventPattern {
    /// One kind.
    One(EventKind),
    /// All kinds of one family, such as `s3:ObjectCreated:*`. The value is any member of the
    /// family.
    Family(EventKind),
}

impl EventPattern {
    /// Whether the set includes this kind.
    pub fn matches(&self, kind: EventKind) -> bool {
        match self {
            Self::One(one) => *one == kind,
            Self::Family(one) => family(*one) == family(kind),
        }
    }

    /// The pattern in S3's notation.
    pub fn to_text(&self) -> String {
        match self {
            Self::One(one) => format!("s3:{}", one.as_str()),
            Self::Family(one) => format!("s3:{}:*", family(*one)),
        }
    }

    /// Parses S3's notation.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.strip_prefix("s3:")?;
        let mut all = EventKind::ALL.iter().copied();
        match text.strip_suffix(":*") {
            Some(name) => all.find(|kind| family(*kind) == name).map(Self::Family),
            None => all.find(|kind| kind.as_str() == text).map(Self::One),
        }
    }
}

/// The family: `ObjectCreated` for `ObjectCreated:Put`.
fn family(kind: EventKind) -> &'static str {
    kind.as_str().split(':').next().unwrap_or_default()
}

/// The XML element in which a configuration was written, so that it can be returned unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Destination {
    /// `QueueConfiguration`, `Queue`.
    Queue,
    /// `TopicConfiguration`, `Topic`.
    Topic,
    /// `CloudFunctionConfiguration`, `CloudFunction`.
    CloudFunction,
}

/// One notification configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotificationRule {
    /// The user-supplied id.
    pub id: String,
    /// The XML element.
    pub destination: Destination,
    /// The name of the webhook that receives the events. The operator has registered it.
    pub webhook: String,
    /// The kinds of events; at least one.
    pub events: Vec<EventPattern>,
    /// Only keys with this prefix.
    pub prefix: Option<String>,
    /// Only keys with this suffix.
    pub suffix: Option<String>,
}

impl NotificationRule {
    /// Whether this configuration includes an event for this key.
    pub fn matches(&self, kind: EventKind, key: &str) -> bool {
        self.events.iter().any(|events| events.matches(kind))
            && key.starts_with(self.prefix.as_deref().unwrap_or_default())
            && key.ends_with(self.suffix.as_deref().unwrap_or_default())
    }
}

/// All configurations of a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Notification {
    /// At most [`NOTIFICATION_RULES_MAX`].
    pub rules: Vec<NotificationRule>,
}

/// The id of a queued event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EventId {
    /// The shard of the bucket.
    pub shard: u32,
    /// The sequence number, counted separately for each shard and webhook.
    pub number: u64,
}

/// The content of an event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The kind.
    pub kind: EventKind,
    /// The id of the configuration ([`NotificationRule::id`]).
    pub rule: String,
    /// The bucket's name.
    pub bucket: String,
    /// The object's key.
    pub key: String,
    /// The version; `None` in a bucket without versions.
    pub version: Option<VersionId>,
    /// The size in bytes and the ETag, if an object was created.
    pub created: Option<(u64, String)>,
    /// The time, in milliseconds since 1970.
    pub at_ms: u64,
}

/// Whether a webhook's name is valid: 1 to [`WEBHOOK_NAME_BYTES_MAX`] of `a-z`, `A-Z`, `0-9`, `-`,
/// `_` and `.`.
pub fn is_webhook_name(name: &str) -> bool {
    (1..=WEBHOOK_NAME_BYTES_MAX).contains(&name.len())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.'))
}
