//! The YAML tags `!reset` and `!override`, which keep a definition from inheriting a key.

use crate::yaml::{Value, is_listed};
use serde_saphyr::Tagged;
use std::collections::BTreeMap;

/// The tags of YAML itself, such as `!!str`, which the parser applies.
const STANDARD_PREFIX: &str = "tag:yaml.org,2002:";
const STANDARD_TYPES: &str = "str int float bool null seq map binary timestamp";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tag {
    /// The key is removed, whatever its value.
    Reset,
    /// The value replaces the inherited one, instead of being merged with it.
    Override,
}

/// The tagged keys of a mapping, at any depth.
#[derive(Default)]
pub(crate) struct Replaced {
    is_tagged: bool,
    keys: BTreeMap<String, Replaced>,
}

impl Tag {
    /// `None` without a tag, and for a standard one.
    pub(crate) fn parse(tag: Option<String>) -> Result<Option<Self>, String> {
        let is_standard = |name| is_listed(name, STANDARD_TYPES);
        match tag.as_deref() {
            None | Some("!") => Ok(None),
            Some("!reset") => Ok(Some(Self::Reset)),
            Some("!override") => Ok(Some(Self::Override)),
            Some(tag) if tag.strip_prefix(STANDARD_PREFIX).is_some_and(is_standard) => Ok(None),
            Some(tag) => Err(format!("unknown tag `{tag}`")),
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
            Value::List(items) => items.retain(|item| {
                let key = item.text().ok().and_then(|text| text.split('=').next());
                key.is_none_or(is_kept)
            }),
            Value::Null | Value::Text(_) => {}
        }
    }
}

/// Unwraps a key, a list item or a whole file, where a tag would remove nothing from a base.
pub(crate) fn untagged<T>(Tagged(value, tag): Tagged<T>) -> Result<T, String> {
    match Tag::parse(tag)? {
        None => Ok(value),
        Some(_) => {
            Err("`!reset` and `!override` must follow a key, as in `ports: !reset []`".into())
        }
    }
}
