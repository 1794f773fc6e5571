//! The client of a running node, for the command line and `apps`: its control and backup sockets,
//! its S3 endpoint, and the output of a command. A [`context`] forwards them to another computer.
#![forbid(unsafe_code)]

pub mod context;
pub mod control;
pub mod local_s3;
pub mod output;
pub mod progress;
pub mod running_node;
pub mod web_address;

pub use text_file;
