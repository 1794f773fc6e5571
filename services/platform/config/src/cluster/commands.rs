//! `config … --cluster`: validates a command, and signs the settings that result from it. They
//! apply only when a sync finds them in the vault.

use super::LastCopy;
use super::operator_keys::{CHANGES_MAX, KeyList, SignedKeys, admins_in};
use super::record::{CLOCK_SKEW_MS_MAX, Record, Version};
use crate::reader::cluster::{Outline, Request};
use crate::reader::{self, CONFIRM_TIMEOUT, Sender};
use crate::{Error, Node};
use protocol::cluster_settings::{ClusterCall, ClusterReport};
use protocol::config::{ConfigCall, ConfigReport, Edit};
use protocol::inspect::InspectCall;

/// A command's origin, and the settings to which it refers.
struct Context {
    sender: Sender,
    signature: Option<String>,
    record: Record,
    now_ms: u64,
}

/// The report, and the new version if there is one.
type Outcome = Result<(ConfigReport, Option<Version>), Error>;

impl Node<'_> {
    pub(crate) fn configure_cluster(&mut self, call: ClusterCall) -> Result<ClusterReport, Error> {
        let sender = match call.is_from_web {
            true => Sender::Web,
            false => self.terminal_sender(&InspectCall::ClusterConfig(call.clone()))?,
        };
        let (identity, copy) = (self.identity()?, LastCopy::read(self.data.path()));
        let context = Context {
            sender,
            signature: call.signature,
            record: Record::open(&copy.signed, &identity).unwrap_or_default(),
            now_ms: runtime::unix_ms(),
        };
        if call.call != ConfigCall::Show {
            self.check_editable(&context.record)?;
        }
        let (report, version) = match call.call.clone() {
            ConfigCall::Show => self.show_cluster(&context)?,
            ConfigCall::Change {
                edit,
                is_dry_run,
                confirm_within_ms,
            } => self.change_cluster(&context, edit, is_dry_run, confirm_within_ms)?,
            ConfigCall::Confirm => self.end_cluster_trial(&context, &context.record.newest)?,
            ConfigCall::RollBack => self.end_cluster_trial(&context, context.record.confirmed())?,
        };
        let next = version.map(|one| {
            context
                .record
                .successor(one, context.now_ms, report.confirm_within_ms)
        });
        // A dry run checks the size, too.
        let proposal = next
            .map(|record| self.seal(record, &identity))
            .transpose()?;
        let is_dry_run = matches!(
            call.call,
            ConfigCall::Change {
                is_dry_run: true,
                ..
            }
        );
        Ok(ClusterReport {
            report,
            cluster: self.cluster_id(),
            proposal: proposal.filter(|_| !is_dry_run),
        })
    }

    /// Validates a text.
    pub(super) fn outline(&mut self, text: &str) -> Result<Outline, Error> {
        Ok(self
            .compute_cluster(Request::Outline(text.into()), Sender::Owner)?
            .outline)
    }

    fn compute_cluster(
        &mut self,
        request: Request,
        sender: Sender,
    ) -> Result<reader::Output, Error> {
        self.compute(reader::Request::Cluster(request), sender, String::new())
    }

    /// Refuses to overwrite settings that another member can read, and this node cannot.
    fn check_editable(&self, record: &Record) -> Result<(), Error> {
        let running = &self.source()?.cluster;
        let has_reader = record
            .recipients
            .iter()
            .any(|key| running.members.contains_key(key));
        match &running.refusal {
            _ if self.init.board.is_stopping => Err(Error::Stopping),
            _ if has_reader && record.newest.complete.is_none() => {
                Err(Error::NoSecrets(self.state.identity.name.clone()))
            }
            None | Some(Error::Unsigned) => Ok(()),
            Some(why) => Err(why.clone()),
        }
    }

    /// Any member can write a key into the text. An operator must not see it there, and sign it.
    fn with_accepted_keys(&mut self, version: &Version) -> Result<ConfigReport, Error> {
        let keys = self.source()?.cluster.keys.clone();
        let request = Request::WithKeys(version.text().into(), keys);
        Ok(self.compute_cluster(request, Sender::Owner)?.report)
    }

    fn show_cluster(&mut self, context: &Context) -> Outcome {
        let (record, now_ms) = (&context.record, context.now_ms);
        let ConfigReport { text, notes, .. } = self.with_accepted_keys(record.current(now_ms))?;
        let mut report = self
            .compute_cluster(Request::Show(text), context.sender)?
            .report;
        report.notes = notes;
        report.confirm_within_ms = record.header.confirm_within_ms(now_ms);
        if record.fallback.is_some() && report.confirm_within_ms.is_none() {
            report
                .notes
                .push("The last change was not confirmed in time, and was rolled back.".into());
        }
        Ok((report, None))
    }

    fn change_cluster(
        &mut self,
        context: &Context,
        edit: Edit,
        is_dry_run: bool,
        confirm_within_ms: Option<u64>,
    ) -> Outcome {
        if context
            .record
            .header
            .confirm_within_ms(context.now_ms)
            .is_some()
        {
            return Err(Error::ClusterTrialPending);
        }
        let old = context.record.confirmed();
        let is_retry = edit == Edit::Reread && context.record.header.serial > 0;
        let text = match context.signature {
            Some(_) => self.with_accepted_keys(old)?.text,
            None => old.text().into(),
        };
        let request = reader::Request::Cluster(Request::Edit(text, edit));
        let (mut report, change) = self.plan(request, context.sender, String::new())?;
        let outline = self.outline(&change.text)?;
        let mut key_changes = old.key_changes.clone();
        let old_keys = key_changes
            .last()
            .map(|one| one.statement.keys.clone())
            .unwrap_or_default();
        match &context.signature {
            Some(signature) => {
                key_changes.push(self.verify_keys(signature, &outline.keys, context.now_ms)?)
            }
            None if outline.keys != old_keys && !is_dry_run => return Err(Error::NeedsSignature),
            None if change.text == old.text() && !is_retry => return Ok((report, None)),
            None => {}
        }
        key_changes.drain(..key_changes.len().saturating_sub(CHANGES_MAX));
        if outline.keys != old_keys && !change.restarts_node && self.state.node.ssh.listen.is_some()
        {
            report.restarts.restarted.push("debug-ssh".into());
        }
        let admins = admins_in(&outline.keys.0);
        let can_lock_out = context.sender != Sender::Owner
            && admins_in(&old_keys.0)
                .iter()
                .any(|key| !admins.contains(key));
        report.confirm_within_ms = confirm_within_ms
            .or(can_lock_out.then_some(CONFIRM_TIMEOUT.as_millis() as u64))
            .filter(|_| !report.changes.is_empty());
        let version = Version {
            complete: Some(change.text),
            public: outline.public,
            has_secrets: outline.has_secrets,
            key_changes,
        };
        Ok((report, Some(version)))
    }

    fn verify_keys(
        &self,
        signature: &str,
        keys: &KeyList,
        now_ms: u64,
    ) -> Result<SignedKeys, Error> {
        let signed =
            SignedKeys::from_argument(signature, keys.clone()).ok_or(Error::InvalidSignature)?;
        // A signature from the future would block all others until then.
        if signed.statement.issued_ms > now_ms.saturating_add(CLOCK_SKEW_MS_MAX) {
            return Err(Error::SignatureTime);
        }
        self.verifier()
            .check(&LastCopy::read(self.data.path()).operators, &signed)?;
        Ok(signed)
    }

    fn end_cluster_trial(&mut self, context: &Context, kept: &Version) -> Outcome {
        let record = &context.record;
        let fallback = record.fallback.as_ref().ok_or(Error::NoTrial)?;
        record
            .header
            .confirm_within_ms(context.now_ms)
            .ok_or(Error::RolledBack)?;
        let request = Request::EndTrial(fallback.text().into(), record.newest.text().into());
        Ok((
            self.compute_cluster(request, context.sender)?.report,
            Some(kept.clone()),
        ))
    }
}
