//! Init's part of disk encryption. While the disk is locked, it waits for a helper's share or for
//! the recovery key. Afterwards it keeps the helpers in the disk's header equal to the roster.

use crate::{DataDir, Init, appliance_facts};
use machine::crypt::RecoveryKey;
use machine::{EncryptedData, Helper, KeyPrompt};
use protocol::cluster::{NodeEntry, NodeKey};
use protocol::encryption::{Challenge, DiskEncryption, Share};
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
    /// Why the last update of the header failed.
    save_error: Option<String>,
}

impl DiskLock {
    pub(crate) fn new(data: EncryptedData, node_key: NodeKey) -> Self {
        Self {
            prompt: data.is_locked().then(KeyPrompt::open),
            data,
            node_key,
            next_save: Instant::now(),
            save_error: None,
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

    fn save(&mut self, directory: &DataDir) -> io::Result<()> {
        let stored = self.data.helpers.clone();
        if let Some(roster) = membership::stored_roster(DataDir::roster(directory.as_fd())?) {
            let members = membership::helpers_of(&self.node_key, &roster);
            self.data.helpers = members.filter_map(|member| self.helper(member)).collect();
        }
        let result = self.data.save();
        if result.is_err() {
            self.data.helpers = stored;
        }
        result
    }

    /// The existing wrapped key for `member`, or a new one.
    fn helper(&self, member: &NodeEntry) -> Option<Helper> {
        let mut helpers = self.data.helpers.iter();
        let existing = helpers.find(|helper| helper.challenge.helper == member.key);
        existing.cloned().or_else(|| {
            let mut random = [0; 32];
            rustix::rand::getrandom(&mut random, rustix::rand::GetRandomFlags::empty()).ok()?;
            let (challenge, share) = membership::enrol(&self.node_key, member, random)?;
            self.data.wrap_key(&member.name, challenge, &share)
        })
    }
}

/// Whether a locked node answers this call. Everything else needs the real data directory.
pub(crate) fn works_while_locked(call: &InspectCall) -> bool {
    use InspectCall::{Logs, Node, Power, Processes, Restart, RestartNode, Services, Unlock};
    matches!(
        call,
        Node | Processes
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
    pub(crate) fn waits_for_helpers(&self) -> bool {
        let challenges = self.disk_lock.as_ref().and_then(DiskLock::challenges);
        challenges.is_some_and(|challenges| !challenges.is_empty())
    }

    pub(crate) fn disk_encryption(&self) -> DiskEncryption {
        match &self.disk_lock {
            Some(lock) => DiskEncryption::On {
                is_locked: lock.data.is_locked(),
                helpers: lock.helper_names(),
                errors: (lock.save_error.iter().chain(&lock.data.efi_error))
                    .cloned()
                    .collect(),
                tpm: Default::default(),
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
        } else if self.stopping.is_none() && shares.iter().any(|share| lock.data.try_share(share)) {
            self.log
                .announce("trousseau: a member has unlocked the disk");
            self.restart_node();
        }
    }

    /// Updates the header now, if the disk is unlocked.
    pub(crate) fn save_disk_lock(&mut self) {
        let Some(lock) = self
            .disk_lock
            .as_mut()
            .filter(|lock| !lock.data.is_locked())
        else {
            return;
        };
        let before = lock.helper_names();
        if let Err(error) = lock.save(&self.config.data) {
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
        match lock.data.propose_recovery_key() {
            Ok(key) => InspectAnswer::RecoveryKey(key.to_string()),
            Err(error) => InspectAnswer::Refused(os_error(&error)),
        }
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

fn or_none(names: &[String]) -> String {
    match names {
        [] => "none".into(),
        names => names.join(", "),
    }
}
