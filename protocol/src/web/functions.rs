//! The conversation of `web` with `functions`: a connection to a function, for one request. Also
//! the relation between a bucket and the bucket of its programs.

use crate::bucket_settings::{SettingKind, SettingKinds};
use crate::metadata::{Bucket, Quota};
use crate::wire::Conversation;
use serde::{Deserialize, Serialize};

/// The name under which events are queued for functions, as they are for a webhook.
pub const QUEUE: &str = "trousseau.functions";
/// The header that names a function call's trigger: `web`, `event` or `clock`.
pub const TRIGGER: &str = "x-trousseau-trigger";

/// The name prefix of the buckets that hold functions.
pub const BUCKET_PREFIX: &str = "functions-";
/// The quota with which `function allow` creates such a bucket. Without a grant, only this quota
/// distinguishes it from an ordinary bucket that has the prefix.
pub const PROGRAMS_QUOTA: Quota = Quota {
    bytes_max: Some(1 << 30),
    objects_max: Some(100_000),
};
/// Key prefix in such a bucket, followed by `NAME`. Holds the interval at which the function is
/// called, such as `5m`.
pub const CLOCK: &str = "clock/";
/// Key prefix in such a bucket, followed by `NAME/ID`. Holds an event that the function has
/// not accepted yet.
pub const EVENTS: &str = "events/";

/// The bucket with the functions of `bucket`.
pub fn bucket_for(bucket: &str) -> String {
    format!("{BUCKET_PREFIX}{bucket}")
}

/// Whether `programs` may hold the functions of `source`. A bucket that somebody else created, or
/// that belonged to an earlier bucket of this name, would let unauthorized users run programs.
pub fn is_bucket_for(
    (programs, programs_kinds): &(Bucket, SettingKinds),
    (source, source_kinds): (&Bucket, SettingKinds),
) -> bool {
    // A restore creates the two buckets in any order.
    let is_granted =
        source_kinds.has(SettingKind::Functions) && programs_kinds.has(SettingKind::Tagging);
    programs.owner.is_empty()
        && programs.name == bucket_for(&source.name)
        && (is_granted || programs.created_ms >= source.created_ms)
}

/// Marker of this conversation.
pub enum Functions {}

impl Conversation for Functions {
    type Call = OpenFunction;
    /// Comes with one stream socket. The value is the number of seconds until `functions` shuts the
    /// socket down. The caller shuts it down before closing it, because `functions` holds a
    /// duplicate.
    type Answer = Result<u32, FunctionError>;
    const NAME: &'static str = "functions";
    const NUMBER: u8 = 39;
    const VERSION: u8 = 1;
}

/// Connects to a function, which starts if necessary. Harmless to repeat.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OpenFunction {
    /// The name or an alias of its bucket.
    pub bucket: String,
    /// See [`is_function_name`].
    pub name: String,
}

/// Why no connection to the function was opened.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FunctionError {
    /// The bucket has no web-facing function with this name.
    Absent,
    /// The function is temporarily unavailable: the reason.
    Unavailable(String),
}

/// The language of a script function. Its runtime is installed under this name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Language {
    /// A WSGI application.
    Python,
    /// A module that exports a `fetch` handler, for Node.js.
    JavaScript,
}

impl Language {
    /// Its name.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Python => "python",
            Self::JavaScript => "javascript",
        }
    }
}

impl std::str::FromStr for Language {
    type Err = &'static str;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        let mut all = [Self::Python, Self::JavaScript].into_iter();
        all.find(|one| one.as_str().eq_ignore_ascii_case(name))
            .ok_or("expected python or javascript")
    }
}

/// Whether a name has 1 to 63 of `a-z`, `0-9` and `-`, and begins with a letter.
pub fn is_function_name(name: &str) -> bool {
    name.len() <= 63
        && name.starts_with(|first: char| first.is_ascii_lowercase())
        && name
            .bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
}
