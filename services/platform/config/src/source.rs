//! Where the configuration of a node comes from: its file, and the options that override it.

use super::trial::{self, Trial};
use config::Layers;
use machine::NodeToml;
use node_config::{NodeConfig, Platform};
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
    pub(super) layers: Layers,
    /// Set while the running text is not saved yet.
    pub(super) trial: Option<Trial>,
}

impl ConfigSource {
    /// `text` is the content of `file`.
    pub fn new(file: impl ConfigFile + 'static, text: String, platform: Platform) -> Self {
        Self {
            layers: Layers {
                platform,
                file: file.name(),
                text,
                flags: NodeConfig::default(),
                options: Vec::new(),
            },
            file: Box::new(file),
            trial: None,
        }
    }

    /// Adds the settings that override the file, and the names of their options.
    pub fn with_flags(mut self, flags: NodeConfig, options: Vec<String>) -> Self {
        (self.layers.flags, self.layers.options) = (flags, options);
        self
    }

    /// Takes the configuration that `config` has left in `data` for this start. The next start
    /// uses the file again.
    pub fn take_trial(&mut self, data: &Path) -> Option<NodeConfig> {
        let (trial, text) =
            Trial::take(data).filter(|(trial, _)| trial.is_based_on(&self.layers.text))?;
        let node = self.layers.resolve(&text).ok()?;
        (self.layers.text, self.trial) = (text, Some(trial));
        Some(node)
    }

    pub(crate) fn is_on_trial(&self) -> bool {
        self.trial.is_some()
    }

    /// The configuration of the next start; `None` if it is invalid.
    pub fn next(&self, data: &Path) -> Option<NodeConfig> {
        let text = trial::peek(data).or_else(|| self.file.read().ok())?;
        self.layers.resolve(&text).ok()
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
