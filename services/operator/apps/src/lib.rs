//! apps: installs, updates, backs up and removes applications and custom services.
//!
//! [`execute`] runs a command. The command line calls it in its own process, which can read the
//! operator's files and terminal. For ssh, the web console and the cluster's replicated
//! applications, init starts the job `apps`, whose entry point is [`run`].
#![forbid(unsafe_code)]

mod commands;
mod confinement;
pub mod extra_services;
mod installer;
mod job;
pub mod old_stores;
mod progress;
mod remote;
pub mod static_program;
pub mod stored_services;
pub mod trust;

pub use commands::{exec::exec, execute};
pub use fetcher::Access as RegistryAccess;
pub use job::{Task, run};
pub use progress::ask_yes_no;

use manifests::BuiltIn;
use std::path::Path;

/// The job's manifest, as TOML.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// The file in the data directory that an administrator has sent for `install` or `run`.
pub const UPLOAD: &str = "server.upload";

/// The node on which a command runs, and the rights of its caller.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    /// The node's data directory.
    pub data: &'a Path,
    /// The manifests that each guest's must be consistent with.
    pub built_in: BuiltIn<'a>,
    /// Reads the Ed25519 secret with which the node signs applications.
    pub signing_key: &'a dyn Fn() -> std::io::Result<[u8; 32]>,
    /// How to reach registries.
    pub registries: &'a RegistryAccess,
    /// Whether the caller has no shell on the host, and so must not grant any part of it.
    pub is_remote: bool,
}
