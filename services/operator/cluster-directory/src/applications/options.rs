//! Turns the keys of `[app.NAME]` into the options of `app install`.

use super::Entry;
use crate::format::{Variable, items, word};
use crate::{Error, Result};
use app_commands::InstallOptions;
use clap::{Args, FromArgMatches};
use serde_json::Value;
use servers::Server;

/// The options that describe one run of the command, or undo another option.
const NOT_DECLARABLE: [&str; 11] = [
    "name",
    "dry_run",
    "no_start",
    "yes",
    "restart_all",
    "current_defaults",
    "no_cache",
    "no_require_login",
    "unset_env",
    "anywhere",
    "separate_networks",
];
const COMMAND: &str = "command";

/// The value of the secret `volume_key`.
pub(crate) fn volume_secret(user: u16, key: [u8; 32]) -> Vec<u8> {
    format!("{user}:{}", hex::encode(key)).into()
}

fn definitions() -> clap::Command {
    InstallOptions::augment_args(clap::Command::new("install"))
}

impl Entry<'_> {
    fn values(self, key: &str) -> impl Iterator<Item = String> {
        self.app
            .options
            .get(key)
            .into_iter()
            .flat_map(items)
            .map(word)
    }

    /// The applications that it uses.
    pub(super) fn used(self) -> impl Iterator<Item = String> {
        self.values("use")
            .filter_map(|one| one.rsplit('=').next().map(Into::into))
    }

    /// A mistake at the line of the first option that the installer's message names.
    pub(super) fn mistake_in_option(self, why: &str) -> Error {
        let options = why
            .split("--")
            .skip(1)
            .filter_map(|rest| rest.split([' ', '\'', ':', ',']).next());
        let mut keys = options.flat_map(|one| [one.replace('-', "_"), format!("{one}_for")]);
        self.mistake(
            &keys
                .find(|key| self.app.options.contains_key(key))
                .unwrap_or_default(),
            why,
        )
    }

    /// The command, with a placeholder for its sources.
    pub(super) fn install_options(self) -> Result<InstallOptions> {
        let mut words =
            Vec::from(["install", "SOURCE", "--yes", "--current-defaults"].map(String::from));
        words.push(format!("--name={}", self.name));
        for (key, value) in self.app.options.iter().filter(|(key, _)| *key != COMMAND) {
            words.extend(self.option(key, value)?);
        }
        for (name, value) in &self.app.env {
            words.push(format!("--env={name}={}", self.variable(name, value)?));
        }
        words.push("--".into());
        words.extend(self.values(COMMAND));
        let parsed = definitions().try_get_matches_from(words);
        parsed
            .and_then(|matches| InstallOptions::from_arg_matches(&matches))
            .map_err(|error| {
                let text = error.to_string();
                self.mistake_in_option(
                    text.lines()
                        .next()
                        .unwrap_or_default()
                        .trim_start_matches("error: "),
                )
            })
    }

    fn option(self, key: &str, value: &Value) -> Result<Vec<String>> {
        let (long, definitions) = (key.replace('_', "-"), definitions());
        let found = definitions
            .get_arguments()
            .find(|one| one.get_long() == Some(&long));
        let Some(option) = found.filter(|_| !NOT_DECLARABLE.contains(&key) && !key.contains('-'))
        else {
            return Err(self.mistake(
                key,
                format!("unknown key `{key}`; use the options of `app install`, with _ for -"),
            ));
        };
        match (option.get_action().takes_values(), value) {
            (false, Value::Bool(is_set)) => Ok(Vec::from_iter(is_set.then(|| format!("--{long}")))),
            (false, _) => Err(self.mistake(key, "expected true or false")),
            _ if items(value)
                .iter()
                .all(|one| one.is_string() || one.is_number()) =>
            {
                Ok(self
                    .values(key)
                    .map(|one| format!("--{long}={one}"))
                    .collect())
            }
            _ => Err(self.mistake(key, "expected text, a number, or a list of these")),
        }
    }

    fn variable(self, name: &str, value: &Variable) -> Result<String> {
        let keys = ["app", self.name, "env", name];
        let current = || self.current?.server.variables().get(name).cloned();
        let value = match value {
            Variable::Plain(text) => text.clone(),
            Variable::Secret(secret) => {
                let value = self.directory.secrets.text(secret).or_else(current);
                value.ok_or_else(|| self.directory.missing_secret(&keys, secret))?
            }
        };
        // The parser's own error would quote the value.
        match command_syntax::variable(&format!("{name}={value}")) {
            Ok((parsed, _)) if parsed == name => Ok(value),
            _ => Err(self.directory.mistake(&keys, "not a valid variable")),
        }
    }

    /// It shows only the values that are in cluster.toml.
    pub(super) fn variable_changes(self, new: &Server) -> Vec<String> {
        let old = self
            .current
            .map(|one| one.server.variables().clone())
            .unwrap_or_default();
        let changed = self
            .app
            .env
            .iter()
            .filter(|(name, _)| old.get(*name) != new.variables().get(*name));
        let changed = changed.map(|(name, value)| match value {
            Variable::Plain(text) => format!("env.{name}: {text:?}"),
            Variable::Secret(_) => format!("env.{name}: a new value"),
        });
        let removed = old.keys().filter(|name| !self.app.env.contains_key(*name));
        changed
            .chain(removed.map(|name| format!("env.{name}: removed")))
            .collect()
    }

    /// `None` for an installed application, whose volume keeps its key.
    pub(super) fn volume_key(self) -> Result<Option<(u16, [u8; 32])>> {
        let Some(secret) = &self.app.volume_key else {
            return Ok(None);
        };
        let parse = |text: String| {
            let (user, key) = text.split_once(':')?;
            Some((user.parse().ok()?, hex::decode(key).ok()?.try_into().ok()?))
        };
        match self.directory.secrets.text(secret).and_then(parse) {
            _ if self.current.is_some() => Ok(None),
            None => Err(self.mistake("volume_key", format!(
                "the secret {:?} needs the value from `export --secrets`. Without it, restore the backup first, or remove this line to start without data", secret.secret
            ))),
            key => Ok(key),
        }
    }
}
