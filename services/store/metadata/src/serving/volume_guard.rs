//! Keeps S3 clients, bucket commands, imports and restores from changing a volume's bucket.

use crate::proposer::Failure;
use crate::serving::service::Service;
use protocol::import::ImportStep;
use protocol::metadata::{
    BucketId, Change, MetadataError, Operation, Quota, Rights, UserChange, request, scope,
};
use protocol::release;
use protocol::volumes::{OWNER_KEY, application_of};

/// How an operation refers to its bucket.
enum Target<'a> {
    Id(BucketId),
    NameOrAlias(&'a str),
}

/// The scope in which a client's call travels to its leader. The installer accesses an
/// application's objects in the scope `backup`, where a leader of release 0.3 would refuse that.
pub(super) fn effective_scope<'a>(granted: &'a str, operation: &Operation) -> &'a str {
    match operation {
        Operation::Change(Change::PutObject { .. } | Change::DeleteObject { .. })
        | Operation::GetObject { .. }
            if granted == scope::BACKUP =>
        {
            scope::VOLUME
        }
        _ => granted,
    }
}

impl Service {
    /// Refuses a change of a volume's bucket. This node must lead the operation's shard.
    pub(super) fn guard_volumes(&self, scope: &str, operation: &Operation) -> Result<(), Failure> {
        let name = match guarded_bucket(scope, operation) {
            None => None,
            Some(Target::Id(id)) => {
                metadata_state::bucket_name(self.proposer.shard(id).rows(), id)?
            }
            Some(Target::NameOrAlias(name)) => {
                let found = metadata_state::find_bucket(self.proposer.registry().rows(), name)?;
                found.map(|bucket| bucket.name)
            }
        };
        match name.as_deref().and_then(application_of) {
            // The installer of release 0.3 changes these buckets over S3.
            Some(application) if !self.proposer.has_member_before(release::V0_4) => {
                let why = format!(
                    "The bucket holds the volume of the application {application}, and is read-only. See `trousseau app volume --help`."
                );
                Err(MetadataError::WrongBucketState(why).into())
            }
            _ => Ok(()),
        }
    }

    /// Refuses a restore into a volume that this cluster has opened. A restore adds missing
    /// objects, which would bring back log records and chunks that the volume has deleted. The
    /// owner object is never restored, so an interrupted restore into a new bucket can be repeated.
    pub(crate) async fn check_restore(&self, bucket: BucketId, key: &str) -> Result<(), Failure> {
        let rows = self.proposer.read(self.proposer.shard(bucket)).await?;
        let owner = request::GetObject {
            bucket,
            key: OWNER_KEY.into(),
            version: None,
        };
        let is_open = matches!(metadata_state::read(rows, &owner.into())?, Some(Ok(_)));
        match is_open || key == OWNER_KEY {
            true => Err(MetadataError::PreconditionFailed.into()),
            false => Ok(()),
        }
    }
}

/// The bucket of an operation that a volume does not accept. Removing a setting stays possible,
/// because release 0.3 accepted them.
fn guarded_bucket<'a>(scope: &str, operation: &'a Operation) -> Option<Target<'a>> {
    let name = match operation {
        Operation::Change(Change::Import { bucket, step }) => {
            return (*step != ImportStep::End).then_some(Target::Id(*bucket));
        }
        _ if [scope::VOLUME, scope::BACKUP].contains(&scope) => return None,
        Operation::RevertBucket { bucket, .. } => return Some(Target::Id(*bucket)),
        Operation::PutVersioning { name, .. } => name,
        Operation::DeleteBucket { name } if scope == scope::OBJECTS => name,
        Operation::ChangeUsers(UserChange::SetBucketOwner {
            bucket,
            user: Some(_),
        }) => bucket,
        Operation::ChangeUsers(UserChange::ShareBucket { bucket, rights, .. })
            if *rights != Rights::default() =>
        {
            bucket
        }
        Operation::Change(change) => match change {
            Change::AddAlias { name, .. }
            | Change::SetBucketSetting {
                name,
                document: Some(_),
                ..
            } => name,
            Change::TakeSnapshot { .. }
            | Change::DropSnapshot { .. }
            | Change::AbortUpload { .. } => return None,
            Change::SetQuota { quota, .. } if *quota == Quota::default() => return None,
            Change::PutNotification { notification, .. } if notification.rules.is_empty() => {
                return None;
            }
            _ => return change.bucket().map(Target::Id),
        },
        _ => return None,
    };
    Some(Target::NameOrAlias(name))
}
