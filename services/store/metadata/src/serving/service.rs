//! Answers calls: checks the caller's revision, finds the shard, and reads or proposes. In a
//! cluster, `routing.rs` first finds the node that leads the shard.

use crate::cluster::block_layout::BlockLayout;
use crate::cluster::disk_rollback::RollbackDetector;
use crate::cluster::duties::Duties;
use crate::cluster::health::HealthMonitor;
use crate::cluster::node_space::NodeSpace;
use crate::cluster::recovery::{self, Exclusions};
use crate::cluster::replica_progress;
use crate::cluster::roster::Cluster;
use crate::cluster::service_schedule::ServiceSchedule;
use crate::error::{refused, unavailable};
use crate::garbage::lifecycle;
use crate::garbage::space::Space;
use crate::garbage::sweep::{Extent, PassRequests, Sweep};
use crate::proposer::{Failure, Proposer};
use crate::serving::authorizations::Basis;
use crate::serving::buckets::{Buckets, NewBucket};
use crate::serving::events::{self, HungNodes};
use crate::serving::key_uses::KeyUses;
use crate::serving::keyring::Keyring;
use crate::serving::last_changes::LastChanges;
use crate::serving::read_leases::ReadLeases;
use crate::serving::registry_lease::RegistryLease;
use crate::serving::snapshots;
use crate::serving::volume_guard;
use crate::serving::volumes::VolumeSession;
use crate::serving::zone_reads::Neighbours;
use metadata_raft::{Consensus, Shard};
use metadata_state::{Allowance, AnyChange, FreshKey, Outcome, names};
use protocol::block::Epoch;
use protocol::bucket_settings::SettingKind;
use protocol::bus::Accept;
use protocol::metadata::{
    AccessKey, Answer, AttributeChange, BucketId, Call, Change, Hidden, Metadata, MetadataError,
    Operation, PolicyHolder, Reply, Request, UserChange, request, scope, user_of_id,
};
use protocol::release;
use runtime::Serve;
use std::os::fd::OwnedFd;
use std::rc::Rc;

/// The service that handles client calls.
pub(crate) struct Service {
    pub(crate) proposer: Rc<Proposer>,
    pub(crate) buckets: Buckets,
    pub(crate) keyring: Keyring,
    pub(crate) key_uses: KeyUses,
    pub(crate) sweep: Rc<Sweep>,
    pub(crate) lifecycle: lifecycle::Worker,
    pub(crate) pass_requests: PassRequests,
    pub(crate) cluster: Cluster,
    pub(crate) block_layout: BlockLayout,
    pub(crate) space: Rc<Space>,
    pub(crate) node_space: NodeSpace,
    pub(crate) registry_lease: Rc<RegistryLease>,
    pub(crate) read_leases: ReadLeases,
    pub(crate) neighbours: Neighbours,
    pub(crate) service_schedule: ServiceSchedule,
    pub(crate) duties: Duties,
    pub(crate) health: HealthMonitor,
    pub(crate) rollback: Rc<RollbackDetector>,
    pub(crate) exclusions: Exclusions,
    pub(crate) last_changes: LastChanges,
    pub(crate) hung_nodes: HungNodes,
}

impl Serve<Metadata> for Service {
    /// The granted scope, and the caller's volume if that scope is `volume`.
    type Session = (String, Option<VolumeSession>);

    fn connected(&self, accept: Accept) -> Self::Session {
        let volume =
            (accept.conversation == scope::VOLUME).then(|| VolumeSession::new(accept.client));
        (accept.conversation, volume)
    }

    async fn answer(
        &self,
        (scope, volume): &Self::Session,
        call: Call,
        _descriptors: Vec<OwnedFd>,
    ) -> (Answer, Vec<OwnedFd>) {
        let may_read_login = super::site_logins::may_read_login(scope, &call.operation);
        let finish = async |mut answer: Answer| {
            if may_read_login
                && let Ok(reply) = &mut answer.result
                && let Err(error) = Box::pin(self.hide_deleted_groups(reply)).await
            {
                answer.result = Err(error);
            }
            (answer, Vec::new())
        };
        if call.revision == Call::LAST_COPY && scope == scope::PUBLIC_OBJECTS {
            let answer = Box::pin(self.answer_web_from_last_copy(call.operation)).await;
            return finish(answer).await;
        }
        if scope == scope::SELF_SERVICE {
            let outcome = Box::pin(self.answer_self_service(call.operation)).await;
            return finish(self.answer_with(outcome)).await;
        }
        if scope == scope::MONITOR {
            let outcome = Box::pin(self.answer_monitor(call)).await;
            return (self.answer_with(outcome), Vec::new());
        }
        // Operator calls are served even before the node knows the block placement.
        let is_operator = scope::OPERATOR.contains(&scope.as_str());
        if !is_operator && !self.proposer.is_alone() && !self.block_layout.has_placement().await {
            let why = "this node has not received the layout yet; try again";
            return (self.answer_with(Err(unavailable(why))), Vec::new());
        }
        if let Some(volume) = volume {
            let outcome = Box::pin(volume.answer(self, call.operation)).await;
            return (self.answer_with(outcome), Vec::new());
        }
        if is_operator && call.revision == Call::LAST_COPY {
            let answer = Box::pin(self.answer_from_last_copy(scope, call.operation)).await;
            return (answer, Vec::new());
        }
        if let Operation::Change(Change::SetBucketSetting {
            name,
            kind: SettingKind::SitePassword,
            document: Some(_),
            ..
        }) = &call.operation
            && scope != scope::BACKUP
        {
            let answer = Box::pin(self.set_site_password(scope, name.clone(), call)).await;
            return (
                answer.unwrap_or_else(|error| self.answer_with(Err(error))),
                Vec::new(),
            );
        }
        let scope = volume_guard::effective_scope(scope, &call.operation);
        let answer = self.answer_in(scope, call).await;
        finish(answer).await
    }
}

impl Service {
    /// The current revision of keys, permissions and buckets.
    pub(crate) fn revision(&self) -> u64 {
        self.proposer.registry().revision()
    }

    /// Answers a call of a client that was granted `scope`.
    pub(crate) async fn answer_in(&self, scope: &str, mut call: Call) -> Answer {
        if let Operation::Change(Change::TakeSnapshot {
            until_ms: Some(until_ms),
            ..
        }) = &mut call.operation
        {
            *until_ms = self.proposer.clock().deadline_ms(*until_ms);
        }
        if matches!(call.operation, Operation::Health | Operation::Safety) {
            // This works even without a leader, which is when the operator needs it most.
            let mut safety = Box::pin(self.health.cluster_report()).await;
            safety.in_volume_reserve = self.nodes_in_volume_reserve(&safety.health);
            return self.answer_with(Ok(match call.operation {
                Operation::Health => Reply::Overview(Box::new(safety.health)),
                _ => Reply::CodedSafety(Box::new(safety)),
            }));
        }
        if let Operation::GetReplicaProgress { others } = &call.operation {
            let replicas = Box::pin(replica_progress::collect(&self.proposer, others)).await;
            return self.answer_with(Ok(Reply::ReplicaProgress(replicas)));
        }
        if let Operation::NoteKeyUses { .. } | Operation::GetKeyUses { .. } = call.operation {
            let outcome = Box::pin(self.key_uses.answer(&self.proposer, &call.operation)).await;
            return self.answer_with(outcome);
        }
        // Also beside nodes that have no replica yet.
        if let Operation::Change(Change::StartJournal { .. }) = call.operation
            && !self.proposer.all_support(release::V0_4)
        {
            return self.answer_with(Ok(Reply::JournalEnd(None)));
        }
        if !self.is_alone() {
            if let Some(answer) = self.read_in_zone(scope, &call).await {
                return answer;
            }
            let answer = Box::pin(self.route(scope, call)).await;
            return answer.unwrap_or_else(|error| self.answer_with(Err(error)));
        }
        let result = self.execute(scope, call, BlockGuard::LocalFence).await;
        self.answer_with(result.map_err(MetadataError::from))
    }

    /// Makes a call on this service's own behalf, whichever node leads its shard.
    pub(super) async fn request<R: Request>(&self, request: R) -> Result<R::Reply, MetadataError> {
        let call = Call::from(request);
        let scope = call.operation.scopes().first().unwrap_or(&scope::NODE);
        R::unpack(Box::pin(self.answer_in(scope, call)).await.result?)
    }

    /// Whether no other node has rows or blocks.
    fn is_alone(&self) -> bool {
        self.proposer.is_alone() && !self.block_layout.is_shared()
    }

    pub(crate) fn answer_with(&self, result: Outcome) -> Answer {
        Answer {
            revision: self.revision(),
            result,
        }
    }

    /// Carries out a call on this node, which must lead the call's shard.
    pub(crate) async fn execute(
        &self,
        scope: &str,
        call: Call,
        guard: BlockGuard,
    ) -> Result<Reply, Failure> {
        let (basis, operation) = (self.basis_of(&call)?, call.operation);
        self.admit(basis)?;
        metadata_state::check(&operation)?;
        if let Some(shard) = read_target(&operation) {
            return self.read(shard, &operation, basis).await;
        }
        self.guard_volumes(scope, &operation)?;
        if let Some(error) = self.space_error(scope, &operation)
            && (adds_data(&operation) || self.creates_marker(&operation).await?)
        {
            return Err(error.into());
        }
        // A restore or an import brings data back under its name; `status` reports a conflict.
        if scope != scope::BACKUP
            && let Some(conflict) = names::conflict(self.proposer.registry().rows(), &operation)?
            && self.proposer.all_support(release::V0_4)
        {
            return Err(conflict.into());
        }
        let mut change = match operation {
            Operation::Change(change) => change,
            Operation::ChangeUsers(change) => {
                let fresh = fresh_key();
                return Box::pin(self.register(AnyChange::Users { change, fresh }, basis)).await;
            }
            other => return Box::pin(self.administer(scope, other)).await,
        };
        self.keyring.wrap(&mut change)?;
        if let Some((bucket, version)) = change.bucket().zip(change.stored_version()) {
            Box::pin(self.check_restore(bucket, &version.key)).await?;
        }
        if let Some(bucket) = change.bucket()
            && snapshots::needs_exact(scope, &change)
        {
            Box::pin(snapshots::make_exact(&self.proposer, bucket)).await?;
        }
        match change.bucket() {
            Some(bucket) => {
                let changes_objects = LastChanges::counts(&change);
                let allowance = self.allowance(scope, bucket, &change).await?;
                let reply = self.write(bucket, change, allowance, basis, guard).await?;
                if changes_objects {
                    let term = self.proposer.shard(bucket).term();
                    self.last_changes.record(bucket, term, runtime::unix_ms());
                }
                Ok(reply)
            }
            None => Box::pin(self.register(change.into(), basis)).await,
        }
    }

    /// Carries out the operations that are neither a read nor one command. They are rare, and their
    /// future is large: callers box it, so that other calls stay cheap.
    async fn administer(&self, scope: &str, operation: Operation) -> Result<Reply, Failure> {
        Ok(match operation {
            Operation::Shards => {
                let shards = self.proposer.groups().iter().map(|group| group.status());
                Reply::Shards(shards.collect())
            }
            Operation::CountLeasedReads => Reply::LeasedReads {
                count: self.read_leases.reads.get(),
            },
            Operation::Clocks => self.proposer.clock().reports(self.proposer.store().name()),
            Operation::AcceptClock { is_downtime } => {
                let clock = self.proposer.clock();
                clock.compare(&self.proposer).await;
                let before = clock.reports(self.proposer.store().name());
                clock.accept(is_downtime).await?;
                before
            }
            Operation::ListPolicies { after } => self.list_policies(after).await?,
            Operation::GetFootprint { buckets } => {
                Reply::Footprint(self.footprint(&buckets).await?)
            }
            Operation::GetBucketStates { .. }
            | Operation::GetTriggerStates { .. }
            | Operation::GetTotals { .. } => self.read_buckets(operation).await?,
            Operation::RunLifecycle => {
                self.registry_lease.wait_until_held().await;
                self.lifecycle.pass(true).await?
            }
            Operation::NextEvents { webhook } => {
                events::next_from_cluster(&self.proposer, &self.hung_nodes, &webhook).await?
            }
            Operation::ForgetEvents { webhook, events } => {
                events::forget(&self.proposer, &webhook, &events).await?
            }
            Operation::Invite { for_ms } => self.cluster.invite(for_ms).await?,
            Operation::SetStanding { key, standing } => {
                self.cluster.set_status(key, standing).await?
            }
            Operation::Recover { lost, confirmed } => {
                recovery::recover(self, &lost, confirmed).await?
            }
            Operation::Contact { key, address } => self.cluster.contact(key, address).await?,
            Operation::Layout => self.block_layout.report().await?,
            Operation::PlacementOf { key } => self.block_layout.placement_of(&key).await?,
            Operation::EditLayout(edit) => self.block_layout.edit(edit).await?,
            Operation::ApplyLayout { version } => self.block_layout.apply(version).await?,
            Operation::Schedule => self.service_schedule.status().await?,
            Operation::Drain { key, draining } => {
                self.service_schedule.drain(key, draining).await?
            }
            Operation::RestartRolling => self.service_schedule.restart().await?,
            Operation::Applications => self.service_schedule.applications().await?,
            Operation::GetDestination {
                name,
                pending,
                failed_nodes,
            } => {
                let schedule = &self.service_schedule;
                schedule.destination(&name, &pending, &failed_nodes).await?
            }
            Operation::MoveApplication { name, key } => {
                self.service_schedule.move_application(name, key).await?
            }
            Operation::TakeDuty { duty, holder, note } => {
                let has_space = self.node_space.can_commit_to_registry();
                self.duties.take(duty, holder, note, has_space).await?
            }
            Operation::Duties => self.duties.names().await?,
            Operation::RevertBucket {
                bucket,
                snapshot,
                prefix,
                after,
            } => {
                let allowance = self.revert_allowance(bucket).await?;
                let target = (bucket, snapshot);
                snapshots::revert(&self.proposer, target, prefix, after, allowance).await?
            }
            Operation::Sweep { grace_ms } => {
                self.pass_requests.run_pass(Extent::All, grace_ms).await?
            }
            Operation::SweepRecent { grace_ms } => {
                self.pass_requests
                    .run_pass(Extent::Recent, grace_ms)
                    .await?
            }
            Operation::CreateBucket {
                name,
                owner,
                hash_key,
                locked,
            } => {
                // A restore recreates the names that the operator has given to users' buckets.
                if scope != scope::BACKUP
                    && let Some(user) = user_of_id(&owner)
                {
                    let registry = self.proposer.read(self.proposer.registry()).await?;
                    names::check_user_bucket_name(registry, user, &name)??;
                }
                let bucket = NewBucket {
                    name,
                    owner,
                    hash_key,
                    locked,
                };
                let create = async || self.buckets.create(bucket).await;
                self.registry_lease.change(create).await?
            }
            Operation::PutVersioning { name, versioning } => {
                let put = async || self.buckets.put_versioning(name, versioning).await;
                self.registry_lease.change(put).await?
            }
            Operation::ListLockedVersions { bucket, after } => {
                self.list_locked_versions(bucket, after).await?
            }
            Operation::EmptyBucket { name, user } => self.empty_bucket(name, user).await?,
            Operation::DeleteBucket { name } => {
                let delete = async || self.delete_bucket(&name).await;
                self.registry_lease.change(delete).await?
            }
            _ => return Err(refused("no such operation").into()),
        })
    }

    /// Reads this node's copy of the registry. A gateway has none, and would wait for a lease in
    /// vain, so it asks the leader if that supports it.
    async fn list_policies(&self, after: Option<PolicyHolder>) -> Result<Reply, Failure> {
        if self.revision() > 0 {
            self.registry_lease.wait_until_held().await;
        } else if !self.is_alone() && self.proposer.all_support(release::V0_4) {
            let text = String::new();
            let call = Call::from(request::FindPolicies { text, after });
            return Ok(Box::pin(self.answer_in(scope::BACKUP, call)).await.result?);
        }
        let rows = self.proposer.registry().rows();
        let page = rows.spawn_read(move |rows| metadata_state::policies(rows, after.as_ref()));
        Ok(page.await?)
    }

    /// Whether an operation creates a delete marker, which takes space. Only deleting a specific
    /// version frees space.
    async fn creates_marker(&self, operation: &Operation) -> Result<bool, Failure> {
        let Operation::Change(Change::DeleteObject {
            bucket,
            version: None,
            ..
        }) = operation
        else {
            return Ok(false);
        };
        let rows = self.proposer.read(self.proposer.shard(*bucket)).await?;
        Ok(metadata_state::is_versioned(rows, *bucket)?)
    }

    async fn read(
        &self,
        shard: ReadTarget,
        operation: &Operation,
        basis: Basis,
    ) -> Result<Reply, Failure> {
        let rows = match shard {
            ReadTarget::Registry => self.registry_lease.registry().await?,
            ReadTarget::Bucket(bucket) => self.proposer.read(self.proposer.shard(bucket)).await?,
        };
        self.read_rows(shard, rows, operation, basis).await
    }

    /// Reads rows that are known to be current.
    pub(super) async fn read_rows(
        &self,
        shard: ReadTarget,
        rows: &Shard,
        operation: &Operation,
        basis: Basis,
    ) -> Result<Reply, Failure> {
        if !self.proposer.is_alone() {
            // Checked again, because confirming leadership took time.
            self.admit(basis)?;
        }
        if let Operation::GetLastChange { bucket } = *operation
            && let Some(at_ms) = self
                .last_changes
                .get(bucket, self.proposer.shard(bucket).term())
        {
            return Ok(Reply::LastChange { at_ms: Some(at_ms) });
        }
        let answer = match metadata_state::is_scanning_read(operation) {
            true => {
                let operation = operation.clone();
                let listed =
                    Box::pin(rows.spawn_read(move |rows| metadata_raft::read(rows, &operation)))
                        .await;
                // Checked again, because the listing may be newer than the revision that the caller
                // was checked against.
                self.admit(basis)?;
                listed
            }
            false => metadata_raft::read(rows, operation).map_err(metadata_raft::Error::from),
        };
        let mut reply = match answer {
            Ok(Some(outcome)) => outcome?,
            Ok(None) => return Err(refused("not a read").into()),
            Err(error) => {
                runtime::error!("cannot read metadata: {error}");
                return Err(error.into());
            }
        };
        match shard {
            ReadTarget::Bucket(bucket) => self.keyring.unwrap(bucket, &mut reply)?,
            ReadTarget::Registry => self.finish_registry_read(&mut reply)?,
        }
        Ok(reply)
    }

    /// Hides expired keys, and decrypts the secrets of vault entries.
    pub(super) fn finish_registry_read(&self, reply: &mut Reply) -> Result<(), MetadataError> {
        reply.parts_mut().try_for_each(|reply| {
            metadata_state::hide_expired_keys(reply, || self.proposer.now_ms())?;
            self.keyring.reveal(reply)
        })
    }

    /// Commits a change to objects or uploads.
    async fn write(
        &self,
        bucket: BucketId,
        change: Change,
        allowance: Option<Allowance>,
        basis: Basis,
        guard: BlockGuard,
    ) -> Result<Reply, Failure> {
        let (group, blocks) = (
            self.proposer.shard(bucket),
            metadata_state::new_blocks(&change),
        );
        // Before the admission, which delays the changes of the registry.
        let entry = match guard {
            BlockGuard::LocalFence if !blocks.is_empty() => {
                Some(Box::pin(self.sweep.hold(blocks)).await?)
            }
            _ => None,
        };
        // The proposal would revoke the leases, too. But that can take seconds, and the check of
        // the registry lease must come at the last moment.
        let _pause = group.pause_read_leases(Some(bucket)).await;
        let _admitted = self.registry_lease.admit().await;
        // Checked again, because the revision may have changed while this write waited for its
        // admission.
        self.admit(basis)?;
        if blocks.is_empty() {
            let change = AnyChange::from(change).metered(allowance);
            return self.proposer.propose_locally(group, change).await;
        }
        match guard {
            BlockGuard::LocalFence => {}
            BlockGuard::Witnessed(witness) => {
                let witnessed = AnyChange::Witnessed { change, witness }.metered(allowance);
                return self.proposer.propose_locally(group, witnessed).await;
            }
            BlockGuard::Unwitnessed => return Err(MetadataError::BlocksStale(Vec::new()).into()),
        }
        if !self.is_alone() {
            // In a cluster, the local fence is no longer enough.
            let why = "this node has just joined a cluster; try again";
            return Err(unavailable(why).into());
        }
        let change = AnyChange::from(change).metered(allowance);
        let outcome = self.proposer.propose_locally(group, change).await;
        if let (Err(Failure::Failed(MetadataError::Unavailable(_))), Some(entry)) =
            (&outcome, entry)
        {
            entry.keep();
        }
        outcome
    }

    /// Commits a change of the registry.
    async fn register(&self, change: AnyChange, basis: Basis) -> Result<Reply, Failure> {
        let propose = async || {
            let _admitted = self.registry_lease.admit().await;
            self.admit(basis)?;
            let registry = self.proposer.registry();
            self.proposer.propose_locally(registry, change).await
        };
        self.registry_lease.change(propose).await
    }
}

pub(super) fn fresh_key() -> FreshKey {
    let random: [u8; 58] = runtime::random();
    let (access_key, secret_key) = AccessKey::credentials(&random);
    FreshKey {
        access_key,
        secret_key: Hidden(secret_key),
    }
}

/// The protection of a write's blocks against the sweep.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum BlockGuard {
    /// The local fence, on a standalone node.
    LocalFence,
    /// Several nodes share the blocks, and enough stores had each of them at these epochs.
    Witnessed(Vec<Epoch>),
    /// No protection. A write that references new blocks is refused.
    Unwitnessed,
}

/// The shard that serves a read.
#[derive(Clone, Copy)]
pub(crate) enum ReadTarget {
    Registry,
    Bucket(BucketId),
}

pub(crate) fn read_target(operation: &Operation) -> Option<ReadTarget> {
    match operation {
        Operation::Authorize { .. }
        | Operation::ListKeys { .. }
        | Operation::ReadUsers(_)
        | Operation::Roster
        | Operation::GetKeyPolicy { .. }
        | Operation::KmsKeys
        | Operation::BackupTimes
        | Operation::VaultEntry { .. }
        | Operation::ListVault { .. }
        | Operation::SumApplicationRevisions
        | Operation::GetBucketSetting { .. }
        | Operation::ListNonSitePolicies { .. }
        | Operation::ListSiteLogins { .. }
        | Operation::LookUp { .. }
        | Operation::ListBuckets { .. } => Some(ReadTarget::Registry),
        Operation::Change(_)
        | Operation::RevertBucket { .. }
        | Operation::ListLockedVersions { .. } => None,
        other => other.bucket().map(ReadTarget::Bucket),
    }
}

/// Whether an operation adds data. All other operations still work on a full disk. `FirstKey` is
/// one of them, although it can create a key: it is requested at every startup, and a full node
/// must be able to start.
fn adds_data(operation: &Operation) -> bool {
    match operation {
        Operation::CreateBucket { .. } | Operation::RevertBucket { .. } => true,
        // Logins work on a full disk, so that users can delete objects.
        Operation::ChangeUsers(change) => matches!(
            change,
            UserChange::CreateUser { .. }
                | UserChange::CreateOpenIdUser { .. }
                | UserChange::CreateUserKey { .. }
                | UserChange::CreateGroup { .. }
                | UserChange::RestoreUser(_)
                | UserChange::RestoreGroup { .. }
        ),
        Operation::Change(change) => match change {
            Change::CreateKey { .. }
            | Change::PutKmsKey(_)
            | Change::RestoreKmsKey(_)
            | Change::AddAlias { .. }
            | Change::SetKeyPolicy {
                policy: Some(_), ..
            }
            | Change::SetBucketSetting {
                document: Some(_), ..
            }
            | Change::PutObject { .. }
            | Change::CreateUpload { .. }
            | Change::PutPart { .. }
            | Change::CompleteUpload { .. }
            | Change::TakeSnapshot { .. } => true,
            Change::ChangeAttributes {
                change: AttributeChange::Tags(tags),
                ..
            } => !tags.is_empty(),
            Change::PutNotification { notification, .. } => !notification.rules.is_empty(),
            _ => change.stored_version().is_some(),
        },
        _ => false,
    }
}
