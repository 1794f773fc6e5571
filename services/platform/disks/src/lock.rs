//! Disk encryption. While the disk is locked, the service waits for a helper's share or for
//! the recovery key. Afterwards it keeps the helpers in the disk's header equal to the roster, and
//! the key sealed to the TPM while the node is alone.

use crate::{Disks, Error, Failure};
use devices::KeyPrompt;
use disk_jobs::crypt::RecoveryKey;
use disk_jobs::crypt::token::Helper;
use disk_jobs::{Runner, tpm};
use machine::{EncryptedData, FileTimes};
use node_data::DataDir;
use protocol::cluster::{NodeEntry, NodeKey, Roster};
use protocol::encryption::{Challenge, DiskEncryption, TpmUnlock};
use protocol::text::os_error;
use std::io;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};
use system_service::{Answer, Call, DisksNotice};

/// How often the header is compared with the data directory.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a failed write.
const RETRY_DELAY: Duration = Duration::from_secs(60);
/// A founder that has no roster this long after its start becomes ready anyway.
const ROSTER_TIMEOUT: Duration = Duration::from_secs(30);

/// The encrypted data partition of a running node.
pub(crate) struct DiskLock {
    pub(crate) data: EncryptedData,
    node_key: NodeKey,
    jobs: Runner,
    /// When the node was first seen as started, and whether the screen has said what follows.
    started: Option<Instant>,
    is_announced: bool,
    /// `disk.tpm` at the last attempt to save.
    wants_tpm: bool,
    /// Set while the disk is locked.
    prompt: Option<KeyPrompt>,
    next_save: Instant,
    /// The inputs of the last successful [`DiskLock::save`].
    saved: Option<(FileTimes, bool)>,
    /// Why the last update of the header failed.
    save_error: Option<String>,
    /// Whether the node is the only member; `None` until it has a roster.
    is_alone: Option<bool>,
    /// Why the key is not sealed. It is not tried again, because the TPM blocks the loop.
    seal_error: Option<tpm::Error>,
}

impl DiskLock {
    pub(crate) fn new(data: EncryptedData, node_key: NodeKey, jobs: Runner) -> Self {
        Self {
            prompt: data.is_locked().then(KeyPrompt::open),
            data,
            node_key,
            jobs,
            started: None,
            is_announced: false,
            wants_tpm: false,
            next_save: Instant::now(),
            saved: None,
            save_error: None,
            is_alone: None,
            seal_error: None,
        }
    }

    /// The requests to the helpers; `None` if the disk is not locked.
    fn challenges(&self) -> Option<Vec<Challenge>> {
        let helpers = self.data.helpers.iter();
        (self.data.is_locked()).then(|| helpers.map(|helper| helper.challenge).collect())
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
        let result = self.data.save(&self.jobs);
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
            self.seal_error = self.data.seal_key(&self.jobs).err();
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

impl Disks {
    pub(crate) fn notice(&self) -> DisksNotice {
        let lock = self.disk_lock.as_ref();
        let data = lock.map(|lock| &lock.data);
        let locked = data.filter(|data| data.is_locked());
        DisksNotice {
            all: self.all.clone(),
            encryption: self.disk_encryption(),
            challenges: lock.and_then(DiskLock::challenges),
            should_unlock: locked
                .is_some_and(|data| !data.helpers.is_empty() || data.tpm_refusal.is_some()),
            needs_screen: locked.is_some()
                || data.is_some_and(|data| data.new_recovery_key.is_some()),
            delays_restart: self.drives.delays_restart(),
            awaits_roster: self.awaits_roster(),
            tpm_obstacle: match lock {
                Some(lock) => lock
                    .data
                    .tpm
                    .check(lock.is_alone == Some(true))
                    .err()
                    .as_ref()
                    .map(os_error),
                None => Some(Error::NotEncrypted.to_string()),
            },
            tpm_error: lock.and_then(|lock| {
                lock.seal_error
                    .as_ref()
                    .map(cannot_seal)
                    .or_else(|| lock.save_error.clone())
            }),
        }
    }

    /// See [`DisksNotice::awaits_roster`].
    fn awaits_roster(&self) -> bool {
        let awaits = |lock: &DiskLock| {
            !lock.data.is_locked()
                && lock.is_alone.is_none()
                && lock.started.is_none_or(|at| at.elapsed() < ROSTER_TIMEOUT)
        };
        self.init.board.node.is_founder && self.disk_lock.as_ref().is_some_and(awaits)
    }

    fn wants_tpm(&self) -> bool {
        self.init.board.node.wants_tpm
    }

    fn tpm_unlock(&self) -> TpmUnlock {
        let Some(lock) = &self.disk_lock else {
            return TpmUnlock::Off;
        };
        let refusal = (lock.data.tpm_refusal.as_ref()).filter(|_| lock.data.is_locked());
        if let Some(why) = refusal.or(lock.seal_error.as_ref()) {
            TpmUnlock::Failed(why.to_string())
        } else if lock.data.is_sealed() {
            let has_secure_boot = self.init.board.systems.has_secure_boot;
            TpmUnlock::Sealed { has_secure_boot }
        } else if self.wants_tpm() && lock.is_alone == Some(false) {
            TpmUnlock::NotAlone
        } else {
            TpmUnlock::Off
        }
    }

    fn disk_encryption(&self) -> DiskEncryption {
        match &self.disk_lock {
            Some(lock) => DiskEncryption::On {
                is_locked: lock.data.is_locked(),
                helpers: lock.helper_names(),
                errors: (lock.save_error.iter().chain(&lock.data.efi_error))
                    .cloned()
                    .collect(),
                tpm: self.tpm_unlock(),
            },
            None if self.init.board.node.wants_encryption => DiskEncryption::Ignored,
            None => DiskEncryption::Off,
        }
    }

    /// Tries the shares and any typed key, or updates the header if the disk is unlocked.
    pub(crate) fn serve_disk_lock(&mut self) -> Result<(), Failure> {
        let (Some(lock), board) = (&mut self.disk_lock, &self.init.board) else {
            return Ok(());
        };
        let is_starting = board.has_started && !lock.is_announced;
        if is_starting {
            lock.started.get_or_insert_with(Instant::now);
        }
        let is_due = lock.next_save <= Instant::now() || lock.wants_tpm != board.node.wants_tpm;
        match lock.prompt.as_ref().map(KeyPrompt::line) {
            None if is_due || is_starting || board.is_stopping => self.save_disk_lock(),
            None => {}
            Some(None) => self.try_shares()?,
            Some(Some(line)) if line.trim().is_empty() => self.announce_locked(),
            Some(Some(line)) => {
                if let Err(why) = self.unlock(&line) {
                    self.init
                        .announce(&format!("trousseau: {}", os_error(&why)));
                }
            }
        }
        if is_starting && !self.awaits_roster() {
            self.announce_start();
        }
        Ok(())
    }

    fn try_shares(&mut self) -> Result<(), Failure> {
        let (Some(lock), Answer::Shares(shares)) =
            (&mut self.disk_lock, self.init.call(Call::TakeShares)?)
        else {
            return Ok(());
        };
        let unlocks = |share| {
            let result = lock.data.try_share(&lock.jobs, share);
            result
                .inspect_err(|why| runtime::error!("cannot try a share: {why}"))
                .unwrap_or(false)
        };
        if !self.init.board.is_stopping && shares.iter().any(unlocks) {
            self.init
                .announce("trousseau: a member has unlocked the disk");
            self.init.restart_node();
        }
        Ok(())
    }

    /// Updates the header now.
    fn save_disk_lock(&mut self) {
        let (wants_tpm, tpm_before) = (self.wants_tpm(), self.tpm_unlock());
        let Some(lock) = &mut self.disk_lock else {
            return;
        };
        lock.wants_tpm = wants_tpm;
        let before = lock.helper_names();
        if let Err(error) = lock.save(&self.data, wants_tpm) {
            lock.next_save = Instant::now() + RETRY_DELAY;
            let message = format!("cannot update the disk's header: {error}");
            lock.save_error = Some(message.clone());
            return runtime::error!("{message}");
        }
        lock.save_error = None;
        lock.next_save = Instant::now() + SAVE_INTERVAL;
        let names = lock.helper_names();
        if names != before {
            runtime::info!("members that can unlock the disk: {}", or_none(&names));
        }
        match self.tpm_unlock() {
            same if same == tpm_before => {}
            TpmUnlock::Sealed { .. } => runtime::info!("the disk's key is sealed to the TPM"),
            TpmUnlock::Failed(why) => runtime::error!("{}", cannot_seal(&why)),
            TpmUnlock::Off | TpmUnlock::NotAlone => {
                runtime::info!("the TPM cannot unlock the disk")
            }
        }
    }

    pub(crate) fn unlock(&mut self, text: &str) -> Result<(), Error> {
        let lock = self.disk_lock.as_mut().ok_or(Error::NotEncrypted)?;
        if !lock.data.is_locked() {
            return Err(Error::NotLocked);
        }
        let key: RecoveryKey = text.parse().map_err(Error::InvalidKey)?;
        if !lock
            .data
            .try_recovery_key(&lock.jobs, &key)
            .map_err(Error::ReadHeader)?
        {
            return Err(Error::WrongKey);
        }
        self.init
            .announce("trousseau: the recovery key has unlocked the disk");
        self.init.restart_node();
        Ok(())
    }

    pub(crate) fn propose_recovery_key(&mut self) -> Result<String, Error> {
        let lock = self.disk_lock.as_mut().ok_or(Error::NotEncrypted)?;
        Ok(lock.data.propose_recovery_key().to_string())
    }

    pub(crate) fn confirm_recovery_key(&mut self, text: &str) -> Result<(), Error> {
        let lock = self.disk_lock.as_mut().ok_or(Error::NotEncrypted)?;
        let key: RecoveryKey = text.parse().map_err(Error::InvalidKey)?;
        let is_proposed = lock
            .data
            .confirm_recovery_key(&lock.jobs, &key)
            .map_err(Error::WriteHeader)?;
        is_proposed.ok_or(Error::NotProposed)
    }

    /// Says on the screen and the serial line what the locked node waits for.
    fn announce_locked(&self) {
        if self.init.board.is_stopping {
            return;
        }
        let helpers = self.disk_lock.as_ref().map(DiskLock::helper_names);
        let (helpers, name) = (helpers.unwrap_or_default(), &self.init.board.node.name);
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
        if self.init.board.node.has_admin_key {
            let addresses = self.init.addresses();
            let host = addresses.first().map_or("HOST".into(), ToString::to_string);
            lines.push(format!(
                "Or send it by ssh: ssh root@{host} disk unlock < FILE"
            ));
        }
        lines.push(format!("locked name={name} helpers={}", helpers.join(",")));
        for line in lines {
            self.init.announce(&format!("trousseau: {line}"));
        }
    }

    fn announce_start(&mut self) {
        let Some(lock) = &mut self.disk_lock else {
            return;
        };
        lock.is_announced = true;
        if lock.data.is_locked() {
            self.announce_locked();
        } else if let Some(key) = &lock.data.new_recovery_key {
            // It has scrolled off the screen. It never enters the log.
            self.init.announce(&key.announcement());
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
