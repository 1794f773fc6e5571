//! The version with which the operator names the staged changes that they have reviewed.
//!
//! [`Layout::version`] also counts the progress of a move, and the replicas of all releases must
//! count alike. So during a move, the operator sees a fingerprint of the changes instead.

use metadata_state::Layout;

/// Fingerprints have twelve digits: more than the counter reaches, and exact in JavaScript.
const FINGERPRINT_MIN: u64 = 100_000_000_000;

/// The version for the operator.
pub(super) fn shown(layout: &Layout) -> u64 {
    let fingerprint = layout.moving.as_ref().and_then(|_| fingerprint(layout));
    fingerprint.unwrap_or(layout.version)
}

/// Whether `version` names the changes that are staged now. A fingerprint outlasts its move, and a
/// leader of release 0.3 may have shown the counter during one.
pub(super) fn is_current(layout: &Layout, version: u64) -> bool {
    version == layout.version || Some(version) == fingerprint(layout)
}

/// A hash of all that determines the new arrangement. `None` if no change is staged.
fn fingerprint(layout: &Layout) -> Option<u64> {
    if !layout.has_staged() {
        return None;
    }
    let inputs = postcard::to_vec(&(layout.newest(), layout.with_staged())).ok()?;
    let hash = u64::from_le_bytes(*blake3::hash(&inputs).as_bytes().first_chunk()?);
    Some(FINGERPRINT_MIN + hash % (9 * FINGERPRINT_MIN))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;
    use metadata_state::{AnyChange, Command, LayoutChange, MemoryStore};
    use protocol::cluster::NodeKey;
    use protocol::metadata::{LayoutEdit, Role};

    #[test]
    fn version_outlasts_a_move_but_no_other_change() {
        let role = |number: u8| Role {
            key: NodeKey([number; 32]),
            zone: "home".into(),
            capacity_bytes: 1,
        };
        let mut store = MemoryStore::default();
        let mut run = |change| {
            let change = AnyChange::Layout(change);
            let outcome = metadata_state::apply(&mut store, &Command { at_ms: 0, change });
            outcome.unwrap().unwrap();
            metadata_state::layout(&store).unwrap().unwrap()
        };
        let mut to = run(LayoutChange::Begin { role: role(1) }).present;
        to.roles.push(role(2));
        run(LayoutChange::Apply { version: 1, to });
        let reviewed = shown(&run(LayoutChange::Stage(LayoutEdit::Copies(2))));
        for (number, is_moving) in [(1, true), (2, false)] {
            let key = role(number).key;
            let layout = run(LayoutChange::Settled { key, placed: 2 });
            assert_eq!(layout.moving.is_some(), is_moving);
            assert!(is_current(&layout, reviewed));
        }
        for edit in [LayoutEdit::Assign(role(3)), LayoutEdit::Revert] {
            let layout = run(LayoutChange::Stage(edit));
            assert!(!is_current(&layout, reviewed));
            assert_eq!(shown(&layout), layout.version);
        }
    }
}
