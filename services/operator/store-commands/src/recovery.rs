//! `cluster recover NAME... [--confirm]`: continues from the surviving nodes after a majority is
//! permanently lost. Without `--confirm` it only shows the plan.

use console::Console;
use console::report::{Answer, CommandError, Report, format_past};
use protocol::cluster::Roster;
use protocol::health::Health;
use protocol::message;
use protocol::message::Message;
use protocol::metadata::request;
use protocol::placement::PARTITIONS;
use protocol::recovery::{RecoveryPlan, ShardPlan, ShardSource};
use serde_json::{Value, json};

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// Continue without a majority of nodes that is permanently lost.
    ///
    /// See docs/operations/disaster-recovery.md.
    #[command(add = command_syntax::admin("cluster recover attic cellar"))]
    Recover {
        /// All nodes that are permanently lost, separated by spaces or commas.
        #[arg(required = true, value_name = "NODE", value_delimiter = ',')]
        lost: Vec<String>,
        /// Do it. Without this option, the command only shows what may be lost.
        #[arg(long)]
        confirm: bool,
    },
    #[command(flatten)]
    Platform(console::reconnect::ClusterCommand),
}

impl Command {
    pub(crate) async fn run(self, console: &Console) -> Answer {
        match self {
            Self::Recover { lost, confirm } => recover(console, lost, confirm).await,
            Self::Platform(command) => command.run(console).await,
        }
    }
}

async fn recover(console: &Console, mut lost: Vec<String>, confirmed: bool) -> Answer {
    lost.retain(|name| !name.is_empty());
    lost.sort_unstable();
    lost.dedup();
    if lost.is_empty() {
        return Err(CommandError::Usage("name the nodes that are lost".into()));
    }
    let recover = request::Recover {
        lost: lost.clone(),
        confirmed,
    };
    let plan = console.change(recover).await?;
    Ok(report(&plan, &lost, confirmed))
}

/// The recovery hint that `status` appends for a shard without a quorum. Empty if all members
/// respond.
pub(crate) fn advice(health: &Health) -> Message {
    let members = health.roster.iter().flat_map(Roster::members);
    let is_unreachable = |key| health.node(key).is_some_and(|one| one.silent.is_some());
    let offline = members.filter(|one| is_unreachable(&one.key));
    let names: Vec<&str> = offline.map(|node| node.name.as_str()).collect();
    match names.is_empty() {
        true => Message::default(),
        false => message!(
            "recover-cluster",
            " If that is impossible, `trousseau cluster recover {nodes}` shows how to continue with the other nodes, and what may be lost.",
            nodes = names.join(" ")
        ),
    }
}

fn report(plan: &RecoveryPlan, lost: &[String], confirmed: bool) -> Report {
    let (names, survivors) = (lost.join(", "), plan.survivors.join(", "));
    let heading = match confirmed {
        true => format!("The cluster continues with {survivors}. Revoked: {names}."),
        false => format!(
            "Nothing was changed. A recovery continues with {survivors}, and revokes {names} permanently."
        ),
    };
    let shards: Vec<Value> = plan.shards.iter().enumerate().map(shard_row).collect();
    let losses = losses(plan);
    let warning = format!(
        "The survivors reject the lost nodes, but cannot stop them. If those run again, they can still serve old data among themselves, and accept writes that this cluster never sees. Keep {names} off, direct clients and DNS names to the survivors, and erase the data directories before you reuse the machines."
    );
    let mut lines = vec![String::new(), "What may be lost:".into()];
    lines.extend(losses.iter().map(|loss| format!("  - {loss}")));
    lines.extend([String::new(), format!("Warning: {warning}"), String::new()]);
    lines.push(format!(
        "Copies of each block: {} before, {} after the recovery. The recovery discards all staged layout changes.",
        plan.copies_before, plan.copies_after
    ));
    lines.push(match confirmed {
        true => "Next: make a backup, and add nodes. `trousseau status` shows how.".into(),
        false => format!(
            "If a lost node can come back, start it instead: that loses nothing. Otherwise run `trousseau cluster recover {} --confirm`.",
            lost.join(" ")
        ),
    });
    let fields = json!({
        "recovered": confirmed, "lost": lost, "survivors": plan.survivors, "shards": shards,
        "partitions_lost": plan.partitions_lost, "copies_before": plan.copies_before,
        "copies_after": plan.copies_after, "losses": losses, "warning": warning,
    });
    let parts = vec![
        Report::Lines(vec![heading, String::new()]),
        Report::Table(&["shard", "source", "node", "changed"], shards),
        Report::Lines(lines),
    ];
    Report::Page(parts, fields)
}

fn shard_row((number, shard): (usize, &ShardPlan)) -> Value {
    let (source, node, changed_ms) = match &shard.source {
        ShardSource::Quorum => ("quorum", None, None),
        ShardSource::Empty => ("empty", None, None),
        ShardSource::Replica {
            node,
            changed_ms,
            is_outdated,
        } => match is_outdated {
            true => ("outdated", Some(node), *changed_ms),
            false => ("replica", Some(node), *changed_ms),
        },
    };
    json!({
        "shard": number, "source": source, "node": node, "changed": changed_ms.map(format_past),
        "changed_ms": changed_ms, "bucket_count": shard.bucket_count, "buckets": shard.buckets,
    })
}

/// One or two sentences for each kind of loss.
fn losses(plan: &RecoveryPlan) -> Vec<String> {
    let mut losses = vec![
        "Writes that had not reached a survivor, even acknowledged ones. Such objects are missing, older or unreadable. Deleted objects, keys and permissions can return.".to_owned(),
    ];
    for (number, shard) in plan.shards.iter().enumerate() {
        let buckets = bucket_names(shard);
        match &shard.source {
            _ if shard.bucket_count == 0 => {}
            ShardSource::Empty => losses.push(format!(
                "All objects of {buckets}, with quotas, object locks and notifications: no survivor has shard {number}."
            )),
            ShardSource::Replica {
                node,
                is_outdated: true,
                ..
            } => losses.push(format!(
                "All changes to {buckets} since {node} last received shard {number}. That replica may have been out of date long before the loss."
            )),
            ShardSource::Quorum | ShardSource::Replica { .. } => {}
        }
    }
    if plan.partitions_lost > 0 {
        losses.push(format!(
            "The blocks in {} of {PARTITIONS} partitions, because no survivor has a replica of them. Objects with such a block stay listed, and reading them fails.",
            plan.partitions_lost
        ));
    }
    losses.push("The files of applications that are installed on the lost nodes.".into());
    losses
}

fn bucket_names(shard: &ShardPlan) -> String {
    let names = shard.buckets.join(", ");
    let listed = shard.buckets.len() as u64;
    match shard.bucket_count.saturating_sub(listed) {
        0 => names,
        more => format!("{names} and {}", protocol::text::count(more, "more bucket")),
    }
}
