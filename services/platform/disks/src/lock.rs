//! Init's part of disk encryption. While the disk is locked, it waits for a helper's share or for
//! the recovery key. Afterwards it keeps the helpers in the disk's header equal to the roster, and
//! the key sealed to the TPM while the node is alone.

use crate::{DataDir, Init, appliance_facts};
use disk_jobs::crypt::RecoveryKey;
use disk_jobs::crypt::token::Helper;
use disk_jobs::tpm::{self, Tpm};
use machine::{EncryptedData, FileTimes, KeyPrompt};
use node_config::NodeConfig;
use protocol::cluster::{NodeEntry, NodeKey, Roster};
use protocol::encryption::{Challenge, DiskEncryption, Share, TpmUnlock};
use protocol::inspect::{InspectAnswer, InspectCall};
use protocol::text::os_error;
use std::io;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

/// How often init compares the header with the data directory.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a failed write.
const RETRY_DELAY: Duration = Duration::from_secs(60);
/// The response to most commands while the disk is locked.
pub(crate) const LOCKED: &str = "the disk is locked; see `status`";
const NOT_ENCRYPTED: &str = "this node has no encrypted disk";
const NOT_PROPOSED: &str = "this is not the last key that `recovery-key replace` has shown since the boot; nothing changed";

/// The encrypted data partition of a running node.
pub(crate) struct DiskLock {
    pub(crate) data: EncryptedData,
    node_key: NodeKey,
    /// Set while the disk is locked.
    prompt: Option<KeyPrompt>,
    next_save: Instant,
    /// The inputs of the last successful [`DiskLock::save`].
    saved: Option<(FileTimes, bool)>,
    /// Why the last update of the header failed.
    save_error: Option<String>,
    /// Whether the node is the only member; `None` until it has a roster.
    is_alone: Option<bool>,
    /// Why the key is not sealed. It is not tried again, because the TPM blocks init's loop.
    seal_error: Option<tpm::Error>,
}

impl DiskLock {
    pub(crate) fn new(data: EncryptedData, node_key: NodeKey) -> Self {
        Self {
            prompt: data.is_locked().then(KeyPrompt::open),
            data,
            node_key,
            next_save: Instant::now(),
            saved: None,
            save_error: None,
            is_alone: None,
            seal_error: None,
        }
    }

    /// The requests to the helpers; `None` if the disk is not locked.
    pub(crate) fn challenges(&self) -> Option<Vec<Challenge>> {
        let helpers = self.data.helpers.iter();
        (self.data.is_locked()).then(|| helpers.map(|helper| helper.challenge).collect())
    }

    /// Whether the screen has a prompt or a new recovery key, which the summary must not hide.
    pub(crate) fn needs_screen(&self) -> bool {
        self.data.is_locked() || self.data.new_recovery_key.is_some()
    }

    fn helper_names(&self) -> Vec<String> {
        Vec::from_iter(self.data.helpers.iter().map(|helper| helper.name.clone()))
    }

    fn save(&mut self, directory: &DataDir, wants_tpm: bool) -> io::Result<()> {
        let inputs = FileTimes::read(directory.path()).map(|times| (times, wants_tpm));
        if inputs.is_some() && inputs == self.saved {
            return Ok(());
        }
        self.saved = None;
        let stored = self.data.helpers.clone();
        if let Some(roster) = membership::stored_roster(DataDir::roster(directory.as_fd())?) {
            let members = membership::helpers_of(&self.node_key, &roster);
            self.data.helpers = members.filter_map(|member| self.helper(member)).collect();
            self.is_alone = Some(is_alone(&self.node_key, &roster));
        }
        self.update_seal(wants_tpm);
        let result = self.data.save();
        match result {
            Ok(()) => self.saved = inputs,
            Err(_) => self.data.helpers = stored,
        }
        result
    }

    /// A node without a roster may be about to join a cluster, so it seals nothing.
    fn update_seal(&mut self, wants_tpm: bool) {
        if !wants_tpm || self.is_alone == Some(false) {
            self.data.remove_sealed_key();
            self.seal_error = None;
        } else if self.is_alone == Some(true) && !self.data.is_sealed() && self.seal_error.is_none()
        {
            self.seal_error = self.data.seal_key().err();
        }
    }

    /// The existing wrapped key for `member`, or a new one.
    fn helper(&self, member: &NodeEntry) -> Option<Helper> {
        let mut helpers = self.data.helpers.iter();
        let existing = helpers.find(|helper| helper.challenge.helper == member.key);
        existing.cloned().or_else(|| {
            let (challenge, share) = membership::enrol(&self.node_key, member, runtime::random())?;
            self.data.wrap_key(&member.name, challenge, &share)
        })
    }
}

/// Whether `own` is the only member. A revoked node is not, although it has no helpers either.
fn is_alone(own: &NodeKey, roster: &Roster) -> bool {
    roster.members().map(|member| &member.key).eq([own])
}

/// Checks that the TPM may unlock the disk. An error is a message for the operator.
pub(crate) fn check_tpm(tpm: &Tpm, is_alone: bool) -> Result<(), String> {
    if !is_alone {
        return Err("the TPM unlocks only a node without other members, because it would still do so after `node revoke`".into());
    }
    tpm.check()
        .map_err(|why| format!("cannot use the TPM: {why}"))
}

/// Whether a locked node answers this call. Everything else needs the real data directory.
pub(crate) fn works_while_locked(call: &InspectCall) -> bool {
    use InspectCall::{Logs, Node, Power, Processes, Restart, RestartNode, Services, Unlock};
    matches!(
        call,
        Node | Processes { .. }
            | Services
            | Logs { .. }
            | Restart { .. }
            | RestartNode
            | Power(_)
            | Unlock(_)
    )
}

impl Init {
    pub(crate) fn is_locked(&self) -> bool {
        self.disk_lock
            .as_ref()
            .is_some_and(|lock| lock.data.is_locked())
    }

    /// Whether the disk is locked, and should unlock without a person.
    pub(crate) fn should_have_unlocked(&self) -> bool {
        let data = self.disk_lock.as_ref().map(|lock| &lock.data);
        let locked = data.filter(|data| data.is_locked());
        locked.is_some_and(|data| !data.helpers.is_empty() || data.tpm_refusal.is_some())
    }

    fn wants_tpm(&self) -> bool {
        self.config.node.disk.tpm == Some(true)
    }

    fn tpm_unlock(&self) -> TpmUnlock {
        let Some(lock) = &self.disk_lock else {
            return TpmUnlock::Off;
        };
        let refusal = (lock.data.tpm_refusal.as_ref()).filter(|_| lock.data.is_locked());
        if let Some(why) = refusal.or(lock.seal_error.as_ref()) {
            TpmUnlock::Failed(why.to_string())
        } else if lock.data.is_sealed() {
            let has_secure_boot =
                (self.appliance.as_ref()).is_some_and(|one| one.systems.has_secure_boot);
            TpmUnlock::Sealed { has_secure_boot }
        } else if self.wants_tpm() && lock.is_alone == Some(false) {
            TpmUnlock::NotAlone
        } else {
            TpmUnlock::Off
        }
    }

    /// Refuses a change that switches the TPM on in vain.
    pub(crate) fn check_tpm_setting(&self, new: &NodeConfig) -> Result<(), String> {
        if self.appliance.is_none() || self.wants_tpm() || new.disk.tpm != Some(true) {
            return Ok(());
        }
        let lock = self.disk_lock.as_ref().ok_or(NOT_ENCRYPTED)?;
        check_tpm(&lock.data.tpm, lock.is_alone == Some(true))
    }

    /// Seals or removes the key at once. Returns a message if that has failed.
    pub(crate) fn apply_tpm_setting(&mut self) -> Option<String> {
        self.save_disk_lock();
        let lock = self.disk_lock.as_ref()?;
        let seal_error = lock.seal_error.as_ref().map(cannot_seal);
        seal_error.or_else(|| lock.save_error.clone())
    }

    pub(crate) fn disk_encryption(&self) -> DiskEncryption {
        match &self.disk_lock {
            Some(lock) => DiskEncryption::On {
                is_locked: lock.data.is_locked(),
                helpers: lock.helper_names(),
                errors: (lock.save_error.iter().chain(&lock.data.efi_error))
                    .cloned()
                    .collect(),
                tpm: self.tpm_unlock(),
            },
            None if self.config.node.disk.encrypt == Some(true) => DiskEncryption::Ignored,
            None => DiskEncryption::Off,
        }
    }

    /// Tries the shares and any typed key, or updates the header if the disk is unlocked.
    pub(crate) fn serve_disk_lock(&mut self, shares: &[Share]) {
        let Some(lock) = &mut self.disk_lock else {
            return;
        };
        let Some(prompt) = &lock.prompt else {
            if lock.next_save <= Instant::now() {
                self.save_disk_lock();
            }
            return;
        };
        if let Some(line) = prompt.line() {
            if line.trim().is_empty() {
                self.announce_locked();
            } else if let Err(why) = self.unlock(&line) {
                self.log.announce(&format!("trousseau: {why}"));
            }
            return;
        }
        let unlocks = |share| {
            let result = lock.data.try_share(share);
            let result =
                result.inspect_err(|why| self.log.error(format!("cannot try a share: {why}")));
            result.unwrap_or(false)
        };
        if self.stopping.is_none() && shares.iter().any(unlocks) {
            self.log
                .announce("trousseau: a member has unlocked the disk");
            self.restart_node();
        }
    }

    /// Updates the header now, if the disk is unlocked.
    pub(crate) fn save_disk_lock(&mut self) {
        let (wants_tpm, tpm_before) = (self.wants_tpm(), self.tpm_unlock());
        let Some(lock) = self
            .disk_lock
            .as_mut()
            .filter(|lock| !lock.data.is_locked())
        else {
            return;
        };
        let before = lock.helper_names();
        if let Err(error) = lock.save(&self.config.data, wants_tpm) {
            lock.next_save = Instant::now() + RETRY_DELAY;
            let message = format!("cannot update the disk's header: {error}");
            lock.save_error = Some(message.clone());
            return self.log.error(message);
        }
        lock.save_error = None;
        lock.next_save = Instant::now() + SAVE_INTERVAL;
        let names = lock.helper_names();
        if names != before {
            self.log.info(format!(
                "members that can unlock the disk: {}",
                or_none(&names)
            ));
        }
        match self.tpm_unlock() {
            same if same == tpm_before => {}
            TpmUnlock::Sealed { .. } => self.log.info("the disk's key is sealed to the TPM"),
            TpmUnlock::Failed(why) => self.log.error(cannot_seal(&why)),
            TpmUnlock::Off | TpmUnlock::NotAlone => self.log.info("the TPM cannot unlock the disk"),
        }
    }

    fn unlock(&mut self, text: &str) -> Result<(), String> {
        let lock = self.disk_lock.as_mut().ok_or(NOT_ENCRYPTED)?;
        if !lock.data.is_locked() {
            return Err("the disk is not locked".into());
        }
        let is_accepted = lock.data.try_recovery_key(&text.parse::<RecoveryKey>()?);
        if !is_accepted.map_err(|error| os_error(&error))? {
            return Err("wrong recovery key".into());
        }
        self.log
            .announce("trousseau: the recovery key has unlocked the disk");
        self.restart_node();
        Ok(())
    }

    pub(crate) fn answer_unlock(&mut self, key: &str) -> InspectAnswer {
        self.unlock(key)
            .map_or_else(InspectAnswer::Refused, |()| InspectAnswer::Done)
    }

    pub(crate) fn propose_recovery_key(&mut self) -> InspectAnswer {
        let Some(lock) = &mut self.disk_lock else {
            return InspectAnswer::Refused(NOT_ENCRYPTED.into());
        };
        InspectAnswer::RecoveryKey(lock.data.propose_recovery_key().to_string())
    }

    pub(crate) fn confirm_recovery_key(&mut self, text: &str) -> Result<(), String> {
        let lock = self.disk_lock.as_mut().ok_or(NOT_ENCRYPTED)?;
        match lock
            .data
            .confirm_recovery_key(&text.parse::<RecoveryKey>()?)
        {
            Ok(true) => Ok(()),
            Ok(false) => Err(NOT_PROPOSED.into()),
            Err(error) => Err(format!(
                "cannot write the disk's header; keep both keys, and repeat this command: {}",
                os_error(&error)
            )),
        }
    }

    /// Says on the screen and the serial line what the locked node waits for.
    pub(crate) fn announce_locked(&mut self) {
        if self.stopping.is_some() {
            return;
        }
        let helpers = self.disk_lock.as_ref().map(DiskLock::helper_names);
        let (helpers, name) = (helpers.unwrap_or_default(), &self.identity.name);
        let waiting = match helpers.as_slice() {
            [] => "No other node can unlock it.".into(),
            all => format!(
                "Waiting for one of these members to unlock it: {}.",
                all.join(", ")
            ),
        };
        let mut lines = vec![
            format!("The disk is encrypted. {waiting}"),
            "To unlock it yourself, type the recovery key (it is not shown) and press Enter."
                .into(),
        ];
        if let TpmUnlock::Failed(why) = self.tpm_unlock() {
            lines.insert(0, format!("The TPM has not unlocked the disk: {why}. If you did not cause this, someone may have tampered with the machine."));
        }
        if !self.config.node.ssh.admin.is_empty() {
            let addresses = appliance_facts::addresses();
            let host = addresses.first().map_or("HOST".into(), ToString::to_string);
            lines.push(format!("Or send it by ssh: ssh root@{host} unlock < FILE"));
        }
        lines.push(format!("locked name={name} helpers={}", helpers.join(",")));
        for line in lines {
            self.log.announce(&format!("trousseau: {line}"));
        }
    }

    /// Repeats a new recovery key, which has scrolled off the screen. It never enters the log.
    pub(crate) fn announce_recovery_key(&mut self) {
        let lock = self.disk_lock.as_ref();
        if let Some(key) = lock.and_then(|lock| lock.data.new_recovery_key.as_ref()) {
            self.log.announce(&key.announcement());
        }
    }
}

fn cannot_seal(why: &impl std::fmt::Display) -> String {
    format!("cannot seal the disk's key to the TPM: {why}")
}

fn or_none(names: &[String]) -> String {
    match names {
        [] => "none".into(),
        names => names.join(", "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use protocol::cluster::{ClusterId, GossipKey, NodeStatus};

    #[test]
    fn only_the_single_member_of_a_cluster_is_alone() {
        use NodeStatus::{Left, Member};
        let entry = |(number, standing): (u8, NodeStatus)| NodeEntry {
            key: NodeKey([number; 32]),
            gossip_key: GossipKey([number; 32]),
            name: format!("n{number}"),
            zone: "home".into(),
            capacity_bytes: 1,
            mesh: String::new(),
            gossip: String::new(),
            standing,
        };
        for (states, expected) in [
            ([Member, Left], true),
            ([Member, Member], false),
            ([Left, Member], false),
            ([Left, Left], false),
        ] {
            let roster = Roster {
                cluster: ClusterId([1; 16]),
                version: 1,
                nodes: (1..).zip(states).map(entry).collect(),
            };
            assert_eq!(is_alone(&NodeKey([1; 32]), &roster), expected);
        }
    }
}
