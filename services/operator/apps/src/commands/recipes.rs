//! `app recipe`: lists, shows, exports, adds and removes recipes.

use crate::host::{PathError, Request};
use crate::progress::warn;
use crate::recipes::{self, RecipeError};
use crate::{Context, Result};
use app_commands::recipe::{Definition, Recipe, RecipeCommand};
use console::report::{Report, insert, printable};
use node_client::output::Output;
use serde_json::{Value, json};
use servers::{Catalog, RecipeOrigin};
use std::path::Path;

pub(super) fn execute(context: Context<'_>, command: RecipeCommand) -> Result<Output> {
    let (text, facts) = match command {
        RecipeCommand::List => list(context.data),
        RecipeCommand::Show { name } => show(&recipes::find(context, &name)?),
        RecipeCommand::Export { name, directory } => export(context, &name, &directory),
        RecipeCommand::Add { directory } => add(context, &directory),
        RecipeCommand::Remove { name } => remove(context.data, &name),
    }?;
    Ok((printable(&text), facts))
}

fn summary(recipe: &Recipe, definition: &Definition) -> Value {
    let origin = match &recipe.origin {
        RecipeOrigin::BuiltIn => "built in",
        RecipeOrigin::Added => "added",
        RecipeOrigin::Directory(path) => path,
    };
    json!({
        "name": recipe.name, "origin": origin, "title": definition.title,
        "description": definition.description, "fr": definition.fr,
    })
}

fn list(data: &Path) -> Result<Output> {
    let mut rows = Vec::new();
    for recipe in recipes::all(data)? {
        match recipes::definition(&recipe) {
            Ok(definition) => rows.push(summary(&recipe, &definition)),
            Err(why) => warn(&why.to_string()),
        }
    }
    let table = Report::Table(&["name", "origin", "description"], rows.clone());
    Ok((table.render(false), rows.into()))
}

fn show(recipe: &Recipe) -> Result<Output> {
    let definition = recipes::definition(recipe)?;
    let mut facts = summary(recipe, &definition);
    let files = Vec::from_iter(recipe.files.keys().cloned());
    let mut text = format!(
        "{}\n{}\n\nFiles: {}\n",
        definition.title,
        definition.description,
        files.join(", ")
    );
    insert(&mut facts, "files", files);
    if !definition.questions.is_empty() {
        text += "\nQuestions, for --env NAME=VALUE:\n";
    }
    for question in &definition.questions {
        let default = match question.default.as_deref() {
            None => "required".into(),
            Some("") => "optional".into(),
            Some(value) => format!("default: {value}"),
        };
        text += &format!("  {} ({default})\n      {}\n", question.name, question.text);
    }
    insert(&mut facts, "questions", json!(definition.questions));
    Ok(with_notes((text, facts), definition.notes.trim()))
}

/// Appends the notes of a recipe.
pub(crate) fn with_notes((mut text, mut facts): Output, notes: &str) -> Output {
    if !notes.is_empty() {
        text += &printable(&format!("\n{notes}\n"));
    }
    insert(&mut facts, "notes", notes);
    (text, facts)
}

fn export(context: Context<'_>, name: &str, directory: &Path) -> Result<Output> {
    let recipe = recipes::find(context, name)?;
    let to = recipes::locate(context, Request::NewDirectory, directory)?;
    std::fs::create_dir(&to.local).map_err(|error| PathError(directory.into(), error))?;
    recipes::write(&recipe, &to.local)?;
    let path = to.name.display().to_string();
    let text = format!(
        "Exported {name}. Install your version with `trousseau app install --recipe {path}`.\n"
    );
    Ok((text, json!({"name": name, "directory": path})))
}

fn add(context: Context<'_>, directory: &Path) -> Result<Output> {
    let new = recipes::read_all(&recipes::locate(context, Request::Directory, directory)?)?;
    let _lock = Catalog(context.data).change()?;
    let (mut added, built_in) = (recipes::added(context.data)?, recipes::built_in()?);
    let (mut text, mut names) = (String::new(), Vec::new());
    for Recipe { name, files, .. } in new {
        text += &match added.insert(name.clone(), files) {
            Some(_) => {
                format!("Replaced {name}. `trousseau app update` applies it to an application.\n")
            }
            None if built_in.contains_key(&name) => {
                format!("Added {name}, which hides the built-in recipe.\n")
            }
            None => format!("Added {name}.\n"),
        };
        names.push(name);
    }
    recipes::store_added(context.data, &added)?;
    Ok((text, json!({"added": names})))
}

fn remove(data: &Path, name: &str) -> Result<Output> {
    let _lock = Catalog(data).change()?;
    let mut added = recipes::added(data)?;
    added
        .remove(name)
        .ok_or(RecipeError::NotAdded(name.into()))?;
    recipes::store_added(data, &added)?;
    Ok((
        format!("Removed the recipe {name}.\n"),
        json!({"name": name}),
    ))
}
