//! The nodes on which a replicated application may run.

use serde::{Deserialize, Serialize};

/// A list of nodes and zones. An empty one allows all nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Places {
    /// The values of `--on-node`.
    pub on_nodes: Vec<String>,
    /// The values of `--in-zone`.
    pub in_zones: Vec<String>,
}

impl Places {
    /// The setting of a manifest that has the list, in JSON.
    pub const SETTING: &str = "places";

    /// Whether every node is allowed.
    pub fn is_anywhere(&self) -> bool {
        self.on_nodes.is_empty() && self.in_zones.is_empty()
    }

    /// Whether the node with this name and zone is allowed.
    pub fn allows(&self, node: &str, zone: &str) -> bool {
        self.is_anywhere()
            || self.on_nodes.iter().any(|one| one == node)
            || self.in_zones.iter().any(|one| one == zone)
    }

    /// The list in the manifest of a server.
    pub fn of(manifest: &manifests::Manifest) -> Self {
        let text = manifest.settings.get(Self::SETTING);
        text.and_then(|text| serde_json::from_str(text).ok())
            .unwrap_or_default()
    }

    /// The value of [`Places::SETTING`].
    pub(crate) fn setting(&self) -> Option<String> {
        (!self.is_anywhere()).then(|| serde_json::json!(self).to_string())
    }
}
