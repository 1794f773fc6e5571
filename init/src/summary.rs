//! The summary on an appliance's screen: name, addresses, cluster state and version.

use crate::{Identity, appliance_facts};
use machine::Screen;
use serde_json::Value;
use std::task::Poll;
use std::time::{Duration, Instant};

/// The interval between two updates of the screen.
const INTERVAL: Duration = Duration::from_secs(30);
/// The interval while the state is unknown, or the owner waits for the node's admission.
const SHORT_INTERVAL: Duration = Duration::from_secs(2);

/// Runs `status --json` without blocking: one call sends the command, and a later one returns its
/// output, or `None` if it has failed.
pub type StatusSource = Box<dyn FnMut() -> Poll<Option<String>>>;

/// What `status` reports about the cluster.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ClusterState {
    /// Whether the node belongs to a cluster with other nodes.
    pub(crate) is_member: bool,
    description: String,
}

/// The screen of a running node.
pub struct Summary {
    screen: Option<Screen>,
    status: StatusSource,
    due: Instant,
    pub(crate) cluster: Option<ClusterState>,
}

impl Summary {
    /// The screen shows the log until the node is ready.
    pub fn new(status: StatusSource) -> Self {
        Self {
            screen: Screen::open(),
            status,
            due: Instant::now(),
            cluster: None,
        }
    }

    /// Updates the state and the screen if that is due. `is_awaited`: setup needs the state.
    pub(crate) fn update(&mut self, identity: &Identity, is_awaited: bool) {
        if Instant::now() < self.due || (self.screen.is_none() && !is_awaited) {
            return;
        }
        if let Poll::Ready(output) = (self.status)() {
            let status = output.and_then(|text| serde_json::from_str(&text).ok());
            self.cluster = status.as_ref().map(ClusterState::of);
            let is_urgent = is_awaited || self.cluster.is_none();
            self.due = Instant::now() + if is_urgent { SHORT_INTERVAL } else { INTERVAL };
        }
        let Some(screen) = &mut self.screen else {
            return;
        };
        let mut page = vec![
            concat!("Trousseau ", env!("CARGO_PKG_VERSION")).to_owned(),
            String::new(),
            format!("Name      {}", identity.name),
            format!("Zone      {}", identity.zone),
        ];
        let addresses = appliance_facts::addresses();
        page.extend(addresses.iter().map(|ip| format!("Address   {ip}")));
        page.extend(
            addresses
                .is_empty()
                .then(|| "Address   none; check the cable".into()),
        );
        let cluster = self.cluster.as_ref().map(|one| one.description.as_str());
        let cluster = cluster.unwrap_or("The state of the cluster is not known yet.");
        let keys = "Alt-F1 shows the log, and Alt-F2 this page. The power button shuts down.";
        page.extend(["", cluster, "", keys].map(str::to_owned));
        screen.show(&page, None);
    }
}

impl ClusterState {
    fn of(status: &Value) -> Self {
        let text = |path: &str| status.pointer(path).and_then(Value::as_str);
        let description = if let Some(what) = text("/outside/what") {
            what.to_owned()
        } else if let Some(why) = text("/cluster/unknown") {
            format!("The state of the cluster is not known: {why}")
        } else if let Some(state) = text("/cluster/state") {
            let summary = text("/cluster/summary").unwrap_or_default();
            format!("The cluster is {state}. {summary}")
        } else {
            let finding = text("/findings/0/what").unwrap_or_default();
            format!("This node has no other cluster members. {finding}")
        };
        Self {
            is_member: status.get("cluster").is_some() && status.get("outside").is_none(),
            description,
        }
    }
}
