//! Fuzzes the external input of an appliance: DHCP replies, time server replies, and node.toml.

use crate::frames::{frame, split_frames};
use node_config::NodeConfig;

pub(crate) fn dhcp(bytes: &[u8]) -> bool {
    network::fuzz::receive(&split_frames(bytes))
}

pub(crate) fn dhcp_seeds() -> Vec<Vec<u8>> {
    let conversations = network::fuzz::seeds();
    let joined = |datagrams: &Vec<Vec<u8>>| datagrams.iter().flat_map(|one| frame(one)).collect();
    conversations.iter().map(joined).collect()
}

/// Any text parses as a node configuration or gives an error with a valid line number. Salvaging a
/// valid configuration must keep all of it.
pub(crate) fn node_toml(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    let saved = NodeConfig::salvage(&text);
    match NodeConfig::parse(&text) {
        Ok(node) => {
            assert_eq!(saved, node);
            true
        }
        Err(error) => {
            let lines = text.bytes().filter(|byte| *byte == b'\n').count() + 1;
            assert!(error.line <= lines, "{error}, of {lines} lines");
            false
        }
    }
}

pub(crate) fn node_toml_seeds() -> Vec<Vec<u8>> {
    let manual = include_str!("../../../docs/reference/node-toml.md");
    let example = manual.split("```toml\n").nth(1).unwrap_or_default();
    let example = example.split("```").next().unwrap_or_default();
    let more = "[s3]\nlisten = \"[::]:80\"\nregion = \"eu-west-1\"\nhosts = [\"s3.example\"]\n";
    [example, more, ""].map(|text| text.into()).into()
}
