//! Unmodified servers, from the operator's side: their options, files, rights and manifests.
//!
//! [`Server`] holds the operator's grants, [`Catalog`] keeps it in the node's data directory,
//! [`manifests`] turns it into policy, and [`unpack`] or, for containers, a [`Blueprint`] builds
//! its root filesystem (the *tree*). Errors are plain messages. This crate never connects to a node
//! or a registry, and runs no package scripts.
#![forbid(unsafe_code)]

mod blueprint;
mod caches;
mod comparison;
mod declaration;
mod folder;
mod images;
mod installed;
mod kept_sources;
mod listen;
pub mod login;
mod manifest;
mod options;
mod outgoing;
mod permissions;
mod places;
mod project_files;
mod recipe;
mod release;
mod retention;
mod routes;
mod run_state;
mod script_runtime;
mod server;
mod site;
mod storage;
mod tree;

pub use blueprint::{Blueprint, project_file};
pub use comparison::{Difference, Version};
pub use container_spec::Architecture;
pub use declaration::Declared;
pub use folder::{Secrets, UPLOADED_PROJECTS};
pub use images::{ImageJob, StoredImage};
pub use installed::{Catalog, Change, replace};
pub use kept_sources::{KeptImage, KeptSources};
pub use listen::Listen;
pub use manifest::manifests;
pub use options::{Installation, Options};
pub use outgoing::{Conflict, bucket_names};
pub use permissions::Permission;
pub use places::Places;
pub use project_files::{ProjectEntry, ProjectFiles, file_digest};
pub use recipe::{InstalledRecipe, RecipeOrigin};
pub use retention::{Origin, Retention};
pub use routes::RouteError;
pub use server::{KeptVersion, PartialUpdate, REPLICATED_USERS, Server, State};
pub use site::Site;
pub use storage::{Storage, StorageOptions};
pub use tree::{add_volume_mount_point, record_service_ports, unpack, update_access_key};
