//! The conversations of the store.

pub mod accounts;
pub mod backlog;
pub mod backup_access;
pub mod backup_writer;
pub mod block;
pub mod bucket_settings;
pub mod copies;
pub mod damage;
pub mod health;
pub mod identity;
pub mod import;
pub mod inventory;
pub mod mail;
pub mod metadata;
pub mod monitor;
pub mod peers;
pub mod placement;
pub mod recovery;
pub mod reserved_names;
pub mod traffic;
pub mod volumes;
