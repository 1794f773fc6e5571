//! `status`: this node, and whether it belongs to a cluster.

use crate::console::{ReadOnlyConsole, optional_with_timeout, response};
use crate::exclusion::{self, Exclusion};
use crate::report::{CommandError, Report, insert};
use crate::{cluster, encryption, node};
use protocol::encryption::DiskEncryption;
use protocol::membership::{Member, MembershipAnswer, MembershipCall};
use protocol::paths::Paths;
use serde_json::{Value, json};
use std::time::Duration;

/// The timeout for the call to membership.
pub(crate) const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(1);

/// The status of the local node.
pub struct NodeStatus {
    fields: Value,
    /// The cluster members, this node first; empty if membership does not respond.
    pub members: Vec<Member>,
    /// Why this node belongs to no cluster; `None` if it belongs to one.
    pub exclusion: Option<Exclusion>,
    /// The state of the data partition, on an appliance.
    pub encryption: Option<DiskEncryption>,
    /// See [`protocol::inspect::Node::rollback_at_ms`].
    pub rollback_at_ms: Option<u64>,
}

/// Collects the status of this node.
pub async fn of_node(console: &ReadOnlyConsole) -> Result<NodeStatus, CommandError> {
    let (status, members, unconfirmed) = tokio::join!(
        node::status(console),
        members(console),
        encryption::unconfirmed(console, None)
    );
    let (node, mut fields) = status?;
    let mut encryption = node.machine.as_ref().map(|one| one.encryption.clone());
    if let Some(encryption) = &mut encryption {
        let old = encryption::take_old_helpers(encryption, &members);
        for (name, value) in encryption::fields(encryption) {
            insert(&mut fields, name, value);
        }
        if !old.is_empty() {
            insert(&mut fields, "unlock_helpers_after_upgrade", old);
        }
    }
    let unconfirmed = Vec::from_iter(unconfirmed.into_iter().flatten().map(|one| one.name));
    if !unconfirmed.is_empty() {
        insert(&mut fields, "revocation_unconfirmed_by", unconfirmed);
    }
    Ok(NodeStatus {
        exclusion: exclusion::from_own_state(&node, &members),
        encryption,
        rollback_at_ms: node.rollback_at_ms,
        fields,
        members,
    })
}

/// The members of the cluster, this node first; empty if membership does not respond. A caller that
/// cannot handle this needs [`cluster::known_members`].
pub async fn members(console: &ReadOnlyConsole) -> Vec<Member> {
    let members = optional_with_timeout(MEMBERSHIP_TIMEOUT, cluster::known_members(console)).await;
    members.unwrap_or_default()
}

/// How this node reaches the other members; empty if membership does not respond.
pub async fn paths(console: &ReadOnlyConsole) -> Paths {
    let answer = async {
        response(
            "membership",
            console.membership.repeat(&MembershipCall::Paths).await,
        )
    };
    match optional_with_timeout(MEMBERSHIP_TIMEOUT, answer).await {
        Some(MembershipAnswer::Paths(paths)) => paths,
        _ => Paths::default(),
    }
}

impl NodeStatus {
    /// The name of this node.
    pub fn name(&self) -> &str {
        let name = self.fields.get("node").and_then(Value::as_str);
        name.unwrap_or_default()
    }

    /// Whether all services of this node are ready.
    pub fn is_ready(&self) -> bool {
        self.fields.get("ready") == Some(&Value::Bool(true))
    }

    /// An output field.
    pub fn get(&self, name: &str) -> Option<&Value> {
        self.fields.get(name)
    }

    /// Adds an output field.
    pub fn add(&mut self, name: &str, value: Value) {
        insert(&mut self.fields, name, value);
    }

    /// The status report. If the node belongs to no cluster, the reason comes first, and the node
    /// is not ready, even if all of its services run.
    pub fn report(mut self) -> Report {
        let Some(Exclusion { what, todo }) = self.exclusion.clone() else {
            return Report::Facts(self.fields);
        };
        let (what, todo) = (what.as_str(), todo.as_str());
        self.add("ready", json!(false));
        let reason = Report::Lines(vec![what.into(), format!("  -> {todo}")]);
        let own = self.fields.clone();
        self.add("outside", json!({"what": what, "do": todo}));
        self.add("cluster", json!({"unknown": what}));
        Report::Page(vec![reason, heading(), Report::Facts(own)], self.fields)
    }

    /// The status report with extra content: text output starts with `parts`, and JSON output
    /// includes `cluster`, if given.
    pub fn report_after(mut self, parts: Vec<Report>, cluster: Option<Value>) -> Report {
        let own = Report::Facts(self.fields.clone());
        if let Some(cluster) = cluster {
            self.add("cluster", cluster);
        }
        let parts = parts.into_iter().chain([heading(), own]).collect();
        Report::Page(parts, self.fields)
    }
}

fn heading() -> Report {
    Report::Lines(vec![String::new(), "This node:".into()])
}
