//! The layers of a running configuration: the defaults, the cluster's, the file, and the flags.

use crate::Error;
use node_config::{ConfigError, Document, NodeConfig, Platform};
use protocol::config::Permission;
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
    /// The text of the cluster's settings with which it runs.
    pub cluster: String,
    /// The settings from the options of `up`.
    pub flags: NodeConfig,
    /// The names of those options.
    pub options: Vec<String>,
}

impl Layers {
    /// The configuration with this text as the file.
    pub fn resolve(&self, text: &str) -> Result<NodeConfig, ConfigError> {
        self.resolve_over(&self.cluster, text)
    }

    /// The same with other settings of the cluster.
    pub(crate) fn resolve_over(
        &self,
        cluster: &str,
        text: &str,
    ) -> Result<NodeConfig, ConfigError> {
        let cluster = NodeConfig::cluster_layer(cluster)?;
        let node = NodeConfig::parse_between(cluster, text, self.flags.clone())?;
        // Every member has the root keys, so none may open a console that gives access to the host.
        if Permission::Host.is_in(&node.console.allow)
            && node.public_console().is_some()
            && NodeConfig::local_layers(text, self.flags.clone())
                .console
                .url
                .is_none()
        {
            let message = "with `host` in console.allow, only the node itself can open its console; set console.url there too, without --cluster".into();
            return Err(ConfigError { line: 0, message });
        }
        Ok(NodeConfig::defaults(self.platform).overridden_by(node))
    }

    pub(crate) fn describe(&self, error: &ConfigError) -> Error {
        Error::Invalid(error.in_file(self.file.as_ref()))
    }

    /// The settings in `cluster` that the flags or a file with this text override.
    pub(crate) fn overridden_in(&self, cluster: &Document, text: &str) -> Vec<String> {
        let local = NodeConfig::local_layers(text, self.flags.clone());
        let all = Document::default().changes_to(cluster).into_iter();
        all.filter(|one| local.overrides(one))
            .map(|one| one.name)
            .collect()
    }

    /// Refuses `KEY+=ITEM` and `KEY-=ITEM` for an inherited list, whose other items would be lost.
    pub(crate) fn check_list_edits(
        &self,
        assignments: &[String],
        saved: &str,
    ) -> Result<(), Error> {
        let cluster = Document::parse(&self.cluster).unwrap_or_default();
        let (all, overridden) = (cluster.settings(), self.overridden_in(&cluster, saved));
        let lists = assignments
            .iter()
            .filter_map(|one| one.split_once('=')?.0.trim().strip_suffix(['+', '-']));
        let is_inherited = |name: &String| {
            all.contains_key(name) && !overridden.contains(name) && !name.starts_with("ssh.")
        };
        lists
            .map(str::to_owned)
            .find(is_inherited)
            .map_or(Ok(()), |name| Err(Error::Inherited(name)))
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
