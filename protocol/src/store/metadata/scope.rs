//! The scopes of metadata. Manifests grant them, and this table lists the calls of each.

pub mod members;
mod monitor;
mod self_service;

use super::identity::FIRST_USER_PREFIX;
use super::{
    Change, DELIVERY_DUTY, Lookup, Operation, ROLE_PREFIX, UserChange, UserRead, VaultEntry,
};
use crate::accounts::TICKET_KEY;
use crate::bucket_settings::SettingKind;
use crate::functions::QUEUE;
use crate::import::{self, ImportStep};
use crate::volumes::VAULT_PREFIX;

/// Everything that the S3 API needs.
pub const OBJECTS: &str = "objects";
/// Reads for anonymous requests. None of them returns a secret.
pub const PUBLIC_OBJECTS: &str = "public-objects";
/// The events that are queued for webhooks, and which process delivers them.
pub const EVENTS: &str = "events";
/// Access keys with their secrets, their rights and policies; users and groups.
pub const KEYS: &str = "keys";
/// Buckets and their settings, without their contents.
pub const BUCKETS: &str = "buckets";
/// Nodes, the layout, shards, and maintenance of the store.
pub const CLUSTER: &str = "cluster";
/// Everything that a backup reads and a restore writes: all objects, settings and secrets.
pub const BACKUP: &str = "backup";
/// Small values with secrets, such as certificates.
pub const VAULT: &str = "vault";
/// Which buckets may have functions, and the access keys, events and triggers of those functions.
pub const FUNCTIONS: &str = "functions";
/// The objects and snapshots of one volume. Metadata derives its bucket from the caller's name.
pub const VOLUME: &str = "volume";
/// Listing buckets, and copying objects into buckets that are being imported.
pub const IMPORT: &str = "import";
/// The login data and the sessions of users.
pub const ACCOUNTS: &str = "accounts";
/// Users without their login data, and the keys and grants of the service `identity`.
pub const IDENTITY: &str = "identity";
/// Reads users without their login data, and groups.
pub const DIRECTORY: &str = "directory";
/// What users may ask for themselves: a part of the [`OPERATOR`] scopes, without stored secrets.
pub const SELF_SERVICE: &str = "self-service";
/// The reads of `status`, alerts and metrics, without stored secrets and contents of objects.
pub const MONITOR: &str = "monitor";

/// The calls that a node without a metadata replica makes to another node on its own behalf. No
/// manifest grants it.
pub const NODE: &str = "node";

/// All scopes that a manifest may grant.
pub const ALL: &[&str] = &[
    OBJECTS,
    PUBLIC_OBJECTS,
    EVENTS,
    KEYS,
    BUCKETS,
    CLUSTER,
    BACKUP,
    VAULT,
    FUNCTIONS,
    VOLUME,
    IMPORT,
    ACCOUNTS,
    SELF_SERVICE,
    MONITOR,
    IDENTITY,
    DIRECTORY,
];
/// The scopes that operator commands use.
pub const OPERATOR: [&str; 4] = [KEYS, BUCKETS, CLUSTER, VAULT];

impl Operation {
    /// The scopes that include this operation, apart from [`SELF_SERVICE`] and [`MONITOR`].
    pub fn scopes(&self) -> &'static [&'static str] {
        match self {
            Self::Authorize {
                access_key: None, ..
            } => &[OBJECTS, PUBLIC_OBJECTS, BUCKETS, BACKUP, FUNCTIONS, IMPORT],
            Self::GetBucketSetting {
                kind: SettingKind::Functions,
                ..
            } => &[KEYS, BACKUP, FUNCTIONS],
            Self::GetBucketSetting {
                kind:
                    SettingKind::Website
                    | SettingKind::Cors
                    | SettingKind::ReadThrough
                    | SettingKind::Site
                    | SettingKind::SitePassword,
                ..
            } => &[OBJECTS, PUBLIC_OBJECTS, BUCKETS, BACKUP],
            Self::GetObject { .. } => &[OBJECTS, PUBLIC_OBJECTS, BACKUP, VOLUME],
            Self::HeadObject { .. } | Self::GetPart { .. } => &[OBJECTS, PUBLIC_OBJECTS],
            Self::OpenVolume | Self::RequireRelease { .. } | Self::RequireSpace => &[VOLUME],
            Self::ListObjects { .. } => &[OBJECTS, VOLUME, IMPORT],
            Self::ListVersions { .. } | Self::ListUploads { .. } | Self::ListParts { .. } => {
                &[OBJECTS, BACKUP, IMPORT]
            }
            Self::GetOrigins { .. } => &[OBJECTS, PUBLIC_OBJECTS, BACKUP, IMPORT],
            Self::VaultEntry { name } if name.starts_with(import::VAULT_PREFIX) => {
                &[BACKUP, IMPORT]
            }
            Self::GetBucketSetting { .. } | Self::CreateBucket { .. } => {
                &[OBJECTS, BUCKETS, BACKUP]
            }
            Self::ListBuckets { .. } => &[OBJECTS, BUCKETS, BACKUP, FUNCTIONS],
            Self::DeleteBucket { .. } => &[OBJECTS, BUCKETS],
            Self::KmsKeys => &[OBJECTS, KEYS, BACKUP],
            Self::Duties => &[OBJECTS],
            Self::GetUsage { .. } | Self::GetBucketStates { .. } => &[BUCKETS, BACKUP],
            Self::GetTotals { .. } | Self::ListSiteLogins { .. } => &[BUCKETS],
            Self::GetTriggerStates { .. } => &[FUNCTIONS],
            Self::ListLockedVersions { .. } | Self::EmptyBucket { .. } => &[KEYS],
            Self::ListNonSitePolicies { .. } => &[KEYS],
            Self::Snapshots { .. } => &[BUCKETS, BACKUP, VOLUME],
            Self::RevertBucket { .. } | Self::GetUploadUsage { .. } => &[BUCKETS],
            Self::GetLastChange { .. } | Self::GetFootprint { .. } => &[BUCKETS],
            Self::ListPolicies { .. } | Self::GetKeyUses { .. } => &[KEYS],
            Self::NoteKeyUses { .. } => &[OBJECTS, KEYS],
            Self::Clocks | Self::AcceptClock { .. } => &[CLUSTER],
            Self::VaultEntry { name } if name.starts_with(VAULT_PREFIX) => &[KEYS, BACKUP],
            Self::VaultEntry { name } if name == TICKET_KEY => &[BACKUP, ACCOUNTS],
            Self::VaultEntry { name } if members::covers(name) => members::readers(name),
            Self::ListVault { prefix, .. } if members::covers(prefix) => members::listers(prefix),
            Self::VaultEntry { .. } | Self::ListVault { .. } => &[VAULT, BACKUP],
            Self::SumApplicationRevisions => &[VAULT],
            Self::SnapshotVersions { .. } => &[BACKUP, VOLUME],
            Self::SnapshotParts { .. } | Self::SnapshotKeys { .. } | Self::ReadJournal { .. } => {
                &[BACKUP]
            }
            // The reply includes the key's secret, which the caller needs to verify signatures.
            Self::Authorize { .. } => &[OBJECTS, KEYS, BACKUP],
            Self::GetVersioning { .. }
            | Self::PutVersioning { .. }
            | Self::GetNotification { .. } => &[OBJECTS, BACKUP],
            Self::GetUpload { .. }
            | Self::ListUploadEntries { .. }
            | Self::ListObjectParts { .. } => &[OBJECTS],
            Self::NextEvents { webhook } | Self::ForgetEvents { webhook, .. }
                if webhook == QUEUE =>
            {
                &[EVENTS, FUNCTIONS]
            }
            Self::TakeDuty { duty, .. } if duty.strip_prefix(DELIVERY_DUTY) == Some(QUEUE) => {
                &[EVENTS, FUNCTIONS]
            }
            Self::NextEvents { .. } | Self::ForgetEvents { .. } | Self::TakeDuty { .. } => {
                &[EVENTS]
            }
            Self::GetKeyPolicy { .. } | Self::ListKeys { .. } => &[KEYS, BACKUP],
            Self::LookUp { lookups } => batch_scopes(lookups),
            Self::Change(change) => change.scopes(),
            Self::ReadUsers(read) => read.scopes(),
            Self::ChangeUsers(change) => change.scopes(),
            Self::Roster => &[CLUSTER, NODE, BACKUP],
            Self::PlacementOf { .. } => &[NODE],
            Self::Layout
            | Self::EditLayout(_)
            | Self::ApplyLayout { .. }
            | Self::Invite { .. }
            | Self::SetStanding { .. }
            | Self::Health
            | Self::Safety
            | Self::GetReplicaProgress { .. }
            | Self::BackupTimes
            | Self::Shards
            | Self::CountLeasedReads
            | Self::RunLifecycle
            | Self::Sweep { .. }
            | Self::SweepRecent { .. }
            | Self::Schedule
            | Self::Drain { .. }
            | Self::Recover { .. }
            | Self::Contact { .. }
            | Self::Applications
            | Self::GetDestination { .. }
            | Self::MoveApplication { .. }
            | Self::RestartRolling => &[CLUSTER],
        }
    }
}

/// Only commands and backups send batches. Their scope must include every lookup.
fn batch_scopes(lookups: &[Lookup]) -> &'static [&'static str] {
    let includes_all = |scope: &'static str| {
        lookups
            .iter()
            .all(|one| one.to_operation().scopes().contains(&scope))
    };
    match [BUCKETS, KEYS, BACKUP].map(includes_all) {
        [true, _, true] => &[BUCKETS, BACKUP],
        [_, true, true] => &[KEYS, BACKUP],
        [_, _, true] => &[BACKUP],
        _ => &[],
    }
}

/// Whether this vault entry grants rights, so that the scope `vault` must not change it.
pub fn grants_rights(name: &str) -> bool {
    name.starts_with(ROLE_PREFIX)
        || name.starts_with(VAULT_PREFIX)
        || name.starts_with(FIRST_USER_PREFIX)
}

impl Change {
    /// The scopes that include this change.
    fn scopes(&self) -> &'static [&'static str] {
        match self {
            Self::FirstKey { .. } | Self::DeleteKey { .. } => &[KEYS],
            Self::CreateKey { .. }
            | Self::SetRights { .. }
            | Self::SetKeyPolicy { .. }
            | Self::PutKmsKey(_) => &[KEYS, BACKUP],
            Self::SetBucketSetting {
                kind: SettingKind::Functions,
                ..
            } => &[KEYS, BACKUP],
            Self::SetBucketSetting {
                kind: SettingKind::ReadThrough | SettingKind::LeadingSlashes,
                ..
            }
            | Self::Import {
                step: ImportStep::Begin | ImportStep::End,
                ..
            } => &[BACKUP],
            Self::Import { .. } => &[BACKUP, IMPORT],
            Self::PutVaultEntry(VaultEntry { name, .. }) | Self::DeleteVaultEntry { name, .. }
                if name.starts_with(import::VAULT_PREFIX) =>
            {
                &[BACKUP]
            }
            Self::SetBucketSetting { .. } => &[OBJECTS, BUCKETS, BACKUP],
            Self::AddAlias { .. } | Self::SetQuota { .. } => &[BUCKETS, BACKUP],
            Self::TakeSnapshot { .. } | Self::DropSnapshot { .. } => &[BUCKETS, BACKUP, VOLUME],
            Self::PutVaultEntry(entry) if grants_rights(&entry.name) => &[KEYS, BACKUP],
            Self::DeleteVaultEntry { name, .. } if grants_rights(name) => &[KEYS],
            Self::PutVaultEntry(entry) if entry.name == TICKET_KEY => &[BACKUP, ACCOUNTS],
            Self::PutVaultEntry(entry) if members::covers(&entry.name) => {
                members::writers(&entry.name)
            }
            Self::DeleteVaultEntry { name, .. } if members::covers(name) => members::deleters(name),
            Self::PutVaultEntry(_) => &[VAULT, BACKUP],
            Self::DeleteVaultEntry { .. } => &[VAULT],
            Self::RemoveAlias { .. } => &[BUCKETS],
            Self::RestoreVersion { .. }
            | Self::RestoreKmsKey(_)
            | Self::NoteBackup
            | Self::StartJournal { .. } => &[BACKUP],
            Self::CreateUpload { .. } | Self::PutPart { .. } | Self::AbortUpload { .. } => {
                &[OBJECTS, BACKUP, IMPORT]
            }
            Self::PutObjectLock { .. } | Self::PutNotification { .. } => &[OBJECTS, BACKUP],
            Self::PutObject { .. } | Self::DeleteObject { .. } => &[OBJECTS, BACKUP, VOLUME],
            Self::CompleteUpload { .. }
            | Self::ChangeAttributes { .. }
            | Self::RenameObject { .. } => &[OBJECTS],
        }
    }
}

impl UserRead {
    /// The scopes that include this read.
    fn scopes(&self) -> &'static [&'static str] {
        match self {
            Self::GetUser { .. } => &[KEYS, BACKUP, ACCOUNTS, IDENTITY, DIRECTORY],
            Self::ListUsers { .. } | Self::ListGroups => &[KEYS, BACKUP, DIRECTORY],
            Self::ListShares { .. } | Self::FindPolicies { .. } => &[KEYS, BACKUP],
            Self::ListUserKeys { .. } => &[KEYS, IDENTITY],
            Self::ListUserRights { .. } | Self::ListBucketKeys { .. } => &[KEYS],
            Self::GetLogin { .. } | Self::FindOpenIdUser(_) | Self::GetSession { .. } => {
                &[ACCOUNTS]
            }
            Self::ExportUser { .. } => &[BACKUP],
            Self::GetAclName { .. } => &[OBJECTS],
        }
    }
}

impl UserChange {
    /// The scopes that include this change.
    fn scopes(&self) -> &'static [&'static str] {
        match self {
            Self::CreateUser { .. }
            | Self::InviteUser { .. }
            | Self::SetUserQuota { .. }
            | Self::SetUserRole { .. }
            | Self::SuspendUser { .. }
            | Self::DeleteUser { .. }
            | Self::CreateUserKey { .. }
            | Self::DeleteUserKey { .. }
            | Self::DeleteGroup { .. } => &[KEYS],
            Self::CreateGroup { .. }
            | Self::SetMember { .. }
            | Self::ShareBucket { .. }
            | Self::SetBucketOwner { .. } => &[KEYS, BACKUP],
            Self::CreateOpenIdUser { .. } | Self::PutLogin { .. } | Self::CreateSession { .. } => {
                &[ACCOUNTS]
            }
            Self::EndSessions { .. } => &[KEYS, ACCOUNTS],
            // `user import` creates users with their logins.
            Self::RestoreUser(_) => &[KEYS, BACKUP],
            Self::RestoreGroup { .. } => &[BACKUP],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::{BucketId, Metadata, PolicyHolder, VaultSecret};
    use crate::wire::Conversation;

    #[test]
    fn each_scope_has_its_own_operations_and_no_others() {
        let bucket = BucketId(1);
        let check = |operation: Operation, expected: &[&str]| {
            let scopes = Metadata::SCOPES.iter().copied();
            let call = operation.clone().into();
            let found = scopes.filter(|scope| Metadata::is_in_scope(scope, &call));
            assert_eq!(found.collect::<Vec<_>>(), expected, "{operation:?}");
        };
        let setting = |kind| Operation::GetBucketSetting { bucket, kind };
        let authorize = |access_key: Option<&str>| Operation::Authorize {
            access_key: access_key.map(str::to_owned),
            bucket: None,
        };
        check(
            authorize(Some("GK1")),
            &["objects", "keys", "backup", "self-service"],
        );
        check(
            authorize(None),
            &[
                "objects",
                "public-objects",
                "buckets",
                "backup",
                "functions",
                "import",
                "self-service",
                "monitor",
            ],
        );
        check(
            setting(SettingKind::Functions),
            &["keys", "backup", "functions"],
        );
        check(
            setting(SettingKind::Website),
            &[
                "objects",
                "public-objects",
                "buckets",
                "backup",
                "self-service",
                "monitor",
            ],
        );
        check(
            setting(SettingKind::Policy),
            &["objects", "buckets", "backup", "self-service"],
        );
        check(
            Operation::NextEvents {
                webhook: "hook".into(),
            },
            &["events"],
        );
        let (buckets, detail) = (vec![bucket], crate::metadata::StateDetail::None);
        check(
            Operation::GetBucketStates { buckets, detail },
            &["buckets", "backup", "self-service"],
        );
        let buckets = vec![bucket];
        check(Operation::GetTriggerStates { buckets }, &["functions"]);
        let batch = |second| {
            let kind = SettingKind::Website;
            let lookups = vec![Lookup::GetBucketSetting { bucket, kind }, second];
            Operation::LookUp { lookups }
        };
        let key = |access_key| Lookup::Authorize {
            access_key,
            bucket: None,
        };
        check(batch(key(None)), &["buckets", "backup", "self-service"]);
        check(batch(key(Some("GK1".into()))), &["backup"]);
        let name = members::IDENTITY_KEYS.into();
        check(batch(Lookup::VaultEntry { name }), &[]);
        let name = "import/source".into();
        check(Operation::VaultEntry { name }, &["backup", "import"]);
        let name = TICKET_KEY.into();
        check(Operation::VaultEntry { name }, &["backup", "accounts"]);
        let name = members::IDENTITY_KEYS.into();
        check(Operation::VaultEntry { name }, &["identity"]);
        let policies = |after| {
            let text = String::new();
            UserRead::FindPolicies { text, after }.into()
        };
        check(policies(None), &["keys", "backup"]);
        let after = Some(PolicyHolder::Key(String::new()));
        check(policies(after), &["keys", "backup", "self-service"]);
        let user = "ana".into();
        check(UserRead::GetLogin { user }.into(), &["accounts"]);
        let (user, role) = ("ana".into(), None);
        check(UserChange::SetUserRole { user, role }.into(), &["keys"]);
        check(Operation::Invite { for_ms: 60_000 }, &["cluster"]);
        let delete = Change::DeleteKey {
            access_key: "GK1".into(),
        };
        check(delete.into(), &["keys", "self-service"]);
        let role = VaultEntry {
            name: "role/GK1".into(),
            revision: 0,
            value: "admin".into(),
            due_ms: None,
            secret: VaultSecret::Hidden,
        };
        check(Change::PutVaultEntry(role).into(), &["keys", "backup"]);
    }
}
