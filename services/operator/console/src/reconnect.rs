//! `cluster reconnect NAME=ADDRESS:PORT...`: gives this node the new addresses of other members,
//! after all nodes have moved at once. Gossip propagates the addresses to the other nodes.

use crate::cluster::known_members;
use crate::console::Console;
use crate::report::{Answer, CommandError, Report};
use protocol::cluster::{NodeKey, address_of};
use protocol::membership::{Member, MemberState};
use protocol::metadata::request;
use protocol::paths::{Path, Paths};
use serde_json::json;
use std::net::SocketAddr;
use std::time::Duration;

/// The number of attempts to reach a node. Each sends one datagram.
const ATTEMPTS_MAX: u32 = 20;
/// The time between two attempts.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(500);

/// Names of nodes with their new addresses.
type Addresses = Vec<(String, SocketAddr)>;

/// A member and its new address.
struct Target<'a> {
    name: &'a str,
    key: NodeKey,
    address: SocketAddr,
}

/// The platform's commands that begin with `cluster`.
#[derive(clap::Subcommand)]
pub enum ClusterCommand {
    /// Contact the other nodes after all addresses have changed at once.
    #[command(add = command_syntax::admin("cluster reconnect attic=192.0.2.7:4000 cellar=192.0.2.8:4000"))]
    Reconnect {
        /// Each other node with its new address: its --gossip address if it has one, otherwise its
        /// --mesh address or its router's address.
        #[arg(required = true, value_name = "NODE=ADDRESS:PORT", value_parser = addresses)]
        addresses: Vec<Addresses>,
    },
}

impl ClusterCommand {
    /// Runs the command.
    pub async fn run(self, console: &Console) -> Answer {
        let Self::Reconnect { addresses } = self;
        reconnect(console, &addresses.concat()).await
    }
}

/// Contacts the nodes until all of them respond at their addresses.
async fn reconnect(console: &Console, addresses: &[(String, SocketAddr)]) -> Answer {
    let mut members = known_members(console).await?;
    let targets = addresses
        .iter()
        .map(|(name, address)| target(name, *address, &members));
    let mut waiting = targets.collect::<Result<Vec<_>, _>>()?;
    let names: Vec<&str> = waiting.iter().map(|target| target.name).collect();
    for _ in 0..ATTEMPTS_MAX {
        for target in &waiting {
            let (key, address) = (target.key, target.address.to_string());
            console.read(request::Contact { key, address }).await?;
        }
        tokio::time::sleep(ATTEMPT_INTERVAL).await;
        members = known_members(console).await?;
        let paths = crate::status::paths(console).await;
        waiting.retain(|target| {
            !members
                .iter()
                .any(|member| is_reached(member, target, &paths))
        });
        if waiting.is_empty() {
            return Ok(report(&names, &members));
        }
    }
    let unreachable = waiting.iter();
    let unreachable = unreachable.map(|one| format!("{} at {}", one.name, one.address));
    Err(CommandError::Failed(format!(
        "no response from {}: check that the node runs with this address, and that its router and firewall let the port through; `trousseau node list` shows the nodes that are connected",
        unreachable.collect::<Vec<_>>().join(", ")
    )))
}

/// Parses `NODE=ADDRESS:PORT`, or several of them separated by commas.
fn addresses(text: &str) -> Result<Addresses, String> {
    let parse = |pair: &str| {
        let (name, address) = pair.split_once('=')?;
        Some((name.to_owned(), address_of(address)?))
    };
    let pairs = text.split_terminator(',').map(parse).collect::<Option<_>>();
    pairs.ok_or_else(|| format!("{text:?}: expected a name, `=` and an address with its port"))
}

fn target<'a>(
    name: &'a str,
    address: SocketAddr,
    members: &[Member],
) -> Result<Target<'a>, CommandError> {
    let mut current = members.iter().filter(|one| one.state != MemberState::Left);
    let member = current.find(|member| member.name == name).ok_or_else(|| {
        CommandError::Failed(format!("unknown node {name:?}; see `trousseau node list`"))
    })?;
    let key = member.key;
    Ok(Target { name, key, address })
}

fn is_reached(member: &Member, target: &Target<'_>, paths: &Paths) -> bool {
    // A node behind a router advertises only its LAN address.
    let path = paths.routes.get(&target.key).map(|route| route.path);
    let has_address = address_of(&member.address) == Some(target.address)
        || path == Some(Path::Direct(target.address));
    member.key == target.key && member.state == MemberState::Alive && has_address
}

fn report(names: &[&str], members: &[Member]) -> Report {
    let is_unreachable =
        |one: &&Member| matches!(one.state, MemberState::Suspect | MemberState::Gone);
    let unreachable = members.iter().filter(is_unreachable);
    let unreachable: Vec<&str> = unreachable.map(|member| member.name.as_str()).collect();
    let mut message = format!("Connected to {}.", names.join(", "));
    if !unreachable.is_empty() {
        message += &format!(" No contact yet with {}.", unreachable.join(", "));
    }
    Report::Done(message, json!({"connected": names, "silent": unreachable}))
}
