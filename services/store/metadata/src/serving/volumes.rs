//! The scope `volume`: confines each volume service to its own bucket, and to fenced writes.

use crate::error::{refused, unavailable};
use crate::serving::service::{ReadTarget, Service, read_target};
use metadata_state::Outcome;
use protocol::metadata::request::{self, Authorize};
use protocol::metadata::{
    BucketId, Call, Change, DataKey, MetadataError, Operation, Precondition, Reply, Request,
    VaultSecret, scope,
};
use protocol::release;
use protocol::volumes::{self, OWNER_KEY, RECORD_PREFIX, VOLUME_PREFIX, VolumeAccess};
use std::cell::Cell;

/// A connection of a volume service.
pub(crate) struct VolumeSession {
    /// The name of the service, as the bus has verified it.
    client: String,
    bucket: Cell<Option<BucketId>>,
}

impl VolumeSession {
    pub(crate) fn new(client: String) -> Self {
        Self {
            client,
            bucket: Cell::new(None),
        }
    }

    pub(crate) async fn answer(&self, service: &Service, operation: Operation) -> Outcome {
        if !service.proposer.wait_for_support(release::V0_3).await {
            return Err(unavailable("volumes need release 0.3 on all nodes"));
        }
        if operation == Operation::OpenVolume {
            return self.open(service).await.map(Reply::Volume);
        }
        if let Operation::RequireRelease { release } = operation {
            let reply = service.proposer.all_support(release).then_some(Reply::Done);
            return reply.ok_or_else(|| refused("a member may run an earlier release"));
        }
        if operation == Operation::RequireSpace {
            return Box::pin(service.require_space()).await;
        }
        let bucket = match self.bucket.get() {
            Some(bucket) => bucket,
            None => self.open(service).await?.bucket,
        };
        if !is_allowed(&operation, bucket) {
            return Err(refused(
                "a volume service may only read its own bucket and make fenced writes to it",
            ));
        }
        service
            .answer_in(scope::VOLUME, operation.into())
            .await
            .result
    }

    async fn open(&self, service: &Service) -> Result<VolumeAccess, MetadataError> {
        let entry = |name| read(service, request::VaultEntry { name });
        let volume = entry(format!("{VOLUME_PREFIX}{}", self.client)).await?;
        let volume = volume.ok_or_else(|| refused("the cluster has no such volume"))?;
        let name = String::from_utf8_lossy(&volume.value);
        let key = match volume.secret {
            VaultSecret::Plain(bytes) => bytes.try_into().ok(),
            _ => None,
        };
        let header = match entry(format!("{RECORD_PREFIX}{name}")).await? {
            Some(record) => serde_json::from_slice(&record.value).ok(),
            None => Some(Default::default()),
        };
        let (key, header) = key
            .zip(header)
            .ok_or_else(|| refused("the application's entries in the vault are damaged"))?;
        let bucket = Some(volumes::bucket_of(&name));
        let found = read(
            service,
            Authorize {
                access_key: None,
                bucket,
            },
        )
        .await?;
        let bucket = found.bucket.ok_or(MetadataError::NoSuchBucket)?;
        self.bucket.set(Some(bucket.id));
        Ok(VolumeAccess {
            bucket: bucket.id,
            hash_key: bucket.hash_key,
            key: DataKey(key),
            header,
        })
    }
}

async fn read<R: Request>(service: &Service, request: R) -> Result<R::Reply, MetadataError> {
    let answer = service.answer_in(scope::BACKUP, Call::from(request)).await;
    answer.result.and_then(R::unpack)
}

/// Whether the volume service that owns the bucket `own` may make this call. The scope has already
/// been checked.
fn is_allowed(operation: &Operation, own: BucketId) -> bool {
    let Operation::Change(change) = operation else {
        return matches!(read_target(operation), Some(ReadTarget::Bucket(bucket)) if bucket == own);
    };
    let is_safe = match change {
        Change::PutObject {
            key,
            precondition: Precondition::Absent | Precondition::Etag(_),
            ..
        } => key == OWNER_KEY,
        Change::TakeSnapshot { .. } | Change::DropSnapshot { .. } => true,
        change => metadata_state::is_fenced(change),
    };
    is_safe && change.bucket() == Some(own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volume_service_reaches_only_its_bucket_and_only_with_a_fence() {
        let (own, other) = (BucketId(1), BucketId(2));
        let get = |bucket| Operation::GetObject {
            bucket,
            key: "k".into(),
            version: None,
        };
        let delete = |bucket, precondition| {
            Operation::from(Change::DeleteObject {
                bucket,
                key: "k".into(),
                version: None,
                precondition,
                bypass: false,
            })
        };
        let fence = || Precondition::Owner("1-a".into());
        for (operation, expected) in [
            (get(own), true),
            (get(other), false),
            (Operation::Snapshots { bucket: other }, false),
            (delete(own, fence()), true),
            (delete(other, fence()), false),
            (delete(own, Precondition::None), false),
            (
                Change::DropSnapshot {
                    bucket: other,
                    snapshot: 1,
                }
                .into(),
                false,
            ),
        ] {
            assert_eq!(is_allowed(&operation, own), expected, "{operation:?}");
        }
    }
}
