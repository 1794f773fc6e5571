//! The `config` commands: changes `node.toml` and the running node together.
//!
//! A change that restarts the node or needs a confirmation is a [trial](trial): the node runs with
//! the new text, and the file keeps the old one until the trial succeeds. A rollback therefore
//! writes nothing, and every crash or power cut is one.

mod plan;
mod source;
mod trial;
mod web_limits;

pub use source::{ConfigFile, ConfigSource};

use crate::inspect_calls::UPGRADE_PENDING;
use crate::{Init, upgrade};
use node_config::{Document, NodeConfig, Platform};
use plan::Plan;
use protocol::config::{ConfigCall, ConfigReport, Edit, Permission, Restarts};
use protocol::inspect::{Inspect, InspectCall};
use protocol::text::os_error;
use std::time::{Duration, Instant};
use trial::Trial;

/// The default time for the confirmation of a change that could lock the operator out.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(120);
/// The pause before a rollback is retried while the file is invalid.
const ROLLBACK_RETRY_DELAY: Duration = Duration::from_secs(30);
/// The maximum number of changes in a report.
const CHANGES_MAX: usize = 100;

/// The settings in JSON must fit in one message, together with the largest file.
const SETTINGS_BYTES_MAX: usize = 48 * 1024;

const OWNER_ONLY: &str =
    "this node has no ssh, so only `trousseau config` on its host can use its configuration";
const IN_LOCAL_CLUSTER: &str =
    "the nodes of `up --nodes` share their configuration; edit it, and restart that command";
const ROLLED_BACK: &str = "The last change was rolled back; `trousseau logs init` may say why.";
const TRIAL_PENDING: &str =
    "another change is not confirmed yet; run `config confirm` or `config rollback` first";
const STILL_APPLYING: &str = "the change is still being applied; try again in a few seconds";

/// Where a command comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sender<'a> {
    /// The owner of the host.
    Owner,
    Ssh,
    /// The web console, with the permissions of `console.allow`.
    Web(&'a [Permission]),
}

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
        let allowed = self.config.node.console.allow.clone();
        self.run_config(call, Sender::Web(&allowed))
    }

    fn run_config(&mut self, call: ConfigCall, sender: Sender<'_>) -> Result<ConfigReport, String> {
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
                self.change(&edit, sender, is_dry_run, confirm_within)?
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

    /// The web console may confirm or roll back only a change of keys that it may change.
    fn check_trial_access(&self, sender: Sender<'_>) -> Result<(), String> {
        let Sender::Web(allowed) = sender else {
            return Ok(());
        };
        let source = self.source()?;
        let saved = Document::parse(&source.file.read()?).unwrap_or_default();
        let running = Document::parse(&source.text).unwrap_or_default();
        web_limits::check_changes(&saved.changes_to(&running), allowed, source.platform)
    }

    fn show(&self, sender: Sender<'_>) -> Result<ConfigReport, String> {
        let source = self.source()?;
        let (saved, mut notes) = (source.file.read()?, source.override_notes());
        let left = |trial: &Trial| trial.deadline.saturating_duration_since(Instant::now());
        let text = match self.trial() {
            Some(_) => &source.text,
            None => {
                if trial::has_failed(self.config.data.path()) {
                    notes.push(ROLLED_BACK.into());
                }
                if saved != source.text {
                    notes.push("The file was edited; `config apply` applies it.".into());
                }
                &saved
            }
        };
        let document = Document::parse(text).map_err(|error| source.describe(&error))?;
        let unconfirmed = self.trial().filter(|trial| trial.confirm_within.is_some());
        let document = document.without_secrets();
        Ok(ConfigReport {
            text: match sender {
                Sender::Web(allowed) if !Permission::Host.is_in(allowed) => {
                    document.without_comments()
                }
                _ => document.to_string(),
            },
            settings: Some(serde_json::to_string(&document.settings()).unwrap_or_default())
                .filter(|json| json.len() <= SETTINGS_BYTES_MAX)
                .unwrap_or_default(),
            confirm_within_ms: unconfirmed.map(left).map(as_ms),
            notes,
            ..ConfigReport::default()
        })
    }

    fn change(
        &mut self,
        edit: &Edit,
        sender: Sender<'_>,
        is_dry_run: bool,
        confirm_within: Option<Duration>,
    ) -> Result<ConfigReport, String> {
        if self.trial().is_some() {
            return Err(TRIAL_PENDING.into());
        }
        let source = self.source()?;
        let saved = source.file.read()?;
        let plan = Plan::of_edit(source, &saved, edit, sender)?;
        plan.check_listeners(&self.config.node, self.config.platform)?;
        self.check_tpm_setting(&plan.node)?;
        if plan.restarts_node && self.appliance.is_none() && upgrade(&self.config, None).is_some() {
            return Err(UPGRADE_PENDING.into());
        }
        // The owner has a shell on the host, and so cannot be locked out.
        let needs_confirmation = plan.can_lock_out && sender != Sender::Owner;
        let confirm_within = confirm_within
            .or(needs_confirmation.then_some(CONFIRM_TIMEOUT))
            .filter(|_| !plan.changes.is_empty());
        if confirm_within.is_some() && plan.text == saved {
            return Err("the file has this change already, so it cannot be rolled back".into());
        }
        // A host does not start with an invalid file, so there is nothing to roll back to.
        let is_host = source.platform == Platform::Host;
        let previous = source.resolve(&saved);
        let is_repair = is_host && previous.is_err();
        if confirm_within.is_some() && is_repair {
            return Err("the file is invalid, so this change could not be rolled back; correct it on the host".into());
        }
        // Without the key, a host keeps the address that it last used.
        let sets_first_mesh = previous.is_ok_and(|node| node.cluster.mesh.is_none())
            && plan.changes.iter().any(|one| one.name == "cluster.mesh");
        if confirm_within.is_some() && is_host && sets_first_mesh {
            return Err(
                "the file has no cluster.mesh to roll back to; set the current address first"
                    .into(),
            );
        }
        if plan.text != saved {
            source.file.check_writable()?;
        }
        let mut report = ConfigReport {
            confirm_within_ms: confirm_within.map(as_ms),
            ..self.describe(&plan)
        };
        if is_dry_run {
            return Ok(report);
        }
        let data = self.config.data.path();
        let trial = match plan.text != saved {
            true if !is_repair && (plan.restarts_node || confirm_within.is_some()) => {
                let trial = Trial::new(&saved, confirm_within);
                let begun = trial.begin(data, plan.restarts_node.then_some(&plan.text));
                begun.map_err(|error| format!("data directory: {}", os_error(&error)))?;
                Some(trial)
            }
            is_edited => {
                if is_edited {
                    source.file.write(&plan.text)?;
                }
                trial::forget(data);
                None
            }
        };
        for change in &report.changes {
            self.log.info(format!("configuration: {change}"));
        }
        if let Some(time) = confirm_within.filter(|_| !plan.restarts_node) {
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
        source.file.write(&source.text)?;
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
        let source = self.source();
        let plan = source.and_then(|source| Plan::of_text(source, source.file.read()?));
        let plan = match plan {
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
        let report = self.describe(&plan);
        self.apply(plan, None);
        Ok(report)
    }

    fn describe(&self, plan: &Plan) -> ConfigReport {
        let changes = plan.changes.iter().take(CHANGES_MAX);
        ConfigReport {
            changes: changes.map(ToString::to_string).collect(),
            restarts: match plan.restarts_node {
                true => Restarts {
                    whole_node: true,
                    ..Restarts::default()
                },
                false => {
                    let (node, _) = self.completed(&plan.node);
                    self.daemons
                        .restarts_for(&self.config, &self.identity, &node)
                }
            },
            notes: plan.notes(&self.config.node, self.config.platform),
            ..ConfigReport::default()
        }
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

    fn apply(&mut self, plan: Plan, trial: Option<Trial>) {
        if plan.restarts_node {
            return self.restart_node();
        }
        let (node, name_files) = self.completed(&plan.node);
        let restarts = self
            .daemons
            .restarts_for(&self.config, &self.identity, &node);
        (self.config.node, self.config.name_files) = (node, name_files);
        if let Some(source) = &mut self.config.source {
            (source.text, source.trial) = (plan.text, trial);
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
