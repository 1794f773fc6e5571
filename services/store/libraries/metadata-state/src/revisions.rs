//! Which buckets the latest changes of the registry have affected. A call that was authorized at an
//! earlier revision stays valid if none of them has affected its bucket.

use crate::users::has_room_for_session;
use crate::{AnyChange, Error, Rows, find_bucket, owned_buckets};
use protocol::functions::bucket_for;
use protocol::metadata::{Bucket, BucketId, Change, UserChange, user_of_id};
use std::collections::BTreeMap;

/// With more changed buckets than this, all count as changed.
const BUCKETS_MAX: usize = 4_096;

/// The buckets in which a change can invalidate an earlier authorization.
#[derive(Debug, PartialEq, Eq)]
pub enum Affected {
    /// Any bucket, and also requests without one.
    All,
    /// Only these. Empty for a change that only adds a key, a session, a user or a membership.
    Buckets(Vec<BucketId>),
}

impl Affected {
    /// `rows` are those of shard 0 before the change.
    pub fn by<R: Rows>(rows: &R, change: &AnyChange) -> Result<Self, Error> {
        let named = |name: &str| {
            find_bucket(rows, name).map(|found| Vec::from_iter(found.map(|one| one.id)))
        };
        Ok(Self::Buckets(match change {
            AnyChange::RegisterBucket { id, owner, .. } => {
                [vec![*id], under_quota(rows, user_of_id(owner), None)?].concat()
            }
            AnyChange::MarkVersioned { id, .. } => vec![*id],
            AnyChange::Client(change) => match change {
                Change::CreateKey { .. } => Vec::new(),
                Change::SetBucketSetting { bucket, .. } => vec![*bucket],
                Change::SetRights { bucket: name, .. }
                | Change::AddAlias { name, .. }
                | Change::RemoveAlias { name, .. } => named(name)?,
                _ => return Ok(Self::All),
            },
            AnyChange::Users { change, .. } => match change {
                UserChange::CreateUser { .. }
                | UserChange::CreateOpenIdUser { .. }
                | UserChange::RestoreUser(_)
                | UserChange::InviteUser { .. }
                | UserChange::CreateUserKey { .. }
                | UserChange::PutLogin {
                    invitation: None, ..
                }
                | UserChange::CreateGroup { .. }
                | UserChange::RestoreGroup { .. }
                | UserChange::SetMember {
                    is_member: true, ..
                } => Vec::new(),
                UserChange::CreateSession { user, .. } if has_room_for_session(rows, user)? => {
                    Vec::new()
                }
                UserChange::ShareBucket { bucket, .. } => named(bucket)?,
                UserChange::SetBucketOwner { bucket, user } => {
                    under_quota(rows, user.as_deref(), find_bucket(rows, bucket)?)?
                }
                _ => return Ok(Self::All),
            },
            _ => return Ok(Self::All),
        }))
    }
}

/// The buckets that share a quota once `user` also has `added`, with those of their programs.
fn under_quota<R: Rows>(
    rows: &R,
    user: Option<&str>,
    added: Option<Bucket>,
) -> Result<Vec<BucketId>, Error> {
    let owned = user.map(|user| owned_buckets(rows, user)).transpose()?;
    let mut ids = Vec::new();
    for (name, id) in owned
        .into_iter()
        .flatten()
        .chain(added.map(|one| (one.name, one.id)))
    {
        ids.push(id);
        ids.extend(find_bucket(rows, &bucket_for(&name))?.map(|programs| programs.id));
    }
    Ok(ids)
}

/// The revision of a copy of the registry, and the last revision that has affected each bucket.
#[derive(Default)]
pub struct Revisions {
    current: u64,
    of_all: u64,
    /// Only those after `of_all`.
    of_buckets: BTreeMap<BucketId, u64>,
}

impl Revisions {
    /// The revision of the copy.
    pub fn current(&self) -> u64 {
        self.current
    }

    /// Records a new revision.
    pub fn advance(&mut self, revision: u64, affected: Affected) {
        self.current = revision;
        match affected {
            Affected::Buckets(buckets) if self.of_buckets.len() < BUCKETS_MAX => {
                let changed = buckets.into_iter().map(|bucket| (bucket, revision));
                self.of_buckets.extend(changed);
            }
            _ => {
                self.of_all = revision;
                self.of_buckets.clear();
            }
        }
    }

    /// Whether an authorization at `revision` still holds for `bucket`, or for a request without one.
    pub fn is_unchanged_since(&self, revision: u64, bucket: Option<BucketId>) -> bool {
        let changed = bucket.and_then(|bucket| self.of_buckets.get(&bucket));
        (*changed.unwrap_or(&self.of_all)..=self.current).contains(&revision)
    }
}
