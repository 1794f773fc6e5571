//! The installed servers of all nodes. Each node stores its own list in the vault, so that the
//! others know its servers even while it is offline.

use crate::{QUERY_TIMEOUT, reserved_names, vault};
use console::{Console, ReadOnlyConsole, optional_with_timeout};
use protocol::metadata::VaultEntry;
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

/// Vault entries are named with this prefix plus a node's key. The value is a list of [`Installed`]
/// in JSON.
const PREFIX: &str = "servers/";

const RETRY_DELAY_MIN: Duration = Duration::from_millis(250);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

thread_local! {
    /// Cached entries, used as a fallback while the vault is unavailable.
    static ENTRIES: RefCell<Vec<VaultEntry>> = RefCell::default();
}

/// What `status` needs to know about a server.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Installed {
    pub(super) name: String,
    /// Whether the server sees every client as 127.0.0.1.
    pub(super) loopback_clients: bool,
    /// Whether it has several containers in one network.
    pub(super) shared_network: bool,
    /// The folder that the server was denied, and why.
    pub(super) refused_folder: Option<String>,
    /// Whether the operator has stopped it.
    pub(super) is_stopped: bool,
}

/// The servers of this node.
pub(super) fn own(console: &ReadOnlyConsole) -> Vec<Installed> {
    let grants = console.grants();
    let manifests = grants.policy.all().into_iter();
    let servers = manifests.filter(|manifest| {
        manifest.tree.is_some() && !manifest.on_demand && manifest.volume.is_none()
    });
    let installed = servers.map(|manifest| {
        let setting = |name: &str| manifest.settings.get(name);
        Installed {
            name: manifest.name.clone(),
            loopback_clients: setting("loopback_clients").is_some_and(|which| which == "all"),
            shared_network: setting("shared_network").is_some(),
            refused_folder: setting("refused_folder").cloned(),
            is_stopped: setting("stopped").is_some(),
        }
    });
    installed.collect()
}

/// The replicated applications that have several containers in one network.
pub(super) fn replicated_with_shared_network(console: &ReadOnlyConsole) -> Vec<String> {
    let grants = console.grants();
    let all = grants.policy.all().into_iter();
    let shared =
        all.filter(|one| one.volume.is_some() && one.settings.contains_key("shared_network"));
    shared.map(|one| one.name.clone()).collect()
}

/// Reloads the server lists of all nodes.
pub(super) async fn refresh(console: &ReadOnlyConsole) {
    if let Some(entries) = vault::list_or_last_copy(console, PREFIX, QUERY_TIMEOUT).await {
        ENTRIES.set(entries);
    }
}

/// The servers of the node with this key, as of the last [`refresh`].
pub(super) fn list_for_node(node_key: &str) -> Vec<Installed> {
    let parsed = entry(node_key).and_then(|entry| serde_json::from_slice(&entry.value).ok());
    parsed.unwrap_or_default()
}

fn entry(node_key: &str) -> Option<VaultEntry> {
    let is_wanted = |entry: &&VaultEntry| entry.name.strip_prefix(PREFIX) == Some(node_key);
    ENTRIES.with_borrow(|entries| entries.iter().find(is_wanted).cloned())
}

/// Writes this node's server list and its reserved names to the vault, and retries until that
/// succeeds. A node that has never had either writes nothing.
pub(crate) async fn publish(console: Rc<Console>) {
    let mut pause = RETRY_DELAY_MIN;
    while try_publish(&console).await.is_none() {
        sleep(pause).await;
        pause = RETRY_DELAY_MAX.min(pause * 2);
    }
}

async fn try_publish(console: &Console) -> Option<()> {
    let members = console::status::members(console).await;
    let (node_key, servers) = (members.first()?.key.to_string(), own(console));
    ENTRIES.set(optional_with_timeout(QUERY_TIMEOUT, vault::list(console, PREFIX)).await?);
    reserved_names::try_publish(console, &node_key).await?;
    if list_for_node(&node_key) == servers {
        return Some(());
    }
    let name = format!("{PREFIX}{node_key}");
    let value = serde_json::to_vec(&servers).ok()?;
    let written = vault::put(console, name, entry(&node_key), value).await;
    written.ok()
}
