//! `node replace`: revokes a lost node, and moves its share of the layout to another one.

use crate::safety::advice::Advice;
use crate::safety::has_unreachable_partitions;
use crate::{applications, status};
use console::Console;
use console::cluster::{self, known_roster, unknown_node};
use console::report::{Answer, CommandError, done, insert_message};
use protocol::cluster::{NodeEntry, NodeStatus, Roster};
use protocol::health::Health;
use protocol::message;
use protocol::message::Message;
use protocol::metadata::{LayoutEdit, LayoutReport, Role, request};
use serde_json::json;

/// What remains to be done.
struct Plan<'a> {
    old: &'a NodeEntry,
    new: Option<&'a NodeEntry>,
    /// The online members that store nothing.
    candidates: Vec<&'a NodeEntry>,
    assigns: bool,
    removes: bool,
    /// Why the plan cannot be applied.
    obstacle: Option<Message>,
}

/// `node replace OLD [--with NEW] [--yes]`.
pub(crate) async fn replace(
    console: &Console,
    old: &str,
    new: Option<&str>,
    is_confirmed: bool,
) -> Answer {
    let health = status::health(console).await?;
    if !Advice(&health).can_change() {
        return Err(CommandError::Coded(message!(
            "replacement-needs-quorum",
            "more than half of the voters must be online to replace a node. If they never come back, see `trousseau cluster recover --help`."
        )));
    }
    let roster = known_roster(console).await?;
    let layout = console.read(request::Layout).await?;
    let plan = Plan::new(&health, &roster, &layout, old, new)?;
    let steps = plan.steps();
    let message = match &plan.obstacle {
        Some(why) if is_confirmed => return Err(CommandError::Coded(why.clone())),
        Some(why) => why.to_string(),
        None if steps.is_empty() => format!("{old} is replaced already."),
        None if is_confirmed => {
            plan.apply(console).await?;
            format!("Replaced {old}. `trousseau status` shows when all copies are complete.")
        }
        None => format!(
            "Nothing was changed. With --yes, these steps run, and {old} can never return:\n  {}",
            steps.join("\n  ")
        ),
    };
    let candidates = Vec::from_iter(plan.candidates.iter().map(|node| &node.name));
    let mut fields = json!({
        "old": old, "new": plan.new.map(|node| &node.name), "candidates": candidates, "steps": steps,
        "possible": plan.obstacle.is_none(), "applied": is_confirmed,
    });
    insert_message(&mut fields, "why", plan.obstacle.as_ref());
    done(message, fields)
}

impl<'a> Plan<'a> {
    fn new(
        health: &Health,
        roster: &'a Roster,
        layout: &LayoutReport,
        old: &str,
        new: Option<&str>,
    ) -> Result<Self, CommandError> {
        let shares = &layout.newest().nodes;
        let stores = |node: &NodeEntry| {
            let mut shares = shares.iter();
            shares.any(|share| share.role.key == node.key && share.role.capacity_bytes > 0)
        };
        let is_online = |node: &NodeEntry| {
            let report = health.node(&node.key);
            node.standing == NodeStatus::Member && report.is_some_and(|one| one.silent.is_none())
        };
        // A new node can have the name of a revoked one.
        let named = || roster.nodes.iter().rev().filter(|node| node.name == old);
        let lost = named().find(|node| !is_online(node) && stores(node));
        let lost = lost.or_else(|| named().find(|node| !is_online(node)));
        let old = match lost.or_else(|| named().next()) {
            None => return Err(unknown_node(roster, old)),
            Some(node) if is_online(node) => {
                return Err(CommandError::Coded(message!(
                    "replaced-node-online",
                    "{old} is online. To retire it without risk: `trousseau layout remove {old}`, `trousseau layout apply`, and later `trousseau node remove {old}`.",
                    old
                )));
            }
            Some(node) => node,
        };
        let is_spare =
            |node: &&NodeEntry| node.capacity_bytes > 0 && is_online(node) && !stores(node);
        let candidates = Vec::from_iter(roster.members().filter(is_spare));
        let removes = shares.iter().any(|share| share.role.key == old.key);
        let new = match (new, candidates.as_slice()) {
            (Some(name), _) => Some(
                roster
                    .named(name)
                    .ok_or_else(|| unknown_node(roster, name))?,
            ),
            (None, [only]) if stores(old) => Some(*only),
            (None, _) => None,
        };
        let assigns = new.is_some_and(|node| !stores(node));
        let remaining = roster
            .members()
            .filter(|node| node.key != old.key && stores(node));
        let has_enough =
            remaining.count() + usize::from(assigns) >= usize::from(layout.newest().copies);
        let obstacle = match new {
            Some(node) if !is_online(node) || node.capacity_bytes == 0 => Some(message!(
                "replacement-unusable",
                "{node} is offline, or has no capacity.",
                node = node.name
            )),
            None if stores(old) && candidates.len() > 1 => Some(message!(
                "replacement-ambiguous",
                "Several nodes can take its place. Choose one with --with."
            )),
            _ if stores(old) && !has_enough => Some(message!(
                "replacement-needs-node",
                "The cluster needs a new node first, because each copy needs a node of its own. Invite one: `trousseau node invite`."
            )),
            _ if old.standing == NodeStatus::Member
                && stores(old)
                && has_unreachable_partitions(health) =>
            {
                Some(message!(
                    "replacement-loses-data",
                    "Some data has no reachable copy, and {node} may have it. Bring it back, or give that data up with `trousseau node revoke` and `trousseau layout remove`.",
                    node = old.name
                ))
            }
            _ => None,
        };
        let mut plan = Self {
            old,
            new,
            candidates,
            assigns,
            removes,
            obstacle,
        };
        if plan.obstacle.is_none() && plan.has_other_staged_changes(layout) {
            plan.obstacle = Some(message!(
                "replacement-other-changes",
                "Other changes of the layout are staged. Apply them, or discard them: `trousseau layout revert`."
            ));
        }
        Ok(plan)
    }

    /// Whether `layout apply` would change more than this plan. An interrupted run, or an operator
    /// who began by hand, may have staged a part of it.
    fn has_other_staged_changes(&self, layout: &LayoutReport) -> bool {
        let Some(staged) = layout
            .staged
            .as_ref()
            .filter(|_| self.assigns || self.removes)
        else {
            return false;
        };
        let is_other = |role: &&Role| {
            role.key != self.old.key && self.new.is_none_or(|new| new.key != role.key)
        };
        let others = |arrangement: &protocol::metadata::ArrangementReport| {
            let roles = arrangement.nodes.iter().map(|share| &share.role);
            let mut roles = Vec::from_iter(roles.filter(is_other).cloned());
            roles.sort_by_key(|role| role.key);
            (arrangement.copies, roles)
        };
        // The result of impossible changes is unknown. `apply` checks them after this plan's.
        staged
            .to
            .as_ref()
            .is_ok_and(|to| others(to) != others(layout.newest()))
    }

    /// The equivalent commands.
    fn steps(&self) -> Vec<String> {
        let old = &self.old.name;
        let new = self.new.filter(|_| self.assigns);
        let steps = [
            (self.old.standing == NodeStatus::Member).then(|| format!("node revoke {old}")),
            new.map(|new| format!("layout assign {}", new.name)),
            self.removes.then(|| format!("layout remove {old}")),
            (self.assigns || self.removes).then(|| "layout apply".into()),
        ];
        steps.into_iter().flatten().collect()
    }

    async fn apply(&self, console: &Console) -> Result<(), CommandError> {
        // The changes are staged first, so that an impossible layout is found before the
        // revocation, which cannot be undone.
        let mut staged = None;
        if let Some(new) = self.new.filter(|_| self.assigns) {
            applications::trust_key(console, new.key).await?;
            let edit = LayoutEdit::Assign(Role {
                key: new.key,
                zone: new.zone.clone(),
                capacity_bytes: new.capacity_bytes,
            });
            staged = Some(console.change(request::EditLayout(edit)).await?);
        }
        if self.removes {
            let edit = LayoutEdit::Remove(self.old.key);
            staged = Some(console.change(request::EditLayout(edit)).await?);
        }
        if let Some(layout) = &staged
            && (self.has_other_staged_changes(layout)
                || layout.staged.as_ref().is_some_and(|one| one.to.is_err()))
        {
            return Err(CommandError::Coded(message!(
                "replacement-layout-changed",
                "the staged layout is impossible, or has other changes; see `trousseau layout preview`. No node was revoked."
            )));
        }
        if self.old.standing == NodeStatus::Member {
            cluster::revoke(console, &self.old.name).await?;
        }
        if let Some(LayoutReport { version, .. }) = staged {
            console.change(request::ApplyLayout { version }).await?;
        }
        Ok(())
    }
}
