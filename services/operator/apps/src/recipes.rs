//! Where recipes are stored: in the program, in the data directory, or in a directory of the caller.

use crate::host::{HostPath, PathError, Request};
use crate::progress::warn;
use crate::{Context, Result};
use app_commands::recipe::{self, DEFINITION_FILE, Definition, Recipe, Texts};
use node_client::text_file;
use servers::{Catalog, KeptSources, RecipeOrigin, Server, State};
use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

const BUILT_IN: &str = include_str!(concat!(env!("OUT_DIR"), "/recipes"));
/// The file in the data directory that has the recipes of `app recipe add`.
const ADDED: &str = "server.recipes";
const ADDED_MAX: usize = 32;
/// The entries of a recipe's directory, or of a directory of recipes.
const ENTRIES_MAX: usize = 64;
/// All files of one recipe.
const RECIPE_BYTES_MAX: usize = 256 << 10;

/// The files of several recipes, by name.
pub(crate) type Collection = BTreeMap<String, Texts>;

/// Why a recipe cannot be read or installed.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum RecipeError {
    #[error(
        "there is no recipe {0}; see `trousseau app recipe list`, or write ./{0} for a directory"
    )]
    Unknown(String),
    #[error("no recipe {0} was added to this node")]
    NotAdded(String),
    #[error("recipe {0}: {1}")]
    Invalid(String, Box<recipe::Error>),
    #[error("{0:?} has no {DEFINITION_FILE}")]
    NoDefinition(PathBuf),
    #[error("{0:?} is not a regular file")]
    NotAFile(PathBuf),
    #[error("{0:?} has more than {ENTRIES_MAX} entries")]
    TooManyEntries(PathBuf),
    #[error("{:?} makes the recipe larger than {} KiB; keep images outside its directory", .0, RECIPE_BYTES_MAX >> 10)]
    TooLarge(PathBuf),
    #[error("a node keeps at most {ADDED_MAX} added recipes; see `trousseau app recipe remove`")]
    TooMany,
    #[error("with --recipe, each source must be an archive of images")]
    OtherSource,
    #[error("a directory of recipes needs the command line, on the node's host or with a context")]
    NeedsCommandLine,
    #[error(
        "the recipe's bucket {0} belongs to user {1}; choose another --name, or grant it with --bucket"
    )]
    BucketOfUser(String, String),
}

/// Adds the recipe's name to an error.
pub(crate) fn invalid(recipe: &Recipe, why: recipe::Error) -> crate::Error {
    RecipeError::Invalid(recipe.name.clone(), why.into()).into()
}

pub(crate) fn definition(recipe: &Recipe) -> Result<Definition> {
    recipe.definition().map_err(|why| invalid(recipe, why))
}

pub(crate) fn built_in() -> Result<Collection> {
    Ok(packed_text::unpack(BUILT_IN)?)
}

pub(crate) fn added(data: &Path) -> Result<Collection> {
    let path = data.join(ADDED);
    match fs::read(&path).and_then(|json| Ok(serde_json::from_slice(&json)?)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Collection::new()),
        result => Ok(result.map_err(|error| PathError(path, error))?),
    }
}

/// Replaces the added recipes atomically. The caller holds the lock of the catalog.
pub(crate) fn store_added(data: &Path, all: &Collection) -> Result<()> {
    if all.len() > ADDED_MAX {
        return Err(RecipeError::TooMany.into());
    }
    Ok(servers::replace(&data.join(ADDED), |new| {
        create(new, &serde_json::to_vec(all)?, 0o600)?.sync_all()
    })?)
}

/// The recipes of a node. An added one hides the built-in one of the same name.
pub(crate) fn all(data: &Path) -> Result<Vec<Recipe>> {
    let (mut all, added) = (built_in()?, added(data)?);
    all.extend(added.clone());
    let recipe = |(name, files): (String, Texts)| {
        let origin = match added.contains_key(&name) {
            true => RecipeOrigin::Added,
            false => RecipeOrigin::BuiltIn,
        };
        Recipe {
            name,
            origin,
            files,
        }
    };
    Ok(all.into_iter().map(recipe).collect())
}

/// The recipe that a value of `--recipe` names.
pub(crate) fn find(context: Context<'_>, argument: &str) -> Result<Recipe> {
    if recipe::is_path(argument) {
        return read(&locate(context, Request::Directory, argument.as_ref())?);
    }
    let found = all(context.data)?
        .into_iter()
        .find(|one| one.name == argument);
    Ok(found.ok_or_else(|| RecipeError::Unknown(argument.into()))?)
}

/// The copy of the recipe that `server` was installed from.
pub(crate) fn kept(data: &Path, server: &Server) -> Result<Option<Recipe>> {
    let Some(record) = server
        .recipe
        .as_ref()
        .filter(|_| server.state != State::Stopped)
    else {
        return Ok(None);
    };
    let tree = KeptSources(Catalog(data).tree(server));
    Ok(Some(Recipe {
        name: record.name.clone(),
        origin: record.origin.clone(),
        files: tree
            .recipe_files()
            .map_err(|error| PathError(tree.0, error))?,
    }))
}

/// The current version of an installed recipe, if this caller can reach it.
pub(crate) fn newest(context: Context<'_>, installed: &Recipe) -> Result<Option<Recipe>> {
    let files = match &installed.origin {
        RecipeOrigin::BuiltIn => built_in()?.remove(&installed.name),
        RecipeOrigin::Added => added(context.data)?.remove(&installed.name),
        RecipeOrigin::Directory(path) => {
            let directory = locate(context, Request::Directory, path.as_ref()).ok();
            return directory.as_ref().map(read).transpose();
        }
    };
    Ok(files.map(|files| Recipe {
        files,
        ..installed.clone()
    }))
}

/// A directory of the caller. An administrator who uses ssh or the web console has none.
pub(crate) fn locate(
    context: Context<'_>,
    kind: fn(PathBuf) -> Request,
    path: &Path,
) -> Result<HostPath> {
    if context.is_remote && context.host.is_own() {
        return Err(RecipeError::NeedsCommandLine.into());
    }
    let found = context.host.find(kind(path.into()));
    Ok(found.map_err(|error| PathError(path.into(), error))?)
}

/// Reads the recipe in a directory, or else those in its subdirectories.
pub(crate) fn read_all(directory: &HostPath) -> Result<Vec<Recipe>> {
    if !has_definition(directory) {
        let mut inner = entries(directory)?;
        inner.retain(|one| !one.local.is_symlink() && has_definition(one));
        if !inner.is_empty() {
            return inner.iter().map(read).collect();
        }
    }
    Ok(vec![read(directory)?])
}

/// The mode of a recipe's file. A container reads it as any of its users.
pub fn file_mode(text: &str) -> u32 {
    if text.starts_with("#!") { 0o755 } else { 0o644 }
}

/// Checks a recipe, and writes its files into an empty directory.
pub fn write(recipe: &Recipe, directory: &Path) -> Result<()> {
    definition(recipe)?;
    for (name, text) in &recipe.files {
        let path = directory.join(name);
        create(&path, text.as_bytes(), file_mode(text)).map_err(|error| PathError(path, error))?;
    }
    Ok(())
}

fn create(path: &Path, content: &[u8], mode: u32) -> io::Result<File> {
    let mut file = File::create(path)?;
    fs::set_permissions(path, Permissions::from_mode(mode))?;
    file.write_all(content).map(|()| file)
}

fn has_definition(directory: &HostPath) -> bool {
    directory.local.join(DEFINITION_FILE).exists()
}

/// It follows no link, because the directory may come from an untrusted repository.
fn read(directory: &HostPath) -> Result<Recipe> {
    if directory.local.is_symlink() || !has_definition(directory) {
        return Err(RecipeError::NoDefinition(directory.name.clone()).into());
    }
    let (mut files, mut room) = (Texts::new(), RECIPE_BYTES_MAX);
    for HostPath { name, local } in entries(directory)? {
        let kind = local.symlink_metadata()?;
        if kind.is_dir() {
            warn(&format!(
                "{name:?} is left out, because a recipe has no subdirectories"
            ));
            continue;
        }
        if !kind.is_file() {
            return Err(RecipeError::NotAFile(name).into());
        }
        let bytes = File::open(local).and_then(|file| text_file::read_transcoded(file, room));
        let bytes = bytes.map_err(|error| PathError(name.clone(), error))?;
        room = room
            .checked_sub(bytes.len())
            .ok_or(RecipeError::TooLarge(name.clone()))?;
        let text = text_file::decode(bytes, name.display())?;
        files.insert(file_name(&name), text.replace("\r\n", "\n"));
    }
    let recipe = Recipe {
        name: file_name(&directory.name),
        origin: RecipeOrigin::Directory(directory.name.display().to_string()),
        files,
    };
    definition(&recipe).map(|_| recipe)
}

/// The entries that are not hidden.
fn entries(directory: &HostPath) -> Result<Vec<HostPath>> {
    let mut all = Vec::new();
    for entry in directory.local.read_dir()? {
        let entry = entry?;
        let (name, local) = (directory.name.join(entry.file_name()), entry.path());
        if !file_name(&name).starts_with('.') {
            all.push(HostPath { name, local });
        }
        if all.len() > ENTRIES_MAX {
            return Err(RecipeError::TooManyEntries(directory.name.clone()).into());
        }
    }
    Ok(all)
}

fn file_name(path: &Path) -> String {
    path.file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use app_commands::recipe::{Lists, Question};

    #[test]
    fn copies_of_the_postgresql_script_are_identical() {
        let (all, script) = (built_in().unwrap(), "postgres.sh");
        for name in ["matrix", "nextcloud"] {
            assert_eq!(all[name][script], all["postgresql"][script], "{name}");
        }
    }

    #[test]
    fn each_built_in_recipe_parses_and_resolves() {
        let local = Path::new(env!("CARGO_MANIFEST_DIR")).join("recipes");
        let recipes = read_all(&HostPath {
            name: local.clone(),
            local,
        })
        .unwrap();
        let files = recipes
            .iter()
            .map(|one| (one.name.clone(), one.files.clone()));
        assert!(built_in().unwrap() == Collection::from_iter(files));
        for recipe in recipes {
            assert_eq!(recipe.definition().unwrap().fr.len(), 2, "{}", recipe.name);
            for answers_optional in [false, true] {
                let ask = |_: &Question, default: Option<&str>| {
                    let is_open = default.is_none_or(|one| answers_optional && one.is_empty());
                    is_open.then(|| "example.org".into())
                };
                let resolved =
                    recipe.resolve(&recipe.name, Default::default(), None, Lists::Replace, &ask);
                resolved
                    .expect(&recipe.name)
                    .options
                    .install(&recipe.name, &[])
                    .expect(&recipe.name);
            }
        }
    }
}
