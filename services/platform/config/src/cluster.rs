//! The settings that all nodes of a cluster share: `docs/internals/settings.md`.
//!
//! `console` carries them to and from the vault. This service trusts neither, and keeps the node's
//! own copy.

mod commands;
mod envelope;
mod last_copy;
pub mod operator_keys;
mod record;
mod sync;

pub(crate) use last_copy::LastCopy;
pub use last_copy::{applied_layer, note_inviter};

use crate::trial::Trial;
use crate::{Error, Node};
use node_data::Keys;
use node_data::trust::Identity;
use operator_keys::KeyList;
use protocol::cluster::NodeKey;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::os::fd::AsFd;

/// How long an operator's `node trust` on another node may take to reach this one.
const TRUST_DELAY_MS_MAX: u64 = 30_000;

/// What the service remembers until the node stops.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Running {
    /// The operators' keys that ssh accepts besides the node's own.
    pub(crate) keys: KeyList,
    /// Set while the node starts with new settings for the first time.
    pub(crate) trial: Option<Trial>,
    /// The members at the last sync, with their names.
    members: BTreeMap<NodeKey, String>,
    /// Why the last sync has refused the stored settings.
    refusal: Option<Error>,
    /// Set if that is because of an untrusted signer: their hash, and the time since boot at which
    /// they were first refused.
    untrusted: Option<([u8; 32], u64)>,
}

impl Running {
    /// Records why the `stored` settings are refused.
    fn refuse(&mut self, why: Error, stored: &[u8]) {
        let hash = *blake3::hash(stored).as_bytes();
        let earlier = self.untrusted.filter(|(earlier, _)| *earlier == hash);
        self.untrusted = matches!(why, Error::UntrustedSigner(_))
            .then(|| earlier.unwrap_or((hash, runtime::since_boot_ms())));
        self.refusal = Some(why);
    }

    /// Whether the refusal may only mean that the settings have overtaken the trust in their signer.
    fn awaits_trust(&self) -> bool {
        let is_recent = |(_, since_ms)| runtime::since_boot_ms() < since_ms + TRUST_DELAY_MS_MAX;
        self.refusal.is_some() && self.untrusted.is_some_and(is_recent)
    }

    fn trusted_members(&self, identity: &Identity) -> BTreeSet<NodeKey> {
        let trusted = identity.trusted.iter().copied();
        trusted
            .filter(|key| self.members.contains_key(key))
            .collect()
    }
}

impl Node<'_> {
    fn identity(&self) -> Result<Identity, Error> {
        let keys = Keys::of(self.data.as_fd()).map_err(Error::system)?;
        Identity::read(self.data.path(), &keys.identity).map_err(Error::system)
    }

    /// A node without a roster stands for its own cluster.
    fn cluster_id(&self) -> String {
        let file = File::open(self.data.path().join("roster")).ok();
        match file.and_then(|file| membership::stored_roster(file.into())) {
            Some(roster) => roster.cluster.to_string(),
            None => self.state.node_key.to_string(),
        }
    }

    /// The fingerprints of the administrators in `node.toml` or `ssh/authorized_keys`.
    fn local_admins(&self) -> Vec<String> {
        let file = || fs::read(self.data.path().join("ssh/authorized_keys")).unwrap_or_default();
        let lines = crate::plan::ssh_keys(&self.state.node, self.state.platform);
        operator_keys::admins_in(&lines.unwrap_or_else(|| String::from_utf8_lossy(&file()).into()))
    }
}
