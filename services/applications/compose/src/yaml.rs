//! YAML as a tree of strings, with aliases and merge keys resolved.

mod plain;
mod tree;

pub(crate) use tree::{has_damaged_scalar, key_lines, parse};

use crate::error::{Outcome, invalid};
use crate::tags::Replaced;

/// A YAML value. Numbers and booleans are stored as strings, because any of them can come from a
/// variable.
#[derive(Debug, Clone)]
pub(crate) enum Value {
    Null,
    Text(String),
    List(Vec<Value>),
    Map(Vec<(String, Value)>),
}

/// A value without its `!reset` keys, and the keys that it does not inherit.
pub(crate) struct Node {
    pub(crate) value: Value,
    pub(crate) replaced: Replaced,
}

impl Value {
    /// The value of `key` in a mapping, unless it is null.
    pub(crate) fn get(&self, key: &str) -> Option<&Self> {
        let (_, value) = self.entries().ok()?.iter().find(|(name, _)| name == key)?;
        (!matches!(value, Self::Null)).then_some(value)
    }

    /// The value at a path of keys, such as `resources.limits`.
    pub(crate) fn at(&self, path: &str) -> Option<&Self> {
        path.split('.').try_fold(self, Self::get)
    }

    pub(crate) fn text(&self) -> Outcome<&str> {
        match self {
            Self::Text(text) => Ok(text),
            _ => Err(invalid("expected a string")),
        }
    }

    pub(crate) fn text_at(&self, path: &str) -> Outcome<Option<&str>> {
        let text = self.at(path).map(Self::text).transpose();
        text.map_err(|_| invalid(format!("`{path}` must be a string")))
    }

    pub(crate) fn required(&self, path: &str) -> Outcome<&str> {
        let text = self.text_at(path)?;
        text.ok_or_else(|| invalid(format!("`{path}` is missing")))
    }

    pub(crate) fn flag(&self) -> Outcome<bool> {
        match self.text()?.to_ascii_lowercase().as_str() {
            "true" | "yes" | "y" | "on" => Ok(true),
            "false" | "no" | "n" | "off" => Ok(false),
            other => Err(invalid(format!("`{other}` is neither true nor false"))),
        }
    }

    pub(crate) fn flag_at(&self, path: &str, default: bool) -> Outcome<bool> {
        self.at(path).map_or(Ok(default), Self::flag)
    }

    /// Whether the value is false or empty, as in `privileged: false` and `devices: []`.
    pub(crate) fn is_off(&self) -> bool {
        match self {
            Self::Text(text) => text.is_empty() || self.flag() == Ok(false),
            Self::Map(entries) => entries.is_empty(),
            _ => self.items().is_empty(),
        }
    }

    /// The approximate memory size of the value.
    pub(crate) fn bytes(&self) -> usize {
        let content = match self {
            Self::Null => 0,
            Self::Text(text) => text.len(),
            Self::List(items) => items.iter().map(Self::bytes).sum(),
            Self::Map(entries) => entries.iter().map(|(k, v)| k.len() + v.bytes()).sum(),
        };
        size_of::<Self>() + content
    }

    /// The items of a list. Any other value is a list of one.
    pub(crate) fn items(&self) -> &[Self] {
        match self {
            Self::Null => &[],
            Self::List(items) => items,
            _ => std::slice::from_ref(self),
        }
    }

    pub(crate) fn entries(&self) -> Outcome<&[(String, Self)]> {
        match self {
            Self::Null => Ok(&[]),
            Self::Map(entries) => Ok(entries),
            _ => Err(invalid("expected a mapping")),
        }
    }

    /// The entries of a mapping. A bare string counts as one key with a null value.
    pub(crate) fn named(&self) -> Outcome<Vec<(&str, &Self)>> {
        if let Self::Text(name) = self {
            return Ok(vec![(name, &Self::Null)]);
        }
        let entries = self.entries()?.iter();
        Ok(entries.map(|(key, value)| (key.as_str(), value)).collect())
    }

    /// Checks that the value is a mapping whose keys are all extensions (`x-`) or listed in
    /// `known`.
    pub(crate) fn allow_keys(&self, known: &str) -> Outcome {
        let keys = self.entries()?.iter().map(|(key, _)| key.as_str());
        let unknown = keys.filter(|key| !key.starts_with("x-") && !is_listed(key, known));
        match unknown.collect::<Vec<_>>().join("`, `").as_str() {
            "" => Ok(()),
            keys => Err(invalid(format!("unknown key `{keys}`"))),
        }
    }
}

/// Whether `word` is one of the space-separated `words`.
pub(crate) fn is_listed(word: &str, words: &str) -> bool {
    words.split(' ').any(|other| other == word)
}

impl From<Value> for Node {
    fn from(value: Value) -> Self {
        let replaced = Replaced::default();
        Self { value, replaced }
    }
}
