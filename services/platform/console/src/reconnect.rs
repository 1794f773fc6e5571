//! `cluster reconnect NAME=ADDRESS:PORT...`: gives this node the new addresses of other members,
//! after all nodes have moved at once. Gossip passes them on to the others.

use crate::cluster::known_members;
use crate::console::Console;
use crate::report::{Answer, CommandError, Report};
use protocol::cluster::{NodeKey, address_of};
use protocol::membership::{Member, MemberState};
use protocol::metadata::Operation;
use serde_json::json;
use std::net::SocketAddr;
use std::time::Duration;

const USAGE: &str = "usage: cluster reconnect NAME=ADDRESS:PORT..., with the new --mesh address of each other node (its --gossip address, if it has one)";
/// The number of attempts to reach a node. Each sends one datagram.
const ATTEMPTS_MAX: u32 = 20;
/// The time between two attempts.
const ATTEMPT_EVERY: Duration = Duration::from_millis(500);

/// A member and its new address.
struct Target<'a> {
    name: &'a str,
    key: NodeKey,
    address: SocketAddr,
}

/// Contacts the nodes until all of them respond at their addresses.
pub(crate) async fn reconnect(console: &Console, words: &[&str]) -> Answer {
    if words.is_empty() {
        return Err(CommandError::Usage(USAGE.into()));
    }
    let mut members = known_members(console).await?;
    let pairs = words.iter().flat_map(|word| word.split_terminator(','));
    let targets = pairs.map(|pair| target(pair, &members));
    let mut waiting = targets.collect::<Result<Vec<_>, _>>()?;
    let names: Vec<&str> = waiting.iter().map(|target| target.name).collect();
    for _ in 0..ATTEMPTS_MAX {
        let contacts = waiting.iter().map(|one| {
            let (key, address) = (one.key, one.address.to_string());
            console.read(Operation::Contact { key, address })
        });
        for contact in contacts {
            contact.await?;
        }
        tokio::time::sleep(ATTEMPT_EVERY).await;
        members = known_members(console).await?;
        waiting.retain(|target| !members.iter().any(|member| is_reached(member, target)));
        if waiting.is_empty() {
            return Ok(report(&names, &members));
        }
    }
    let silent = waiting.iter();
    let silent = silent.map(|one| format!("{} at {}", one.name, one.address));
    Err(CommandError::Failed(format!(
        "no response from {}: check that the node runs with this address, and that UDP passes in both directions; `trousseau members` shows the nodes that are connected",
        silent.collect::<Vec<_>>().join(", ")
    )))
}

/// Parses `NAME=ADDRESS:PORT`. `members`: this node first.
fn target<'a>(pair: &'a str, members: &[Member]) -> Result<Target<'a>, CommandError> {
    let parts = pair.split_once('=');
    let parts = parts.and_then(|(name, address)| Some((name, address_of(address)?)));
    let (name, address) = parts.ok_or_else(|| CommandError::Usage(format!("{pair:?}: {USAGE}")))?;
    let mut current = members.iter().filter(|one| one.state != MemberState::Left);
    let member = current.find(|member| member.name == name).ok_or_else(|| {
        CommandError::Failed(format!(
            "no member is named {name:?}; see `trousseau members`"
        ))
    })?;
    let key = member.key;
    Ok(Target { name, key, address })
}

fn is_reached(member: &Member, target: &Target<'_>) -> bool {
    let is_there = address_of(&member.address) == Some(target.address);
    member.key == target.key && member.state == MemberState::Alive && is_there
}

fn report(names: &[&str], members: &[Member]) -> Report {
    let is_silent = |one: &&Member| matches!(one.state, MemberState::Suspect | MemberState::Gone);
    let silent = members.iter().filter(is_silent);
    let silent: Vec<&str> = silent.map(|member| member.name.as_str()).collect();
    let mut sentence = format!("Connected to {}.", names.join(", "));
    if !silent.is_empty() {
        sentence += &format!(" No contact yet with {}.", silent.join(", "));
    }
    Report::Done(sentence, json!({"connected": names, "silent": silent}))
}
