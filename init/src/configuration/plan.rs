//! Validates a change of the configuration, and finds out what it needs. Changes nothing.

use super::{ConfigSource, Sender, web_limits};
use node_config::{Change, Document, Effect, NodeConfig, Platform};
use protocol::config::Edit;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};

/// A valid change.
pub(super) struct Plan {
    /// The new text of the file.
    pub(super) text: String,
    /// The new configuration, with flags and defaults.
    pub(super) node: NodeConfig,
    /// The differences from the running configuration.
    pub(super) changes: Vec<Change>,
    pub(super) restarts_node: bool,
    /// Whether the command itself changes a setting on which ssh access depends.
    pub(super) can_lock_out: bool,
}

impl Plan {
    /// The plan for running with `text`.
    pub(super) fn of_text(source: &ConfigSource, text: String) -> Result<Self, String> {
        let node = source
            .resolve(&text)
            .map_err(|error| source.describe(&error))?;
        let running = Document::parse(&source.text).unwrap_or_default();
        let changes = running.changes_to(&Document::parse(&text).unwrap_or_default());
        let mut effective = changes
            .iter()
            .filter(|one| !one.is_overridden_by(&source.flags));
        // An appliance with an invalid file runs with only a part of it.
        let is_salvaged = source.resolve(&source.text).is_err();
        Ok(Self {
            restarts_node: is_salvaged || effective.any(|one| one.rules().effect != Effect::Live),
            can_lock_out: false,
            text,
            node,
            changes,
        })
    }

    /// The plan for a command. `saved` is the text of the file.
    pub(super) fn of_edit(
        source: &ConfigSource,
        saved: &str,
        edit: &Edit,
        sender: Sender<'_>,
    ) -> Result<Self, String> {
        let old = Document::parse(saved).map_err(|error| source.describe(&error));
        if let Sender::Web(allowed) = sender {
            web_limits::check_edit(edit, allowed)?;
        }
        let Some(new) = edited(&old, edit)? else {
            return Self::of_text(source, saved.into());
        };
        if let Sender::Web(allowed) = sender {
            web_limits::check_changes(&old.clone()?.changes_to(&new), allowed, source.platform)?;
        }
        let text = new.to_string();
        source.resolve(&text).map_err(|error| match edit {
            Edit::Replace(_) => error.in_file("the new file".as_ref()),
            _ => error.message,
        })?;
        // A file that is not TOML can only be replaced, by one that has all keys.
        let is_repair = old.is_err();
        let edits = old.unwrap_or_default().changes_to(&new);
        for change in &edits {
            let (name, rules) = (&change.name, change.rules());
            let is_bucket = name == "backup.target"
                && change.new_text().is_some_and(|to| to.starts_with("s3://"));
            let is_owner_only = rules.is_owner_only && !is_bucket;
            if is_owner_only && source.platform == Platform::Host && sender != Sender::Owner {
                return Err(format!(
                    "{name} gives the node access to its host, so it cannot be changed over ssh or in the web console; run the command on the host"
                ));
            }
            if is_repair || change.is_removal() {
                continue;
            }
            if let Effect::FirstStart(advice) = rules.effect {
                return Err(format!("{name} is used only at the first start; {advice}"));
            }
            if change.is_overridden_by(&source.flags) {
                return Err(format!(
                    "an option of `trousseau up` overrides {name}; change that option, or start the node without it"
                ));
            }
        }
        let plan = Self::of_text(source, text)?;
        if edits.iter().any(|one| one.name == "cluster.join") && plan.node.cluster.mesh().is_none()
        {
            return Err("without cluster.join, this node needs cluster.mesh".into());
        }
        let locks_out = |one: &Change| one.rules().can_lock_out;
        Ok(Self {
            can_lock_out: edits.iter().any(locks_out),
            ..plan
        })
    }

    /// Refuses a new address on which the node could not listen, so that it need not restart to
    /// find that out.
    pub(super) fn check_listeners(
        &self,
        running: &NodeConfig,
        platform: Platform,
    ) -> Result<(), String> {
        let old = Vec::from_iter(tcp_addresses(running));
        for address in tcp_addresses(&self.node).filter(|address| !old.contains(address)) {
            // The node releases its own ports when it restarts.
            let is_own = old.iter().any(|one| one.port() == address.port());
            let probe = SocketAddr::new(address.ip(), if is_own { 0 } else { address.port() });
            match TcpListener::bind(probe).map_err(|error| error.kind()) {
                Err(ErrorKind::AddrInUse) => return Err(format!("{address} is in use")),
                // The same change can give an appliance the address.
                Err(ErrorKind::AddrNotAvailable) if platform == Platform::Host => {
                    return Err(format!("{} is not an address of this host", address.ip()));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Warnings about consequences that the operator may not expect.
    pub(super) fn notes(&self, running: &NodeConfig, platform: Platform) -> Vec<String> {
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
        let changes = |name: &str| self.changes.iter().any(|one| one.name == name);
        let passphrase = (changes("backup.passphrase") && !changes("backup.target")).then(|| {
            "a target keeps the passphrase of its first backup, and refuses any other; keep a copy of the old one".into()
        });
        let notes = kept.chain(passphrase).chain(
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

/// The document after `edit`; `None` if the file stays as it is.
fn edited(old: &Result<Document, String>, edit: &Edit) -> Result<Option<Document>, String> {
    let mut new = match edit {
        Edit::Reread => return Ok(None),
        Edit::Replace(text) if text.trim().is_empty() => return Err("the new file is empty".into()),
        Edit::Replace(text) => {
            Document::parse(text).map_err(|error| error.in_file("the new file".as_ref()))?
        }
        Edit::Set(assignments) => {
            let mut new = old.clone()?;
            assignments.iter().try_for_each(|one| new.assign(one))?;
            new
        }
        Edit::Unset(names) => {
            let mut new = old.clone()?;
            names.iter().try_for_each(|name| new.unset(name))?;
            new
        }
    };
    new.restore_secrets(&old.clone().unwrap_or_default())?;
    Ok(Some(new))
}

fn tcp_addresses(node: &NodeConfig) -> impl Iterator<Item = SocketAddr> {
    let clients = node.listeners().into_iter().filter_map(|(_, _, at)| at);
    clients.chain(node.cluster.mesh())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;
    use crate::ConfigFile;

    struct Unused;

    impl ConfigFile for Unused {
        fn name(&self) -> String {
            "F".into()
        }
        fn read(&self) -> Result<String, String> {
            unreachable!()
        }
        fn write(&self, _: &str) -> Result<(), String> {
            unreachable!()
        }
        fn check_writable(&self) -> Result<(), String> {
            unreachable!()
        }
    }

    /// Whether the node restarts, and whether the change needs a confirmation.
    fn plan(text: &str, edit: Edit, is_owner: bool) -> Result<(bool, bool), String> {
        let flags = NodeConfig::parse("zone = 'a'").unwrap();
        let source = ConfigSource::new(Unused, text.into(), Platform::Host);
        let sender = if is_owner { Sender::Owner } else { Sender::Ssh };
        let plan = Plan::of_edit(&source.with_flags(flags, Vec::new()), text, &edit, sender)?;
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
