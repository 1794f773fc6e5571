//! The names that belong to nodes and their applications. Each node lists its own in the vault.
//!
//! An entry has a line `NAME` for each name, and a line `NAME HOLDER` for each of its holders.
//! Release 0.3 writes only the former, and ignores the latter.

use crate::cluster::{NodeEntry, Roster};
use crate::metadata::{RESERVED_NAMES_PREFIX, VaultEntry};

/// What a node uses a name for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Holder {
    /// The site of this application, which runs on one node only.
    Local(String),
    /// The site of this replicated application.
    Replicated(String),
    /// The host of S3 or of the web console.
    Endpoint,
    /// A parent domain of sites, or the name in a server's certificate. The operator may serve a
    /// site there.
    Operator,
    /// The node runs release 0.3, which does not say.
    Unknown,
}

impl Holder {
    /// The application whose site has the name.
    pub fn application(&self) -> Option<&str> {
        match self {
            Self::Local(name) | Self::Replicated(name) => Some(name),
            _ => None,
        }
    }

    /// The lines that reserve `name` for this holder.
    pub fn lines(&self, name: &str) -> String {
        match self {
            Self::Local(application) => format!("{name}\n{name} local {application}\n"),
            Self::Replicated(application) => format!("{name}\n{name} replicated {application}\n"),
            Self::Endpoint => format!("{name}\n{name} endpoint\n"),
            Self::Operator => format!("{name}\n{name} operator\n"),
            Self::Unknown => format!("{name}\n"),
        }
    }

    /// The holders of `name` in one entry.
    fn parse(value: &[u8], name: &str) -> Vec<Self> {
        let text = String::from_utf8_lossy(value);
        let described = text
            .lines()
            .filter_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        let holders = Vec::from_iter(described.map(|holder| match holder.split_once(' ') {
            Some(("local", application)) => Self::Local(application.into()),
            Some(("replicated", application)) => Self::Replicated(application.into()),
            None if holder == "endpoint" => Self::Endpoint,
            _ => Self::Operator,
        }));
        match holders.is_empty() && text.lines().any(|line| line == name) {
            true => vec![Self::Unknown],
            false => holders,
        }
    }
}

/// One node's use of a name.
pub struct Reservation<'a> {
    /// The name.
    pub name: &'a str,
    /// What it is used for.
    pub holder: Holder,
    /// The node; `None` without a roster.
    pub node: Option<&'a NodeEntry>,
}

impl Reservation<'_> {
    /// A clause that names the holder.
    pub fn describe(&self) -> String {
        let (name, node) = (self.name, self.node.map_or("this node", |node| &node.name));
        match &self.holder {
            Holder::Local(application) | Holder::Replicated(application) => {
                format!("{name} is the site of the application {application} on {node}")
            }
            Holder::Endpoint => format!("{name} is the host of S3 or of the console on {node}"),
            Holder::Operator | Holder::Unknown => format!("{name} is reserved by {node}"),
        }
    }
}

/// The reserved names of a cluster.
#[derive(Default)]
pub struct ReservedNames {
    /// The vault entries below [`RESERVED_NAMES_PREFIX`].
    pub entries: Vec<VaultEntry>,
    /// The roster. A node that is no longer a member holds no names.
    pub roster: Option<Roster>,
}

impl ReservedNames {
    /// The reservations of a name.
    pub fn of<'a>(&'a self, name: &'a str) -> Vec<Reservation<'a>> {
        let mut all = Vec::new();
        for entry in &self.entries {
            let key = entry.name.strip_prefix(RESERVED_NAMES_PREFIX);
            for holder in Holder::parse(&entry.value, name) {
                let mut members = self.roster.iter().flat_map(Roster::members);
                let node = members.find(|node| key == Some(&node.key.to_string()));
                if node.is_some() || self.roster.is_none() {
                    all.push(Reservation { name, holder, node });
                }
            }
        }
        all
    }

    /// The reservations of a bucket's name and aliases.
    pub fn of_bucket<'a>(&'a self, bucket: &'a crate::metadata::Bucket) -> Vec<Reservation<'a>> {
        let names = std::iter::once(&bucket.name).chain(&bucket.aliases);
        names.flat_map(|name| self.of(name)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn holder_is_found_among_any_other_lines(name in "[a-z.-]{8,20}", other: Vec<u8>) {
            let (local, replicated) = (Holder::Local("a".into()), Holder::Replicated("b".into()));
            for holder in [local, replicated, Holder::Endpoint, Holder::Operator, Holder::Unknown] {
                let longer = Holder::Endpoint.lines(&format!("{name}x"));
                let value = [(longer + &holder.lines(&name)).as_bytes(), &other].concat();
                prop_assert_eq!(Holder::parse(&value, &name), [holder]);
            }
        }
    }
}
