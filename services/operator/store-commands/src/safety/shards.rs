//! Assesses the voters of the shards.

use super::{Assessor, Kind, Level, Losses};
use protocol::health::{Health, ShardReport};
use protocol::message;
use protocol::message::Message;
use std::collections::BTreeSet;

impl<'a> Assessor<'a> {
    /// Assesses the voters of the shards. Returns the zones whose loss would leave a shard without
    /// a majority.
    pub(super) fn shards(&mut self) -> Losses {
        let shards = &self.health.shards;
        self.settled &= shards
            .iter()
            .all(|one| one.leader.is_some() && one.current == one.voters);
        self.leaderless_shards();
        self.voters_behind();
        self.replicas_behind();
        self.missing_voters();
        let mut losses = Losses {
            unknown: shards.is_empty() || shards.iter().any(|one| one.leader.is_none()),
            ..Losses::default()
        };
        for shard in shards {
            // Not only the current voters: one that is behind may be the last way to a majority.
            let voters = shard.voters.iter().filter(|one| self.has_responded(**one));
            let zones = voters.filter_map(|number| self.zone_of(*number));
            for zone in zones.collect::<BTreeSet<&str>>() {
                if !shard.keeps_majority_without(|number| self.zone_of(number) == Some(zone)) {
                    losses.zones.insert(zone.to_owned());
                }
            }
        }
        losses
    }

    /// Adds to `data` each zone that contains all up-to-date voters of some shard.
    pub(super) fn metadata_in_one_zone(&mut self, data: &mut Losses) {
        let health = self.health;
        for shard in &health.shards {
            let zones = shard.current.iter().filter_map(|one| self.zone_of(*one));
            let zones = Vec::from_iter(zones.collect::<BTreeSet<&str>>());
            // A reachable voter elsewhere lacks only the newest entries, which are in the backlog.
            let is_elsewhere = |zone, number: &u64| {
                self.has_responded(*number) && self.zone_of(*number) != Some(zone)
            };
            if let [zone] = zones[..]
                && !shard.voters.iter().any(|number| is_elsewhere(zone, number))
                && data.zones.insert(zone.to_owned())
            {
                self.add_alert(
                    Kind::new("zone-critical").with("zone", zone),
                    Level::AtRisk,
                    format!("loss of {zone}"),
                    message!(
                        "voters-in-one-zone",
                        "Losing zone {zone} would lose data: all reachable voters of shard {shard} are there.",
                        zone,
                        shard = shard.shard
                    ),
                    message!(
                        "voters-in-one-zone-advice",
                        "Keep the nodes in {zone} running until a node in another zone votes.",
                        zone
                    ),
                );
            }
        }
    }

    fn leaderless_shards(&mut self) {
        let shards = self.health.shards.iter();
        let leaderless: Vec<&ShardReport> = shards.filter(|one| one.leader.is_none()).collect();
        if leaderless.is_empty() {
            return;
        }
        let missing = self.voter_names(leaderless.iter().flat_map(|one| missing(one)));
        let remedy = match missing.is_empty() {
            true => message!(
                "wait-for-election",
                "All of their voters answer, so a new leader is elected within seconds. Run `trousseau status` again."
            ),
            false
                if leaderless
                    .iter()
                    .all(|one| self.has_majority_online(one.shard)) =>
            {
                message!(
                    "wait-for-majority",
                    "A majority of their voters answers, so wait until these have elected a leader and caught up. If that takes too long, bring back {missing}.",
                    missing
                )
            }
            false => message!(
                "bring-back-voters",
                "Bring back {missing}: more than half of the voters must reach each other.{recovery}",
                missing,
                recovery = crate::recovery::advice(self.health)
            ),
        };
        let numbers = numbers(&leaderless);
        self.add_alert(
            Kind::new("no-quorum"),
            Level::Unavailable,
            "leaders",
            message!(
                "no-quorum",
                "{numbers} no leader, so objects there can be neither read nor written.",
                numbers
            ),
            remedy,
        );
    }

    /// Reports shards that have a leader, but whose voters are not all reachable and up to date.
    fn voters_behind(&mut self) {
        let shards = &self.health.shards;
        let behind =
            |one: &&ShardReport| one.leader.is_some() && one.current.len() < one.voters.len();
        let behind: Vec<&ShardReport> = shards.iter().filter(behind).collect();
        let Some(first) = behind.first() else { return };
        let missing = self.voter_names(behind.iter().flat_map(|one| missing(one)));
        self.add_alert(
            Kind::new("voters-missing"),
            Level::Degraded,
            format!("voters {missing}"),
            message!(
                "voters-missing",
                "Metadata of {count} of {all} shards is on {current} of {voters} voters; missing: {missing}.",
                count = behind.len(),
                all = shards.len(),
                current = first.current.len(),
                voters = first.voters.len(),
                missing
            ),
            message!(
                "voters-missing-advice",
                "It catches up automatically when it is back. After five minutes another node replaces it as a voter, if there is one."
            ),
        );
    }

    /// Reports shards with too few or too many voters, because a membership change is in progress.
    fn missing_voters(&mut self) {
        // The layout determines the wanted number.
        if self.health.layout.is_none() {
            return;
        }
        let shards = &self.health.shards;
        let unfinished = |one: &&ShardReport| one.voters.len() != usize::from(one.wanted);
        let unfinished: Vec<&ShardReport> = shards.iter().filter(unfinished).collect();
        let Some(first) = unfinished.first() else {
            return;
        };
        self.settled = false;
        // With three voters, a shard survives the loss of any one; with two it does not.
        let is_weak = |one: &&ShardReport| one.voters.len() < 3 && one.wanted >= 3;
        let (level, subject, remedy) = match unfinished.iter().any(is_weak) {
            true => (
                Level::Degraded,
                "few voters",
                message!(
                    "voters-changing-advice",
                    "Do not stop a node until all voters have been added, which takes seconds if the disks have room."
                ),
            ),
            false => (Level::Note, "", Message::default()),
        };
        self.add_alert(
            Kind::new("voters-changing"),
            level,
            subject,
            message!(
                "voters-changing",
                "{count} of {all} shards do not have their {voters} voters yet.",
                count = unfinished.len(),
                all = shards.len(),
                voters = first.wanted
            ),
            remedy,
        );
    }

    fn voter_names(&self, numbers: impl IntoIterator<Item = u64>) -> String {
        let voters = numbers.into_iter().map(|one| self.health.numbered(one));
        self.names(voters.flatten().map(|node| &node.key))
    }

    fn has_responded(&self, number: u64) -> bool {
        let node = self.health.numbered(number);
        node.is_some_and(|node| node.silent.is_none())
    }

    fn zone_of(&self, number: u64) -> Option<&'a str> {
        let entry = self.health.entry(&self.health.numbered(number)?.key)?;
        Some(&entry.zone)
    }
}

/// Whether a voter has joined after the roster's version. The report lists all other voters, even
/// former members.
pub(super) fn has_unknown_voter(health: &Health) -> bool {
    let mut voters = health.shards.iter().flat_map(|shard| &shard.voters);
    voters.any(|number| health.numbered(*number).is_none())
}

/// Voters that are unreachable or behind.
fn missing(shard: &ShardReport) -> impl Iterator<Item = u64> {
    let behind = |number: &&u64| !shard.current.contains(number);
    shard.voters.iter().filter(behind).copied()
}

fn numbers(shards: &[&ShardReport]) -> Message {
    let numbers: Vec<String> = shards.iter().map(|one| one.shard.to_string()).collect();
    match numbers.as_slice() {
        [one] => message!("one-shard-has", "Shard {one} has", one),
        many => message!(
            "shards-have",
            "Shards {numbers} have",
            numbers = many.join(", ")
        ),
    }
}
