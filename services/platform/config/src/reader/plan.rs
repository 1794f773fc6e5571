//! Validates a change of the configuration, and finds out what it needs. Changes nothing.

use super::{Sender, Task, web_limits};
use crate::{Error, Layers};
use node_config::{Change, ConfigError, Document, Effect, NodeConfig, Platform};
use protocol::config::{ConfigReport, Edit};
use std::time::Duration;

/// The default time for the confirmation of a change that could lock the operator out.
pub(crate) const CONFIRM_TIMEOUT: Duration = Duration::from_secs(120);
/// The maximum number of changes in a report.
pub(super) const CHANGES_MAX: usize = 100;

/// A valid change.
pub(crate) struct Plan {
    /// The new text of the file.
    text: String,
    /// The new configuration, with flags and defaults.
    node: NodeConfig,
    /// The differences from the running configuration.
    changes: Vec<Change>,
    restarts_node: bool,
    /// Whether the command itself changes a setting on which ssh access depends.
    can_lock_out: bool,
}

impl Plan {
    /// The plan for running with `text`.
    fn of_text(layers: &Layers, text: String) -> Result<Self, Error> {
        let node = layers
            .resolve(&text)
            .map_err(|error| layers.describe(&error))?;
        let running = Document::parse(&layers.text).unwrap_or_default();
        let changes = running.changes_to(&Document::parse(&text).unwrap_or_default());
        let mut effective = changes
            .iter()
            .filter(|one| !one.is_overridden_by(&layers.flags));
        // An appliance with an invalid file runs with only a part of it.
        let is_salvaged = layers.resolve(&layers.text).is_err();
        Ok(Self {
            restarts_node: is_salvaged || effective.any(|one| one.rules().effect != Effect::Live),
            can_lock_out: false,
            text,
            node,
            changes,
        })
    }

    /// The plan for a command.
    pub(crate) fn of_edit(task: &Task, edit: &Edit) -> Result<Self, Error> {
        let (layers, saved, sender) = (&task.layers, &task.saved, task.sender);
        let allowed = &task.running.console.allow;
        let old = Document::parse(saved).map_err(|error| layers.describe(&error));
        if sender == Sender::Web {
            web_limits::check_edit(edit, allowed)?;
        }
        if let Edit::Set(assignments) = edit {
            layers.check_list_edits(assignments, saved)?;
        }
        let Some(new) = edited(&old, edit)? else {
            return Self::of_text(layers, saved.into());
        };
        if sender == Sender::Web {
            web_limits::check_changes(&old.clone()?.changes_to(&new), allowed, layers.platform)?;
        }
        let text = new.to_string();
        layers.resolve(&text).map_err(|error| match edit {
            Edit::Replace(_) => in_new_file(error),
            _ => Error::Invalid(error.message),
        })?;
        // A file that is not TOML can only be replaced, by one that has all keys.
        let is_repair = old.is_err();
        let edits = old.unwrap_or_default().changes_to(&new);
        for change in &edits {
            let (name, rules) = (&change.name, change.rules());
            let is_bucket = name == "backup.target"
                && change.new_text().is_some_and(|to| to.starts_with("s3://"));
            let is_owner_only = rules.is_owner_only && !is_bucket;
            if is_owner_only && layers.platform == Platform::Host && sender != Sender::Owner {
                return Err(Error::OwnerOnly(name.clone()));
            }
            if is_repair || change.is_removal() {
                continue;
            }
            if let Effect::FirstStart(advice) = rules.effect {
                let (key, advice) = (name.clone(), advice.into());
                return Err(Error::FirstStartOnly { key, advice });
            }
            if change.is_overridden_by(&layers.flags) {
                return Err(Error::Overridden(name.clone()));
            }
        }
        let plan = Self::of_text(layers, text)?;
        if sender == Sender::Web {
            web_limits::check_exposure(&task.running, &plan.node)?;
        }
        if edits.iter().any(|one| one.name == "cluster.join") && plan.node.cluster.mesh().is_none()
        {
            return Err(Error::NeedsMesh);
        }
        let locks_out = |one: &Change| one.rules().can_lock_out;
        Ok(Self {
            can_lock_out: edits.iter().any(locks_out),
            ..plan
        })
    }

    /// Decides whether the change needs a trial, and refuses one that could not be rolled back.
    pub(crate) fn into_change(
        self,
        task: &Task,
        confirm_within: Option<Duration>,
    ) -> Result<super::Change, Error> {
        // The owner has a shell on the host, and so cannot be locked out.
        let needs_confirmation = self.can_lock_out && task.sender != Sender::Owner;
        let confirm_within = confirm_within
            .or(needs_confirmation.then_some(CONFIRM_TIMEOUT))
            .filter(|_| !self.changes.is_empty());
        let (is_edited, is_host) = (
            self.text != task.saved,
            task.layers.platform == Platform::Host,
        );
        let previous = task.layers.resolve(&task.saved);
        // A host does not start with an invalid file, so there is nothing to roll back to.
        let is_repair = is_host && previous.is_err();
        // Without the key, a host keeps the address that it last used.
        let sets_first_mesh = previous.is_ok_and(|node| node.cluster.mesh.is_none())
            && self.changes.iter().any(|one| one.name == "cluster.mesh");
        match confirm_within {
            Some(_) if !is_edited => Err(Error::AlreadySaved),
            Some(_) if is_repair => Err(Error::NoValidFile),
            Some(_) if is_host && sets_first_mesh => Err(Error::NoSavedMesh),
            _ => Ok(super::Change {
                needs_trial: is_edited
                    && !is_repair
                    && (self.restarts_node || confirm_within.is_some()),
                text: self.text,
                node: self.node,
                restarts_node: self.restarts_node,
                confirm_within,
            }),
        }
    }

    /// The changes and the warnings, for the operator.
    pub(crate) fn report(&self, task: &Task) -> ConfigReport {
        let changes = self.changes.iter().take(CHANGES_MAX);
        let (layers, mut notes) = (
            &task.layers,
            self.notes(&task.running, task.layers.platform),
        );
        let cluster = Document::parse(&layers.cluster).unwrap_or_default();
        let [before, after] =
            [&layers.text, &self.text].map(|text| layers.overridden_in(&cluster, text));
        for name in after.iter().filter(|name| !before.contains(name)) {
            notes.push(format!("Warning: this overrides the cluster's {name} on this node; --cluster changes it for all nodes."));
        }
        ConfigReport {
            changes: changes.map(ToString::to_string).collect(),
            notes,
            ..ConfigReport::default()
        }
    }

    /// Warnings about consequences that the operator may not expect.
    fn notes(&self, running: &NodeConfig, platform: Platform) -> Vec<String> {
        let is_remembered = |name: &str| {
            matches!(name, "zone" | "cluster.capacity")
                || name == "cluster.mesh" && platform == Platform::Host
        };
        let removed = self
            .changes
            .iter()
            .filter(|one| one.is_removal() && is_remembered(&one.name));
        let kept = removed.map(|one| {
            format!(
                "the node keeps its last {}; set another value to change it",
                one.name
            )
        });
        let notes = kept.chain(passphrase_warning(&self.changes)).chain(
            self.host_notes(running, platform)
                .into_iter()
                .map(String::from),
        );
        Vec::from_iter(notes.map(|note| format!("Warning: {note}.")))
    }

    fn host_notes(&self, running: &NodeConfig, platform: Platform) -> Vec<&'static str> {
        if platform == Platform::Appliance || self.changes.is_empty() {
            return Vec::new();
        }
        let known = running.unused_on_a_host();
        let mut notes = self.node.unused_on_a_host();
        notes.retain(|note| !known.contains(note));
        if running.ssh.listen.is_some() && running.ssh.has_keys() != self.node.ssh.has_keys() {
            notes.push(match self.node.ssh.has_keys() {
                true => "the keys in [ssh] replace those in ssh/authorized_keys",
                false => "[ssh] has no keys, so those in ssh/authorized_keys apply",
            });
        }
        notes
    }
}

pub(super) fn passphrase_warning(all: &[Change]) -> Option<String> {
    let changes = |name: &str| all.iter().any(|one| one.name == name);
    (changes("backup.passphrase") && !changes("backup.target")).then(|| {
            "a target keeps the passphrase of its first backup, and refuses any other; keep a copy of the old one".into()
        })
}

/// The document after `edit`; `None` if the file stays as it is.
pub(super) fn edited(
    old: &Result<Document, Error>,
    edit: &Edit,
) -> Result<Option<Document>, Error> {
    let mut new = with_edit(old, edit)?;
    if let Some(new) = &mut new {
        new.restore_secrets(&old.clone().unwrap_or_default())
            .map_err(Error::Invalid)?;
    }
    Ok(new)
}

/// Like [`edited`], but hidden secrets stay hidden.
pub(crate) fn with_edit(
    old: &Result<Document, Error>,
    edit: &Edit,
) -> Result<Option<Document>, Error> {
    let new = match edit {
        Edit::Reread => return Ok(None),
        Edit::Replace(text) if text.trim().is_empty() => return Err(Error::EmptyFile),
        Edit::Replace(text) => Document::parse(text).map_err(in_new_file)?,
        Edit::Set(assignments) => {
            let mut new = old.clone()?;
            assignments
                .iter()
                .try_for_each(|one| new.assign(one))
                .map_err(Error::Invalid)?;
            new
        }
        Edit::Unset(names) => {
            let mut new = old.clone()?;
            names
                .iter()
                .try_for_each(|name| new.unset(name))
                .map_err(Error::Invalid)?;
            new
        }
    };
    Ok(Some(new))
}

pub(super) fn in_new_file(error: ConfigError) -> Error {
    Error::Invalid(error.in_file("the new file".as_ref()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;

    /// Whether the node restarts, and whether the change needs a confirmation.
    fn plan(text: &str, edit: Edit, is_owner: bool) -> Result<(bool, bool), String> {
        let flags = NodeConfig::parse("zone = 'a'").unwrap();
        let task = Task {
            request: crate::reader::Request::Edit(edit.clone(), None),
            sender: if is_owner { Sender::Owner } else { Sender::Ssh },
            saved: text.into(),
            layers: Layers {
                platform: Platform::Host,
                file: "F".into(),
                text: text.into(),
                cluster: String::new(),
                flags,
                options: Vec::new(),
            },
            running: NodeConfig::default(),
        };
        let plan = Plan::of_edit(&task, &edit).map_err(|error| error.to_string())?;
        Ok((plan.restarts_node, plan.can_lock_out))
    }

    fn set(assignment: &str, is_owner: bool) -> Result<(bool, bool), String> {
        let text = "name = 'a'\nhttps.listen = '[::]:443'";
        plan(text, Edit::Set(vec![assignment.into()]), is_owner)
    }

    #[test]
    fn each_key_has_its_effect() {
        assert_eq!(set("s3.region=x", false), Ok((false, false)));
        assert_eq!(set("name=a", false), Ok((false, false)));
        assert_eq!(set("web.listen=[::]:80", false), Ok((true, false)));
        assert_eq!(set("network.interface=a", false), Ok((false, true)));
        assert_eq!(set("ssh.listen=[::]:22", false), Ok((true, true)));
        assert_eq!(set("https.certificates=/a", true), Ok((true, false)));
    }

    #[test]
    fn ineffective_and_dangerous_changes_are_refused() {
        for (assignment, error) in [
            ("name=b", "only at the first start"),
            ("cluster.copies=3", "layout copies"),
            ("zone=b", "overrides zone"),
            ("alerts=b", "no webhook is named"),
            ("https.certificates=/a", "cannot be changed over ssh"),
            ("https={certificates=['/a'], listen='[::]:443'}", "over ssh"),
            ("webhooks.a=<hidden>", "webhooks.a: "),
        ] {
            let found = set(assignment, false).unwrap_err();
            assert!(found.contains(error), "{assignment}: {found}");
        }
    }

    #[test]
    fn file_that_is_not_toml_can_only_be_replaced() {
        let error = plan("[", Edit::Set(vec!["s3.region=x".into()]), false).unwrap_err();
        assert!(error.starts_with("F:1: "), "{error}");
        let replace = Edit::Replace("name = 'a'".into());
        assert_eq!(plan("[", replace, false), Ok((true, false)));
    }
}
