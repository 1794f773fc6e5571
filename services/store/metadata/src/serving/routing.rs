//! Sends a call to the node that leads the call's shard, which may be this one.
//!
//! In most cases that is one message to another node. There, [`Service::answer_forwarded`] checks
//! the call again, and forwards it no further, except for a node's request for the roster.
//! A write is retried only if it is known to have had no effect.

use crate::error::{refused, unavailable};
use crate::proposer::{Failure, Leader, search_deadline, unexpected};
use crate::serving::events;
use crate::serving::service::{BlockGuard, ReadTarget, Service, read_target};
use metadata_raft::Group;
use metadata_raft::earlier_releases;
use protocol::accounts::TICKET_KEY;
use protocol::block::Epoch;
use protocol::bucket_settings::{Lifecycle, SettingKind};
use protocol::metadata::identity::FIRST_USER_PREFIX;
use protocol::metadata::scope::{BACKUP, BUCKETS, CLUSTER, KEYS, NODE, members};
use protocol::metadata::{
    Answer, AttributeChange, Call, Change, Encryption, KeySource, KmsKey, MetadataError, Operation,
    Reply, UserChange, UserRead, VaultEntry,
};
use protocol::peers::{PeersAnswer, PeersCall};
use protocol::release;
use protocol::volumes::VAULT_PREFIX;
use s3_wire::settings::WebsiteConfiguration;
use std::rc::Rc;
use std::time::Duration;

/// The maximum number of attempts for a write whose blocks were confirmed before a sweep began.
const WITNESS_ATTEMPTS_MAX: u32 = 6;
/// The timeout for the leader's response to a relayed call. It is shorter than the caller's.
const RELAY_TIMEOUT: Duration = Duration::from_secs(1);

impl Service {
    /// Carries out a call in a cluster where other nodes lead shards, too.
    pub(crate) async fn route(&self, scope: &str, mut call: Call) -> Result<Answer, MetadataError> {
        metadata_state::check(&call.operation)?;
        // Nodes of the first release deliver the events of the shards that they lead. While the
        // cluster has such a node, all nodes do the same, and duties are not used. A node that
        // does not know the members yet must not assume that it holds a duty.
        let skips_duties = matches!(
            call.operation,
            Operation::TakeDuty { .. } | Operation::Duties
        ) && !self.proposer.wait_for_support(release::V0_2).await
            && !self.proposer.others().is_empty();
        match &call.operation {
            Operation::TakeDuty { note, .. } if skips_duties => {
                let (held, note) = (true, note.clone());
                return Ok(self.answer_with(Ok(Reply::Duty { held, note })));
            }
            Operation::Duties if skips_duties => {
                return Ok(self.answer_with(Ok(Reply::Duties(Vec::new()))));
            }
            Operation::ReadUsers(UserRead::GetAclName { user })
                if self.proposer.has_member_before(release::V0_4) =>
            {
                return Ok(self.answer_with(Ok(Reply::AclName { name: user.clone() })));
            }
            _ => {}
        }
        if is_read_of_release_0_4(&call.operation)
            && !self.proposer.wait_for_support(release::V0_4).await
        {
            let outcome = Box::pin(self.answer_before_release_0_4(scope, &call.operation)).await;
            return Ok(self.answer_with(outcome));
        }
        if let Some(substitute) = substitute_for_release_0_3(&call.operation)
            && !self.proposer.wait_for_support(release::V0_4).await
        {
            call.operation = substitute;
        }
        let scope = match &call.operation {
            // The only scope in which leaders of both release 0.3 and 0.4 accept these entries.
            Operation::VaultEntry { name } if name == TICKET_KEY => BACKUP,
            Operation::Change(Change::PutVaultEntry(entry))
                if entry.name.starts_with(FIRST_USER_PREFIX) || entry.name == TICKET_KEY =>
            {
                BACKUP
            }
            Operation::VaultEntry { name }
            | Operation::ListVault { prefix: name, .. }
            | Operation::Change(Change::PutVaultEntry(VaultEntry { name, .. }))
                if name.starts_with(members::PREFIX) =>
            {
                BACKUP
            }
            Operation::ListVault { prefix, .. } if prefix.starts_with(members::IDENTITY_PREFIX) => {
                BACKUP
            }
            _ => scope,
        };
        self.check_login_support(&call.operation).await?;
        if needs_release_0_2(&call.operation) {
            self.check_releases(&call.operation).await?;
        }
        if needs_release_0_3(&call.operation)
            && !self.proposer.all_support(release::V0_3)
            && let Some(outcome) = self.answer_before_release_0_3(&call.operation)
            && !self.proposer.wait_for_support(release::V0_3).await
        {
            let reply =
                outcome.map_err(|error| self.proposer.release_error(release::V0_3, error))?;
            return Ok(self.answer_with(Ok(reply)));
        }
        if let Some(too_old) = refusal_before_release_0_4(&call.operation)
            && !self.proposer.wait_for_support(release::V0_4).await
        {
            return Err(self.proposer.release_error(release::V0_4, too_old));
        }
        if let Operation::Change(Change::PutVaultEntry(VaultEntry { name, .. })) = &call.operation
            && (name.starts_with(members::PROFILE_PREFIX)
                || name.starts_with(members::EMAIL_PREFIX))
            && self.proposer.has_member_before(release::V0_4)
        {
            let why = "nodes before release 0.4 do not support profiles: upgrade them first";
            return Err(MetadataError::Refused(why.into()));
        }
        if self.needs_local_fallback(&call.operation) {
            return Ok(self.list_upload_entries(scope, call).await);
        }
        let Some(group) = self.group(&call.operation) else {
            self.registry_lease.wait_for_revision(call.revision).await;
            let result = self.execute(scope, call, BlockGuard::LocalFence).await;
            return Ok(self.answer_with(Ok(result?)));
        };
        let blocks = match &call.operation {
            Operation::Change(change) => metadata_state::new_blocks(change),
            _ => &[],
        };
        if blocks.is_empty() {
            return Ok(self.call_leader(scope, group, &call, None).await);
        }
        // The barriers that have refused this write. The list grows over all attempts, because a
        // refusal lists only the stores that the refused witness named.
        let mut barriers: Option<Vec<Epoch>> = None;
        for _ in 0..WITNESS_ATTEMPTS_MAX {
            let witness = self.sweep.witness(blocks, barriers.as_deref()).await?;
            let answer = self.call_leader(scope, group, &call, Some(&witness)).await;
            let Err(MetadataError::BlocksStale(since)) = &answer.result else {
                return Ok(answer);
            };
            barriers.get_or_insert_default().extend(since);
        }
        let why = "garbage collection interrupted the write repeatedly; try again";
        Err(unavailable(why))
    }

    /// The answer to a read of release 0.4 while a member may not support it.
    async fn answer_before_release_0_4(
        &self,
        scope: &str,
        operation: &Operation,
    ) -> Result<Reply, MetadataError> {
        match operation {
            Operation::GetBucketStates { buckets, detail } => Ok(Reply::BucketStates(
                self.read_states_singly(buckets, *detail).await?,
            )),
            Operation::GetTriggerStates { .. } => Ok(Reply::TriggerStates(None)),
            Operation::GetTotals { .. } => Ok(Reply::Totals(None)),
            Operation::SumApplicationRevisions => Ok(Reply::ApplicationRevisions { sum: None }),
            Operation::LookUp { lookups } => self.look_up_singly(scope, lookups).await,
            Operation::ListSiteLogins { .. } if self.registry_lease.is_held() => {
                Ok(self.read_last_copy(operation.clone()).await?)
            }
            _ => {
                let why =
                    "nodes before release 0.4 do not support this request: upgrade them first";
                Err(self.proposer.release_error(release::V0_4, unavailable(why)))
            }
        }
    }

    /// The answer to a call of release 0.3 while a member may not support it. `None` lets the call
    /// proceed.
    fn answer_before_release_0_3(
        &self,
        operation: &Operation,
    ) -> Option<Result<Reply, MetadataError>> {
        let has_users = metadata_state::has_users(self.proposer.registry().rows());
        // A node without a copy of the registry cannot see that it has no users.
        let has_none = matches!(has_users, Ok(false))
            && (self.revision() > 0 || self.proposer.has_member_before(release::V0_3));
        let empty_list = match operation {
            // Users prove that the members were upgraded, also those that this node has never met.
            Operation::ReadUsers(_) | Operation::ChangeUsers(_)
                if matches!(has_users, Ok(true)) =>
            {
                return None;
            }
            // Backups, `explain` and other commands of earlier releases read these lists.
            Operation::ReadUsers(read) if has_none => match read {
                UserRead::ListUsers { .. } => Some(Reply::Users {
                    users: Vec::new(),
                    next: None,
                    total: 0,
                }),
                UserRead::ListGroups => Some(Reply::Groups(Vec::new())),
                UserRead::ListShares { .. } => Some(Reply::Shares(Vec::new())),
                UserRead::ListBucketKeys { .. } => Some(Reply::UserKeys(Vec::new())),
                _ => None,
            },
            _ => None,
        };
        let why = "nodes before release 0.3 do not support this request: upgrade them first";
        Some(empty_list.ok_or_else(|| unavailable(why)))
    }

    /// Checks that every member supports release 0.2. The first success is recorded in the
    /// registry, because gossip does not report a node that is down.
    async fn check_releases(&self, operation: &Operation) -> Result<(), MetadataError> {
        let registry = self.proposer.registry();
        if metadata_state::has_kms_keys(registry.rows()).unwrap_or(false) {
            return Ok(());
        }
        // Every node reads the vault at startup. That read must not create a row in the registry,
        // because a node of the first release that joins later could not read it.
        let reads_vault = matches!(
            operation,
            Operation::ListVault { .. } | Operation::VaultEntry { .. }
        );
        let is_supported = self.proposer.wait_for_support(release::V0_2).await;
        if reads_vault && is_supported {
            return Ok(());
        }
        if !is_supported {
            let why = "nodes of release 0.1 do not support this request: upgrade them first";
            return Err(self.proposer.release_error(release::V0_2, unavailable(why)));
        }
        let remember = Change::PutKmsKey(KmsKey::default_key());
        let call = Call::from(Operation::from(remember));
        let answer = self.call_leader(KEYS, registry, &call, None).await;
        answer.result.map(drop)
    }

    /// Runs the call on the leader of its shard. A call that references new blocks needs a witness.
    pub(crate) async fn call_leader(
        &self,
        scope: &str,
        group: &Rc<Group>,
        call: &Call,
        witness: Option<&[Epoch]>,
    ) -> Answer {
        let until = search_deadline();
        let read = read_target(&call.operation);
        let is_read = read.is_some()
            || matches!(call.operation, Operation::GetFootprint { .. })
            || is_read_of_release_0_4(&call.operation);
        loop {
            let is_local_read = matches!(read, Some(ReadTarget::Registry))
                && !is_list_for_installer(scope, &call.operation)
                && self.registry_lease.covers(&call.operation);
            let found = if is_local_read || group.is_leader() {
                Ok(Leader::Here)
            } else {
                let operation = &call.operation;
                let (client, call) = (scope.into(), call.clone());
                let ask = match witness.map(<[Epoch]>::to_vec) {
                    None => PeersCall::Ask { client, call },
                    Some(witness) => PeersCall::Bring {
                        client,
                        call,
                        witness,
                    },
                };
                let found = self.proposer.ask_leader(group, &ask, is_read, until).await;
                self.registry_lease.record_forwarded(operation);
                found
            };
            match found {
                Ok(Leader::Here) => {
                    if !is_local_read {
                        group.record_demand(self.proposer.store().raft_id());
                    }
                    self.registry_lease.wait_for_revision(call.revision).await;
                    let guard = witness.map_or(BlockGuard::Unwitnessed, |witness| {
                        BlockGuard::Witnessed(witness.to_vec())
                    });
                    let done = self.execute(scope, call.clone(), guard).await;
                    let Err(Failure::NotLeader(leader)) = done else {
                        return self.answer_with(done.map_err(MetadataError::from));
                    };
                    if let Err(error) = self.proposer.back_off(group, leader, until).await {
                        return self.answer_with(Err(error));
                    }
                }
                Ok(Leader::Answer(PeersAnswer::Asked(answer))) => {
                    return self.catch_up(answer).await;
                }
                Ok(Leader::Answer(other)) => {
                    return self.answer_with(Err(unexpected(&other)));
                }
                Err(error) => return self.answer_with(Err(error)),
            }
        }
    }

    /// Post-processes a forwarded call's response. Its revision may be ahead of this node's copy of
    /// the registry, against which the caller's next call is checked. So this function waits until
    /// the copy has the revision.
    pub(super) async fn catch_up(&self, answer: Answer) -> Answer {
        if !self.registry_lease.is_held() {
            // This node has no copy, or does not use it.
            return answer;
        }
        self.registry_lease.wait_for_revision(answer.revision).await;
        let revision = self.revision();
        Answer { revision, ..answer }
    }

    /// Carries out a call that another node (Raft ID `sender`) has forwarded to the shard's leader.
    pub(crate) async fn answer_forwarded(
        &self,
        sender: u64,
        client: &str,
        call: Call,
        guard: BlockGuard,
    ) -> PeersAnswer {
        let fail = |error| PeersAnswer::Asked(self.answer_with(Err(error)));
        let Some(scope) = earlier_releases::scope_of(client, &call.operation) else {
            return fail(refused("the client may not make this call"));
        };
        if let Err(error) = metadata_state::check(&call.operation) {
            return fail(error);
        }
        if let Some(reply) = self.key_uses.answer_peer(&call.operation) {
            return PeersAnswer::Asked(self.answer_with(Ok(reply)));
        }
        if let Operation::NextEvents { webhook } = &call.operation {
            let events = events::next(&self.proposer, webhook).await;
            return PeersAnswer::Asked(self.answer_with(events));
        }
        let Some(group) = self.group(&call.operation) else {
            return fail(refused("this call cannot be forwarded"));
        };
        if !group.is_leader() {
            if scope == NODE
                && matches!(call.operation, Operation::Roster)
                && let Some(answer) = Box::pin(self.relay_roster(call)).await
            {
                return answer;
            }
            let leader = group.recent_leader();
            return PeersAnswer::NotLeader { leader };
        }
        if !is_poll(&call.operation) {
            group.record_demand(sender);
        }
        self.registry_lease.wait_for_revision(call.revision).await;
        let mut done = self.execute(scope, call, guard).await.map(|reply| {
            match self.proposer.peer_links().release_of(sender) {
                release::FIRST => reply.split_storage_classes().0,
                _ => reply,
            }
        });
        if scope == BUCKETS
            && self.proposer.peer_links().release_of(sender) < release::V0_4
            && let Ok(reply) = &mut done
            && let Err(error) = Box::pin(self.add_usage(reply)).await
        {
            return fail(error);
        }
        match done {
            Err(Failure::NotLeader(leader)) => PeersAnswer::NotLeader { leader },
            done => PeersAnswer::Asked(self.answer_with(done.map_err(MetadataError::from))),
        }
    }

    /// Asks the leader of shard 0 for the roster on behalf of another node. A redirect would not
    /// help a node whose own roster is older than the leader's admission.
    async fn relay_roster(&self, call: Call) -> Option<PeersAnswer> {
        let leader = self.proposer.registry().recent_leader()?;
        // In this scope, the call is not relayed again.
        let client = CLUSTER.into();
        let (ask, links) = (PeersCall::Ask { client, call }, self.proposer.peer_links());
        let answer = links.call(&leader, &ask, RELAY_TIMEOUT).await.ok();
        answer.filter(|answer| matches!(answer, PeersAnswer::Asked(_)))
    }

    /// The shard of an operation. `None` for operations that each node carries out itself.
    pub(crate) fn group(&self, operation: &Operation) -> Option<&Rc<Group>> {
        let registry = self.proposer.registry();
        Some(match (read_target(operation), operation) {
            (Some(ReadTarget::Bucket(bucket)), _) => self.proposer.shard(bucket),
            (Some(ReadTarget::Registry), _) => registry,
            (None, Operation::Change(change)) => match change.bucket() {
                Some(bucket) => self.proposer.shard(bucket),
                None => registry,
            },
            (
                None,
                Operation::CreateBucket { .. }
                | Operation::PutVersioning { .. }
                | Operation::DeleteBucket { .. }
                | Operation::Invite { .. }
                | Operation::SetStanding { .. }
                | Operation::Layout
                | Operation::PlacementOf { .. }
                | Operation::EditLayout(_)
                | Operation::ApplyLayout { .. }
                | Operation::Schedule
                | Operation::Drain { .. }
                | Operation::RestartRolling
                | Operation::GetDestination { .. }
                | Operation::Applications
                | Operation::MoveApplication { .. }
                | Operation::ChangeUsers(_)
                | Operation::TakeDuty { .. }
                | Operation::Duties,
            ) => registry,
            (None, Operation::RevertBucket { bucket, .. }) => self.proposer.shard(*bucket),
            (None, Operation::GetTotals { shard }) => {
                self.proposer.groups().get(usize::from((*shard)?))?
            }
            (
                None,
                Operation::GetFootprint { buckets }
                | Operation::GetBucketStates { buckets, .. }
                | Operation::GetTriggerStates { buckets },
            ) => self.common_shard(buckets)?,
            _ => return None,
        })
    }
}

/// The leader answers these. It may have answered the poll that has started a sync, and with an
/// older list that sync would miss a definition until the next change.
fn is_list_for_installer(scope: &str, operation: &Operation) -> bool {
    scope == protocol::metadata::scope::BACKUP
        && matches!(operation, Operation::ListVault { prefix, .. } if prefix.starts_with(VAULT_PREFIX))
}

/// Whether this is one of the regular polls between nodes. Polls do not affect
/// leader placement, because no client would benefit from a closer leader of shard 0.
fn is_poll(operation: &Operation) -> bool {
    match operation {
        Operation::ListVault { prefix, .. } => prefix.starts_with(VAULT_PREFIX),
        Operation::VaultEntry { name } => name.starts_with(VAULT_PREFIX),
        Operation::Applications
        | Operation::SumApplicationRevisions
        | Operation::GetDestination { .. }
        | Operation::MoveApplication { .. }
        | Operation::GetTriggerStates { .. }
        | Operation::GetTotals { .. } => true,
        _ => matches!(operation, Operation::Roster | Operation::PlacementOf { .. }),
    }
}

/// Whether the operation, or the data that it stores, is unreadable for release 0.1 nodes.
fn needs_release_0_2(operation: &Operation) -> bool {
    let change = match operation {
        Operation::KmsKeys
        | Operation::BackupTimes
        | Operation::VaultEntry { .. }
        | Operation::ListVault { .. }
        | Operation::Snapshots { .. }
        | Operation::SnapshotVersions { .. }
        | Operation::SnapshotParts { .. }
        | Operation::RevertBucket { .. } => return true,
        Operation::Change(change) => change,
        _ => return false,
    };
    let uses_kms = |encryption: &Option<Encryption>| {
        let source = encryption.as_ref().map(|one| &one.source);
        matches!(source, Some(KeySource::Kms { .. }))
    };
    match change {
        Change::PutKmsKey(_)
        | Change::NoteBackup
        | Change::PutVaultEntry(_)
        | Change::DeleteVaultEntry { .. }
        | Change::TakeSnapshot { .. }
        | Change::DropSnapshot { .. }
        | Change::RestoreVersion { .. } => true,
        Change::PutObject { object, .. } => uses_kms(&object.encryption),
        Change::CreateUpload { upload, .. } => uses_kms(&upload.encryption),
        Change::SetBucketSetting { kind, document, .. } => match (kind, document) {
            (
                SettingKind::AccessLists
                | SettingKind::Logging
                | SettingKind::Unlogged
                | SettingKind::Functions,
                _,
            ) => true,
            (SettingKind::Encryption, Some(document)) => {
                String::from_utf8_lossy(document).contains("aws:kms")
            }
            (SettingKind::Lifecycle, Some(document)) => {
                Lifecycle::from_bytes(document).is_some_and(|lifecycle| lifecycle.has_annex())
            }
            _ => false,
        },
        Change::ChangeAttributes { change, .. } => {
            matches!(change, AttributeChange::AccessList(_))
        }
        _ => false,
    }
}

fn is_read_of_release_0_4(operation: &Operation) -> bool {
    matches!(
        operation,
        Operation::GetBucketStates { .. }
            | Operation::GetTriggerStates { .. }
            | Operation::GetTotals { .. }
            | Operation::ListSiteLogins { .. }
            | Operation::LookUp { .. }
            | Operation::GetDestination { .. }
            | Operation::ReadJournal { .. }
            | Operation::SnapshotKeys { .. }
            | Operation::SumApplicationRevisions
    )
}

/// The error for a change that needs release 0.4, in case a member runs an earlier one.
fn refusal_before_release_0_4(operation: &Operation) -> Option<MetadataError> {
    Some(match operation {
        Operation::Change(Change::SetBucketSetting { kind, .. }) if kind.needs_release_0_4() => {
            unavailable("nodes before release 0.4 do not support this setting: upgrade them first")
        }
        Operation::Change(Change::AddAlias { alias, .. })
            if s3_wire::names::validate_bucket_name(alias).is_err() =>
        {
            MetadataError::Refused(format!(
                "nodes before release 0.4 cannot serve {alias}, because it is not a valid bucket name: upgrade them first"
            ))
        }
        _ if redirects_to_host_with_path(operation) => {
            let why =
                "nodes before release 0.4 cannot serve a HostName with a path: upgrade them first";
            MetadataError::WrongBucketState(why.into())
        }
        _ => return None,
    })
}

fn redirects_to_host_with_path(operation: &Operation) -> bool {
    let Operation::Change(Change::SetBucketSetting {
        kind: SettingKind::Website,
        document: Some(document),
        ..
    }) = operation
    else {
        return false;
    };
    WebsiteConfiguration::parse(document).is_ok_and(|website| website.has_host_with_path())
}

/// The closest operation that release 0.3 supports, for one that it does not.
fn substitute_for_release_0_3(operation: &Operation) -> Option<Operation> {
    Some(match operation {
        Operation::Change(Change::RestoreKmsKey(key)) => Change::PutKmsKey(key.clone()).into(),
        Operation::ChangeUsers(UserChange::RestoreGroup { group, .. }) => {
            let group = group.clone();
            UserChange::CreateGroup { group }.into()
        }
        Operation::ReadUsers(UserRead::FindPolicies { after, .. })
        | Operation::ListNonSitePolicies { after } => Operation::ListPolicies {
            after: after.clone(),
        },
        _ => return None,
    })
}

/// Whether a node of release 0.2 cannot decode the operation, or its Raft command.
fn needs_release_0_3(operation: &Operation) -> bool {
    match operation {
        Operation::GetUploadUsage { .. }
        | Operation::GetLastChange { .. }
        | Operation::GetOrigins { .. }
        | Operation::GetFootprint { .. }
        | Operation::ReadUsers(_)
        | Operation::ChangeUsers(_)
        | Operation::Applications
        | Operation::MoveApplication { .. }
        | Operation::Change(Change::Import { .. }) => true,
        Operation::Change(Change::SetBucketSetting { kind, .. }) => kind.needs_release_0_3(),
        _ => false,
    }
}
