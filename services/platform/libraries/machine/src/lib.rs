//! The partitions of an appliance: its systems, its `node.toml`, and its encrypted data. The boot
//! stage opens them, and passes each to the system service that changes it.
#![forbid(unsafe_code)]

mod encrypted_data;
mod error;
pub mod firmware;
pub mod mounts;
mod node_toml;
pub mod secure_boot;
pub mod systems;

pub use disk_jobs::layout;
pub use encrypted_data::{EncryptedData, FileTimes};
pub use error::Error;
pub use node_toml::NodeToml;
pub use systems::Systems;
