//! Why a Compose file is refused.

use serde::{Deserialize, Serialize};
use std::fmt;

/// Messages quote the file, so they are truncated to this length.
const MESSAGE_CHARACTERS_MAX: usize = 600;

/// All problems of a Compose file. They are displayed one per line.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{}", problems.iter().map(Problem::to_string).collect::<Vec<_>>().join("\n"))]
pub struct Error {
    /// Never empty.
    pub problems: Vec<Problem>,
}

/// One reason to refuse a file, with its location.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// The service's name; empty for a top-level problem.
    pub service: String,
    /// The key; empty if the problem affects the whole service or file.
    pub key: String,
    /// What is wrong.
    pub reason: Reason,
    /// See [`Error::with_lines`].
    pub line: Option<usize>,
}

/// What is wrong with a key.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Reason {
    /// The key needs access to the host.
    #[error("refused: {0}")]
    NeedsHostAccess(String),
    /// The key is valid in Compose, but is not implemented or exceeds a limit.
    #[error("not supported: {0}")]
    Unsupported(String),
    /// A required variable has no value.
    #[error("set the required variable with `--env {name}=VALUE` or in `.env`{hint}")]
    Unset {
        /// The variable.
        name: String,
        /// The file's own explanation, as a suffix of the message.
        hint: String,
    },
    /// The value is malformed, or refers to something that does not exist.
    #[error("{0}")]
    Invalid(String),
}

/// The result of reading one value.
pub(crate) type Outcome<T = ()> = Result<T, Reason>;

impl Error {
    /// Adds the line in the file `text` of each key, or else of the service that inherits it.
    pub fn with_lines(mut self, text: &str) -> Self {
        let lines = crate::yaml::key_lines(text);
        for Problem {
            service, key, line, ..
        } in &mut self.problems
        {
            let outer = match service.is_empty() {
                true => Vec::new(),
                false => vec!["services".into(), service.clone()],
            };
            let mut path = outer.clone();
            path.extend(key.split('.').next().map(String::from));
            *line = lines.get(&path).or(lines.get(&outer)).copied();
        }
        self
    }
}

impl Problem {
    pub(crate) fn new(service: &str, key: &str, reason: Reason) -> Self {
        Self {
            service: printable(service),
            key: printable(key),
            reason,
            line: None,
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&with_location(
            &self.service,
            &self.key,
            &self.reason.to_string(),
        ))?;
        self.line.map_or(Ok(()), |line| write!(f, " (line {line})"))
    }
}

pub(crate) fn invalid(message: impl Into<String>) -> Reason {
    Reason::Invalid(message.into())
}

pub(crate) fn unsupported(message: impl Into<String>) -> Reason {
    Reason::Unsupported(message.into())
}

pub(crate) fn needs_host_access(message: impl Into<String>) -> Reason {
    Reason::NeedsHostAccess(message.into())
}

/// One line of an error or warning: `services.db.ports: message`.
pub(crate) fn with_location(service: &str, key: &str, message: &str) -> String {
    printable(&match (service, key) {
        ("", "") => message.to_owned(),
        ("", _) => format!("{key}: {message}"),
        (_, "") => format!("services.{service}: {message}"),
        _ => format!("services.{service}.{key}: {message}"),
    })
}

/// Truncates `text` and replaces control characters, so that a file cannot manipulate the terminal
/// that shows the permission prompt.
fn printable(text: &str) -> String {
    let mut characters = text.chars().map(|c| if c.is_control() { ' ' } else { c });
    let mut line: String = characters.by_ref().take(MESSAGE_CHARACTERS_MAX).collect();
    line.extend(characters.next().map(|_| '…'));
    line
}
