//! The node's copy of the cluster's settings, with which it starts even without a quorum.

use super::operator_keys::Statement;
use crate::Error;
use node_config::NodeConfig;
use protocol::cluster::NodeKey;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::os::fd::AsFd;
use std::path::Path;
use system_service::files;

/// In the data directory, as JSON. It contains secrets, and no service can open it.
const FILE: &str = "cluster.settings";

#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct LastCopy {
    /// The newest record that the node has accepted.
    pub(super) signed: Vec<u8>,
    /// The last text that has worked on this node.
    pub(crate) applied: String,
    /// A text that only the next start tries.
    pub(crate) next: Option<String>,
    /// Identifies the last such attempt, until it succeeds.
    pub(super) attempt: Option<String>,
    /// The newest confirmed list of operators' keys that the node has accepted.
    pub(crate) operators: Statement,
    /// The member that has invited this node, until the node has taken its keys or needs none.
    pub(super) inviter: Option<NodeKey>,
}

impl LastCopy {
    /// A damaged file counts as empty. The next sync replaces it.
    pub(crate) fn read(data: &Path) -> Self {
        serde_json::from_slice(&fs::read(data.join(FILE)).unwrap_or_default()).unwrap_or_default()
    }

    /// Writes the file if it has changed.
    pub(crate) fn save(&self, data: &Path) -> Result<(), Error> {
        if *self == Self::read(data) {
            return Ok(());
        }
        File::open(data)
            .and_then(|data| {
                Ok(files::replace(
                    data.as_fd(),
                    FILE,
                    &serde_json::to_vec(self)?,
                )?)
            })
            .map_err(|error| Error::system(format!("{FILE}: {error}")))
    }
}

/// The cluster's settings with which the node in `data` has last run.
pub fn applied_layer(data: &Path) -> NodeConfig {
    NodeConfig::cluster_layer(&LastCopy::read(data).applied).unwrap_or_default()
}

/// At the first start of a node: lets it take the operators' keys that `inviter` has accepted.
pub fn note_inviter(data: &Path, inviter: NodeKey) -> Result<(), Error> {
    LastCopy {
        inviter: Some(inviter),
        ..LastCopy::default()
    }
    .save(data)
}
