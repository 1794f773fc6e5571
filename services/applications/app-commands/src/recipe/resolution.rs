//! Combines a recipe, the operator's earlier choices and a command into one complete set of options.

use super::{APP, Definition, Error, Question, Recipe, TEXT_BYTES_MAX, Texts, expand, limit};
use crate::option_table::{self, Table};
use serde_json::{Value, json};
use servers::{InstalledRecipe, Options, Server, State};
use std::collections::BTreeSet;
use std::mem::take;

/// What `--connect`, `--use`, `--bucket`, `--cache` and `--map-path` do to the existing values.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Lists {
    /// As `app install` does.
    Replace,
    /// As `app set` does.
    Extend,
}

/// An installation from a recipe.
pub struct Resolved {
    /// They are complete: an omitted option returns to its default.
    pub options: Options,
    /// For [`Server::set_recipe`].
    pub record: InstalledRecipe,
}

/// Gets a question and its default. Returns `None` if nobody can answer.
type Ask<'a> = &'a dyn Fn(&Question, Option<&str>) -> Option<String>;

impl Recipe {
    /// The options of the application `name`. Those in `given` take precedence over the choices for
    /// `previous`, and these over the recipe. `apply` states all choices, so it inherits none.
    pub fn resolve(
        &self,
        name: &str,
        mut given: Options,
        previous: Option<&Server>,
        lists: Lists,
        ask: Ask<'_>,
    ) -> Result<Resolved, Error> {
        let (definition, declared) = (self.definition()?, given.declared.take());
        let previous = previous.filter(|_| declared.is_none());
        let mut variables = previous.map(Server::chosen_variables).unwrap_or_default();
        for name in take(&mut given.unset_env) {
            variables.remove(&name).ok_or(Error::NotSet(name))?;
        }
        variables.extend(take(&mut given.env));
        let answers = definition.answer(name, &mut variables, ask)?;
        let mut defaults = definition.options(&answers)?;
        defaults.env.retain(|name, _| !variables.contains_key(name));

        let running = previous.filter(|one| one.state != State::Stopped);
        let inherited = running.map(option_table::chosen).unwrap_or_default();
        let mut declared = declared.unwrap_or_default();
        let mut overridden = take(&mut declared.keys);
        overridden.extend(inherited.keys().cloned());
        let mut table = defaults.table;
        for key in &overridden {
            table.remove(key);
            remove_opposites(&mut table, key);
        }
        table.extend(inherited);
        declared.has_listen |= table.contains_key("listen");
        let mut options = overlay(table, &given, lists, &mut overridden)?;
        overridden
            .retain(|key| option_table::is_declarable(key) && key != "wait" && key != "watch");

        let public = definition.questions.iter().filter(|one| !one.secret);
        let record = InstalledRecipe {
            name: self.name.clone(),
            origin: self.origin.clone(),
            digest: blake3::hash(&serde_json::to_vec(&self.files)?).to_string(),
            notes: expand(definition.notes.trim(), &answers)?,
            derived_variables: defaults.env.keys().cloned().collect(),
            public_answers: public.map(|one| one.name.clone()).collect(),
            overridden,
            baseline: Table::new(),
        };
        options.env = variables.into_iter().chain(defaults.env).collect();
        options.declared = Some(declared);
        Ok(Resolved { options, record })
    }
}

impl Definition {
    /// Adds the missing answers to `variables`. Returns the values for `${…}`.
    fn answer(&self, name: &str, variables: &mut Texts, ask: Ask<'_>) -> Result<Texts, Error> {
        let (mut answers, mut missing) = (Texts::from([(APP.into(), name.into())]), String::new());
        for question in &self.questions {
            let Question {
                name,
                text,
                default,
                ..
            } = question;
            let default = default
                .as_ref()
                .map(|one| expand(one, &answers))
                .transpose()?;
            let asked = || ask(question, default.as_deref()).filter(|one| !one.is_empty());
            let answer = variables
                .remove(name)
                .or_else(asked)
                .or(default)
                .unwrap_or_default();
            limit("an answer", answer.len(), TEXT_BYTES_MAX)?;
            if answer.is_empty() && question.default.is_none() {
                missing += &format!("\n  --env {name}=VALUE  {text}");
            }
            variables.insert(name.clone(), answer.clone());
            answers.insert(name.clone(), answer);
        }
        match missing.is_empty() {
            true => Ok(answers),
            false => Err(Error::MissingAnswers(missing)),
        }
    }
}

/// Removes the options that `key` undoes or contradicts, and returns their keys.
fn remove_opposites(table: &mut Table, key: &str) -> Vec<String> {
    let keys = match key {
        "internet" => "internet_for",
        "internet_for" => "internet",
        "no_require_login" => "require_login login_exempt",
        "separate_networks" => "shared_network",
        "anywhere" | "on_node" | "in_zone" => "on_node in_zone",
        "local" => "replicated write_lag snapshots on_node in_zone",
        "replicated" => "local",
        _ => "",
    };
    keys.split(' ')
        .filter_map(|key| Some(table.remove_entry(key)?.0))
        .collect()
}

/// Parses `table`, and puts each option of `given` in its place. Adds their keys to `overridden`.
/// It works on the serialised form, so that a new option needs no line here.
fn overlay(
    mut table: Table,
    given: &Options,
    lists: Lists,
    overridden: &mut BTreeSet<String>,
) -> Result<Options, Error> {
    let mut given = serde_json::to_value(given)?;
    // The installer would undo a cache before it applies those of the table.
    if let (Some(Value::Array(caches)), Some(Value::Array(undone))) =
        (table.get_mut("cache"), given.get_mut("no_cache"))
    {
        for cache in Vec::from_iter(caches.extract_if(.., |one| undone.contains(one))) {
            undone.retain(|one| *one != cache);
            overridden.insert("cache".into());
        }
    }
    let mut fields = Vec::new();
    for group in ["/storage", ""] {
        let Some(Value::Object(all)) = given.pointer_mut(group).map(Value::take) else {
            continue;
        };
        let unset = [Value::Null, json!(false), json!([])];
        for (field, value) in all.into_iter().filter(|(_, one)| !unset.contains(one)) {
            let key = match field.as_str() {
                "sites" | "uses" | "buckets" | "on_nodes" | "in_zones" => {
                    field.trim_end_matches('s')
                }
                same => same,
            };
            overridden.extend(remove_opposites(&mut table, key));
            overridden.insert(key.into());
            let is_additive = matches!(key, "connect" | "use" | "bucket" | "cache" | "map_path");
            fields.push((
                format!("{group}/{field}"),
                value,
                is_additive && lists == Lists::Extend,
            ));
        }
    }
    let mut all = serde_json::to_value(option_table::parse(&table)?.take_options())?;
    for (pointer, value, extends) in fields {
        match (all.pointer_mut(&pointer), value) {
            (Some(Value::Array(list)), Value::Array(more)) if extends => list.extend(more),
            (Some(place), value) => *place = value,
            (None, _) => {}
        }
    }
    // From text, because the program has that parser already.
    Ok(serde_json::from_str(&all.to_string())?)
}
