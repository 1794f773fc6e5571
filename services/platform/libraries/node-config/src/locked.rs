//! The part of `node.toml` that an appliance needs while its disk is locked.

use crate::{NodeConfig, strip_bom};
use toml::{Table, Value};

/// The settings and whole sections that stay on the EFI partition. None of them is secret.
const SETTINGS: [&str; 9] = [
    "name",
    "network",
    "clock",
    "ssh",
    "upgrade",
    "cluster.mesh",
    "cluster.gossip",
    "https.open_ports",
    "disk.encrypt",
];

/// The first lines of the result of [`locked_part`].
const LOCKED_HEADING: &str = "\
# The data partition is encrypted, and contains the complete node.toml: see `trousseau config`.
# This file applies only while the disk is locked, and is replaced when it is unlocked.
";

/// The text for the EFI partition, given the complete text; `None` if that is not TOML.
pub fn locked_part(text: &str) -> Option<String> {
    let all: Table = toml::from_str(strip_bom(text)).ok()?;
    let mut part = Table::new();
    // The invitation is secret, but it implies a mesh address.
    let mesh = NodeConfig::salvage(text).cluster.mesh();
    if let Some(mesh) = mesh {
        section(&mut part, "cluster")?.insert("mesh".into(), mesh.to_string().into());
    }
    for name in SETTINGS {
        let value = match name.split_once('.') {
            Some((section, key)) => all.get(section).and_then(|section| section.get(key)),
            None => all.get(name),
        };
        match (value.cloned(), name.split_once('.')) {
            (Some(value), Some((name, key))) => section(&mut part, name)?.insert(key.into(), value),
            (Some(value), None) => part.insert(name.into(), value),
            (None, _) => None,
        };
    }
    Some(format!("{LOCKED_HEADING}{}", toml::to_string(&part).ok()?))
}

fn section<'a>(table: &'a mut Table, name: &str) -> Option<&'a mut Table> {
    let section = table.entry(name).or_insert(Value::Table(Table::new()));
    section.as_table_mut()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;
    use protocol::cluster::{ClusterId, NodeKey};
    use protocol::token::Token;

    #[test]
    fn locked_part_has_the_addresses_and_no_secret() {
        let token = Token {
            cluster: ClusterId([1; 16]),
            secret: [2; 32],
            key: NodeKey([3; 32]),
            mesh: "127.0.0.1:4100".parse().unwrap(),
            others: Vec::new(),
        }
        .to_text();
        let public =
            "network.addresses = ['192.0.2.7/24']\nhttps.open_ports = true\nclock.servers = []\n";
        let text = format!(
            "\u{feff}# hunter22\r\n{public}cluster.join = '{token}'\n[s3]\naccess_key = 'root'\nsecret_key = 'hunter22'"
        );
        let part = locked_part(&text).unwrap();
        assert!(!part.contains("hunter22"), "{part}");
        let expected = format!("{public}cluster.mesh = '[::]:3901'");
        assert_eq!(
            NodeConfig::parse(&part).unwrap(),
            NodeConfig::parse(&expected).unwrap()
        );
        assert_eq!(locked_part(&part), Some(part));
    }
}
