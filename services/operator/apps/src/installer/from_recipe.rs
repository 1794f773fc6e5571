//! Plans an installation from a recipe, which then proceeds like that of any Compose file.

use super::{Installer, Plan, Refresh, Sources};
use crate::progress::{self, notice};
use crate::recipes::{self, RecipeError};
use crate::{Context, Error, Result};
use app_commands::recipe::{COMPOSE_FILE, Lists, Question, Recipe, Resolved};
use node_client::running_node::query;
use servers::{Catalog, KeptSources, Options, Server, State};
use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use tempfile::TempDir;

/// The recipe among the [`Sources`].
pub(super) struct RecipeSource {
    pub(super) recipe: Recipe,
    lists: Lists,
    /// Has its files until the installation ends.
    _directory: TempDir,
}

impl Sources {
    /// Makes a recipe the Compose file for these archives.
    pub(crate) fn set_recipe(&mut self, recipe: Recipe, lists: Lists) -> Result<()> {
        if !self.are_image_archives() {
            return Err(RecipeError::OtherSource.into());
        }
        // The job's root is its own empty file system in memory.
        fs::create_dir_all(std::env::temp_dir())?;
        let private = Permissions::from_mode(0o700);
        let directory = tempfile::Builder::new().permissions(private).tempdir()?;
        let (copy, project) = (
            KeptSources(directory.path().into()),
            directory.path().join(containers::PROJECT),
        );
        fs::create_dir(&project)?;
        recipes::write(&recipe, &project)?;
        copy.set_compose_file(&project.join(COMPOSE_FILE))?;
        self.compose = super::sources::ComposeFile::copy_in(&copy, COMPOSE_FILE);
        self.recorded.insert(0, COMPOSE_FILE.into());
        self.recipe = Some(RecipeSource {
            recipe,
            lists,
            _directory: directory,
        });
        Ok(())
    }
}

impl Plan {
    /// Builds the plan. The node does not have to be running.
    pub(crate) fn new(
        context: Context<'_>,
        mut sources: Sources,
        name: Option<String>,
        given: Options,
        installed: &[Server],
    ) -> Result<Self> {
        let Some(RecipeSource { recipe, lists, .. }) = &sources.recipe else {
            return Self::with_options(context, sources, name, given, None, installed);
        };
        let name = name.map_or_else(|| default_name(recipe, installed), Ok)?;
        let previous = installed.iter().find(|one| one.name == name);
        let is_applied = given.declared.is_some();
        let named_buckets = servers::bucket_names(&given.buckets);
        let accepts_defaults = given.yes || previous.is_some();
        let ask = |question: &Question, default: Option<&str>| {
            let hint = match default {
                None => String::new(),
                Some(_) if accepts_defaults => return None,
                Some("") => " (optional)".into(),
                Some(value) => format!(" [{value}]"),
            };
            progress::ask(&format!("{}{hint}: ", question.text), question.secret)
        };
        let resolved = recipe.resolve(&name, given, previous, *lists, &ask);
        let Resolved {
            mut options,
            record,
        } = resolved.map_err(|why| recipes::invalid(recipe, why))?;
        if let Some(old) = previous.filter(|one| one.state == State::Serves && !is_applied) {
            sources.kept =
                Some(KeptSources(Catalog(context.data).tree(old))).filter(KeptSources::has_images);
            if let (Some(declared), Some(_), []) =
                (&mut options.declared, &old.recipe, &sources.files[..])
            {
                declared.archives_digest.clone_from(&old.archives_digest);
                sources.recorded.clone_from(&old.sources);
            }
        }
        let recipe = Some(record.clone());
        let mut plan =
            Self::with_options(context, sources, Some(name), options, recipe, installed)?;
        let installation = &mut plan.installation;
        installation.new_buckets = missing_buckets(context, &installation.server)?;
        installation.named_buckets = named_buckets;
        installation.server.set_recipe(record);
        Ok(plan)
    }
}

impl Installer<'_> {
    /// The sources for `app update` and `app set`.
    pub(super) fn recipe_sources(
        &self,
        server: &Server,
        mut recipe: Recipe,
        refresh: Refresh<'_>,
    ) -> Result<Sources> {
        let is_frozen = matches!(refresh, Refresh::Nothing);
        let mut archives = Vec::new();
        if !is_frozen {
            archives.extend(
                server
                    .sources
                    .iter()
                    .skip(1)
                    .filter(|one| self.is_available(one))
                    .cloned(),
            );
            match recipes::newest(self.context, &recipe)? {
                Some(newest) => recipe = newest,
                None => notice(&format!(
                    "The recipe {} is not available here; using the installed copy.\n",
                    recipe.name
                )),
            }
        }
        let mut sources = Sources::parse(self.context.host, &archives)?;
        sources.set_recipe(recipe, Lists::Extend)?;
        (sources.recorded, sources.is_frozen) = (server.sources.clone(), is_frozen);
        Ok(sources)
    }
}

/// The recipe's name, unless an unrelated application has it.
fn default_name(recipe: &Recipe, installed: &[Server]) -> Result<String> {
    let is_other = |one: &Server| {
        one.name == recipe.name
            && one.state == State::Serves
            && one
                .recipe
                .as_ref()
                .is_none_or(|own| own.name != recipe.name)
    };
    match installed.iter().any(is_other) {
        true => Err(Error::OtherSource(recipe.name.clone())),
        false => Ok(recipe.name.clone()),
    }
}

/// If a lookup fails for another reason, the creation of that bucket fails too.
fn missing_buckets(context: Context<'_>, server: &Server) -> Result<BTreeSet<String>> {
    let mut missing = BTreeSet::new();
    for name in &server.buckets {
        let checked = s3_wire::names::validate_name_or_alias(name);
        checked.map_err(|why| Error::Usage(format!("--bucket {name}: {why}")))?;
        if query(context.data, &["bucket", "info", name]).is_err() {
            missing.insert(name.clone());
        }
    }
    Ok(missing)
}
