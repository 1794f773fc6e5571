//! Policy statements in a normal form, in which policies can be combined.

use super::statements::Note;
use s3_wire::policy::{ResourceType, implemented_actions, matches};
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};

const WILDCARDS: [char; 2] = ['*', '?'];

/// The values for each pair of operator and condition key.
pub(super) type Conditions = BTreeMap<(String, String), BTreeSet<String>>;

/// A statement for one type of resource, without variables or negated lists.
#[derive(Clone)]
pub(super) struct Rule {
    pub(super) allows: bool,
    pub(super) resource_type: ResourceType,
    /// Without wildcards.
    pub(super) actions: BTreeSet<&'static str>,
    pub(super) resources: BTreeSet<String>,
    pub(super) conditions: Conditions,
}

/// The rules that allow a request only if both `first` and `second` allow it.
pub(super) fn intersect(first: &[Rule], second: &[Rule], note: Note<'_>) -> Vec<Rule> {
    let denials = first.iter().chain(second).filter(|rule| !rule.allows);
    let mut rules = Vec::from_iter(denials.cloned());
    for one in first.iter().filter(|rule| rule.allows) {
        for other in second.iter().filter(|rule| rule.allows) {
            rules.extend(intersect_pair(one, other, note));
        }
    }
    rules
}

fn intersect_pair(one: &Rule, other: &Rule, note: Note<'_>) -> Option<Rule> {
    let actions = &one.actions & &other.actions;
    actions.first()?;
    let mut resources = BTreeSet::new();
    for ours in &one.resources {
        for theirs in &other.resources {
            if covers(ours, theirs) {
                resources.insert(theirs.clone());
            } else if covers(theirs, ours) {
                resources.insert(ours.clone());
            } else if may_overlap(ours, theirs) {
                note(&format!(
                    "the overlap of {theirs} with its user's {ours} is left out"
                ));
            }
        }
    }
    resources.first()?;
    let mut conditions = one.conditions.clone();
    for (test, values) in &other.conditions {
        if conditions
            .entry(test.clone())
            .or_insert_with(|| values.clone())
            != values
        {
            let (_, key) = test;
            note(&format!(
                "an Allow is left out, because its user has another condition on {key}"
            ));
            return None;
        }
    }
    Some(Rule {
        allows: true,
        resource_type: one.resource_type,
        actions,
        resources,
        conditions,
    })
}

/// Whether `wide` is certain to match everything that `narrow` matches.
fn covers(wide: &str, narrow: &str) -> bool {
    // A `?` in `wide` must not match a `*` in `narrow`.
    wide == narrow || (matches(wide, narrow) && !(wide.contains('?') && narrow.contains('*')))
}

fn may_overlap(one: &str, other: &str) -> bool {
    match (one.split_once(WILDCARDS), other.split_once(WILDCARDS)) {
        (Some((one, _)), Some((other, _))) => one.starts_with(other) || other.starts_with(one),
        _ => false,
    }
}

/// The statements of a key policy. Rules that differ only in their resources share a statement.
pub(super) fn to_statements(rules: &[Rule]) -> Vec<Value> {
    let mut merged: BTreeMap<_, BTreeSet<&String>> = BTreeMap::new();
    for rule in rules
        .iter()
        .filter(|rule| !rule.actions.is_empty() && !rule.resources.is_empty())
    {
        let rest = (
            rule.resource_type,
            rule.allows,
            &rule.actions,
            &rule.conditions,
        );
        merged.entry(rest).or_default().extend(&rule.resources);
    }
    // Objects first: evaluation skips the remaining Allow statements after a match.
    let statements =
        merged
            .into_iter()
            .rev()
            .map(|((on, allows, actions, conditions), resources)| {
                let is_of_this_type = |resource: &&String| match on {
                    ResourceType::Object => resource.contains('/'),
                    ResourceType::Bucket | ResourceType::Service => !resource.contains(WILDCARDS),
                };
                let is_all = actions.len() == implemented_actions(on).len()
                    && resources.iter().all(is_of_this_type);
                let mut statement = Map::from_iter([
                    (
                        "Effect".to_owned(),
                        json!(if allows { "Allow" } else { "Deny" }),
                    ),
                    (
                        "Action".to_owned(),
                        if is_all {
                            json!("s3:*")
                        } else {
                            json!(actions)
                        },
                    ),
                    ("Resource".to_owned(), json!(resources)),
                ]);
                let mut by_operator: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
                for ((operator, key), values) in conditions {
                    by_operator.entry(operator).or_default().insert(key, values);
                }
                if !by_operator.is_empty() {
                    statement.insert("Condition".into(), json!(by_operator));
                }
                Value::Object(statement)
            });
    statements.collect()
}
