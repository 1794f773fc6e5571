//! The messages between processes: one module per conversation, and the packet that carries a
//! message with its descriptors.
//!
//! Every conversation runs over a connected `SOCK_SEQPACKET` socket. One message is one packet,
//! with at most [`channel::DESCRIPTORS_MAX`] descriptors. Between nodes, where descriptors cannot
//! travel, one message is one frame of a [`stream`]. The types are the contract: nothing here
//! implements a service, and no module knows a path or an address. There is deliberately no service
//! registry, generic "call by name" or buffering.
#![forbid(unsafe_code)]

mod bytes;
pub mod channel;
pub mod message;
pub mod release;
pub mod stream;
pub mod text;
pub mod units;
pub mod wire;

mod platform;
mod store;
mod web;

pub use channel::{Channel, Packet};
pub use platform::*;
pub use store::*;
pub use web::*;
pub use wire::{Conversation, DecodeError};
