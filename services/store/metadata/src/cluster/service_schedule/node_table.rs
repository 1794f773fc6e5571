//! What the leader of shard 0 knows about the nodes: each node's last report, and the services that
//! it may be running. The table is discarded when this node loses leadership.

use crate::cluster::application_plan::Plan;
use crate::cluster::rolling_restart::Member;
use crate::cluster::service_plan::{Node, Services, postpone_replacements};
use metadata_state::{RollingRestart, Schedule};
use protocol::applications::{Activity, ApplicationStatus, LocalApplications};
use protocol::cluster::{NodeEntry, NodeKey, Roster};
use protocol::schedule::{LEASE_MS, MARGIN_PERCENT, Report};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// The duration of a lease, plus a margin for clock drift between nodes.
const LEASE_WITH_MARGIN: Duration = Duration::from_millis(LEASE_MS * (100 + MARGIN_PERCENT) / 100);
/// How long a report stays valid. Allows for a few lost reports.
const REPORT_TIMEOUT: Duration = Duration::from_secs(4);

/// A request to move an application expires after this time, not counting the handover.
const MOVE_TIMEOUT: Duration = Duration::from_secs(90);
/// How long a rolling restart waits for an application to start on its next node.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(60);

/// The reports and leases of all nodes.
#[derive(Default)]
pub(super) struct NodeTable {
    /// The current leadership term.
    term: u64,
    /// When this node took over from an earlier leader, whose leases and reports it does not know.
    taken_over_at: Option<Instant>,
    nodes: BTreeMap<NodeKey, NodeState>,
    /// The rolling restart, the time of its last progress, and what it is waiting for.
    restart_progress: Option<(RollingRestart, Instant, String)>,
    /// Requested moves: application -> target node and time of the request.
    moves: BTreeMap<String, (NodeKey, Instant)>,
    /// The node from which each application last failed over, and when, in milliseconds since 1970.
    failovers: BTreeMap<String, (NodeKey, u64)>,
    /// The applications that a rolling restart moves, and when their old node last ran them.
    departures: BTreeMap<String, Instant>,
}

struct NodeState {
    at: Instant,
    report: Report,
    applications: LocalApplications,
    /// The services that it runs, and those that were assigned to it.
    may_run: BTreeSet<String>,
}

impl NodeState {
    /// Whether the node responds, and has this application.
    fn offers(&self, application: &str) -> bool {
        self.at.elapsed() < REPORT_TIMEOUT && self.applications.offer(application).is_some()
    }
}

impl NodeTable {
    /// Records the current leadership term. In a new term, an earlier leader may have granted
    /// leases that are unknown here. On a standalone node there are no such leases: it had no
    /// predecessor, and it reports its own running services.
    pub(super) fn observe(&mut self, term: u64, alone: bool) {
        if self.term != term {
            *self = Self {
                term,
                taken_over_at: (!alone).then(Instant::now),
                ..Self::default()
            };
        }
    }

    /// Records the report of a node that is assigned `services`. Returns `false` if a later report
    /// has already arrived, in which case the node gets no assignment.
    pub(super) fn record_report(
        &mut self,
        key: NodeKey,
        report: Report,
        applications: LocalApplications,
        services: &[String],
    ) -> bool {
        if let Some(last) = self.nodes.get(&key)
            && last.report.life == report.life
            && last.report.number > report.number
        {
            return false;
        }
        let active = applications
            .offers
            .iter()
            .filter(|one| one.activity != Activity::Standby);
        let running = report
            .here
            .running
            .iter()
            .chain(active.map(|one| &one.name));
        let state = NodeState {
            at: Instant::now(),
            may_run: running.chain(services).cloned().collect(),
            report,
            applications,
        };
        self.nodes.insert(key, state);
        true
    }

    /// The nodes that may still run services. `None` while leases of an earlier leader may be
    /// valid.
    pub(super) fn nodes(&self, roster: &Roster, draining: &BTreeSet<NodeKey>) -> Option<Vec<Node>> {
        self.has_led_for(LEASE_WITH_MARGIN)
            .then(|| self.reported_nodes(roster, draining))
    }

    /// Whether every member has reported to this leader, or has had the time to.
    pub(super) fn is_complete(&self, roster: &Roster) -> bool {
        let has_reported = |entry: &NodeEntry| self.nodes.contains_key(&entry.key);
        self.has_led_for(REPORT_TIMEOUT) || roster.members().all(has_reported)
    }

    fn has_led_for(&self, time: Duration) -> bool {
        self.taken_over_at.is_none_or(|at| at.elapsed() >= time)
    }

    /// The nodes whose lease from this leader may be valid.
    pub(super) fn reported_nodes(
        &self,
        roster: &Roster,
        draining: &BTreeSet<NodeKey>,
    ) -> Vec<Node> {
        let now = Instant::now();
        let node = |(key, state): (&NodeKey, &NodeState)| {
            let report_age = now - state.at;
            // A node that no longer belongs to the cluster may still run the services of its last
            // assignment.
            let entry = roster.member(key);
            (report_age < LEASE_WITH_MARGIN).then(|| Node {
                key: *key,
                zone: entry.map_or_else(String::new, |entry| entry.zone.clone()),
                alive: report_age < REPORT_TIMEOUT && entry.is_some(),
                draining: draining.contains(key) || entry.is_none(),
                is_gateway: entry.is_some_and(|entry| entry.capacity_bytes == 0),
                offers: state.report.here.offers.clone(),
                may_run: state.may_run.clone(),
            })
        };
        self.nodes.iter().filter_map(node).collect()
    }

    pub(super) fn plan<'a>(
        &'a self,
        current_schedule: &'a Services,
        nodes: &'a [Node],
        rolling: Option<&'a RollingRestart>,
    ) -> Plan<'a> {
        let with_offers = |node: &'a Node| Some((node, &self.nodes.get(&node.key)?.applications));
        Plan {
            current_schedule,
            nodes: nodes.iter().filter_map(with_offers).collect(),
            rolling,
        }
    }

    /// Adds the replicated applications to the schedule `next`.
    pub(super) fn plan_applications(
        &mut self,
        current_schedule: &Services,
        nodes: &[Node],
        rolling: Option<&RollingRestart>,
        next: &mut Services,
        count_max: usize,
    ) {
        let requests = self
            .moves
            .iter()
            .map(|(name, (key, _))| (name.clone(), *key));
        let planned = self
            .plan(current_schedule, nodes, rolling)
            .next(&requests.collect());
        let planned = postpone_replacements(current_schedule, planned);
        self.moves.retain(|name, (key, at)| {
            if planned.get(name).is_some_and(BTreeSet::is_empty)
                && nodes.iter().any(|node| node.may_run.contains(name))
            {
                *at = Instant::now();
            }
            at.elapsed() < MOVE_TIMEOUT
                && planned.get(name).is_none_or(|nodes| !nodes.contains(key))
        });
        self.failovers.retain(|name, _| planned.contains_key(name));
        for (name, chosen) in planned {
            let is_lost = |key: &&NodeKey| nodes.iter().all(|node| node.key != **key);
            if let Some(lost) = current_schedule
                .get(&name)
                .and_then(BTreeSet::first)
                .filter(is_lost)
            {
                self.failovers
                    .insert(name.clone(), (*lost, runtime::unix_ms()));
            }
            if next.len() < count_max {
                next.entry(name).or_insert(chosen);
            }
        }
    }

    /// Records a request to move an application. Returns false if the node does not offer it.
    pub(super) fn request_move(&mut self, name: String, key: NodeKey) -> bool {
        let is_offered = self
            .nodes
            .get(&key)
            .is_some_and(|state| state.offers(&name));
        self.moves
            .extend(is_offered.then(|| (name, (key, Instant::now()))));
        is_offered
    }

    /// The node that still serves an application that is assigned to no node.
    pub(super) fn handover_source(&self, schedule: &Services, name: &str) -> Option<NodeKey> {
        schedule.get(name).filter(|nodes| nodes.is_empty())?;
        self.nodes.iter().find_map(|(key, state)| {
            let is_serving = state.applications.offer(name)?.activity == Activity::Serving;
            (is_serving && state.at.elapsed() < REPORT_TIMEOUT).then_some(*key)
        })
    }

    /// Whether a node still has the volume of an application that is assigned to no node.
    pub(super) fn is_releasing(&self, schedule: &Services, key: &NodeKey) -> bool {
        let state = self
            .nodes
            .get(key)
            .filter(|state| state.at.elapsed() < REPORT_TIMEOUT);
        state
            .iter()
            .flat_map(|state| &state.applications.offers)
            .any(|offer| {
                offer.activity != Activity::Standby
                    && schedule.get(&offer.name).is_some_and(BTreeSet::is_empty)
            })
    }

    /// Whether the restart of a node must wait, because its applications do not serve elsewhere yet.
    pub(super) fn awaits_moves(
        &mut self,
        key: &NodeKey,
        stored: &Schedule,
        roster: &Roster,
    ) -> bool {
        let leaving = self.leaving_applications(key, stored, roster);
        let nodes = self.nodes.iter();
        for (node, state) in nodes.filter(|(_, state)| state.at.elapsed() < REPORT_TIMEOUT) {
            for offer in &state.applications.offers {
                let is_leaving = node == key && leaving.contains(&offer.name);
                let is_serving = offer.activity == Activity::Serving;
                // One that did not serve here may never serve elsewhere.
                if is_leaving && (is_serving || self.departures.contains_key(&offer.name)) {
                    self.departures.insert(offer.name.clone(), Instant::now());
                } else if is_serving {
                    self.departures.remove(&offer.name);
                }
            }
        }
        self.departures
            .retain(|_, at| at.elapsed() < ARRIVAL_TIMEOUT);
        // A new leader may not know the standbys yet.
        !self.is_complete(roster) || !leaving.is_empty() || !self.departures.is_empty()
    }

    /// The applications that still run on the restarting node, and that the plan moves away.
    fn leaving_applications(
        &self,
        key: &NodeKey,
        stored: &Schedule,
        roster: &Roster,
    ) -> BTreeSet<String> {
        let nodes = self.reported_nodes(roster, &stored.draining);
        let plan = self.plan(&stored.services, &nodes, stored.rolling.as_ref());
        let is_unassigned = |name: &str| stored.services.get(name).is_some_and(BTreeSet::is_empty);
        let own = plan.nodes.iter().filter(|(node, _)| node.key == *key);
        own.flat_map(|(_, all)| &all.offers)
            .filter(|offer| offer.activity != Activity::Standby)
            .filter(|offer| is_unassigned(&offer.name) || plan.has_successor(offer))
            .map(|offer| offer.name.clone())
            .collect()
    }

    /// The state of the applications that some node offers.
    pub(super) fn applications(
        &self,
        current_schedule: &Services,
        nodes: &[Node],
        roster: &Roster,
    ) -> Vec<ApplicationStatus> {
        let mut all = self
            .plan(current_schedule, nodes, None)
            .status(|key| roster.name_of(key));
        for status in &mut all {
            let failover = self.failovers.get(&status.name);
            status.last_failover = failover.map(|(key, at_ms)| (roster.name_of(key), *at_ms));
        }
        all
    }

    /// All members, with their current reports.
    pub(super) fn members<'a>(&'a self, roster: &'a Roster) -> Vec<Member<'a>> {
        let now = Instant::now();
        let member = |entry: &'a NodeEntry| {
            let state = self.nodes.get(&entry.key);
            let fresh = state.filter(|state| now - state.at < REPORT_TIMEOUT);
            Member {
                entry,
                report: fresh.map(|state| &state.report),
            }
        };
        roster.members().map(member).collect()
    }

    /// Records why the rolling restart waits, and returns the time since its last progress.
    pub(super) fn record_wait(&mut self, rolling: Option<&RollingRestart>, why: &str) -> Duration {
        let now = Instant::now();
        self.restart_progress = rolling.map(|rolling| {
            let since = match &self.restart_progress {
                Some((known, since, _)) if known == rolling => *since,
                _ => now,
            };
            (rolling.clone(), since, why.to_owned())
        });
        let waited = self
            .restart_progress
            .as_ref()
            .map(|(_, since, _)| now - *since);
        waited.unwrap_or_default()
    }

    /// The reason why the rolling restart waits.
    pub(super) fn wait_reason(&self) -> &str {
        self.restart_progress.as_ref().map_or("", |(_, _, why)| why)
    }
}
