//! What an application remembers of the recipe that has installed it.

use crate::Server;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// Where `app update` looks for the current version of a recipe.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecipeOrigin {
    /// In the program.
    #[default]
    BuiltIn,
    /// Among those of `app recipe add`.
    Added,
    /// At this absolute path of the caller.
    Directory(String),
}

/// The part of a definition that separates the recipe's choices from the operator's.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstalledRecipe {
    /// The recipe's name.
    pub name: String,
    /// Where it came from.
    pub origin: RecipeOrigin,
    /// A hash of its files.
    pub digest: String,
    /// Its notes, with the answers filled in.
    pub notes: String,
    /// The variables that the recipe's options have set.
    pub derived_variables: BTreeSet<String>,
    /// The variables that answer a question, and are not secret.
    pub public_answers: BTreeSet<String>,
    /// The options that the operator had overridden at the installation.
    pub overridden: BTreeSet<String>,
    /// The [`Server::install_options`] at that time. A later difference is the operator's change,
    /// whichever command has made it.
    pub baseline: BTreeMap<String, Value>,
}

impl Server {
    /// Records the recipe from which its present options result.
    pub fn set_recipe(&mut self, mut recipe: InstalledRecipe) {
        recipe.baseline = self.install_options();
        // The place of the data never follows a later version of the recipe.
        for key in ["local", "replicated"] {
            recipe.baseline.remove(key);
            recipe.overridden.remove(key);
        }
        self.recipe = Some(Box::new(recipe));
    }

    /// The keys of the options that no longer follow its recipe.
    pub fn overridden_options(&self) -> BTreeSet<String> {
        let Some(recipe) = &self.recipe else {
            return BTreeSet::new();
        };
        let (before, now) = (&recipe.baseline, self.install_options());
        let keys = before.keys().chain(now.keys());
        let changed = keys.filter(|key| before.get(*key) != now.get(*key));
        changed.chain(&recipe.overridden).cloned().collect()
    }

    /// Its [`Self::variables`], without those that its recipe derives.
    pub fn chosen_variables(&self) -> BTreeMap<String, String> {
        let mut all = self.variables().clone();
        for name in self.recipe.iter().flat_map(|one| &one.derived_variables) {
            all.remove(name);
        }
        all
    }

    /// The answers to its recipe's questions, without the secret ones.
    pub fn public_answers(&self) -> BTreeMap<String, String> {
        let mut all = self.variables().clone();
        all.retain(|name, _| {
            self.recipe
                .iter()
                .any(|one| one.public_answers.contains(name))
        });
        all
    }
}
