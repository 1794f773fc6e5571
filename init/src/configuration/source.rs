//! Where the configuration of a node comes from: its file, and the options that override it.

use super::trial::{self, Trial};
use machine::NodeToml;
use node_config::{ConfigError, Document, NodeConfig, Platform};
use protocol::text::os_error;
use std::io;
use std::path::Path;

/// The file that `config` changes. An error is a message for the operator.
pub trait ConfigFile {
    /// Its name, for messages.
    fn name(&self) -> String;
    /// Its text; empty if it does not exist yet.
    fn read(&self) -> Result<String, String>;
    /// Replaces it, so that a power cut leaves the old or the new text.
    fn write(&self, text: &str) -> Result<(), String>;
    /// Checks that [`ConfigFile::write`] is possible, before a trial begins.
    fn check_writable(&self) -> Result<(), String>;
}

/// The origin of the running configuration.
pub struct ConfigSource {
    pub(super) file: Box<dyn ConfigFile>,
    /// The text with which the node runs.
    pub(super) text: String,
    pub(super) platform: Platform,
    /// The settings from the options of `up`.
    pub(super) flags: NodeConfig,
    /// The names of those options.
    options: Vec<String>,
    /// Set while `text` is not saved yet.
    pub(super) trial: Option<Trial>,
}

impl ConfigSource {
    /// `text` is the content of `file`.
    pub fn new(file: impl ConfigFile + 'static, text: String, platform: Platform) -> Self {
        Self {
            file: Box::new(file),
            text,
            platform,
            flags: NodeConfig::default(),
            options: Vec::new(),
            trial: None,
        }
    }

    /// Adds the settings that override the file, and the names of their options.
    pub fn with_flags(self, flags: NodeConfig, options: Vec<String>) -> Self {
        Self {
            flags,
            options,
            ..self
        }
    }

    /// Takes the configuration that `config` has left in `data` for this start. The next start
    /// uses the file again.
    pub fn take_trial(&mut self, data: &Path) -> Option<NodeConfig> {
        let (trial, text) = Trial::take(data).filter(|(trial, _)| trial.is_based_on(&self.text))?;
        let node = self.resolve(&text).ok()?;
        (self.text, self.trial) = (text, Some(trial));
        Some(node)
    }

    pub(crate) fn is_on_trial(&self) -> bool {
        self.trial.is_some()
    }

    /// The configuration of the next start; `None` if it is invalid.
    pub fn next(&self, data: &Path) -> Option<NodeConfig> {
        let text = trial::peek(data).or_else(|| self.file.read().ok())?;
        self.resolve(&text).ok()
    }

    /// The configuration with this text, the flags and the defaults.
    pub(super) fn resolve(&self, text: &str) -> Result<NodeConfig, ConfigError> {
        let node = NodeConfig::parse_with(text, self.flags.clone())?;
        Ok(NodeConfig::defaults(self.platform).overridden_by(node))
    }

    pub(super) fn describe(&self, error: &ConfigError) -> String {
        error.in_file(self.file.name().as_ref())
    }

    /// Says which options override the file.
    pub(super) fn override_notes(&self) -> Vec<String> {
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

impl ConfigFile for NodeToml {
    fn name(&self) -> String {
        machine::layout::NODE_TOML.into()
    }

    fn read(&self) -> Result<String, String> {
        match NodeToml::read(self) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
            other => other.map_err(on_partition),
        }
    }

    fn write(&self, text: &str) -> Result<(), String> {
        NodeToml::write(self, text).map_err(on_partition)
    }

    fn check_writable(&self) -> Result<(), String> {
        NodeToml::check_writable(self).map_err(on_partition)
    }
}

fn on_partition(error: io::Error) -> String {
    format!("node.toml on the EFI partition: {}", os_error(&error))
}
