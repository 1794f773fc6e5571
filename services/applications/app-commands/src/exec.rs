//! The options of `exec`.

use serde::{Deserialize, Serialize};

/// The options of `exec`.
#[derive(clap::Args, Serialize, Deserialize)]
pub struct ExecOptions {
    /// The application.
    pub name: String,
    /// The container, if the application has several.
    #[arg(long, value_name = "NAME")]
    pub service: Option<String>,
    /// Run the command as this user of the container.
    #[arg(long, value_name = "USER[:GROUP]")]
    pub user: Option<String>,
    /// The program and its arguments.
    #[arg(last = true, required = true)]
    pub command: Vec<String>,
}
