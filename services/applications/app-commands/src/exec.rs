//! The options of `app exec` and `app run`.

use serde::{Deserialize, Serialize};

/// The options of `exec`.
#[derive(clap::Args, Serialize, Deserialize)]
pub struct ExecOptions {
    /// The application.
    pub name: String,
    /// The container, if the application has several.
    #[arg(long = "container", visible_alias = "service", value_name = "NAME")]
    pub service: Option<String>,
    /// Run the command as this user of the container.
    #[arg(long, value_name = "USER[:GROUP]")]
    pub user: Option<String>,
    /// The program and its arguments.
    #[arg(last = true, required = true)]
    pub command: Vec<String>,
}

/// The options of `app run`.
#[derive(clap::Args, Serialize, Deserialize)]
#[command(mut_arg("command", |command| command.required(false).help("The arguments of its entry point. The default is the container's command")))]
pub struct RunOptions {
    /// The service and the command.
    #[command(flatten)]
    pub exec: ExecOptions,
    /// Run the command without the entry point.
    #[arg(long, requires = "command")]
    pub no_entrypoint: bool,
}
