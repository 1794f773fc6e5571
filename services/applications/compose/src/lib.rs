//! Reads a Compose file: its services become containers of one application.
#![forbid(unsafe_code)]

mod documents;
mod dotenv;
mod error;
mod generated;
mod host_paths;
mod keys;
mod merge;
mod mounts;
mod networks;
mod ports;
mod reader;
mod scalars;
mod service;
mod tags;
mod variables;
mod well_formed;
mod words;
mod yaml;

pub use error::{Error, Problem, Reason};
pub use host_paths::path_mapping;
pub use well_formed::is_project_path;

use container_spec::{Container, PublishedPort};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum size of a Compose file, and of each file that it includes.
pub const FILE_BYTES_MAX: usize = 1 << 20;
/// The maximum number of services in one application.
pub const SERVICES_MAX: usize = 32;
/// The maximum number of published ports in one application.
pub const PUBLISHED_PORTS_MAX: usize = 2_048;

/// The choices of the operator for one installation.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Settings {
    /// The name of the Compose file, without its directory. It selects the override file.
    pub file_name: String,
    /// The name of the application.
    pub application: String,
    /// `--map-path`: the replacement for each path of the host.
    pub mapped_paths: BTreeMap<String, String>,
    /// `--shared-network`: all containers are in one network namespace.
    pub has_shared_network: bool,
    /// `--env`. These variables override `.env`.
    pub variables: BTreeMap<String, String>,
    /// Those of `variables` that every container gets, so that the file need not use them.
    pub supplied: Vec<String>,
}

/// Access to the variables and files that a Compose file refers to. This crate does no I/O itself.
pub trait ProjectContext {
    /// The choices of the operator.
    fn settings(&self) -> Settings;
    /// The text of a file next to the Compose file; `None` if there is none. `path` is relative,
    /// and has no `.` or `..`. U+FFFD stands for bytes that are not UTF-8.
    ///
    /// # Errors
    /// The file exists, but cannot be read.
    fn read(&self, path: &str) -> Result<Option<String>, String>;
    /// The value that an earlier installation generated for this variable.
    fn previously_generated(&self, name: &str) -> Option<String>;
    /// Fills `bytes` from a secure random source.
    fn random(&self, bytes: &mut [u8]);
    /// The URL of the application's web site, such as `https://cloud.example.org`.
    fn site_url(&self) -> Option<String>;
}

/// A Compose file, with all variables replaced.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Project {
    /// Its top-level `name`.
    pub name: Option<String>,
    /// The containers by service name. Their dependencies exist, and have no cycle.
    pub containers: BTreeMap<String, Container>,
    /// The `ports` entries that specify a host port, by service.
    pub published: BTreeMap<String, BTreeSet<PublishedPort>>,
    /// The container port of the web interface, if the file specifies it.
    pub web_port: Option<u16>,
    /// The memory limits of the services that have one, in bytes.
    pub memory_bytes: BTreeMap<String, u64>,
    /// Files that the Compose file itself contains, keyed by their
    /// [`container_spec::Source::Project`] path.
    pub inline_files: BTreeMap<String, String>,
    /// The values of unset password variables, newly generated or
    /// [reused](ProjectContext::previously_generated).
    pub generated: BTreeMap<String, String>,
    /// One sentence for each key that has no effect or a limited one.
    pub warnings: Vec<String>,
}

/// Reads the Compose file `text`.
///
/// # Errors
/// The file is invalid, or requests something that applications are not allowed to do.
pub fn parse(text: &str, context: &impl ProjectContext) -> Result<Project, Error> {
    let project = reader::read(text, context, BTreeMap::new())?;
    if project.generated.is_empty() {
        return Ok(project);
    }
    // `${PASSWORD:-default}` can precede `${PASSWORD}`, and both must have the same value.
    reader::read(text, context, project.generated)
}
