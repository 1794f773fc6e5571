//! Checks that the advice of a finding names the right nodes and zones. An unknown command fails the
//! run.

use super::Observation;
use super::sentences::{Finding, Names, node_named, nodes_in, zones_in};
use super::timeline::node_with;
use crate::node::Node;

pub(super) fn check(seen: &Observation, finding: Finding<'_>) {
    let prose = finding.prose();
    // Other nodes than the subject are named only to be repaired.
    let is_concerned = |node: &&Node| match finding.node {
        Some(_) => finding.is_about(node),
        None => seen.may_refuse_blocks(node),
    };
    let is_right = nodes_in(&prose).iter().all(is_concerned)
        && zones_in(&prose)
            .iter()
            .all(|one| finding.zone == Some(one.as_str()))
        && (finding.commands().iter()).all(|words| is_suitable(seen, finding, words));
    if !is_right {
        let (what, remedy) = (finding.what, finding.remedy);
        seen.refute(format_args!("wrong advice: {what} -> {remedy}"));
    }
}

fn is_suitable(seen: &Observation, finding: Finding<'_>, words: &[&str]) -> bool {
    let subject = |name: &str| finding.node.filter(|node| node.name == name);
    let role = |node: &Node| seen.holder(node).filter(|holder| holder.stays);
    match *words {
        ["status"]
        | ["node", "invite"]
        | ["service", "list"]
        | ["backup", "restore"]
        | ["logs"]
        | ["logs", "block-store"]
        | ["layout", "apply" | "preview" | "revert"]
        | ["layout", "assign", "NEW-NODE"] => true,
        ["node", "revoke" | "replace", name] => {
            subject(name).is_some_and(|node| !seen.has_answered(node))
        }
        ["node", "remove", name] => subject(name).is_some_and(|node| role(node).is_none()),
        ["layout", "remove", name] => {
            subject(name).is_some_and(|node| !seen.has_answered(node) && role(node).is_some())
        }
        ["layout", "assign", name, "--capacity", "SIZE"] => subject(name).is_some(),
        ["layout", "assign", name] => node_named(name).is_some_and(|node| {
            let entry = seen.members().find(|entry| entry.key == node.key);
            let changes_role =
                entry.is_some_and(|entry| role(node).is_none_or(|role| role.zone != entry.zone));
            changes_role
                && node.shape.capacity_bytes > 0
                && (seen.has_answered(node) || finding.is_about(node))
        }),
        ["layout", "copies", copies] => {
            let storing = seen.members().filter(|entry| entry.capacity_bytes > 0);
            let others = storing.filter(|entry| !finding.is_about(node_with(&entry.key)));
            let is_added = finding.node.is_none() && finding.remedy.contains("NEW-NODE");
            let most = others.count() + usize::from(is_added);
            copies
                .parse::<usize>()
                .is_ok_and(|copies| (1..=most).contains(&copies))
        }
        ["cluster", "recover", ref names @ ..] => {
            let offline = seen
                .members()
                .filter(|one| !seen.has_answered(node_with(&one.key)));
            let offline = Names::from_iter(offline.map(|entry| entry.name.clone()));
            offline == Names::from_iter(names.iter().copied().map(String::from))
        }
        _ => false,
    }
}
