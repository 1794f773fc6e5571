//! apps: installs, updates, backs up and removes applications and custom services.
//!
//! A job of the node runs each command; its entry point is [`run`]. The command line calls
//! [`submit`], which gives that job the operator's files and shows its progress.
#![forbid(unsafe_code)]

mod command_line;
mod commands;
mod confinement;
mod error;
pub mod extra_services;
mod flush;
pub mod guest_reader;
mod host;
mod installer;
mod interrupt;
mod job;
pub mod old_stores;
mod progress;
pub mod recipes;
mod remote;
mod running_application;
pub mod service;
mod session;
pub mod static_program;
pub mod stored_services;
mod tunnel;

pub use command_line::submit;
pub use commands::exec::{exec, run_one_off};
pub use commands::logs::{follow_log, read_log};
pub use error::{Error, Result};
pub use fetcher::Access as RegistryAccess;
pub use installer::{is_compose_file, is_image_name};
pub use job::{Task, run};
pub use progress::{ask_yes_no, read_hidden_line};
pub use running_application::installed;

use commands::execute;
use manifests::BuiltIn;
use node_data::trust;
use std::path::Path;

/// The job's manifest, as TOML.
pub const MANIFEST: &str = include_str!("../installer.toml");

/// The file in the data directory that an administrator has sent for `install` or `run`.
pub const UPLOAD: &str = "server.upload";

/// The node on which a command runs, and the rights of its caller.
#[derive(Clone, Copy)]
struct Context<'a> {
    /// The node's data directory.
    data: &'a Path,
    /// The manifests that each guest's must be consistent with.
    built_in: BuiltIn<'a>,
    /// Reads the Ed25519 secret with which the node signs applications.
    signing_key: &'a dyn Fn() -> std::io::Result<[u8; 32]>,
    /// How to reach registries.
    registries: &'a RegistryAccess,
    /// Resolves the paths in the command.
    host: &'a dyn host::Host,
    /// Whether the caller has no shell on the host, and so must not grant any part of it.
    is_remote: bool,
}
