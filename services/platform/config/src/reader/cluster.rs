//! Parses the cluster's settings and edits of them, and finds their effect on this node.

use super::plan::{CHANGES_MAX, edited, in_new_file, passphrase_warning};
use super::{Change, Output, Sender, Task, show, web_limits};
use crate::cluster::operator_keys::KeyList;
use crate::{Error, Layers};
use node_config::{ConfigError, Document, Effect, KeyRules, NodeConfig, Platform};
use protocol::config::{Edit, Permission};
use serde::{Deserialize, Serialize};

const OTHER_KEYS: &str = "Warning: [ssh] shows the keys that this node accepts. The stored list differs, and no administrator of this node has signed it.";

/// Each string is a text of the cluster's settings.
#[derive(Serialize, Deserialize)]
pub enum Request {
    /// The text without its secrets.
    Show(String),
    /// The text with these ssh keys in place of its own, and with its secrets.
    WithKeys(String, KeyList),
    /// Its [`Outline`].
    Outline(String),
    /// The [`Change`] from the text with which the node runs to this one.
    Adopt(String),
    /// The [`Change`] for an edit of this text.
    Edit(String, Edit),
    /// Checks that the sender may confirm or roll back the change between two texts.
    EndTrial(String, String),
}

/// What the service must know about a text.
#[derive(Default, Serialize, Deserialize)]
pub struct Outline {
    /// See [`Document::public_part`].
    pub(crate) public: String,
    pub(crate) has_secrets: bool,
    pub(crate) keys: KeyList,
    /// The settings that this node overrides.
    pub(crate) overrides: Vec<String>,
}

pub(super) fn run(task: &Task, request: &Request) -> Result<Output, Error> {
    let layers = &task.layers;
    match request {
        Request::Show(text) => Ok(show::of_document(task, &parse(text)?).into()),
        Request::WithKeys(text, keys) => {
            let (mut document, mut output) = (parse(text)?, Output::default());
            if KeyList::of(&document) != *keys {
                document.unset("ssh").map_err(Error::Invalid)?;
                for (role, key) in keys.0.lines().filter_map(|line| line.split_once(' ')) {
                    document
                        .assign(&format!("ssh.{role}+={key}"))
                        .map_err(Error::Invalid)?;
                }
                output.report.notes.push(OTHER_KEYS.into());
            }
            output.report.text = document.to_string();
            Ok(output)
        }
        Request::Outline(text) => {
            NodeConfig::cluster_layer(text).map_err(invalid)?;
            let document = parse(text)?;
            let outline = Outline {
                public: document.public_part(),
                has_secrets: document
                    .settings()
                    .keys()
                    .any(|name| KeyRules::of(name).is_secret),
                keys: KeyList::of(&document),
                overrides: layers.overridden_in(&document, &layers.text),
            };
            Ok(Output {
                outline,
                ..Output::default()
            })
        }
        Request::Adopt(text) => plan(layers, &parse(&layers.cluster)?, text.clone()),
        Request::Edit(text, edit) => {
            if task.sender == Sender::Web {
                web_limits::check_edit(edit, &task.running.console.allow)?;
            }
            let old = parse(text)?;
            let new = edited(&Ok(old.clone()), edit)?.map_or(text.clone(), |new| new.to_string());
            check_sender(task, text, &new)?;
            NodeConfig::cluster_layer(&new).map_err(|error| match edit {
                Edit::Replace(_) => in_new_file(error),
                _ => invalid(error),
            })?;
            plan(layers, &old, new)
        }
        Request::EndTrial(old, new) => check_sender(task, old, new).map(|()| Output::default()),
    }
}

fn check_sender(task: &Task, old: &str, new: &str) -> Result<(), Error> {
    if task.sender != Sender::Web {
        return Ok(());
    }
    let allowed = &task.running.console.allow;
    let changes = parse(old)?.changes_to(&parse(new)?);
    // The exception for an appliance's own drive does not apply to a cluster.
    web_limits::check_changes(&changes, allowed, Platform::Host)?;
    // Together with another node's own domains, any URL could open the console there.
    if changes.iter().any(|one| one.name == "console.url") {
        web_limits::require(Permission::Host, allowed, "console.url")?;
    }
    // A new domain could do the same, also on a node with its own listener.
    let resolve = |text| {
        let mut node = NodeConfig::cluster_layer(text).unwrap_or_default();
        node.console.allow.clone_from(allowed);
        node.console.url = node.console.url.or(task.running.console.url.clone());
        node.with_https_listener()
    };
    web_limits::check_exposure(&resolve(old), &resolve(new))
}

fn plan(layers: &Layers, old: &Document, text: String) -> Result<Output, Error> {
    let node = layers.resolve_over(&text, &layers.text).map_err(invalid)?;
    let local = NodeConfig::local_layers(&layers.text, layers.flags.clone());
    let new = parse(&text)?;
    // A node that could not apply `old` runs with an earlier text.
    let mut missing = parse(&layers.cluster)?.changes_to(&new).into_iter();
    let restarts_node =
        missing.any(|one| one.rules().effect != Effect::Live && !local.overrides(&one));
    let mut output = Output {
        change: Some(Change {
            text,
            node,
            restarts_node,
            needs_trial: false,
            confirm_within: None,
        }),
        ..Output::default()
    };
    let changes = old.changes_to(&new);
    output.report.changes = changes
        .iter()
        .take(CHANGES_MAX)
        .map(ToString::to_string)
        .collect();
    output
        .report
        .notes
        .extend(passphrase_warning(&changes).map(|text| format!("Warning: {text}.")));
    Ok(output)
}

fn parse(text: &str) -> Result<Document, Error> {
    Document::parse(text).map_err(invalid)
}

fn invalid(error: ConfigError) -> Error {
    Error::Invalid(error.message)
}
