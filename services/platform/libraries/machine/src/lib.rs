//! The appliance, where a node runs without another operating system: boot, disk, mounts, power
//! button, watchdog, screen and serial line.
#![deny(unsafe_code)]

pub mod boot;
mod boot_entry;
mod console;
mod disk;
mod encrypted_data;
mod error;
pub mod files;
pub mod firmware;
pub mod install;
mod key_prompt;
mod node_toml;
mod origin;
mod power;
mod screen;
pub mod secure_boot;
pub mod services;
mod sys;
pub mod systems;
mod table;
mod watchdog;

pub use boot::{End, Machine, since_boot};
pub use console::Console;
pub use disk_jobs::layout;
pub use encrypted_data::{EncryptedData, FileTimes};
pub use error::Error;
pub use key_prompt::KeyPrompt;
pub use node_toml::NodeToml;
pub use power::Buttons;
pub use screen::Screen;
pub use sys::set_quota;
pub use systems::Systems;
pub use watchdog::Watchdog;
