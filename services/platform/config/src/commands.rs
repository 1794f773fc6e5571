//! The `config` commands: changes `node.toml` and the running node together.
//!
//! A change that restarts the node or needs a confirmation is a [trial](trial): the node runs with
//! the new text, and the file keeps the old one until the trial succeeds. A rollback therefore
//! writes nothing, and every crash or power cut is one.
//!
//! The job `config` parses the file and the edit. Init gets the new settings as typed values.

mod listeners;
mod source;
mod trial;

pub use source::{ConfigFile, ConfigSource};

use crate::inspect_calls::UPGRADE_PENDING;
use crate::{Init, upgrade};
use config::{Change, Request, Sender};
use jobs::{Grants, Job};
use node_config::{NodeConfig, Platform};
use protocol::config::{ConfigCall, ConfigReport, Edit};
use protocol::inspect::{Inspect, InspectCall};
use protocol::text::os_error;
use std::time::{Duration, Instant};
use trial::Trial;

/// The pause before a rollback is retried while the file is invalid.
const ROLLBACK_RETRY_DELAY: Duration = Duration::from_secs(30);
/// The job takes milliseconds, and blocks the loop. This is shorter than the watchdog's timeout.
const JOB_TIMEOUT: Duration = Duration::from_secs(30);

const OWNER_ONLY: &str =
    "this node has no ssh, so only `trousseau config` on its host can use its configuration";
const IN_LOCAL_CLUSTER: &str =
    "the nodes of `up --nodes` share their configuration; edit it, and restart that command";
const ROLLED_BACK: &str = "The last change was rolled back; `trousseau logs init` may say why.";
const TRIAL_PENDING: &str =
    "another change is not confirmed yet; run `config confirm` or `config rollback` first";
const STILL_APPLYING: &str = "the change is still being applied; try again in a few seconds";

/// The name of the empty file with which the node's owner approves exactly this call. Only the
/// owner can create a file in the data directory; a compromised `console` service cannot.
pub fn approval_file(call: &ConfigCall) -> String {
    approval_of(&InspectCall::Config(call.clone()))
}

/// See [`approval_file`].
pub(crate) fn approval_of(call: &InspectCall) -> String {
    let bytes = protocol::wire::encode::<Inspect>(call);
    format!("config.{}", blake3::hash(&bytes.unwrap_or_default()))
}

impl Init {
    /// Answers a `config` command. An error is a message for the operator.
    pub(crate) fn configure(&mut self, call: ConfigCall) -> Result<ConfigReport, String> {
        let approval = self.config.data.path().join(approval_file(&call));
        let is_owner = std::fs::remove_file(approval).is_ok();
        if !is_owner && self.config.ssh().is_none() {
            return Err(OWNER_ONLY.into());
        }
        self.run_config(call, if is_owner { Sender::Owner } else { Sender::Ssh })
    }

    /// Answers a `config` command of the web console.
    pub(crate) fn configure_from_web(&mut self, call: ConfigCall) -> Result<ConfigReport, String> {
        self.run_config(call, Sender::Web)
    }

    fn run_config(&mut self, call: ConfigCall, sender: Sender) -> Result<ConfigReport, String> {
        let file = self.source()?.file.name();
        let report = match call {
            _ if self.stopping.is_some() => {
                return Err("the node is stopping or restarting; try again".into());
            }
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
                if !self.ready || !self.daemons.is_settled() {
                    return Err(STILL_APPLYING.into());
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

    /// When [`Init::advance_trial`] must next run.
    pub(crate) fn trial_deadline(&self) -> Option<Instant> {
        let trial = self.trial().filter(|_| self.stopping.is_none());
        trial.map(|trial| trial.deadline)
    }

    /// Rolls back a change whose time is over.
    pub(crate) fn advance_trial(&mut self) {
        if self.trial_deadline().is_some_and(|at| at <= Instant::now()) {
            let _ = self.roll_back(match self.ready {
                true => "it was not confirmed in time",
                false => "the node did not become ready",
            });
        }
    }

    /// Continues a trial that has restarted the node, now that the node is ready.
    pub(crate) fn resume_trial(&mut self) {
        let source = self.config.source.as_mut();
        let Some(trial) = source.and_then(|source| source.trial.as_mut()) else {
            if trial::has_failed(self.config.data.path()) {
                self.log
                    .warn("the last change of the configuration was rolled back");
            }
            return;
        };
        if let Some(time) = trial.confirm_within {
            trial.deadline = Instant::now() + time;
            self.announce_trial(time);
        } else if let Err(why) = self.finish_trial() {
            let _ = self.roll_back(&why);
        }
    }

    fn source(&self) -> Result<&ConfigSource, String> {
        let source = self.config.source.as_ref();
        source.ok_or_else(|| IN_LOCAL_CLUSTER.into())
    }

    fn trial(&self) -> Option<&Trial> {
        self.config.source.as_ref()?.trial.as_ref()
    }

    fn require_trial(&self) -> Result<(), String> {
        match self.trial() {
            Some(_) => Ok(()),
            None if trial::has_failed(self.config.data.path()) => {
                Err("the last change was rolled back already".into())
            }
            None => Err("no change is waiting for a confirmation".into()),
        }
    }

    /// Runs the job. `saved` is the text of the file.
    fn compute(
        &mut self,
        request: Request,
        sender: Sender,
        saved: String,
    ) -> Result<(ConfigReport, Option<Change>), String> {
        let task = config::Task {
            request,
            sender,
            saved,
            layers: self.source()?.layers.clone(),
            running: self.config.node.clone(),
        };
        let job = Job::start(self.daemons.spawner(), &task, Grants::default());
        let log = |name: &str, line: &str| self.log.line(name, line);
        match job.and_then(|job| job.wait(JOB_TIMEOUT, log)) {
            Ok(result) => result.map_err(|refusal| refusal.to_string()),
            Err(error) => Err(os_error(&error)),
        }
    }

    /// Computes a [`Request::Edit`], and adds its effect on the processes to the report.
    fn plan(
        &mut self,
        edit: Request,
        sender: Sender,
        saved: String,
    ) -> Result<(ConfigReport, Change), String> {
        let (mut report, change) = self.compute(edit, sender, saved)?;
        let change = change.ok_or_else(|| jobs::Error::Malformed.to_string())?;
        report.confirm_within_ms = change.confirm_within.map(as_ms);
        report.restarts.whole_node = change.restarts_node;
        if !change.restarts_node {
            let (node, _) = self.completed(&change.node);
            report.restarts = self
                .daemons
                .restarts_for(&self.config, &self.identity, &node);
        }
        Ok((report, change))
    }

    fn check_trial_access(&mut self, sender: Sender) -> Result<(), String> {
        if sender == Sender::Web {
            self.compute(Request::EndTrialFromWeb, sender, self.saved_text()?)?;
        }
        Ok(())
    }

    fn saved_text(&self) -> Result<String, String> {
        self.source()?.file.read()
    }

    fn show(&mut self, sender: Sender) -> Result<ConfigReport, String> {
        let is_on_trial = self.trial().is_some();
        let (mut report, _) =
            self.compute(Request::Show { is_on_trial }, sender, self.saved_text()?)?;
        if !is_on_trial && trial::has_failed(self.config.data.path()) {
            report.notes.push(ROLLED_BACK.into());
        }
        let left = |trial: &Trial| trial.deadline.saturating_duration_since(Instant::now());
        let unconfirmed = self.trial().filter(|trial| trial.confirm_within.is_some());
        report.confirm_within_ms = unconfirmed.map(left).map(as_ms);
        Ok(report)
    }

    fn change(
        &mut self,
        edit: Edit,
        sender: Sender,
        is_dry_run: bool,
        confirm_within: Option<Duration>,
    ) -> Result<ConfigReport, String> {
        if self.trial().is_some() {
            return Err(TRIAL_PENDING.into());
        }
        let saved = self.saved_text()?;
        let (mut report, plan) =
            self.plan(Request::Edit(edit, confirm_within), sender, saved.clone())?;
        listeners::check(&plan.node, &self.config.node, self.config.platform)?;
        self.check_tpm_setting(&plan.node)?;
        if plan.restarts_node && self.appliance.is_none() && upgrade(&self.config, None).is_some() {
            return Err(UPGRADE_PENDING.into());
        }
        let (file, data) = (&self.source()?.file, self.config.data.path());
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
            begun.map_err(|error| format!("data directory: {}", os_error(&error)))?;
        } else {
            if plan.text != saved {
                file.write(&plan.text)?;
            }
            trial::forget(data);
        }
        for change in &report.changes {
            self.log.info(format!("configuration: {change}"));
        }
        if let Some(time) = plan.confirm_within.filter(|_| !plan.restarts_node) {
            self.announce_trial(time);
        }
        let tpm = self.config.node.disk.tpm;
        self.apply(plan, trial);
        if self.config.node.disk.tpm != tpm {
            report.notes.extend(self.apply_tpm_setting());
        }
        Ok(report)
    }

    fn announce_trial(&mut self, time: Duration) {
        self.log.warn(format!(
            "the new configuration rolls back in {} s unless `config confirm` is run",
            time.as_secs()
        ));
    }

    /// Saves the configuration that is on trial.
    fn finish_trial(&mut self) -> Result<(), String> {
        let source = self.source()?;
        let saved = source.file.read()?;
        if !self.trial().is_some_and(|trial| trial.is_based_on(&saved)) {
            let file = source.file.name();
            return Err(format!("{file} was edited after this change began"));
        }
        source.file.write(&source.layers.text)?;
        trial::forget(self.config.data.path());
        // If this fails, the next start stores the zone and the capacity.
        let _ = self.config.data.write_identity(&self.identity);
        if let Some(source) = &mut self.config.source {
            source.trial = None;
        }
        self.log.info("the new configuration is saved");
        Ok(())
    }

    /// Ends the trial, and applies the file again. An error is logged, and the rollback is retried.
    fn roll_back(&mut self, why: &str) -> Result<ConfigReport, String> {
        self.log
            .warn(format!("rolling back the configuration: {why}"));
        let (reread, saved) = (Request::Edit(Edit::Reread, None), self.saved_text());
        let (report, plan) = match saved.and_then(|saved| self.plan(reread, Sender::Owner, saved)) {
            Ok(plan) => plan,
            // A host would not start with this file, so it keeps running with the change.
            Err(error) if self.config.platform == Platform::Host && self.ready => {
                self.log.error(format!("cannot roll back yet: {error}"));
                if let Some(trial) = self
                    .config
                    .source
                    .as_mut()
                    .and_then(|source| source.trial.as_mut())
                {
                    trial.deadline = Instant::now() + ROLLBACK_RETRY_DELAY;
                }
                return Err(format!("cannot roll back: {error}"));
            }
            // An appliance starts with the valid parts of its file.
            Err(_) => {
                self.restart_node();
                return Ok(ConfigReport::default());
            }
        };
        self.apply(plan, None);
        Ok(report)
    }

    /// Adds to `node` what the launcher and init have added to the running configuration.
    fn completed(&self, node: &NodeConfig) -> (NodeConfig, Option<crate::NameFiles>) {
        let (mut node, running) = (node.clone(), &self.config.node);
        if self.config.platform == Platform::Host {
            node.web.listen = running.web.listen;
            node.console.listen = running.console.listen;
            node.cluster.mesh = running.cluster.mesh;
            node.cluster.gossip = running.cluster.gossip;
        }
        let name_files = self.config.name_files.as_ref();
        let name_files = name_files.map(|files| files.reread(&mut node));
        (node, name_files)
    }

    fn apply(&mut self, plan: Change, trial: Option<Trial>) {
        if plan.restarts_node {
            return self.restart_node();
        }
        let (node, name_files) = self.completed(&plan.node);
        let restarts = self
            .daemons
            .restarts_for(&self.config, &self.identity, &node);
        (self.config.node, self.config.name_files) = (node, name_files);
        if let Some(source) = &mut self.config.source {
            (source.layers.text, source.trial) = (plan.text, trial);
        }
        match self.daemons.reload(&self.config, &self.identity) {
            Ok(()) => self.daemons.restart(&restarts.restarted),
            Err(error) => {
                self.log.error(format!("cannot apply the change: {error}"));
                self.restart_node();
            }
        }
    }
}

fn as_ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
