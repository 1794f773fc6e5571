//! Determines whether this node belongs to a cluster. If it does not, it runs its services but
//! serves no requests.

use protocol::bus::BusError;
use protocol::cluster::NodeKey;
use protocol::health::Safety;
use protocol::inspect::Node;
use protocol::membership::{Member, MemberState};
use protocol::message;
use protocol::message::Message;

/// Why this node belongs to no cluster, and what its operator should do: one or two sentences each.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exclusion {
    /// The reason.
    pub what: Message,
    /// The advice.
    pub todo: Message,
}

fn not_admitted() -> Exclusion {
    Exclusion {
        what: message!(
            "not-admitted",
            "No cluster has admitted this node yet, so it serves no requests."
        ),
        todo: message!(
            "not-admitted-advice",
            "`trousseau logs bus` on this node shows whether it reaches the cluster, and `trousseau logs membership` whether it was refused. `trousseau node invite` on a node of the cluster creates a new invitation; from another home, it needs a public address (`--address`)."
        ),
    }
}

fn removed() -> Exclusion {
    Exclusion {
        what: message!(
            "removed-from-cluster",
            "This node has left its cluster or was revoked, so it serves no requests."
        ),
        todo: message!(
            "removed-from-cluster-advice",
            "To add it again, run `trousseau node invite` on a node of the cluster, and start this node with the invitation and an empty data directory."
        ),
    }
}

fn unknown() -> Exclusion {
    Exclusion {
        what: message!(
            "unknown-to-cluster",
            "No node of the cluster knows this node, so it serves no requests. Either it was revoked or has left while it was unreachable, or it joined a moment ago."
        ),
        todo: message!(
            "unknown-to-cluster-advice",
            "If this lasts longer than a minute, run `trousseau node invite` on a node of the cluster, and start this node with the invitation and an empty data directory."
        ),
    }
}

fn locked() -> Exclusion {
    Exclusion {
        what: message!(
            "disk-locked",
            "The disk of this node is locked, so it serves no requests."
        ),
        todo: message!(
            "disk-locked-advice",
            "Start a member in another zone, or send the recovery key: `ssh root@HOST disk unlock < FILE`. No member unlocks a node that was revoked."
        ),
    }
}

/// Detects an exclusion from this node's own state. `members` lists this node first.
pub fn from_own_state(node: &Node, members: &[Member]) -> Option<Exclusion> {
    let machine = node.machine.as_ref();
    match members {
        _ if machine.is_some_and(|machine| machine.encryption.is_locked()) => Some(locked()),
        [own, ..] if own.state == MemberState::Left => Some(removed()),
        // An admitted node knows at least one other member: the one that admitted it.
        [_] if !node.founder => Some(not_admitted()),
        _ => None,
    }
}

/// Detects an exclusion from the other nodes' responses: at least one of them does not know or
/// refuses the node with the key `own`, and none accepts it.
pub fn from_other_nodes(own: &NodeKey, safety: &Safety) -> Option<Exclusion> {
    let mut others = safety.health.nodes.iter().filter(|node| node.key != *own);
    if others.any(|node| node.silent.is_none()) {
        return None;
    }
    let has_error = |error: BusError| {
        let mut reasons = safety.offline_reasons.iter();
        error
            .message()
            .code()
            .is_some_and(|code| reasons.any(|(_, why)| why.has_code(code)))
    };
    // A bus denies metadata's calls only to a former member.
    let removed = has_error(BusError::Denied).then(removed);
    removed.or(has_error(BusError::UnknownToPeer).then(unknown))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::indexing_slicing, reason = "a panic is how a test fails")]
    use super::*;
    use crate::testing;

    fn member(state: MemberState) -> Member {
        Member {
            key: NodeKey([1; 32]),
            name: "n1".into(),
            zone: "z".into(),
            address: String::new(),
            mesh: String::new(),
            capacity_bytes: 1,
            state,
            incarnation: 0,
            version: String::new(),
            services: String::new(),
        }
    }

    #[test]
    fn own_state_shows_missing_admission_or_removal() {
        let check = |founder: bool, states: &[MemberState], expected: Option<Exclusion>| {
            let node = Node {
                founder,
                ..testing::node()
            };
            let members: Vec<Member> = states.iter().copied().map(member).collect();
            assert_eq!(from_own_state(&node, &members), expected, "{states:?}");
        };
        use MemberState::{Alive, Gone, Left};
        check(true, &[Alive], None);
        check(true, &[], None);
        check(false, &[Alive], Some(not_admitted()));
        check(false, &[Alive, Gone], None);
        check(true, &[Left, Gone], Some(removed()));
        check(false, &[Left, Alive], Some(removed()));
    }

    #[test]
    fn node_that_no_peer_accepts_is_excluded() {
        use BusError::{Denied, UnknownToPeer, Unreachable};
        let check = |errors: &[BusError], expected| {
            let mut safety = Safety::from(testing::health(&[1, 2, 3]));
            for (node, error) in safety.health.nodes[1..].iter_mut().zip(errors) {
                let why = Message::from("node: ") + error.message();
                node.silent = Some(why.to_string());
                safety.offline_reasons.push((node.key, why));
            }
            assert_eq!(from_other_nodes(&NodeKey([1; 32]), &safety), expected);
        };
        // Only the code counts, whatever the text says.
        let offline = || Unreachable(Denied.to_string());
        check(&[], None);
        check(&[UnknownToPeer], None);
        check(&[UnknownToPeer, offline()], Some(unknown()));
        check(&[offline(), offline()], None);
        check(&[Denied, offline()], Some(removed()));
    }
}
