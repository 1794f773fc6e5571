//! What applications know about users, and which users may log in to them. The records are JSON
//! values in the vault and in backups, so fields may only be added. The crate also has the
//! encoding that the login services share, and the batched reads of the registry.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod application;
pub mod base64url;
pub mod foreign_hash;
pub mod import;
pub mod link;
pub mod lookups;
mod member;
pub mod profile;
pub mod vault;

pub use application::Application;
pub use member::{find_member, login_name, to_member, user_name};
pub use profile::Profile;
pub use vault::Registry;
