//! The layers of a running configuration: the platform's defaults, the file, and the flags.

use crate::Error;
use node_config::{ConfigError, Document, NodeConfig, Platform};
use serde::{Deserialize, Serialize};

/// What a node's settings are made of.
#[derive(Clone, Serialize, Deserialize)]
pub struct Layers {
    /// Where the node runs.
    pub platform: Platform,
    /// The name of the file, for messages.
    pub file: String,
    /// The text with which the node runs.
    pub text: String,
    /// The settings from the options of `up`.
    pub flags: NodeConfig,
    /// The names of those options.
    pub options: Vec<String>,
}

impl Layers {
    /// The configuration with this text, the flags and the defaults.
    pub fn resolve(&self, text: &str) -> Result<NodeConfig, ConfigError> {
        let node = NodeConfig::parse_with(text, self.flags.clone())?;
        Ok(NodeConfig::defaults(self.platform).overridden_by(node))
    }

    pub(crate) fn describe(&self, error: &ConfigError) -> Error {
        Error::Invalid(error.in_file(self.file.as_ref()))
    }

    /// Says which options override the file.
    pub(crate) fn override_notes(&self) -> Vec<String> {
        let document = Document::parse(&self.text).unwrap_or_default();
        let settings = Document::default().changes_to(&document).into_iter();
        let overridden = settings.filter(|one| one.is_overridden_by(&self.flags));
        let overridden = overridden.map(|one| format!("An option of `up` overrides {}.", one.name));
        let options = (!self.options.is_empty()).then(|| {
            format!(
                "The node also has these options of `up`: {}.",
                self.options.join(", ")
            )
        });
        options.into_iter().chain(overridden).collect()
    }
}
