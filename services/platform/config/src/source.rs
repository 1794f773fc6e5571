//! Where the configuration of a node comes from: its file, and the options that override it.

use crate::cluster::{self, LastCopy};
use crate::trial::{self, Trial};
use crate::{Error, HostFile, Layers};
use machine::NodeToml;
use node_config::{NodeConfig, Platform};
use serde::{Deserialize, Serialize};
use std::io;
use std::path::Path;

/// The file that `config` changes.
#[derive(Serialize, Deserialize)]
pub enum ConfigFile {
    /// On a host.
    Host(HostFile),
    /// On an appliance.
    Appliance(NodeToml),
}

/// The origin of the running configuration.
#[derive(Serialize, Deserialize)]
pub struct ConfigSource {
    pub(crate) file: ConfigFile,
    pub(crate) layers: Layers,
    /// Set while the running text is not saved yet.
    pub(crate) trial: Option<Trial>,
    pub(crate) cluster: cluster::Running,
}

impl ConfigSource {
    /// `text` is the content of `file`.
    pub fn new(file: ConfigFile, text: String, platform: Platform) -> Self {
        Self {
            layers: Layers {
                platform,
                file: file.name(),
                text,
                cluster: String::new(),
                flags: NodeConfig::default(),
                options: Vec::new(),
            },
            file,
            trial: None,
            cluster: Default::default(),
        }
    }

    /// Adds the settings that override the file, and the names of their options.
    pub fn with_flags(mut self, flags: NodeConfig, options: Vec<String>) -> Self {
        (self.layers.flags, self.layers.options) = (flags, options);
        self
    }

    /// Adds the cluster's settings and any trial from `data`. Returns the configuration for this
    /// start; `None` if the file and the flags alone apply.
    pub fn load(&mut self, data: &Path) -> Option<NodeConfig> {
        let with_cluster = self.load_cluster(data);
        self.take_trial(data).or(with_cluster)
    }

    /// If the file contradicts the cluster's settings, the node starts without them, and its first
    /// sync reports that.
    fn load_cluster(&mut self, data: &Path) -> Option<NodeConfig> {
        let mut copy = LastCopy::read(data);
        // Settings that crash the node are tried only once.
        let next = copy.next.take().filter(|_| copy.save(data).is_ok());
        self.cluster.keys = copy.operators.keys;
        let trial = next.is_some().then(|| Trial::new(&self.layers.text, None));
        let text = next.or(Some(copy.applied).filter(|text| !text.is_empty()))?;
        let node = self.layers.resolve_over(&text, &self.layers.text).ok()?;
        (self.layers.cluster, self.cluster.trial) = (text, trial);
        Some(node)
    }

    /// Takes the configuration that `config` has left in `data` for this start. The next start
    /// uses the file again.
    fn take_trial(&mut self, data: &Path) -> Option<NodeConfig> {
        let (trial, text) =
            Trial::take(data).filter(|(trial, _)| trial.is_based_on(&self.layers.text))?;
        let node = self.layers.resolve(&text).ok()?;
        (self.layers.text, self.trial) = (text, Some(trial));
        Some(node)
    }

    /// Whether the running text is not saved yet.
    pub fn is_on_trial(&self) -> bool {
        self.trial.is_some()
    }

    /// The configuration of the next start; `None` if it is invalid.
    pub fn next(&self, data: &Path) -> Option<NodeConfig> {
        let text = trial::peek(data).or_else(|| self.file.read().ok())?;
        let copy = LastCopy::read(data);
        self.layers
            .resolve_over(&copy.next.unwrap_or(copy.applied), &text)
            .ok()
    }
}

impl ConfigFile {
    /// Its name, for messages.
    pub(crate) fn name(&self) -> String {
        match self {
            Self::Host(file) => file.name(),
            Self::Appliance(_) => machine::layout::NODE_TOML.into(),
        }
    }

    /// Its text; empty if it does not exist yet.
    pub(crate) fn read(&self) -> Result<String, Error> {
        match self {
            Self::Host(file) => file.read(),
            Self::Appliance(file) => match file.read() {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
                other => other.map_err(on_partition),
            },
        }
    }

    /// Replaces it, so that a power cut leaves the old or the new text.
    pub(crate) fn write(&self, text: &str) -> Result<(), Error> {
        match self {
            Self::Host(file) => file.write(text),
            Self::Appliance(file) => file.write(text).map_err(on_partition),
        }
    }

    /// Checks that [`ConfigFile::write`] is possible, before a trial begins.
    pub(crate) fn check_writable(&self) -> Result<(), Error> {
        match self {
            Self::Host(file) => file.check_writable(),
            Self::Appliance(file) => file.check_writable().map_err(on_partition),
        }
    }
}

fn on_partition(error: io::Error) -> Error {
    Error::system(format!("node.toml on the EFI partition: {error}"))
}
