//! Decides which backups of a server expire. No I/O.
//!
//! Servers with the same name share a repository, but each node has its own data: a node that was
//! replaced can come back with old data and a wrong clock. So a node counts only its own backups,
//! and orders them by a sequence number.

use serde::{Deserialize, Serialize};
use std::num::NonZeroUsize;

/// Where a backup was made. Backups made by release 0.2 have no origin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The key of the node. A replacement node can reuse the name, but not the key.
    pub node_key: String,
    /// The name of the node, for messages.
    pub node: String,
    /// A sequence number higher than any that existed when this backup started.
    pub sequence: u64,
}

/// `--keep N [--former-nodes]`.
#[derive(Debug, Clone, Copy)]
pub struct Retention {
    /// The number of backups to keep, including the new one.
    pub keep: NonZeroUsize,
    /// Whether backups made by former members or by release 0.2 count too.
    pub former_nodes: bool,
}

impl Retention {
    /// The names of the `existing` backups that expire when this node adds one. Backups made by
    /// `other_members` never expire here.
    pub fn expired(
        self,
        existing: &[(String, Option<Origin>)],
        node_key: &str,
        other_members: &[&str],
    ) -> Vec<String> {
        let counts = |origin: Option<&Origin>| match origin.map(|origin| origin.node_key.as_str()) {
            Some(key) if key == node_key => true,
            Some(key) if other_members.contains(&key) => false,
            _ => self.former_nodes,
        };
        let mut counted: Vec<_> = existing
            .iter()
            .filter(|(_, origin)| counts(origin.as_ref()))
            .map(|(name, origin)| (origin.as_ref().map(|origin| origin.sequence), name))
            .collect();
        counted.sort();
        let expired = counted.into_iter().rev().skip(self.keep.get() - 1);
        expired.map(|(_, name)| name.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_expires_only_its_own_backups_whatever_the_clocks() {
        let made = |name: &str, node: &str, sequence| {
            let origin = Origin {
                node_key: node.into(),
                node: "same name".into(),
                sequence,
            };
            (name.to_owned(), Some(origin))
        };
        let existing = [
            made("2010", "new", 3),
            ("2026".into(), None),
            made("2027", "old", 2),
            made("2099", "old", 1),
        ];
        let check = |node, keep, former_nodes, members: &[&str], expected: &[&str]| {
            let keep = NonZeroUsize::new(keep).unwrap();
            let retention = Retention { keep, former_nodes };
            assert_eq!(retention.expired(&existing, node, members), expected);
        };
        check("old", 1, false, &["new"], &["2027", "2099"]);
        check("old", 2, false, &["new"], &["2099"]);
        check("old", 3, false, &["new"], &[]);
        check("old", 1, true, &["new"], &["2027", "2099", "2026"]);
        check("third", 1, false, &[], &[]);
        check("new", 2, true, &[], &["2027", "2099", "2026"]);
    }
}
