//! `config show`.

use super::{Sender, Task};
use crate::Error;
use node_config::Document;
use protocol::config::{ConfigReport, Permission};

/// The settings in JSON must fit in one message, together with the largest file.
const SETTINGS_BYTES_MAX: usize = 48 * 1024;

pub(crate) fn report(task: &Task, is_on_trial: bool) -> Result<ConfigReport, Error> {
    let Task { layers, saved, .. } = task;
    let mut notes = layers.override_notes();
    if !is_on_trial && *saved != layers.text {
        notes.push("The file was edited; `config apply` applies it.".into());
    }
    let text = if is_on_trial { &layers.text } else { saved };
    let document = Document::parse(text).map_err(|error| layers.describe(&error))?;
    let cluster = Document::parse(&layers.cluster)
        .unwrap_or_default()
        .without_secrets();
    let (mut inherited, overridden) = (
        cluster.settings(),
        layers.overridden_in(&cluster, &layers.text),
    );
    inherited.retain(|name, _| !overridden.contains(name));
    for setting in Document::default().changes_to(&cluster) {
        notes.push(match overridden.contains(&setting.name) {
            true => format!("From the cluster, but overridden on this node: {setting}"),
            false => format!("From the cluster: {setting}"),
        });
    }
    Ok(ConfigReport {
        inherited: serde_json::to_string(&inherited).unwrap_or_default(),
        notes,
        ..of_document(task, &document)
    })
}

/// As much of a document as the sender may see.
pub(super) fn of_document(task: &Task, document: &Document) -> ConfigReport {
    let document = document.without_secrets();
    let settings = serde_json::to_string(&document.settings()).ok();
    ConfigReport {
        text: match task.sender {
            Sender::Web if !Permission::Host.is_in(&task.running.console.allow) => {
                document.without_comments()
            }
            _ => document.to_string(),
        },
        settings: settings
            .filter(|json| json.len() <= SETTINGS_BYTES_MAX)
            .unwrap_or_default(),
        ..ConfigReport::default()
    }
}
