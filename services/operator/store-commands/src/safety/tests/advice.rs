//! Runs the commands in each piece of advice verbatim, against a model of what the cluster accepts
//! and refuses.

use super::*;
use crate::leaving::blocking_reason;
use layout::{StorageNode, check};
use std::collections::BTreeMap;

/// The members, the layout, and the staged changes.
#[derive(Clone)]
struct ModelCluster {
    members: BTreeMap<String, NodeEntry>,
    /// The nodes in the layout, including former members.
    storage_nodes: BTreeMap<String, StorageNode>,
    staged: BTreeMap<String, Option<StorageNode>>,
    copies: usize,
    staged_copies: Option<usize>,
}

impl ModelCluster {
    fn of(health: &Health) -> Self {
        let members = health.roster.iter().flat_map(|roster| roster.members());
        let layout = &health.layout.as_ref().unwrap().placed;
        let storage_node = |holder: &Holder| StorageNode {
            key: holder.key,
            zone: holder.zone.clone(),
            capacity_bytes: 1 << 40,
        };
        let storage_nodes = layout.holders.iter();
        Self {
            members: members
                .map(|node| (node.name.clone(), node.clone()))
                .collect(),
            storage_nodes: storage_nodes
                .map(|holder| (health.name_of(&holder.key), storage_node(holder)))
                .collect(),
            staged: BTreeMap::new(),
            copies: layout.copies.into(),
            staged_copies: None,
        }
    }

    /// Simulates how the `console` service and metadata handle this command.
    fn run(&mut self, command: &str) -> Result<(), String> {
        let args: Vec<&str> = command.split(' ').collect();
        match args.as_slice() {
            ["trousseau", "node", "invite"] => {
                let mut new_node = self.members.values().next().unwrap().clone();
                (new_node.key, new_node.zone) = (NodeKey([99; 32]), "new".into());
                self.members.insert("NEW-NODE".into(), new_node);
            }
            ["trousseau", "node", "revoke" | "remove", name] => {
                self.members.remove(*name).ok_or("no such node")?;
                if self.members.is_empty() {
                    return Err("the last node cannot leave".into());
                }
            }
            ["trousseau", "layout", "assign", name, ..] => {
                let node = self.members.get(*name).ok_or("no such node")?;
                let storage_node = StorageNode {
                    key: node.key,
                    zone: node.zone.clone(),
                    capacity_bytes: node.capacity_bytes,
                };
                self.staged.insert((*name).into(), Some(storage_node));
            }
            ["trousseau", "layout", "remove", name] => {
                self.storage_nodes
                    .get(*name)
                    .ok_or(format!("{name} stores no blocks"))?;
                self.staged.insert((*name).into(), None);
            }
            ["trousseau", "layout", "copies", count] => {
                self.staged_copies = Some(count.parse().unwrap());
            }
            ["trousseau", "layout", "apply"] => {
                if self.staged.is_empty() && self.staged_copies.is_none() {
                    return Err("no changes are staged".into());
                }
                for (name, storage_node) in std::mem::take(&mut self.staged) {
                    self.storage_nodes.remove(&name);
                    self.storage_nodes
                        .extend(storage_node.map(|storage_node| (name, storage_node)));
                }
                self.copies = self.staged_copies.take().unwrap_or(self.copies);
                let sites: Vec<StorageNode> = self.storage_nodes.values().cloned().collect();
                check(&sites, self.copies).map_err(|error| error.to_string())?;
            }
            ["trousseau", "cluster", "recover", lost @ ..] => {
                for name in lost {
                    self.members.remove(*name).ok_or("no such node")?;
                }
                if lost.is_empty() || self.members.is_empty() {
                    return Err("a recovery needs a lost node and a survivor".into());
                }
            }
            ["trousseau", "layout", "preview" | "revert"]
            | ["trousseau", "layout" | "status"]
            | ["trousseau", "service", "list"]
            | ["trousseau", "logs", ..] => {}
            _ => return Err("not a command".into()),
        }
        Ok(())
    }
}

/// The commands in a piece of advice, one list for each alternative.
fn commands(remedy: &str) -> Vec<Vec<&str>> {
    let alternatives = remedy.split(" Or ").flat_map(|one| one.split("; or "));
    alternatives
        .map(|one| one.split('`').skip(1).step_by(2).collect())
        .collect()
}

/// Runs every command that the advice suggests. Returns how many it ran.
fn follow(health: &Health, message: &str) -> usize {
    let mut remedies: Vec<String> = assess(health)
        .findings
        .into_iter()
        .map(|one| one.remedy.into())
        .collect();
    let members = health.roster.iter().flat_map(|roster| roster.members());
    for node in members {
        let refusal = blocking_reason(health, &node.key, &node.name);
        let refusal = refusal.map(|why| {
            why.split("; `trousseau node remove")
                .next()
                .unwrap()
                .to_owned()
        });
        remedies.extend(refusal);
    }
    let mut followed = 0;
    for remedy in &remedies {
        for commands in commands(remedy) {
            let mut cluster = ModelCluster::of(health);
            for command in commands {
                let done = cluster.run(command);
                assert_eq!(done, Ok(()), "{message}: {command:?} of {remedy:?}");
                followed += 1;
            }
        }
    }
    followed
}

/// Adds a reachable member that stores no blocks.
fn add_idle(health: &mut Health, number: u8, zone: &str) {
    let roster = health.roster.as_mut().unwrap();
    let mut entry = roster.nodes[0].clone();
    (entry.key, entry.name, entry.zone) =
        (NodeKey([number; 32]), format!("n{number}"), zone.into());
    roster.nodes.push(entry);
    health.nodes.push(node(number));
}

#[test]
fn all_advice_works_verbatim() {
    let all = ["a", "b", "c", "d", "e"];
    let mut followed = 0;
    for nodes in 1..=all.len() {
        for copies in [1, 2, 3, 5].into_iter().filter(|copies| *copies <= nodes) {
            for zones in [1, nodes] {
                for idle in 0..2 {
                    let zone = |number: usize| all[number % zones];
                    let zones: Vec<&str> = (0..nodes).map(zone).collect();
                    let mut health = cluster(&zones);
                    health.layout.as_mut().unwrap().placed.copies = u8::try_from(copies).unwrap();
                    if idle == 1 {
                        add_idle(&mut health, 50, "elsewhere");
                    }
                    let message =
                        format!("{nodes} nodes in {zones:?}, {copies} copies, {idle} idle");
                    followed += follow(&health, &message);

                    let mut full = health.clone();
                    let report = full.nodes[0].said.as_mut().unwrap();
                    report.usage.as_mut().unwrap().free_bytes = 0;
                    report.older_disk = true;
                    followed += follow(&full, &format!("{message}, one disk is full and old"));
                    if nodes == 1 {
                        continue;
                    }
                    let mut offline = health.clone();
                    take_offline(&mut offline, 2);
                    followed += follow(&offline, &format!("{message}, one is offline"));
                    for standing in [NodeStatus::Revoked, NodeStatus::Left] {
                        let mut gone = offline.clone();
                        gone.roster.as_mut().unwrap().nodes[1].standing = standing;
                        followed += follow(&gone, &format!("{message}, one {standing:?}"));
                    }
                }
            }
        }
    }
    assert!(followed > 500, "{followed} commands");
}
