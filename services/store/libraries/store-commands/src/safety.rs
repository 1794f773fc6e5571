//! Assesses how safe the data of a cluster is now, and advises its operator. No I/O.
//!
//! The cost of a loss is computed from the facts: the reachable nodes that have all blocks of each
//! partition, and the voters of each shard that are up to date. From these it simulates the loss of
//! each zone. Unknown facts are reported as unknown, never guessed.

use advice::Advice;
use copies::Copies;
use protocol::block::Usage;
use protocol::cluster::{ClusterId, GossipKey, NodeEntry, NodeKey, NodeStatus, Roster};
use protocol::health::{Health, LastReport, NodeReport, ShardReport};
use protocol::inventory::Received;
use std::collections::BTreeSet;

pub(crate) mod advice;
mod copies;
mod nodes;
#[cfg(test)]
pub(crate) mod tests;

/// How serious a finding is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Level {
    /// Information; nothing is at risk.
    #[default]
    Note,
    /// The facts are still being collected.
    Unknown,
    /// Nodes or copies are missing, but no single further loss loses data.
    Degraded,
    /// One more loss may lose data.
    AtRisk,
    /// Some data cannot be read or written now.
    OutOfReach,
}

impl Level {
    /// For people and programs.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Note => "safe",
            Self::Unknown => "not known yet",
            Self::Degraded => "degraded",
            Self::AtRisk => "at risk",
            Self::OutOfReach => "out of reach",
        }
    }
}

/// One problem or fact, with advice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Finding {
    pub(crate) level: Level,
    /// Identifies the problem for as long as it lasts, while the numbers in its sentence change.
    /// Empty for a finding of which alerts do not tell.
    pub(crate) subject: String,
    /// The problem, in a sentence.
    pub(crate) what: String,
    /// What the operator should do; empty: nothing. Commands stand in backticks, and work as they
    /// are written.
    pub(crate) todo: String,
}

/// The assessment of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Assessment {
    /// The level of the most serious finding.
    pub(crate) level: Level,
    /// What the next loss would cost, in a sentence.
    pub(crate) summary: String,
    /// The zones whose loss would lose data.
    pub(crate) data: Losses,
    /// The zones whose loss would stop the store.
    pub(crate) service: Losses,
    /// All blocks, votes and leaders are where they belong, and nothing is being repaired.
    pub(crate) settled: bool,
    /// The most serious one first.
    pub(crate) findings: Vec<Finding>,
}

impl Assessment {
    /// With more findings, of the least level, that do not concern the copies of the data.
    pub(crate) fn with_notes(mut self, notes: impl IntoIterator<Item = Finding>) -> Self {
        self.findings.extend(notes);
        self
    }

    /// A single finding.
    pub(crate) fn of(finding: Finding) -> Self {
        Self {
            level: finding.level,
            summary: finding.what.clone(),
            settled: false,
            findings: vec![finding],
            ..Self::default()
        }
    }
}

/// Assesses a single node by its disk.
pub(crate) fn assess_one(name: &str, usage: Usage) -> Assessment {
    let key = NodeKey([0; 32]);
    let entry = NodeEntry {
        key,
        gossip_key: GossipKey([0; 32]),
        name: name.to_owned(),
        zone: String::new(),
        capacity_bytes: u64::MAX,
        mesh: String::new(),
        gossip: String::new(),
        standing: NodeStatus::Member,
    };
    let said = LastReport {
        ago_ms: 0,
        usage: Ok(usage),
        received: Received::default(),
        scrubbed_ms: 0,
        sealing: None,
        older_disk: false,
    };
    let node = NodeReport {
        key,
        number: 0,
        said: Some(said),
        silent: None,
        lacking_blocks: None,
        lacking_bytes: None,
    };
    let assessment = assess(&Health {
        trouble: None,
        roster: Some(Roster {
            cluster: ClusterId([0; 16]),
            version: 0,
            nodes: vec![entry],
        }),
        layout: None,
        nodes: vec![node],
        shards: Vec::new(),
        unreadable: 0,
    });
    let summary = match assessment.findings.first() {
        Some(first) => first.what.clone(),
        None => "The disk is in order.".into(),
    };
    Assessment {
        summary,
        ..assessment
    }
}

/// Assesses the state of a cluster.
pub(crate) fn assess(health: &Health) -> Assessment {
    let mut assessor = Assessor {
        health,
        findings: Vec::new(),
        settled: true,
    };
    let data = assessor.blocks();
    let service = assessor.shards();
    assessor.nodes();
    if let Some(trouble) = &health.trouble {
        assessor.alarm(Level::Degraded, "trouble", trouble, "");
    }
    assessor.layout();
    assessor.unreadable();
    let level = assessor.findings.iter().map(|finding| finding.level).max();
    let level = level.unwrap_or(Level::Note);
    let is_a_node_away = assessor.is_a_node_away();
    assessor
        .findings
        .sort_by_key(|finding| std::cmp::Reverse(finding.level));
    Assessment {
        level,
        summary: summary(level, is_a_node_away, &data, &service),
        data,
        service,
        settled: assessor.settled,
        findings: assessor.findings,
    }
}

/// The zones whose loss would cost something.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Losses {
    /// Some facts are unknown, so there may be more.
    pub(crate) unknown: bool,
    /// By name.
    pub(crate) zones: BTreeSet<String>,
}

struct Assessor<'a> {
    health: &'a Health,
    findings: Vec<Finding>,
    settled: bool,
}

impl<'a> Assessor<'a> {
    /// Adds a finding that nobody needs to be told of.
    fn add(&mut self, level: Level, what: impl Into<String>, todo: impl Into<String>) {
        self.alarm(level, "", what, todo);
    }

    /// Adds a finding of which alerts tell. See [`Finding::subject`].
    fn alarm(
        &mut self,
        level: Level,
        subject: impl Into<String>,
        what: impl Into<String>,
        todo: impl Into<String>,
    ) {
        self.findings.push(Finding {
            level,
            subject: subject.into(),
            what: what.into(),
            todo: todo.into(),
        });
    }

    fn is_a_node_away(&self) -> bool {
        self.health.nodes.iter().any(|node| node.silent.is_some())
    }

    fn names_of(&self, numbers: impl IntoIterator<Item = u64>) -> String {
        let name = |number| {
            let node = self.health.numbered(number);
            node.map_or_else(
                || format!("node {number}"),
                |node| self.health.name_of(&node.key),
            )
        };
        listed(numbers.into_iter().map(name))
    }

    fn zone_of(&self, number: u64) -> Option<&'a str> {
        let entry = self.health.entry(&self.health.numbered(number)?.key)?;
        Some(&entry.zone)
    }

    /// Assesses the copies of blocks. Returns the zones whose loss would lose data.
    fn blocks(&mut self) -> Losses {
        let Some(layout) = &self.health.layout else {
            return Losses {
                unknown: true,
                ..Losses::default()
            };
        };
        let count = Copies::of(layout, |key| self.health.node(key));
        let advice = Advice(self.health);
        let all = layout.placed.partitions.len();
        let (comparing, counting) = (&count.comparing, &count.counting);
        self.settled &= count.unreachable == 0 && comparing.is_empty() && counting.is_empty();
        if count.unreachable > 0 {
            self.unreachable(&count, all);
        }
        self.unknown_copies(&count, all);
        if layout.placed.copies < 2 {
            self.alarm(
                Level::AtRisk,
                "one copy",
                "The layout keeps one copy of each block, so the loss of any node that keeps blocks loses data.",
                advice.more_copies(),
            );
        } else {
            self.few_copies(&count, all);
        }
        Losses {
            unknown: count.undecided > 0 || count.unreachable > 0,
            zones: count.at_stake.into_keys().collect(),
        }
    }

    /// Blocks that clients have requested and that no reachable node has.
    fn unreadable(&mut self) {
        let blocks = self.health.unreadable;
        if blocks == 0 {
            return;
        }
        let nodes = self.health.nodes.iter();
        let away = nodes.filter(|node| node.silent.is_some());
        let away = self.names(away.map(|node| &node.key));
        let todo = match away.is_empty() {
            false => format!("Bring back {away}."),
            true => "See `trousseau logs block-store` on each node for the reason. Objects whose blocks are on no disk any more have to be uploaded again.".into(),
        };
        self.alarm(
            Level::OutOfReach,
            "unreadable blocks",
            format!("{blocks} blocks that clients requested from this node are on no reachable node. Requests for their objects fail with 503."),
            todo,
        );
    }

    /// Partitions without a copy on a reachable node.
    fn unreachable(&mut self, count: &Copies, all: usize) {
        let is_member = |key: &&NodeKey| {
            let entry = self.health.entry(key);
            entry.is_some_and(|entry| entry.standing == NodeStatus::Member)
        };
        let (members, others): (Vec<&NodeKey>, Vec<&NodeKey>) =
            count.away.iter().partition(is_member);
        let todo = match members.is_empty() {
            false => format!(
                "Bring back {}: check `trousseau logs` there, and the network connection.",
                self.names(members)
            ),
            true => format!(
                "The only copies were on former members of the cluster ({}). Upload these objects again, or delete them.",
                self.names(others)
            ),
        };
        self.alarm(
            Level::OutOfReach,
            "partitions out of reach",
            format!(
                "{} of {all} partitions have no copy in reach. Requests for objects with blocks in them (about {} % of all blocks) fail with 503.",
                count.unreachable,
                (count.unreachable * 100).div_ceil(all.max(1))
            ),
            todo,
        );
    }

    /// Nodes whose copies are still being counted or compared.
    fn unknown_copies(&mut self, count: &Copies, all: usize) {
        let level = match count.undecided {
            0 => Level::Note,
            _ => Level::Unknown,
        };
        if !count.counting.is_empty() {
            let names = self.names(&count.counting);
            self.add(
                level,
                format!("The copies on {names} are not known yet: the blocks are being counted, or there are too many small ones to compare."),
                "Run `trousseau status` again in some minutes.",
            );
        }
        if !count.comparing.is_empty() {
            let names = self.names(&count.comparing);
            let meanwhile = match count.undecided {
                0 => "the other nodes have all blocks".to_owned(),
                some => format!("{some} of {all} partitions may have only one copy in reach"),
            };
            self.add(
                level,
                format!("The copies on {names} are still being compared with those on other nodes; meanwhile {meanwhile}."),
                "Run `trousseau status` again in a minute.",
            );
        }
    }

    /// Partitions that the next loss may destroy.
    fn few_copies(&mut self, count: &Copies, all: usize) {
        if count.single > 0 {
            let names = self.names(&count.last);
            self.alarm(
                Level::AtRisk,
                "single copies",
                format!(
                    "{} of {all} partitions have only one copy in reach: on {names}.",
                    count.single
                ),
                "Do not stop or restart that node before the others are back and have caught up.",
            );
        }
        if count.uneven > 0 {
            let names = self.names(&count.differing);
            self.alarm(
                Level::AtRisk,
                "incomplete copies",
                format!("{} of {all} partitions are complete on no reachable node: {names} have a part of the blocks each.", count.uneven),
                "Do not stop or restart any of them: they copy the missing blocks to each other within some minutes.",
            );
        }
        let is_a_node_away = self.is_a_node_away();
        for (zone, partitions) in &count.at_stake {
            let (what, todo) = match (count.only_zone.contains(zone), is_a_node_away) {
                (true, _) => (
                    format!("all copies of {partitions} of {all} partitions are there"),
                    Advice(self.health).copies_outside(zone),
                ),
                (false, true) => (
                    format!("{partitions} of {all} partitions are complete nowhere else"),
                    "Bring back the nodes that are away, or change the layout so that other nodes make copies: see below.".into(),
                ),
                (false, false) => (
                    format!("{partitions} of {all} partitions are complete nowhere else"),
                    "The nodes copy the missing blocks by themselves. If this stays, see `trousseau logs block-store` on each node.".into(),
                ),
            };
            self.alarm(
                Level::AtRisk,
                format!("loss of {zone}"),
                format!("One more loss in {zone} loses data: {what}."),
                todo,
            );
        }
    }

    fn names<'k>(&self, keys: impl IntoIterator<Item = &'k NodeKey>) -> String {
        listed(keys.into_iter().map(|key| self.health.name_of(key)))
    }

    /// Assesses the voters of the shards. Returns the zones whose loss would leave a shard without
    /// a majority.
    fn shards(&mut self) -> Losses {
        let shards = &self.health.shards;
        self.settled &= shards
            .iter()
            .all(|one| one.leader.is_some() && one.current == one.voters);
        self.leaderless_shards();
        self.voters_behind();
        self.missing_voters();
        let mut losses = Losses {
            unknown: shards.is_empty() || shards.iter().any(|one| one.leader.is_none()),
            ..Losses::default()
        };
        for shard in shards {
            let voters = shard.current.iter();
            let zones = voters.filter_map(|number| self.zone_of(*number));
            for zone in zones.collect::<BTreeSet<&str>>() {
                if !shard.outlives(|number| self.zone_of(number) == Some(zone)) {
                    losses.zones.insert(zone.to_owned());
                }
            }
        }
        losses
    }

    fn leaderless_shards(&mut self) {
        let shards = self.health.shards.iter();
        let leaderless: Vec<&ShardReport> = shards.filter(|one| one.leader.is_none()).collect();
        if leaderless.is_empty() {
            return;
        }
        let missing = self.names_of(leaderless.iter().flat_map(|one| missing(one)));
        let todo = match missing.is_empty() {
            true => "All of their voters answer, so a new leader is elected within seconds. Run `trousseau status` again."
                .to_owned(),
            false => format!(
                "Bring back {missing}: more than half of the voters must reach each other."
            ),
        };
        let numbers = numbers(&leaderless);
        self.alarm(
            Level::OutOfReach,
            "leaders",
            format!("{numbers} no leader, so objects there can be neither read nor written."),
            todo,
        );
    }

    /// Shards that have a leader, while some of their voters are unreachable or behind.
    fn voters_behind(&mut self) {
        let shards = &self.health.shards;
        let behind =
            |one: &&ShardReport| one.leader.is_some() && one.current.len() < one.voters.len();
        let behind: Vec<&ShardReport> = shards.iter().filter(behind).collect();
        let Some(first) = behind.first() else { return };
        let missing = self.names_of(behind.iter().flat_map(|one| missing(one)));
        self.alarm(
            Level::Degraded,
            format!("voters {missing}"),
            format!(
                "Metadata of {} of {} shards is on {} of {} voters: without {missing}.",
                behind.len(),
                shards.len(),
                first.current.len(),
                first.voters.len()
            ),
            "It catches up by itself when it is back. After five minutes another node votes in its place, if there is one.",
        );
    }

    /// Shards that have fewer or more voters than they should have, because these are being
    /// changed.
    fn missing_voters(&mut self) {
        let shards = &self.health.shards;
        let unfinished = |one: &&ShardReport| one.voters.len() != usize::from(one.wanted);
        let unfinished: Vec<&ShardReport> = shards.iter().filter(unfinished).collect();
        let Some(first) = unfinished.first() else {
            return;
        };
        self.settled = false;
        // With three voters a shard outlives the loss of any of them, with two it does not.
        let is_weak = |one: &&ShardReport| one.voters.len() < 3 && one.wanted >= 3;
        let (level, subject, todo) = match unfinished.iter().any(is_weak) {
            true => (
                Level::Degraded,
                "few voters",
                "Do not stop a node before they have them, which takes seconds.",
            ),
            false => (Level::Note, "", ""),
        };
        self.alarm(
            level,
            subject,
            format!(
                "{} of {} shards do not have their {} voters yet.",
                unfinished.len(),
                shards.len(),
                first.wanted
            ),
            todo,
        );
    }

    /// The move under way, staged changes, and nodes that are not in the layout.
    fn layout(&mut self) {
        let several = self
            .health
            .roster
            .as_ref()
            .is_some_and(|roster| roster.members().count() > 1);
        let Some(layout) = &self.health.layout else {
            if several {
                self.settled = false;
                self.alarm(
                    Level::Degraded,
                    "layout",
                    "This node does not know the layout, and reaches no node that knows it.",
                    "Run `trousseau status` on a node that keeps blocks.",
                );
            }
            return;
        };
        if layout.placed.moving_since_ms.is_some() {
            self.settled = false;
            self.add(
                Level::Note,
                "Blocks are moving to the new layout; `trousseau layout` shows the progress.",
                "",
            );
        }
        let idle = Advice(self.health).idle().map(|node| node.name.clone());
        let idle: Vec<String> = idle.collect();
        if let Some(first) = idle.first() {
            self.add(
                Level::Note,
                format!("No blocks are assigned to {}, which could keep some.", idle.join(", ")),
                format!("To use it: `trousseau layout assign {first}`, `trousseau layout apply`; or remove it: `trousseau node leave {first}`."),
            );
        }
        if let Some(why) = &layout.impossible {
            self.add(
                Level::Note,
                format!("Staged changes of the layout cannot be applied: {why}."),
                "`trousseau layout revert` discards them.",
            );
        } else if layout.placed.staged && idle.is_empty() {
            self.add(
                Level::Note,
                "Changes of the layout are staged, but not applied.",
                "`trousseau layout preview` shows what would move; `trousseau layout apply` applies them; or discard them: `trousseau layout revert`.",
            );
        }
    }
}

/// The names in order, each once.
fn listed(names: impl Iterator<Item = String>) -> String {
    let names: BTreeSet<String> = names.collect();
    names.into_iter().collect::<Vec<_>>().join(", ")
}

/// Voters that are unreachable or behind.
fn missing(shard: &ShardReport) -> impl Iterator<Item = u64> {
    let behind = |number: &&u64| !shard.current.contains(number);
    shard.voters.iter().filter(behind).copied()
}

fn numbers(shards: &[&ShardReport]) -> String {
    let numbers: Vec<String> = shards.iter().map(|one| one.shard.to_string()).collect();
    match numbers.as_slice() {
        [one] => format!("Shard {one} has"),
        many => format!("Shards {} have", many.join(", ")),
    }
}

fn summary(level: Level, is_a_node_away: bool, data: &Losses, service: &Losses) -> String {
    let named = |zones: &BTreeSet<String>| zones.iter().cloned().collect::<Vec<_>>().join(" or ");
    match (level, is_a_node_away) {
        (Level::OutOfReach, true) => return "Some data cannot be reached now. Everything that was acknowledged is on the disks that are away.".into(),
        (Level::OutOfReach, false) => return "Some data cannot be reached now: see below.".into(),
        _ => {}
    }
    if !data.zones.is_empty() {
        return format!("One more loss in {} loses data.", named(&data.zones));
    }
    if data.unknown || service.unknown {
        return "Whether a further loss would lose data is not known yet: see below.".into();
    }
    match service.zones.is_empty() {
        true => {
            "Any one zone may be lost: no data would be lost, and the store would keep working."
                .into()
        }
        false => format!(
            "No single loss loses data. The loss of {} stops the store until it is back.",
            named(&service.zones)
        ),
    }
}
