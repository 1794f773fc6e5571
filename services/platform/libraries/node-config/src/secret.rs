//! A setting that must not appear in logs or error messages.

use serde::de::{Deserialize, Deserializer, Error};
use std::fmt;

/// A password, token or key. `Debug` omits it.
#[derive(Clone, PartialEq, Eq, serde::Serialize)]
pub struct Secret(pub(crate) String);

impl Secret {
    /// The text, for the settings of the service that needs it.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl<'de> Deserialize<'de> for Secret {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // The usual error would quote the value.
        let text = String::deserialize(deserializer);
        text.map(Self)
            .map_err(|_| Error::custom("expected a string in quotes"))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}
