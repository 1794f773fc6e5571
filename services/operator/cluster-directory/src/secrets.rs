//! The file of `--secrets`.

use crate::Result;
use crate::directory::{parse_toml, read_text};
use crate::format::{Named, SecretName};
use serde::Deserialize;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::Path;

#[derive(Clone, Default)]
pub(crate) struct Secrets {
    /// `None` if an export cannot read the value.
    values: Named<Option<Vec<u8>>>,
    used: RefCell<BTreeSet<String>>,
}

#[derive(Deserialize)]
#[serde(
    untagged,
    expecting = "expected NAME = \"VALUE\"; a name with a dot needs quotes, too"
)]
enum Written {
    Text(String),
    Bytes(Vec<u8>),
}

impl Secrets {
    pub(crate) fn read(path: &Path) -> Result<Self> {
        let all: Named<Written> = parse_toml(path, &read_text(path)?)?;
        let values = all.into_iter().map(|(name, value)| match value {
            Written::Text(text) => (name, Some(text.into())),
            Written::Bytes(bytes) => (name, Some(bytes)),
        });
        Ok(Self {
            values: values.collect(),
            ..Self::default()
        })
    }

    pub(crate) fn bytes(&self, name: &SecretName) -> Option<Vec<u8>> {
        self.used.borrow_mut().insert(name.secret.clone());
        self.values.get(&name.secret)?.clone()
    }

    pub(crate) fn text(&self, name: &SecretName) -> Option<String> {
        String::from_utf8(self.bytes(name)?).ok()
    }

    /// The names that nothing has asked for. A mistyped name would leave a secret unrotated.
    pub(crate) fn unused(&self) -> Vec<&str> {
        let names = self.values.keys().map(String::as_str);
        names
            .filter(|name| !self.used.borrow().contains(*name))
            .collect()
    }

    /// The names without a value.
    pub(crate) fn unknown(&self) -> Vec<&str> {
        let unknown = self.values.iter().filter(|(_, value)| value.is_none());
        unknown.map(|(name, _)| name.as_str()).collect()
    }

    /// Adds a secret under a new name that is made of these words, and needs no quotes.
    pub(crate) fn add(&mut self, words: &[&str], value: Option<Vec<u8>>) -> SecretName {
        let parts = words
            .iter()
            .flat_map(|word| word.split(|one: char| !one.is_ascii_alphanumeric() && one != '_'));
        let mut secret = Vec::from_iter(parts.filter(|part| !part.is_empty())).join("-");
        while self.values.contains_key(&secret) {
            secret.push('_');
        }
        self.values.insert(secret.clone(), value);
        SecretName { secret }
    }

    pub(crate) fn to_toml(&self) -> String {
        let line =
            |(name, value): (&String, &Option<Vec<u8>>)| match value.clone().map(String::from_utf8)
            {
                None => format!("# {name} = \"\"\n"),
                Some(Ok(text)) => format!("{name} = {}\n", toml::Value::from(text)),
                Some(Err(binary)) => format!("{name} = {:?}\n", binary.as_bytes()),
            };
        self.values.iter().map(line).collect()
    }
}
