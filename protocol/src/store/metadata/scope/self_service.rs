//! The operations of the scope [`super::SELF_SERVICE`]. None of them grants a role, creates a
//! session or a root key, or changes the cluster.

use super::{Change, FIRST_USER_PREFIX, Operation, ROLE_PREFIX, UserChange, UserRead};
use crate::bucket_settings::SettingKind::{
    AccessLists, Policy, PublicAccessBlock, Site, SitePassword, Website,
};
use crate::metadata::{PolicyHolder, RESERVED_NAMES_PREFIX};

/// The vault entries that it may read, write and delete: claims of domains, the deploys of a
/// site's snapshots, and share links.
const OWNED: [&str; 3] = [
    "domain/",
    "backup/site-snapshot/",
    super::members::LINK_PREFIX,
];
/// Those that it may read and write, to order a certificate.
const WRITTEN: [&str; 2] = ["certificate/", "wanted/"];
/// Those that it may only read.
const READ: [&str; 4] = [
    ROLE_PREFIX,
    FIRST_USER_PREFIX,
    RESERVED_NAMES_PREFIX,
    super::members::PREFIX,
];

impl Operation {
    /// Whether a command of a caller without a role can need this operation.
    pub(crate) fn is_self_service(&self) -> bool {
        match self {
            Self::Authorize { .. }
            | Self::ListKeys { .. }
            | Self::GetKeyUses { .. }
            | Self::Roster
            | Self::CreateBucket { .. }
            | Self::DeleteBucket { .. }
            | Self::ListBuckets { .. }
            | Self::GetUsage { .. }
            | Self::GetUploadUsage { .. }
            | Self::GetBucketStates { .. }
            | Self::GetFootprint { .. }
            | Self::Snapshots { .. }
            | Self::RevertBucket { .. }
            | Self::GetBucketSetting {
                kind: Policy | Website | Site | SitePassword | PublicAccessBlock | AccessLists,
                ..
            }
            | Self::ReadUsers(
                UserRead::GetUser { .. }
                | UserRead::ListUsers { .. }
                | UserRead::ListGroups
                | UserRead::ListShares { .. }
                | UserRead::ListUserKeys { .. }
                | UserRead::ListUserRights { .. }
                | UserRead::ListBucketKeys { .. }
                // Only the policies of keys, which `Authorize` also returns.
                | UserRead::FindPolicies {
                    after: Some(PolicyHolder::Key(_)),
                    ..
                },
            )
            | Self::ChangeUsers(
                UserChange::CreateUserKey { .. }
                | UserChange::DeleteUserKey { .. }
                | UserChange::EndSessions { .. }
                | UserChange::ShareBucket { .. },
            ) => true,
            Self::VaultEntry { name } | Self::ListVault { prefix: name, .. } => {
                is_below(name, &OWNED) || is_below(name, &WRITTEN) || is_below(name, &READ)
            }
            // No reply in the scope `buckets` has a secret that would have to be removed.
            Self::LookUp { lookups } => {
                self.scopes().contains(&super::BUCKETS)
                    && lookups
                        .iter()
                        .all(|one| one.to_operation().is_self_service())
            }
            Self::Change(change) => includes(change),
            _ => false,
        }
    }
}

fn includes(change: &Change) -> bool {
    match change {
        Change::AddAlias { .. }
        | Change::RemoveAlias { .. }
        | Change::TakeSnapshot { .. }
        | Change::DropSnapshot { .. }
        | Change::DeleteKey { .. }
        | Change::SetBucketSetting {
            kind: Policy | Website | Site,
            ..
        } => true,
        Change::CreateKey { key } => !key.root && !key.create_buckets,
        Change::SetRights { rights, .. } => !rights.owner,
        Change::PutVaultEntry(entry) => {
            is_below(&entry.name, &OWNED) || is_below(&entry.name, &WRITTEN)
        }
        Change::DeleteVaultEntry { name, .. } => is_below(name, &OWNED),
        _ => false,
    }
}

fn is_below(name: &str, prefixes: &[&str]) -> bool {
    prefixes.iter().any(|prefix| name.starts_with(prefix))
}
