//! A recipe: a Compose file with questions, and with defaults for the options of `app install`.

mod commands;
mod resolution;
#[cfg(test)]
mod tests;

pub use commands::RecipeCommand;
pub use resolution::{Lists, Resolved};

use crate::option_table::{self, Mistake, Table, items};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use servers::RecipeOrigin;
use std::collections::BTreeMap;

/// The file with the questions and the options.
pub const DEFINITION_FILE: &str = "recipe.toml";
/// The Compose file.
pub const COMPOSE_FILE: &str = "compose.yaml";

const NAME_BYTES_MAX: usize = 40;
const DEFINITION_BYTES_MAX: usize = 16 << 10;
/// A title and a description together. The list of all recipes must fit into one message.
const SUMMARY_BYTES_MAX: usize = 300;
/// An answer, or a text with its answers filled in.
const TEXT_BYTES_MAX: usize = 16 << 10;
/// The variable with the application's name.
const APP: &str = "APP";
/// Only the operator can give these, because they reach into the host or its network.
const OPERATOR_OPTIONS: [&str; 2] = ["folder", "registry_storage"];

/// The contents of files, or the values of variables, by name.
pub type Texts = BTreeMap<String, String>;

/// Why a recipe cannot be used.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum Error {
    #[error("a name has up to {NAME_BYTES_MAX} of a-z, 0-9 and '-', and begins with a letter")]
    Name,
    #[error("{0} is missing")]
    MissingFile(&'static str),
    #[error("{0:?} is not a valid name of a file")]
    FileName(String),
    #[error("{DEFINITION_FILE}: {0}")]
    Syntax(#[from] toml::de::Error),
    #[error("{0} is longer than {1} bytes")]
    TooLong(&'static str, usize),
    #[error("question {0:?}: expected a unique name of letters, digits and _, other than {APP}")]
    Question(String),
    #[error("{0:?} is not the name of a question")]
    UnknownAnswer(String),
    #[error(
        "${{{0}}} has no value here; expected {APP} or an earlier question. Only `env` can use a secret"
    )]
    UnknownVariable(String),
    #[error("a ${{ has no }}; write $${{ for these two characters")]
    Unclosed,
    #[error("a recipe cannot set `{0}`")]
    Forbidden(String),
    #[error("these answers are missing:{0}")]
    MissingAnswers(String),
    #[error("--unset-env {0}: --env has not set it")]
    NotSet(String),
    #[error(transparent)]
    Options(#[from] Mistake),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
}

/// The files of a recipe. [`Recipe::definition`] checks them.
#[derive(Clone, Serialize, Deserialize)]
pub struct Recipe {
    /// The name of its directory, and the default name of the application.
    pub name: String,
    /// Where it came from.
    pub origin: RecipeOrigin,
    /// All its files.
    pub files: Texts,
}

/// The content of [`DEFINITION_FILE`].
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Definition {
    /// A few words.
    pub title: String,
    /// One sentence.
    pub description: String,
    /// The `title` and the `description` in French.
    #[serde(default)]
    pub fr: Texts,
    /// What to do after the installation.
    #[serde(default)]
    pub notes: String,
    /// In the order in which they are asked.
    #[serde(default, rename = "question")]
    pub questions: Vec<Question>,
    #[serde(default)]
    options: Section,
    #[serde(default)]
    with: BTreeMap<String, Section>,
    #[serde(default)]
    without: BTreeMap<String, Section>,
}

/// Something that a recipe cannot generate.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Question {
    /// The variable that gets the answer.
    pub name: String,
    /// The prompt.
    pub text: String,
    fr: Option<String>,
    /// `None` if an answer is required.
    pub default: Option<String>,
    /// Whether the answer must not be shown.
    #[serde(default)]
    pub secret: bool,
}

#[derive(Default, Deserialize)]
struct Section {
    #[serde(default)]
    env: Texts,
    #[serde(flatten)]
    table: Table,
}

/// Whether a recipe can have this name.
pub fn is_name(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_lowercase())
        && name
            .bytes()
            .all(|one| matches!(one, b'a'..=b'z' | b'0'..=b'9' | b'-'))
}

/// Whether a value of `--recipe` is a directory instead of a name.
pub fn is_path(argument: &str) -> bool {
    argument.contains('/') || argument.starts_with('.')
}

impl Recipe {
    /// Parses the recipe, and checks everything that does not depend on the answers.
    pub fn definition(&self) -> Result<Definition, Error> {
        let file = |name: &'static str| self.files.get(name).ok_or(Error::MissingFile(name));
        let text = file(DEFINITION_FILE)?;
        file(COMPOSE_FILE)?;
        if !is_name(&self.name) {
            return Err(Error::Name);
        }
        if let Some(name) = self.files.keys().find(|name| is_path(name)) {
            return Err(Error::FileName(name.clone()));
        }
        limit(DEFINITION_FILE, text.len(), DEFINITION_BYTES_MAX)?;
        let definition: Definition = toml::from_str(text)?;
        definition.check().map(|()| definition)
    }
}

impl Definition {
    fn check(&self) -> Result<(), Error> {
        let french: usize = self.fr.values().map(String::len).sum();
        let longest = french.max(self.title.len() + self.description.len());
        limit("the title with the description", longest, SUMMARY_BYTES_MAX)?;
        if let Some(key) = self
            .fr
            .keys()
            .find(|key| *key != "title" && *key != "description")
        {
            return Err(Error::Forbidden(format!("fr.{key}")));
        }
        let mut all = Texts::from([(APP.into(), String::new())]);
        let mut public = all.clone();
        for Question {
            name,
            default,
            secret,
            ..
        } in &self.questions
        {
            if !is_variable(name) || all.insert(name.clone(), String::new()).is_some() {
                return Err(Error::Question(name.clone()));
            }
            expand(default.as_deref().unwrap_or_default(), &public)?;
            if !secret {
                public.insert(name.clone(), String::new());
            }
        }
        let conditional = || self.with.iter().chain(&self.without);
        if let Some((name, _)) = conditional().find(|(name, _)| !self.asks(name)) {
            return Err(Error::UnknownAnswer(name.clone()));
        }
        for section in conditional().map(|(_, one)| one).chain([&self.options]) {
            if let Some(key) = OPERATOR_OPTIONS
                .into_iter()
                .find(|key| section.table.contains_key(*key))
            {
                return Err(Error::Forbidden(key.into()));
            }
            option_table::check(&section.table)?;
            for text in section
                .table
                .values()
                .flat_map(items)
                .filter_map(Value::as_str)
            {
                expand(text, &public)?;
            }
            for (name, text) in &section.env {
                if !is_variable(name) || self.asks(name) {
                    return Err(Error::Forbidden(format!("env.{name}")));
                }
                expand(text, &all)?;
            }
        }
        expand(&self.notes, &public).map(drop)
    }

    fn asks(&self, name: &str) -> bool {
        self.questions.iter().any(|one| one.name == name)
    }

    /// The options for these answers. A later section extends a list, and replaces another value.
    fn options(&self, answers: &Texts) -> Result<Section, Error> {
        let conditional = self.questions.iter().filter_map(|Question { name, .. }| {
            match answers.get(name)?.is_empty() {
                true => self.without.get(name),
                false => self.with.get(name),
            }
        });
        let fill = |value: &Value| match value {
            Value::String(text) => expand(text, answers).map(Value::String),
            other => Ok(other.clone()),
        };
        let mut all = Section::default();
        for section in std::iter::once(&self.options).chain(conditional) {
            for (name, text) in &section.env {
                all.env.insert(name.clone(), expand(text, answers)?);
            }
            for (key, value) in &section.table {
                let value = match value {
                    Value::Array(more) => {
                        let earlier = all.table.get(key).into_iter().flat_map(items).cloned();
                        earlier.map(Ok).chain(more.iter().map(fill)).collect()
                    }
                    single => fill(single),
                };
                all.table.insert(key.clone(), value?);
            }
        }
        Ok(all)
    }
}

fn is_variable(name: &str) -> bool {
    !name.is_empty()
        && name
            .bytes()
            .all(|one| one.is_ascii_alphanumeric() || one == b'_')
}

fn limit(subject: &'static str, bytes: usize, bytes_max: usize) -> Result<(), Error> {
    match bytes <= bytes_max {
        true => Ok(()),
        false => Err(Error::TooLong(subject, bytes_max)),
    }
}

/// Replaces each `${NAME}`. The inserted values are not read again.
fn expand(mut rest: &str, values: &Texts) -> Result<String, Error> {
    let mut text = String::new();
    while let Some((before, after)) = rest.split_once("${") {
        text += before;
        if before.ends_with('$') {
            text.push('{');
            rest = after;
            continue;
        }
        let (name, after) = after.split_once('}').ok_or(Error::Unclosed)?;
        text += values
            .get(name)
            .ok_or_else(|| Error::UnknownVariable(name.into()))?;
        limit("a text with its answers", text.len(), TEXT_BYTES_MAX)?;
        rest = after;
    }
    Ok(text + rest)
}
