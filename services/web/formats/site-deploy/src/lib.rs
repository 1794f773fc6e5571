//! Deploys a directory or an archive as a web site, through any [`Store`].
//!
//! How to read it: [`Source`] collects the files, [`deploy`] uploads those that are new and
//! switches to them, and [`rollback`] and [`prune`] change the list of deploys afterwards. All
//! calls are blocking. See `docs/internals/sites.md`.
#![forbid(unsafe_code)]

mod archive;
mod compression;
mod deploy;
mod directory;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod history;
mod ignore;
mod media_types;
mod parallel;
mod source;
#[cfg(test)]
mod tests;

pub use deploy::{Outcome, Progress, Request, deploy};
pub use history::{Retention, collect_garbage, prune, rollback};
pub use source::Source;

use stored_sites::State;

/// An error is a message for the site's author.
pub type Result<T> = std::result::Result<T, String>;

/// The bucket of a site. Object names are relative to [`stored_sites::PREFIX`].
pub trait Store: Sync {
    /// The number of threads that may use the store at a time.
    fn threads(&self) -> usize;
    /// The current state.
    fn state(&self) -> Result<State>;
    /// Stores `state` if its version is the current version plus one; otherwise returns `false`.
    fn replace_state(&self, state: &State) -> Result<bool>;
    /// The names of all objects.
    fn list(&self) -> Result<Vec<String>>;
    /// Reads a manifest; `None` if it does not exist.
    fn get(&self, name: &str) -> Result<Option<Vec<u8>>>;
    /// Writes an object.
    fn put(&self, name: &str, bytes: &[u8]) -> Result<()>;
    /// Deletes an object, if it exists.
    fn delete(&self, name: &str) -> Result<()>;
}
