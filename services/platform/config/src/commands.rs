//! The `config` commands: changes `node.toml` and the running node together.
//!
//! A change that restarts the node or needs a confirmation is a [trial](trial): the node runs with
//! the new text, and the file keeps the old one until the trial succeeds. A rollback therefore
//! writes nothing, and every crash or power cut is one.
//!
//! The job `config-reader` parses the file and the edit, and returns the new settings as typed
//! values.

use crate::reader::{Change, Output, Request, Sender, Task};
use crate::trial::{self, Trial};
use crate::{ConfigSource, Error, Node, listeners};
use jobs::{Grants, Job};
use node_config::{NodeConfig, Platform};
use protocol::config::{ConfigCall, ConfigReport, Edit};
use protocol::inspect::InspectCall;
use std::time::Duration;
use system_service::{Call, SystemService};

/// The pause before a rollback is retried while the file is invalid.
const ROLLBACK_RETRY_DELAY: Duration = Duration::from_secs(30);
/// The job takes milliseconds, and blocks the loop.
const JOB_TIMEOUT: Duration = Duration::from_secs(30);

const ROLLED_BACK: &str = "The last change was rolled back; `trousseau logs init` may say why.";

impl Node<'_> {
    /// Answers a `config` command.
    pub(crate) fn configure(&mut self, call: ConfigCall) -> Result<ConfigReport, Error> {
        let sender = self.terminal_sender(&InspectCall::Config(call.clone()))?;
        self.run_config(call, sender)
    }

    /// The sender of a call that does not come from the web console.
    pub(crate) fn terminal_sender(&self, call: &InspectCall) -> Result<Sender, Error> {
        let is_owner = self.data.take_approval(call);
        if !is_owner && self.state.node.ssh.listen.is_none() {
            return Err(Error::NeedsOwner);
        }
        Ok(if is_owner { Sender::Owner } else { Sender::Ssh })
    }

    pub(crate) fn run_config(
        &mut self,
        call: ConfigCall,
        sender: Sender,
    ) -> Result<ConfigReport, Error> {
        let file = self.source()?.file.name();
        let report = match call {
            _ if self.init.board.is_stopping => return Err(Error::Stopping),
            ConfigCall::Show => self.show(sender)?,
            ConfigCall::Change {
                edit,
                is_dry_run,
                confirm_within_ms,
            } => {
                let confirm_within = confirm_within_ms.map(Duration::from_millis);
                self.change(edit, sender, is_dry_run, confirm_within)?
            }
            ConfigCall::Confirm => {
                self.require_trial()?;
                self.check_trial_access(sender)?;
                if !self.state.applied.has_started || !self.init.board.is_settled {
                    return Err(Error::StillApplying);
                }
                self.finish_trial()?;
                ConfigReport::default()
            }
            ConfigCall::RollBack => {
                self.require_trial()?;
                self.check_trial_access(sender)?;
                self.roll_back("an operator requested it")?
            }
        };
        Ok(ConfigReport { file, ..report })
    }

    /// Continues a trial once the node has started, and rolls back a change whose time is over.
    pub(crate) fn advance_trial(&mut self) {
        let board = &self.init.board;
        if board.is_stopping || board.is_locked() {
            return;
        }
        if board.has_started && !std::mem::replace(&mut self.state.applied.has_started, true) {
            self.resume_trial();
        } else if self
            .trial()
            .is_some_and(|trial| trial.time_left().is_zero())
        {
            let _ = self.roll_back(match self.state.applied.has_started {
                true => "it was not confirmed in time",
                false => "the node did not become ready",
            });
        }
    }

    /// Continues a trial that has restarted the node, now that the node is ready.
    fn resume_trial(&mut self) {
        let source = self.state.source.as_mut();
        let Some(trial) = source.and_then(|source| source.trial.as_mut()) else {
            if trial::has_failed(self.data.path()) {
                runtime::warn!("the last change of the configuration was rolled back");
            }
            return;
        };
        if let Some(time) = trial.confirm_within {
            trial.expire_in(time);
            self.announce_trial(time);
        } else if let Err(why) = self.finish_trial() {
            let _ = self.roll_back(&why.to_string());
        }
    }

    pub(crate) fn source_mut(&mut self) -> Result<&mut ConfigSource, Error> {
        self.state.source.as_mut().ok_or(Error::InLocalCluster)
    }

    pub(crate) fn source(&self) -> Result<&ConfigSource, Error> {
        let source = self.state.source.as_ref();
        source.ok_or(Error::InLocalCluster)
    }

    pub(crate) fn trial(&self) -> Option<&Trial> {
        self.state.source.as_ref()?.trial.as_ref()
    }

    fn require_trial(&self) -> Result<(), Error> {
        match self.trial() {
            Some(_) => Ok(()),
            None if trial::has_failed(self.data.path()) => Err(Error::RolledBack),
            None => Err(Error::NoTrial),
        }
    }

    /// Runs the job. `saved` is the text of the file.
    pub(crate) fn compute(
        &mut self,
        request: Request,
        sender: Sender,
        saved: String,
    ) -> Result<Output, Error> {
        let task = Task {
            request,
            sender,
            saved,
            layers: self.source()?.layers.clone(),
            running: self.state.node.clone(),
        };
        let job = Job::start(&self.init.jobs, &task, Grants::default());
        job.and_then(|job| job.wait(JOB_TIMEOUT))
            .map_err(Error::system)?
    }

    /// Computes a [`Change`], and adds its effect on the processes to the report.
    pub(crate) fn plan(
        &mut self,
        edit: Request,
        sender: Sender,
        saved: String,
    ) -> Result<(ConfigReport, Change), Error> {
        let Output {
            mut report, change, ..
        } = self.compute(edit, sender, saved)?;
        let change = change.ok_or_else(|| Error::system(jobs::Error::Malformed))?;
        report.confirm_within_ms = change.confirm_within.map(as_ms);
        report.restarts.whole_node = change.restarts_node;
        if !change.restarts_node {
            let (node, _) = self.completed(&change.node);
            report.restarts = self.restarts_for(&node);
        }
        Ok((report, change))
    }

    fn check_trial_access(&mut self, sender: Sender) -> Result<(), Error> {
        if sender == Sender::Web {
            self.compute(Request::EndTrialFromWeb, sender, self.saved_text()?)?;
        }
        Ok(())
    }

    pub(crate) fn saved_text(&self) -> Result<String, Error> {
        self.source()?.file.read()
    }

    fn show(&mut self, sender: Sender) -> Result<ConfigReport, Error> {
        let is_on_trial = self.trial().is_some();
        let Output { mut report, .. } =
            self.compute(Request::Show { is_on_trial }, sender, self.saved_text()?)?;
        if !is_on_trial && trial::has_failed(self.data.path()) {
            report.notes.push(ROLLED_BACK.into());
        }

        let unconfirmed = self.trial().filter(|trial| trial.confirm_within.is_some());
        report.confirm_within_ms = unconfirmed.map(Trial::time_left).map(as_ms);
        Ok(report)
    }

    fn change(
        &mut self,
        edit: Edit,
        sender: Sender,
        is_dry_run: bool,
        confirm_within: Option<Duration>,
    ) -> Result<ConfigReport, Error> {
        if self.trial().is_some() {
            return Err(Error::TrialPending);
        }
        let saved = self.saved_text()?;
        let (mut report, plan) =
            self.plan(Request::Edit(edit, confirm_within), sender, saved.clone())?;
        listeners::check(&plan.node, &self.state.node, &self.init)?;
        self.check_tpm_setting(&plan.node)?;
        if plan.restarts_node && self.init.board.is_program_replaced {
            return Err(Error::UpgradePending);
        }
        let (file, data) = (&self.source()?.file, self.data.path());
        if plan.text != saved {
            file.check_writable()?;
        }
        if is_dry_run {
            return Ok(report);
        }
        let trial = plan
            .needs_trial
            .then(|| Trial::new(&saved, plan.confirm_within));
        if let Some(trial) = &trial {
            let begun = trial.begin(data, plan.restarts_node.then_some(&plan.text));
            begun.map_err(|error| Error::system(format!("data directory: {error}")))?;
        } else {
            if plan.text != saved {
                file.write(&plan.text)?;
            }
            trial::forget(data);
        }
        for change in &report.changes {
            runtime::info!("configuration: {change}");
        }
        if let Some(time) = plan.confirm_within.filter(|_| !plan.restarts_node) {
            self.announce_trial(time);
        }
        let tpm = self.state.node.disk.tpm;
        self.apply(plan, trial);
        if self.state.node.disk.tpm != tpm {
            report.notes.extend(self.apply_tpm_setting());
        }
        Ok(report)
    }

    /// Refuses a change that switches the TPM on in vain.
    fn check_tpm_setting(&self, new: &NodeConfig) -> Result<(), Error> {
        let board = &self.init.board;
        let is_switched_on =
            board.is_appliance && !board.node.wants_tpm && new.disk.tpm == Some(true);
        match board
            .disks
            .as_ref()
            .and_then(|disks| disks.tpm_obstacle.as_ref())
        {
            Some(why) if is_switched_on => Err(Error::system(why)),
            _ => Ok(()),
        }
    }

    /// Waits until `disks` has sealed or removed the key. Returns a message if that has failed.
    fn apply_tpm_setting(&mut self) -> Option<String> {
        let published = self.init.call(Call::PublishNode(self.state.notice()));
        match published.and_then(|_| self.init.wait_for(SystemService::Disks)) {
            Ok(true) => self.init.board.disks.as_ref()?.tpm_error.clone(),
            _ => Some("The disk's header is not updated yet; see `trousseau status`.".into()),
        }
    }

    fn announce_trial(&mut self, time: Duration) {
        runtime::warn!(
            "the new configuration rolls back in {} s unless `config confirm` is run",
            time.as_secs()
        );
    }

    /// Saves the configuration that is on trial.
    fn finish_trial(&mut self) -> Result<(), Error> {
        let source = self.source()?;
        let saved = source.file.read()?;
        if !self.trial().is_some_and(|trial| trial.is_based_on(&saved)) {
            return Err(Error::Edited(source.file.name()));
        }
        source.file.write(&source.layers.text)?;
        trial::forget(self.data.path());
        // If this fails, the next start stores the zone and the capacity.
        let _ = self.data.write_identity(&self.state.identity);
        if let Some(source) = &mut self.state.source {
            source.trial = None;
        }
        runtime::info!("the new configuration is saved");
        Ok(())
    }

    /// Ends the trial, and applies the file again. An error is logged, and the rollback is retried.
    fn roll_back(&mut self, why: &str) -> Result<ConfigReport, Error> {
        runtime::warn!("rolling back the configuration: {why}");
        let (reread, saved) = (Request::Edit(Edit::Reread, None), self.saved_text());
        let (report, plan) = match saved.and_then(|saved| self.plan(reread, Sender::Owner, saved)) {
            Ok(plan) => plan,
            // A host would not start with this file, so it keeps running with the change.
            Err(error)
                if self.state.platform == Platform::Host && self.state.applied.has_started =>
            {
                runtime::error!("cannot roll back yet: {error}");
                if let Some(trial) = self
                    .state
                    .source
                    .as_mut()
                    .and_then(|source| source.trial.as_mut())
                {
                    trial.expire_in(ROLLBACK_RETRY_DELAY);
                }
                return Err(Error::CannotRollBack(error.into()));
            }
            // An appliance starts with the valid parts of its file.
            Err(_) => {
                self.init.restart_node();
                return Ok(ConfigReport::default());
            }
        };
        self.apply(plan, None);
        Ok(report)
    }

    /// Adds to `node` what the launcher and this service have added to the running configuration.
    fn completed(&self, node: &NodeConfig) -> (NodeConfig, Option<crate::NameFiles>) {
        let (mut node, running) = (node.clone(), &self.state.node);
        if self.state.platform == Platform::Host {
            node.web.listen = running.web.listen;
            node.console.listen = running.console.listen;
            node.cluster.mesh = running.cluster.mesh;
            node.cluster.gossip = running.cluster.gossip;
        }
        let name_files = self.state.name_files.as_ref();
        let name_files = name_files.map(|files| files.reread(&mut node));
        (node, name_files)
    }

    pub(crate) fn apply(&mut self, plan: Change, trial: Option<Trial>) {
        if plan.restarts_node {
            return self.init.restart_node();
        }
        let (node, name_files) = self.completed(&plan.node);
        let restarts = self.restarts_for(&node);
        (self.state.node, self.state.name_files) = (node, name_files);
        if let Some(source) = &mut self.state.source {
            (source.layers.text, source.trial) = (plan.text, trial);
        }
        self.state
            .applied
            .restarts
            .get_or_insert_default()
            .extend(restarts.restarted);
    }
}

fn as_ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
