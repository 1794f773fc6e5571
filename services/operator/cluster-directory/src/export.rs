//! `trousseau export`.

use crate::applications::{is_below, volume_secret, write_file};
use crate::format::{APPS, App, Cluster, DEFAULT_SOURCE, FILE, Named, Variable};
use crate::observed::{Observed, describe, has_sources};
use crate::secrets::Secrets;
use crate::{Node, Result, at, settings};
use app_commands::recipe::Recipe;
use app_commands::{Description, option_table};
use node_client::output::Output;
use protocol::text::count;
use serde_json::json;
use servers::{ProjectEntry, RecipeOrigin};
use std::path::{Path, PathBuf};
use std::{fs, io};
use toml_edit::{DocumentMut, Item, Table};

#[derive(Default)]
struct Export {
    secrets: Secrets,
    /// Relative to the directory.
    files: Vec<(PathBuf, ProjectEntry)>,
    notes: Vec<String>,
}

pub(crate) fn run(
    node: Node<'_>,
    directory: &Path,
    secrets_file: Option<&Path>,
) -> Result<(Output, bool)> {
    check_destination(directory, secrets_file)?;
    let observed = Observed::read(node, Vec::new(), secrets_file.is_some(), false)?;
    let mut export = Export {
        notes: observed.gaps(),
        ..Export::default()
    };
    let mut cluster = observed.cluster.clone();
    export.name_secrets(&mut cluster, &observed);
    for one in observed.installed().filter(|one| has_sources(one)) {
        for full in describe(
            node,
            app_commands::Command::Describe(Some(one.server.name.clone())),
        )? {
            cluster
                .app
                .insert(full.server.name.clone(), export.application(full));
        }
    }
    if let Some(path) = secrets_file {
        write_file(path, export.secrets.to_toml().as_bytes(), 0o600).map_err(at(path))?;
        let note = |name| {
            format!(
                "no node reveals the secret {name}; fill it in in {}",
                path.display()
            )
        };
        export
            .notes
            .extend(export.secrets.unknown().into_iter().map(note));
    }
    export.write_files(directory)?;
    // Last, so that an interrupted export cannot be applied.
    let path = directory.join(FILE);
    write_file(&path, to_toml(&cluster)?.as_bytes(), 0o644).map_err(at(&path))?;

    let Cluster {
        app,
        bucket,
        key,
        group,
        ..
    } = &cluster;
    let mut text = format!(
        "Exported the cluster's settings, {}, {}, {} and {} to {}.\n",
        count(app.len(), "application"),
        count(bucket.len(), "bucket"),
        count(key.len(), "key"),
        count(group.len(), "group"),
        directory.display()
    );
    if !app.is_empty() {
        text +=
            "Before you publish it, check the applications' files and commands for passwords.\n";
    }
    if !cluster.user.is_empty() {
        text += "It has the display names and email addresses of users.\n";
    }
    text.extend(export.notes.iter().map(|note| format!("Note: {note}.\n")));
    let facts = json!({
        "applications": app.len(), "buckets": bucket.len(), "keys": key.len(), "groups": group.len(), "notes": export.notes,
    });
    Ok((
        (console::report::printable(&text), facts),
        observed.settings_problem.is_none(),
    ))
}

fn check_destination(directory: &Path, secrets_file: Option<&Path>) -> Result<()> {
    let mut written = [FILE, APPS]
        .map(|name| directory.join(name))
        .into_iter()
        .chain(secrets_file.map(Into::into));
    if let Some(path) = written.find(|path| path.symlink_metadata().is_ok()) {
        return Err(format!("{} exists, and `export` replaces nothing", path.display()).into());
    }
    let root = fs::create_dir_all(directory)
        .and_then(|()| directory.canonicalize())
        .map_err(at(directory))?;
    let Some(file) = secrets_file else {
        return Ok(());
    };
    match file
        .with_file_name(".")
        .canonicalize()
        .map_err(at(file))?
        .starts_with(root)
    {
        true => Err(format!("--secrets: keep this file outside {}", directory.display()).into()),
        false => Ok(()),
    }
}

impl Export {
    fn name_secrets(&mut self, cluster: &mut Cluster, observed: &Observed) {
        settings::name_secrets(&mut cluster.settings, &[], &mut self.secrets);
        for (name, key) in &mut cluster.key {
            let value = observed.key_secrets.get(name).cloned().map(Into::into);
            key.secret_key = Some(self.secrets.add(&["key", name], value));
            key.role.take_if(|_| key.root);
        }
        for (name, bucket) in &mut cluster.bucket {
            if let Some(password) = &mut bucket.password {
                let hash = observed.password_hashes.get(name).cloned().map(Into::into);
                *password = self.secrets.add(&["site", name], hash);
            }
        }
    }

    fn application(
        &mut self,
        Description {
            server,
            files,
            volume_key,
            recipe,
            ..
        }: Description,
    ) -> App {
        let (name, sources) = (server.name.as_str(), server.source_names());
        let directory = Path::new(APPS).join(name);
        let mut app = App {
            options: option_table::chosen(&server),
            env: self.variables(&server),
            ..App::default()
        };
        let is_archive =
            |one: &&String| !apps::is_image_name(one) && !apps::is_compose_file(one.as_ref());
        let mut missing = Vec::from_iter(sources.iter().filter(is_archive).cloned());
        for (path, entry) in files.0.into_iter().filter(|_| recipe.is_none()) {
            let file = path.display().to_string();
            match entry {
                ProjectEntry::File {
                    is_secret: true, ..
                } => {
                    app.files.insert(
                        file.clone(),
                        self.secrets.add(&[name, &file], entry.content()),
                    );
                }
                ProjectEntry::File { content: None, .. } => missing.push(file),
                entry => self.files.push((directory.join(path), entry)),
            }
        }
        if !missing.is_empty() {
            self.notes.push(format!(
                "copy {} to {}, because archives and large files are not exported",
                missing.join(", "),
                directory.display()
            ));
        }
        app.recipe = recipe.map(|recipe| self.recipe(recipe, &directory));
        self.files.push((directory, ProjectEntry::Directory));
        app.volume_key = volume_key.map(|key| {
            self.secrets
                .add(&[name, "volume"], Some(volume_secret(server.user, key)))
        });
        app.sources = Some(sources).filter(|all| all != &[DEFAULT_SOURCE]);
        if let (Some(_), Some(sources)) = (&app.recipe, &mut app.sources) {
            sources.retain(|one| one != DEFAULT_SOURCE);
        }
        app
    }

    /// Only a recipe can tell that a variable is no secret.
    fn variables(&mut self, server: &servers::Server) -> Named<Variable> {
        let public = server.public_answers();
        let entry = |(name, value): (String, String)| {
            let variable =
                match public.contains_key(&name) || server.recipe.is_some() && value.is_empty() {
                    true => Variable::Plain(value),
                    false => Variable::Secret(
                        self.secrets.add(&[&server.name, &name], Some(value.into())),
                    ),
                };
            (name, variable)
        };
        server.chosen_variables().into_iter().map(entry).collect()
    }

    /// Returns the value of `recipe`. A new cluster has only the built-in ones, so others are copied.
    fn recipe(&mut self, recipe: Recipe, application: &Path) -> String {
        if recipe.origin == RecipeOrigin::BuiltIn {
            return recipe.name;
        }
        let directory = application.join(recipe.name);
        for (name, text) in recipe.files {
            let file = ProjectEntry::File {
                mode: apps::recipes::file_mode(&text),
                digest: String::new(),
                is_secret: false,
                content: Some(hex::encode(text)),
            };
            self.files.push((directory.join(name), file));
        }
        format!("./{}", directory.display())
    }

    /// The node chooses the paths, so none may lead out of the directory.
    fn write_files(&self, directory: &Path) -> Result<()> {
        for (name, entry) in &self.files {
            let path = directory.join(name);
            let written = match entry {
                _ if !is_below(directory, name) => Err(io::ErrorKind::InvalidFilename.into()),
                ProjectEntry::Directory => fs::create_dir_all(&path),
                ProjectEntry::Link(target) => std::os::unix::fs::symlink(target, &path),
                ProjectEntry::File { mode, .. } => {
                    write_file(&path, &entry.content().unwrap_or_default(), mode & 0o777)
                }
            };
            written.map_err(at(&path))?;
        }
        Ok(())
    }
}

pub(crate) fn to_toml(cluster: &Cluster) -> Result<String> {
    let text = toml::to_string(cluster).map_err(|why| why.to_string())?;
    let mut document = text.parse::<DocumentMut>().map_err(|why| why.to_string())?;
    compact(&mut document, 0);
    Ok(format!(
        "# See `trousseau plan --help`.\n\n{}",
        document.to_string().trim_start()
    ))
}

/// Leaves one header for each thing, and writes the rest with dotted keys.
fn compact(table: &mut Table, depth: usize) {
    table.retain(|_, item| depth == 1 || !item.as_table().is_some_and(Table::is_empty));
    for (mut key, item) in table.iter_mut() {
        let Item::Table(inner) = item else { continue };
        if depth > 1 && inner.len() == 1 && inner.get("secret").is_some_and(Item::is_str) {
            *item = toml_edit::value(inner.clone().into_inline_table());
        } else {
            inner.set_dotted(depth > 1);
            inner.set_implicit(depth != 1);
            compact(inner, depth + 1);
        }
        key.fmt();
    }
}
