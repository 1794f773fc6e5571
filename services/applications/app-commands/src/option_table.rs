//! The options of `app install` as a table, which is their form in cluster.toml and in a recipe.

use crate::InstallOptions;
use clap::{Args, FromArgMatches};
use serde_json::{Value, json};
use servers::Server;
use std::collections::BTreeMap;

/// The values of options, by their names with `_` for `-`.
pub type Table = BTreeMap<String, Value>;

/// The options that describe one run of the command, undo another option, or have their own syntax.
const NOT_DECLARABLE: &str = "name dry_run no_start yes restart_all current_defaults no_cache no_require_login unset_env anywhere separate_networks env recipe";
const COMMAND: &str = "command";

/// Why a table is invalid.
#[derive(Debug, thiserror::Error)]
pub enum Mistake {
    /// This key is unknown, or its value has the wrong type.
    #[error("{0}: {1}")]
    Key(String, String),
    /// The message of the options' parser.
    #[error("{0}")]
    Value(String),
}

/// Parses a table. The result has no source. A value never becomes an option of its own.
pub fn parse(table: &Table) -> Result<InstallOptions, Mistake> {
    let definitions = definitions();
    let mut words = Vec::from(["install", "SOURCE", "--current-defaults"].map(String::from));
    for (key, value) in table.iter().filter(|(key, _)| *key != COMMAND) {
        words.extend(option(&definitions, key, value)?);
    }
    words.push("--".into());
    words.extend(table.get(COMMAND).into_iter().flat_map(items).map(word));
    let parsed = definitions.try_get_matches_from(words);
    let parsed = parsed.and_then(|matches| InstallOptions::from_arg_matches(&matches));
    let mut options = parsed.map_err(|error| {
        let text = error.to_string();
        let line = text.lines().next().unwrap_or_default();
        Mistake::Value(line.trim_start_matches("error: ").into())
    })?;
    options.sources.clear();
    Ok(options)
}

/// Checks the keys and the types, but not the values.
pub(crate) fn check(table: &Table) -> Result<(), Mistake> {
    let definitions = definitions();
    table
        .iter()
        .try_for_each(|(key, value)| option(&definitions, key, value).map(drop))
}

/// The options that the operator has chosen for `server`. `false` or `[]` cancels that of a recipe.
pub fn chosen(server: &Server) -> Table {
    let mut all = server.install_options();
    if server.recipe.is_none() {
        return all;
    }
    let definitions = definitions();
    let entry = |key: String| {
        let unset = if takes_values(&definitions, &key)? {
            json!([])
        } else {
            json!(false)
        };
        Some(all.remove_entry(&key).unwrap_or((key, unset)))
    };
    server
        .overridden_options()
        .into_iter()
        .filter_map(entry)
        .collect()
}

/// A value as an argument of a command.
pub fn word(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), Into::into)
}

/// The items of a list, or a single value.
pub fn items(value: &Value) -> &[Value] {
    value
        .as_array()
        .map_or(std::slice::from_ref(value), Vec::as_slice)
}

fn definitions() -> clap::Command {
    InstallOptions::augment_args(clap::Command::new("install"))
}

pub(crate) fn is_declarable(key: &str) -> bool {
    NOT_DECLARABLE.split(' ').all(|one| one != key) && !key.contains('-')
}

/// `None` if a table cannot have this key.
fn takes_values(definitions: &clap::Command, key: &str) -> Option<bool> {
    let long = key.replace('_', "-");
    let found = definitions
        .get_arguments()
        .find(|one| one.get_long() == Some(&long))?;
    is_declarable(key).then(|| found.get_action().takes_values())
}

fn option(definitions: &clap::Command, key: &str, value: &Value) -> Result<Vec<String>, Mistake> {
    let (long, values) = (key.replace('_', "-"), items(value));
    let mistake = |why: &str| Err(Mistake::Key(key.into(), why.into()));
    match (takes_values(definitions, key), value) {
        (None, _) => mistake(&format!(
            "unknown key `{key}`; use the options of `app install`, with _ for -"
        )),
        (Some(false), Value::Bool(is_set)) => {
            Ok(Vec::from_iter(is_set.then(|| format!("--{long}"))))
        }
        (Some(false), _) => mistake("expected true or false"),
        _ if values.iter().all(|one| one.is_string() || one.is_number()) => Ok(values
            .iter()
            .map(|one| format!("--{long}={}", word(one)))
            .collect()),
        _ => mistake("expected text, a number, or a list of these"),
    }
}
