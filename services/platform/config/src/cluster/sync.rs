//! Applies the cluster's settings to this node. What cannot be applied is reported, and the node
//! keeps running with its last settings.

use super::LastCopy;
use super::operator_keys::{KeyList, Statement, Verifier, admins_in};
use super::record::{Record, Verdict};
use crate::reader::cluster::Request;
use crate::reader::{self, Sender};
use crate::{Error, Node, listeners};
use node_data::trust::{self, Identity};
use protocol::cluster::NodeKey;
use protocol::cluster_settings::{NodeProgress, SignedSettings, Stage, SyncCall, SyncReport};

/// The subject of a node's signature on the operators' keys that it has accepted.
const VOUCHER: &str = "accepted operator keys";

impl Node<'_> {
    pub(crate) fn sync_settings(&mut self, call: SyncCall) -> Result<SyncReport, Error> {
        let mut report = SyncReport::default();
        if self.state.source.is_none() {
            return Ok(report);
        }
        self.source_mut()?.cluster.members = call.members.into_iter().collect();
        let (identity, mut copy) = (self.identity()?, LastCopy::read(self.data.path()));
        let mut problems = Vec::new();
        if let Some(stored) = call.stored {
            match self.receive(stored, &call.vouchers, &identity, &mut copy) {
                Ok(replacement) => report.replacement = replacement,
                Err(why) => problems.push(why),
            }
            copy.save(self.data.path())?;
        }
        problems.extend(self.source()?.cluster.refusal.clone());
        if let Some(record) = Record::open(&copy.signed, &identity) {
            let progress = &mut report.progress;
            if self.state.applied.has_started && !self.init.board.is_stopping {
                problems.extend(self.apply_record(
                    &record,
                    &mut copy,
                    call.may_restart,
                    progress,
                )?);
            } else {
                progress.stage = Stage::Busy;
            }
            progress.voucher = identity.sign(VOUCHER, &copy.operators.digest());
            report.header = record.header;
        }
        if report.progress.stage == Stage::Done && self.source()?.cluster.awaits_trust() {
            report.progress.stage = Stage::Busy;
        }
        report.progress.problems = problems.iter().map(ToString::to_string).collect();
        Ok(report)
    }

    /// Updates the copy. Returns the record that the vault should have instead.
    fn receive(
        &mut self,
        stored: Vec<u8>,
        vouchers: &[Vec<u8>],
        identity: &Identity,
        copy: &mut LastCopy,
    ) -> Result<Option<SignedSettings>, Error> {
        let has_admins = copy.operators.issued_ms > 0 || !self.local_admins().is_empty();
        let running = &mut self.source_mut()?.cluster;
        let mut record = Record::open(&copy.signed, identity).unwrap_or_default();
        running.refusal = None;
        match record.judge(&stored, identity, &running.members) {
            Verdict::Refuse(why) => {
                running.refuse(why, &stored);
                return Ok(None);
            }
            Verdict::Replace => {}
            Verdict::Accept => {
                record = Record::open(&stored, identity).unwrap_or_default();
                copy.signed = stored;
                if let Some(inviter) = copy.inviter.take() {
                    match vouched(&record, inviter, vouchers) {
                        Some(statement) => copy.operators = statement,
                        None if has_admins || record.newest.key_changes.is_empty() => {}
                        // The inviter may not have reported yet, and nobody could log in.
                        None => copy.inviter = Some(inviter),
                    }
                }
                if running
                    .trusted_members(identity)
                    .is_subset(&record.recipients)
                {
                    return Ok(None);
                }
            }
        }
        let is_complete = record.newest.complete.is_some();
        is_complete.then(|| self.seal(record, identity)).transpose()
    }

    /// Signs a record for the members that this node trusts, or that an earlier signer has trusted.
    pub(super) fn seal(
        &self,
        mut record: Record,
        identity: &Identity,
    ) -> Result<SignedSettings, Error> {
        let running = &self.source()?.cluster;
        record
            .recipients
            .retain(|key| running.members.contains_key(key));
        record.recipients.extend(running.trusted_members(identity));
        record.seal(identity)
    }

    pub(super) fn verifier(&self) -> Verifier {
        Verifier {
            cluster: self.cluster_id(),
            local_admins: self.local_admins(),
        }
    }

    /// Returns the problems. Keys apply even if other settings do not, so that nothing delays the
    /// removal of a key.
    fn apply_record(
        &mut self,
        record: &Record,
        copy: &mut LastCopy,
        may_restart: bool,
        progress: &mut NodeProgress,
    ) -> Result<Vec<Error>, Error> {
        let (version, verifier) = (record.current(runtime::unix_ms()), self.verifier());
        copy.operators = verifier.follow(&copy.operators, &record.confirmed().key_changes);
        let keys = verifier.follow(&copy.operators, &version.key_changes).keys;
        self.set_operator_keys(&keys)?;
        copy.save(self.data.path())?;

        let mut problems = Vec::new();
        if version.has_secrets && version.complete.is_none() {
            problems.push(Error::NoSecrets(self.state.identity.name.clone()));
        }
        let applied = self.outline(version.text()).and_then(|outline| {
            if self.state.node.ssh.listen.is_some() {
                problems.extend((outline.keys != keys).then_some(Error::KeysNotAccepted));
                let shared = admins_in(&keys.0);
                progress.local_admins = verifier.local_admins;
                progress.local_admins.retain(|key| !shared.contains(key));
            }
            progress.overrides = outline.overrides;
            self.apply_text(version.text(), record.header.serial, copy, may_restart)
        });
        match applied {
            Ok(stage) => progress.stage = stage,
            Err(why) => problems.push(why),
        }
        Ok(problems)
    }

    fn set_operator_keys(&mut self, keys: &KeyList) -> Result<(), Error> {
        let old = std::mem::replace(&mut self.source_mut()?.cluster.keys, keys.clone());
        if old != *keys && self.state.node.ssh.listen.is_some() {
            runtime::info!("the cluster's ssh keys have changed");
            self.state
                .applied
                .restarts
                .get_or_insert_default()
                .push("debug-ssh".into());
        }
        Ok(())
    }

    fn apply_text(
        &mut self,
        text: &str,
        serial: u64,
        copy: &mut LastCopy,
        may_restart: bool,
    ) -> Result<Stage, Error> {
        let layers = &self.source()?.layers;
        if layers.cluster == text {
            return Ok(Stage::Done);
        }
        if self.trial().is_some() {
            return Err(Error::TrialPending);
        }
        let local = layers.text.clone();
        let request = reader::Request::Cluster(Request::Adopt(text.into()));
        let (report, mut change) = self.plan(request, Sender::Owner, String::new())?;
        if change.restarts_node {
            listeners::check(&change.node, &self.state.node, &self.init)?;
            let attempt =
                Some(blake3::hash(format!("{serial}\0{text}\0{local}").as_bytes()).to_string());
            if copy.attempt == attempt {
                return Err(Error::DidNotStart);
            }
            // A restart must not activate anything else.
            if self.init.board.is_program_replaced {
                return Err(Error::UpgradePending);
            }
            if self.saved_text()? != local {
                return Err(Error::NotApplied);
            }
            if !may_restart {
                return Ok(Stage::NeedsRestart);
            }
            (copy.next, copy.attempt) = (Some(text.into()), attempt);
        } else {
            copy.applied = text.into();
        }
        copy.save(self.data.path())?;
        for change in &report.changes {
            runtime::info!("cluster settings: {change}");
        }
        if change.restarts_node {
            self.init.restart_node();
            return Ok(Stage::Busy);
        }
        self.source_mut()?.layers.cluster = std::mem::replace(&mut change.text, local);
        self.apply(change, None);
        Ok(Stage::Done)
    }

    /// Keeps the settings with which the node has started, or restarts it without them if it does
    /// not become ready. Returns whether that is still undecided.
    pub(crate) fn advance_cluster_trial(&mut self) -> bool {
        let Some(source) = &mut self.state.source else {
            return false;
        };
        let (trial, data) = (&mut source.cluster.trial, self.data.path());
        if trial.take_if(|_| self.state.applied.has_started).is_some() {
            let mut copy = LastCopy::read(data);
            (copy.applied, copy.attempt) = (source.layers.cluster.clone(), None);
            match copy.save(data) {
                Ok(()) => runtime::info!("the cluster's new settings work"),
                Err(why) => runtime::error!("cannot save the cluster's settings: {why}"),
            }
        } else if trial.take_if(|one| one.time_left().is_zero()).is_some() {
            runtime::warn!("rolling back the cluster's settings: the node did not become ready");
            self.init.restart_node();
        }
        trial.is_some()
    }
}

/// The list of keys that `inviter` has accepted.
fn vouched(record: &Record, inviter: NodeKey, vouchers: &[Vec<u8>]) -> Option<Statement> {
    let mut valid = vouchers
        .iter()
        .filter_map(|one| trust::verify(VOUCHER, one));
    let (_, digest) = valid.find(|(signer, _)| *signer == inviter)?;
    let mut statements = record
        .confirmed()
        .key_changes
        .iter()
        .map(|one| &one.statement);
    statements.find(|one| one.digest() == digest).cloned()
}
