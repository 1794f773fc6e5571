//! Edits the text of `node.toml`, and keeps its comments and its layout.
//!
//! This module knows no key. The types of values come from [`NodeConfig`], and the rest from
//! [`KeyRules`]. A setting's name is `KEY` or `SECTION.KEY`.

use crate::{ConfigError, KeyRules, NodeConfig, line_at, strip_bom};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use toml_edit::{Array, Decor, DocumentMut, Item, Key, Table, TableLike, Value};

/// Stands for a secret in the output.
pub const HIDDEN: &str = "<hidden>";
/// Marks the lines that [`Document::unset`] deletes.
const MARK: &str = "line-removed-by-config-unset";
/// A longer value is truncated in the description of a change.
const SHOWN_CHARS_MAX: usize = 160;

/// The text of a file that is valid TOML. It need not be a valid configuration.
#[derive(Clone, Default)]
pub struct Document {
    toml: DocumentMut,
    has_crlf: bool,
}

/// A setting that differs between two documents. `Display` omits secrets.
pub struct Change {
    /// The setting's name.
    pub name: String,
    old: Option<toml::Value>,
    new: Option<toml::Value>,
}

impl Document {
    /// Reads the text of a file.
    ///
    /// # Errors
    /// The text is not TOML.
    pub fn parse(text: &str) -> Result<Self, ConfigError> {
        let plain = strip_bom(text).replace("\r\n", "\n");
        let toml = plain
            .parse()
            .map_err(|error: toml_edit::TomlError| ConfigError {
                line: error.span().map_or(0, |span| line_at(&plain, span.start)),
                message: error.message().replace('\n', " "),
            })?;
        Ok(Self {
            toml,
            has_crlf: text.contains("\r\n"),
        })
    }

    /// Applies `KEY=VALUE`, `KEY+=ITEM` or `KEY-=ITEM`. A value needs no quotes, and the items of
    /// a list are separated by commas; a TOML array works, too.
    ///
    /// # Errors
    /// A message for the operator.
    pub fn assign(&mut self, assignment: &str) -> Result<(), String> {
        let split = assignment.split_once('=');
        let (name, text) = split.ok_or("expected KEY=VALUE, KEY+=ITEM or KEY-=ITEM")?;
        let (name, text) = (name.trim(), text.trim());
        if text.is_empty() {
            return Err(format!(
                "{name}: the value is empty; `config unset` removes a setting"
            ));
        }
        let (name, value) = if let Some(name) = name.strip_suffix('+') {
            (name, with_item(self.list(name)?, text).into())
        } else if let Some(name) = name.strip_suffix('-') {
            let rest = without_item(self.list(name)?, text);
            (name, rest.map_err(|why| format!("{name}: {why}"))?.into())
        } else {
            (name, typed(name, text))
        };
        if let Err(error) = alone(name, value.clone()) {
            return Err(format!("{name}: {error}"));
        }
        self.set(name, value)
    }

    /// Removes a setting or a section. Comments on other lines stay.
    ///
    /// # Errors
    /// No setting has this name. A valid one that is not in the document is not an error.
    pub fn unset(&mut self, name: &str) -> Result<(), String> {
        if self.get(name).is_none() {
            return match alone(name, true.into()) {
                Err(error) if error.starts_with("unknown field") => Err(format!("{name}: {error}")),
                _ => Ok(()),
            };
        }
        let (section, key) = match name.split_once('.') {
            Some((section, key)) => (section, Some(key)),
            None => (name, None),
        };
        // A header stays with its comments, unless the section needs a key, as `[dns]` does.
        let keeps_header = NodeConfig::parse(&format!("[{section}]")).is_ok();
        match (self.toml.get_mut(section), key) {
            (Some(Item::Value(Value::InlineTable(table))), Some(key)) => drop(table.remove(key)),
            (Some(table), Some(key)) => table.get_mut(key).into_iter().for_each(mark_lines),
            (Some(Item::Table(table)), None) if keeps_header => {
                table.iter_mut().for_each(|(_, item)| mark_lines(item));
            }
            (item, _) => item.into_iter().for_each(mark_lines),
        }
        // toml_edit would remove the comments above an item, which can belong to another section.
        let marked = self.toml.to_string();
        let lines = marked
            .split_inclusive('\n')
            .filter(|line| !line.contains(MARK));
        self.toml = Self::parse(&String::from_iter(lines))
            .map_err(|error| error.message)?
            .toml;
        let rest = self.get(section).and_then(Item::as_table_like);
        match key.is_some() && !keeps_header && rest.is_some_and(TableLike::is_empty) {
            true => self.unset(section),
            false => Ok(()),
        }
    }

    /// A copy in which [`HIDDEN`] replaces each secret.
    pub fn without_secrets(&self) -> Self {
        let mut copy = self.clone();
        for name in self.settings().keys() {
            if KeyRules::of(name).is_secret {
                let _ = copy.set(name, HIDDEN.into());
            }
        }
        copy
    }

    /// The text without its comments, which can contain old secrets.
    pub fn without_comments(&self) -> String {
        let table: toml::Table = toml::from_str(&self.toml.to_string()).unwrap_or_default();
        toml::to_string(&table).unwrap_or_default()
    }

    /// Replaces each [`HIDDEN`] by the value that the setting has in `old`.
    ///
    /// # Errors
    /// `old` does not have such a setting.
    pub fn restore_secrets(&mut self, old: &Self) -> Result<(), String> {
        for (name, value) in self.settings() {
            if value.as_str() == Some(HIDDEN) {
                let secret = old
                    .get(&name)
                    .and_then(|item| item.clone().into_value().ok());
                let missing = || format!("{name}: {HIDDEN} keeps a value, but there is none");
                self.set(&name, secret.ok_or_else(missing)?)?;
            }
        }
        Ok(())
    }

    /// The settings that differ in `new`, sorted by name.
    pub fn changes_to(&self, new: &Self) -> Vec<Change> {
        let (mut old, mut new) = (self.settings(), new.settings());
        let names = BTreeSet::from_iter(old.keys().chain(new.keys()).cloned());
        let all = names.into_iter().map(|name| Change {
            old: old.remove(&name),
            new: new.remove(&name),
            name,
        });
        all.filter(|change| change.old != change.new).collect()
    }

    /// The value of each setting, by name.
    pub fn settings(&self) -> BTreeMap<String, toml::Value> {
        let table: toml::Table = toml::from_str(&self.toml.to_string()).unwrap_or_default();
        let mut all = BTreeMap::new();
        for (name, value) in table {
            match value {
                toml::Value::Table(section) => {
                    let named = |(key, value)| (format!("{name}.{key}"), value);
                    all.extend(section.into_iter().map(named));
                }
                value => drop(all.insert(name, value)),
            }
        }
        all
    }

    fn get(&self, name: &str) -> Option<&Item> {
        match name.split_once('.') {
            Some((section, key)) if !self.toml.contains_key(name) => {
                self.toml.get(section)?.get(key)
            }
            _ => self.toml.get(name),
        }
    }

    fn list(&self, name: &str) -> Result<Array, String> {
        let list = self.get(name).map(|item| item.as_array().cloned());
        let list = list.unwrap_or_else(|| Some(Array::new()));
        list.ok_or_else(|| format!("{name} is not a list"))
    }

    /// A new section goes below the comments at the end of the file.
    fn section(&mut self, name: &str) -> &mut Item {
        let mut new = Table::new();
        let end = self.toml.trailing().as_str().unwrap_or_default().trim_end();
        if !end.is_empty() && !self.toml.contains_key(name) {
            new.decor_mut().set_prefix(format!("{end}\n\n"));
            self.toml.set_trailing("");
        }
        self.toml.entry(name).or_insert(Item::Table(new))
    }

    /// Removes the comments at the top of a file that begins with a section, up to the last empty
    /// line. The first key outside a section goes below them.
    fn take_introduction(&mut self) -> Option<String> {
        let has_keys = !self.toml.get_values().is_empty();
        let tables = self
            .toml
            .iter_mut()
            .filter_map(|(_, item)| item.as_table_mut());
        let first = tables
            .min_by_key(|table| table.position())
            .filter(|_| !has_keys)?;
        let prefix = first.decor().prefix()?.as_str()?.to_owned();
        let (introduction, rest) = prefix.rsplit_once("\n\n")?;
        first.decor_mut().set_prefix(format!("\n{rest}"));
        Some(format!("{introduction}\n"))
    }

    fn set(&mut self, name: &str, mut value: Value) -> Result<(), String> {
        if !name.contains('.')
            && !self.toml.contains_key(name)
            && let Some(introduction) = self.take_introduction()
        {
            let key = Key::new(name).with_leaf_decor(Decor::new(introduction, " "));
            self.toml
                .insert_formatted(&key, Item::Value(value.decorated(" ", "")));
            return Ok(());
        }
        let (table, key): (&mut dyn TableLike, _) = match name.split_once('.') {
            Some((section, key)) if !self.toml.contains_key(name) => {
                let table = self.section(section).as_table_like_mut();
                (table.ok_or(format!("{section} is not a section"))?, key)
            }
            _ => (self.toml.as_table_mut(), name),
        };
        value.decor_mut().clear();
        match table.get_mut(key) {
            Some(item) => {
                if let Some(old) = item.as_value() {
                    *value.decor_mut() = old.decor().clone();
                }
                *item = Item::Value(value);
            }
            None => drop(table.insert(key, Item::Value(value))),
        }
        Ok(())
    }
}

impl fmt::Display for Document {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.has_crlf {
            true => f.write_str(&self.toml.to_string().replace('\n', "\r\n")),
            false => self.toml.fmt(f),
        }
    }
}

impl Change {
    /// The rules of its key.
    pub fn rules(&self) -> KeyRules {
        KeyRules::of(&self.name)
    }

    /// Whether the old document does not have the setting.
    pub fn is_addition(&self) -> bool {
        self.old.is_none()
    }

    /// The new value, if it is a string.
    pub fn new_text(&self) -> Option<&str> {
        self.new.as_ref()?.as_str()
    }

    /// Whether the new document does not have the setting.
    pub fn is_removal(&self) -> bool {
        self.new.is_none()
    }

    /// Whether `flags` override the setting, so that its value in the file has no effect.
    pub fn is_overridden_by(&self, flags: &NodeConfig) -> bool {
        let values = [&self.old, &self.new].into_iter().flatten();
        let values = values.filter_map(|value| value.to_string().parse().ok());
        values
            .filter_map(|value| alone(&self.name, value).ok().flatten())
            .filter(|config| *config != NodeConfig::default())
            .any(|config| config.overridden_by(flags.clone()) == *flags)
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let show = |value: &toml::Value| {
            let text = value.to_string().replace('\n', " ");
            match text.char_indices().nth(SHOWN_CHARS_MAX) {
                _ if self.rules().is_secret => HIDDEN.into(),
                Some((end, _)) => format!("{}…", text.split_at(end).0),
                None => text,
            }
        };
        let name = &self.name;
        match (&self.old, &self.new) {
            (_, None) => write!(f, "{name}: removed"),
            (Some(toml::Value::Array(old)), Some(toml::Value::Array(new)))
                if old.len() != new.len() =>
            {
                let added = new.iter().filter(|item| !old.contains(item));
                let removed = old.iter().filter(|item| !new.contains(item));
                let added = added.map(|item| format!("added {}", show(item)));
                let removed = removed.map(|item| format!("removed {}", show(item)));
                let all = Vec::from_iter(added.chain(removed));
                write!(f, "{name}: {}", all.join(", "))
            }
            (None, Some(new)) => write!(f, "{name}: {}", show(new)),
            (Some(old), Some(new)) => write!(f, "{name}: {} -> {}", show(old), show(new)),
        }
    }
}

/// Puts [`MARK`] on each line of an item.
fn mark_lines(item: &mut Item) {
    match item {
        Item::Table(table) => {
            table.decor_mut().set_suffix(format!("# {MARK}"));
            table.iter_mut().for_each(|(_, item)| mark_lines(item));
        }
        other => *other = toml_edit::value(MARK),
    }
}

/// The configuration that has only this setting; `None` if its section needs further keys. The
/// rules that concern several settings are not checked.
fn alone(name: &str, value: Value) -> Result<Option<NodeConfig>, String> {
    let mut document = Document::default();
    document.set(name, value)?;
    match toml::from_str(&document.to_string()) {
        Ok(config) => Ok(Some(config)),
        Err(error) if error.message().starts_with("missing field") => Ok(None),
        Err(error) => Err(error.message().replace('\n', " ")),
    }
}

/// Reads `text` as the type that the setting has.
fn typed(name: &str, text: &str) -> Value {
    let literal = text.parse::<Value>().ok();
    if let Some(quoted @ (Value::Array(_) | Value::String(_))) = literal {
        return match (&quoted, has_type(name, &quoted)) {
            (Value::String(_), false) => Array::from_iter([quoted]).into(),
            _ => quoted,
        };
    }
    let list = Array::from_iter(text.split(',').map(str::trim));
    let mut readings = [Some(text.into()), literal, Some(list.into())].into_iter();
    let found = readings.find_map(|value| value.filter(|value| has_type(name, value)));
    found.unwrap_or_else(|| text.into())
}

fn has_type(name: &str, value: &Value) -> bool {
    !alone(name, value.clone()).is_err_and(|error| error.starts_with("invalid type"))
}

/// Appends `item`, unless the list has it. In a list with one item per line, it gets its own line.
fn with_item(mut list: Array, item: &str) -> Array {
    if list.iter().any(|one| one.as_str() == Some(item)) {
        return list;
    }
    let prefix = list
        .iter()
        .last()
        .and_then(|last| last.decor().prefix()?.as_str());
    let indent = prefix.and_then(|prefix| Some(prefix.rsplit_once('\n')?.1.to_owned()));
    let Some(indent) = indent else {
        list.push(item);
        return list;
    };
    // The text before `]` can have the comment of the last item, which must stay on its line.
    let mut end = list.trailing().as_str().unwrap_or_default().to_owned();
    if let Some(last) = list.iter_mut().last() {
        end.insert_str(
            0,
            last.decor()
                .suffix()
                .and_then(|raw| raw.as_str())
                .unwrap_or_default(),
        );
        last.decor_mut().set_suffix("");
    }
    let prefix = format!("{}\n{indent}", end.trim_end());
    list.push_formatted(Value::from(item).decorated(prefix, ""));
    list.set_trailing("\n");
    list.set_trailing_comma(true);
    list
}

/// Removes the item that equals `wanted`, or the only one that has it as a word, such as the
/// comment of an ssh key.
fn without_item(mut list: Array, wanted: &str) -> Result<Array, String> {
    let matches = |one: &Value| {
        let mut words = one.as_str().unwrap_or_default().split_whitespace();
        one.as_str() == Some(wanted) || words.any(|word| word == wanted)
    };
    let found = list.iter().filter(|one| matches(one)).map(Value::as_str);
    match BTreeSet::from_iter(found).len() {
        0 => return Err("the list has no such item".into()),
        1 => list.retain(|one| !matches(one)),
        count => return Err(format!("{count} items match; give the whole item")),
    }
    Ok(list)
}

#[cfg(test)]
mod tests;
