//! Turns the keys of `[app.NAME]` into the options of `app install`.

use super::Entry;
use crate::format::{Variable, items, word};
use crate::{Error, Result};
use app_commands::InstallOptions;
use app_commands::option_table::{self, Mistake};
use servers::{Declared, Server};

/// The value of the secret `volume_key`.
pub(crate) fn volume_secret(user: u16, key: [u8; 32]) -> Vec<u8> {
    format!("{user}:{}", hex::encode(key)).into()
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
        let of_recipe = self.recipe().and_then(|recipe| {
            let given = self.install_options().ok()?.take_options();
            Some(self.resolve(recipe, given).ok()?.options.uses)
        });
        self.values("use")
            .chain(of_recipe.into_iter().flatten())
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

    /// The command, without its sources.
    pub(super) fn install_options(self) -> Result<InstallOptions> {
        let mut command =
            option_table::parse(&self.app.options).map_err(|mistake| match mistake {
                Mistake::Key(key, why) => self.mistake(&key, why),
                Mistake::Value(why) => self.mistake_in_option(&why),
            })?;
        (command.name, command.recipe) = (Some(self.name.into()), self.recipe_argument());
        for (name, value) in &self.app.env {
            command
                .server
                .env
                .push((name.clone(), self.variable(name, value)?));
        }
        command.server.yes = true;
        command.server.declared = Some(Declared {
            has_listen: self.app.options.contains_key("listen"),
            keys: self.app.options.keys().cloned().collect(),
            ..Declared::default()
        });
        Ok(command)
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
        let changed = new
            .variables()
            .iter()
            .filter(|(name, value)| old.get(*name) != Some(value));
        let changed = changed.filter_map(|(name, _)| match self.app.env.get(name) {
            Some(Variable::Plain(text)) => Some(format!("env.{name}: {text:?}")),
            Some(Variable::Secret(_)) => Some(format!("env.{name}: a new value")),
            None => self
                .current
                .map(|_| format!("env.{name}: a new value from the recipe")),
        });
        let removed = old
            .keys()
            .filter(|name| !new.variables().contains_key(*name));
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
