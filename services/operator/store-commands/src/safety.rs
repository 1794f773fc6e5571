//! Assesses how safe the data of a cluster is now, and advises its operator. No I/O.
//!
//! The cost of a loss is computed from three inputs: the reachable nodes that have all blocks of
//! each partition, the replication backlog, and the voters of each shard that are up to date. From
//! these, this module simulates the loss of each zone. Missing inputs are reported as unknown,
//! never guessed.

use advice::Advice;
use copies::Copies;
use lag::Uploads;
use protocol::backlog::{Amount, Backlog, NodeLag, ReplicaProgress};
use protocol::block::Usage;
use protocol::cluster::{ClusterId, GossipKey, NodeEntry, NodeKey, NodeStatus, Roster};
use protocol::damage::Damage;
use protocol::health::{Health, LastReport, NodeReport, Safety};
use protocol::inventory::Received;
use protocol::membership::Member;
use protocol::message;
use protocol::message::Message;
use std::cmp::Reverse;
use std::collections::BTreeSet;

pub(crate) use damage::UNREADABLE_BLOCKS;
pub(crate) use kind::Kind;
pub(crate) use nodes::missing_bytes;
pub(crate) use replicas::MetadataLag;

pub(crate) mod advice;
mod copies;
mod damage;
mod kind;
mod lag;
mod nodes;
mod replicas;
mod shards;
#[cfg(test)]
pub(crate) mod tests;

/// How serious a finding is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Level {
    /// Information; nothing is at risk.
    #[default]
    Note,
    /// The cluster's state is still being collected.
    Unknown,
    /// Nodes or copies are missing, but no single further loss loses data.
    Degraded,
    /// One more loss may lose data.
    AtRisk,
    /// Some data cannot be read or written now.
    Unavailable,
}

impl Level {
    /// The name in both text and JSON output.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Note => "safe",
            Self::Unknown => "not known yet",
            Self::Degraded => "degraded",
            Self::AtRisk => "at risk",
            Self::Unavailable => "out of reach",
        }
    }
}

/// One problem or observation, with advice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Finding {
    pub(crate) kind: Kind,
    pub(crate) level: Level,
    /// A stable identifier for the problem, even as the numbers in its message change. Empty for a
    /// finding that triggers no alert.
    pub(crate) subject: String,
    /// The problem, in a sentence.
    pub(crate) message: Message,
    /// What the operator should do; empty if no action is needed. Commands are in backticks, and
    /// can be run verbatim.
    pub(crate) remedy: Message,
}

/// The assessment of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Assessment {
    /// The level of the most serious finding.
    pub(crate) level: Level,
    /// A one-sentence summary of the next failure's impact.
    pub(crate) summary: Message,
    /// The zones whose loss would lose data.
    pub(crate) data: Losses,
    /// The zones whose loss would stop the store.
    pub(crate) service: Losses,
    /// Too few nodes accept blocks now.
    pub(crate) uploads_fail: bool,
    /// All blocks, voters and leaders are in their target state, and nothing is being repaired.
    pub(crate) settled: bool,
    /// Recent writes are in one zone only, and their other copies are being made.
    pub(crate) is_catching_up: bool,
    /// The findings, most serious first.
    pub(crate) findings: Vec<Finding>,
}

impl Assessment {
    /// The state in one word, for both text and JSON output.
    pub(crate) fn state(&self) -> &'static str {
        match self.level {
            Level::Note | Level::Unknown if self.is_catching_up => "catching up",
            level => level.as_str(),
        }
    }

    /// Whether all nodes are healthy, and no single loss would lose data.
    pub(crate) fn is_safe(&self) -> bool {
        self.level == Level::Note && !self.is_catching_up
    }

    /// An assessment that consists of a single finding.
    pub(crate) fn of(finding: Finding) -> Self {
        Self {
            level: finding.level,
            summary: finding.message.clone(),
            settled: false,
            findings: vec![finding],
            ..Self::default()
        }
    }
}

/// Assesses a single node by its disk. If `is_capped` is set, `usage` refers to the node's
/// configured capacity instead of the whole disk.
pub(crate) fn assess_single_node(
    name: &str,
    usage: Usage,
    is_capped: bool,
    is_in_volume_reserve: bool,
    damage: Damage,
) -> Assessment {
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
    let last_report = LastReport {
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
        said: Some(last_report),
        silent: None,
        lacking_blocks: None,
        lacking_bytes: None,
    };
    let health = Health {
        trouble: None,
        roster: Some(Roster {
            cluster: ClusterId([0; 16]),
            version: 0,
            nodes: vec![entry],
        }),
        layout: None,
        nodes: vec![node],
        shards: Vec::new(),
        unreadable: damage.blocks,
    };
    let lag = NodeLag {
        key,
        owed: Amount::default(),
        stalled_ms: 0,
        is_capped,
    };
    let backlog = Backlog {
        nodes: vec![lag],
        ..Backlog::default()
    };
    let assessment = assess(&Safety {
        backlog,
        damage,
        in_volume_reserve: Vec::from_iter(is_in_volume_reserve.then_some(key)),
        ..health.into()
    });
    let summary = match assessment.findings.first() {
        Some(first) => first.message.clone(),
        None => message!("disk-healthy", "The disk is healthy."),
    };
    Assessment {
        summary,
        ..assessment
    }
}

/// Whether some blocks have no copy on a reachable node.
pub(crate) fn has_unreachable_partitions(health: &Health) -> bool {
    let mut layout = health.layout.iter();
    layout.any(|layout| Copies::of(layout, |key| health.node(key)).unreachable > 0)
}

/// Assesses the state of a cluster whose only data is in the store.
pub(crate) fn assess(safety: &Safety) -> Assessment {
    assess_with(safety, &message!("data", "data"), None, &[], &[])
}

/// Assesses the store. `noun` is the summary's word for the store's content. `relay_zone` is a zone
/// that is the only path between some nodes. `members` are the nodes according to gossip.
pub(crate) fn assess_with(
    safety: &Safety,
    noun: &Message,
    relay_zone: Option<&str>,
    members: &[Member],
    replicas: &[ReplicaProgress],
) -> Assessment {
    let health = &safety.health;
    if shards::has_unknown_voter(health) {
        return assess_outdated_roster();
    }
    let mut assessor = Assessor {
        health,
        backlog: &safety.backlog,
        offline_reasons: &safety.offline_reasons,
        in_volume_reserve: &safety.in_volume_reserve,
        members,
        replicas,
        findings: Vec::new(),
        settled: true,
    };
    let mut data = assessor.blocks();
    let mut service = assessor.shards();
    service.zones.extend(relay_zone.map(str::to_owned));
    assessor.metadata_in_one_zone(&mut data);
    let lag = assessor.lag(&mut data);
    let uploads = assessor.uploads();
    assessor.nodes();
    if let Some(trouble) = &health.trouble {
        assessor.add_alert(
            Kind::new("metadata-trouble"),
            Level::Degraded,
            "trouble",
            trouble.as_str(),
            "",
        );
    }
    assessor.layout();
    assessor.unreadable(&safety.damage);
    assessor.unknown_last_copies(&safety.damage, &mut data);
    let level = assessor.findings.iter().map(|finding| finding.level).max();
    let level = level.unwrap_or(Level::Note);
    let summary = match (level, assessor.has_offline_node()) {
        (Level::Unavailable, true) if health.unreadable == 0 => message!(
            "data-on-offline-nodes",
            "Some data cannot be reached now. Everything that was acknowledged is on the disks of offline nodes."
        ),
        (Level::Unavailable, _) => message!(
            "data-unreachable",
            "Some data cannot be reached now: see below."
        ),
        _ => summary(noun, &data, &lag, &service, &uploads),
    };
    service.zones.extend(uploads.zones);
    assessor.findings.sort_by_key(|one| Reverse(one.level));
    Assessment {
        level,
        summary,
        is_catching_up: !lag.is_empty(),
        data,
        service,
        uploads_fail: uploads.fail_now,
        settled: assessor.settled,
        findings: assessor.findings,
    }
}

/// A new member was not asked, so any verdict could be false. Gossip ends this within seconds.
fn assess_outdated_roster() -> Assessment {
    let unknown = Losses {
        unknown: true,
        ..Losses::default()
    };
    let finding = Finding {
        kind: Kind::new("members-outdated"),
        level: Level::Degraded,
        subject: "members".into(),
        message: message!(
            "members-outdated",
            "The cluster has a new member that this node does not know yet."
        ),
        remedy: message!(
            "members-outdated-advice",
            "Run `trousseau status` again in a minute, or on another node."
        ),
    };
    Assessment {
        data: unknown.clone(),
        service: unknown,
        ..Assessment::of(finding)
    }
}

/// The zones whose loss would lose data or interrupt service.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Losses {
    /// Some inputs are unknown, so the list of zones may be incomplete.
    pub(crate) unknown: bool,
    /// The zone names.
    pub(crate) zones: BTreeSet<String>,
}

struct Assessor<'a> {
    health: &'a Health,
    backlog: &'a Backlog,
    offline_reasons: &'a [(NodeKey, Message)],
    in_volume_reserve: &'a [NodeKey],
    members: &'a [Member],
    replicas: &'a [ReplicaProgress],
    findings: Vec<Finding>,
    settled: bool,
}

impl<'a> Assessor<'a> {
    /// Adds a finding that triggers no alert.
    fn add(
        &mut self,
        kind: Kind,
        level: Level,
        message: impl Into<Message>,
        remedy: impl Into<Message>,
    ) {
        self.add_alert(kind, level, "", message, remedy);
    }

    /// Adds a finding that triggers an alert. See [`Finding::subject`].
    fn add_alert(
        &mut self,
        kind: Kind,
        level: Level,
        subject: impl Into<String>,
        message: impl Into<Message>,
        remedy: impl Into<Message>,
    ) {
        self.findings.push(Finding {
            kind,
            level,
            subject: subject.into(),
            message: message.into(),
            remedy: remedy.into(),
        });
    }

    fn has_offline_node(&self) -> bool {
        self.health.nodes.iter().any(|node| node.silent.is_some())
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
            self.add_alert(
                Kind::new("one-copy"),
                Level::AtRisk,
                "one copy",
                message!(
                    "one-copy",
                    "The layout keeps one copy of each block, so the loss of any storage node would lose data."
                ),
                advice.more_copies(),
            );
        } else {
            self.few_copies(&count, all);
        }
        Losses {
            unknown: count.undecided > 0 || count.unreachable > 0 || count.may_need_offline_nodes,
            zones: count.critical_zones.into_keys().collect(),
        }
    }

    /// Reports partitions without a copy on a reachable node.
    fn unreachable(&mut self, count: &Copies, all: usize) {
        let (members, others): (Vec<&NodeKey>, Vec<&NodeKey>) =
            count.offline.iter().partition(|key| self.is_member(key));
        let remedy = match members.is_empty() {
            false => message!(
                "bring-back-holders",
                "Bring back {nodes}: check `trousseau logs` there, and the network connection.",
                nodes = self.names(members)
            ),
            true => message!(
                "copies-on-former-members",
                "The only copies were on former members of the cluster ({nodes}). Upload these objects again, or delete them.",
                nodes = self.names(others)
            ),
        };
        self.add_alert(
            Kind::new("partitions-unreachable"),
            Level::Unavailable,
            "partitions out of reach",
            message!(
                "partitions-unreachable",
                "{count} of {all} partitions have no reachable copy. Requests for objects with blocks in them (about {percent} % of all blocks) fail with 503.",
                count = count.unreachable,
                all,
                percent = (count.unreachable * 100).div_ceil(all.max(1))
            ),
            remedy,
        );
    }

    /// Reports nodes whose copies are still being counted or compared.
    fn unknown_copies(&mut self, count: &Copies, all: usize) {
        let level = match count.undecided {
            0 => Level::Note,
            _ => Level::Unknown,
        };
        if !count.counting.is_empty() {
            let names = self.names(&count.counting);
            self.add(
                Kind::new("copies-unknown"),
                level,
                message!(
                    "copies-counting",
                    "The copies on {names} are not known yet: the blocks are being counted, or there are too many small ones to compare.",
                    names
                ),
                message!(
                    "copies-counting-advice",
                    "Run `trousseau status` again in a few minutes."
                ),
            );
        }
        if !count.comparing.is_empty() {
            let names = self.names(&count.comparing);
            let meanwhile = match count.undecided {
                0 => message!("others-complete", "the other nodes have all blocks"),
                some => message!(
                    "partitions-undecided",
                    "{some} of {all} partitions may be complete in one zone only",
                    some,
                    all
                ),
            };
            self.add(
                Kind::new("copies-unknown"),
                level,
                message!(
                    "copies-comparing",
                    "The copies on {names} are still being compared with those on other nodes; meanwhile {meanwhile}.",
                    names,
                    meanwhile
                ),
                message!("repeat-status", "Run `trousseau status` again in a minute."),
            );
        }
    }

    /// Reports partitions that one more failure could destroy.
    fn few_copies(&mut self, count: &Copies, all: usize) {
        if count.single > 0 {
            let names = self.names(&count.sole_holders);
            self.add_alert(
                Kind::new("single-copies"),
                Level::AtRisk,
                "single copies",
                message!(
                    "single-copies",
                    "{count} of {all} partitions have only one reachable copy, on {names}.",
                    count = count.single,
                    all,
                    names
                ),
                message!(
                    "single-copies-advice",
                    "Do not stop or restart that node before the others are back and have caught up."
                ),
            );
        }
        if count.incomplete_everywhere > 0 {
            let names = self.names(&count.differing);
            self.add_alert(
                Kind::new("incomplete-copies"),
                Level::AtRisk,
                "incomplete copies",
                message!(
                    "incomplete-copies",
                    "{count} of {all} partitions are complete on no reachable node: {names} each have some of the blocks.",
                    count = count.incomplete_everywhere,
                    all,
                    names
                ),
                message!(
                    "incomplete-copies-advice",
                    "Do not stop or restart any of them: they copy the missing blocks to each other within a few minutes."
                ),
            );
        }
        let has_offline_node = self.has_offline_node();
        for (zone, partitions) in &count.critical_zones {
            let assigned = count.only_zone.get(zone);
            let message = match assigned == Some(partitions) {
                true => message!(
                    "all-copies-in-zone",
                    "all copies of {partitions} of {all} partitions are there",
                    partitions,
                    all
                ),
                false => message!(
                    "complete-only-in-zone",
                    "{partitions} of {all} partitions are complete nowhere else",
                    partitions,
                    all
                ),
            };
            let remedy = match (assigned, has_offline_node) {
                (Some(_), _) => Advice(self.health).copies_outside(zone),
                (None, true) => message!(
                    "bring-back-or-change-layout",
                    "Bring the offline nodes back, or change the layout so that other nodes make copies: see below."
                ),
                (None, false) => message!(
                    "wait-for-copies",
                    "The nodes copy the missing blocks automatically. If this persists, see `trousseau logs block-store` on each node."
                ),
            };
            self.add_alert(
                Kind::new("zone-critical").with("zone", zone),
                Level::AtRisk,
                format!("loss of {zone}"),
                message!(
                    "zone-critical",
                    "Losing zone {zone} would lose data: {message}.",
                    zone,
                    message
                ),
                remedy,
            );
        }
    }

    fn names<'k>(&self, keys: impl IntoIterator<Item = &'k NodeKey>) -> String {
        join_names(keys.into_iter().map(|key| self.health.name_of(key)))
    }

    /// Reports the move in progress, staged changes, and nodes that are not in the layout.
    fn layout(&mut self) {
        let mut roster = self.health.roster.iter();
        let has_several_members = roster.any(|roster| roster.members().count() > 1);
        let Some(layout) = &self.health.layout else {
            if has_several_members {
                self.settled = false;
                self.add_alert(
                    Kind::new("layout-unknown"),
                    Level::Degraded,
                    "layout",
                    message!(
                        "layout-unknown",
                        "This node does not know the layout, and reaches no node that knows it."
                    ),
                    message!(
                        "layout-unknown-advice",
                        "Run `trousseau status` on a node that stores blocks."
                    ),
                );
            }
            return;
        };
        if layout.placed.moving_since_ms.is_some() {
            self.settled = false;
            self.add(
                Kind::new("layout-moving"),
                Level::Note,
                message!(
                    "layout-moving",
                    "Blocks are moving to the new layout; `trousseau layout` shows the progress."
                ),
                "",
            );
        }
        let idle = Advice(self.health).idle().map(|node| node.name.clone());
        let idle: Vec<String> = idle.collect();
        if let Some(first) = idle.first() {
            self.add(
                Kind::new("node-unused").with("node", first).fixed_by(&["layout", "assign", first]),
                Level::Note,
                message!(
                    "node-unused",
                    "No blocks are assigned to {nodes}, although it has capacity.",
                    nodes = idle.join(", ")
                ),
                message!(
                    "node-unused-advice",
                    "To use it: `trousseau layout assign {first}`, `trousseau layout apply`; or remove it: `trousseau node remove {first}`.",
                    first
                ),
            );
        }
        if let Some(why) = &layout.impossible {
            self.add(
                Kind::new("layout-impossible").fixed_by(&["layout", "revert"]),
                Level::Note,
                message!(
                    "layout-impossible",
                    "Staged changes of the layout cannot be applied: {why}.",
                    why
                ),
                message!(
                    "layout-impossible-advice",
                    "`trousseau layout revert` discards them."
                ),
            );
        } else if layout.placed.staged && idle.is_empty() {
            self.add(
                Kind::new("layout-staged").fixed_by(&["layout", "apply"]),
                Level::Note,
                message!("layout-staged", "Changes of the layout are staged, but not applied."),
                message!(
                    "layout-staged-advice",
                    "`trousseau layout preview` shows what would move; `trousseau layout apply` applies them; or discard them: `trousseau layout revert`."
                ),
            );
        }
    }
}

/// `1 block`, `2 blocks`.
pub(crate) fn count_blocks(count: u64) -> Message {
    match count {
        1 => message!("one-block", "1 block"),
        _ => message!("blocks", "{count} blocks", count),
    }
}

/// The names, sorted and deduplicated.
fn join_names(names: impl Iterator<Item = String>) -> String {
    let names: BTreeSet<String> = names.collect();
    names.into_iter().collect::<Vec<_>>().join(", ")
}

/// Summarizes the next failure's impact. `lag` has one sentence for each zone that is in `data`
/// only because of normal replication lag.
fn summary(
    noun: &Message,
    data: &Losses,
    lag: &[Message],
    service: &Losses,
    uploads: &Uploads,
) -> Message {
    if data.zones.len() > lag.len() {
        return message!(
            "loss-loses-data",
            "Losing zone {zones} would lose {noun}.",
            zones = Message::any_of(&data.zones),
            noun
        );
    }
    if !lag.is_empty() {
        return message!(
            "catching-up",
            "{lag} The other copies are being made.",
            lag = Message::join(lag, " ")
        );
    }
    if data.unknown || service.unknown {
        return message!(
            "loss-unknown",
            "Whether a further loss would lose {noun} is not known yet: see below.",
            noun
        );
    }
    let mut effects = Vec::new();
    if !service.zones.is_empty() {
        let zones = Message::any_of(&service.zones);
        effects.push(message!(
            "loss-stops-store",
            "Losing zone {zones} would stop the store until it is back.",
            zones
        ));
    }
    let only_uploads = &uploads.zones - &service.zones;
    if uploads.fail_now {
        effects.push(message!(
            "uploads-fail",
            "Uploads fail now, because too few nodes accept blocks."
        ));
    } else if !only_uploads.is_empty() {
        let zones = Message::any_of(&only_uploads);
        effects.push(message!(
            "loss-stops-uploads",
            "Losing zone {zones} would make uploads fail until it is back.",
            zones
        ));
    }
    match effects.is_empty() {
        true => message!(
            "any-zone-may-fail",
            "Any one zone may be lost: no {noun} would be lost, and the store would keep working.",
            noun
        ),
        false => message!(
            "loss-keeps-data",
            "No single failure would lose {noun}. {effects}",
            noun,
            effects = Message::join(effects, " ")
        ),
    }
}
