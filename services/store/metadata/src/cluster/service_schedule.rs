//! Placed services (services that run on some nodes only), drains, and rolling restarts.
//!
//! 1. Each second, this node sends a report to the leader of shard 0.
//! 2. The leader responds with the services that this node must run. It plans them with
//!    `service_plan.rs` and `rolling_restart.rs`, and keeps the plan in shard 0.
//! 3. This node passes the response to its orchestrator.
//!
//! The response in step 2 is a lease ([`protocol::schedule`]). The leader confirms its leadership
//! after the report was sent, and remembers which services each node may run, and until when. A new
//! leader does not know the leases that its predecessor granted. They all predate its election, so
//! it schedules nothing until they have expired. A standalone node is its own leader, and waits for
//! no other node.

use crate::block_store;
use crate::cluster::rolling_restart::{ClusterView, Step};
use crate::cluster::service_plan;
use crate::proposer::{Failure, Leader, Proposer};
use metadata_raft::Error;
use metadata_raft::{Consensus, Group, raft_id_of};
use metadata_state::{
    ABORT_REASON_BYTES_MAX, AnyChange, RollingRestart, SCHEDULED_MAX, ScheduleChange,
};
use node_table::NodeTable;
use orchestrator::Orchestrator;
use protocol::applications::{Activity, Assignment, LocalApplications};
use protocol::block::Blocks;
use protocol::cluster::{NodeKey, Roster};
use protocol::metadata::{MetadataError, Reply};
use protocol::peers::PeersAnswer;
use protocol::schedule::{
    LEASE_MS, LedShard, LocalServices, PLACED_MAX, REPORT_INTERVAL_MS, Report, RollingReport,
    ScheduleReport, ServiceAssignment,
};
use runtime::Link;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

mod applications;
mod node_table;
mod orchestrator;
#[cfg(test)]
mod tests;

pub(crate) use applications::AppSpawner;

/// The interval at which this node reports, and at which the leader plans.
const REPORT_INTERVAL: Duration = Duration::from_millis(REPORT_INTERVAL_MS);
/// The report interval during the first [`HANDOVER_TIME`] after a schedule change. A handover takes
/// several reports, and its clients wait meanwhile.
const HANDOVER_INTERVAL: Duration = Duration::from_millis(100);
const HANDOVER_TIME: Duration = Duration::from_secs(5);

/// The leader discovery timeout for one report.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for calls to local services.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for one step of a rolling restart. Exceeding it aborts the restart. It is longer
/// than a node takes to start and to catch up.
const STEP_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// A warning is logged after this many consecutive failed reports. An isolated failure is normal,
/// and so are a few failures while a node is being admitted.
const FAILURES_TO_WARN: u32 = 5;
/// The maximum number of attempts to update the schedule when concurrent changes conflict.
const ATTEMPTS_MAX: usize = 8;

type StoredSchedule = metadata_state::Schedule;

/// This node's part of the scheduler.
pub(crate) struct ServiceSchedule {
    proposer: Rc<Proposer>,
    orchestrator: Orchestrator,
    pub(crate) app_spawner: AppSpawner,
    blocks: Link<Blocks>,
    /// The last assignment, and when it changed.
    assignment: RefCell<Option<(ServiceAssignment, Instant)>>,
    /// A random ID of this process, which distinguishes its reports from those before a restart.
    life: u64,
    reports: Cell<u64>,
    /// The last report, if it was answered.
    answered: Cell<Option<(Report, LocalApplications)>>,
    /// Node reports and leases, tracked while this node is the leader.
    node_table: RefCell<NodeTable>,
}

impl ServiceSchedule {
    pub(crate) fn new(
        proposer: Rc<Proposer>,
        orchestrator: Link<protocol::schedule::Schedule>,
        app_spawner: AppSpawner,
        blocks: Link<Blocks>,
    ) -> Result<Self, Error> {
        Ok(Self {
            proposer,
            orchestrator: Orchestrator::new(orchestrator),
            app_spawner,
            blocks,
            assignment: RefCell::default(),
            life: runtime::random_u64(),
            reports: Cell::new(0),
            answered: Cell::new(None),
            node_table: RefCell::default(),
        })
    }

    /// Reports and plans until the service ends.
    pub(crate) async fn run(&self) {
        let mut failures = 0_u32;
        let mut has_no_offers = false;
        loop {
            self.proposer.tick(self.interval()).await;
            if has_no_offers
                && self.proposer.is_only_node()
                && !self.orchestrator.has_offers().await
                && !self.app_spawner.has_offers().await
            {
                continue;
            }
            if self.proposer.registry().is_leader()
                && let Err(Failure::Failed(error)) = self.plan().await
            {
                runtime::warn!("scheduling failed: {error}");
            }
            match self.report().await {
                Ok(here) => {
                    has_no_offers = here.offers.is_empty();
                    failures = 0;
                }
                Err(why) => {
                    failures = failures.saturating_add(1);
                    if failures == FAILURES_TO_WARN {
                        runtime::warn!("cannot get this node's service assignment: {why}");
                    }
                }
            }
        }
    }

    fn interval(&self) -> Duration {
        let changed = self.assignment.borrow().as_ref().map(|(_, at)| *at);
        match changed.is_some_and(|at| at.elapsed() < HANDOVER_TIME) {
            true => HANDOVER_INTERVAL,
            false => REPORT_INTERVAL,
        }
    }

    fn record_assignment(&self, new: &ServiceAssignment) {
        let mut last = self.assignment.borrow_mut();
        let has_services = !new.services.is_empty() || !new.elsewhere.is_empty();
        if last.as_ref().map_or(has_services, |(old, _)| old != new) {
            *last = Some((new.clone(), Instant::now()));
        }
    }

    /// Keeps the short interval while a node serves an application that is not among its `services`
    /// any more, because that application can stop at any moment.
    fn follow_handover(&self, applications: &LocalApplications, services: &[String]) {
        let mut offers = applications.offers.iter();
        if offers.any(|one| one.activity == Activity::Serving && !services.contains(&one.name))
            && let Some((_, changed_at)) = &mut *self.assignment.borrow_mut()
        {
            *changed_at = Instant::now();
        }
    }

    /// Sends one report, and passes the response to the orchestrator and to `app-spawner`.
    async fn report(&self) -> Result<LocalServices, String> {
        let until_ms = runtime::since_boot_ms() + LEASE_MS;
        let here = self.orchestrator.state().await?;
        let mut report = Report {
            life: self.life,
            number: self.reports.get(),
            here: here.clone(),
            leads: self.leads(),
            behind: self.under_replicated_blocks().await,
        };
        let applications = self.app_spawner.call(None).await?;
        // An unchanged report keeps its number, so that it can be sent in short form.
        let answered = self.answered.take();
        if answered.is_none_or(|last| last.0 != report || last.1 != applications) {
            report.number += 1;
            self.reports.set(report.number);
        }
        let assignment = self.ask(report.clone(), applications.clone()).await?;
        self.follow_handover(&applications, &assignment.services);
        self.answered.set(Some((report, applications)));
        self.record_assignment(&assignment);
        self.app_spawner
            .call(Some(Assignment {
                here: assignment.services.clone(),
                elsewhere: assignment.elsewhere.clone(),
                until_ms,
            }))
            .await?;
        self.orchestrator.assign(assignment, until_ms).await?;
        Ok(here)
    }

    async fn ask(
        &self,
        report: Report,
        applications: LocalApplications,
    ) -> Result<ServiceAssignment, String> {
        let registry = self.proposer.registry();
        let until = Instant::now() + SEARCH_TIMEOUT;
        // Not `all_support`: the release of a new member is unknown for a moment, and a report
        // without the applications stops them.
        let has_old_member = self.proposer.has_member_before(protocol::release::V0_3);
        let call = applications::report_call(report.clone(), &applications, has_old_member);
        let found = self.proposer.ask_leader(registry, &call, true, until);
        let answer = match timeout(2 * SEARCH_TIMEOUT, found).await {
            Ok(Ok(Leader::Here)) => {
                let own = self.proposer.store().raft_id();
                self.handle_report(own, report, applications).await
            }
            Ok(Ok(Leader::Answer(answer))) => answer,
            Ok(Err(error)) => return Err(error.to_string()),
            Err(_) => return Err("the leader of shard 0 is not responding".into()),
        };
        match answer {
            PeersAnswer::Orders(assignment) => Ok(assignment),
            PeersAnswer::Refused(why) => Err(why),
            _ => Err("shard 0 has no leader".into()),
        }
    }

    fn leads(&self) -> Vec<LedShard> {
        let groups = self.proposer.groups().iter();
        groups
            .filter(|group| group.is_leader())
            .map(led_shard)
            .collect()
    }

    /// The number of under-replicated blocks. The block-store is asked only during a rolling
    /// restart.
    async fn under_replicated_blocks(&self) -> u64 {
        let stored = metadata_state::schedule(self.proposer.registry().rows());
        if stored.is_ok_and(|stored| stored.rolling.is_none()) {
            return 0;
        }
        match timeout(LOCAL_TIMEOUT, block_store::usage(&self.blocks)).await {
            Ok(Ok(usage)) => usage.behind,
            _ => u64::MAX,
        }
    }

    /// On the leader: receives a node's report, and responds with the services that the node
    /// must run.
    pub(crate) async fn handle_report(
        &self,
        node: u64,
        report: Report,
        applications: LocalApplications,
    ) -> PeersAnswer {
        let registry = self.proposer.registry();
        // Confirms that this node still leads, after the report was sent.
        let Ok(rows) = registry.read().await else {
            let leader = registry.recent_leader();
            return PeersAnswer::NotLeader { leader };
        };
        let refused = |why: &str| PeersAnswer::Refused(why.into());
        // There is no await between reading the schedule and recording the services that the node
        // may run. So the planner sees both or neither.
        let (stored, roster) = match (metadata_state::schedule(rows), metadata_state::roster(rows))
        {
            (Ok(stored), Ok(Some(roster))) => (stored, roster),
            (Ok(_), Ok(None)) => return refused("the cluster is not initialised yet"),
            (Err(error), _) | (_, Err(error)) => return refused(&error.to_string()),
        };
        let mut members = roster.members();
        let Some(entry) = members.find(|entry| raft_id_of(&entry.key) == node) else {
            return refused("this node is not a member of the cluster");
        };
        let mut node_table = self.node_table.borrow_mut();
        node_table.observe(registry.term(), self.proposer.is_only_node());
        let own = BTreeSet::from([entry.key]);
        let (mut services, mut elsewhere) = (Vec::new(), Vec::new());
        for (service, nodes) in &stored.services {
            let mut offers = report.here.offers.iter();
            let is_offered = offers.any(|offer| offer.service == *service)
                || applications.offer(service).is_some();
            match is_offered && nodes.contains(&entry.key) {
                true => services.push(service.clone()),
                // Includes services that this node does not offer, because their clients may be
                // here.
                false => {
                    let mut others = nodes - &own;
                    let source = node_table.handover_source(&stored.services, service);
                    others.extend(source.filter(|key| *key != entry.key));
                    elsewhere.push((service.clone(), names_of(&roster, &others)));
                }
            }
        }
        self.follow_handover(&applications, &services);
        let restarted = report.here.restarted;
        if !node_table.record_report(entry.key, report, applications, &services) {
            return refused("a later report has already arrived");
        }
        PeersAnswer::Orders(ServiceAssignment {
            services,
            elsewhere,
            restart: stored
                .restart_of(&entry.key)
                .filter(|number| *number > restarted),
        })
    }

    /// Confirms that this node leads, and waits for the nodes' first reports. A new leader would
    /// otherwise answer as if all nodes were offline.
    async fn await_reports(&self) -> Result<(), Failure> {
        let registry = self.proposer.registry();
        loop {
            let roster = metadata_state::roster(self.proposer.read(registry).await?)?;
            let is_alone = self.proposer.is_only_node();
            self.node_table
                .borrow_mut()
                .observe(registry.term(), is_alone);
            if roster.is_none_or(|roster| self.node_table.borrow().is_complete(&roster)) {
                return Ok(());
            }
            tokio::time::sleep(HANDOVER_INTERVAL).await;
        }
    }

    /// On the leader: plans the next schedule, and commits it if it differs from the current one.
    async fn plan(&self) -> Result<(), Failure> {
        let registry = self.proposer.registry();
        let rows = self.proposer.read(registry).await?;
        let stored = metadata_state::schedule(rows)?;
        let Some(roster) = metadata_state::roster(rows)? else {
            return Ok(());
        };
        let next = {
            let mut node_table = self.node_table.borrow_mut();
            node_table.observe(registry.term(), self.proposer.is_only_node());
            self.next_schedule(&mut node_table, &stored, &roster)
        };
        if next == stored {
            return Ok(());
        }
        match self.put(&next).await {
            Ok(()) => log_changes(&stored, &next, &roster),
            // Another change, such as a drain, was committed first. The next round sees it.
            Err(Failure::Failed(MetadataError::Refused(_))) => {}
            Err(failure) => return Err(failure),
        }
        Ok(())
    }

    fn next_schedule(
        &self,
        node_table: &mut NodeTable,
        stored: &StoredSchedule,
        roster: &Roster,
    ) -> StoredSchedule {
        let mut next = stored.clone();
        next.draining
            .retain(|key| roster.members().any(|node| node.key == *key));
        if let Some(nodes) = node_table.nodes(roster, &next.draining) {
            let planned = service_plan::next(&stored.services, &nodes);
            next.services = service_plan::postpone_replacements(&stored.services, planned);
            let rolling = restart_to_prepare(stored, self.proposer.store().raft_id());
            // The release of a new member is unknown for a moment, which must not stop anything.
            let is_supported =
                stored.needs_release_0_4() || self.proposer.all_support(protocol::release::V0_4);
            let count_max = if is_supported {
                SCHEDULED_MAX
            } else {
                PLACED_MAX
            };
            node_table.plan_applications(
                &stored.services,
                &nodes,
                rolling,
                &mut next.services,
                count_max,
            );
        }
        let Some(rolling) = &stored.rolling else {
            node_table.record_wait(None, "");
            return next;
        };
        if rolling
            .now
            .is_some_and(|key| node_table.is_releasing(&stored.services, &key))
        {
            // The flushes of a handover have their own time limits.
            node_table.record_wait(None, "");
        }
        let must_hand_over =
            |key: &NodeKey| !rolling.is_ordered && node_table.awaits_moves(key, stored, roster);
        let step = match rolling.now.filter(must_hand_over) {
            Some(key) => Step::Wait(format!(
                "the applications of {} are moving",
                roster.name_of(&key)
            )),
            None => self.cluster_view(node_table, stored, roster).next(rolling),
        };
        match step {
            Step::Advance(rolling) => next.rolling = Some(rolling),
            Step::Finish => next.rolling = None,
            Step::Wait(why) => {
                if node_table.record_wait(Some(rolling), &why) >= STEP_TIMEOUT {
                    next.rolling = None;
                    let mut why = format!("the rolling restart has stopped: {why}");
                    why.truncate(why.floor_char_boundary(ABORT_REASON_BYTES_MAX));
                    next.stopped = Some(why);
                }
            }
        }
        next
    }

    fn cluster_view<'a>(
        &self,
        node_table: &'a NodeTable,
        stored: &'a StoredSchedule,
        roster: &'a Roster,
    ) -> ClusterView<'a> {
        let shards = self.proposer.groups().len();
        ClusterView {
            schedule: stored,
            members: node_table.members(roster),
            shards: u16::try_from(shards).unwrap_or(u16::MAX),
        }
    }

    /// Commits a schedule that was derived from the current version.
    async fn put(&self, next: &StoredSchedule) -> Result<(), Failure> {
        let next = StoredSchedule {
            version: next.version.saturating_add(1),
            ..next.clone()
        };
        let change = AnyChange::Schedule(ScheduleChange { next });
        let registry = self.proposer.registry();
        self.proposer.propose_locally(registry, change).await?;
        Ok(())
    }

    /// Applies `change` to the schedule, and tries again if another change was committed first.
    async fn change(
        &self,
        change: impl Fn(&mut StoredSchedule, &Roster) -> Result<(), MetadataError>,
    ) -> Result<Reply, Failure> {
        let registry = self.proposer.registry();
        let mut attempts = 0;
        loop {
            let rows = self.proposer.read(registry).await?;
            let stored = metadata_state::schedule(rows)?;
            let roster = metadata_state::roster(rows)?.ok_or(MetadataError::NoSuchNode)?;
            let mut next = stored.clone();
            change(&mut next, &roster)?;
            if next == stored {
                return self.status().await;
            }
            attempts += 1;
            match self.put(&next).await {
                Err(Failure::Failed(MetadataError::Refused(_))) if attempts < ATTEMPTS_MAX => {}
                done => {
                    done?;
                    return self.status().await;
                }
            }
        }
    }

    /// See [`protocol::metadata::Operation::Drain`].
    pub(crate) async fn drain(&self, key: NodeKey, draining: bool) -> Result<Reply, Failure> {
        self.change(|stored, roster| {
            roster.member(&key).ok_or(MetadataError::NoSuchNode)?;
            match draining {
                true => stored.draining.insert(key),
                false => stored.draining.remove(&key),
            };
            Ok(())
        })
        .await
    }

    /// See [`protocol::metadata::Operation::RestartRolling`].
    pub(crate) async fn restart(&self) -> Result<Reply, Failure> {
        if self.proposer.is_alone() {
            let why = "a rolling restart needs several nodes; use `restart SERVICE`";
            return Err(MetadataError::Refused(why.into()).into());
        }
        self.await_reports().await?;
        self.change(|stored, roster| {
            if stored.rolling.is_some() {
                return Ok(());
            }
            let node_table = self.node_table.borrow();
            let cluster_view = self.cluster_view(&node_table, stored, roster);
            for node in roster.members() {
                cluster_view
                    .check_quorum_without(node)
                    .map_err(MetadataError::Refused)?;
            }
            stored.restarts = stored.restarts.saturating_add(1);
            stored.rolling = Some(RollingRestart::default());
            stored.stopped = None;
            Ok(())
        })
        .await
    }

    /// See [`protocol::metadata::Operation::Schedule`].
    pub(crate) async fn status(&self) -> Result<Reply, Failure> {
        let rows = self.proposer.read(self.proposer.registry()).await?;
        let stored = metadata_state::schedule(rows)?;
        let Some(roster) = metadata_state::roster(rows)? else {
            return Ok(Reply::Schedule(ScheduleReport::default()));
        };
        let node_table = self.node_table.borrow();
        let cluster_view = self.cluster_view(&node_table, &stored, &roster);
        let rolling = stored.rolling.as_ref().map(|rolling| RollingReport {
            done: names_of(&roster, &rolling.done),
            now: rolling.now.map(|key| roster.name_of(&key)),
            next: cluster_view
                .remaining(rolling)
                .iter()
                .map(|node| node.name.clone())
                .collect(),
            waits: node_table.wait_reason().to_owned(),
        });
        let services = stored.services.iter();
        Ok(Reply::Schedule(ScheduleReport {
            services: services
                .map(|(service, nodes)| (service.clone(), names_of(&roster, nodes)))
                .collect(),
            draining: names_of(&roster, &stored.draining),
            rolling,
            stopped: stored.stopped,
        }))
    }
}

/// The rolling restart for which this leader moves applications. One that is about to restart leaves
/// the moves to its successor, which could finish none during its first lease.
fn restart_to_prepare(stored: &StoredSchedule, leader: u64) -> Option<&RollingRestart> {
    let rolling = stored.rolling.as_ref();
    rolling.filter(|rolling| rolling.now.is_none_or(|key| raft_id_of(&key) != leader))
}

fn led_shard(group: &Rc<Group>) -> LedShard {
    let members = group.members();
    let mut led = LedShard {
        shard: group.number(),
        term: group.term(),
        voters: Vec::new(),
        caught_up: Vec::new(),
        settled: false,
    };
    if let Some(members) = members {
        let voters: BTreeSet<u64> = members.voters.iter().flatten().copied().collect();
        led.settled = members.voters.len() == 1;
        led.caught_up = members.caught_up.intersection(&voters).copied().collect();
        led.voters = voters.into_iter().collect();
    }
    led
}

/// The names of nodes. A node that has left is shown by its key.
fn names_of(roster: &Roster, keys: &BTreeSet<NodeKey>) -> Vec<String> {
    keys.iter().map(|key| roster.name_of(key)).collect()
}

/// Logs a change of the schedule.
fn log_changes(stored: &StoredSchedule, next: &StoredSchedule, roster: &Roster) {
    for (service, nodes) in &next.services {
        if stored.services.get(service) != Some(nodes) {
            match names_of(roster, nodes).as_slice() {
                [] => runtime::info!("{service} is waiting for a node"),
                names => runtime::info!("scheduled {service} on {}", names.join(", ")),
            }
        }
    }
    match (&stored.rolling, &next.rolling, &next.stopped) {
        (Some(before), Some(after), _) if before.now != after.now => {
            if let Some(name) = after.now.map(|key| roster.name_of(&key)) {
                runtime::info!("rolling restart: restarting {name}");
            }
        }
        (Some(_), None, Some(why)) => runtime::error!("{why}"),
        (Some(_), None, None) => runtime::info!("rolling restart: complete"),
        _ => {}
    }
}
