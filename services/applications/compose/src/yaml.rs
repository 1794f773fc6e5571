//! YAML as a tree of strings, with aliases and merge keys resolved.

use crate::FILE_BYTES_MAX;
use crate::error::{Outcome, invalid, unsupported};
use crate::tags::{Replaced, Tag, untagged};
use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_saphyr::Tagged;
use std::fmt;

/// These limits count an alias each time that it is expanded.
const NODES_MAX: usize = 50_000;
const SCALAR_BYTES_MAX: usize = 4 * FILE_BYTES_MAX;
const DEPTH_MAX: usize = 24;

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

pub(crate) fn parse(text: &str) -> Outcome<Node> {
    if text.len() > FILE_BYTES_MAX {
        let message = format!("a file of more than {FILE_BYTES_MAX} bytes");
        return Err(unsupported(message));
    }
    let options = serde_saphyr::options! {
        budget: serde_saphyr::budget! {
            max_nodes: NODES_MAX,
            max_total_scalar_bytes: SCALAR_BYTES_MAX,
            max_depth: DEPTH_MAX,
            enforce_alias_anchor_ratio: false,
        },
        strict_booleans: true,
        leading_zero_numbers_as_strings: true,
        with_snippet: false,
    };
    serde_saphyr::from_str_with_options(text, options)
        .map_err(|error| error.to_string())
        .and_then(untagged)
        .map_err(|error| invalid(format!("invalid YAML: {error}")))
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

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(NodeVisitor)
    }
}

struct NodeVisitor;

macro_rules! visit_as_text {
    ($($method:ident($type:ty)),*) => {$(
        fn $method<E>(self, scalar: $type) -> Result<Node, E> {
            Ok(Value::Text(scalar.to_string()).into())
        }
    )*};
}

impl<'de> Visitor<'de> for NodeVisitor {
    type Value = Node;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a YAML value")
    }

    visit_as_text!(visit_str(&str), visit_bool(bool), visit_f64(f64));
    visit_as_text!(visit_i64(i64), visit_i128(i128));
    visit_as_text!(visit_u64(u64), visit_u128(u128));

    fn visit_unit<E>(self) -> Result<Node, E> {
        Ok(Value::Null.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Node, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = list.next_element::<Tagged<Node>>()? {
            items.push(untagged(item).map_err(A::Error::custom)?.value);
        }
        Ok(Value::List(items).into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Node, A::Error> {
        let (mut entries, mut replaced) = (Vec::new(), Replaced::default());
        while let Some((key, Tagged(node, tag))) = map.next_entry::<_, Tagged<Node>>()? {
            let key: String = untagged(key).map_err(A::Error::custom)?;
            let tag = Tag::parse(tag).map_err(A::Error::custom)?;
            replaced.insert(&key, tag, node.replaced);
            if tag != Some(Tag::Reset) {
                entries.push((key, node.value));
            }
        }
        let value = Value::Map(entries);
        Ok(Node { value, replaced })
    }
}
