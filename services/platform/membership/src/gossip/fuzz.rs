//! Entry points for the fuzzer: datagrams from the network, and messages from a member.

use super::*;
use crate::datagram_cipher::{DATAGRAM_BYTES_MAX, DatagramCipher};
use crate::state_file;
use protocol::cluster::{ClusterId, NodeEntry, NodeStatus};
use std::sync::LazyLock;

fn key(number: u8) -> NodeKey {
    NodeKey([number; 32])
}

fn address(number: u8) -> String {
    format!("127.0.0.1:{}", 1_000 + u16::from(number))
}

fn entry(number: u8) -> NodeEntry {
    NodeEntry {
        key: key(number),
        gossip_key: datagram_cipher(number).public(),
        name: format!("node{number}"),
        zone: "home".into(),
        capacity_bytes: 1,
        mesh: String::new(),
        gossip: address(number),
        standing: NodeStatus::Member,
    }
}

fn datagram_cipher(number: u8) -> DatagramCipher {
    DatagramCipher::new(key(number), [number; 32])
}

/// Built once, because deriving the keys costs more than most inputs.
static ROSTER: LazyLock<Roster> = LazyLock::new(|| Roster {
    cluster: ClusterId([7; 16]),
    version: 1,
    nodes: [1, 2, 3].map(entry).into(),
});

/// The cipher of the member that receives the inputs.
static CIPHER: LazyLock<DatagramCipher> = LazyLock::new(|| {
    let mut cipher = datagram_cipher(1);
    cipher.update_roster(&ROSTER);
    cipher
});

fn node(number: u8) -> Gossip {
    let id = NodeId::new(key(number), 1, "0.1.0", "metadata");
    let mut gossip = Gossip::new(id, 11, Instant::now());
    gossip.set_addresses(address_of(&address(number)), None);
    gossip.update_roster(&ROSTER);
    gossip
}

/// Delivers each message to a member twice: as a raw datagram from the network, and as an
/// authenticated message from another member. Advances the timers by one second after each. Returns
/// whether any was a valid SWIM message.
///
/// Panics if the member accepts a datagram that no member encrypted, sends an oversized datagram,
/// or adds a node that is not in the roster.
pub fn receive(messages: &[&[u8]]) -> bool {
    let mut gossip = node(1);
    let mut any_valid = false;
    for message in messages {
        assert!(CIPHER.open(message).is_none(), "no member has encrypted it");
        any_valid |= gossip.receive(key(2), message);
        gossip.tick(gossip.now + Duration::from_secs(1));
        while let Some((to, _, sent)) = gossip.take_message() {
            let sealed = CIPHER.seal(&to, &sent);
            let fits = sealed.is_none_or(|datagram| datagram.len() <= DATAGRAM_BYTES_MAX);
            assert!(
                fits && sent.len() <= MESSAGE_BYTES_MAX,
                "{} bytes",
                sent.len()
            );
        }
    }
    let mut known = gossip.foca.iter_membership_state();
    assert!(known.all(|member| ROSTER.member(&member.id().key).is_some()));
    any_valid
}

/// Decodes a slot of the state file. Returns whether it is valid. Panics if it does not encode to
/// the same bytes.
pub fn slot(bytes: &[u8]) -> bool {
    let Some((sequence, content)) = state_file::decode::<state_file::SavedState>(bytes) else {
        return false;
    };
    let again = state_file::encode(sequence, &content).unwrap_or_default();
    assert!(!again.is_empty() && bytes.starts_with(&again));
    true
}

/// A valid slot.
pub fn slot_seeds() -> Vec<Vec<u8>> {
    let content = state_file::SavedState {
        starts: 3,
        roster: Some(ROSTER.clone()),
    };
    state_file::encode(9, &content).into_iter().collect()
}

/// The messages that a real member sends to the other within a minute, without duplicates.
pub fn seeds() -> Vec<Vec<u8>> {
    let mut nodes = [node(1), node(2)];
    let mut all = Vec::new();
    for _ in 0..60 {
        for node in &mut nodes {
            node.tick(node.now + Duration::from_secs(1));
            let _ = node.foca.gossip(&mut node.runtime);
        }
        let [one, other] = &mut nodes;
        deliver(one, other, &mut Vec::new());
        deliver(other, one, &mut all);
    }
    all
}

fn deliver(from: &mut Gossip, to: &mut Gossip, all: &mut Vec<Vec<u8>>) {
    let sender = from.own().key;
    while let Some((_, _, message)) = from.take_message() {
        to.receive(sender, &message);
        if !all.contains(&message) {
            all.push(message);
        }
    }
}
