//! The errors of commands that use S3.

use std::fmt;

/// What went wrong, where, and what to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure(pub String);

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl std::error::Error for Failure {}

/// With a [`Failure`].
pub type Result<T> = std::result::Result<T, Failure>;

/// An error with the thing that it concerns.
pub fn fails<E: fmt::Display>(what: impl fmt::Display) -> impl FnOnce(E) -> Failure {
    move |error| Failure(format!("{what}: {error}"))
}

impl From<Failure> for String {
    fn from(failure: Failure) -> Self {
        failure.0
    }
}
