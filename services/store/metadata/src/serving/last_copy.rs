//! Reads on a node that cannot reach a majority: see [`Call::LAST_COPY`].

use crate::error::refused;
use crate::proposer::Failure;
use crate::serving::service::{ReadTarget, Service, read_target};
use metadata_raft::raft_id_of;
use protocol::metadata::{Answer, Call, MetadataError, Operation, Reply, scope};

impl Service {
    pub(super) async fn answer_from_last_copy(&self, scope: &str, operation: Operation) -> Answer {
        if self.registry_lease.is_held() {
            return self.answer_with(Err(MetadataError::Stale));
        }
        match (read_target(&operation), &operation) {
            // These need the usage, which only the leaders of the buckets' shards have.
            (
                _,
                Operation::ListBuckets { .. }
                | Operation::GetBucketStates { .. }
                | Operation::GetTotals { .. },
            ) => self.answer_with(Err(MetadataError::NoQuorum)),
            (Some(ReadTarget::Registry), _) => {
                let result = self.read_last_copy(operation).await;
                self.answer_with(result.map_err(MetadataError::from))
            }
            _ if self.group(&operation).is_some() => self.answer_with(Err(MetadataError::NoQuorum)),
            _ => self.answer_in(scope, Call::from(operation)).await,
        }
    }

    /// Lets `web` check the password of a local application without a majority. An incomplete copy
    /// would report that there is none.
    pub(super) async fn answer_web_from_last_copy(&self, operation: Operation) -> Answer {
        let own = self.proposer.store().raft_id();
        let is_replica = self.proposer.registry().peers().contains_key(&own);
        // A replica is not always notified of its removal.
        let is_kept = self
            .proposer
            .roster()
            .borrow()
            .as_ref()
            .is_none_or(|roster| {
                roster
                    .members()
                    .any(|node| raft_id_of(&node.key) == own && node.capacity_bytes > 0)
            });
        match is_replica && is_kept && !self.registry_lease.is_filling_copy() {
            true => {
                self.answer_from_last_copy(scope::PUBLIC_OBJECTS, operation)
                    .await
            }
            false => self.answer_with(Err(MetadataError::Stale)),
        }
    }

    pub(super) async fn read_last_copy(&self, operation: Operation) -> Result<Reply, Failure> {
        metadata_state::check(&operation)?;
        let rows = self.proposer.registry().rows();
        let read = rows.spawn_read(move |rows| metadata_raft::read(rows, &operation));
        let mut reply = read.await?.ok_or_else(|| refused("not a read"))??;
        self.finish_registry_read(&mut reply)?;
        Ok(reply)
    }
}
