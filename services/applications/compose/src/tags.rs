//! The YAML tags `!reset` and `!override`, which keep a definition from inheriting a key.

use crate::error::{Outcome, invalid};
use crate::yaml::{Value, is_listed};
use std::collections::{BTreeMap, BTreeSet};

/// The tags of YAML itself, such as `!!str`.
const STANDARD_PREFIX: &str = "tag:yaml.org,2002:";
const STANDARD_TYPES: &str = "int float bool null seq map timestamp";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tag {
    /// The key is removed, whatever its value.
    Reset,
    /// The value replaces the inherited one, instead of being merged with it.
    Override,
    /// The scalar is not a number, a boolean or null.
    String,
    /// The scalar is in Base64.
    Binary,
}

/// The tagged keys of a mapping, at any depth.
#[derive(Default)]
pub(crate) struct Replaced {
    is_tagged: bool,
    keys: BTreeMap<String, Replaced>,
}

impl Tag {
    /// `None` without a tag, and for a standard one that changes nothing.
    pub(crate) fn parse(tag: Option<String>) -> Outcome<Option<Self>> {
        let Some(tag) = tag else { return Ok(None) };
        match (tag.as_str(), tag.strip_prefix(STANDARD_PREFIX)) {
            ("!reset", _) => Ok(Some(Self::Reset)),
            ("!override", _) => Ok(Some(Self::Override)),
            ("!", _) | (_, Some("str")) => Ok(Some(Self::String)),
            (_, Some("binary")) => Ok(Some(Self::Binary)),
            (_, Some(name)) if is_listed(name, STANDARD_TYPES) => Ok(None),
            _ => Err(invalid(format!("unknown tag `{tag}`"))),
        }
    }
}

impl Replaced {
    /// Records the tag of `key`, and the tags `below` it.
    pub(crate) fn insert(&mut self, key: &str, tag: Option<Tag>, mut below: Self) {
        below.is_tagged = tag.is_some();
        if below.is_tagged || !below.keys.is_empty() {
            self.keys.insert(key.into(), below);
        }
    }

    /// Adds the tags of a mapping that `<<` includes, except for those of `own_keys`.
    pub(crate) fn inherit(&mut self, other: Self, own_keys: &BTreeSet<String>) {
        for (key, below) in other.keys {
            if !own_keys.contains(&key) {
                self.keys.entry(key).or_insert(below);
            }
        }
    }

    /// The tagged keys of a service, if `self` describes a whole file.
    pub(crate) fn of_service(&self, name: &str) -> Option<&Self> {
        self.keys.get("services")?.keys.get(name)
    }

    /// Removes the tagged keys from an inherited value.
    pub(crate) fn remove_from(&self, base: &mut Value) {
        let is_kept = |key: &str| self.keys.get(key).is_none_or(|one| !one.is_tagged);
        match base {
            Value::Map(entries) => entries.retain_mut(|(key, value)| {
                if let Some(below) = self.keys.get(key) {
                    below.remove_from(value);
                }
                is_kept(key)
            }),
            // The short form of a mapping, such as `[NAME=value]` or `[db]`.
            Value::List(items) => items.retain_mut(|item| {
                self.remove_from(item);
                let key = item.text().ok().and_then(|text| text.split('=').next());
                key.is_none_or(is_kept)
            }),
            Value::Null | Value::Text(_) => {}
        }
    }
}
