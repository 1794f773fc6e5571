//! The nodes of the cluster: lists, invites, drains and removes them.

use crate::console::{Console, no_answer, unexpected_answer};
use crate::report::{Answer, CommandError, Report, format_bytes};
use crate::schedule;
use protocol::cluster::{INVITATION_MS, NodeEntry, NodeStatus, Roster};
use protocol::membership::{Member, MemberState, MembershipAnswer, MembershipCall};
use protocol::metadata::{INVITATION_MS_MAX, INVITATION_MS_MIN, Operation, Reply};
use protocol::verbs;
use serde_json::{Value, json};

/// All nodes in the state that this node sees, this node first. Needs no quorum.
pub(crate) async fn known_members(console: &Console) -> Result<Vec<Member>, CommandError> {
    let call = MembershipCall::Members;
    let (answer, _) = console
        .membership
        .repeat(&call)
        .await
        .map_err(|error| no_answer("membership", &error))?;
    match answer {
        MembershipAnswer::Members(members) => Ok(members),
        _ => Err(unexpected_answer("membership")),
    }
}

/// `members`: all nodes, in the state that this node sees.
pub(crate) async fn members(console: &Console) -> Answer {
    let members = known_members(console).await?;
    let schedule = schedule::schedule(console).await;
    let draining = schedule.map_or_else(Vec::new, |schedule| schedule.draining);
    let columns = &[
        "name", "zone", "state", "draining", "address", "capacity", "version", "services",
    ];
    let rows = members.iter().map(|member| row(member, &draining));
    Ok(Report::Table(columns, rows.collect()))
}

fn row(member: &Member, draining: &[String]) -> Value {
    let state = match member.state {
        MemberState::Alive => "alive",
        MemberState::Suspect => "suspect",
        MemberState::Gone => "gone",
        MemberState::Left => "left",
    };
    // The address for calls between nodes; a single node has only the one for gossip.
    let address = match member.mesh.as_str() {
        "" => &member.address,
        mesh => mesh,
    };
    json!({
        "name": member.name, "zone": member.zone, "state": state, "address": address, "gossip": member.address, "mesh": member.mesh,
        "capacity_bytes": member.capacity_bytes, "capacity": format_bytes(member.capacity_bytes), "version": member.version,
        "draining": draining.contains(&member.name),
        "services": member.services, "incarnation": member.incarnation, "key": member.key.to_string(),
    })
}

/// `invite [--for 24h]`: creates a token, and shows the command for the new node.
pub(crate) async fn invite(console: &Console, words: &[&str]) -> Answer {
    let for_ms = match words {
        [] => INVITATION_MS,
        ["--for", time] => lifetime_ms(time).map_err(CommandError::Usage)?,
        _ => return Err(CommandError::Usage("usage: invite [--for 24h]".into())),
    };
    let Reply::Invited { token, expires_ms } = console.change(Operation::Invite { for_ms }).await?
    else {
        return Err(unexpected_answer("metadata"));
    };
    let command = format!("trousseau up --join {token} --mesh ADDRESS:PORT --zone ZONE");
    let sentence = format!(
        "{token}\n\nRun this on the new node. ADDRESS:PORT is its own address, which the other nodes must reach; ZONE is where it stands:\n  {command}\n\
         Or write it into its node.toml: [cluster] with join = \"…\" and mesh = \"ADDRESS:PORT\".\n\
         The token admits one node within {}. Anybody who has it can join, so keep it secret like a password.",
        exact_duration(for_ms)
    );
    let facts = json!({"token": token, "expires_ms": expires_ms, "command": command});
    Ok(Report::Done(sentence, facts))
}

/// `node revoke NAME`, `node leave NAME [--force]`, `node drain NAME` and `node undrain NAME`.
///
/// The platform lets a node leave at any time. An application whose data depends on the node
/// refuses `node leave` without `--force`.
pub(crate) async fn node(console: &Console, words: &[&str]) -> Answer {
    let (name, standing) = match words {
        ["revoke", name] => (name, NodeStatus::Revoked),
        ["leave", name] | ["leave", name, "--force"] | ["leave", "--force", name] => {
            (name, NodeStatus::Left)
        }
        ["drain", name] => return schedule::drain(console, name, true).await,
        ["undrain", name] => return schedule::drain(console, name, false).await,
        _ => {
            let usage = "usage: node revoke NAME | node leave NAME [--force] | node drain NAME | node undrain NAME";
            return Err(CommandError::Usage(usage.into()));
        }
    };
    let key = entry_of(console, name).await?.key;
    console
        .change(Operation::SetStanding { key, standing })
        .await?;
    let (sentence, word) = match standing {
        NodeStatus::Revoked => (
            format!(
                "{name} is revoked: no node accepts its connections any more, and it can only join again with a new identity. `trousseau status` shows what to repair"
            ),
            "revoked",
        ),
        _ => (
            format!("{name} has left; a new invitation lets it join again"),
            "left",
        ),
    };
    let facts = json!({"name": name, "key": key.to_string(), "standing": word});
    Ok(Report::Done(sentence, facts))
}

/// The roster's entry of the node with this name.
pub async fn entry_of(console: &Console, name: &str) -> Result<NodeEntry, CommandError> {
    let roster = known_roster(console).await?;
    let node = roster
        .last_named(name)
        .ok_or_else(|| unknown_node(&roster, name))?;
    Ok(node.clone())
}

/// The roster, for commands that need one.
pub async fn known_roster(console: &Console) -> Result<Roster, CommandError> {
    let roster = roster(console).await?;
    roster.ok_or_else(|| CommandError::Failed("this node belongs to no cluster yet".into()))
}

/// The error for a name that no node has.
pub fn unknown_node(roster: &Roster, name: &str) -> CommandError {
    let names: Vec<&str> = roster.members().map(|node| node.name.as_str()).collect();
    CommandError::Failed(format!(
        "no node is named {name:?}; there are {}",
        names.join(", ")
    ))
}

/// The roster; `None`: this node belongs to no cluster yet.
pub async fn roster(console: &Console) -> Result<Option<Roster>, CommandError> {
    match console.read(Operation::Roster).await? {
        Reply::Roster(roster) => Ok(roster),
        _ => Err(unexpected_answer("metadata")),
    }
}

/// Parses the lifetime of an invitation.
fn lifetime_ms(text: &str) -> Result<u64, String> {
    let wrong = || {
        format!(
            "{text:?} is not a lifetime for an invitation: write for example 30m, 24h or 7d, from {} to {}",
            exact_duration(INVITATION_MS_MIN),
            exact_duration(INVITATION_MS_MAX)
        )
    };
    let bounds = INVITATION_MS_MIN..=INVITATION_MS_MAX;
    let found = verbs::duration_ms(text).filter(|ms| bounds.contains(ms));
    found.ok_or_else(wrong)
}

/// A duration for people, in the largest unit that divides it.
fn exact_duration(ms: u64) -> String {
    match ms {
        ms if ms % 86_400_000 == 0 => format!("{} d", ms / 86_400_000),
        ms if ms % 3_600_000 == 0 => format!("{} h", ms / 3_600_000),
        ms => format!("{} min", ms / 60_000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lifetimes_are_parsed_within_their_bounds() {
        for (text, expected) in [
            ("1m", Some(60_000)),
            ("90m", Some(5_400_000)),
            ("24h", Some(INVITATION_MS)),
            ("30d", Some(INVITATION_MS_MAX)),
            ("31d", None),
            ("0m", None),
            ("h", None),
            ("24", None),
            ("-1h", None),
            ("+1h", None),
            ("1.5h", None),
            ("99999999999999999999d", None),
            ("9999999999999999d", None),
            ("", None),
        ] {
            assert_eq!(lifetime_ms(text).ok(), expected, "{text}");
        }
        assert_eq!(exact_duration(INVITATION_MS), "1 d");
        assert_eq!(exact_duration(5_400_000), "90 min");
    }
}
