//! The commands below `app recipe`.

use command_syntax::admin;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The subcommands of `app recipe`.
#[derive(clap::Subcommand, Serialize, Deserialize)]
pub enum RecipeCommand {
    /// List the built-in recipes, and those that were added to this node.
    #[command(add = admin("app recipe list"))]
    List,
    /// Show the questions, the files and the notes of a recipe.
    #[command(add = admin("app recipe show git"))]
    Show {
        /// The recipe, or a directory with one.
        #[arg(value_name = "NAME|./DIRECTORY")]
        name: String,
    },
    /// Write the files of a recipe to a directory, in order to customise it.
    #[command(add = admin("app recipe export git ./forge"))]
    Export {
        /// The recipe.
        name: String,
        /// A directory that does not exist yet.
        directory: PathBuf,
    },
    /// Copy recipes of your own to this node. Each replaces the recipe of the same name.
    #[command(add = admin("app recipe add ./recipes"))]
    Add {
        /// A recipe, or a directory of recipes.
        directory: PathBuf,
    },
    /// Remove an added recipe from this node. Its applications keep their copies.
    #[command(add = admin("app recipe remove forge"))]
    Remove {
        /// The recipe.
        name: String,
    },
}
