//! `layout`: which nodes keep blocks and how many copies there are. Changes are staged first, shown
//! in a preview, and then applied.

use crate::progress::{Progress, progress};
use crate::{disk, status};
use command_syntax::{admin, inspect};
use console::Console;
use console::cluster::{known_roster, unknown_node};
use console::report::{Answer, CommandError, Report, format_limit, insert};
use protocol::cluster::Roster;
use protocol::metadata::{
    ArrangementReport, LayoutEdit, LayoutReport, Role, StagedReport, request,
};
use protocol::placement::PARTITIONS;
use protocol::{text, units};
use serde_json::{Value, json};
use std::collections::BTreeMap;

const COLUMNS: &[&str] = &["node", "zone", "capacity", "share", "partitions"];

#[derive(clap::Subcommand, Default)]
pub(crate) enum Command {
    /// Show how much each node stores, the data being moved, and the staged changes.
    #[command(add = inspect("layout show"))]
    #[default]
    Show,
    /// Stage a change that lets a node store blocks.
    #[command(add = admin("layout assign attic --zone lille --capacity 2TB"))]
    Assign {
        /// The node's name.
        node: String,
        /// Its zone. The default is the one that the node reports.
        #[arg(long)]
        zone: Option<String>,
        /// Its capacity; 0 makes it a gateway. The default is the one that the node reports.
        #[arg(long, value_name = "SIZE", value_parser = units::size)]
        capacity: Option<u64>,
    },
    /// Stage the removal of all blocks from a node.
    #[command(add = admin("layout remove attic"))]
    Remove {
        /// The node's name.
        node: String,
    },
    /// Stage the number of copies of each block.
    #[command(add = admin("layout copies 3"))]
    Copies {
        /// 1, 2, 3 or 5.
        #[arg(value_name = "N")]
        count: u8,
    },
    /// Show what would move, and how much would fit, after the staged changes.
    #[command(add = inspect("layout preview"))]
    Preview,
    /// Apply the staged changes: blocks start to move.
    #[command(add = admin("layout apply --version 4"))]
    Apply {
        /// Refuse unless the layout still has this version, which `layout preview` shows.
        #[arg(long, value_name = "N")]
        version: Option<u64>,
    },
    /// Discard the staged changes.
    #[command(add = admin("layout revert"))]
    Revert,
}

impl Command {
    pub(crate) async fn run(self, console: &Console) -> Answer {
        let roster = known_roster(console);
        match self {
            Self::Show => show(console).await,
            Self::Assign {
                node,
                zone,
                capacity,
            } => assign(console, &node, zone, capacity).await,
            Self::Remove { node } => remove(console, &node).await,
            Self::Copies { count } => {
                edit(console, LayoutEdit::Copies(count), &roster.await?).await
            }
            Self::Preview => preview(console).await,
            Self::Apply { version } => apply(console, version).await,
            Self::Revert => edit(console, LayoutEdit::Revert, &roster.await?).await,
        }
    }
}

/// `layout [show]`: the current layout, the move in progress, and the staged changes.
async fn show(console: &Console) -> Answer {
    let roster = console.read(request::Roster).await?;
    let Some(roster) = roster.filter(|roster| roster.members().count() > 1) else {
        return disk::single_node_layout(console).await;
    };
    let layout = console.read(request::Layout).await?;
    let page = page(&layout, &roster);
    match layout.moving {
        None => Ok(page),
        // The layout is useful even without progress information, so an error is ignored.
        Some(_) => Ok(match status::health(console).await {
            Ok(health) => with_progress(page, &progress(&health, &roster)),
            Err(_) => page,
        }),
    }
}

fn with_progress(page: Report, progress: &[Progress]) -> Report {
    let Report::Page(mut parts, mut fields) = page else {
        return page;
    };
    let heading = [String::new(), "Blocks to receive:".into()];
    let lines = progress.iter().map(|one| format!("  {}", one.line()));
    parts.push(Report::Lines(heading.into_iter().chain(lines).collect()));
    if let Some(moving) = fields.get_mut("moving") {
        let progress = progress.iter().map(Progress::to_json);
        insert(moving, "progress", Value::from_iter(progress));
    }
    Report::Page(parts, fields)
}

/// `layout preview`: the layout after the staged changes, and what would move.
async fn preview(console: &Console) -> Answer {
    let layout = console.read(request::Layout).await?;
    let roster = known_roster(console).await?;
    let Some(staged) = &layout.staged else {
        return Err(CommandError::Failed(
            "no changes are staged; see `trousseau layout assign`".into(),
        ));
    };
    let newest = layout.newest();
    let (mut parts, mut fields) = staged_part(staged, &layout, &roster);
    if let Ok(to) = &staged.to {
        let changes = capacities(newest, to);
        insert(&mut fields, "usable_bytes_before", newest.usable_bytes);
        insert(&mut fields, "zones", changes.clone());
        let [before, after] = [newest.usable_bytes, to.usable_bytes].map(format_limit);
        let line = format!("Usable space: {before} before, {after} after. Capacity by zone:");
        parts.push(Report::Lines(vec![String::new(), line]));
        parts.push(Report::Table(&["zone", "before", "after"], changes));
    }
    Ok(Report::Page(parts, fields))
}

/// The capacity of each zone before and after the change.
fn capacities(before: &ArrangementReport, after: &ArrangementReport) -> Vec<Value> {
    let mut zones: BTreeMap<&str, [u64; 2]> = BTreeMap::new();
    for (arrangement, column) in [(before, 0), (after, 1)] {
        for share in arrangement
            .nodes
            .iter()
            .filter(|share| share.partitions > 0)
        {
            let zone = zones.entry(&share.role.zone).or_default();
            if let Some(sum) = zone.get_mut(column) {
                *sum = sum.saturating_add(share.role.capacity_bytes);
            }
        }
    }
    let row = |(zone, [before, after]): (&str, [u64; 2])| {
        json!({
            "zone": zone, "before": format_limit(before), "after": format_limit(after), "before_bytes": before, "after_bytes": after,
        })
    };
    zones.into_iter().map(row).collect()
}

async fn assign(
    console: &Console,
    name: &str,
    zone: Option<String>,
    capacity: Option<u64>,
) -> Answer {
    let roster = known_roster(console).await?;
    let entry = roster
        .named(name)
        .ok_or_else(|| unknown_node(&roster, name))?;
    let role = Role {
        key: entry.key,
        zone: zone.unwrap_or_else(|| entry.zone.clone()),
        capacity_bytes: capacity.unwrap_or(entry.capacity_bytes),
    };
    crate::applications::trust_key(console, role.key).await?;
    edit(console, LayoutEdit::Assign(role), &roster).await
}

/// `layout remove NODE`: the node no longer stores blocks. Also works for a node that has left the
/// cluster.
async fn remove(console: &Console, name: &str) -> Answer {
    let layout = console.read(request::Layout).await?;
    let roster = known_roster(console).await?;
    let newest = layout.newest();
    let mut keys = newest.nodes.iter().map(|share| share.role.key);
    let key = keys.find(|key| roster.name_of(key) == name);
    let key = key.ok_or_else(|| CommandError::Failed(format!("{name} stores no blocks")))?;
    edit(console, LayoutEdit::Remove(key), &roster).await
}

async fn apply(console: &Console, version: Option<u64>) -> Answer {
    let version = match version {
        Some(version) => version,
        None => console.read(request::Layout).await?.version,
    };
    let roster = known_roster(console).await?;
    let layout = console.change(request::ApplyLayout { version }).await?;
    let mut parts = vec![Report::Lines(vec!["Applied the staged changes.".into()])];
    parts.extend(describe("New layout", layout.newest(), &roster));
    if layout.moving.is_some() {
        let line = "Blocks are moving; `trousseau layout` shows the progress.";
        parts.push(Report::Lines(vec![line.into()]));
    }
    Ok(Report::Page(parts, page(&layout, &roster).into_json()))
}

async fn edit(console: &Console, edit: LayoutEdit, roster: &Roster) -> Answer {
    let layout = console.change(request::EditLayout(edit)).await?;
    Ok(page(&layout, roster))
}

/// The current layout, the move in progress, and the staged changes.
fn page(layout: &LayoutReport, roster: &Roster) -> Report {
    let mut parts = describe("Current layout", &layout.present, roster);
    let mut fields =
        json!({"version": layout.version, "present": layout_json(&layout.present, roster)});
    if let Some(moving) = &layout.moving {
        let minutes = runtime::unix_ms().saturating_sub(moving.begun_ms) / 60_000;
        let holders = layout.present.nodes.iter().chain(&moving.to.nodes);
        let mut waiting: Vec<String> = holders
            .filter(|share| !moving.settled.contains(&share.role.key))
            .map(|share| roster.name_of(&share.role.key))
            .collect();
        waiting.sort_unstable();
        waiting.dedup();
        let line = format!(
            "Blocks have been moving for {minutes} min. Waiting for these nodes to send their blocks: {}.",
            waiting.join(", ")
        );
        parts.push(Report::Lines(vec![String::new(), line]));
        parts.extend(describe("Layout after the move", &moving.to, roster));
        let moving = json!({"to": layout_json(&moving.to, roster), "begun_ms": moving.begun_ms, "waiting_for": waiting});
        insert(&mut fields, "moving", moving);
    }
    if let Some(staged) = &layout.staged {
        let (staged_parts, staged_fields) = staged_part(staged, layout, roster);
        parts.push(Report::Lines(vec![String::new()]));
        parts.extend(staged_parts);
        insert(&mut fields, "staged", staged_fields);
    }
    Report::Page(parts, fields)
}

fn staged_part(
    staged: &StagedReport,
    layout: &LayoutReport,
    roster: &Roster,
) -> (Vec<Report>, Value) {
    let edits = text::count(staged.edits, "staged change");
    let to = match &staged.to {
        Ok(to) => to,
        Err(why) => {
            let line = format!("{edits} cannot be applied: {why}");
            let fields = json!({"edits": staged.edits, "impossible": why});
            return (vec![Report::Lines(vec![line])], fields);
        }
    };
    let line = format!(
        "To apply {edits}: `trousseau layout apply --version {}`. To discard: `trousseau layout revert`.",
        layout.version
    );
    let moves = staged.moves.iter().map(|(key, count)| {
        let node = roster.name_of(key);
        format!("{node} would receive {count} of {PARTITIONS} partitions.")
    });
    let mut lines = match staged.moves.is_empty() {
        true => vec!["No blocks would move.".into()],
        false => moves.collect(),
    };
    lines.push(line);
    let move_rows = staged.moves.iter();
    let move_rows =
        move_rows.map(|(key, count)| json!({"node": roster.name_of(key), "partitions": count}));
    let fields = json!({
        "edits": staged.edits, "to": layout_json(to, roster), "moves": move_rows.collect::<Vec<_>>(),
    });
    let mut parts = describe("Staged layout, not applied yet", to, roster);
    parts.push(Report::Lines(lines));
    (parts, fields)
}

/// A labelled summary, and the table of nodes.
fn describe(label: &str, arrangement: &ArrangementReport, roster: &Roster) -> Vec<Report> {
    let zones = match (arrangement.copies, arrangement.copies_per_zone) {
        (1, _) => "1 copy of each block".into(),
        (copies, 1) => format!("{copies} copies of each block, each in a different zone"),
        (copies, per_zone_max) => format!(
            "{copies} copies of each block, up to {per_zone_max} in one zone; more zones would be safer"
        ),
    };
    let usable = format_limit(arrangement.usable_bytes);
    let summary = Report::Lines(vec![format!("{label}: {zones}; {usable} usable.")]);
    vec![summary, Report::Table(COLUMNS, rows(arrangement, roster))]
}

fn rows(arrangement: &ArrangementReport, roster: &Roster) -> Vec<Value> {
    let total_partitions: u32 = arrangement
        .nodes
        .iter()
        .map(|one| u32::from(one.partitions))
        .sum();
    let nodes = arrangement.nodes.iter();
    nodes
        .map(|share| {
            let percent = u32::from(share.partitions) * 100 / total_partitions.max(1);
            json!({
                "node": roster.name_of(&share.role.key), "zone": share.role.zone, "capacity": format_limit(share.role.capacity_bytes),
                "capacity_bytes": share.role.capacity_bytes, "partitions": share.partitions, "share": format!("{percent} %"),
            })
        })
        .collect()
}

fn layout_json(arrangement: &ArrangementReport, roster: &Roster) -> Value {
    json!({
        "copies": arrangement.copies, "copies_per_zone": arrangement.copies_per_zone, "usable_bytes": arrangement.usable_bytes, "nodes": rows(arrangement, roster),
    })
}
