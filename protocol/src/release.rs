//! The messages that a node understands, derived from the version of its program.
//!
//! Nodes of two releases form one cluster during an upgrade. Existing messages between nodes and
//! existing Raft commands never change. New ones are added after them, and are sent only to nodes
//! that understand them. Gossip carries the version of each member.

/// The first release, version 0.1. Nodes with this release must not receive newer messages.
pub const FIRST: u32 = 0;
/// Version 0.2.
pub const V0_2: u32 = 1;
/// Version 0.3.
pub const V0_3: u32 = 2;
/// Version 0.4.
pub const V0_4: u32 = 3;
/// This release. Every version that adds messages between nodes or Raft commands raises it. Guard
/// a message with the constant of the version that added it, never with this one.
pub const CURRENT: u32 = V0_4;

/// The release of a program version. An invalid version counts as [`FIRST`], so that the node
/// receives no newer messages. Newer versions support all messages of this release.
pub fn of_version(version: &str) -> u32 {
    let mut numbers = version.split('.').map(str::parse::<u32>);
    match (numbers.next(), numbers.next()) {
        (Some(Ok(0)), Some(Ok(0 | 1))) => FIRST,
        (Some(Ok(0)), Some(Ok(2))) => V0_2,
        (Some(Ok(0)), Some(Ok(3))) => V0_3,
        (Some(Ok(0)), Some(Ok(4))) => V0_4,
        (Some(Ok(_)), Some(Ok(_))) => CURRENT,
        _ => FIRST,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_version_counts_as_first_release() {
        for first in ["", "0.1.0", "0.1.7", "0.0.1", "x.y", "1", "0.2x", "-1.0"] {
            assert_eq!(of_version(first), FIRST, "{first}");
        }
    }

    #[test]
    fn each_version_has_its_own_release() {
        for (version, release) in [
            ("0.2.0", V0_2),
            ("0.2.7-rc1", V0_2),
            ("0.3.0", V0_3),
            ("0.4.0", V0_4),
            ("0.10.3", CURRENT),
            ("1.0.0", CURRENT),
        ] {
            assert_eq!(of_version(version), release, "{version}");
        }
        assert_eq!(of_version(env!("CARGO_PKG_VERSION")), CURRENT);
    }
}
