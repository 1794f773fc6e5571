//! Connections to servers outside the cluster, and parsing of their XML responses. The bus, which
//! knows the configured addresses, opens the connections, and TLS certificates authenticate the
//! servers.
//!
//! This crate creates no sockets, knows no addresses, and does not choose which server to contact.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod connection;
mod datagrams;
mod http_client;
mod tls;
pub mod xml;

pub use connection::{OutsideStream, dial_error};
pub use datagrams::OutsideDatagrams;
pub use http_client::{HttpClient, HttpError, read_body};
pub use tls::Tls;
