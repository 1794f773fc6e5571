//! Commands that list, drain and remove cluster nodes.

use crate::console::{Console, ReadOnlyConsole, response};
use crate::report::{Answer, CommandError, Report, done, format_limit, insert};
use crate::{encryption, schedule, status};
use clap::Subcommand;
use command_syntax::{admin, inspect};
use protocol::cluster::{NodeEntry, NodeStatus, Roster};
use protocol::membership::{Member, MemberState, MembershipAnswer, MembershipCall};
use protocol::message;
use protocol::metadata::request;
use protocol::paths::{Path, Route};
use serde_json::{Value, json};

const COLUMNS: &[&str] = &[
    "name",
    "zone",
    "state",
    "draining",
    "address",
    "path",
    "round_trip",
    "capacity",
    "version",
    "services",
];

/// All nodes as this node sees them, this node first. Needs no quorum.
pub async fn known_members(console: &ReadOnlyConsole) -> Result<Vec<Member>, CommandError> {
    let call = MembershipCall::Members;
    match response("membership", console.membership.repeat(&call).await)? {
        MembershipAnswer::Members(members) => Ok(members),
        _ => Err(CommandError::Mismatch("membership")),
    }
}

/// `members`: all nodes, as this node sees them.
pub(crate) async fn members(console: &Console) -> Answer {
    Ok(Report::Table(COLUMNS, rows(console).await?))
}

/// `node show`. A member takes precedence over a former one with the same name.
async fn show(console: &Console, name: &str) -> Answer {
    let has =
        |row: &Value, field: &str, text: &str| row.get(field).is_some_and(|value| value == text);
    let named = rows(console)
        .await?
        .into_iter()
        .filter(|row| has(row, "name", name));
    let Some(row) = named.min_by_key(|row| has(row, "state", "left")) else {
        return Err(CommandError::Failed(format!(
            "unknown node {name:?}; see `trousseau node list`"
        )));
    };
    let facts = Report::some_facts(&row, &[COLUMNS, &["key"]].concat());
    Ok(Report::Page(vec![facts], row))
}

async fn rows(console: &Console) -> Result<Vec<Value>, CommandError> {
    let members = known_members(console).await?;
    let schedule = schedule::schedule(console).await;
    let draining = schedule.map_or_else(Vec::new, |schedule| schedule.draining);
    let routes = status::paths(console).await.routes;
    let rows = members.iter().map(|member| {
        let mut row = row(member, &draining);
        add_route(&mut row, routes.get(&member.key), &members);
        row
    });
    Ok(rows.collect())
}

/// Adds how this node reaches a member. For a direct path, the address is the one in use.
fn add_route(row: &mut Value, route: Option<&Route>, members: &[Member]) {
    let path = route.map(|route| match route.path {
        Path::Direct(address) => {
            insert(row, "address", address.to_string());
            "direct".to_owned()
        }
        Path::Reverse => "reverse".into(),
        Path::Relayed(key) => {
            let relay = members.iter().find(|member| member.key == key);
            format!("relayed by {}", relay.map_or("?", |relay| &relay.name))
        }
    });
    let ms = route.map(|route| f64::from(route.round_trip_us) / 1_000.0);
    insert(row, "path", path);
    insert(row, "round_trip_ms", ms);
    insert(row, "round_trip", ms.map(|ms| format!("{ms:.1} ms")));
}

fn row(member: &Member, draining: &[String]) -> Value {
    let state = match member.state {
        MemberState::Alive => "alive",
        MemberState::Suspect => "suspect",
        MemberState::Gone => "gone",
        MemberState::Left => "left",
    };
    // The address for calls between nodes; a standalone node has only a gossip address.
    let address = match member.mesh.as_str() {
        "" => &member.address,
        mesh => mesh,
    };
    json!({
        "name": member.name, "zone": member.zone, "state": state, "address": address, "gossip": member.address, "mesh": member.mesh,
        "capacity_bytes": member.capacity_bytes, "capacity": format_limit(member.capacity_bytes), "version": member.version,
        "draining": draining.contains(&member.name),
        "services": member.services, "incarnation": member.incarnation, "key": member.key.to_string(),
    })
}

/// The commands that begin with `node`.
#[derive(Subcommand)]
pub enum NodeCommand {
    /// Show one node of the cluster, with its key.
    #[command(add = inspect("node show attic"))]
    Show {
        /// The node's name.
        node: String,
    },
    /// Move placed services and shard leadership away from a node; its blocks stay.
    #[command(add = admin("node drain attic"))]
    Drain {
        /// The node's name.
        node: String,
    },
    /// Allow placed services and shard leadership on a drained node again.
    #[command(add = admin("node undrain attic"))]
    Undrain {
        /// The node's name.
        node: String,
    },
    /// Remove a node from the cluster after its data has moved.
    ///
    /// It can join again with a new invitation.
    #[command(add = admin("node remove attic"))]
    Leave {
        /// The node's name.
        node: String,
        /// Remove it even if data depends on it.
        #[arg(long)]
        force: bool,
    },
    /// Revoke a node that is lost for good, and move its blocks to another one.
    ///
    /// Without --yes, it only shows the steps. Run it again to finish an interrupted replacement.
    #[command(add = admin("node replace attic --with cellar --yes"))]
    Replace {
        /// The lost node.
        node: String,
        /// The node that takes its place. The default is the only member that stores nothing, if
        /// there is one.
        #[arg(long, value_name = "NODE")]
        with: Option<String>,
        /// Carry out the steps.
        #[arg(long)]
        yes: bool,
    },
    /// Exclude a node immediately and permanently.
    #[command(add = admin("node revoke attic"))]
    Revoke {
        /// The node's name.
        node: String,
    },
}

impl NodeCommand {
    /// The platform lets a node leave at any time. An application whose data depends on the node
    /// refuses `node leave` without `--force`.
    pub(crate) async fn run(self, console: &Console) -> Answer {
        match self {
            Self::Show { node } => show(console, &node).await,
            Self::Drain { node } => schedule::drain(console, &node, true).await,
            Self::Undrain { node } => schedule::drain(console, &node, false).await,
            Self::Leave { node, .. } => remove(console, &node, NodeStatus::Left).await,
            Self::Revoke { node } => revoke(console, &node).await,
            Self::Replace { .. } => Err(CommandError::Failed(
                "this node has no store; use `trousseau node revoke`".into(),
            )),
        }
    }
}

/// `node revoke`.
pub async fn revoke(console: &Console, name: &str) -> Answer {
    remove(console, name, NodeStatus::Revoked).await
}

async fn remove(console: &Console, name: &str, standing: NodeStatus) -> Answer {
    let key = roster_entry(console, name).await?.key;
    let change = request::SetStanding { key, standing };
    console.change(change).await?;
    let (mut message, word) = match standing {
        NodeStatus::Revoked => (
            format!(
                "Revoked {name}. It can only rejoin with a new identity. `trousseau status` shows what to repair."
            ),
            "revoked",
        ),
        _ => (
            format!("Removed {name}. It can rejoin with a new invitation."),
            "left",
        ),
    };
    let mut fields = json!({"name": name, "key": key.to_string(), "standing": word});
    if standing == NodeStatus::Revoked {
        let names = encryption::await_confirmations(console, key).await;
        match names.as_deref() {
            None => {
                message += "\nCannot tell which members know of it, because membership does not respond. Check `trousseau status` later."
            }
            Some([]) => {}
            Some(names) => {
                message += &format!(
                    "\nNot confirmed yet by {}. If {name} has an encrypted disk, such a member can still unlock it while it reaches no other member.",
                    names.join(", ")
                );
            }
        }
        insert(&mut fields, "unconfirmed_by", names);
    }
    done(message, fields)
}

/// The roster entry for the node with this name.
pub async fn roster_entry(console: &Console, name: &str) -> Result<NodeEntry, CommandError> {
    let roster = known_roster(console).await?;
    let node = roster.last_named(name).cloned();
    node.ok_or_else(|| unknown_node(&roster, name))
}

/// The roster, for commands that need one.
pub async fn known_roster(console: &Console) -> Result<Roster, CommandError> {
    let roster = console.read(request::Roster).await?;
    roster.ok_or_else(|| CommandError::Failed("this node is not in a cluster yet".into()))
}

/// The error for an unknown node name.
pub fn unknown_node(roster: &Roster, name: &str) -> CommandError {
    let names: Vec<&str> = roster.members().map(|node| node.name.as_str()).collect();
    CommandError::Coded(message!(
        "unknown-node",
        "unknown node {name}; members: {members}",
        name = format!("{name:?}"),
        members = names.join(", ")
    ))
}
