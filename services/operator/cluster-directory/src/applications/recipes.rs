//! `recipe = ` in `[app.NAME]`. The node supplies the recipe, because it also installs it.

use super::Entry;
use crate::directory::Directory;
use crate::format::Bucket;
use crate::observed::Observed;
use crate::{Error, Node, Result};
use app_commands::Command;
use app_commands::recipe::{Lists, Recipe, Resolved, is_path};
use servers::Options;

/// Reads the recipes that a directory names, and declares those of their buckets that are missing.
pub(crate) fn load_recipes(
    node: Node<'_>,
    directory: &mut Directory,
    observed: &Observed,
) -> Result<()> {
    for (name, app) in &directory.cluster.app {
        let entry = Entry {
            directory,
            name,
            app,
            current: observed.application(name),
        };
        let Some(argument) = entry.recipe_argument() else {
            continue;
        };
        let found = (node.manage)(node.data, Command::ReadRecipe(argument));
        let (_, found) = found.map_err(|why| entry.mistake("recipe", Error::from(why)))?;
        let recipe = serde_json::from_value(found)?;
        let buckets = match entry.install_options() {
            // Only that node has its secrets.
            Err(_) if observed.elsewhere.contains_key(name) => Vec::new(),
            command => {
                entry
                    .resolve(&recipe, command?.take_options())?
                    .options
                    .buckets
            }
        };
        let names = servers::bucket_names(&buckets);
        directory.recipe_buckets.extend(names);
        directory.recipes.insert(name.clone(), recipe);
    }
    for name in &directory.recipe_buckets {
        let mut known = observed
            .cluster
            .bucket
            .iter()
            .chain(&directory.cluster.bucket);
        if !known.any(|(own, one)| own == name || one.domains.contains(name))
            && !observed.other_buckets.contains(name)
        {
            directory
                .cluster
                .bucket
                .insert(name.clone(), Bucket::default());
        }
    }
    Ok(())
}

impl<'a> Entry<'a> {
    /// The value of `--recipe`. A path is relative to cluster.toml.
    pub(super) fn recipe_argument(self) -> Option<String> {
        let value = self.app.recipe.as_ref()?;
        Some(match is_path(value) {
            true => self.directory.path.join(value).display().to_string(),
            false => value.clone(),
        })
    }

    pub(super) fn recipe(self) -> Option<&'a Recipe> {
        self.directory.recipes.get(self.name)
    }

    pub(super) fn resolve(self, recipe: &Recipe, given: Options) -> Result<Resolved> {
        let resolved = recipe.resolve(self.name, given, None, Lists::Replace, &|_, _| None);
        resolved.map_err(|why| self.mistake("recipe", why.to_string().replace("--env ", "env.")))
    }
}
