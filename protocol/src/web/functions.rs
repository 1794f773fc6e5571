//! The conversation of `web` with `functions`: a connection to a function, for one request.

use crate::wire::Conversation;
use serde::{Deserialize, Serialize};

/// The name under which events are queued for functions, as they are for a webhook.
pub const QUEUE: &str = "trousseau.functions";
/// The header that names a function call's trigger: `web`, `event` or `clock`.
pub const TRIGGER: &str = "x-trousseau-trigger";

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
