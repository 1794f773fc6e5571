//! The boot stage: everything that PID 1 does before a node starts, and after it has stopped.
//!
//! On an appliance it finds and opens the disk, or waits for the owner to install one, and then
//! executes init. Init executes it again to restart the node, or to power off. On a host it only
//! checks the data directory: [`Node::prepare`].
#![deny(unsafe_code)]

pub mod appliance;
mod boot_entry;
mod disk;
mod install;
mod node;
mod origin;
mod services;
mod setup_mode;
mod stages;
mod sys;
mod table;

pub use node::Node;
pub use stages::{FIRST_STAGE, SECOND_STAGE};

use machine::layout;

/// Why a node does not start. It is only ever shown.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;
