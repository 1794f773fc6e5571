//! The conversations of the platform, which knows nothing about S3.

pub mod addresses;
pub mod applications;
pub mod bans;
pub mod bus;
pub mod cluster;
pub mod config;
pub mod disks;
pub mod dns_records;
pub mod encryption;
pub mod inspect;
pub mod membership;
pub mod mesh;
pub mod paths;
pub mod port_forwarding;
pub mod reach;
pub mod relay;
pub mod resolver;
pub mod roles;
pub mod sandboxes;
pub mod schedule;
pub mod server_connections;
pub mod start;
pub mod tls;
pub mod token;
pub mod trace;
pub mod tunnel;
