//! The operations of the scope [`super::MONITOR`]. All of them only read.

use super::Operation;
use crate::bucket_settings::SettingKind::Website;

/// The prefixes of the vault entries from which findings are derived.
const VAULT_PREFIXES: &[&str] = &[
    "alerts/",
    "backup/endpoints/",
    "backup/schedule/",
    "certificate/",
    "crash-loops/",
    "drives/",
    "servers/",
    "sync-problems/",
    crate::volumes::REPORTS_PREFIX,
    crate::import::UNFINISHED_PREFIX,
    crate::volumes::RECORD_PREFIX,
    crate::cluster_settings::ENTRY,
    crate::cluster_settings::PROGRESS_PREFIX,
];

impl Operation {
    /// Whether a finding or a metric can need this operation.
    pub(crate) fn is_monitoring(&self) -> bool {
        match self {
            Self::Safety
            | Self::GetReplicaProgress { .. }
            | Self::Shards
            | Self::CountLeasedReads
            | Self::Schedule
            | Self::Applications
            | Self::Clocks
            | Self::BackupTimes
            | Self::ListPolicies { .. }
            | Self::GetKeyPolicy { .. }
            | Self::GetUsage { .. }
            | Self::GetBucketSetting { kind: Website, .. }
            | Self::Authorize {
                access_key: None, ..
            } => true,
            // The times of these objects are those of the backups of servers.
            Self::GetObject { key, .. } => key.split_once('/').is_some_and(|(_, rest)| {
                rest.starts_with("nodes/") || rest == "trousseau-backup.json"
            }),
            Self::VaultEntry { name } | Self::ListVault { prefix: name, .. } => {
                VAULT_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
            }
            _ => false,
        }
    }
}
