//! The messages between processes: one module per conversation, and the packet that carries a
//! message with its descriptors.
//!
//! Every conversation runs over a connected `SOCK_SEQPACKET` socket. One message is one packet,
//! with at most [`channel::DESCRIPTORS_MAX`] descriptors. Between nodes, where descriptors cannot
//! travel, one message is one frame of a [`stream`]. The types are the contract: nothing here does
//! work, and no module knows a path or an address. Absent on purpose: a service registry, a generic
//! "call by name", any buffering.
#![forbid(unsafe_code)]

pub mod access;
pub mod addresses;
pub mod backlog;
pub mod bans;
pub mod block;
pub mod bus;
mod bytes;
pub mod certificates;
pub mod channel;
pub mod clients;
pub mod cluster;
pub mod copies;
pub mod damage;
pub mod functions;
pub mod health;
pub mod inspect;
pub mod inventory;
pub mod membership;
pub mod mesh;
pub mod metadata;
pub mod names;
pub mod options;
pub mod passage;
pub mod peers;
pub mod placement;
pub mod port;
pub mod ports;
pub mod reach;
pub mod records;
pub mod recovery;
pub mod relay;
pub mod release;
pub mod sandboxes;
pub mod schedule;
pub mod settings;
pub mod signed;
pub mod start;
pub mod stream;
pub mod tls;
pub mod token;
pub mod trace;
pub mod traffic;
pub mod verbs;
pub mod wire;

pub use channel::{Channel, Packet};
pub use wire::{Conversation, DecodeError};
