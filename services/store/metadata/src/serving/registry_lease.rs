//! The registry lease: a node uses its own copy of the registry only while it holds a lease. So
//! once the revocation of a permission is acknowledged, it applies on every node.
//!
//! Every node with capacity has a copy of the rows of shard 0. It answers from this copy, and
//! authorizes calls against it. The *leader* is the leader of shard 0. A *holder* is a node with a
//! lease.
//!
//! # How a node gets a lease
//! 1. Each second, the node sends the leader the revision of its copy.
//! 2. The leader confirms that it still leads, and grants the lease if this revision is the current
//!    one. Its own copy is always current.
//! 3. The lease expires [`LEASE_MS`] after the node *sent* its request.
//!
//! During a series of changes, the revision is never current when the request arrives. So a node
//! that has the revision of its previous request becomes a holder for [`RENEW_INTERVAL`], and is
//! asked to confirm the current revision. If it does so in that time, it gets the lease: its copy
//! has all earlier changes, and all later ones wait for it.
//!
//! # How the leader acknowledges a registry change
//! 1. The leader commits the change, which raises the revision.
//! 2. The leader asks each holder to confirm the new revision. A holder confirms when its copy has
//!    this revision, and every write that it admitted under an older one has ended.
//! 3. The leader waits until each holder has confirmed, or its lease has expired.
//! 4. If a lease has expired without a confirmation, a write that was admitted under it may still
//!    be in the log of a shard that its holder led. So every shard commits an empty entry. After
//!    that, every write that was in a log has taken effect, or never will.
//! 5. The leader acknowledges the change.
//!
//! A write that has not reached a log by step 4 fails for lack of a lease: its node checks
//! [`RegistryLease::is_held`] again at the last moment, and a group that has lost its leader
//! accepts nothing.
//!
//! # Special cases
//! - A new leader does not know the leases that its predecessor granted. All of them were requested
//!   before it became leader. So at its first change it waits until they have expired, and then
//!   takes step 4.
//! - A leader that is replaced after step 1 does not know the leases that its successor grants.
//!   Those for an older revision were requested before the commit. So it also waits until they have
//!   expired, and then takes step 4. A planned transfer avoids this delay by pausing changes first.
//! - Clocks may run at rates that differ by [`MARGIN_PERCENT`] percent.
//! - A standalone node needs no lease.

use crate::error::unavailable;
use crate::proposer::{Failure, Leader, Proposer, search_deadline, unexpected};
use metadata_raft::{Consensus, Group, Shard};
use protocol::metadata::scope::members::{APPLICATION_PREFIX, IDENTITY_PREFIX};
use protocol::metadata::{Call, Change, MetadataError, Operation, ROLE_PREFIX, Reply, scope};
use protocol::peers::{LEASE_MS, PeersAnswer, PeersCall, RENEWAL_INTERVAL_MS};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{Mutex, Notify, RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::time::{Instant, timeout, timeout_at};

const LEASE: Duration = Duration::from_millis(LEASE_MS);
const RENEW_INTERVAL: Duration = Duration::from_millis(RENEWAL_INTERVAL_MS);
/// The leader's safety margin on the duration of a lease, in percent.
const MARGIN_PERCENT: u64 = 10;
const LEASE_WITH_MARGIN: Duration = Duration::from_millis(LEASE_MS * (100 + MARGIN_PERCENT) / 100);
/// The time between two attempts to get a lease.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long a call waits for the lease, or for a revision that its caller already knows.
const WAIT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a transfer waits for changes. A change waits for one lease at most, unless it fails.
const PAUSE_TIMEOUT: Duration = LEASE_WITH_MARGIN.saturating_add(Duration::from_secs(1));

/// This node's lease. On the leader of shard 0, also the leases of the other nodes.
pub(crate) struct RegistryLease {
    proposer: Rc<Proposer>,
    /// Each bucket write holds a read lock from its revision check until it completes. Before the
    /// node confirms a revision, it takes the lock exclusively once. After that, no write that was
    /// admitted under an older revision is in progress.
    admitted_writes: RwLock<()>,
    /// The number of drains of these writes that have begun.
    drains: Cell<u64>,
    /// The number of the last complete drain. Locked during a drain.
    last_drain: Mutex<u64>,
    /// Each change of the registry holds a read lock until it is acknowledged.
    changes: RwLock<()>,
    /// Locked while the leader asks for confirmations, so that waiting changes share the next round.
    confirming: Mutex<()>,
    /// When this node's lease expires.
    until: Cell<Option<Instant>>,
    renewed: Notify,
    /// Whether this node's copy was empty when the service started.
    started_empty: bool,
    /// Every write that was admitted under a revision before this one has ended.
    drained_revision: Cell<Option<u64>>,
    leases: RefCell<Leases>,
    /// When this node last forwarded a change that does not raise the revision.
    untracked_change_at: Cell<Option<Instant>>,
}

/// The leases, as the leader of shard 0 knows them.
#[derive(Default)]
struct Leases {
    /// The current leadership term.
    term: u64,
    /// Until this moment, leases of an earlier leader may be valid.
    unknown_until: Option<Instant>,
    /// Whether the holder of an earlier leader's lease may have left writes in the logs.
    may_have_pending_writes: bool,
    holders: BTreeMap<u64, Holder>,
    /// The leader's revision at the last request of each node.
    requested_at: BTreeMap<u64, u64>,
    /// The nodes that get no lease, because they are about to lose their copy.
    retired: BTreeSet<u64>,
}

struct Holder {
    name: String,
    /// Its copy has this revision, and every write that it admitted under an older one has ended.
    confirmed: u64,
    until: Instant,
}

impl Leases {
    /// Adds or updates a holder. Requests can overtake each other, so no value decreases.
    fn extend(&mut self, id: u64, name: &str, confirmed: u64, until: Instant) {
        let old = self.holders.get(&id);
        let holder = Holder {
            name: name.into(),
            confirmed: old.map_or(confirmed, |old| old.confirmed.max(confirmed)),
            until: old.map_or(until, |old| old.until.max(until)),
        };
        self.holders.insert(id, holder);
    }
}

impl RegistryLease {
    pub(crate) fn new(proposer: Rc<Proposer>) -> Self {
        Self {
            started_empty: proposer.registry().revision() == 0,
            proposer,
            admitted_writes: RwLock::new(()),
            drains: Cell::new(0),
            last_drain: Mutex::new(0),
            changes: RwLock::new(()),
            confirming: Mutex::new(()),
            until: Cell::new(None),
            renewed: Notify::new(),
            drained_revision: Cell::new(None),
            leases: RefCell::default(),
            untracked_change_at: Cell::new(None),
        }
    }

    /// Whether this node may use its copy of the registry.
    pub(crate) fn is_held(&self) -> bool {
        let is_valid = || self.expiry().is_some_and(|until| Instant::now() < until);
        self.proposer.store().is_alone() || is_valid()
    }

    /// Whether this node is still filling an empty copy, as after it has joined or has lost its
    /// files. Until its first lease, the copy may show any state in the cluster's history.
    pub(crate) fn is_filling_copy(&self) -> bool {
        self.started_empty && self.expiry().is_none() && !self.proposer.store().is_alone()
    }

    /// When the latest lease expires. The first node of a new cluster has an implicit lease, which
    /// starts at the last moment when it was standalone.
    fn expiry(&self) -> Option<Instant> {
        let first = || Some(self.proposer.store().standalone_until()? + LEASE);
        self.until.get().or_else(first)
    }

    /// Whether this node's copy may answer this read of the registry. Changes of the vault and of
    /// backup times do not raise the revision, so the copy may not have one that this node has just
    /// forwarded, or one that removes a right.
    pub(crate) fn covers(&self, read: &Operation) -> bool {
        if let Operation::LookUp { lookups } = read {
            return self.is_held() && lookups.iter().all(|one| self.covers(&one.to_operation()));
        }
        if decides_access(read) {
            return false;
        }
        let is_untracked = matches!(
            read,
            Operation::VaultEntry { .. }
                | Operation::ListVault { .. }
                | Operation::SumApplicationRevisions
                | Operation::BackupTimes
        );
        let is_recent = |at: Instant| at.elapsed() < LEASE;
        self.is_held() && !(is_untracked && self.untracked_change_at.get().is_some_and(is_recent))
    }

    /// Records that a call to the leader has ended, for [`Self::covers`].
    pub(crate) fn record_forwarded(&self, operation: &Operation) {
        if let Operation::Change(
            Change::PutVaultEntry(_) | Change::DeleteVaultEntry { .. } | Change::NoteBackup,
        ) = operation
        {
            self.untracked_change_at.set(Some(Instant::now()));
        }
    }

    /// The rows of shard 0, read by its leader or under the lease.
    pub(crate) async fn registry(&self) -> Result<&Shard, Failure> {
        let registry = self.proposer.registry();
        if !registry.is_leader() && self.is_held() {
            return Ok(registry.rows());
        }
        self.proposer.read(registry).await
    }

    /// Admits a write. The caller keeps the guard from its check of the revision to the end of the
    /// write.
    pub(crate) async fn admit(&self) -> RwLockReadGuard<'_, ()> {
        self.admitted_writes.read().await
    }

    /// Waits up to [`WAIT_TIMEOUT`] for the lease, and for a revision that the caller has seen on
    /// another node. The caller must check both again afterwards.
    ///
    /// A call with revision 0 relies on no cached permission, and needs no lease. It does not wait,
    /// because a gateway or a node without a majority would wait in vain.
    pub(crate) async fn wait_for_revision(&self, revision: u64) {
        let revision = revision & !Call::ONE_BUCKET;
        if revision != 0 {
            self.wait_for_copy(revision).await;
        }
    }

    /// Waits up to [`WAIT_TIMEOUT`] for the lease, before work on this node's copy.
    pub(crate) async fn wait_until_held(&self) {
        self.wait_for_copy(0).await;
    }

    async fn wait_for_copy(&self, revision: u64) {
        let registry = self.proposer.registry();
        let ready = async {
            loop {
                let (renewed, revised) = (self.renewed.notified(), registry.wait_for_revision());
                if self.is_held() && registry.revision() >= revision {
                    return;
                }
                tokio::select! {
                    () = renewed => {}
                    () = revised => {}
                }
            }
        };
        if !self.is_held() || registry.revision() < revision {
            // If the wait times out, the call is refused.
            let _ = timeout(WAIT_TIMEOUT, ready).await;
        }
    }

    /// Renews this node's lease until the service ends.
    pub(crate) async fn run(&self) {
        self.proposer.store().wait_for_other_members().await;
        let registry = self.proposer.registry();
        loop {
            let sent = Instant::now();
            let next_tick = self.proposer.tick(RENEW_INTERVAL).deadline();
            let renewed = self.renew(registry).await;
            if renewed {
                self.until.set(Some(sent + LEASE));
                self.renewed.notify_waiters();
            }
            let next = if renewed {
                next_tick
            } else {
                sent + RETRY_DELAY
            };
            tokio::select! {
                () = tokio::time::sleep_until(next) => {}
                () = registry.wait_for_leader_change() => {}
            }
        }
    }

    /// Requests a lease, and returns whether it was granted.
    async fn renew(&self, registry: &Rc<Group>) -> bool {
        let revision = registry.revision();
        if self.drained_revision.get() != Some(revision) {
            self.drain_writes().await;
            self.drained_revision.set(Some(revision));
        }
        let answer = if registry.is_leader() {
            self.lease(self.proposer.store().raft_id(), None, revision)
                .await
        } else {
            let Some(leader) = registry.leader() else {
                return false;
            };
            let call = PeersCall::Renew { revision };
            let links = self.proposer.peer_links();
            let Ok(answer) = links.call(&leader, &call, RENEW_INTERVAL).await else {
                return false;
            };
            answer
        };
        match answer {
            PeersAnswer::Leased => true,
            PeersAnswer::Behind { revision } => {
                // The missing rows are being replicated. Once they arrive, the next attempt
                // succeeds.
                let _ = timeout(RETRY_DELAY, self.wait_until_applied(registry, revision)).await;
                false
            }
            _ => false,
        }
    }

    async fn wait_until_applied(&self, registry: &Group, revision: u64) {
        loop {
            let revised = registry.wait_for_revision();
            if registry.revision() >= revision {
                return;
            }
            revised.await;
        }
    }

    /// Waits until every write that has been admitted so far has ended. Each drain delays new
    /// writes, so callers that wait at the same time share one.
    async fn drain_writes(&self) {
        let begun = self.drains.get();
        let mut last = self.last_drain.lock().await;
        if *last <= begun {
            self.drains.update(|drains| drains + 1);
            drop(self.admitted_writes.write().await);
            *last = self.drains.get();
        }
    }

    /// On the leader of shard 0: grants a lease to `holder`, whose copy has `revision`. `name` is
    /// `None` for this node.
    pub(crate) async fn lease(
        &self,
        holder: u64,
        name: Option<String>,
        revision: u64,
    ) -> PeersAnswer {
        let registry = self.proposer.registry();
        // Confirms that this node still leads, after the lease was requested.
        if registry.read().await.is_err() {
            let leader = registry.recent_leader();
            return PeersAnswer::NotLeader { leader };
        }
        self.observe(registry.term());
        let (current, until) = (registry.revision(), Instant::now() + LEASE_WITH_MARGIN);
        if self.leases.borrow().retired.contains(&holder) {
            return PeersAnswer::Refused("the node's registry replica is being removed".into());
        }
        let Some(name) = name else {
            return PeersAnswer::Leased;
        };
        let previous = self
            .leases
            .borrow_mut()
            .requested_at
            .insert(holder, current);
        let keeps_up = previous.is_some_and(|previous| (previous..current).contains(&revision));
        let is_current = revision == current
            || keeps_up && Box::pin(self.catch_up(holder, &name, revision)).await;
        if !is_current {
            return PeersAnswer::Behind { revision: current };
        }
        self.leases
            .borrow_mut()
            .extend(holder, &name, revision, until);
        PeersAnswer::Leased
    }

    /// Makes a node whose copy has `revision` a holder for a short time. Returns whether it has
    /// confirmed the current revision in that time.
    async fn catch_up(&self, id: u64, name: &str, revision: u64) -> bool {
        let (until, term) = (Instant::now() + RENEW_INTERVAL, self.leases.borrow().term);
        self.leases.borrow_mut().extend(id, name, revision, until);
        let has_confirmed = self.ask_to_confirm(id, name, until).await;
        let leases = self.leases.borrow();
        has_confirmed
            && Instant::now() < until
            && leases.term == term
            && !leases.retired.contains(&id)
    }

    /// Asks a holder to confirm the current revision before `until`. Returns whether it has.
    async fn ask_to_confirm(&self, id: u64, name: &str, until: Instant) -> bool {
        let revision = self.proposer.registry().revision();
        let (links, call) = (self.proposer.peer_links(), PeersCall::Confirm { revision });
        let answer = timeout_at(until, links.call(name, &call, LEASE_WITH_MARGIN)).await;
        let has_confirmed = matches!(answer, Ok(Ok(PeersAnswer::Done)));
        if has_confirmed && let Some(holder) = self.leases.borrow_mut().holders.get_mut(&id) {
            holder.confirmed = holder.confirmed.max(revision);
        }
        has_confirmed
    }

    /// On the leader: records its term. In a new term, an earlier leader may have granted leases
    /// that are unknown here.
    fn observe(&self, term: u64) {
        let mut leases = self.leases.borrow_mut();
        if leases.term != term {
            *leases = Leases {
                term,
                unknown_until: Some(Instant::now() + LEASE_WITH_MARGIN),
                may_have_pending_writes: true,
                ..Leases::default()
            };
        }
    }

    /// On a holder: responds once this node's copy has `revision`, and every write that it admitted
    /// under an older one has ended.
    pub(crate) async fn confirm(&self, revision: u64) -> PeersAnswer {
        let applied = self.wait_until_applied(self.proposer.registry(), revision);
        if timeout(LEASE_WITH_MARGIN, applied).await.is_err() {
            return PeersAnswer::Refused("timed out waiting for the revision".into());
        }
        self.drain_writes().await;
        PeersAnswer::Done
    }

    /// Runs a change of the registry, and waits until no node uses the registry as it was before.
    pub(crate) async fn change(
        &self,
        commit: impl AsyncFnOnce() -> Result<Reply, Failure>,
    ) -> Result<Reply, Failure> {
        let _in_progress = self.changes.read().await;
        let outcome = commit().await;
        // These errors promise nothing. Others do: "no such key" may answer a repeated deletion.
        if !matches!(
            outcome,
            Err(Failure::NotLeader(_) | Failure::Failed(MetadataError::Unavailable(_)))
        ) {
            self.propagate_change().await?;
        }
        outcome
    }

    /// Before a transfer of the leadership: waits for the changes in progress, and holds back new
    /// ones. A former leader needs seconds to acknowledge a change, and a caller of release 0.3
    /// waits for only one. `None` after [`PAUSE_TIMEOUT`].
    pub(crate) async fn pause_changes(&self) -> Option<RwLockWriteGuard<'_, ()>> {
        timeout(PAUSE_TIMEOUT, self.changes.write()).await.ok()
    }

    /// Waits until no node uses a revision before the current one.
    ///
    /// # Errors
    /// [`MetadataError::Unavailable`]: the change has taken effect, but some nodes may still use an
    /// older revision.
    async fn propagate_change(&self) -> Result<(), MetadataError> {
        self.drain_writes().await;
        if self.proposer.is_alone() {
            return Ok(());
        }
        let registry = self.proposer.registry();
        let revision = registry.revision();
        // A lease that is requested from now on includes the change, whichever leader grants it.
        let old_leases_until = Instant::now() + LEASE_WITH_MARGIN;
        let outlast_old_leases = async || {
            tokio::time::sleep_until(old_leases_until).await;
            self.settle().await
        };
        if registry.read().await.is_err() {
            // Only the leader knows the holders.
            return outlast_old_leases().await;
        }
        let term = registry.term();
        self.observe(term);
        let unknown_until = self.leases.borrow().unknown_until;
        if let Some(until) = unknown_until {
            tokio::time::sleep_until(until).await;
        }
        let unconfirmed = self.collect_confirmations(revision).await;
        if self.leases.borrow().term != term {
            // This node was elected again meanwhile, and has forgotten the holders.
            return outlast_old_leases().await;
        }
        let may_have_pending_writes = self.leases.borrow().may_have_pending_writes;
        if may_have_pending_writes || !unconfirmed.is_empty() {
            self.settle().await?;
            let mut leases = self.leases.borrow_mut();
            if leases.term == term {
                leases.may_have_pending_writes = false;
            }
            let now = Instant::now();
            leases
                .holders
                .retain(|id, holder| !(unconfirmed.contains(id) && holder.until < now));
        }
        Ok(())
    }

    /// Asks all holders to confirm the revision, until they have confirmed or their leases have
    /// expired. Returns the holders that have not confirmed.
    async fn collect_confirmations(&self, revision: u64) -> Vec<u64> {
        let _turn = self.confirming.lock().await;
        let old: Vec<(u64, String)> = {
            let leases = self.leases.borrow();
            let old = leases.holders.iter();
            old.filter(|(_, holder)| holder.confirmed < revision)
                .map(|(id, holder)| (*id, holder.name.clone()))
                .collect()
        };
        let asked = old.into_iter().map(|(id, name)| async move {
            loop {
                // The holder may have renewed its lease at the new revision meanwhile.
                let until = match self.leases.borrow().holders.get(&id) {
                    Some(holder) if holder.confirmed < revision => holder.until,
                    _ => return None,
                };
                if Instant::now() >= until {
                    return Some(id);
                }
                if self.ask_to_confirm(id, &name, until).await {
                    return None;
                }
                tokio::time::sleep_until(until.min(Instant::now() + RETRY_DELAY)).await;
            }
        });
        let unconfirmed = futures_util::future::join_all(asked).await;
        unconfirmed.into_iter().flatten().collect()
    }

    /// Commits an empty entry in every shard.
    async fn settle(&self) -> Result<(), MetadataError> {
        let until = search_deadline();
        let settled = self.proposer.groups().iter().map(|group| async move {
            let call = PeersCall::Settle {
                shard: group.number(),
            };
            loop {
                match self.proposer.ask_leader(group, &call, true, until).await? {
                    Leader::Answer(PeersAnswer::Done) => return Ok(()),
                    Leader::Answer(other) => return Err(unexpected(&other)),
                    Leader::Here => match group.commit_blank_entry().await {
                        Ok(()) => return Ok(()),
                        Err(_) => self.proposer.back_off(group, None, until).await?,
                    },
                }
            }
        });
        let settled = futures_util::future::try_join_all(settled).await;
        settled.map(drop).map_err(|error| {
            let why = "an unreachable node may still use the previous state";
            unavailable(format!("the change is committed, but {why}: {error}"))
        })
    }

    /// On the leader of shard 0, before a node loses its copy: stops granting it leases. Returns
    /// whether its last lease has expired.
    pub(crate) fn retire(&self, node: u64) -> bool {
        let mut leases = self.leases.borrow_mut();
        leases.retired.insert(node);
        let now = Instant::now();
        let unknown = leases.unknown_until.is_some_and(|until| now < until);
        let holder = leases.holders.get(&node);
        !unknown && holder.is_none_or(|holder| holder.until <= now)
    }

    /// Re-enables leases for a node that is getting a replica again.
    pub(crate) fn reinstate(&self, node: u64) {
        self.leases.borrow_mut().retired.remove(&node);
    }
}

/// Whether this read of the vault decides what a key may do, who may log in to an application,
/// whether a token is valid, or whether a volume opens. The lists of applications decide nothing.
fn decides_access(read: &Operation) -> bool {
    match read {
        Operation::VaultEntry { name } => {
            scope::grants_rights(name)
                || name.starts_with(IDENTITY_PREFIX)
                || name.starts_with(APPLICATION_PREFIX)
        }
        Operation::ListVault { prefix, .. } => {
            // A revocation of tokens deletes only the entries that it has listed.
            prefix.starts_with(ROLE_PREFIX) || prefix.starts_with(IDENTITY_PREFIX)
        }
        _ => false,
    }
}
