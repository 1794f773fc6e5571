//! Handles calls from this node's services and from other nodes. Which file to read:
//!
//! - `service.rs`: how a call is checked and carried out on this node
//! - `routing.rs`: how a call reaches the node that leads its shard
//! - `peer_service.rs`: calls from other nodes
//! - `authorizations.rs`: when a caller's cached keys and rights are stale
//! - `registry_lease.rs`: when a node may use its own copy of keys, permissions and bucket names
//! - `read_leases.rs`: when a node may read a bucket from its own replica
//! - `zone_reads.rs`: how reads of objects are answered without the leader
//! - `buckets.rs`: how buckets are created and deleted, and repaired after a crash
//! - `full_disks.rs`: which writes are refused for lack of space
//! - `bucket_states.rs`: the usage of many buckets at once
//! - `erasure.rs`: how the buckets of a suspended user are emptied
//! - `events.rs`: the events for the notifier
//! - `key_uses.rs`: when each access key was last used
//! - `keyring.rs`: the master keys for encrypted objects
//! - `last_changes.rs`: when each bucket was last written
//! - `last_copy.rs`: operators' reads without a quorum
//! - `program_buckets.rs`: how the functions of a bucket are deleted with it
//! - `monitor.rs`: the reads for alerts and metrics
//! - `self_service.rs`: how secrets are kept from the service that runs users' commands
//! - `site_logins.rs`: which groups the login of a site means
//! - `site_passwords.rs`: when the password of an application's site is acknowledged
//! - `snapshots.rs`: how a bucket is reverted to a snapshot
//! - `upload_entries.rs`: upload listings while some nodes run an older release
//! - `user_quota.rs`: one quota for all buckets of a user
//! - `volumes.rs`, `volume_guard.rs`: what a volume service, and what others, may do with its bucket

mod authorizations;
mod bucket_states;
pub(crate) mod buckets;
mod erasure;
pub(crate) mod events;
mod full_disks;
pub(crate) mod key_uses;
pub(crate) mod keyring;
pub(crate) mod last_changes;
mod last_copy;
mod monitor;
pub(crate) mod peer_service;
mod program_buckets;
pub(crate) mod read_leases;
pub(crate) mod registry_lease;
pub(crate) mod routing;
mod self_service;
pub(crate) mod service;
mod site_logins;
mod site_passwords;
pub(crate) mod snapshots;
pub(crate) mod upload_entries;
mod user_quota;
mod volume_guard;
pub(crate) mod volumes;
pub(crate) mod zone_reads;
