//! A setting that must not appear in logs or error messages.

use serde::Deserialize;
use std::fmt;

/// A password, token or key. `Debug` omits it.
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct Secret(pub(crate) String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}
