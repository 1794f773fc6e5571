//! `[settings]`. The node validates and compares them, because only it has their secrets.

use crate::directory::Directory;
use crate::format::{SecretName, items, word};
use crate::observed::Observed;
use crate::plan::{Action, Plan, Step};
use crate::secrets::Secrets;
use crate::{Error, Node, Result};
use node_config::HIDDEN;
use serde_json::json;
use toml::{Table, Value};

const SECTION: &str = "settings";

/// A value with its nested keys.
type Leaf<'a> = (Vec<&'a str>, &'a Value);

/// Returns the resulting settings.
pub(crate) fn plan(
    node: Node<'_>,
    directory: &Directory,
    observed: &Observed,
    plan: &mut Plan,
) -> Result<Table> {
    let (mut target, current) = (
        directory.cluster.settings.clone(),
        &observed.cluster.settings,
    );
    for (name, value) in current {
        let is_undeclared =
            !target.contains_key(name) && value.as_table().is_none_or(|one| !one.is_empty());
        if is_undeclared && !plan.removes(directory, &format!("{SECTION} {name}"), None) {
            target.insert(name.clone(), value.clone());
        }
    }
    if target == *current {
        return Ok(target);
    }
    if let Some(why) = &observed.settings_problem {
        return Err(why.clone().into());
    }
    let (all, known) = (leaves(&target), leaves(current));
    // One line for each value, so that the node's line numbers lead back to cluster.toml.
    let (mut text, mut origins) = (String::new(), Vec::new());
    for (keys, value) in &all {
        let origin = [&[SECTION], keys.as_slice()].concat();
        let value = match secret_name(value) {
            None => (*value).clone(),
            Some(name) => {
                let old = known
                    .iter()
                    .find(|one| one.0 == *keys)
                    .map(|one| one.1.clone());
                let value = directory.secrets.text(&name).map(Value::from).or(old);
                value.ok_or_else(|| directory.missing_secret(&origin, &name))?
            }
        };
        let key = Vec::from_iter(keys.iter().map(|key| toml_edit::Key::new(*key).to_string()));
        text += &format!("{} = {value}\n", key.join("."));
        origins.resize(text.lines().count(), origin);
    }
    text += "# Written by `trousseau apply`.\n";
    let reply = node.settings(&["apply", "-", "--dry-run"], Some(text.clone()));
    let reply = reply.map_err(|why| locate(directory, &origins, &why.to_string()))?;
    let list = |name| Vec::from_iter(reply.get(name).into_iter().flat_map(items).map(word));
    if !list("changes").is_empty() {
        plan.record(Action::Change, SECTION, list("changes"));
        match reply.get("restarts_node") == Some(&json!(true)) {
            true => plan.restarts.push("the nodes, one at a time".into()),
            false => plan.restarts.extend(
                list("restarts")
                    .iter()
                    .map(|name| format!("service {name}")),
            ),
        }
        for action in ["starts", "stops"] {
            plan.restarts.extend(
                list(action)
                    .iter()
                    .map(|name| format!("service {name} {action}")),
            );
        }
        plan.notes.extend(list("notes"));
        plan.depends_on(json!([observed.settings_serial, text]));
        plan.steps.push((SECTION.into(), Step::Settings(text)));
    }
    Ok(target)
}

/// Replaces the line number in an error of the node.
fn locate(directory: &Directory, origins: &[Vec<&str>], why: &str) -> Error {
    let located = || {
        let (line, why) = why.split_once("the new file:")?.1.split_once(':')?;
        let origin = origins.get(line.parse::<usize>().ok()?.checked_sub(1)?)?;
        Some(directory.mistake(origin, why.trim_start()))
    };
    located().unwrap_or_else(|| directory.mistake(&[SECTION], why))
}

fn secret_name(value: &Value) -> Option<SecretName> {
    value.as_table()?.clone().try_into().ok()
}

fn leaves(table: &Table) -> Vec<Leaf<'_>> {
    let mut all = Vec::new();
    for (key, value) in table {
        match value
            .as_table()
            .filter(|inner| !inner.is_empty() && secret_name(value).is_none())
        {
            Some(inner) => all.extend(
                leaves(inner)
                    .into_iter()
                    .map(|(keys, value)| ([vec![key.as_str()], keys].concat(), value)),
            ),
            None => all.push((vec![key.as_str()], value)),
        }
    }
    all
}

/// Gives each hidden value a name. `outer` has the keys of `table`.
pub(crate) fn name_secrets(table: &mut Table, outer: &[&str], secrets: &mut Secrets) {
    for (key, value) in table {
        let keys = [outer, &[key.as_str()]].concat();
        if let Value::Table(inner) = value {
            name_secrets(inner, &keys, secrets);
        } else if value.as_str().is_some_and(|text| text.contains(HIDDEN)) {
            *value = Table::from_iter([("secret".into(), secrets.add(&keys, None).secret.into())])
                .into();
        }
    }
}
