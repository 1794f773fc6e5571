//! Decides which backups of a server expire. No I/O.
//!
//! Servers of one name share a repository, but each node has its own data: a node that was replaced
//! can return with old data and any clock. So a node counts only its own backups, and orders them
//! by a sequence number.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::num::NonZeroUsize;

/// Where a backup was made. Backups of release 0.2 have none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The key of the node. A replacement can have its name, but not its key.
    pub node_key: String,
    /// The name of the node, for messages.
    pub node: String,
    /// Above that of all backups which existed when this one began.
    pub sequence: u64,
}

/// `--keep N [--all-nodes]`.
#[derive(Debug, Clone, Copy)]
pub struct Retention {
    /// The number of backups that stay, with the new one.
    pub keep: NonZeroUsize,
    /// The backups of other nodes and of release 0.2 count, too.
    pub all_nodes: bool,
}

impl Retention {
    /// The names of the `existing` backups that expire when this node adds one.
    pub fn expired(self, existing: &[(String, Option<Origin>)], node_key: &str) -> Vec<String> {
        let is_own = |origin: &Origin| origin.node_key == node_key;
        let mut counted: Vec<_> = existing
            .iter()
            .filter(|(_, origin)| self.all_nodes || origin.as_ref().is_some_and(is_own))
            .map(|(name, origin)| (origin.as_ref().map(|origin| origin.sequence), name))
            .collect();
        counted.sort();
        let expired = counted.into_iter().rev().skip(self.keep.get() - 1);
        expired.map(|(_, name)| name.clone()).collect()
    }
}

/// The keys of the nodes that have no backup left without the `expired` ones.
pub fn nodes_without_backup<'a>(
    existing: &'a [(String, Option<Origin>)],
    expired: &[String],
) -> BTreeSet<&'a str> {
    let nodes = |is_expired: bool| -> BTreeSet<&str> {
        let chosen = existing
            .iter()
            .filter(|(name, _)| expired.contains(name) == is_expired);
        let origins = chosen.filter_map(|(_, origin)| origin.as_ref());
        origins.map(|origin| origin.node_key.as_str()).collect()
    };
    &nodes(true) - &nodes(false)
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
        let check = |node, keep, all_nodes, expected: &[&str]| {
            let keep = NonZeroUsize::new(keep).unwrap();
            assert_eq!(
                Retention { keep, all_nodes }.expired(&existing, node),
                expected
            );
        };
        check("old", 1, false, &["2027", "2099"]);
        check("old", 2, false, &["2099"]);
        check("old", 3, false, &[]);
        check("third", 1, false, &[]);
        check("new", 2, true, &["2027", "2099", "2026"]);
        let emptied = nodes_without_backup(&existing, &["2010".into(), "2099".into()]);
        assert_eq!(emptied, BTreeSet::from(["new"]));
    }
}
